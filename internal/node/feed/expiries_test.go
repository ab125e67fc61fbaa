package feed_test

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// eachKind runs a test in namespaces of each kind. Their feeds keep changes for a minute.
func eachKind(t *testing.T, test func(*cluster)) {
	partitioned := conditional
	partitioned.Partition = new("tag")
	for name, set := range map[string]topology.NamespaceSettings{"plain": ordinary, "conditional": conditional, "partitioned": partitioned} {
		t.Run(name, func(t *testing.T) { run(t, set, test) })
	}
}

func (c *cluster) putFor(ttl time.Duration, keys ...string) {
	c.Helper()
	for _, key := range keys {
		_, err := serve(&kvv1.PutRequest{Key: []byte(key), Value: []byte("1"), TtlMs: uint64(ttl.Milliseconds())}, c.nodes[serving].coordinator.Put)
		c.must(err)
		synctest.Wait()
	}
}

func (c *cluster) setTTL(key string, millis uint64) {
	c.Helper()
	_, err := serve(&kvv1.SetTTLRequest{Key: []byte(key), TtlMs: millis}, c.nodes[serving].coordinator.SetTTL)
	c.must(err)
	synctest.Wait()
}

// collect removes all dead records.
func (c *cluster) collect() {
	for _, n := range c.nodes {
		for v := range uint32(vnodes) {
			p := storage.Place{Namespace: 1, Vnode: v}
			c.must(n.store.GC.Certify(p, hlc.At(time.Now().Add(-time.Second).UnixMilli()), []uint64{1, 2, 3}))
			_, err := n.store.RemoveDead(c.Context(), p, func(int) error { return nil })
			c.must(err)
		}
	}
}

// expiriesToken returns the token of a watch of expiries that has just begun.
func (c *cluster) expiriesToken() []byte {
	s := c.watch(&kvv1.WatchRequest{Expiries: true})
	time.Sleep(2 * time.Second)
	return s.stop()
}

func (c *cluster) resume(token []byte) *stream {
	return c.watch(&kvv1.WatchRequest{Expiries: true, Token: token})
}

func TestExpiriesAreTold(t *testing.T) {
	eachKind(t, func(c *cluster) {
		c.putFor(20*time.Second, "{a}old")
		time.Sleep(15 * time.Second)
		s, without := c.watch(&kvv1.WatchRequest{Expiries: true}), c.watch(&kvv1.WatchRequest{})
		c.putFor(8*time.Second, "{a}new")
		s.want(4500*time.Millisecond, "{a}new=1")
		s.want(1200*time.Millisecond, "{a}old expired")
		time.Sleep(2310 * time.Millisecond)
		c.put("{a}new", "2")
		s.want(settle, "{a}new expired {a}new=2")
		without.want(0, "{a}new=1 {a}new=2")
		c.watch(c.all()).want(settle, "{a}old=1 {a}new=1 {a}new=2")
	})
}

func TestNoFalseExpiries(t *testing.T) {
	for _, resumes := range []bool{false, true} {
		eachKind(t, func(c *cluster) {
			c.putFor(3*time.Minute, "{a}deleted", "{a}kept", "{a}longer", "{a}replaced")
			time.Sleep(170 * time.Second)
			token := c.expiriesToken()
			s := c.resume(token)
			time.Sleep(7600 * time.Millisecond)
			c.put("{a}deleted", "")
			c.setTTL("{a}kept", record.NeverExpires)
			c.setTTL("{a}longer", 20_000)
			c.putFor(30*time.Second, "{a}replaced")
			if time.Sleep(settle); resumes {
				s = c.resume(token)
			}
			time.Sleep(settle)
			s.stop()
			if told := strings.Join(s.told, " "); strings.Contains(told, "expired") {
				c.Fatalf("told %q", told)
			}
			c.resume(s.stop()).want(time.Minute, "{a}longer expired {a}replaced expired")
		})
	}
}

// The writes of these values have left the log long before they expire.
func TestExpiriesAfterResuming(t *testing.T) {
	for _, fate := range []string{"control", "down", "crashed", "replaced"} {
		t.Run(fate, func(t *testing.T) {
			eachKind(t, func(c *cluster) {
				c.putFor(3*time.Minute, "{a}collected", "{a}overwritten")
				c.putFor(3*time.Minute+5*time.Second, "{a}stored")
				time.Sleep(170 * time.Second)
				token := c.expiriesToken()
				time.Sleep(9 * time.Second)
				c.put("{a}overwritten", "2")
				time.Sleep(2 * time.Second)
				c.collect()
				switch time.Sleep(settle); fate {
				case "down":
					c.cut(1)
				case "crashed":
					c.put("{a}stored", "")
					c.crash(1, 2, 3)
				case "replaced":
					c.replace(0, 4)
					c.replace(1, 5)
					c.replace(2, 6)
				}
				want := "{a}collected expired {a}overwritten expired {a}overwritten=2 {a}stored expired"
				if fate == "crashed" {
					want += " {a}stored=deleted"
				}
				c.resume(token).want(settle, want)
			})
		})
	}
}

func TestNewAndRestartedReplicasKeepTraces(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		if time.Sleep(settle); c.nodes[1].store.Logs.Of(1).KeepsTraces() {
			t.Error("a log keeps traces that nobody has asked for")
		}
		c.cut(3)
		s := c.watch(&kvv1.WatchRequest{Expiries: true})
		time.Sleep(settle)
		c.cut()
		time.Sleep(settle)
		s.stop()
		c.crash(2)
		c.replace(0, 4)
		for _, id := range []uint64{2, 3, 4} {
			if !c.nodes[id].store.Logs.Of(1).KeepsTraces() {
				t.Errorf("node %d keeps no traces", id)
			}
		}
	})
}

func TestAStaleReplicaCausesNoExpiry(t *testing.T) {
	eachKind(t, func(c *cluster) {
		c.putFor(50*time.Second, "{a}deleted", "{a}rewritten")
		time.Sleep(time.Second)
		c.cut(3)
		c.put("{a}deleted", "", "{a}rewritten", "")
		time.Sleep(20 * time.Second)
		c.cut()
		token := c.expiriesToken()
		time.Sleep(30 * time.Second)
		c.put("{a}rewritten", "2")
		time.Sleep(time.Second)
		c.cut(1)
		if told := c.told(&kvv1.WatchRequest{Expiries: true, Token: token}); strings.Contains(told, "expired") || !strings.Contains(told, "rewritten=2") {
			c.Errorf("told %q", told)
		}
	})
}

func TestAnExpiryThatOneLogKnows(t *testing.T) {
	eachKind(t, func(c *cluster) {
		c.cut(3)
		c.putFor(50*time.Second, "{a}k")
		time.Sleep(20 * time.Second)
		c.cut()
		token := c.expiriesToken()
		time.Sleep(30 * time.Second)
		c.put("{a}k", "2")
		time.Sleep(time.Second)
		c.cut(1)
		c.resume(token).want(settle, "{a}k expired {a}k=2")
	})
}

func TestWritesThatArriveOutOfOrder(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		c.expiriesToken()
		time.Sleep(settle)
		first, second := value("1", 2*time.Second), value("2", 0)
		first.ExpiresAt = time.Now().Add(-time.Second).UnixMilli()
		for id := range uint64(3) {
			c.must(c.send(id+1, firstHand, "k", second))
			c.must(c.send(id+1, firstHand, "k", first))
		}
		c.watch(&kvv1.WatchRequest{Expiries: true, FromMs: uint64(first.ExpiresAt - 500)}).want(settle, "k expired k=2")
	})
}

func TestAChangeOfAnExpiryThatLoses(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		s := c.watch(&kvv1.WatchRequest{Expiries: true})
		time.Sleep(time.Second)
		lost, _ := value("1", time.Hour).Expiring(time.Now().Add(time.Second).UnixMilli(), time.Now().UnixMilli())
		for id := range uint64(3) {
			c.must(c.send(id+1, firstHand, "k", value("2", 10*time.Millisecond)))
			c.must(c.send(id+1, firstHand, "k", lost))
		}
		s.want(settle, "k=2 k=1")
	})
}

// A transaction locks one key before its expiry, and another one afterwards. So it finds the value, and yet follows its expiry in the feed.
func TestATransactionAvertsAnExpiry(t *testing.T) {
	bothRules(t, func(c *cluster) {
		c.putFor(15*time.Second, "{a}hold", "{zz}paid") // its expiry makes the slow lock take a new ballot
		expires := time.Now().Add(15 * time.Second)
		time.Sleep(12 * time.Second)
		token := c.expiriesToken()
		s := c.resume(token)
		time.Sleep(time.Until(expires) - 20*time.Millisecond)
		c.mu.Lock()
		c.delay = func(call *replicav1.Call) time.Duration {
			if encoded, _ := call.MarshalVT(); bytes.Contains(encoded, []byte("zz")) && call.GetApply() == nil && call.GetPropose() == nil {
				return time.Until(expires.Add(300 * time.Millisecond))
			}
			return 0
		}
		c.mu.Unlock()
		c.must(c.commit("{a}hold", "taken", "{zz}paid", "1"))
		if time.Now().Before(expires) {
			c.Fatal("the transaction was too quick")
		}
		time.Sleep(settle)
		s.stop()
		for _, told := range []string{strings.Join(s.told, " "), c.told(&kvv1.WatchRequest{Expiries: true, Token: token})} {
			if strings.Contains(told, "hold expired") || !strings.Contains(told, "hold=taken") {
				c.Errorf("told %q", told)
			}
		}
	})
}

// The watch has room for about 300.
func TestMoreExpiriesThanRoom(t *testing.T) {
	for _, unordered := range []bool{false, true} {
		run(t, ordinary, func(c *cluster) {
			var want []string
			for i := range 1500 {
				key := fmt.Sprintf("%04d", i)
				c.putFor(30*time.Second+time.Duration(max(0, i-1000))*50*time.Millisecond, key) // a thousand in one millisecond
				want = append(want, key+" expired")
			}
			time.Sleep(time.Second)
			c.watch(&kvv1.WatchRequest{Expiries: true, UnorderedExpiries: unordered}).want(time.Minute+settle, strings.Join(want, " "))
		})
	}
}

func TestUnorderedChangesWaitOnlyForExpiries(t *testing.T) {
	eachKind(t, func(c *cluster) {
		c.putFor(5*time.Second, "{a}old")
		time.Sleep(time.Second)
		s := c.watch(&kvv1.WatchRequest{Expiries: true, UnorderedExpiries: true})
		time.Sleep(3890 * time.Millisecond)
		c.putFor(20*time.Millisecond, "{a}brief")
		s.want(30*time.Millisecond, "{a}brief=1")
		c.put("{a}old", "2", "{a}brief", "2", "{a}other", "1")
		s.want(30*time.Millisecond, "{a}other=1")
		s.want(time.Second, "{a}old expired {a}brief expired {a}old=2 {a}brief=2")
	})
}

func TestExpiriesPrecedeAList(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		c.putFor(10*time.Second, "gone")
		c.putFor(3*time.Minute, "stays")
		time.Sleep(time.Second)
		token := c.expiriesToken()
		c.put("trimmed", "")
		time.Sleep(2 * time.Minute)
		c.put("new", "")
		time.Sleep(settle)
		for _, r := range []*kvv1.WatchRequest{{Expiries: true, Token: token}, {Expiries: true, Token: token, FromStart: true}} {
			c.watch(r).want(settle, "gone expired [ stays=1 ]")
		}
		s := c.watch(&kvv1.WatchRequest{Expiries: true, FromStart: true})
		s.want(time.Minute, "[ stays=1 ] stays expired")
	})
}

func TestExpiriesOfSomeKeysUntilATime(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		c.putFor(10*time.Second, "a/1", "b/1")
		c.putFor(20*time.Second, "a/2")
		from := time.Now().Add(time.Second)
		time.Sleep(30 * time.Second)
		s := c.watch(&kvv1.WatchRequest{Expiries: true, Prefix: []byte("a/"), FromMs: uint64(from.UnixMilli()), UntilMs: uint64(from.Add(15 * time.Second).UnixMilli())})
		<-s.ended
		if c.must(s.err); !slices.Equal(s.told, []string{"a/1 expired"}) {
			t.Errorf("told %q", s.told)
		}
	})
}

func TestExpiriesDuringAnUpgrade(t *testing.T) {
	run(t, conditional, func(c *cluster) {
		older := *c.state.Topology
		older.Version, older.Epoch = topology.MinVersion, older.Epoch+1
		for _, n := range c.nodes {
			n.fence.Advance(&older)
		}
		c.putFor(30*time.Second, "k")
		time.Sleep(20 * time.Second)
		c.watch(&kvv1.WatchRequest{Expiries: true}).fails(kverror.ReasonOlderSoftware)
		c.watch(&kvv1.WatchRequest{Expiries: true, UnorderedExpiries: true}).want(12*time.Second, "k expired")
		if c.nodes[1].store.Logs.Of(1).KeepsTraces() {
			t.Error("a log keeps traces, which the previous release cannot read")
		}
	})
}

// missDeletion leaves node 3 with the trace of a value of k that was deleted in time. The deletion is then 45 s old, and the expiry 27 s.
// It returns a token from before both.
func (c *cluster) missDeletion() []byte {
	c.putFor(20*time.Second, "k")
	token := c.expiriesToken()
	c.cut(3)
	c.put("k", "")
	time.Sleep(20 * time.Second)
	c.cut()
	c.put("k", "2")
	time.Sleep(25 * time.Second)
	return token
}

// Only the replica that has missed the deletion still has its log.
func TestNoFalseExpiryBeyondTheLogs(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		token := c.missDeletion()
		for _, id := range []uint64{1, 2} {
			c.must(c.nodes[id].store.Logs.Of(1).Trim(hlc.At(time.Now().Add(-10 * time.Second).UnixMilli())))
		}
		c.cut(2)
		time.AfterFunc(3*time.Second, func() { c.cut() })
		if told := c.told(&kvv1.WatchRequest{Expiries: true, Token: token, FromStart: true}); told != "[ k=2 ]" {
			c.Errorf("told %q", told)
		}
	})
}

// The logs reach back to the expiry, but not to the deletion that one replica has missed.
func TestNoFalseExpiryAtTheBeginningOfTheLogs(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		token := c.missDeletion()
		for _, n := range c.nodes {
			c.must(n.store.Logs.Of(1).Trim(hlc.At(time.Now().Add(-35 * time.Second).UnixMilli())))
		}
		c.cut(2)
		if told := c.told(&kvv1.WatchRequest{Expiries: true, Token: token, FromStart: true}); told != "[ k=2 ]" {
			c.Errorf("told %q", told)
		}
	})
}

// missOldWrite lets a node miss the value of a key, or its deletion. Then the value expires, the key is written again, and the logs
// lose the write that was missed. They still reach back to the token that it returns.
func (c *cluster) missOldWrite(stale uint64, deletion bool) []byte {
	if !deletion {
		c.cut(stale)
	}
	c.putFor(50*time.Second, "{a}k")
	time.Sleep(time.Second)
	if deletion {
		c.cut(stale)
		c.put("{a}k", "")
	}
	time.Sleep(40 * time.Second)
	c.cut()
	token := c.expiriesToken()
	time.Sleep(10 * time.Second)
	c.put("{a}k", "2")
	time.Sleep(settle)
	for _, n := range c.nodes {
		c.must(n.store.Logs.Of(1).Trim(hlc.At(time.Now().Add(-35 * time.Second).UnixMilli())))
	}
	return token
}

// The watch cannot tell a replica that has missed a deletion from the only one in reach that has got the value.
func TestAListReplacesAnExpiryThatOneReplicaClaims(t *testing.T) {
	for _, deletion := range []bool{true, false} {
		for _, copied := range []bool{false, true} {
			run(t, ordinary, func(c *cluster) {
				token := c.missOldWrite(3, deletion)
				if copied {
					c.cut(1)
					c.replace(0, 4)
				}
				c.cut(2)
				told := c.told(&kvv1.WatchRequest{Expiries: true, Token: token})
				if strings.Contains(told, "expired") || !strings.HasSuffix(told, "[ {a}k=2 ]") {
					c.Errorf("deletion %t, copied %t: told %q", deletion, copied, told)
				}
			})
		}
	}
}

// The search asks only two replicas, and so one of these cases gives it a single vote.
func TestAllReplicasConfirmAnExpiryWhoseWriteHasLeftTheLogs(t *testing.T) {
	for stale := range uint64(3) {
		eachKind(t, func(c *cluster) {
			told := c.told(&kvv1.WatchRequest{Expiries: true, Token: c.missOldWrite(stale+1, false)})
			if strings.TrimPrefix(told, "{a}k=1(late) ") != "{a}k expired {a}k=2" { // a round may complete the value on the stale replica
				c.Errorf("node %d is stale: told %q", stale+1, told)
			}
		})
	}
}

// The verification reads the log from the write on. The logs that answer begin at different times, and the third one might begin earlier.
// The watch does not wait for that one. The expiry has one vote, and the logs lack its write, so a list takes its place.
func TestAnExpiryIsVerifiedWithUnequalLogs(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		c.cut(3)
		c.putFor(40*time.Second, "k")
		time.Sleep(30 * time.Second)
		c.cut()
		token := c.expiriesToken()
		c.must(c.nodes[2].store.Logs.Of(1).Trim(hlc.At(time.Now().Add(-5 * time.Second).UnixMilli())))
		time.Sleep(10 * time.Second)
		c.put("k", "2")
		c.cut(1)
		c.resume(token).want(settle, "[ k=2 ] k=2")
	})
}

// The stream has passed all expiries when the logs lose their traces. The watch has had room for only some of them.
func TestAListFollowsExpiriesThatTheLogsHaveLost(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		for i := range 1500 {
			c.putFor(20*time.Second, fmt.Sprintf("%04d", i))
		}
		time.Sleep(15 * time.Second)
		token := c.expiriesToken()
		time.Sleep(20 * time.Second)
		c.collect()
		var trim sync.Once
		s := c.watch(&kvv1.WatchRequest{Expiries: true, UnorderedExpiries: true, Token: token}, func(r *kvv1.WatchResponse) {
			if len(r.GetChanges()) == 0 {
				return
			}
			trim.Do(func() {
				for _, n := range c.nodes {
					c.must(n.store.Logs.Of(1).Trim(hlc.At(time.Now().Add(-5 * time.Second).UnixMilli())))
				}
			})
		})
		time.Sleep(time.Minute)
		s.stop()
		told := strings.Join(s.told, " ")
		if n := strings.Count(told, "expired"); n == 0 || n == 1500 {
			c.Fatalf("%d expiries were told: the test shows nothing", n)
		}
		if !strings.HasSuffix(told, "[ ]") || strings.Count(told, "[") != 1 {
			c.Errorf("want one list, after the expiries: ...%s", told[len(told)-40:])
		}
	})
}
