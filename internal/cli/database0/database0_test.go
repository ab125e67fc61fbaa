package database0_test

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/control/orchestrator"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

// older is a cluster that was founded with default as database 0.
func older(nodes int) sim.Config {
	return sim.Config{Nodes: nodes, Redis: true, Backups: func(_, name string) (backup.Target, error) { return backup.OpenTarget(name, os.Getenv) }}
}

// fresh is a cluster as kvorch founds it by default, with the first users of kvctl cluster prepare.
func fresh(nodes int) sim.Config {
	cfg := older(nodes)
	cfg.Orchestrator = func(o *orchestrator.Config) {
		first, b := orchestrator.Defaults().Bootstrap.Settings, &o.Bootstrap
		b.Settings.Database0, b.Settings.RedisValueBytes = first.Database0, first.RedisValueBytes
		b.Administrator, b.AppTokenSHA256 = "admin", strings.Repeat("ab", 32)
	}
	return cfg
}

func run(t *testing.T, c *clitest.Cluster, commands ...string) {
	t.Helper()
	for _, command := range commands {
		c.Run(strings.Fields(command)...).Want(t, 0)
	}
}

// want checks the names of the namespaces, in the order of their creation, and database 0 and its keys.
func want(t *testing.T, c *clitest.Cluster, namespaces, database0, keys string) {
	t.Helper()
	now := c.Topology()
	names := strings.Join(topology.Convert(now.Namespaces, func(ns topology.Namespace) string { return ns.Name }), " ")
	if got := c.Keys("-n", now.Database0()); names != namespaces || now.Database0() != database0 || got != keys {
		t.Errorf("of the namespaces %q, database 0 is %s with the keys %q; want %q, %s and %q", names, now.Database0(), got, namespaces, database0, keys)
	}
}

func wantHomes(t *testing.T, c *clitest.Cluster, home string) {
	t.Helper()
	for _, user := range []string{"admin", "app"} {
		if got := clitest.Decode(t, c.Run("user", "show", user, "-o", "json").Want(t, 0).Stdout)["home"]; got != home {
			t.Errorf("the home of %s is %v, want %s", user, got, home)
		}
	}
}

func TestCommandsThatChooseDatabase0(t *testing.T) {
	for name, test := range map[string]func(t *testing.T, c *clitest.Cluster){
		"create": func(t *testing.T, c *clitest.Cluster) {
			wantHomes(t, c, "redis")
			run(t, c, "namespace create redis --redis --database-0 --partition tag --max-bytes 1GiB", "namespace set default --redis")
			want(t, c, "default-before redis default", "redis", "")
			wantHomes(t, c, "redis")
			if ns := c.Topology().Namespace("redis"); ns.Partition.String() != "tag" || ns.Limits.MaxBytes != 1<<30 {
				t.Errorf("the namespace is %s", ns.Describe())
			}
			c.Run("namespace", "create", "redis", "--redis").Want(t, 1, "exists already")
		},
		"with records": func(t *testing.T, c *clitest.Cluster) {
			run(t, c, "put k v -n redis")
			c.Run("namespace", "create", "redis", "--redis", "--partition", "tag").Want(t, 1, "kvctl namespace set redis --partition tag")
			c.Run("namespace", "set", "default", "--redis").Want(t, 0, "is still namespace redis")
			run(t, c, "namespace create redis --redis --database-0")
			want(t, c, "default-before redis default", "redis", "k")
		},
		"convert default": func(t *testing.T, c *clitest.Cluster) {
			run(t, c, "put k v", "namespace set default --redis --dry-run")
			want(t, c, "default redis", "redis", "")
			run(t, c, "namespace set default --redis")
			want(t, c, "default-before default", "default", "k")
			wantHomes(t, c, "default")
			run(t, c, "namespace create redis --redis --database-0")
		},
	} {
		t.Run(name, func(t *testing.T) { clitest.Simulate(t, fresh(1), test) })
	}
}

func TestAnOlderClusterKeepsItsDatabase0(t *testing.T) {
	clitest.Simulate(t, older(1), func(t *testing.T, c *clitest.Cluster) {
		run(t, c, "namespace create redis --redis --database-0", "namespace set default --redis")
		c.Run("namespace", "create", "redis", "--redis").Want(t, 1, "exists already")
		want(t, c, "default-before redis default", "redis", "")
	})
}

func TestAnUnusedDatabase0DoesNotKeepNodes(t *testing.T) {
	slow.Test(t)
	clitest.Simulate(t, fresh(3), func(t *testing.T, c *clitest.Cluster) {
		run(t, c, "namespace set default --n 2 --wait")
		c.Run("node", "decommission", "node3", "--yes", "--wait").Want(t, 0, "lowering N of namespace redis")
	})
}

func TestRestoresIntoANewCluster(t *testing.T) {
	slow.Test(t)
	ofOlder, ofFresh := t.TempDir(), t.TempDir()
	clitest.Simulate(t, older(1), func(t *testing.T, c *clitest.Cluster) {
		run(t, c, "put old 1", "backup create "+ofOlder)
	})
	clitest.Simulate(t, fresh(1), func(t *testing.T, c *clitest.Cluster) {
		run(t, c, "namespace set redis --max-bytes 1GiB", "put new 1 -n redis", "backup create "+ofFresh)
	})
	for _, r := range []struct{ command, namespaces, database0, keys string }{
		{"restore --cluster " + ofOlder, "default", "default", "old"},
		{"restore --cluster " + ofFresh, "default redis", "redis", "new"},
		{"restore -n redis " + ofFresh, "default redis", "redis", "new"},
	} {
		clitest.Simulate(t, fresh(1), func(t *testing.T, c *clitest.Cluster) {
			time.Sleep(time.Minute) // until the clocks are beyond the backups
			run(t, c, r.command)
			if strings.Contains(r.command, "--cluster") {
				run(t, c, r.command)
			}
			want(t, c, r.namespaces, r.database0, r.keys)
			wantHomes(t, c, r.database0)
			if ns := c.Topology().Namespace("redis"); ns != nil && ns.Limits.MaxBytes != 1<<30 {
				t.Errorf("after %s, the namespace is %s", r.command, ns.Describe())
			}
		})
	}
}

func TestTheLargestMemberIsRestored(t *testing.T) {
	slow.Test(t)
	dir, line := t.TempDir(), `{"key":"z","type":"zset","members":[["`+strings.Repeat("v", topology.HardMaxValue)+`",1]]}`
	cfg := fresh(1)
	cfg.DiskBytes = 1 << 30 // a restore has to fit
	clitest.Simulate(t, cfg, func(t *testing.T, c *clitest.Cluster) {
		run(t, c, "import -n redis --format jsonl "+clitest.File(t, line), "backup create "+dir, "restore -n redis --as copy "+dir)
		if got := c.Run("export", "-n", "copy", "--format", "jsonl").Want(t, 0).Stdout; !strings.Contains(got, strings.Repeat("v", topology.HardMaxValue)) {
			t.Errorf("the restored sorted set is %.100q", got)
		}
	})
}
