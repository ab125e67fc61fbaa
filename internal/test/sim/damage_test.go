package sim_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	"github.com/kvasirdb/kvasir/internal/test/sim/replay"
)

// eachDamage damages each file of a stopped process in each way, and calls check with the disks of all stopped processes as they were,
// except for that one file. Unless the test runs at its full size, the newest manifest and the log get all ways, and the others one.
func eachDamage(t *testing.T, w *sim.World, victim string, stopped []string, check func(what string)) {
	rng := rand.New(rand.NewPCG(uint64(number(t, "KVASIR_SEED", 1)), 0))
	disks := map[string]*vfs.MemFS{}
	for _, name := range stopped {
		disks[name] = w.CopyDisk(name)
	}
	manifest := ""
	for _, path := range w.Files(victim) {
		if strings.HasPrefix(path, "data/MANIFEST-") {
			manifest = path
		}
	}
	for _, path := range w.Files(victim) {
		ways := sim.Damages
		if !slow.FullSize() && path != manifest && !strings.HasSuffix(path, ".log") {
			ways = ways[rng.IntN(len(ways)):][:1]
		}
		for _, how := range ways {
			if how != sim.Removed && isEmpty(t, disks[victim], path) {
				continue
			}
			for _, name := range stopped {
				w.SetDisk(name, disks[name])
				w.SetDisk(name, w.CopyDisk(name))
			}
			what := fmt.Sprintf("%s %s", path, how)
			if err := w.DamageFile(victim, path, how, rng); err != nil {
				t.Fatalf("%s: %v", what, err)
			}
			check(what)
			for _, name := range stopped {
				w.Crash(name, sim.Kill)
			}
		}
	}
}

func isEmpty(t *testing.T, disk vfs.FS, path string) bool {
	info, err := disk.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	return info.Size() == 0
}

// restartIfDied does what a supervisor does for a process that has ended because of its disk.
func restartIfDied(w *sim.World, name string) {
	if chans.IsClosed(w.Died(name)) {
		w.Crash(name, sim.Kill)
		w.Start(name)
	}
}

// node1 and node2 have the last writes. node1 returns with a damaged file while node2 is down, so it forms a quorum with node3, which has
// only old values.
func TestDamagedFilesOfANode(t *testing.T) { replay.Run(t, damagedFilesOfANode) }

func damagedFilesOfANode(t *testing.T) {
	withBlobs := func(cfg *node.Config) { cfg.MinBlobBytes = 100 }
	worldInThisProcess(t, sim.Config{Seed: 1, Nodes: 3, Orchestrators: 1, Vnodes: 4, Node: withBlobs}, func(t *testing.T, w *sim.World) {
		if _, err := create(w.Control("node1"), "app", sim.OnePartition()); err != nil {
			t.Fatal(err)
		}
		namespaces, keys := []string{"default", "app"}, []string{"flushed", "separated", "logged"}
		newest := func(key string) string {
			if key == "separated" {
				return strings.Repeat("new", 100)
			}
			return "new"
		}
		write := func(value func(key string) string, keys ...string) {
			c := w.Client()
			defer c.Close()
			for _, namespace := range namespaces {
				for _, key := range keys {
					put(t, c, key, value(key), client.Namespace(namespace))
				}
			}
		}
		write(func(string) string { return "old" }, keys...)
		time.Sleep(time.Second)
		w.Crash("node3", sim.Kill)
		write(newest, keys[:2]...)
		time.Sleep(time.Second)
		w.Crash("node1", sim.Kill)
		w.Start("node1") // which flushes its log
		time.Sleep(2 * time.Second)
		write(newest, keys[2])
		for _, name := range []string{"node1", "node2", "orch1"} { // before the sync marker has vouched for the last write
			w.Crash(name, sim.Kill)
		}

		// failure returns the last error of reading all keys. A read that succeeds must return the newest value.
		failure := func(what string, opts ...client.CallOption) (last error) {
			c := w.ClientOf("node3")
			defer c.Close()
			for _, namespace := range namespaces {
				for _, key := range keys {
					v, err := c.Get(context.Background(), []byte(key), append(opts, client.Namespace(namespace))...)
					if err != nil && !errors.Is(err, client.ErrNotFound) {
						last = err
					} else if string(v.Value) != newest(key) && opts == nil {
						t.Fatalf("%s: %s in %s reads %q", what, key, namespace, v.Value)
					} else if string(v.Value) != newest(key) {
						last = fmt.Errorf("%s in %s is %q", key, namespace, v.Value)
					}
				}
			}
			return last
		}
		eachDamage(t, w, "node1", []string{"orch1", "node1", "node2", "node3"}, func(what string) {
			w.Start("orch1")
			w.Start("node3")
			if err := w.TryStart("node1"); err != nil {
				t.Fatalf("%s: %v", what, err)
			}
			time.Sleep(2 * time.Second)
			_ = failure(what) // reads may fail while node2 is down
			w.Start("node2")
			for began := time.Now(); ; time.Sleep(2 * time.Second) {
				restartIfDied(w, "node1")
				err := errors.Join(failure(what), failure(what, client.FromReplica("node1")))
				if err == nil {
					return
				}
				if time.Since(began) > 3*time.Minute {
					t.Fatalf("%s: node1 has not healed: %v", what, err)
				}
			}
		})
	})
}

// orch1 and orch2 have the last change. orch1 returns with a damaged file while orch2 is down, and could elect orch3, which lacks the change.
func TestDamagedFilesOfAnOrchestrator(t *testing.T) { replay.Run(t, damagedFilesOfAnOrchestrator) }

func damagedFilesOfAnOrchestrator(t *testing.T) {
	worldInThisProcess(t, sim.Config{Seed: 2, Nodes: 1, Orchestrators: 3}, func(t *testing.T, w *sim.World) {
		all := []string{"orch1", "orch2", "orch3"}
		change := func(name string) uint64 {
			time.Sleep(3 * time.Second) // an election
			resp, err := create(w.Control("node1"), name, nil)
			if err != nil {
				t.Fatal(err)
			}
			return resp.GetEpoch()
		}
		w.Crash("orch3", sim.Kill)
		change("flushed")
		w.Crash("orch1", sim.Kill)
		w.Start("orch1") // which flushes its log
		epoch := change("logged")
		for _, name := range []string{"orch1", "orch2", "node1"} {
			w.Crash(name, sim.Kill)
		}
		eachDamage(t, w, "orch1", all, func(what string) {
			w.Start("orch3")
			if err := w.TryStart("orch1"); err != nil {
				t.Fatalf("%s: %v", what, err)
			}
			time.Sleep(4 * time.Second)
			for _, name := range []string{"orch1", "orch3"} {
				if s := orchestratorStatus(t, w, name); s.GetRaftState() == "leader" && s.GetEpoch() < epoch {
					t.Fatalf("%s: %s leads with epoch %d of %d", what, name, s.GetEpoch(), epoch)
				}
			}
			w.Start("orch2")
			time.Sleep(6 * time.Second)
			for _, name := range all {
				if s := orchestratorStatus(t, w, name); s.GetLeader() == "" || s.GetEpoch() < epoch {
					t.Fatalf("%s: with all running, %s has %v", what, name, s)
				}
			}
		})
	})
}

// A table that cannot be read is repaired like one with a wrong checksum, but not after errors that soon pass.
func TestUnreadableTableIsRepaired(t *testing.T) { replay.Run(t, unreadableTableIsRepaired) }

func unreadableTableIsRepaired(t *testing.T) {
	worldInThisProcess(t, sim.Config{Seed: 3, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		c := w.Client()
		defer c.Close()
		for i := range 50 {
			put(t, c, fmt.Sprint(i), "v", client.W("all"))
		}
		w.Stop("node1")
		w.Start("node1") // which flushes its log
		w.Stop("node1")
		files := w.Files("node1")
		table := files[slices.IndexFunc(files, func(path string) bool { return strings.HasSuffix(path, ".sst") })] // records come first
		w.BreakFile("node1", table)
		w.Start("node1")
		time.Sleep(2 * time.Second)
		failures := func() (n int) {
			for i := range 50 {
				if v, err := c.Get(timeout(t, time.Second), fmt.Append(nil, i), client.FromReplica("node1")); err != nil || string(v.Value) != "v" {
					n++
				}
			}
			return n
		}
		if n, s := failures(), nodeStatus(t, w, "node1"); n == 0 || s.GetCorruptions() == 0 || len(s.GetQuarantines()) > 0 {
			t.Fatalf("at first, %d reads fail, and the node says %v", n, s)
		}
		time.Sleep(40 * time.Second)
		if n := failures(); n > 0 || w.HasBrokenSectors("node1") {
			t.Errorf("after 40 s, %d reads fail, or the table is still there", n)
		}
	})
}
