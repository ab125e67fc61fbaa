package backups_test

import (
	"context"
	"crypto/rand"
	"iter"
	"os"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
)

func TestRestoreAsConditional(t *testing.T) {
	clitest.Simulate(t, sharing(1), func(t *testing.T, c *clitest.Cluster) {
		dir := t.TempDir()
		run(t, c, "namespace create plain --w all --r one", "put n 41 --ttl 1h -n plain", "backup create "+dir)
		was := c.Records("plain")["n"]
		for _, rule := range []string{"key", "tag"} {
			c.Run("restore", dir, "-n", "plain", "--conditional", "--partition", rule, "--as", rule).Want(t, 0)
			if got := c.Records(rule)["n"]; got.Version != was.Version || !got.ExpiresAt.Equal(was.ExpiresAt) {
				t.Errorf("got %+v, want %+v", got, was)
			}
			c.Run("incr", "n", "-n", rule).Want(t, 0, "42")
		}
	})
}

func TestUnfitRecordsAreRefusedFirst(t *testing.T) {
	clitest.Simulate(t, sharing(1), func(t *testing.T, c *clitest.Cluster) {
		dir := t.TempDir()
		run(t, c, "namespace create q --conditional --partition tag", "put a 1 -n q")
		redis(t, c, "q", "RPUSH", "list", "x")
		redis(t, c, "default", "SET", "marked", string(partition.Compound{}.Encode()))
		redis(t, c, "default", "SET", string(partition.HeadKey(nil)), "x")
		run(t, c, "backup create "+dir)
		for flags, want := range map[string]string{
			"-n q --partition key": `key "list" has a collection`, "--partition tag": "reserves", "--partition tag --conditional": "mark a collection",
		} {
			c.Run(strings.Fields("restore --as x "+dir+" "+flags)...).Want(t, 1, want)
			if left := c.Topology().Namespaces; len(left) != 2 {
				t.Fatalf("%s leaves namespace %s", flags, left[2].Name)
			}
		}
		run(t, c, "restore -n q --partition key --prefix a --as x "+dir)
	})
}

// olderBackup backs up namespace q as a kvctl that did not mark its manifests. With labels, it did not know partitions either.
func olderBackup(t *testing.T, c *clitest.Cluster, dir string, labels bool) {
	t.Helper()
	now := c.Topology()
	target, err := backup.OpenTarget(dir, os.Getenv)
	if err != nil {
		t.Fatal(err)
	}
	r, err := backup.OpenFor(t.Context(), target, nil, now.ClusterID)
	if err != nil {
		t.Fatal(err)
	}
	source := backup.Cluster{Client: c.Client(), Topology: now, Rate: backup.DefaultRate, Latest: func(context.Context) (*topology.Topology, error) { return now, nil }}
	defer source.Client.Close()
	ns, state := now.Namespace("q").Proto(), &backup.State{Settings: now.Settings.Values()}
	if r.Full = true; labels {
		ns.Partition = ""
		delete(state.Settings, "max_partition_bytes")
	}
	read := func(ctx context.Context, name string) iter.Seq2[backup.Record, error] {
		return func(yield func(backup.Record, error) bool) {
			for rec, err := range source.Read(ctx, name) {
				if labels {
					rec.Value = partition.Shown(rec.Value)
				}
				if !yield(rec, err) {
					return
				}
			}
		}
	}
	if _, err := r.Create(t.Context(), []backup.Namespace{{Name: "q", Settings: []byte(protojson.Format(ns))}}, state, read, &backup.Progress{}); err != nil {
		t.Fatal(err)
	}
}

func TestBackupsWithLabels(t *testing.T) {
	clitest.Simulate(t, sharing(1), func(t *testing.T, c *clitest.Cluster) {
		dir := t.TempDir()
		run(t, c, "namespace create q --conditional --partition tag", "put -n q a "+strings.Repeat(rand.Text(), 100))
		redis(t, c, "q", "RPUSH", "list", "member")
		redis(t, c, "q", "SET", "text", "(set of 2)")
		restoresAll := func(as string) {
			t.Helper()
			run(t, c, "backup verify "+dir)
			if said := c.Run("restore", dir, "-n", "q", "--as", as).Want(t, 0, "3 records").Stderr; strings.Contains(said, "label") {
				t.Errorf("of a sound backup: %s", said)
			}
			if got := redis(t, c, as, "LPOP", "list"); !strings.Contains(got, "member") {
				t.Errorf("the list has %s", got)
			}
		}
		olderBackup(t, c, dir, false)
		restoresAll("sound")

		olderBackup(t, c, dir, true)
		c.Run("restore", dir, "-n", "q", "--as", "x").Want(t, 1, `key "list" has the value "(list of 1)"`, "--labels skip")
		c.Run("restore", dir, "-n", "q", "--file", "-").Want(t, 1, "labels instead of collections")
		c.Run("backup", "verify", dir).Want(t, 1, "labels instead of collections")
		c.Run("backup", "delete", dir, "--keep", "1").Want(t, 0, "deleted 0 backups")
		c.Run("restore", dir, "-n", "q", "--file", "-", "--labels", "keep").Want(t, 0, "wrote 3 records")
		c.Run("restore", dir, "-n", "q", "--as", "x", "--labels", "skip").Want(t, 0, `left out key "list"`)
		if wantKeys(t, c, "x", "a"); !c.Topology().Namespace("x").HasHeads() {
			t.Error("the partition rule is lost")
		}

		run(t, c, "backup create -n q "+dir)
		restoresAll("next")
	})
}
