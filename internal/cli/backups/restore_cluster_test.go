package backups_test

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/control/orchestrator"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/sys/masterkey"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

// sharing returns a cluster whose nodes reach all directories.
func sharing(nodes int) sim.Config {
	return sim.Config{Nodes: nodes, Redis: true, Backups: func(_, name string) (backup.Target, error) { return backup.OpenTarget(name, os.Getenv) }}
}

// run runs commands that must succeed.
func run(t *testing.T, c *clitest.Cluster, commands ...string) {
	t.Helper()
	for _, command := range commands {
		c.Run(strings.Fields(command)...).Want(t, 0)
	}
}

// inNewCluster runs a test in a cluster whose clocks have reached a time.
func inNewCluster(t *testing.T, at time.Time, test func(t *testing.T, c *clitest.Cluster)) {
	clitest.Simulate(t, sharing(1), func(t *testing.T, c *clitest.Cluster) {
		time.Sleep(time.Until(at))
		test(t, c)
	})
}

func wantKeys(t *testing.T, c *clitest.Cluster, namespace, want string) {
	t.Helper()
	if got := c.Keys("-n", namespace); got != want {
		t.Errorf("namespace %s has the keys %q, want %q", namespace, got, want)
	}
}

func TestClusterIsRestoredWithItsArchive(t *testing.T) {
	slow.Test(t)
	dir := t.TempDir()
	var between, lost time.Time
	var segments []string
	clitest.Simulate(t, sharing(1), func(t *testing.T, c *clitest.Cluster) {
		run(t, c, "namespace create redis --redis --database-0", "put a 1", "put a 1 -n redis", "backup schedule --continuous "+dir)
		time.Sleep(time.Minute)
		run(t, c, "put b 1", "put b 1 -n redis")
		between = time.Now().Add(100 * time.Millisecond)
		time.Sleep(time.Minute)
		segments, _ = filepath.Glob(filepath.Join(dir, "changes", "*", "*"))
		run(t, c, "put c 1", "put c 1 -n redis", "del a -n redis", "namespace create later --feed 1h", "put c 1 -n later")
		time.Sleep(140 * time.Second)
		lost = time.Now()
	})
	// changed copies the target, and changes the first segment of each namespace after the one with b.
	changed := func(t *testing.T, change func(path string) error) string {
		target := t.TempDir()
		if err := os.CopyFS(target, os.DirFS(dir)); err != nil {
			t.Fatal(err)
		}
		before := map[string]int{}
		for _, path := range segments {
			before[filepath.Base(path)[:16]]++
		}
		for name, n := range before {
			all, _ := filepath.Glob(filepath.Join(target, "changes", "*", name+"*"))
			if err := change(all[n]); err != nil {
				t.Fatal(err)
			}
		}
		return target
	}
	manifests, _ := filepath.Glob(filepath.Join(dir, "backups", "*"))
	for name, test := range map[string]func(t *testing.T, c *clitest.Cluster){
		"newest": func(t *testing.T, c *clitest.Cluster) {
			run(t, c, "restore --cluster "+dir, "restore --cluster "+dir)
			wantKeys(t, c, "default", "a b c")
			wantKeys(t, c, "redis", "b c")
			wantKeys(t, c, "later", "c")
			for _, in := range []string{" -n default", " -n redis"} {
				run(t, c, "put b 2"+in, "del c"+in, "put d 1"+in, "restore --cluster "+dir)
			}
			c.Run("restore", dir, "-n", "redis", "--as", "x").Want(t, 0, "the archive reaches further", "--at latest")
		},
		"a moment": func(t *testing.T, c *clitest.Cluster) {
			c.Run("restore", dir, "--cluster", "--at", lost.Format(time.RFC3339)).Want(t, 1, "cannot be restored to that point in time")
			c.Run("restore", dir, "--cluster", "--at", between.Format(time.RFC3339Nano)).Want(t, 0)
			wantKeys(t, c, "default", "a b")
			c.Run("restore", dir, filepath.Base(manifests[0]), "--cluster").Want(t, 1, "namespace default exists, but", `key "b" differs`)
			wantKeys(t, c, "redis", "a b")
		},
		"a named backup": func(t *testing.T, c *clitest.Cluster) {
			c.Run("restore", dir, filepath.Base(manifests[0]), "--cluster").Want(t, 0, "the archive reaches further")
			wantKeys(t, c, "redis", "a")
			c.Run("restore", dir, "--cluster", "--at", "latest").Want(t, 1, "namespace default exists, but", `key "b" differs`, `key "a" differs`)
		},
		"a gap": func(t *testing.T, c *clitest.Cluster) {
			target := changed(t, os.Remove)
			c.Run("restore", target, "--cluster").Want(t, 1, "not completely", "later changes of namespace redis", "lacks the files")
			wantKeys(t, c, "redis", "a b")
			wantKeys(t, c, "later", "c")
			c.Run("restore", target, "--at", "latest", "--file", "-").Want(t, 1, "wrote 2 records", "lacks the files")
		},
		"damage": func(t *testing.T, c *clitest.Cluster) {
			target := changed(t, func(path string) error { return os.Truncate(path, 9) })
			if err := os.Truncate(filepath.Join(target, "backups", filepath.Base(manifests[len(manifests)-1])), 9); err != nil {
				t.Fatal(err)
			}
			for range 2 {
				c.Run("restore", target, "--cluster").Want(t, 1, "a file is unusable", "the newer backup", "no backup to apply them to")
			}
			wantKeys(t, c, "redis", "a b")
		},
		"a namespace of that name": func(t *testing.T, c *clitest.Cluster) {
			run(t, c, "namespace create redis --redis")
			c.Run("restore", dir, "--cluster").Want(t, 1, "namespace redis exists, but does not have the records")
		},
	} {
		t.Run(name, func(t *testing.T) { inNewCluster(t, lost, test) })
	}
}

func TestContinuousScheduleLeavesNothingOutInSilence(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, func(t *testing.T, c *clitest.Cluster) {
		run(t, c, "namespace create cache", "namespace create keys --feed 1h --feed-values=false")
		c.Run("backup", "schedule", "/mnt/backups", "--continuous", "--except", "cache").Want(t, 0, "namespace default now keeps its changes")
		if now := c.Topology(); strings.Join(backup.ToArchive(now), " ") != "default keys" || now.Namespace("cache").Feed.On() {
			t.Errorf("the namespaces are %+v", now.Namespaces)
		}
		run(t, c, "namespace create later --feed off")
		c.Run("backup", "schedule").Want(t, 0, "namespace later has no feed")
		c.Run("health").Want(t, 0, "namespace later has no feed")
	})
}

func TestContinuousScheduleArchivesLaterNamespaces(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, func(t *testing.T, c *clitest.Cluster) {
		withoutFeed := t.TempDir()
		run(t, c, "backup create "+withoutFeed, "backup schedule /mnt/backups --continuous --except scratch")
		run(t, c, "namespace create orders", "restore "+withoutFeed+" --as restored")
		run(t, c, "namespace create scratch", "namespace create cache --max-bytes 1MiB --when-full evict")
		if got := strings.Join(backup.ToArchive(c.Topology()), " "); got != "default orders restored" {
			t.Errorf("the archived namespaces are %s", got)
		}
	})
}

func TestARestoreKeepsEncryptionRequired(t *testing.T) {
	dir := t.TempDir()
	var lost time.Time
	clitest.Simulate(t, sharing(1), func(t *testing.T, c *clitest.Cluster) {
		run(t, c, "put a 1", "backup create "+dir)
		lost = time.Now()
	})
	keys := masterkey.Keys{masterkey.New()}
	readKeys := func(context.Context) (masterkey.Keys, error) { return keys, nil }
	encrypted := sharing(1)
	encrypted.Node = func(c *node.Config) { c.Seams.ReadKeys = readKeys }
	encrypted.Orchestrator = func(c *orchestrator.Config) { c.Seams.ReadKeys = readKeys }
	clitest.Simulate(t, encrypted, func(t *testing.T, c *clitest.Cluster) {
		time.Sleep(time.Until(lost))
		run(t, c, "config set require_encryption on", "restore --cluster "+dir)
		wantKeys(t, c, "default", "a")
		if c.Topology().Settings.RequireEncryption != topology.On {
			t.Error("the restore has turned require_encryption off")
		}
	})
}
