package feed_test

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// Each test here is the schedule that loses a change without a rule of DESIGN.md.

func TestRowsSurviveACrash(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		c.put("k", "1")
		c.crash(1, 2, 3)
		c.watch(c.all()).want(settle, "k=1")
	})
}

func TestDeletionsOutliveTombstones(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		c.cut(3)
		c.put("k", "1", "k", "")
		for _, n := range c.nodes {
			c.must(n.store.Wipe([]storage.Place{{Namespace: 1, Vnode: c.state.Topology.VnodeOf(nil, []byte("k"))}}))
		}
		c.cut(1) // so only one log that is read has them
		c.watch(c.all()).want(settle, "k=1 k=deleted")
	})
}

func TestClosedTimeIsRefused(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		c.must(c.send(1, firstHand, "nobody watches", value("1", settle)))
		s := c.watch(&kvv1.WatchRequest{})
		time.Sleep(settle)
		s.stop()
		c.wantReason(c.send(1, firstHand, "k", value("1", settle)), kverror.ReasonBelowPromise)
		c.crash(1)
		c.wantReason(c.send(1, firstHand, "k", value("1", settle)), kverror.ReasonBelowPromise)
		c.must(c.send(1, firstHand, "k", value("1", time.Second)))
	})
}

func TestClosingWaitsForApplies(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		store, closed := c.nodes[1].store, make(chan error, 1)
		applying := store.GC.BeginApply()
		go func() { closed <- store.Logs.Open(1).Close(hlc.At(time.Now().UnixMilli())) }()
		if synctest.Wait(); len(closed) > 0 {
			t.Error("the log is closed while a write that was accepted before is not stored")
		}
		applying.End()
		c.must(<-closed)
	})
}

func TestWatermarkNeedsEnoughLogs(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		c.stayOpen()
		c.cut(1)
		c.put("k", "1")
		wrote := time.Now()
		c.cut(2, 3)
		s := c.watch(c.all())
		if s.want(12*time.Second, ""); s.passed(wrote) || !strings.HasSuffix(s.watermark().GetStalled(), "some have 1, and 2 are needed; down: n2, n3") {
			t.Errorf("with one log the watermark is %v", s.watermark())
		}
		c.cut(3)
		s.want(time.Second, "k=1")
	})
}

func TestBothNodesOfASlotClose(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		c.place(topology.Slot{Node: 1, Incoming: 4, Phase: topology.WriteBothReadOld}, stable(2), stable(3))
		c.cut(3, 4)
		s, began := c.watch(c.all()), time.Now()
		if s.want(settle, ""); s.passed(began) {
			t.Error("the watermark has passed a time that nodes 3 and 4 can still acknowledge")
		}
		c.cut(3)
		if s.want(time.Second, ""); !s.passed(began) {
			t.Error("the watermark stands")
		}
	})
}

func TestLateRecordsAreTold(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		s := c.watch(&kvv1.WatchRequest{})
		time.Sleep(2 * settle)
		for id := range uint64(3) {
			c.must(c.send(id+1, hint, "k", value("1", settle)))
		}
		s.want(settle, "k=1(late)")
	})
}

// A late row has its value only if the record may be gone by the time the row is read.
func TestLateRowsLeaveValuesToRecords(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		from := c.all()
		time.Sleep(2 * settle)
		lasting, expiring := value("lasting", settle), value("expiring", settle)
		expiring.ExpiresAt = time.Now().Add(time.Second).UnixMilli()
		for id := range uint64(3) {
			c.must(c.send(id+1, hint, "k", lasting))
		}
		rows, _, err := c.nodes[1].store.Logs.Of(1).Read(storage.RowQuery{Vnodes: []uint32{0, 1, 2, 3}, Until: hlc.Max, LimitBytes: 1 << 20})
		if len(rows) != 1 || err != nil || bytes.Contains(rows[0].Content, lasting.Payload) {
			t.Errorf("node 1 has the rows %+v, want one without the value: %v", rows, err)
		}
		s := c.watch(from)
		s.want(settle, "k=lasting(late)")
		for id := range uint64(3) {
			c.must(c.send(id+1, hint, "e", expiring))
			c.must(c.nodes[id+1].store.Wipe([]storage.Place{{Namespace: 1, Vnode: c.state.Topology.VnodeOf(nil, []byte("e"))}}))
		}
		s.want(settle, "e=expiring(late)")
	})
}

// The rows of a replica that catches up are small, however large their values are.
func TestLateValuesAreReadInSteps(t *testing.T) {
	const records, size = 200, 100_000
	for _, skipped := range []bool{false, true} {
		run(t, ordinary, func(c *cluster) {
			from, rec := c.all(), value(strings.Repeat("v", size), 0)
			read, delivered, held := map[string]bool{}, map[string]bool{}, 0
			c.losing(func(_ uint64, call *replicav1.Call) bool {
				if call.GetRead() != nil {
					read[string(call.GetRead().GetKey())] = true
				}
				return false
			})
			count := func(r *kvv1.WatchResponse) {
				c.mu.Lock()
				defer c.mu.Unlock()
				held = max(held, len(read)-len(delivered))
				for _, change := range r.GetChanges() {
					delivered[string(change.GetKey())] = true
				}
			}
			time.Sleep(2 * settle)
			if skipped {
				c.cut(1)
				c.watch(from, count)
			}
			for i := range records {
				c.must(c.send(1, hint, fmt.Sprint("k", i), rec))
			}
			time.Sleep(settle)
			if c.cut(); !skipped {
				c.watch(from, count)
			}
			time.Sleep(settle)
			c.mu.Lock()
			defer c.mu.Unlock()
			if len(delivered) != records || held > records/2 {
				t.Errorf("skipped %t: %d of %d records were delivered, and %d were in memory at once", skipped, len(delivered), records, held)
			}
		})
	}
}

// A replica that returns gets what the others have acknowledged. That is no news, and neither is what changes nothing.
func TestHintsAreNotToldAgain(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		s, rec := c.watch(&kvv1.WatchRequest{}), value("1", 0)
		c.cut(3)
		c.must(c.send(1, firstHand, "k", rec))
		c.must(c.send(2, firstHand, "k", rec))
		s.want(2*settle, "k=1")
		c.cut()
		c.must(c.send(3, hint, "k", rec))
		c.must(c.send(1, repair, "k", rec))
		s.want(settle, "")
		rows, _, err := c.nodes[1].store.Logs.Of(1).Read(storage.RowQuery{Vnodes: []uint32{0, 1, 2, 3}, Until: hlc.Max, LimitBytes: 1 << 20})
		if len(rows) != 1 || err != nil {
			t.Errorf("node 1 has %d rows, want 1: %v", len(rows), err)
		}
	})
}

// A write reaches each replica just while the feed reads the other two.
func TestSkippedLogsAreRead(t *testing.T) {
	for _, meanwhile := range []string{"nothing", "resume", "move"} {
		t.Run(meanwhile, func(t *testing.T) {
			run(t, ordinary, func(c *cluster) {
				c.cut(1)
				s, rec := c.watch(&kvv1.WatchRequest{}), value("1", 0)
				c.must(c.send(1, firstHand, "k", rec))
				for _, id := range []uint64{2, 3} {
					time.Sleep(settle)
					c.cut(id)
					c.must(c.send(id, repair, "k", rec))
				}
				s.want(settle, "")
				switch meanwhile {
				case "resume":
					s = c.watch(&kvv1.WatchRequest{Token: s.stop()})
				case "move":
					c.replace(2, 4)
				}
				c.cut()
				s.want(settle, "k=1(late)")
			})
		})
	}
}

func TestLonelyWritesAreNotTold(t *testing.T) {
	for name, set := range map[string]topology.NamespaceSettings{"ordinary": ordinary, "conditional": conditional} {
		t.Run(name, func(t *testing.T) {
			run(t, set, func(c *cluster) {
				c.stayOpen()
				s, rec := c.watch(&kvv1.WatchRequest{}), value("1", 0)
				if set.Conditional != nil {
					rec.Ledger = &record.Ledger{Written: rec.Version}
				}
				c.must(c.send(1, firstHand, "k", rec))
				time.Sleep(time.Second)
				c.cut(1) // for ever
				s.want(settle, "")
			})
		})
	}
}

// One replica accepts a conditional write. Two seconds later another round finds it there, and so decides it. That replica is gone when
// the watermark passes the write.
func TestWritesThatAreDecidedLaterAreTold(t *testing.T) {
	for overwritten, want := range map[bool]string{false: "", true: " k=2"} {
		run(t, conditional, func(c *cluster) {
			c.stayOpen()
			prompt, ordered, rec := c.watch(&kvv1.WatchRequest{}), c.watch(c.all()), value("1", 0)
			rec.Ledger = &record.Ledger{Written: rec.Version}
			c.cut(1) // first, or a watch may see the write, and deliver it in time
			c.must(c.send(1, firstHand, "k", rec))
			time.Sleep(2 * time.Second)
			again := rec
			again.Version = value("", 0).Version
			for _, id := range []uint64{2, 3} {
				c.must(c.sendRound(id, firstHand, "k", again, changelog.Carry(rec, nil).With(nil, again).Encode()))
			}
			if time.Sleep(time.Millisecond); overwritten {
				c.put("k", "2")
			}
			ordered.want(settle, "k=1(late)"+want)
			prompt.want(0, "k=1"+want)
			c.watch(c.all()).want(time.Second, "k=1(late)"+want)
		})
	}
}

// A change of an expiry may have the time of its value, if the clock of that was ahead, and leave the expiry as it is.
func TestTwoWritesOfOneTime(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		rec := value("1", 0)
		changed := rec
		changed.Version.Changed = rec.Version.Time.Millis()
		for _, id := range []uint64{1, 2, 3} {
			c.must(c.send(id, firstHand, "k", rec))
			c.must(c.send(id, firstHand, "k", changed))
		}
		c.watch(c.all()).want(settle, "k=1 k=1")
	})
}

func TestNewcomersGetLogs(t *testing.T) {
	for name, lost := range map[string]bool{"moved": false, "lost": true} {
		t.Run(name, func(t *testing.T) {
			run(t, ordinary, func(c *cluster) {
				s := c.watch(c.all())
				c.put("a", "1")
				s.want(settle, "a=1")
				token := s.stop()
				closed := value("too late", settle)
				c.put("a", "2", "b", "1", "a", "")
				for slot := range 3 {
					if lost {
						c.cut(uint64(slot + 1))
					}
					c.replace(slot, uint64(slot+4))
					c.wantReason(c.send(uint64(slot+4), firstHand, "k", closed), kverror.ReasonBelowPromise)
				}
				c.cut(1, 2, 3)
				c.watch(&kvv1.WatchRequest{Token: token, InOrder: true}).want(settle, "a=2 b=1 a=deleted")
			})
		})
	}
}

// One replica has a write that nobody acknowledged, and its row is gone. The other two are replaced, and get the record from it.
func TestSourcesThatDifferMakeARow(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		c.stayOpen()
		c.must(c.send(1, firstHand, "k", value("1", 0)))
		time.Sleep(2 * time.Minute)
		s := c.watch(&kvv1.WatchRequest{})
		c.cut(2)
		c.replace(1, 4)
		c.cut(3)
		c.replace(2, 5)
		s.want(settle, "k=1(late)")
	})
}

func TestShortLogsAreListed(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		s := c.watch(c.all())
		c.put("a", "1", "b", "1")
		s.want(settle, "a=1 b=1")
		token := s.stop()
		c.put("a", "", "c", "1")
		time.Sleep(2 * time.Minute)
		c.watch(&kvv1.WatchRequest{Token: token, NoList: true}).fails(kverror.ReasonTokenTooOld)
		s = c.watch(&kvv1.WatchRequest{Token: token})
		s.want(time.Second, "[ b=1 c=1 ]")
		c.put("d", "1")
		s.want(0, "d=1")
	})
}

func TestWritesDuringAList(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		c.put("k", "1")
		time.Sleep(settle)
		slow := true
		s := c.watch(&kvv1.WatchRequest{FromStart: true}, func(r *kvv1.WatchResponse) {
			if len(r.GetChanges()) > 0 && slow {
				slow = false
				time.Sleep(settle)
			}
		})
		c.put("k", "2")
		s.want(2*settle, "[ k=1 ] k=2")
	})
}
