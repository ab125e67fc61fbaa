package released

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/harness/await"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// The documents of kvctl that are kept with a release's data, and how to get them.
var documents = map[string][]string{
	"config.json":     {"config", "show", "-o", "json"},
	"namespaces.json": {"namespace", "ls", "-o", "json"},
	"users.json":      {"user", "ls", "-o", "json"},
}

// Today's programs open what a release stored: the same records in every namespace, also for
// reports, and the same settings.
func TestData(t *testing.T) {
	for _, release := range releases(t, "data.tar.*") {
		t.Run(filepath.Base(release), func(t *testing.T) {
			c := newCluster(t, buildToday(t), unpack(t, release, "data.tar.*"))
			c.start()
			await.Until(t, "the version rises", func() bool { return c.version(c.bin) == int(topology.MaxVersion) })
			for name, args := range documents {
				if !has(t, release, name) {
					continue
				}
				var want, got any
				parse(t, read(t, release, name), &want)
				parse(t, c.kvctl(args...), &got)
				for _, missing := range lost("", want, got) {
					t.Errorf("%s: %s", name, missing)
				}
			}
			if has(t, release, "hints.json") {
				c.deliversHints(read(t, release, "hints.json"))
			}
			exports, err := filepath.Glob(filepath.Join(release, "*.jsonl"))
			if err != nil || len(exports) == 0 {
				t.Fatalf("%s has no exports: %v", release, err)
			}
			for _, path := range exports {
				name := filepath.Base(path)
				namespace := strings.TrimSuffix(name, ".jsonl")
				for _, difference := range rowsLost(t, read(t, release, name), c.export(namespace, "-r", "all")) {
					t.Errorf("namespace %s, %s", namespace, difference)
				}
			}
			if has(t, release, "namespaces.json") { // the clusters that TestRecord writes have copies for reports
				for _, difference := range rowsLost(t, read(t, release, "default.jsonl"), c.reported("default")) {
					t.Errorf("the copies for reports, %s", difference)
				}
			}
			if has(t, release, "watch-position") {
				c.resumesWatch(read(t, release, "watch-position"))
			}
			if has(t, release, "backup.tar.gz") {
				backups := unpack(t, release, "backup.tar.gz")
				c.kvctl("backup", "restore", backups, "-n", "accounts", "--as", "restored")
				for _, difference := range rowsLost(t, read(t, release, "backup.txt"), c.export("restored")) {
					t.Errorf("the backup, %s", difference)
				}
				c.restoresOthers(release, backups)
			}
		})
	}
}

// A stored cluster reaches the lowest version at which nodes serve, although one of its nodes never starts again.
func TestDataWithADeadNode(t *testing.T) {
	slow.Long(t)
	for _, release := range releases(t, "config.json") {
		t.Run(filepath.Base(release), func(t *testing.T) {
			c := newCluster(t, buildToday(t), unpack(t, release, "data.tar.*"))
			c.startWithout("node2")
			await.Until(t, "the records are read", func() bool {
				_, err := c.run(c.bin, "", "export", "--format", "jsonl")
				return err == nil
			})
			for _, difference := range rowsLost(t, read(t, release, "default.jsonl"), c.export("default")) {
				t.Error(difference)
			}
			if version := c.version(c.bin); version != int(topology.MinVersion) {
				t.Errorf("the cluster has version %d", version)
			}
		})
	}
}

// restoresOthers restores the further namespaces of a release's backup, and fails unless they have the expected records.
func (c *cluster) restoresOthers(release, backups string) {
	c.t.Helper()
	expected, err := fs.Glob(os.DirFS(release), "*.restored")
	if err != nil {
		c.t.Fatal(err)
	}
	for _, name := range expected {
		namespace := strings.TrimSuffix(name, ".restored")
		c.kvctl("backup", "restore", backups, "-n", namespace, "--as", name)
		for _, difference := range rowsLost(c.t, read(c.t, release, name), c.export(name)) {
			c.t.Errorf("namespace %s of the backup, %s", namespace, difference)
		}
	}
}

// resumesWatch continues a watch at the resume token that a release saved, and fails unless it delivers a new write.
func (c *cluster) resumesWatch(token string) {
	c.t.Helper()
	saved := filepath.Join(c.t.TempDir(), "position")
	if err := os.WriteFile(saved, []byte(token), 0o644); err != nil {
		c.t.Fatal(err)
	}
	c.kvctl("put", "user/7/upgraded", "yes", "-n", "shop")
	if out := c.kvctl("watch", "--prefix", "user/7/", "-n", "shop", "--save", saved, "--until", "now"); !strings.Contains(out, "user/7/upgraded") {
		c.t.Errorf("the watch that continues at the release's token prints:\n%s", out)
	}
}

// deliversHints waits until the nodes have brought each other the hints that they kept, and fails
// if they do not. A node that starts before its peers may keep and deliver new hints, which do not count.
func (c *cluster) deliversHints(document string) {
	c.t.Helper()
	var kept []struct{ Records int }
	parse(c.t, document, &kept)
	want := 0
	for _, node := range kept {
		want += node.Records
	}
	processes := c.processes()
	got := 0
	for end := time.Now().Add(time.Minute); got != want; time.Sleep(100 * time.Millisecond) {
		if time.Now().After(end) {
			c.t.Fatalf("%d old hints were delivered, want the %d that were kept", got, want)
		}
		got = 0
		for _, p := range processes {
			if p.Role != "orchestrator" {
				metrics := c.scrape(p.AdminAddr)
				got += c.counter(metrics, "kvasir_hints_delivered_total") - c.counter(metrics, "kvasir_hints_kept_total")
			}
		}
	}
}

// counter returns the value of a metric without labels.
func (c *cluster) counter(metrics []byte, name string) int {
	c.t.Helper()
	m := regexp.MustCompile(`(?m)^` + name + ` (\d+)$`).FindSubmatch(metrics)
	if m == nil {
		c.t.Fatalf("the metrics lack %s", name)
	}
	n, err := strconv.Atoi(string(m[1]))
	if err != nil {
		c.t.Fatal(err)
	}
	return n
}

// reported exports a namespace from its copies for reports, once these are in sync.
func (c *cluster) reported(namespace string) string {
	c.t.Helper()
	for end := time.Now().Add(time.Minute); ; time.Sleep(200 * time.Millisecond) {
		out, err := c.run(c.bin, "", "export", "--format", "jsonl", "-n", namespace, "--from", "reporting")
		if err == nil {
			return out
		}
		if time.Now().After(end) {
			c.t.Fatalf("the copies for reports do not come into sync: %v", err)
		}
	}
}

// outdated are the fields that an upgrade changes: it turns chained rounds on in every conditional namespace.
var outdated = []string{"one_round_trip", "changed_epoch"}

// lost returns what a document has and a later one has not, or otherwise. Fields may be added.
func lost(path string, before, after any) (out []string) {
	switch b := before.(type) {
	case map[string]any:
		if a, ok := after.(map[string]any); ok {
			for _, key := range outdated {
				delete(b, key)
			}
			for key := range b {
				out = append(out, lost(path+"."+key, b[key], a[key])...)
			}
			return out
		}
	case []any:
		if a, ok := after.([]any); ok && len(a) == len(b) {
			for i := range b {
				out = append(out, lost(fmt.Sprintf("%s[%d]", path, i), b[i], a[i])...)
			}
			return out
		}
	}
	if !cmp.Equal(before, after) {
		return []string{fmt.Sprintf("%s was %v, and is %v", path, before, after)}
	}
	return nil
}

// deliveryTime matches the minutes and below of the time at which a stream delivered a pending entry. An export computes that time from
// the entry's age, so it varies with the delay of the request.
var deliveryTime = regexp.MustCompile(`(\["pending",(?:"[^"]*",){3}"\d{7})\d{6}`)

// rowsLost returns how the rows of an export differ from those that the release gave. Rows may
// have more fields.
func rowsLost(t *testing.T, before, after string) (out []string) {
	t.Helper()
	before, after = deliveryTime.ReplaceAllString(before, "$1"), deliveryTime.ReplaceAllString(after, "$1")
	b, a := strings.Split(before, "\n"), strings.Split(after, "\n")
	if len(a) != len(b) {
		return []string{"other rows (-stored +read):\n" + cmp.Diff(b, a)}
	}
	for i := range b {
		if b[i] == a[i] {
			continue
		}
		var was, is any
		parse(t, b[i], &was)
		parse(t, a[i], &is)
		out = append(out, lost(fmt.Sprintf("row %d", i+1), was, is)...)
	}
	return out
}

func parse(t *testing.T, text string, into any) {
	t.Helper()
	if err := json.Unmarshal([]byte(text), into); err != nil {
		t.Fatalf("%v in %s", err, text)
	}
}

// has reports whether a release has a file: later ones have more.
func has(t *testing.T, release, name string) bool {
	t.Helper()
	_, err := os.Stat(filepath.Join(release, name))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		t.Fatal(err)
	}
	return err == nil
}

// unpack returns a directory with the contents of an archive, whose name may be a pattern.
func unpack(t *testing.T, release, name string) string {
	t.Helper()
	dir := t.TempDir()
	found, err := filepath.Glob(filepath.Join(release, name))
	if err != nil || len(found) != 1 {
		t.Fatalf("%s has %d files %s: %v", release, len(found), name, err)
	}
	if out, err := exec.Command("tar", "-xf", found[0], "-C", dir).CombinedOutput(); err != nil {
		t.Fatalf("unpack %s: %v: %s", name, err, out)
	}
	return dir
}

func read(t *testing.T, release, name string) string {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(release, name))
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}
