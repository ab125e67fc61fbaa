package feed_test

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// These tests are about the ways in which a round that a minority has accepted can take effect later (rules 13 to 16).

// firstRound has some replicas accept the first round of a key, and returns a function that sends it to another.
func (c *cluster) firstRound(key string, change caspaxos.Change, replicas ...uint64) (sendTo func(uint64) error) {
	c.Helper()
	change.Key, change.Transaction = []byte(key), record.Transaction{ID: 1, Since: hlc.At(c.began.UnixMilli())}
	rec, _, note := caspaxos.Found{Decided: true, Logged: true}.Propose([]record.Version{value("", 0).Version}, []caspaxos.Change{change})
	sendTo = func(id uint64) error { return c.sendRound(id, firstHand, key, rec, note) }
	for _, id := range replicas {
		c.must(sendTo(id))
	}
	return sendTo
}

var putOne = caspaxos.Change{Verb: caspaxos.Put, Value: []byte("1")}

// hideLog keeps watches from the log of a node that answers all other calls.
func (c *cluster) hideLog(id uint64) {
	c.losing(func(to uint64, call *replicav1.Call) bool { return to == id && len(call.GetChanges().GetVnodes()) > 0 })
}

// The watch passes a round that only node 3 has. The log of node 1 is not closed, and its accept is still on its way.
func TestASlowAcceptDecidesNothingThatAWatchHasPassed(t *testing.T) {
	run(t, conditional, func(c *cluster) {
		c.hideLog(1)
		s := c.watch(c.all())
		sendTo := c.firstRound("k", putOne, 3)
		time.Sleep(settle)
		err := sendTo(1)
		if s.stop(); err == nil && len(s.told) == 0 {
			c.Error("a majority has the write, and the watch has passed it")
		}
	})
}

// The new node of a slot and one other replica have a round, so the end of the move decides it.
func TestTheEndOfAMoveDecidesNothingThatAWatchHasPassed(t *testing.T) {
	run(t, conditional, func(c *cluster) {
		c.stayOpen()
		c.beginMove()
		s := c.watch(c.all())
		c.cut(2)
		c.firstRound("k", putOne, 2, 4)
		time.Sleep(settle)
		c.place(stable(4), stable(2), stable(3))
		c.cut(3)
		c.put("k", "2")
		s.want(settle, "k=1 k=1(late) k=2") // the put hears the stale node 2, and carries the write again
	})
}

// The old node of a slot and one other replica have a round. The new node gets it by repair, after it has copied the log.
func TestARepairWithinASlotLeavesTheNote(t *testing.T) {
	run(t, conditional, func(c *cluster) {
		c.beginMove()
		c.firstRound("k", putOne, 1, 2)
		time.Sleep(settle)
		top := c.state.Topology
		_, err := c.nodes[4].repairer.Sync(c.Context(), top, storage.Place{Namespace: 1, Vnode: top.VnodeOf(nil, []byte("k"))}, 1)
		c.must(err)
		c.place(stable(4), stable(2), stable(3))
		c.cut(3)
		c.put("k", "2")
		c.cut(2)
		c.watch(c.all()).want(settle, "k=1(late) k=2")
	})
}

// A second attempt of a transaction locks y long after x. A watch begins in between.
func TestLocksThatAreFarApart(t *testing.T) {
	run(t, conditional, func(c *cluster) {
		x, y := putOne, putOne
		x.Step, x.Primary, y.Step, y.Secondaries = caspaxos.Lock, []byte("y"), caspaxos.Lock, [][]byte{[]byte("x")}
		c.firstRound("x", x, 1, 2, 3)
		time.Sleep(2 * changelog.LookBack)
		s := c.watch(&kvv1.WatchRequest{FromMs: uint64(time.Now().UnixMilli()), InOrder: true, UntilMs: uint64(time.Now().Add(time.Second).UnixMilli())})
		c.firstRound("y", y, 1, 2, 3)
		time.Sleep(settle)
		if s.stop(); len(s.told) != 2 {
			c.Errorf("told %q, want x and y", s.told)
		}
	})
}

// A watch at another node passes a write that it cannot see. It resumes at a shared reader that has placed the write before its token.
func TestResumingAfterAWriteThatWasPlacedEarlier(t *testing.T) {
	run(t, conditional, func(c *cluster) {
		c.stayOpen()
		shared, until := c.watch(c.all()), c.all()
		until.UntilMs = uint64(time.Now().Add(time.Second).UnixMilli())
		c.firstRound("k", putOne, 1)
		time.Sleep(3 * time.Second)
		c.losing(func(to uint64, call *replicav1.Call) bool { return to == 3 && call.GetRead() != nil })
		c.put("k", "2")
		c.losing(nil)
		shared.want(3600*time.Millisecond, "k=1")
		c.cut(1)
		other := c.watch(until)
		other.want(0, "")
		c.watch(&kvv1.WatchRequest{Token: other.stop(), InOrder: true}).want(settle, "k=1(late) k=2")
	})
}

// putWithout writes a key while a node is down, and then lets a read repair that node, which leaves no row.
func (c *cluster) putWithout(down uint64, key, value string) {
	c.cut(down)
	c.put(key, value)
	c.cut()
	c.must(c.nodes[serving].coordinator.Settle(c.Context(), 1, [][]byte{[]byte(key)}, make([]record.Version, 1), down))
	time.Sleep(time.Second)
}

// threeWrites leaves k=1 in the logs of nodes 1 and 2. Its proof is k=2, in those of 1 and 3. All have k=3. It returns a time between the
// first two.
func (c *cluster) threeWrites() (between hlc.Timestamp) {
	c.putWithout(3, "k", "1")
	between = value("", 500*time.Millisecond).Version.Time
	c.putWithout(2, "k", "2")
	time.Sleep(caspaxos.KeepRequests) // or the current record would prove the first write
	c.put("k", "3")
	time.Sleep(settle)
	return between
}

// firstPageOnly has node 3 send its log up to some time, and nothing more for a second.
func (c *cluster) firstPageOnly(until hlc.Timestamp) {
	began := time.Now()
	c.losing(func(to uint64, call *replicav1.Call) bool {
		op := call.GetChanges()
		if to != 3 || op == nil || time.Since(began) > time.Second {
			return false
		}
		op.Until = uint64(until)
		return op.After >= op.Until || op.Follow
	})
}

func (c *cluster) putMany(keys int, value string) {
	for i := range keys {
		c.put(fmt.Sprint("k", i), value)
	}
}

// doubtMany leaves a reader with one log that has the value 1 of some keys. It returns a time right after these writes.
func (c *cluster) doubtMany(keys int) hlc.Timestamp {
	c.cut(3)
	c.putMany(keys, "1")
	time.Sleep(time.Second)
	return value("", 500*time.Millisecond).Version.Time
}

// lookupsOfWatch watches from the beginning, with a page that ends at some time. It returns the reads of logs for single keys or groups.
func (c *cluster) lookupsOfWatch(pageEnd hlc.Timestamp) (told string, lookups []*replicav1.Changes) {
	c.losing(func(_ uint64, call *replicav1.Call) bool {
		switch op := call.GetChanges(); {
		case len(op.GetStart()) > 0 && op.Until-op.After > 1: // a round reads the note of one row
			lookups = append(lookups, op)
		case op != nil && op.After < uint64(pageEnd):
			op.Until = uint64(pageEnd)
		}
		return false
	})
	told = c.told(c.all())
	c.losing(nil)
	return told, lookups
}

// The proofs of the first writes are in rows that the reader has not read yet.
func TestDoubtfulKeysShareTheReadsOfLogs(t *testing.T) {
	const few, many = 20, 200
	reads := map[int]int{}
	for _, keys := range []int{few, many} {
		run(t, conditional, func(c *cluster) {
			between := c.doubtMany(keys)
			time.Sleep(caspaxos.KeepRequests)
			c.putMany(keys, "2")
			time.Sleep(time.Second + settle)
			c.cut(1)
			told, lookups := c.lookupsOfWatch(between)
			if strings.Count(told, "=1") != keys || strings.Count(told, "=2") != keys {
				c.Errorf("told %q", told)
			}
			first := slices.DeleteFunc(slices.Clone(lookups), func(op *replicav1.Changes) bool { return op.After != uint64(between) })
			if len(first) == 0 || len(first) > 2*vnodes {
				c.Errorf("%d keys have taken %d reads of two logs from the end of the page on", keys, len(first))
			}
			reads[keys] = len(lookups)
		})
	}
	if reads[many] > reads[few] {
		t.Errorf("more keys take more reads: %v", reads)
	}
}

func TestALookupEndsSoonAfterItsProof(t *testing.T) {
	run(t, topology.NamespaceSettings{Hints: new(false), Conditional: new(true), Feed: new(time.Hour)}, func(c *cluster) {
		between := c.doubtMany(1)
		c.cut(1)
		c.putMany(1, "2")
		time.Sleep(10 * time.Minute)
		c.putMany(1, "3")
		time.Sleep(settle)
		told, lookups := c.lookupsOfWatch(between)
		if told != "k0=1 k0=2 k0=3" || len(lookups) == 0 {
			c.Errorf("told %q after %d reads of logs", told, len(lookups))
		}
		for _, op := range lookups {
			if ahead := hlc.Timestamp(op.Until).Millis() - between.Millis(); ahead > 10_000 {
				c.Errorf("a lookup reads %d ms ahead", ahead)
			}
		}
	})
}

// After moves, one log alone may show that a majority has a round. The reader has not got the rounds before it from the other log yet.
func TestACopiedRowProvesNothingAcrossAGap(t *testing.T) {
	run(t, conditional, func(c *cluster) {
		between := c.threeWrites()
		rows, _, err := c.nodes[1].store.Logs.Open(1).Read(storage.RowQuery{Vnodes: []uint32{0, 1, 2, 3}, Until: hlc.Max, LimitBytes: 1 << 20})
		c.must(err)
		last, err := changelog.Decode(rows[2].Vnode, rows[2].Time, rows[2].Key, rows[2].Content)
		c.must(err)
		c.must(c.nodes[2].store.Logs.Open(1).Add([]*changelog.Row{last}))
		c.cut(1)
		c.firstPageOnly(between)
		c.watch(c.all()).want(settle, "k=1 k=2 k=3")
	})
}

// Node 3 does not answer the lookup of later rows. The log of node 1 has been trimmed, and cannot stand in for it.
func TestAShortLogDoesNotCountInALookup(t *testing.T) {
	run(t, conditional, func(c *cluster) {
		between := c.threeWrites()
		c.must(c.nodes[1].store.Logs.Open(1).Trim(value("", 0).Version.Time))
		c.firstPageOnly(between)
		c.watch(c.all()).want(settle, "k=1 k=2 k=3")
	})
}

func TestNotesStopGrowingWhileRoundsFail(t *testing.T) {
	bothRules(t, func(c *cluster) {
		const size = 200 << 10
		largest := 0
		c.cut(3)
		c.losing(func(to uint64, call *replicav1.Call) bool {
			largest = max(largest, call.GetApply().SizeVT())
			return to == 2 && call.GetApply() != nil
		})
		for i := range 12 {
			_, err := serve(&kvv1.PutRequest{Key: []byte("{A}k"), Value: bytes.Repeat([]byte{'a' + byte(i)}, size)}, c.nodes[serving].coordinator.Put)
			if err == nil {
				c.Fatal("one replica has acknowledged a write")
			}
		}
		if c.losing(nil); largest < 3*size || largest > caspaxos.MaxRoundBytes+3*size {
			c.Errorf("the largest accept has %d bytes", largest)
		}
		c.put("{A}k", "last")
		c.cut(1)
		if told := strings.Fields(c.told(c.all())); len(told) < 4 || !slices.IsSorted(told) || !strings.HasPrefix(told[0], "{A}k=a") || told[len(told)-1] != "{A}k=last" {
			c.Errorf("told %q", told)
		}
	})
}

// Two nodes propose at the same timestamp. The round of one is decided, and proves nothing of the other's.
func TestRoundsOfOneTimestamp(t *testing.T) {
	run(t, conditional, func(c *cluster) {
		propose := func(incarnation uint64, text string, replicas ...uint64) {
			ballot := record.Version{Time: value("", 0).Version.Time, Incarnation: incarnation}
			put := caspaxos.Change{Verb: caspaxos.Put, Key: []byte("k"), Value: []byte(text), Transaction: record.Transaction{ID: incarnation, Since: hlc.At(c.began.UnixMilli())}}
			rec, _, note := caspaxos.Found{Decided: true, Logged: true}.Propose([]record.Version{ballot}, []caspaxos.Change{put})
			for _, id := range replicas {
				c.must(c.sendRound(id, firstHand, "k", rec, note))
			}
		}
		propose(1, "failed", 3)
		propose(2, "1", 1, 2)
		c.putWithout(3, "k", "2")
		c.watch(c.all()).want(settle, "k=1 k=2")
	})
}
