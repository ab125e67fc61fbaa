package coordinator_test

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/coordinator"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

type operation = kvv1.BatchOperation

func putOf(key, value string) *operation { return &operation{Key: []byte(key), Value: []byte(value)} }
func addOf(key string, by int64) *operation {
	return &operation{Key: []byte(key), Increment: &by}
}
func checkOf(key string, when *kvv1.Condition) *operation {
	return &operation{Key: []byte(key), Check: true, Condition: when}
}

func (n *node) commitAs(at *kvv1.Attempt, ops ...*operation) (*kvv1.CommitResponse, error) {
	return wait(context.Background(), coordinator.Limits{}, &kvv1.CommitRequest{Operations: ops, Attempt: at}, n.coord.Commit)
}

func (n *node) commit(ops ...*operation) (*kvv1.CommitResponse, error) {
	return n.commitAs(nil, ops...)
}

func (n *node) mustCommit(ops ...*operation) *kvv1.CommitResponse {
	n.c.t.Helper()
	r, err := n.commit(ops...)
	if err != nil {
		n.c.t.Fatal(err)
	}
	return r
}

func (n *node) getAll(keys ...string) (values []string, _ error) {
	r, err := wait(context.Background(), coordinator.Limits{}, &kvv1.GetAllRequest{Keys: topology.Convert(keys, func(k string) []byte { return []byte(k) })}, n.coord.GetAll)
	for _, v := range r.GetValues() {
		values = append(values, string(v.GetValue()))
	}
	return values, err
}

func ago(d time.Duration) hlc.Timestamp { return hlc.At(time.Now().Add(-d).UnixMilli()) }

// plantAll gives all replicas of a key a record with a value, as a round of a moment ago would have.
func (c *cluster) plantAll(key, value string, ledger record.Ledger, lock *record.Lock) {
	c.mu.Lock()
	t := c.state.Topology
	c.mu.Unlock()
	ballot := record.Version{Time: ago(0) + 1000, Incarnation: 1}
	ledger.Written = record.Version{Time: ago(time.Hour), Incarnation: 1}
	for _, s := range t.Slots(t.VnodeOf(nil, []byte(key)), t.Namespaces[0].N) {
		c.nodes[s.Read-1].plant(key, record.Record{Version: ballot, Kind: record.Value, Payload: []byte(value), Ledger: &ledger}.WithLock(lock))
	}
}

// abandon plants what a coordinator leaves that dies after it has locked some keys of a transaction, which puts "new" to a, b and c.
func (c *cluster) abandon(locked string) {
	id := record.Transaction{ID: 7, Since: ago(time.Millisecond)}
	for _, key := range []string{"a", "b", "c"} {
		lock := &record.Lock{Transaction: id, Age: 1, Version: record.Version{Time: ago(0), Incarnation: 1}, Primary: []byte("a"), Kind: record.Value, Payload: []byte("new")}
		if key == "a" {
			lock.Primary, lock.Secondaries = nil, [][]byte{[]byte("b"), []byte("c")}
		}
		if !strings.Contains(locked, key) {
			lock = nil
		}
		c.plantAll(key, "old", record.Ledger{}, lock)
	}
}

// onSixNodes runs a test with a key on the first three nodes and one on the others.
func onSixNodes(t *testing.T, test func(t *testing.T, c *cluster, here, there string)) {
	run(t, 6, func(s *topology.NamespaceSettings) { s.Conditional, s.N = ptr(true), ptr(3) }, func(t *testing.T, c *cluster) {
		keys := map[uint32]string{}
		for i := range 200 {
			keys[c.state.Topology.VnodeOf(nil, fmt.Append(nil, i))] = fmt.Sprint(i)
		}
		test(t, c, keys[0], keys[3])
	})
}

func TestAllOrNothing(t *testing.T) {
	run(t, 3, conditional, func(t *testing.T, c *cluster) {
		n, other := c.nodes[0], c.nodes[1]
		r := n.mustCommit(checkOf("a", ifAbsent), putOf("a", "1"), addOf("n", 5), &operation{Key: []byte("log"), Append: true, Value: []byte("xy")}, checkOf("z", ifAbsent))
		if fmt.Sprint(r.GetNumbers()) != "[0 0 5 2 0]" {
			t.Errorf("the numbers are %v", r.GetNumbers())
		}
		for key, value := range map[string]string{"a": "1", "n": "5", "log": "xy"} {
			if v := other.wantValue(key, value).GetVersion(); v.String() != r.GetReceipt().GetVersion().String() {
				t.Errorf("%s has version %v, want that of the transaction, %v", key, v, r.GetReceipt().GetVersion())
			}
		}
		_, err := other.commit(addOf("n", 1), checkOf("a", ifAbsent), putOf("a", "2"))
		if e := wantError(t, err, codes.FailedPrecondition, kverror.ReasonConditionFailed); string(e.Present.GetValue()) != "1" || e.Details["operation"] != "1" || !strings.Contains(e.Message, `"a"`) {
			t.Errorf("the error is %+v", e)
		}
		_, err = other.commit(addOf("n", 1), addOf("log", 1))
		wantError(t, err, codes.FailedPrecondition, kverror.ReasonNotANumber)
		n.mustCommit(&operation{Key: []byte("a"), Delete: true, Condition: ifVersion(r.GetReceipt().GetVersion())}, addOf("n", 1))
		if got, err := other.getAll("a", "n", "z", "n"); fmt.Sprintf("%q", got) != `["" "6" "" "6"]` {
			t.Errorf("%q, %v", got, err)
		}
		time.Sleep(time.Second)
		for _, key := range []string{"a", "n", "log", "z"} {
			// One replica may have refused the last round, because the ballot of a read had overtaken that.
			if left := slices.DeleteFunc(slices.Clone(c.nodes), func(n *node) bool { return !n.own(key).NeedsCleanup() }); len(left) > 1 {
				t.Errorf("%s is left as %+v at %d replicas", key, left[0].own(key), len(left))
			}
		}
	})
}

// A key that a transaction deletes also loses the commit records of transactions that its coordinator has not resolved itself.
func TestDeletedKeyKeepsNoMarks(t *testing.T) {
	run(t, 3, conditional, func(t *testing.T, c *cluster) {
		n := c.nodes[0]
		c.nodes[1].mustCommit(putOf("a", "1"), putOf("b", "1"))
		time.Sleep(time.Second)
		n.mustCommit(&operation{Key: []byte("a"), Delete: true}, putOf("c", "1"))
		time.Sleep(time.Second)
		if rec := n.own("a"); rec.NeedsCleanup() {
			t.Errorf("a is left with the marks %+v", rec.CommitRecords())
		}
	})
}

func TestRefusedTransactions(t *testing.T) {
	many := func(n, keyBytes, valueBytes int) (ops []*operation) {
		for i := range n {
			ops = append(ops, &operation{Key: fmt.Appendf(nil, "%0*d", keyBytes, i), Value: bytes.Repeat([]byte{1}, valueBytes)})
		}
		return ops
	}
	run(t, 3, conditional, func(t *testing.T, c *cluster) {
		n := c.nodes[0]
		for want, ops := range map[string][]*operation{
			"writes a key only once":  {putOf("a", "1"), putOf("a", "2")},
			"put the check first":     {putOf("a", "1"), checkOf("a", ifPresent)},
			"only one condition":      {checkOf("a", ifAbsent), {Key: []byte("a"), Condition: ifAbsent}},
			"check has no condition":  {putOf("a", "1"), checkOf("b", nil)},
			"more than one of":        {putOf("a", "1"), {Key: []byte("b"), Delete: true, Check: true}},
			"key has 0 bytes":         {putOf("a", "1"), putOf("", "1")},
			"there are 0 keys":        nil,
			"there are 101 keys":      many(101, 3, 0),
			"the limit is 16 KiB":     many(100, 200, 0),
			"a transaction is 4 MiB":  many(5, 1, 1<<20),
			"value has 1048577 bytes": many(2, 1, 1<<20+1),
		} {
			if _, err := n.commit(ops...); err == nil || kverror.AsError(err).Code != codes.InvalidArgument || !strings.Contains(err.Error(), want) {
				t.Errorf("%v, want %q", err, want)
			}
		}
		_, err := n.coord.Batch(context.Background(), &kvv1.BatchRequest{Operations: []*operation{checkOf("a", ifAbsent)}})
		wantError(t, err, codes.InvalidArgument, kverror.ReasonBadRequest)
		if n.own("a") != nil {
			t.Error("something was written")
		}
		n.mustCommit(many(100, 160, 40<<10)...)
	})
	run(t, 3, nil, func(t *testing.T, c *cluster) {
		_, err := c.nodes[0].commit(putOf("a", "1"), putOf("b", "1"))
		wantError(t, err, codes.FailedPrecondition, kverror.ReasonNotConditional)
		_, err = c.nodes[0].getAll("a", "b")
		wantError(t, err, codes.FailedPrecondition, kverror.ReasonNotConditional)
	})
	onSixNodes(t, func(t *testing.T, c *cluster, here, there string) {
		c.set(down, 4, 5)
		_, err := c.nodes[0].commit(putOf(here, "1"), putOf(there, "1"))
		if wantError(t, err, codes.Unavailable, kverror.ReasonNotEnoughReplicas); c.nodes[0].own(here) != nil {
			t.Error("a key was locked although the other one is known to be out of reach")
		}
	})
}

func TestTransactionIsRepeatedElsewhere(t *testing.T) {
	run(t, 3, conditional, func(t *testing.T, c *cluster) {
		since := uint64(ago(0))
		var attempts sync.WaitGroup
		for i, n := range c.nodes {
			attempts.Go(func() {
				r, err := n.commitAs(&kvv1.Attempt{RequestId: []byte("id"), Since: since, Again: i > 0}, addOf("a", -1), addOf("b", 1))
				if err != nil || fmt.Sprint(r.GetNumbers()) != "[-1 1]" {
					t.Errorf("%v, %v", r, err)
				}
			})
		}
		attempts.Wait()
		_, err := c.nodes[0].commitAs(&kvv1.Attempt{RequestId: []byte("id"), Since: since}, addOf("a", -1), addOf("c", 1))
		wantError(t, err, codes.FailedPrecondition, kverror.ReasonRequestReused)
		if got, err := c.nodes[1].getAll("a", "b", "c"); fmt.Sprint(got) != "[-1 1 ]" {
			t.Errorf("%q, %v", got, err)
		}
	})
}

// What a dead coordinator has locked is read at once, and written within a second.
func TestAbandonedTransactions(t *testing.T) {
	for locked, want := range map[string]string{"abc": "new", "ab": "old", "bc": "old", "b": "old"} {
		for _, by := range []string{"put", "transaction", "repair"} {
			run(t, 3, conditional, func(t *testing.T, c *cluster) {
				n, began := c.nodes[1], time.Now()
				c.abandon(locked)
				n.wantValue("b", want)
				scan, err := n.coord.Scan(context.Background(), &kvv1.ScanRequest{})
				if all, _ := n.getAll("a", "b", "c"); err != nil || string(scan.GetRecords()[1].GetValue()) != want || strings.Join(all, "") != strings.Repeat(want, 3) || time.Since(began) > 0 {
					t.Errorf("with %s locked, reads find %v and %q after %s: %v", locked, scan, all, time.Since(began), err)
				}
				switch by {
				case "put":
					_, err = n.coord.Append(context.Background(), &kvv1.AppendRequest{Key: []byte("b"), Suffix: []byte("+")})
				case "transaction":
					_, err = n.commit(putOf("d", "1"), &operation{Key: []byte("b"), Append: true, Value: []byte("+")})
				case "repair":
					time.Sleep(5 * time.Second)
					if err = n.coord.CleanupTxns(context.Background(), &c.state.Topology.Namespaces[0], [][]byte{[]byte("b"), []byte("c"), []byte("a")}); err == nil {
						err = n.coord.CleanupTxns(context.Background(), &c.state.Topology.Namespaces[0], [][]byte{[]byte("a")})
					}
					if synctest.Wait(); err != nil || n.own("a").WithBase(0).Fields != nil || n.own("b").WithBase(0).Fields != nil || c.holders("c", want) != 3 {
						t.Errorf("with %s locked, %+v and %+v are left: %v", locked, n.own("a"), n.own("b"), err)
					}
					return
				}
				if err != nil || time.Since(began) > time.Second {
					t.Errorf("with %s locked, a %s ends after %s: %v", locked, by, time.Since(began), err)
				}
				n.wantValue("b", want+"+")
				n.wantValue("a", want)
				n.wantValue("c", want)
			})
		}
	}
}

func TestWeakReadsOfLockedKeys(t *testing.T) {
	run(t, 3, conditional, func(t *testing.T, c *cluster) {
		c.abandon("abc")
		for want, least := range map[string]*kvv1.Version{"old": nil, "new": {Timestamp: uint64(ago(0)), Incarnation: 1}} {
			if r, err := c.nodes[0].get("b", func(r *kvv1.GetRequest) { r.ReadQuorum, r.MinVersion = "one", least }); string(r.GetValue()) != want {
				t.Errorf("%v, %v; want %s", r, err, want)
			}
		}
	})
}

// Transactions that need the same keys in any order all get through, and no read sees a part of one.
func TestTransfersMeet(t *testing.T) {
	slow.Test(t)
	for _, tc := range []struct{ clients, accounts, each int }{{16, 4, 10}, {300, 2, 1}} {
		run(t, 3, conditional, func(t *testing.T, c *cluster) {
			c.set(near, 1, 2, 3)
			var clients sync.WaitGroup
			for i := range tc.clients {
				clients.Go(func() {
					n, age := c.nodes[i%3], uint64(0)
					for done, tries := 0, 0; done < tc.each; tries++ {
						pair := rand.Perm(tc.accounts)
						r := &kvv1.CommitRequest{Age: age, Operations: []*operation{addOf(fmt.Sprint(pair[0]), -1), addOf(fmt.Sprint(pair[1]), 1), addOf(fmt.Sprint("count", i), 1)}}
						age = cmp.Or(age, uint64(ago(0)))
						switch _, err := wait(context.Background(), coordinator.Limits{}, r, n.coord.Commit); {
						case err == nil:
							done, age = done+1, 0
						case kverror.AsError(err).Reason != kverror.ReasonContended || tries > 1000:
							t.Errorf("try %d: %v", tries, err)
							return
						}
					}
					n.wantValue(fmt.Sprint("count", i), fmt.Sprint(tc.each))
				})
			}
			for range 20 {
				values, err := c.nodes[0].getAll("0", "1", "2", "3")
				sum := 0
				for _, v := range values {
					amount, _ := strconv.Atoi(v)
					sum += amount
				}
				if sum != 0 || err != nil && tc.clients < 100 {
					t.Errorf("the accounts have %q: %v", values, err)
				}
			}
			clients.Wait()
		})
	}
}

func TestGetAllSeesOneMoment(t *testing.T) {
	onSixNodes(t, func(t *testing.T, c *cluster, here, there string) {
		c.nodes[3].mustCommit(putOf(here, "1"), putOf(there, "1"))
		time.Sleep(time.Second)
		c.set(slowly, 4, 5, 6)
		for _, from := range []uint64{4, 5, 6} {
			for _, to := range []uint64{4, 5, 6} {
				c.ways[[2]uint64{from, to}] = open
			}
		}
		time.AfterFunc(50*time.Millisecond, func() { c.nodes[3].mustCommit(putOf(here, "2"), putOf(there, "2")) })
		if got, err := c.nodes[0].getAll(here, there); err != nil || got[0] != got[1] {
			t.Errorf("%q, %v", got, err)
		}
	})
}

// Keys that keep changing are read by locking them, which needs room on the disks.
func TestGetAllOnFullDisks(t *testing.T) {
	run(t, 3, conditional, func(t *testing.T, c *cluster) {
		keys := strings.Split("abcdefgh", "")
		for _, key := range keys {
			c.nodes[0].mustCommit(putOf(key, "1"), putOf("z", "1"))
		}
		time.Sleep(time.Second)
		for i, key := range keys {
			time.AfterFunc(time.Duration(i)*90*time.Millisecond, func() { c.nodes[0].mustCommit(&operation{Key: []byte(key), Delete: true}) })
		}
		for _, n := range c.nodes {
			n.fill(true)
			if n.id != 2 {
				c.mu.Lock()
				c.ways[[2]uint64{2, n.id}] = slowly
				c.mu.Unlock()
			}
		}
		if got, err := c.nodes[1].getAll(append(keys, "z")...); err != nil || strings.Join(got, "") != "1" {
			t.Errorf("%q, %v", got, err)
		}
	})
}

// While an attempt waits for its second key, another one does all of the transaction, and both keys forget it.
func TestForgottenMeanwhile(t *testing.T) {
	onSixNodes(t, func(t *testing.T, c *cluster, here, there string) {
		c.set(slowly, 4, 5, 6)
		time.AfterFunc(50*time.Millisecond, func() {
			c.plantAll(here, "1", record.Ledger{Forgotten: ago(0)}, nil)
			c.plantAll(there, "1", record.Ledger{Forgotten: ago(0)}, nil)
		})
		_, err := c.nodes[0].commitAs(&kvv1.Attempt{RequestId: []byte("id"), Since: uint64(ago(0)), Again: true}, addOf(here, 1), addOf(there, 1))
		wantError(t, err, codes.Unavailable, kverror.ReasonOutcomeUnknown)
	})
}

// Others may have been told that the key has forgotten the transaction, and have removed its locks.
func TestForgottenWhileItWaits(t *testing.T) {
	run(t, 3, conditional, func(t *testing.T, c *cluster) {
		c.abandon("b")
		time.AfterFunc(50*time.Millisecond, func() { c.plantAll("b", "old", record.Ledger{Forgotten: ago(5 * time.Second)}, nil) })
		_, err := c.nodes[0].commitAs(&kvv1.Attempt{RequestId: []byte("id"), Since: uint64(ago(10 * time.Second))}, putOf("d", "1"), putOf("b", "1"))
		wantError(t, err, codes.Aborted, kverror.ReasonContended)
		c.nodes[1].wantValue("d", "")
	})
}

func TestRestoreWaitsForLocks(t *testing.T) {
	run(t, 3, conditional, func(t *testing.T, c *cluster) {
		c.abandon("abc")
		time.Sleep(10 * time.Millisecond)
		later, earlier := &kvv1.Version{Timestamp: uint64(ago(0)), Incarnation: 9}, &kvv1.Version{Timestamp: uint64(ago(time.Minute)), Incarnation: 9}
		n := c.nodes[0]
		if _, err := n.coord.Restore(context.Background(), &kvv1.RestoreRequest{Records: []*kvv1.ScanRecord{
			{Key: []byte("a"), Value: []byte("restored"), Version: later}, {Key: []byte("b"), Value: []byte("restored"), Version: earlier}, {Key: []byte("d"), Value: []byte("restored"), Version: earlier},
		}}); err != nil {
			t.Fatal(err)
		}
		n.wantValue("b", "new")
		n.wantValue("c", "new")
		if a, d := n.wantValue("a", "restored").GetVersion(), n.wantValue("d", "restored").GetVersion(); a.String() != later.String() || d.String() != earlier.String() {
			t.Errorf("the versions are %v and %v", a, d)
		}
	})
}

func TestTraceOfATransaction(t *testing.T) {
	run(t, 3, conditional, func(t *testing.T, c *cluster) {
		n := c.nodes[0]
		r, err := wait(context.Background(), coordinator.Limits{}, &kvv1.CommitRequest{Trace: true, Operations: []*operation{putOf("b", "1"), putOf("a", "1")}}, n.coord.Commit)
		if err != nil {
			t.Fatal(err)
		}
		trace, err := n.coord.Trace(context.Background(), &kvv1.TraceRequest{TraceId: r.GetReceipt().GetTraceId(), WaitMs: 1000})
		var steps []string
		for _, e := range trace.GetEvents() {
			switch kind := e.GetKind(); kind {
			case kvv1.TraceEvent_KIND_LOCKED, kvv1.TraceEvent_KIND_DONE, kvv1.TraceEvent_KIND_ANSWERED:
				steps = append(steps, kind.String())
			case kvv1.TraceEvent_KIND_CARRIED_OUT:
				steps = append(steps, e.GetDetail()[:7])
			}
		}
		if got := strings.Join(steps, " "); err != nil || !trace.GetComplete() || got != `KIND_LOCKED KIND_LOCKED KIND_DONE KIND_ANSWERED key "b" key "a"` {
			t.Errorf("%s, %v", got, err)
		}
	})
}

// The locks reach the disks, and their acknowledgements come too late. The attempt to abort the transaction finds it committed.
func TestDoneWhenItIsGivenUp(t *testing.T) {
	run(t, 3, conditional, func(t *testing.T, c *cluster) {
		n := c.nodes[0]
		c.set(stalled, 2, 3)
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		r, err := wait(ctx, coordinator.Limits{}, &kvv1.CommitRequest{Operations: []*operation{addOf("a", 1), addOf("b", 2)}}, n.coord.Commit)
		if err != nil || fmt.Sprint(r.GetNumbers()) != "[1 2]" || r.GetReceipt().GetVersion().String() != n.wantValue("b", "2").GetVersion().String() {
			t.Errorf("%v, %v", r, err)
		}
	})
}

// While the disks are full, keys that change all the time are read until they rest.
func TestGetAllWithoutLocks(t *testing.T) {
	onSixNodes(t, func(t *testing.T, c *cluster, here, there string) {
		c.nodes[0].mustCommit(putOf(here, "0"), putOf(there, "0"))
		time.Sleep(time.Second)
		c.sayFull(map[uint64]bool{4: true, 5: true})
		c.set(slowly, 4, 5, 6)
		var writer sync.WaitGroup
		defer writer.Wait()
		writer.Go(func() {
			for i := range 20 {
				c.nodes[1].mustCommit(putOf(here, fmt.Sprint(i)))
				time.Sleep(50 * time.Millisecond)
			}
		})
		if got, err := c.nodes[0].getAll(here, there); err != nil || got[0] != "19" {
			t.Errorf("%q, %v", got, err)
		}
	})
}

// A coordinator drops the commit records of transactions that it has resolved, in whichever namespace it finds them.
func TestTransactionsOfNamespacesDiffer(t *testing.T) {
	run(t, 3, conditional, func(t *testing.T, c *cluster) {
		other, _, err := c.state.Topology.NewNamespace("other", topology.NamespaceSettings{Conditional: ptr(true)})
		if err != nil {
			t.Fatal(err)
		}
		c.apply(&topologyv1.Mutation{Kind: &topologyv1.Mutation_CreateNamespace{CreateNamespace: &topologyv1.CreateNamespace{Namespace: other.Proto()}}})
		c.publish()
		n, at, marked := c.nodes[0], &kvv1.Attempt{RequestId: []byte("id"), Since: uint64(ago(0))}, map[record.Transaction]bool{}
		for _, ns := range c.state.Topology.Namespaces {
			_, err := wait(context.Background(), coordinator.Limits{}, &kvv1.CommitRequest{Namespace: ns.Name, Attempt: at, Operations: []*operation{putOf("a", "1"), putOf("b", "1")}}, n.coord.Commit)
			time.Sleep(time.Second)
			raw, _ := n.store.Get(ns.ID, c.state.Topology.VnodeOf(nil, []byte("a")), []byte("a"))
			rec, _ := record.Decode(raw)
			if err != nil || len(rec.CommitRecords()) != 1 {
				t.Fatalf("%+v, %v", rec, err)
			}
			marked[rec.CommitRecords()[0].Transaction] = true
		}
		if len(marked) != 2 {
			t.Errorf("the marks are of %v", marked)
		}
	})
}
