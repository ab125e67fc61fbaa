package released

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

// recordPort is the first port of the clusters whose data are kept. An orchestrator cannot
// change its address, so these ports have to be free wherever the tests run: no other test takes
// them (see package loopback), and the system gives them to nobody by itself.
const recordPort = "30400"

// measuredSize matches the size of a namespace in a document. It is not recorded, because it changes when a store is compacted.
var measuredSize = regexp.MustCompile(`,\s*"size_bytes": \d+`)

// TestRecord writes what the commit that is checked out offers and stores.
func TestRecord(t *testing.T) {
	if os.Getenv("KVASIR_RECORD") == "" {
		t.Skip("set KVASIR_RECORD=yes to record a release")
	}
	name, err := exec.Command("git", "show", "-s", "--abbrev=7", "--format=%cs-%h", "HEAD").Output()
	if err != nil {
		t.Fatal(err)
	}
	release := filepath.Join("testdata", strings.TrimSpace(string(name)))
	write := func(name, text string) {
		t.Helper()
		if err := os.WriteFile(filepath.Join(release, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.MkdirAll(release, 0o755); err != nil {
		t.Fatal(err)
	}
	for name, list := range lists {
		write(name, strings.Join(list(t), "\n")+"\n")
	}
	for _, program := range []string{"kvnode", "kvorch"} {
		write(program+".yaml", settings(t, program))
	}

	c := newCluster(t, buildToday(t), t.TempDir())
	backups := t.TempDir()
	namespaces := c.fill(backups)
	for _, n := range namespaces {
		write(n+".jsonl", c.export(n))
	}
	for name, args := range documents {
		write(name, measuredSize.ReplaceAllString(c.kvctl(args...), ""))
	}
	write("backup.txt", c.kvctl("backup", "restore", backups, "-n", "accounts", "--file", "-"))
	write("hints.json", c.kvctl("hints", "ls", "-o", "json"))
	c.kvctl("dev", "stop", "--data", c.dir)
	for _, pattern := range []string{"*.log", "*.yaml", "*/BALLAST"} { // what a start writes anew
		needless, err := filepath.Glob(filepath.Join(c.dir, pattern))
		if err != nil {
			t.Fatal(err)
		}
		for _, path := range needless {
			if err := os.Remove(path); err != nil {
				t.Fatal(err)
			}
		}
	}
	for archive, dir := range map[string]string{"data.tar.gz": c.dir, "backup.tar.gz": backups} {
		out, err := exec.Command("tar", "-C", dir, "--sort=name", "--owner=0", "--group=0", "--numeric-owner", "-czf", filepath.Join(release, archive), ".").CombinedOutput()
		if err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	t.Logf("wrote %s", release)
}

// fill starts the cluster and stores records in every way in which they can be stored, with a backup of
// namespace accounts, and returns the namespaces. Hints are under way when it returns.
func (c *cluster) fill(backups string) []string {
	c.t.Helper()
	load := func(namespace, prefix string, from, to int) {
		c.t.Helper()
		var rows strings.Builder
		for i := from; i < to; i++ {
			fmt.Fprintf(&rows, `{"key":"%s/%04d","value":"{\"amount\": %d, \"region\": \"%s\"}"}`+"\n", prefix, i, i*to, []string{"north", "south"}[i%2])
		}
		if out, err := c.run(c.bin, rows.String(), "import", "-", "--format", "jsonl", "-n", namespace); err != nil {
			c.t.Fatalf("import: %v: %s", err, out)
		}
	}
	c.start("--nodes", "3", "--reporting", "1", "--port", recordPort)
	c.kvctl("config", "set", "replace_after", "1h", "max_hint_age", "87600h", "max_value_bytes", "2097152", "rebalance.threshold", "30%")
	c.kvctl("namespace", "set", "default", "--reporting", "degrade")
	c.kvctl("namespace", "create", "archive", "--n", "2", "--w", "one", "--r", "one", "--read-repair", "async", "--ttl", "36500d")
	c.kvctl("namespace", "create", "dropped")
	load("default", "a", 0, 150)
	load("archive", "b", 0, 50)
	load("dropped", "c", 0, 50)
	c.kvctl("put", "binary", "\xff\xfe not UTF-8")
	c.kvctl("put", "empty", "")
	c.kvctl("put", "expires/late", "in a hundred years", "--ttl", "36500d")
	c.kvctl("put", "expires/soon", "gone", "--ttl", "1s")
	c.kvctl("put", "expires/never", "once in an hour", "--ttl", "1h")
	c.kvctl("ttl", "expires/never", "never")
	c.kvctl("put", "expires/later", "once in an hour", "--ttl", "1h")
	c.kvctl("ttl", "expires/later", "36500d")
	c.kvctl("del", "a/0001")
	c.kvctl("del", "a/0002")
	c.kvctl("namespace", "create", "accounts", "--conditional")
	load("accounts", "account", 0, 60)
	c.kvctl("put", "name/zoe", "4711", "-n", "accounts", "--if-absent")
	c.kvctl("put", "lock/report", "zoe", "-n", "accounts", "--ttl", "36500d")
	c.kvctl("incr", "visits", "-n", "accounts")
	c.kvctl("del", "account/0001", "-n", "accounts")
	c.kvctl("user", "add", "zoe")
	c.kvctl("user", "grant", "zoe", "read,write", "-n", "accounts")

	// A store that is opened again writes its log into tables; those of a newcomer are taken in
	// as files or batches.
	c.kvctl("dev", "stop", "--data", c.dir)
	c.start()
	c.kvctl("dev", "add", "--data", c.dir)
	c.kvctl("ring", "apply", "--add", "node4", "--yes", "--wait")
	c.kvctl("namespace", "drop", "dropped", "--yes")
	load("default", "a", 100, 120)
	c.kvctl("del", "a/0003")
	time.Sleep(time.Second) // until expires/soon has

	c.kvctl("backup", "create", backups, "-n", "accounts")
	c.kvctl("dev", "kill", "node2", "--data", c.dir)
	c.kvctl("incr", "visits", "-n", "accounts")
	c.kvctl("del", "account/0002", "-n", "accounts")
	load("default", "a", 140, 170)
	load("archive", "d", 0, 10)
	c.kvctl("del", "a/0004")
	c.kvctl("del", "a/0141")
	return []string{"default", "archive", "accounts"}
}
