package feed_test

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/handoff"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// In these tests all records come from the real coordinator, and hints from the real replayer. Only messages are lost.

func bothRules(t *testing.T, test func(*cluster)) {
	for _, rule := range []string{"key", "tag"} {
		t.Run(rule, func(t *testing.T) { withRule(t, rule, test) })
	}
}

func withRule(t *testing.T, rule string, test func(*cluster)) {
	run(t, topology.NamespaceSettings{Conditional: new(true), Partition: &rule, Feed: new(time.Hour)}, func(c *cluster) {
		ctx, cancel := context.WithCancel(context.Background())
		var replayers sync.WaitGroup
		for _, n := range c.nodes {
			n.hints.SetBounds(replica.HintBounds{Bytes: 1 << 30, Count: 1 << 20, Age: time.Hour})
			r := handoff.New(handoff.Config{Self: n.id, Fence: n.fence, Hints: n.hints, Peers: n, Settle: n.coordinator.Settle, Logger: slog.New(slog.DiscardHandler)})
			replayers.Go(func() { _ = r.Run(ctx) })
		}
		c.Cleanup(func() { cancel(); replayers.Wait() })
		time.Sleep(1100 * time.Millisecond)
		test(c)
	})
}

func (c *cluster) commit(pairs ...string) error {
	r := &kvv1.CommitRequest{}
	for pair := range slices.Chunk(pairs, 2) {
		r.Operations = append(r.Operations, &kvv1.BatchOperation{Key: []byte(pair[0]), Value: []byte(pair[1])})
	}
	_, err := serve(r, c.nodes[serving].coordinator.Commit)
	return err
}

func (c *cluster) losing(lose func(uint64, *replicav1.Call) bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lose = lose
}

// onlyNode1 has some rounds of the keys with a tag accepted by node 1 alone, after some that pass. Their hints are held up meanwhile.
func (c *cluster) onlyNode1(tag string, pass, rounds int) {
	seen := map[uint64]int{}
	c.losing(func(to uint64, call *replicav1.Call) bool {
		a := call.GetApply()
		if to == 1 || !slices.ContainsFunc(a.GetEntries(), func(e *replicav1.Entry) bool { return bytes.Contains(e.GetKey(), []byte(tag)) }) {
			return false
		}
		if a.GetSource() != firstHand {
			return a.GetSource() == hint && seen[to] < pass+rounds
		}
		seen[to]++
		return seen[to] > pass && seen[to] <= pass+rounds
	})
}

func (c *cluster) told(r *kvv1.WatchRequest) string {
	s := c.watch(r)
	time.Sleep(2 * settle)
	s.stop()
	return strings.Join(s.told, " ")
}

func (c *cluster) wantWhole(told string, writes ...string) {
	c.Helper()
	if has := func(w string) bool { return strings.Contains(told, w) }; has(writes[0]) != has(writes[1]) {
		c.Errorf("told %q: half of the transaction %v", told, writes)
	}
}

// beginMove fills node 4 for the slot of node 1.
func (c *cluster) beginMove() {
	c.place(topology.Slot{Node: 1, Incoming: 4, Phase: topology.WriteBothReadOld}, stable(2), stable(3))
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	c.must(c.nodes[4].filler.Run(ctx))
}

// eachFate runs a schedule, and then takes the log of node 1 away in each way. In "control" it stays.
func eachFate(t *testing.T, rules []string, schedule func(*cluster), writes ...string) {
	for _, rule := range rules {
		for _, fate := range []string{"control", "down", "replaced", "moved"} {
			t.Run(fmt.Sprint(rule, "/", fate), func(t *testing.T) {
				withRule(t, rule, func(c *cluster) {
					if fate == "moved" {
						c.beginMove()
					}
					schedule(c)
					c.losing(nil)
					time.Sleep(settle)
					c.cut()
					time.Sleep(settle)
					switch fate {
					case "down":
						c.cut(1)
					case "replaced":
						c.cut(1)
						c.replace(0, 4)
					case "moved":
						c.place(stable(4), stable(2), stable(3))
					}
					time.Sleep(2 * time.Minute)
					told := c.told(c.all())
					for _, w := range writes {
						if !strings.Contains(told, w) {
							c.Errorf("told %q, without %s", told, w)
						}
					}
				})
			})
		}
	}
}

// A transaction is acknowledged. The round that resolves one lock reaches one replica, and so does the first round of the next write.
func TestWholeThoughResolvedOnAMinority(t *testing.T) {
	eachFate(t, []string{"key", "tag"}, func(c *cluster) {
		c.cut(3)
		c.onlyNode1("B", 1, 1000)
		c.must(c.commit("{A}x", "1", "{B}y", "1"))
		time.Sleep(time.Second)
		c.onlyNode1("B", 0, 1)
		c.put("{B}y", "2")
	}, "x=1", "y=1")
}

// The same within a partition, without locks.
func TestWholeWithinAPartition(t *testing.T) {
	eachFate(t, []string{"tag"}, func(c *cluster) {
		c.cut(3)
		c.onlyNode1("A", 0, 1000)
		c.wantReason(c.commit("{A}x", "1", "{A}y", "1"), kverror.ReasonOutcomeUnknown)
		time.Sleep(time.Second)
		c.onlyNode1("A", 0, 1)
		c.put("{A}y", "2")
	}, "x=1", "y=1")
}

// A majority has stored each write, at the second try. The proof of y=1 leads through a round that the reader lacks.
func TestWholeThoughRoundsAreRepeated(t *testing.T) {
	eachFate(t, []string{"key", "tag"}, func(c *cluster) {
		c.cut(3)
		c.onlyNode1("B", 1, 1)
		c.must(c.commit("{A}x", "1", "{B}y", "1"))
		time.Sleep(time.Second)
		c.onlyNode1("B", 0, 1)
		c.put("{B}y", "2")
	}, "x=1", "y=1")
}

// The round that resolves one lock reaches node 1, which keeps a hint for node 3. The next write succeeds at once.
func TestWholeThoughDecidedByAHint(t *testing.T) {
	eachFate(t, []string{"key", "tag"}, func(c *cluster) {
		c.cut(3)
		c.onlyNode1("B", 1, 1000)
		c.must(c.commit("{A}x", "1", "{B}y", "1"))
		time.Sleep(100 * time.Millisecond)
		c.cut(2, 3)
		c.losing(nil)
		time.Sleep(settle)
		c.cut(2)
		time.Sleep(3 * time.Second)
		c.put("{B}y", "2")
	}, "x=1", "y=1")
}

// The lock of y reaches one replica, and a later round decides it.
func TestWholeAtEachWatermark(t *testing.T) {
	bothRules(t, func(c *cluster) {
		c.cut(3)
		c.onlyNode1("B", 0, 1000)
		c.wantReason(c.commit("{A}x", "1", "{B}y", "1"), kverror.ReasonOutcomeUnknown)
		time.Sleep(2 * time.Second)
		c.onlyNode1("B", 0, 1)
		c.put("{B}y", "2")
		c.losing(func(_ uint64, call *replicav1.Call) bool { return call.GetApply().GetSource() == hint })
		c.cut(1)
		var told []string
		s := c.watch(c.all(), func(r *kvv1.WatchResponse) {
			for _, change := range r.GetChanges() {
				told = append(told, fmt.Sprintf("%s=%s", change.GetKey(), change.GetValue()))
			}
			if r.GetWatermark() != nil && !c.Failed() {
				c.wantWhole(strings.Join(told, " "), "x=1", "y=1")
			}
		})
		time.Sleep(2 * settle)
		if s.stop(); len(told) != 3 {
			c.Errorf("told %q, want the transaction and y=2", told)
		}
	})
}

// A transaction fails. Later, one of its keys has no record, just as if it had been written, had expired and had been collected.
func TestNothingOfAFailedRoundIsTakenForCollected(t *testing.T) {
	withRule(t, "tag", func(c *cluster) {
		c.cut(3)
		c.onlyNode1("A", 0, 1000)
		_, err := serve(&kvv1.CommitRequest{Operations: []*kvv1.BatchOperation{
			{Key: []byte("{A}lease"), Value: []byte("1"), TtlMs: 30_000}, {Key: []byte("{A}x"), Value: []byte("1")},
		}}, c.nodes[serving].coordinator.Commit)
		c.wantReason(err, kverror.ReasonOutcomeUnknown)
		c.cut(1)
		c.losing(func(_ uint64, call *replicav1.Call) bool { return call.GetApply().GetSource() == hint })
		c.put("{A}x", "2")
		c.cut(3)
		time.Sleep(2 * time.Minute)
		c.watch(c.all()).want(settle, "{A}x=2")
	})
}
