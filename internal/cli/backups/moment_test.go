package backups_test

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/cli/backups"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

func TestParseMoment(t *testing.T) {
	now := time.Date(2026, 12, 22, 15, 0, 0, 0, time.FixedZone("CET", 3600))
	for text, want := range map[string]string{
		"14:05": "2026-12-22T13:05:00Z", "9:05:30.25": "2026-12-22T08:05:30.25Z", "2026-12-21 23:59": "2026-12-21T22:59:00Z",
		"2026-12-22T13:05:30Z": "2026-12-22T13:05:30Z", "14:05+02:00": "2026-12-22T12:05:00Z", "latest": "0001-01-01T00:00:00Z",
		"15:01": "in the future", "": "want a time", "2026-12-21": "want a time", "25:00": "want a time", "0001-01-01T00:00:00Z": "want a time",
	} {
		at, err := backups.ParseMoment(text, now)
		got := at.UTC().Format(time.RFC3339Nano)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, want) {
			t.Errorf("%q: got %s, want %s", text, got, want)
		}
	}
}

// An error is undone as of a moment before it, although the node that archived changes has died meanwhile. After the swap, the restored
// namespace is archived in its turn.
func TestAnErrorIsUndone(t *testing.T) {
	slow.Test(t)
	dir := t.TempDir()
	cfg := sim.Config{Nodes: 3, Backups: func(_, name string) (backup.Target, error) { return backup.OpenTarget(name, os.Getenv) }}
	clitest.Simulate(t, cfg, func(t *testing.T, c *clitest.Cluster) {
		now := func() string { return time.Now().Add(time.Millisecond).Format(time.RFC3339Nano) }
		c.Run("namespace", "create", "orders", "--feed", "1h").Want(t, 0)
		c.Run("put", "-n", "orders", "a", "1").Want(t, 0)
		early := now()
		c.Run("backup", "schedule", dir, "--continuous", "--pause").Want(t, 0)
		c.Run("namespace", "set", "default", "--feed", "off").Want(t, 0)
		c.Run("backup", "schedule", "--resume").Want(t, 0, "from the first backup on")
		time.Sleep(20 * time.Second)
		c.Run("backup", "schedule").Want(t, 0, "node1 archives changes", "orders can be restored to any point in time")
		c.Run("put", "-n", "orders", "b", "2").Want(t, 0)
		good := now()
		c.Crash("node1", sim.Kill)
		time.Sleep(5 * time.Second)
		c.Run("del", "-n", "orders", "a").Want(t, 0)
		c.Run("put", "-n", "orders", "c", "3").Want(t, 0)
		c.Run("restore", dir, "-n", "orders", "--at", now(), "--as", "x").Want(t, 1, "cannot be restored to that point in time")
		c.Start("node1")
		time.Sleep(75 * time.Second)
		c.Run("restore", dir, "-n", "orders", "--at", early, "--as", "x").Want(t, 1, "the earliest point in time in a backup is")
		c.Run("restore", dir, "-n", "default", "--at", good, "--as", "x").Want(t, 1, "it had no feed")
		c.Run("restore", dir, "-n", "orders", "--at", good, "--as", "good").Want(t, 0, "and the changes after it: 2 records")
		if keys, feed := c.Keys("-n", "good"), c.Topology().Namespace("good").Feed; keys != "a b" || feed.Keep != time.Hour || feed.FromCreation {
			t.Errorf("the restored namespace has the keys %q and the feed %+v", keys, feed)
		}
		c.Run("backup", "verify", dir).Want(t, 0, "3 archived changes")

		c.Run("namespace", "swap", "orders", "good").Want(t, 0)
		swapped := now()
		time.Sleep(110 * time.Second)
		c.Run("backup", "ls", dir).Want(t, 0, "another namespace took the name")
		c.Run("restore", dir, "-n", "orders", "--at", swapped, "--as", "x").Want(t, 1, "are missing, because another namespace took the name")
		c.Run("restore", dir, "-n", "orders", "--at", "latest", "--file", "-").Want(t, 0, `"a"`, `"b"`, "wrote 2 records")
	})
}
