package sim_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/present/view"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	"github.com/kvasirdb/kvasir/internal/test/sim/replay"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

var threeNodes = []string{"node1", "node2", "node3"}

// kindsOfNamespaces are created by sickWorld, under these names.
var kindsOfNamespaces = []struct {
	name     string
	settings *adminv1.NamespaceSettings
}{
	{"plain", &adminv1.NamespaceSettings{}},
	{"watched", &adminv1.NamespaceSettings{FeedMs: new(uint64(60_000))}},
	{"conditional", &adminv1.NamespaceSettings{Conditional: new(true)}},
	{"app", sim.OnePartition()},
}

// sickWorld runs a test whose disks may be slow, with a client and each kind of namespace.
func sickWorld(t *testing.T, cfg sim.Config, test func(t *testing.T, w *sim.World, c *client.Client)) {
	cfg.Redis = true
	replay.Run(t, func(t *testing.T) {
		worldInThisProcess(t, cfg, func(t *testing.T, w *sim.World) {
			for _, kind := range kindsOfNamespaces {
				if _, err := create(w.Control("node1"), kind.name, kind.settings); err != nil {
					t.Fatal(err)
				}
			}
			time.Sleep(time.Second)
			c := w.Client()
			defer c.Close()
			test(t, w, c)
		})
	})
}

// probeAll probes all kinds of namespaces at once.
func probeAll(c *client.Client, d time.Duration) []sim.Probed {
	results := make([]sim.Probed, len(kindsOfNamespaces))
	var probes sync.WaitGroup
	for i, kind := range kindsOfNamespaces {
		probes.Go(func() { results[i] = sim.Probe(c, kind.name, d) })
	}
	probes.Wait()
	return results
}

func healthText(t *testing.T, w *sim.World) string {
	t.Helper()
	cluster, err := view.ClusterOf(status(t, w.Control("node1")))
	if err != nil {
		t.Fatal(err)
	}
	var text strings.Builder
	health := cluster.Assess()
	health.Write(&text, true)
	return text.String()
}

func wantInHealth(t *testing.T, w *sim.World, texts ...string) {
	t.Helper()
	health := healthText(t, w)
	for _, text := range texts {
		if !strings.Contains(health, text) {
			t.Errorf("health lacks %q:\n%s", text, health)
		}
	}
}

// isMaster reports whether the Sentinel at one node names another one.
func isMaster(t *testing.T, w *sim.World, at, name string) bool {
	t.Helper()
	conn := w.Redis(at)
	defer conn.Close()
	wantReply(t, conn, "+OK", "select", "app")
	reply, err := conn.Do("sentinel", "get-master-addr-by-name", "mymaster")
	if err != nil || strings.HasPrefix(reply, "-") {
		t.Fatal(reply, err)
	}
	return strings.Contains(reply, w.Host(name))
}

// coordinatorOf returns the node that has coordinated a write to the namespace with one partition.
func coordinatorOf(t *testing.T, c *client.Client) string {
	return put(t, c, "k", "v", client.Namespace("app")).Coordinator
}

func TestOneSlowNodeSlowsNoClient(t *testing.T) {
	slowNetwork := func(w *sim.World, name string, late time.Duration) {
		w.Net.SetLatency(func(from, to string) (base, jitter time.Duration) {
			if from == w.Host(name) || to == w.Host(name) {
				return 50*time.Microsecond + late, late
			}
			return 50 * time.Microsecond, 0
		})
	}
	for _, fault := range []struct {
		name, cause string
		set         func(w *sim.World, name string, delay time.Duration)
		delay       time.Duration
	}{
		{"syncs of 60 ms", "has a slow disk", (*sim.World).SlowDisk, 60 * time.Millisecond},
		{"syncs of 2 s", "has a slow disk", (*sim.World).SlowDisk, 2 * time.Second},
		{"a hung disk", "its disk has not finished a sync", (*sim.World).SlowDisk, sim.Hung},
		{"a slow network", "has a slow network", slowNetwork, 40 * time.Millisecond},
	} {
		t.Run(fault.name, func(t *testing.T) {
			sickWorld(t, sim.Config{Seed: 1, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World, c *client.Client) {
				proposers := sim.Proposers(agreedTopology(t, w.Control("node1")), "app")
				sick := proposers[0]
				usual := probeAll(c, time.Second)
				if !isMaster(t, w, proposers[2], sick) {
					t.Fatalf("%s is not the master", sick)
				}

				fault.set(w, sick, fault.delay)
				began := time.Now()
				for i, first := range probeAll(c, 1900*time.Millisecond) {
					if first.Failed > 0 || time.Since(began) > 2100*time.Millisecond { // of virtual time
						t.Errorf("%s, in the first %s: %s", kindsOfNamespaces[i].name, time.Since(began), first)
					}
				}
				if got := coordinatorOf(t, c); got != proposers[1] || !isMaster(t, w, proposers[2], proposers[1]) {
					t.Errorf("after 2 s, writes go to %s, or %s is not the master", got, proposers[1])
				}
				for i, later := range probeAll(c, 3*time.Second) {
					if later.Failed > 0 || later.PerSecond < 0.9*usual[i].PerSecond {
						t.Errorf("%s: %s; before: %s", kindsOfNamespaces[i].name, later, usual[i])
					}
				}
				time.Sleep(12 * time.Second)
				wantInHealth(t, w, "degraded", "node "+sick, fault.cause)

				// Work returns once, and not while the fault keeps coming back.
				for range 3 {
					fault.set(w, sick, 0)
					operate(t, c, 4*time.Second)
					if coordinatorOf(t, c) == sick {
						t.Errorf("writes return to %s after 4 s", sick)
					}
					fault.set(w, sick, fault.delay)
					operate(t, c, time.Second)
				}
				fault.set(w, sick, 0)
				time.Sleep(35 * time.Second)
				if got := coordinatorOf(t, c); got != sick || !isMaster(t, w, proposers[2], sick) {
					t.Errorf("after the fault, writes go to %s, or %s is not the master", got, sick)
				}
				wantInHealth(t, w, "ok: ")
			})
		})
	}
}

func TestASlowNodeCoordinatesAtTheSpeedOfTheOthers(t *testing.T) {
	sickWorld(t, sim.Config{Seed: 2, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World, _ *client.Client) {
		sick := sim.Proposers(agreedTopology(t, w.Control("node1")), "app")[0]
		c := w.ClientOf(sick)
		defer c.Close()
		usual := probeAll(c, time.Second)
		w.SlowDisk(sick, 2*time.Second)
		probeAll(c, 9*time.Second)
		time.Sleep(8 * time.Second) // a pause must not end its reservation
		for i, now := range probeAll(c, 3*time.Second) {
			if now.Failed > 0 || now.PerSecond < 0.9*usual[i].PerSecond {
				t.Errorf("%s: %s; before: %s", kindsOfNamespaces[i].name, now, usual[i])
			}
		}

		// Its reservation is seconds ahead. After a crash, that must not reach the clocks of the others.
		w.Crash(sick, sim.Kill)
		w.SlowDisk(sick, 0)
		w.Start(sick)
		if lead := nodeStatus(t, w, sick).GetClockLeadMs(); lead > 100 {
			t.Errorf("after its start, its clock leads by %d ms", lead)
		}
	})
}

// With large values, the writes that wait for a slow replica would soon be all that a coordinator may have under way.
func TestASlowReplicaCausesNoOverload(t *testing.T) {
	leastMemory := func(cfg *node.Config) { cfg.MemoryBytes = 512 << 20 } // 64 MiB may be under way
	sickWorld(t, sim.Config{Seed: 3, Nodes: 3, Orchestrators: 1, Node: leastMemory}, func(t *testing.T, w *sim.World, _ *client.Client) {
		c := w.ClientOf("node1")
		defer c.Close()
		w.SlowDisk("node3", sim.Hung)
		operate(t, c, 2*time.Second)
		began, value := time.Now(), strings.Repeat("v", 200_000)
		for range 360 {
			put(t, c, "k", value)
		}
		if took := time.Since(began); took > time.Second { // of virtual time
			t.Errorf("the puts take %s", took)
		}
		w.SlowDisk("node3", 0)
	})
}

// crowd has many writers put keys of their own for some time, without pauses.
func crowd(c *client.Client, namespace string, writers int, d time.Duration) (done, failed int64) {
	var succeeded, all atomic.Int64
	var running sync.WaitGroup
	began := time.Now()
	for i := range writers {
		running.Go(func() {
			for ; time.Since(began) < d; all.Add(1) {
				if _, err := c.Put(context.Background(), fmt.Append(nil, i), []byte("v"), client.Namespace(namespace)); err == nil {
					succeeded.Add(1)
				} else {
					time.Sleep(time.Second)
				}
			}
		})
	}
	running.Wait()
	return succeeded.Load(), all.Load() - succeeded.Load()
}

func TestAllDisksSlow(t *testing.T) {
	for _, delay := range []time.Duration{100 * time.Millisecond, time.Second} {
		t.Run(delay.String(), func(t *testing.T) {
			// A new log takes several syncs. Pebble begins with a small memtable, and doubles its size with each log.
			largerMemTables := func(cfg *node.Config) { cfg.MemTableBytes = 16 << 20 }
			sickWorld(t, sim.Config{Seed: 4, Nodes: 3, Orchestrators: 1, Node: largerMemTables}, func(t *testing.T, w *sim.World, c *client.Client) {
				for range 170 {
					put(t, c, "filler", strings.Repeat("v", 100_000), client.W("all"))
				}
				for _, name := range threeNodes {
					w.SlowDisk(name, delay)
					defer w.SlowDisk(name, 0)
				}
				probeAll(c, 6*delay) // the first reservations of the clocks are too short
				for i, now := range probeAll(c, 20*delay) {
					if now.Failed > 0 {
						t.Errorf("%s: %s", kindsOfNamespaces[i].name, now)
					}
				}

				// Many requests share the syncs. A partition takes 128 in a round, and has to keep doing so when far more wait.
				for _, kind := range kindsOfNamespaces {
					const writers, syncs = 600, 20
					done, failed := crowd(c, kind.name, writers, syncs*delay)
					if least := int64(writers * syncs / 4); kind.name != "app" && (done < least || failed > done/20) {
						t.Errorf("%s: %d writes succeed in the time of %d syncs, and %d fail", kind.name, done, syncs, failed)
					} else if done < 128*syncs/4 {
						t.Errorf("%s: %d writes succeed in the time of %d syncs", kind.name, done, syncs)
					}
				}

				for _, namespace := range []string{"conditional", "app"} {
					for i := range 3 {
						ops := []client.Operation{{Key: []byte("a"), Value: fmt.Append(nil, i)}, {Key: []byte("b"), Value: fmt.Append(nil, i)}}
						if _, err := c.Commit(timeout(t, 10*time.Second), ops, client.Namespace(namespace)); err != nil {
							t.Errorf("a transaction in %s: %v", namespace, err)
						}
					}
					for _, err := range c.Scan(timeout(t, 20*time.Second), client.Range{}, client.Namespace(namespace)) {
						if err != nil {
							t.Errorf("a scan of %s: %v", namespace, err)
						}
					}
				}
				time.Sleep(12 * time.Second)
				wantInHealth(t, w, "3 nodes are slow; every key can be read and written")
			})
		})
	}
}

func changeSucceeds(w *sim.World, within time.Duration) bool {
	ctx, cancel := context.WithTimeout(context.Background(), within)
	defer cancel()
	_, err := w.Control("node1").UpdateNamespace(ctx, &adminv1.UpdateNamespaceRequest{Name: "plain", Settings: &adminv1.NamespaceSettings{RepairChance: new(float64(time.Now().Unix()%100) / 100)}})
	return err == nil
}

func TestASlowLeaderGivesUpTheLead(t *testing.T) {
	for _, delay := range []time.Duration{200 * time.Millisecond, 2 * time.Second, sim.Hung} {
		t.Run(delay.String(), func(t *testing.T) {
			sickWorld(t, sim.Config{Seed: 5, Nodes: 3, Orchestrators: 3}, func(t *testing.T, w *sim.World, _ *client.Client) {
				sick := leader(t, w)
				w.SlowDisk(sick, delay)
				defer w.SlowDisk(sick, 0)
				changeSucceeds(w, 100*time.Millisecond) // the library's main loop now waits for the disk
				time.Sleep(4900 * time.Millisecond)
				next := leader(t, w)
				if next == sick || !changeSucceeds(w, 500*time.Millisecond) {
					t.Fatalf("after 5 s %s leads, or the cluster cannot be changed", next)
				}
				time.Sleep(15 * time.Second)
				wantInHealth(t, w, "degraded", "orchestrator "+sick+" has a slow disk")
				if !changeSucceeds(w, 500*time.Millisecond) || leader(t, w) != next {
					t.Errorf("%s no longer leads, or the cluster cannot be changed", next)
				}
				time.Sleep(time.Second)
				for _, name := range threeNodes {
					if got, want := nodeEpoch(t, w, name), agreedTopology(t, w.Control(next)).Epoch; got != want {
						t.Errorf("%s has epoch %d of %d", name, got, want)
					}
				}
			})
		})
	}
}

// If all orchestrators are slow, the leader stays. If it dies, the others elect a new one although a vote outlasts their timeouts.
func TestAllOrchestratorsSlow(t *testing.T) {
	sickWorld(t, sim.Config{Seed: 6, Nodes: 3, Orchestrators: 3}, func(t *testing.T, w *sim.World, _ *client.Client) {
		first := leader(t, w)
		for _, name := range []string{"orch1", "orch2", "orch3"} {
			w.SlowDisk(name, time.Second)
			defer w.SlowDisk(name, 0)
		}
		time.Sleep(20 * time.Second)
		if !changeSucceeds(w, 15*time.Second) {
			t.Error("the cluster cannot be changed")
		}
		if now := leader(t, w); now != first {
			t.Errorf("the lead has moved from %s to %s", first, now)
		}
		w.Crash(first, sim.Kill)
		began := time.Now()
		for !changeSucceeds(w, 15*time.Second) {
			if time.Since(began) > 3*time.Minute {
				t.Fatal("the cluster cannot be changed after the leader's crash")
			}
			time.Sleep(time.Second)
		}
	})
}

func TestANodeThatStaysSlowIsReplaced(t *testing.T) {
	sickWorld(t, sim.Config{Seed: 7, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World, c *client.Client) {
		set(t, w, map[string]string{"replace_after": "20s"})
		put(t, c, "k", "v", client.Namespace("app"))
		members := func() (names []string) {
			for _, n := range agreedTopology(t, w.Control("orch1")).Members() {
				names = append(names, n.Name)
			}
			return names
		}
		w.SlowDisk("node2", 200*time.Millisecond)
		time.Sleep(time.Minute)
		if got := members(); !slices.Equal(got, threeNodes) {
			t.Fatalf("without a node to take its place, the members are %v", got)
		}

		w.SlowDisk("node3", 200*time.Millisecond)
		time.Sleep(15 * time.Second)
		set(t, w, map[string]string{"join": "manual"})
		w.AddNode("node4", "z1")
		w.Start("node4")
		time.Sleep(time.Minute)
		if got := members(); !slices.Equal(got, threeNodes) {
			t.Fatalf("while two nodes are slow, the members are %v", got)
		}

		w.SlowDisk("node3", 0)
		for began := time.Now(); agreedTopology(t, w.Control("orch1")).Resolve("node2") != nil; operate(t, c, 200*time.Millisecond) {
			if time.Since(began) > 5*time.Minute {
				t.Fatalf("node2 is not replaced: %s", healthText(t, w))
			}
			time.Sleep(time.Second)
		}
		if got := members(); !slices.Equal(got, []string{"node1", "node3", "node4"}) {
			t.Errorf("the members are %v", got)
		}
		want(t, c, "k", "v", client.Namespace("app"))
		w.SlowDisk("node2", 0)
	})
}
