package regions

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

func single(t *testing.T, cfg sim.Config, test func(t *testing.T, c *cluster)) {
	bubble(t, func(t *testing.T, start func(string, sim.Config) *cluster) {
		change := cfg.Node
		cfg.Redis = true
		cfg.Node = func(n *node.Config) {
			n.HTTPListen = strings.Replace(n.Listen, ":7400", ":7405", 1)
			if change != nil {
				change(n)
			}
		}
		test(t, start("eu", cfg))
	})
}

// awaitStage returns when the first orchestrator has a namespace in a stage of a cutover.
func (c *cluster) awaitStage(namespace string, stage topology.Cutover) {
	c.t.Helper()
	for began := time.Now(); c.topology().Namespace(namespace).Cutover < stage; time.Sleep(20 * time.Millisecond) {
		if time.Since(began) > 3*time.Minute {
			c.t.Fatalf("no stage %d\n%s", stage, c.kvctl("operation ls").Stdout)
		}
	}
}

// redis runs a command, whose reply has to have a text.
func (c *cluster) redis(line, text string) {
	c.t.Helper()
	conn := c.Redis("node1")
	defer conn.Close()
	if reply, err := conn.Do(strings.Fields(line)...); err != nil || !strings.Contains(reply, text) {
		c.t.Errorf("%.60s: %.200q, %v; want %q", line, reply, err, text)
	}
}

// mirrored checks at the end that a watch which has run all the time agrees with a scan.
func (c *cluster) mirrored(namespace string) (check func()) {
	m, err := c.client.Mirror(context.Background(), client.Range{}, client.Namespace(namespace))
	if err != nil {
		c.t.Fatal(err)
	}
	return func() {
		c.t.Helper()
		defer m.Close()
		time.Sleep(30 * time.Second)
		stored := c.records(client.Namespace(namespace))
		for key, r := range stored {
			if seen, _ := m.Get([]byte(key)); seen.Version != r.Version || m.Len() != len(stored) {
				c.t.Errorf("the watch has %s at %s, and a scan at %s; %d keys of %d: %v", key, seen.Version, r.Version, m.Len(), len(stored), m.Err())
			}
		}
	}
}

func TestConversionsKeepServing(t *testing.T) {
	single(t, sim.Config{}, func(t *testing.T, c *cluster) {
		c.do("put old 1 --ttl 1h")
		before := c.records()["old"]
		c.do("namespace set default --conditional", "default-before")
		s := openShop(c, "default", 1)
		c.do("namespace set default --redis")
		s.close()
		s.check(c)

		worker, woken := c.Redis("node2"), make(chan string, 1)
		defer worker.Close()
		s = openShop(c, "default", 2)
		s.mu.unsure = 1 << 20 // the counter has a past
		watch := c.mirrored("default")
		c.do("namespace set default --partition tag --wait=false")
		c.awaitStage("default", topology.Closing)
		go func() {
			reply, _ := worker.Do("BLPOP", "work", "0")
			woken <- reply
		}()
		c.awaitOperation()
		c.redis("RPUSH work late", ":1")
		if reply := <-woken; !strings.Contains(reply, "late") {
			t.Errorf("the blocked worker got %q", reply)
		}
		s.close()
		if s.check(c); len(s.mu.failures) > 0 || s.mu.longest > 2*time.Second {
			t.Errorf("a request took %s; failures: %v", s.mu.longest, s.mu.failures)
		}
		if watch(); !reflect.DeepEqual(c.records()["old"], before) {
			t.Errorf("%+v has become %+v", before, c.records()["old"])
		}
	})
}

// The switch waits for a node, while the copier has to follow what happens to records that it has scanned.
func TestChangesAfterTheScan(t *testing.T) {
	single(t, sim.Config{}, func(t *testing.T, c *cluster) {
		c.do("namespace set default --redis")
		elements := strings.Repeat(" "+strings.Repeat("x", 200), 200)
		for _, key := range []string{"{a}moved", "{a}grown", "{a}gone", "{a}renewed"} {
			c.redis("RPUSH "+key+elements, ":200")
		}
		c.do("put lease 1 --ttl 30m")
		c.redis("EXPIRE {a}renewed 120", ":1")
		c.Crash("node3", sim.Kill)
		time.Sleep(15 * time.Second)
		c.do("namespace set default --partition tag --wait=false")
		c.eventually("operation show "+c.lastOperation(), "waits for node3")
		time.Sleep(20 * time.Second)
		c.Crash("orch1", sim.Kill) // the next copier knows nothing by heart
		time.Sleep(20 * time.Second)
		c.redis("PERSIST {a}renewed", ":1") // it expires in the copy meanwhile
		time.Sleep(4 * time.Minute)
		c.Start("orch1")
		time.Sleep(10 * time.Second)
		c.redis("RENAME {a}moved {b}moved", "+OK")
		c.redis("RPUSH {a}grown last", ":201")
		c.redis("DEL {a}gone", ":1")
		c.do("ttl lease 2h")
		before := c.records()
		c.Start("node3")
		c.awaitOperation()
		time.Sleep(time.Minute)
		c.redis("LRANGE {b}moved 0 -1", "*200\r\n")
		c.redis("LRANGE {a}grown 0 -1", "*201\r\n")
		c.redis("LRANGE {a}renewed 0 -1", "*200\r\n")
		if after := c.records(); !reflect.DeepEqual(after, before) {
			t.Errorf("%+v has become %+v", before, after)
		}
	})
}

// The leader dies as soon as the first records are copied, and the next copier begins much later.
func TestChangesBeforeTheFirstCheckpoint(t *testing.T) {
	single(t, sim.Config{Node: func(cfg *node.Config) { cfg.MoveBytesPerSecond = 64 << 10 }}, func(t *testing.T, c *cluster) {
		c.do("namespace set default --redis --feed 10m")
		c.do("put gone 1")
		for i := range 4 { // so that the feed has a page of the list before the scan has
			c.redis(fmt.Sprintf("SET padding%d %s", i, strings.Repeat("x", 500_000)), "+OK")
		}
		time.Sleep(10 * time.Second)
		elements := 0
		push := func(times int) {
			for range times {
				elements++
				c.redis("RPUSH list "+strings.Repeat("x", 900), fmt.Sprintf(":%d\r\n", elements))
				time.Sleep(30 * time.Millisecond)
			}
		}
		push(200)
		c.do("namespace set default --partition tag --wait=false")
		push(50)
		c.Crash("orch1", sim.Kill)
		c.do("del gone")
		time.Sleep(20 * time.Second)
		c.Start("orch1")
		time.Sleep(5 * time.Second)
		c.awaitOperation()
		c.redis("GET gone", "$-1")
		c.redis("LRANGE list 0 -1", fmt.Sprintf("*%d\r\n", elements))
	})
}

func TestAWriteOnOneReplicaIsConverted(t *testing.T) {
	single(t, sim.Config{Vnodes: 64}, func(t *testing.T, c *cluster) {
		c.do("namespace set default --hints off")
		c.do("repair pause")
		alone := c.ClientOf("node3")
		defer alone.Close()
		c.Isolate("node3")
		time.Sleep(15 * time.Second)
		c.do("namespace set default --redis --wait=false")
		time.Sleep(20 * time.Second)
		const keys = 1500 // more than a page in each group of vnodes
		for i := range keys {
			if _, err := alone.Put(t.Context(), fmt.Append(nil, i), nil, client.W("one")); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(20 * time.Second)
		c.Reconnect("node3")
		c.awaitOperation()
		if got := len(c.records()); got != keys {
			t.Errorf("%d of %d keys are left", got, keys)
		}
	})
}

// The replicas have been compared by then. Each node is the one that is cut off once, since one of them has the copier.
func TestAWeakWriteBeforeTheSwitch(t *testing.T) {
	single(t, sim.Config{}, func(t *testing.T, c *cluster) {
		c.do("repair pause")
		for _, node := range c.nodes() {
			c.do("namespace create " + node + " --hints off")
			in, alone := client.Namespace(node), c.ClientOf(node)
			fromOthers := func(f func(from, to string)) {
				for _, other := range c.nodes() {
					if other != node {
						f(c.Host(node), c.Host(other))
					}
				}
			}
			c.do("namespace set " + node + " --conditional --wait=false")
			c.awaitStage(node, topology.Closing)
			time.Sleep(50 * time.Millisecond)
			fromOthers(c.Net.Cut)
			ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
			_, err := alone.Put(ctx, []byte("k"), []byte("1"), in, client.W("one"))
			cancel()
			alone.Close()
			time.Sleep(20 * time.Second)
			fromOthers(c.Net.Heal)
			c.awaitOperation()
			if err == nil && len(c.records(in)) == 0 {
				t.Errorf("%s has acknowledged a write that is lost", node)
			}
		}
	})
}

func TestARepeatedRequestDoesNotCountAgain(t *testing.T) {
	single(t, sim.Config{}, func(t *testing.T, c *cluster) {
		c.do("namespace set default --conditional")
		time.Sleep(time.Second)
		id := client.RequestID("once", time.Now())
		if _, err := c.client.Increment(t.Context(), []byte("n"), 1, id); err != nil {
			t.Fatal(err)
		}
		c.do("namespace set default --redis")
		if _, err := c.client.Increment(t.Context(), []byte("n"), 1, id); !errors.Is(err, client.ErrOutcomeUnknown) {
			t.Errorf("the repetition: %v", err)
		}
		has("n=1", c)
	})
}

// The client has seen no timestamp since the switch, so its first attempt counts as forgotten.
func TestABatchRightAfterAConversion(t *testing.T) {
	single(t, sim.Config{}, func(t *testing.T, c *cluster) {
		c.do("namespace set default --conditional")
		results, err := c.client.Batch(t.Context(), []client.Operation{{Key: []byte("a")}, {Key: []byte("b")}})
		if err != nil || results[0].Err != nil || results[1].Err != nil {
			t.Errorf("%v, %v", results, err)
		}
	})
}

func TestAHoldOutlastsTheOrchestrators(t *testing.T) {
	single(t, sim.Config{}, func(t *testing.T, c *cluster) {
		c.do("put k 1")
		c.do("namespace set default --redis --wait=false")
		c.awaitStage("default", topology.Held)
		time.Sleep(50 * time.Millisecond)
		c.Crash("orch1", sim.Kill)
		time.Sleep(time.Minute)
		c.refuses("get k", "is being converted")
		c.refuses("put k 2", "is being converted")
		c.Start("orch1")
		time.Sleep(5 * time.Second)
		c.awaitOperation()
		has("k=1", c)
	})
}

// One node is so slow that its writes from before the hold end long after it has begun.
func TestSlowWritesEndBeforeTheSwitch(t *testing.T) {
	single(t, sim.Config{}, func(t *testing.T, c *cluster) {
		far := c.ClientOf("node3")
		defer far.Close()
		c.do("namespace set default --redis --wait=false")
		c.awaitStage("default", topology.Closing)
		c.Net.SetLatency(func(from, to string) (base, jitter time.Duration) {
			if from == c.Host("node3") && (to == c.Host("node1") || to == c.Host("node2")) {
				return 300 * time.Millisecond, 0
			}
			return time.Millisecond, 0
		})
		acknowledged := make(chan string, 1000)
		for i := 0; c.topology().Namespace("default-before") == nil && i < cap(acknowledged); i++ {
			go func() {
				if _, err := far.Put(t.Context(), fmt.Append(nil, i), nil); err == nil {
					acknowledged <- fmt.Sprint(i)
				}
			}()
			time.Sleep(50 * time.Millisecond)
		}
		c.awaitOperation()
		time.Sleep(20 * time.Second)
		for stored := c.records(); len(acknowledged) > 0; {
			if key := <-acknowledged; stored[key].Key == nil {
				t.Errorf("%s is lost", key)
			}
		}
	})
}

func TestAConversionThatEndsEarly(t *testing.T) {
	single(t, sim.Config{}, func(t *testing.T, c *cluster) {
		c.do("put k 1")
		c.do("namespace set default --redis --wait=false")
		c.refuses("namespace set default --n 2", "is being converted")
		c.awaitStage("default", topology.Closing)
		c.do("operation abort " + c.lastOperation())
		c.eventually("operation ls", "aborted")
		if top := c.topology(); len(top.Namespaces) != 1 || top.Namespaces[0].Conditional || top.Namespaces[0].Feed.On() || top.Namespaces[0].Cutover != topology.NoCutover {
			t.Errorf("an abort has left %+v", top.Namespaces)
		}
		c.do("namespace set default --redis")
		c.redis("SADD set 1", ":1")
		c.refuses("namespace set default --partition key", "set", "has a collection")
		c.redis("SCARD set", ":1")
		c.do("put k 2")
	})
}

// Repairs and reads meet replicas of the copy that differ, while its keys keep changing.
func TestJoinsUnderFaults(t *testing.T) {
	seeds(t, 2, func(t *testing.T, seed uint64) {
		single(t, sim.Config{Seed: seed, Vnodes: 16}, func(t *testing.T, c *cluster) {
			rng := rand.New(rand.NewPCG(seed, 0))
			c.do("namespace set default --hints off")
			c.Net.SetLatency(func(string, string) (base, jitter time.Duration) { return time.Millisecond, 4 * time.Millisecond })
			absent := c.nodes()[rng.IntN(3)]
			c.Crash(absent, sim.Kill) // so the switch waits
			time.Sleep(15 * time.Second)
			c.do("namespace set default --conditional --wait=false")
			for i := range 600 {
				key := rng.IntN(40)
				c.kvctl(fmt.Sprintf([]string{"put %d %d", "put %d 1 --ttl %dh", "ttl %d %dh", "del %[1]d", "get %[1]d -n default-next"}[rng.IntN(5)], key, 1+rng.IntN(999)))
				if time.Sleep(100 * time.Millisecond); i == 300 {
					c.do("operation pause " + c.lastOperation())
					c.Start(absent)
					time.Sleep(20 * time.Second)
				} else if i == 500 {
					c.do("repair start")
				}
			}
			before := c.records()
			c.do("operation resume " + c.lastOperation())
			c.convertsTo(before)
		})
	})
}

// convertsTo checks the records with which the conversion of a plain namespace ends.
func (c *cluster) convertsTo(want map[string]client.Record) {
	c.t.Helper()
	c.awaitOperation()
	got := c.records()
	if len(got) != len(want) {
		c.t.Errorf("%d keys have become %d", len(want), len(got))
	}
	for key, r := range want {
		if r.Version.Changed = 0; !reflect.DeepEqual(got[key], r) {
			c.t.Errorf("%s at %s, until %s, has become %s, until %s", key, r.Version, r.ExpiresAt, got[key].Version, got[key].ExpiresAt)
		}
	}
}

// Keys change before a slow scan, under it and behind it, while copiers are replaced and scan some pages again.
func TestChangesDuringTheScan(t *testing.T) {
	seeds(t, 2, func(t *testing.T, seed uint64) {
		slow := func(cfg *node.Config) { cfg.MoveBytesPerSecond = 64 << 10 }
		single(t, sim.Config{Seed: seed, Vnodes: 32, Orchestrators: 3, Node: slow}, func(t *testing.T, c *cluster) {
			const keys = 300
			rng, value, top := rand.New(rand.NewPCG(seed, 0)), strings.Repeat("v", 15_000), c.topology()
			for key := range keys {
				c.do(fmt.Sprintf("put %d %s", key, value))
			}
			inLastVnode := func(key string) string {
				for top.VnodeOf(nil, []byte(key)) != top.Vnodes-1 {
					key += "."
				}
				return key
			}
			last, gone := inLastVnode("last"), inLastVnode("gone")
			c.do("namespace set default --conditional --wait=false")
			time.Sleep(time.Second)
			c.do("put " + last + " 1")
			c.do("put " + gone + " copied --ttl 1h")
			c.eventually("get -n default-next "+gone, "copied")
			c.do("del " + gone)
			for range 3 {
				for range 100 {
					change := []string{"put %d %s", "put %d %s --ttl 1h", "put %d %s --ttl 2s", "ttl %[1]d 2h", "ttl %[1]d never", "del %[1]d"}[rng.IntN(6)]
					c.kvctl(fmt.Sprintf(change, rng.IntN(keys), value))
					time.Sleep(50 * time.Millisecond)
				}
				c.refuses("get -n default-next "+last, "there is no key") // it is left to the scan
				node, mendOrchestrator := c.nodes()[rng.IntN(3)], breakOrchestrator(rng, c)
				c.Crash(node, sim.PowerCut)
				time.Sleep(3 * time.Second)
				c.Start(node)
				mendOrchestrator()
			}
			time.Sleep(3 * time.Second)
			c.convertsTo(c.records())
		})
	})
}

func breakOrchestrator(rng *rand.Rand, c *cluster) (mend func()) {
	name := fmt.Sprint("orch", 1+rng.IntN(3))
	if rng.IntN(2) == 0 {
		c.Pause(name)
		return func() { c.Resume(name) }
	}
	c.Crash(name, sim.PowerCut)
	return func() { c.Start(name); time.Sleep(3 * time.Second) }
}

// awaitOperation returns when no namespace is being converted.
func (c *cluster) awaitOperation() {
	c.t.Helper()
	for began := time.Now(); slices.ContainsFunc(c.topology().Namespaces, func(ns topology.Namespace) bool { return ns.Replaces != 0 }); time.Sleep(time.Second) {
		if time.Since(began) > 5*time.Minute {
			c.t.Fatalf("a conversion does not end\n%s%s", c.kvctl("operation show "+c.lastOperation()).Stdout, c.kvctl("health").Stdout)
		}
	}
	time.Sleep(time.Second)
	if ran := c.kvctl("operation ls"); strings.Contains(ran.Stdout, "aborted") {
		c.t.Fatal(ran.Stdout)
	}
}

// lastOperation returns the identifier of the latest operation.
func (c *cluster) lastOperation() string {
	var all []struct{ ID int }
	if err := json.Unmarshal([]byte(c.do("operation ls -o json")), &all); err != nil {
		c.t.Fatal(err)
	}
	return fmt.Sprint(slices.MaxFunc(all, func(a, b struct{ ID int }) int { return a.ID - b.ID }).ID)
}
