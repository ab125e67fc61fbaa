package backups_test

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

// With W=1, a backup needs all replicas.
const createFragile = "namespace create fragile --w one --feed 1h"

func TestAFailedNamespaceHoldsUpNoOther(t *testing.T) {
	slow.Test(t)
	dir := t.TempDir()
	var lost time.Time
	clitest.Simulate(t, sharing(3), func(t *testing.T, c *clitest.Cluster) {
		run(t, c, createFragile, "put a 1", "put a 1 -n fragile", "backup create "+dir, "put b 1", "put b 1 -n fragile")
		c.Crash("node3", sim.Kill)
		for range 2 {
			c.Run("backup", "create", dir).Want(t, 4, "fragile cannot be backed up now", "is incomplete: namespace fragile", "has 2 records")
		}
		c.Run("backup", "ls", dir).Want(t, 0, "default, fragile (FAILED)")
		c.Run("backup", "verify", dir).Want(t, 1, "lacks namespace fragile")
		c.Run("backup", "delete", dir, "--keep", "1").Want(t, 0, "deleted 1 backup ")
		run(t, c, "backup create -n default "+dir)
		c.Run("restore", dir, "-n", "fragile", "--file", "-").Want(t, 1, "wrote 1 record", "could not read it")
		c.Run("restore", dir, "-n", "fragile", "--file", "-", "--at", "latest").Want(t, 1, "wrote 1 record", "could not read it")
		lost = time.Now()
	})
	inNewCluster(t, lost, func(t *testing.T, c *clitest.Cluster) {
		c.Run("restore", dir, "--cluster", "--n", "1").Want(t, 1, "namespace fragile lacks the writes after")
		wantKeys(t, c, "default", "a b")
		wantKeys(t, c, "fragile", "a")
	})
}

func TestBackupWithoutUsers(t *testing.T) {
	dir := t.TempDir()
	var lost time.Time
	clitest.Simulate(t, sharing(1), func(t *testing.T, c *clitest.Cluster) {
		run(t, c, "put a 1")
		c.Crash("orch1", sim.Kill)
		c.Run("backup", "create", dir).Want(t, 4, "has 1 record", "but not the users")
		lost = time.Now()
	})
	inNewCluster(t, lost, func(t *testing.T, c *clitest.Cluster) {
		c.Run("restore", dir, "--cluster").Want(t, 1, "the users and their permissions are missing")
		wantKeys(t, c, "default", "a")
	})
}

func TestScheduleContinuesWithoutAFailedNamespace(t *testing.T) {
	slow.Test(t)
	dir := t.TempDir()
	clitest.Simulate(t, sharing(3), func(t *testing.T, c *clitest.Cluster) {
		run(t, c, createFragile, "put a 1 -n fragile")
		c.Crash("node3", sim.Kill)
		run(t, c, "backup schedule --continuous --every 4m "+dir)
		time.Sleep(time.Minute)
		c.Run("health").Want(t, 0, "the last regular backup failed", "the changes of namespace fragile cannot be archived")
		c.Run("backup", "schedule").Want(t, 0, "the newest one began", "default can be restored to any point in time")
		time.Sleep(4 * time.Minute)
		if out := c.Run("backup", "ls", dir).Stdout; strings.Count(out, "default, fragile (FAILED)") != 2 {
			t.Errorf("want two backups of default:\n%s", out)
		}
		c.Start("node3")
		run(t, c, "backup schedule --every 24h")
		time.Sleep(4 * time.Minute)
		if out := c.Run("health").Want(t, 0).Stdout; strings.Contains(out, "backup") || strings.Contains(out, "archive") {
			t.Errorf("all nodes are back:\n%s", out)
		}
		c.Run("restore", dir, "-n", "fragile", "--file", "-").Want(t, 0, "wrote 1 record")
		c.Crash("node3", sim.Kill)
		time.Sleep(30 * time.Second)
		c.Run("health").Want(t, 0, "the changes of namespace fragile cannot be archived")
	})
}

func TestChangingCollectionsAreBackedUp(t *testing.T) {
	slow.Test(t)
	for _, how := range []string{"create", "schedule"} {
		t.Run(how, func(t *testing.T) {
			dir, cfg := t.TempDir(), sharing(1)
			cfg.Node = func(n *node.Config) { n.MoveBytesPerSecond = 64 << 10 }
			clitest.Simulate(t, cfg, func(t *testing.T, c *clitest.Cluster) {
				run(t, c, "namespace create q --conditional --partition tag")
				push := []string{"RPUSH", "list"}
				for i := range 1000 {
					push = append(push, fmt.Sprintf("%0200d", i))
				}
				redis(t, c, "q", push...)
				var writer sync.WaitGroup
				defer writer.Wait()
				writer.Go(func() {
					for range 100 {
						redis(t, c, "q", "RPOPLPUSH", "list", "list")
						time.Sleep(time.Second / 2)
					}
				})
				if how == "create" {
					c.Run("backup", "create", dir, "--rate", "64KiB").Want(t, 0)
				} else {
					run(t, c, "backup schedule "+dir)
				}
				writer.Wait()
				run(t, c, "restore -n q --as x "+dir)
				got := redis(t, c, "x", "LRANGE", "list", "0", "-1")
				for _, member := range push[2:] {
					if !strings.Contains(got, member) {
						t.Fatalf("the restored list lacks %s", member)
					}
				}
			})
		})
	}
}

func redis(t *testing.T, c *clitest.Cluster, namespace string, command ...string) (reply string) {
	t.Helper()
	conn := c.Redis("node1")
	defer conn.Close()
	for _, args := range [][]string{{"SELECT", namespace}, command} {
		var err error
		if reply, err = conn.Do(args...); err != nil || strings.HasPrefix(reply, "-") {
			t.Errorf("%s: %s, %v", args[0], reply, err)
		}
	}
	return reply
}

// An application with rights for two namespaces must not find another database 0 after a restore.
func TestUsersKeepTheirHomes(t *testing.T) {
	dir := t.TempDir()
	var lost time.Time
	clitest.Simulate(t, sharing(1), func(t *testing.T, c *clitest.Cluster) {
		run(t, c, "namespace create shop", "user add app", "user grant app read,write -n shop", "user grant app read -n default", "backup create "+dir)
		lost = time.Now()
	})
	inNewCluster(t, lost, func(t *testing.T, c *clitest.Cluster) {
		run(t, c, "restore --cluster "+dir)
		c.Run("user", "ls", "-o", "json").Want(t, 0, `"home": "shop"`)
	})
}
