package coordinator_test

import (
	"bytes"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// withChains runs a test for a key by itself and for a row. Node 1 has written "abc" in three rounds, so its next one is chained.
func withChains(t *testing.T, test func(t *testing.T, c *cluster, key string)) {
	for _, key := range []string{"alone", "p/row"} {
		t.Run(key, func(t *testing.T) {
			withPartitions(t, func(t *testing.T, c *cluster) {
				for _, letter := range "abc" {
					c.nodes[0].mustAppend(key, string(letter))
				}
				time.Sleep(time.Second)
				c.nodes[0].prepares.Store(0)
				test(t, c, key)
			})
		})
	}
}

func (n *node) mustAppend(key, suffix string) {
	n.c.t.Helper()
	if _, err := n.coord.Append(n.c.t.Context(), &kvv1.AppendRequest{Key: []byte(key), Suffix: []byte(suffix)}); err != nil {
		n.c.t.Fatal(err)
	}
	synctest.Wait()
}

func (n *node) wantPrepares(want int64, after string) {
	n.c.t.Helper()
	if got := n.prepares.Swap(0); got != want {
		n.c.t.Errorf("%s has needed %d prepares, want %d", after, got, want)
	}
}

// unheard lets the other nodes do something of which node 1 learns nothing.
func (c *cluster) unheard(f func()) {
	c.set(down, 1)
	f()
	time.Sleep(time.Second)
	c.set(open, 1)
}

func TestChainedRounds(t *testing.T) {
	withChains(t, func(t *testing.T, c *cluster, key string) {
		n := c.nodes[0]
		n.mustAppend(key, "d")
		n.wantPrepares(0, "a write")
		_, err := n.putIf(key, "no", ifAbsent)
		wantError(t, err, codes.FailedPrecondition, kverror.ReasonConditionFailed)
		n.wantPrepares(1, "a refusal")
		n.mustAppend(key, "e")
		n.wantPrepares(0, "a write after a refusal")
		c.set(down, 3)
		n.mustAppend(key, "f")
		n.wantPrepares(0, "a write while a replica is down")
		time.Sleep(time.Minute)
		n.mustAppend(key, "g")
		n.wantPrepares(1, "a write after a long pause")
		c.nodes[1].wantValue(key, "abcdefg")
	})
}

func TestACrowdedNodeDoesNotChainAKeyAfterAPause(t *testing.T) {
	run(t, 3, conditional, func(t *testing.T, c *cluster) {
		c.place(1, 2, 3)
		c.publish()
		n := c.nodes[0]
		write := func(pause time.Duration, prepares int64, what string) {
			t.Helper()
			time.Sleep(pause)
			n.mustAppend("key", "x")
			n.wantPrepares(prepares, what)
		}
		write(0, 1, "the first write")
		write(0, 1, "the second one")
		write(time.Second, 0, "a write after a second")
		leave := n.coord.Crowd(64)
		write(0, 0, "a write at once, in a crowd")
		leave()
		write(20*time.Millisecond, 1, "a write after a pause, between two bursts")
	})
}

// Only node 1 accepts its chained round, whose version is above that of the decided record.
func TestAnOrphanHidesNothing(t *testing.T) {
	withChains(t, func(t *testing.T, c *cluster, key string) {
		c.unheard(func() { c.nodes[1].mustAppend(key, "Q") })
		c.nodes[0].mustAppend(key, "d")
		c.nodes[2].wantValue(key, "abcQd")
	})
}

func TestAChainedRefusalIsConfirmed(t *testing.T) {
	withChains(t, func(t *testing.T, c *cluster, key string) {
		var written *kvv1.Receipt
		c.unheard(func() { written = c.nodes[1].mustPut(key, "Q", "") })
		if _, err := c.nodes[0].putIf(key, "new", ifVersion(written.GetVersion())); err != nil {
			t.Error(err)
		}
	})
}

// A second record with the same base would hide the first one, which may be decided.
func TestNoChainAfterAFailure(t *testing.T) {
	withChains(t, func(t *testing.T, c *cluster, key string) {
		c.set(unsure, 2, 3)
		time.AfterFunc(50*time.Millisecond, func() { c.set(open, 2, 3) })
		c.nodes[0].mustAppend(key, "d")
		if c.nodes[0].wantPrepares(1, "the second attempt"); c.metric(0, "kvasir_conditional_refusals_total") > 0 {
			t.Error("the second attempt was refused, so it was chained")
		}
		c.nodes[1].wantValue(key, "abcd")
	})
}

// The replicas that have promised may be no majority of the new ones.
func TestNoChainAcrossEpochs(t *testing.T) {
	withChains(t, func(t *testing.T, c *cluster, key string) {
		c.place(1, 3, 2)
		c.publish()
		c.nodes[0].mustAppend(key, "d")
		c.nodes[0].wantPrepares(1, "the first write of an epoch")
	})
}

// The others have told a client that the value has expired, by clocks that are ahead of the proposer's.
func TestNoChainNearAnExpiry(t *testing.T) {
	withChains(t, func(t *testing.T, c *cluster, key string) {
		if _, err := c.nodes[0].coord.Put(t.Context(), &kvv1.PutRequest{Key: []byte(key), Value: []byte("old"), TtlMs: 2000}); err != nil {
			t.Fatal(err)
		}
		c.nodes[0].mustAppend(key, "er")
		c.nodes[0].wantPrepares(0, "a write long before the expiry")
		c.nodes[1].offset.Store(200)
		c.nodes[2].offset.Store(200)
		time.Sleep(900 * time.Millisecond)
		c.unheard(func() { time.AfterFunc(950*time.Millisecond, func() { c.nodes[1].wantValue(key, "") }) })
		c.nodes[0].mustAppend(key, "new")
		c.nodes[0].wantValue(key, "new")
	})
}

// The round that locks the partition is chained, so it hears no clock.
func TestALargeProgramFindsNoValueThatAReaderFoundExpired(t *testing.T) {
	withPartitions(t, func(t *testing.T, c *cluster) {
		const key = "p/row"
		if _, err := c.nodes[0].coord.Put(t.Context(), &kvv1.PutRequest{Key: []byte(key), Value: []byte("p/old"), TtlMs: 2000}); err != nil {
			t.Fatal(err)
		}
		for range 3 {
			c.nodes[0].mustAppend(key, "er")
		}
		c.nodes[1].offset.Store(200)
		c.nodes[2].offset.Store(200)
		time.Sleep(900 * time.Millisecond)
		c.unheard(func() { time.AfterFunc(950*time.Millisecond, func() { c.nodes[1].wantValue(key, "") }) })
		last, _, err := c.nodes[0].coord.Run(t.Context(), c.state.Topology.NamespaceByID(1), [][]byte{[]byte(key)}, []byte("large "+key), 1, false)
		if string(last) != key {
			t.Errorf("the program has found %q: %v", last, err)
		}
	})
}

func orphanAt(at, base hlc.Timestamp) record.Record { return rowAt(at, "orphan").WithBase(base) }

// A replica keeps the greater version, so repair would never end, and the orphan would outlast the tombstone of its key.
func TestOrphansAreSettled(t *testing.T) {
	withPartitions(t, func(t *testing.T, c *cluster) {
		orphan := orphanAt(ago(-200*time.Millisecond), ago(2*time.Second))
		c.nodes[0].plant("k", rowAt(ago(time.Second), "decided"))
		c.nodes[1].plant("k", rowAt(ago(time.Second), "decided"))
		c.nodes[2].plant("k", orphan)
		c.set(slowly, 3)
		if err := c.nodes[0].coord.Settle(t.Context(), 1, [][]byte{[]byte("k")}, []record.Version{orphan.Version}, 1, 3); err != nil {
			t.Fatal(err)
		}
		if n := c.holders("k", "decided"); n != 3 {
			t.Errorf("%d replicas have the decided value", n)
		}
	})
}

// A new replica knows the promises of its sources only as one of garbage collection.
func TestABaseBelowThePromiseOfCollection(t *testing.T) {
	withChains(t, func(t *testing.T, c *cluster, key string) {
		top := c.state.Topology
		for _, n := range c.nodes {
			if err := n.store.GC.Promise(storage.Place{Namespace: 1, Vnode: top.VnodeOf(top.NamespaceByID(1), []byte(key))}, ago(time.Millisecond)); err != nil {
				t.Fatal(err)
			}
		}
		c.nodes[0].mustAppend(key, "d")
		c.nodes[0].wantPrepares(1, "a write whose base is below the promise")
		c.nodes[1].wantValue(key, "abcd")
	})
}

// The read finds an orphan. Meanwhile a round with a lower version is decided, and repair brings one of its two rows.
func TestRowsAboveTheBaseAreNotMixedIn(t *testing.T) {
	withPartitions(t, func(t *testing.T, c *cluster) {
		c.set(slowly, 2)
		c.set(down, 3)
		base, between := ago(3*time.Second), ago(2*time.Second)
		c.nodes[0].plant(headOfP, headAt(ago(time.Second), "orphan", "p/z").WithBase(base))
		c.nodes[1].plant(headOfP, headAt(base, ""))
		time.AfterFunc(150*time.Millisecond, func() {
			c.nodes[1].plant(headOfP, headAt(between, "new", "p/x", "p/y"))
			c.nodes[2].plant(headOfP, headAt(between, "new", "p/x", "p/y"))
			c.nodes[1].plant("p/x", rowAt(between, "new"))
		})
		c.nodes[0].wantAll("new new", "p/x", "p/y")
	})
}

func TestCachedRowsEndWithTheirHead(t *testing.T) {
	withPartitions(t, func(t *testing.T, c *cluster) {
		c.nodes[0].mustAppend("p/x", "a")
		time.Sleep(time.Minute) // the next round has a prepare
		c.unheard(func() { c.nodes[1].mustAppend("p/x", "Q") })
		c.nodes[0].mustAppend("p/x", "b")
		c.nodes[2].wantValue("p/x", "aQb")
	})
}

func TestTheCacheIsBounded(t *testing.T) {
	const limit = 64 << 10
	withPartitions(t, func(t *testing.T, c *cluster) {
		n, value := c.nodes[0], string(bytes.Repeat([]byte("v"), 1000))
		n.coord.LimitCache(limit)
		for i := range 1200 {
			n.mustAppend([]string{fmt.Sprint("p/", i), fmt.Sprint("q", i, "/"), fmt.Sprint("alone", i/9)}[i%3], value)
			if got := n.coord.CachedBytes(); got > limit || i > 300 && got < limit/2 {
				t.Fatalf("after %d writes, the cache has %d of %d bytes", i, got, limit)
			}
			time.Sleep(10 * time.Millisecond)
		}
		n.wantAll(value+" "+value, "p/0", "p/1197")
		time.Sleep(time.Hour)
		if n.coord.LimitCache(limit); n.coord.CachedBytes() != 0 {
			t.Errorf("an idle node keeps %d bytes", n.coord.CachedBytes())
		}
	})
}

func TestAFullPartitionEndsTheChain(t *testing.T) {
	withPartitions(t, func(t *testing.T, c *cluster) {
		c.nodes[0].mustAppend("p/x", "a")
		c.fullPartition.Store(string(partition.OfHead([]byte(headOfP))))
		_, err := c.nodes[0].put("p/x", "longer", "")
		wantError(t, err, codes.FailedPrecondition, kverror.ReasonPartitionFull)
	})
}

// metric returns the sum of a counter or histogram of a node.
func (c *cluster) metric(node int, name string) (sum float64) {
	families, err := c.nodes[node].metrics.Gather()
	if err != nil {
		c.t.Fatal(err)
	}
	for _, f := range families {
		for _, m := range f.GetMetric() {
			if f.GetName() == name {
				sum += m.GetCounter().GetValue() + m.GetHistogram().GetSampleSum()
			}
		}
	}
	return sum
}

// leaveOut has node 1 alone accept a head that leaves out the row p/x, which the decided head before it carries.
func (c *cluster) leaveOut() {
	first := ago(2 * time.Second)
	for _, n := range c.nodes {
		n.plant(headOfP, headAt(first, "x", "p/x"))
	}
	c.nodes[0].plant("p/x", rowAt(first, "x"))
	c.nodes[0].plant(headOfP, headAt(ago(time.Second), "y", "p/y").WithBase(first).WithLeftOut([][]byte{[]byte("p/x")}))
}

func TestRowsThatAnUndecidedHeadHasLeftOut(t *testing.T) {
	withPartitions(t, func(t *testing.T, c *cluster) {
		c.leaveOut()
		c.nodes[0].mustAppend("p/z", "z")
		time.Sleep(time.Second)
		c.set(down, 1)
		c.nodes[1].wantAll("x y z", "p/x", "p/y", "p/z")
	})
}

// The read finds the head at node 1, and then asks the others for the row.
func TestAReadOfRowsThatWereLeftOut(t *testing.T) {
	withPartitions(t, func(t *testing.T, c *cluster) {
		c.leaveOut()
		c.set(slowly, 1)
		c.set(down, 3)
		time.AfterFunc(50*time.Millisecond, func() {
			c.set(down, 1)
			c.set(open, 3)
		})
		c.nodes[1].wantValue("p/x", "x")
	})
}

func TestAHeadLeavesOutWhatIsFlushedWithIt(t *testing.T) {
	withPartitions(t, func(t *testing.T, c *cluster) {
		value := string(make([]byte, 100<<10))
		c.nodes[0].mustAppend("p/x", value)
		c.nodes[0].mustAppend("p/y", "y")
		if head := c.nodes[1].own(headOfP); len(head.Payload) > 1000 || len(head.LeftOut()) != 1 || c.holders("p/x", value) != 3 {
			t.Errorf("the head has %d bytes, and has left out %q", len(head.Payload), head.LeftOut())
		}
	})
}

func TestReadsDoNotKeepAHeadOpen(t *testing.T) {
	withPartitions(t, func(t *testing.T, c *cluster) {
		c.nodes[0].mustAppend("p/x", "p/y")
		for range 20 {
			if last, _, err := c.nodes[0].coord.Run(t.Context(), c.state.Topology.NamespaceByID(1), [][]byte{[]byte("p/x")}, []byte("p/x"), 1, true); string(last) != "p/y" {
				t.Fatal(last, err)
			}
			time.Sleep(10 * time.Millisecond)
		}
		if head := c.nodes[0].own(headOfP); head.Kind != record.Tombstone {
			t.Error("the head is open")
		}
	})
}
