package released

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/harness/await"
	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
)

// files returns the content of each file below a directory, by its path.
func files(t *testing.T, dir string) map[string]string {
	all := map[string]string{}
	err := filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type().IsRegular() {
			content, _ := os.ReadFile(path) // the files of a running process come and go
			all[path] = string(content)
		}
		return nil
	})
	if err != nil || len(all) == 0 {
		t.Fatalf("%s has no files: %v", dir, err)
	}
	return all
}

// markers are random texts, by the way in which each has entered a cluster.
type markers map[string]string

func (m markers) draw(way string) string {
	m[way] = rand.Text()
	return m[way]
}

// foundIn returns the ways whose markers are in a file below a directory.
func (m markers) foundIn(t *testing.T, dir string) (ways []string) {
	all := slices.Collect(maps.Values(files(t, dir)))
	for way, marker := range m {
		if slices.ContainsFunc(all, func(content string) bool { return strings.Contains(content, marker) }) {
			ways = append(ways, way)
		}
	}
	slices.Sort(ways)
	return ways
}

func (c *cluster) wantFailure(words string, args ...string) {
	c.t.Helper()
	if _, err := c.run(c.bin, "", args...); err == nil || !strings.Contains(err.Error(), words) {
		c.t.Fatalf("kvctl %s does not fail with %q: %v", strings.Join(args, " "), words, err)
	}
}

func (c *cluster) awaitHealth() {
	await.Until(c.t, "the cluster is healthy", func() bool {
		_, err := c.run(c.bin, "", "cluster", "roll", "--dry-run")
		return err == nil
	})
}

func writeFile(t *testing.T, path, content string) {
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestNoMarkerIsInAnEncryptedFile(t *testing.T) {
	for _, encrypt := range []bool{false, true} {
		t.Run(fmt.Sprint("encrypt=", encrypt), func(t *testing.T) {
			t.Parallel()
			c, m := newCluster(t, buildToday(t), filepath.Join(t.TempDir(), "data")), markers{}
			c.start("--nodes", "3", "--orchestrators", "1", "--port", strconv.Itoa(loopback.Base(t, 50)+10), "--playground=false", fmt.Sprint("--encrypt=", encrypt))
			seen := map[string]bool{}
			search := func() {
				for _, way := range m.foundIn(t, c.dir) {
					seen[way] = true
				}
			}
			put := func(way string, flags ...string) {
				c.kvctl(append([]string{"put", m.draw(way + " key"), m.draw(way + " value")}, flags...)...)
				search()
			}
			c.kvctl("namespace", "create", "fed", "--feed", "1h")
			put("feed", "-n", "fed")

			c.kvctl("dev", "kill", "node3", "--data", c.dir)
			put("hint")
			c.kvctl("dev", "start", "node3", "--data", c.dir)
			c.awaitHealth()

			row := m.draw("import key") + "," + m.draw("import value")
			if _, err := c.run(c.bin, "key,value\n"+row+"\n", "import", "-", "--format", "csv", "--header", "--value-column", "value"); err != nil {
				t.Fatal(err)
			}
			search()
			c.kvctl("namespace", "set", "default", "--redis")
			put("conversion")

			backups := t.TempDir()
			c.kvctl("backup", "create", backups)
			c.kvctl("backup", "restore", backups, "-n", "fed", "--as", "restored")
			search()

			c.kvctl("dev", "add", "--data", c.dir)
			c.kvctl("ring", "apply", "--add", "node4", "--yes", "--wait")
			search()
			c.kvctl("dev", "stop", "--data", c.dir)
			search()
			c.start() // which turns the logs into tables
			search()
			if got := c.kvctl("get", "-n", "restored", m["feed key"]); strings.TrimSpace(got) != m["feed value"] {
				t.Errorf("the restored value is %q", got)
			}
			for way := range m {
				if seen[way] == encrypt {
					t.Errorf("the marker of the %s is in a file: %t", way, seen[way])
				}
			}
		})
	}
}

// A cluster of the previous release is upgraded and encrypted, and its keys are rotated. No request fails meanwhile.
func TestAReleasedClusterIsEncryptedUnderLoad(t *testing.T) {
	released, bin := buildRelease(t, previousRelease), t.TempDir()
	replace(t, released, bin)
	c, m := newCluster(t, bin, filepath.Join(t.TempDir(), "data")), markers{}
	port := loopback.Base(t, 60) + 30
	c.start("--nodes", "3", "--orchestrators", "3", "--port", strconv.Itoa(port), "--playground=false")
	c.kvctl("put", m.draw("key"), m.draw("value"))
	stop := make(chan struct{})
	var loads sync.WaitGroup
	end := sync.OnceFunc(func() { close(stop); loads.Wait() })
	defer end() // where the test fails before
	today, err := client.New(t.Context(), []string{fmt.Sprintf("127.0.0.1:%d", port)})
	if err != nil {
		t.Fatal(err)
	}
	defer today.Close()
	for i := range 4 {
		loads.Go(func() { write(t, today, i, stop) })
	}
	replace(t, buildToday(t), bin)
	c.kvctl("cluster", "roll")
	await.Until(t, "the version rises", func() bool { return c.version(bin) == int(topology.MaxVersion) })
	c.wantFailure("node1 has no key", "config", "set", "require_encryption", "on")

	keyFile, first, second := filepath.Join(t.TempDir(), "keys"), c.kvctl("encryption", "key"), c.kvctl("encryption", "key")
	idOf := func(key string) string { return strings.Fields(key)[4] }
	for _, p := range c.processes() {
		writeFile(t, filepath.Join(c.dir, p.Name+".yaml"), read(t, c.dir, p.Name+".yaml")+"encryption: {key_file: "+keyFile+"}\n")
	}
	c.wantFailure("no such file", "cluster", "roll")
	writeFile(t, keyFile, first)
	c.kvctl("cluster", "roll")
	if len(m.foundIn(t, c.dir)) != len(m) {
		t.Error("before the rewrite, the search misses a marker")
	}
	c.kvctl("encryption", "rewrite")
	if ways := m.foundIn(t, c.dir); len(ways) > 0 {
		t.Errorf("after the rewrite, files have the markers %v", ways)
	}
	c.kvctl("config", "set", "require_encryption", "on")
	at := loopback.Addresses(t, 3)
	newcomer := exec.CommandContext(t.Context(), filepath.Join(bin, "kvnode"), "--name", "plain", "--data_dir", t.TempDir(),
		"--orchestrators", fmt.Sprint("127.0.0.1:", port-10), "--listen", at[0], "--admin_listen", at[1], "--gossip_listen", at[2])
	if out, err := newcomer.CombinedOutput(); err == nil || !bytes.Contains(out, []byte("node plain has no key")) {
		t.Errorf("a node without a key: %v: %s", err, out)
	}

	writeFile(t, keyFile, second)
	c.wantFailure("needs key "+idOf(first), "cluster", "roll", "orch1")
	c.kvctl("encryption", "status")
	await.Until(t, "health warns", func() bool {
		return strings.Contains(c.kvctl("health"), "node1 might not start again: it needs key "+idOf(first))
	})
	writeFile(t, keyFile, second+first)
	c.kvctl("encryption", "rotate")
	writeFile(t, keyFile, second)
	c.kvctl("cluster", "roll")
	if status := c.kvctl("encryption", "rewrite"); strings.Count(status, idOf(second)) != 6 {
		t.Errorf("not all processes have the new key:\n%s", status)
	}
	end()
	if got := c.kvctl("get", m["key"]); strings.TrimSpace(got) != m["value"] {
		t.Errorf("the first value is %q", got)
	}

	c.kvctl("dev", "stop", "--data", c.dir)
	writeFile(t, keyFile, first)
	for name, program := range map[string]string{"node1": "kvnode", "orch1": "kvorch"} {
		settings := read(t, c.dir, name+".yaml")
		withoutKey, _, _ := strings.Cut(settings, "encryption:")
		c.wantRefusedStart(filepath.Join(bin, program), name, settings, "needs key "+idOf(second))
		c.wantRefusedStart(filepath.Join(bin, program), name, withoutKey, "needs key "+idOf(second))
		c.wantRefusedStart(filepath.Join(bin, program), name, withoutKey+"encryption: {key_command: ['false']}", "needs key "+idOf(second))
		c.wantRefusedStart(filepath.Join(released, program), name, withoutKey, "needs-a-newer-release")
	}
}

// wantRefusedStart checks that a program ends with some words, and leaves the data directory of a stopped process as it is.
func (c *cluster) wantRefusedStart(program, name, settings, words string) {
	c.t.Helper()
	path, dir := filepath.Join(c.t.TempDir(), "settings.yaml"), filepath.Join(c.dir, name)
	writeFile(c.t, path, settings)
	before := files(c.t, dir)
	out, err := exec.CommandContext(c.t.Context(), program, "--config", path).CombinedOutput()
	if err == nil || !bytes.Contains(out, []byte(words)) {
		c.t.Errorf("%s does not end with %q: %v: %s", program, words, err, out)
	}
	if !maps.Equal(files(c.t, dir), before) {
		c.t.Errorf("%s has changed %s", program, dir)
	}
}
