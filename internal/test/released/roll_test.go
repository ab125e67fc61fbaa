package released

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/harness/await"
	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
	"github.com/kvasirdb/kvasir/internal/test/harness/programs"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// buildRelease returns a directory with the programs of a release, built from the clone's history.
// They are kept in bin: a commit does not change.
func buildRelease(t *testing.T, release string) string {
	t.Helper()
	commit := release[strings.LastIndex(release, "-")+1:]
	root, err := programs.Root()
	if err != nil {
		t.Fatal(err)
	}
	dir := filepath.Join(root, "bin", commit)
	source := filepath.Join(dir, "source") // always there, so that the go command knows what it has compiled
	defer os.RemoveAll(source)
	_, err = programs.Build(dir, func() (string, error) {
		if _, err := os.Stat(filepath.Join(dir, "kvctl")); !errors.Is(err, fs.ErrNotExist) {
			return "", err
		}
		if err := os.MkdirAll(source, 0o755); err != nil {
			return "", err
		}
		archive := exec.Command("sh", "-c", `set -e; git archive --output="$2/archive.tar" "$1"; tar -xf "$2/archive.tar" -C "$2"`, "sh", commit, source)
		archive.Dir = root
		if out, err := archive.CombinedOutput(); err != nil {
			return "", fmt.Errorf("the release cannot be built: this clone lacks commit %s; fetch the whole history with `git fetch --unshallow`: %w: %s", commit, err, out)
		}
		return source, nil
	}, "-gcflags=github.com/kvasirdb/kvasir/...=-N -l -dwarf=false") // built in three quarters of the time, and fast enough
	if err != nil {
		t.Fatal(err)
	}
	return dir
}

// replace puts the programs of one directory in the place of those of another, which may run.
func replace(t *testing.T, from, to string) {
	t.Helper()
	for _, program := range []string{"kvnode", "kvorch", "kvctl"} {
		next := filepath.Join(to, program+".next")
		if out, err := exec.Command("cp", filepath.Join(from, program), next).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		if err := os.Rename(next, filepath.Join(to, program)); err != nil {
			t.Fatal(err)
		}
	}
}

// previousRelease is the commit from which a cluster rolls to today's programs, and back.
const previousRelease = "38ca4c4"

// A cluster of the previous release is upgraded under the load of both client libraries and of Redis clients. It goes back while its
// version is held, and is upgraded again. No request fails, every acknowledged write is read, and no MGET sees half an MSET.
//
// The release raises its version with the features that it uses. A conversion gives it 10.
func TestRoll(t *testing.T) {
	t.Run("from version 0", func(t *testing.T) {
		slow.Long(t)
		roll(t, 0)
	})
	t.Run("from version 10", func(t *testing.T) { roll(t, 10) })
}

func roll(t *testing.T, from int) {
	released, bin := buildRelease(t, previousRelease), t.TempDir()
	replace(t, released, bin)
	c := newCluster(t, bin, filepath.Join(t.TempDir(), "data"))
	const below = 10 * 4 // ports of the orchestrators and the reporting node
	port := loopback.Base(t, below+10*3) + below
	c.start("--nodes", "3", "--orchestrators", "3", "--reporting", "1", "--port", strconv.Itoa(port), "--playground=false")
	c.kvctl("namespace", "set", "default", "--reporting", "degrade")
	c.kvctl("namespace", "create", "bench")
	c.kvctl("put", "mirrored/old", "v")
	c.kvctl("namespace", "create", "counters", "--conditional", "--one-round-trip", "off")
	if from == 10 {
		c.kvctl("namespace", "create", "converted")
		c.kvctl("namespace", "set", "converted", "--conditional")
	}

	stop := make(chan struct{})
	var loads sync.WaitGroup
	end := sync.OnceFunc(func() { close(stop); loads.Wait() })
	defer end() // where the test fails before
	today, err := client.New(t.Context(), []string{fmt.Sprintf("127.0.0.1:%d", port)})
	if err != nil {
		t.Fatal(err)
	}
	defer today.Close()
	for i := range 8 {
		loads.Go(func() { write(t, today, i, stop) })
	}
	loads.Go(func() { c.bench(released, "bench", stop) })
	for range 4 {
		loads.Go(func() { count(t, today, stop) })
	}
	wantVersion := func(when string, want int) {
		t.Helper()
		if got := c.version(buildToday(t)); got != want {
			t.Fatalf("%s, the cluster has version %d, want %d", when, got, want)
		}
	}
	wantVersion("at first", from)

	replace(t, buildToday(t), bin)
	c.holdVersion(true)
	c.kvctl("cluster", "roll", "node1")
	wantVersion("after the first node", 10)
	for node := range 3 { // earlier, the first MSET would have raised the version
		loads.Go(func() { setPairs(t, port, node, stop) })
		loads.Go(func() { getPairs(t, port, node, stop) })
	}
	for _, part := range []string{"nodes", "orchestrators"} {
		c.kvctl("cluster", "roll", "--"+part)
		for _, args := range [][]string{{"put", "key", part}, {"get", "key"}, {"health"}, {"cluster", "status"}, {"config", "set", "max_hints", strconv.Itoa(len(part))}} {
			if out, err := c.run(released, "", args...); err != nil {
				t.Errorf("after a roll of the %s the release's kvctl fails: %s: %v: %s", part, args, err, out)
			}
		}
	}
	await.Until(t, "the release's nodes would chain rounds", func() bool {
		out, _ := c.run(released, "", "namespace", "show", "counters", "-o", "json") // no text fails the condition
		return strings.Contains(out, `"one_round_trip": true`)
	})

	c.holdVersion(false) // the orchestrators hold it until they restart
	replace(t, released, bin)
	c.kvctl("cluster", "roll")
	wantVersion("after the way back", 10)

	replace(t, buildToday(t), bin)
	c.kvctl("cluster", "roll")
	await.Until(t, "the version rises", func() bool { return c.version(bin) == int(topology.MaxVersion) })
	replace(t, released, bin)
	for _, name := range []string{"node1", "orch1"} {
		if _, err := c.run(bin, "", "cluster", "roll", name); err == nil || !strings.Contains(err.Error(), "does not support cluster version") {
			t.Errorf("the way back of %s, after the version has risen: %v", name, err)
		}
	}
	replace(t, buildToday(t), bin)
	c.kvctl("namespace", "set", "default", "--feed", "1h")
	mirrored(t, today)
	end()
	if nodes, copies := c.export("default"), c.reported("default"); nodes != copies {
		t.Errorf("the copies for reports have %d bytes of records, and the nodes %d", len(copies), len(nodes))
	}
	c.useShards(released, port)
}

// version returns the version of the cluster, as the kvctl of a directory shows it.
func (c *cluster) version(bin string) int {
	c.t.Helper()
	out, err := c.run(bin, "", "cluster", "status", "-o", "json")
	if err != nil {
		c.t.Fatal(err)
	}
	var status struct {
		Version int `json:"cluster_version"`
	}
	parse(c.t, out, &status)
	return status.Version
}

// holdVersion adds hold_version to the files of the orchestrators, or removes it.
func (c *cluster) holdVersion(held bool) {
	const line = "hold_version: 10\n"
	for _, name := range []string{"orch1.yaml", "orch2.yaml", "orch3.yaml"} {
		settings := strings.TrimSuffix(read(c.t, c.dir, name), line)
		if held {
			settings += line
		}
		if err := os.WriteFile(filepath.Join(c.dir, name), []byte(settings), 0o600); err != nil {
			c.t.Fatal(err)
		}
	}
}

// paced calls step with rising numbers until stop is closed.
func paced(stop chan struct{}, step func(n int)) {
	for n := 0; ; n++ {
		select {
		case <-stop:
			return
		case <-time.After(20 * time.Millisecond):
			step(n)
		}
	}
}

// setPairs gives two keys of the namespace counters the same value, again and again.
//
// An MGET takes the time of about ten MSETs while its keys keep changing, also at the nodes of the release. On a busy machine that would
// exceed its deadline, so the pauses grow with the time that an MSET takes.
func setPairs(t *testing.T, port, node int, stop chan struct{}) {
	conn := &redisClient{t: t, port: port, node: node, database: "counters"}
	paced(stop, func(n int) {
		value, began := strconv.Itoa(n), time.Now()
		conn.do("mset", fmt.Sprint("left", node), value, fmt.Sprint("right", node), value)
		time.Sleep(4 * time.Since(began))
	})
}

// getPairs reads the keys that setPairs writes at another node.
func getPairs(t *testing.T, port, node int, stop chan struct{}) {
	conn := &redisClient{t: t, port: port, node: node + 1, database: "counters"}
	pairs := 0
	paced(stop, func(int) {
		// The words of the reply are the length of the list, and then the length and the text of each value.
		words := strings.Fields(conn.do("mget", fmt.Sprint("left", node), fmt.Sprint("right", node)))
		switch {
		case len(words) == 5 && words[2] == words[4]:
			pairs++
		case len(words) > 3:
			t.Errorf("MGET sees half an MSET: %q", words)
		}
	})
	if pairs == 0 {
		t.Error("no MGET has seen an MSET")
	}
}

// mirrored checks that a mirror has a record that the release stored, and hears of a new one.
func mirrored(t *testing.T, c *client.Client) {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	m, err := c.Mirror(ctx, client.Range{Prefix: []byte("mirrored/")})
	if err != nil {
		t.Fatalf("a mirror after the roll: %v", err)
	}
	defer m.Close()
	if _, err := c.Put(ctx, []byte("mirrored/new"), nil); err != nil {
		t.Fatal(err)
	}
	for range m.Changes(ctx) {
		if m.Len() == 2 {
			return
		}
	}
	t.Errorf("after the roll a mirror has %d of 2 records: %v", m.Len(), m.Err())
}

// count increments a counter that others increment, too. Each has to see more than before.
func count(t *testing.T, c *client.Client, stop chan struct{}) {
	pace := time.NewTicker(50 * time.Millisecond)
	defer pace.Stop()
	for last := int64(0); ; {
		select {
		case <-stop:
			return
		case <-pace.C:
		}
		n, err := c.Increment(context.Background(), []byte("counter"), 1, client.Namespace("counters"))
		if err != nil || n.Value <= last {
			t.Errorf("the counter is %d after %d: %v", n.Value, last, err)
		}
		last = n.Value
	}
}

// write puts rising numbers under a few keys, paced, and reads back what was acknowledged.
func write(t *testing.T, c *client.Client, caller int, stop chan struct{}) {
	pace := time.NewTicker(20 * time.Millisecond)
	defer pace.Stop()
	written := map[string]string{}
	check := func(key string) {
		if v, err := c.Get(context.Background(), []byte(key)); err != nil || string(v.Value) != written[key] {
			t.Errorf("get %s: %q, %v; want %q", key, v.Value, err, written[key])
		}
	}
	for n := 0; ; n++ {
		select {
		case <-stop:
			for key := range written {
				check(key)
			}
			return
		case <-pace.C:
		}
		key, value := fmt.Sprintf("%d/%d", caller, n%20), strconv.Itoa(n)
		if _, err := c.Put(context.Background(), []byte(key), []byte(value)); err != nil {
			t.Errorf("put %s: %v", key, err)
			continue
		}
		written[key] = value
		check(key)
	}
}

// bench has the client library of a release put and get, by its kvctl.
func (c *cluster) bench(released, namespace string, stop chan struct{}) {
	for {
		select {
		case <-stop:
			return
		default:
		}
		out, err := c.run(released, "", "bench", "-n", namespace, "--records", "500", "--value-bytes", "100", "--threads", "8", "--target", "200", "--duration", "5s", "-o", "json")
		var result struct{ Operations, Errors int }
		if err == nil {
			err = json.Unmarshal([]byte(out), &result)
		}
		if err != nil || result.Operations == 0 || result.Errors != 0 {
			c.t.Errorf("load by the release's client library: %+v, %v", result, err)
		}
	}
}
