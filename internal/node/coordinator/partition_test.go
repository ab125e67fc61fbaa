package coordinator_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/coordinator"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

func byPrefix(s *topology.NamespaceSettings) { s.Partition = ptr("prefix:/:1") }

// withPartitions runs a test in a conditional namespace whose keys up to the first / are partitions. Node 1 is their first replica.
func withPartitions(t *testing.T, test func(t *testing.T, c *cluster)) {
	t.Helper()
	run(t, 3, func(s *topology.NamespaceSettings) { conditional(s); byPrefix(s) }, func(t *testing.T, c *cluster) {
		c.place(1, 2, 3)
		c.publish()
		test(t, c)
	})
}

var headOfP = string(partition.HeadKey([]byte("p/")))

func rowAt(at hlc.Timestamp, value string) record.Record {
	v := record.Version{Time: at, Incarnation: 9}
	return record.Record{Version: v, Kind: record.Value, Payload: []byte(value), Ledger: &record.Ledger{Written: v}}
}

// headAt returns a head that has written a value to some keys.
func headAt(at hlc.Timestamp, value string, keys ...string) record.Record {
	var rows partition.Rows
	for _, key := range keys {
		rows = append(rows, partition.Row{Key: []byte(key), Record: record.Encode(rowAt(at, value))})
	}
	return rowAt(at, "").WithRows(rows.Encode())
}

func (n *node) wantAll(want string, keys ...string) {
	n.c.t.Helper()
	if got, err := n.getAll(keys...); err != nil || strings.Join(got, " ") != want {
		n.c.t.Fatalf("%v are %q, %v; want %q", keys, got, err, want)
	}
}

func TestAQuietPartitionHasOnlyRows(t *testing.T) {
	withPartitions(t, func(t *testing.T, c *cluster) {
		r := c.nodes[1].mustCommit(putOf("p/x", "a"), addOf("p/y", 7))
		if !slices.Equal(r.GetNumbers(), []int64{0, 7}) || r.GetReceipt().GetCoordinator() != "n1" || c.nodes[0].accepts.Load() != 1 {
			t.Fatalf("%v after %d rounds, want one round of the first replica", r, c.nodes[0].accepts.Load())
		}
		synctest.Wait() // the other two may have made the majority, and the ballot of a read would overtake the head
		c.nodes[2].wantAll("a 7 ", "p/x", "p/y", "p/z")
		if own, err := c.nodes[0].get("p/x", func(r *kvv1.GetRequest) { r.ReadQuorum = "one" }); err != nil || string(own.GetValue()) != "a" {
			t.Errorf("one replica has %v, %v", own, err)
		}
		c.nodes[0].mustPut("p/z", "b", "")
		time.Sleep(time.Second)
		if head := c.nodes[2].own(headOfP); head.Kind != record.Tombstone || c.holders("p/x", "a") != 3 {
			t.Errorf("the head is a %s, and %d nodes store the row", head.Kind, c.holders("p/x", "a"))
		}
		if _, err := c.nodes[2].putIf("p/x", "c", ifVersion(r.GetReceipt().GetVersion())); err != nil {
			t.Errorf("the flush has changed the version: %v", err)
		}
		_, err := c.nodes[1].commit(putOf("p/z", "no"), checkOf("p/x", ifVersion(r.GetReceipt().GetVersion())))
		if e := wantError(t, err, codes.FailedPrecondition, kverror.ReasonConditionFailed); string(e.Present.GetValue()) != "c" || e.Details["operation"] != "1" {
			t.Errorf("the refusal is %+v", e)
		}
		c.nodes[0].wantValue("p/z", "b")
		_, err = c.nodes[0].put(headOfP, "v", "")
		wantError(t, err, codes.InvalidArgument, kverror.ReasonBadRequest)
	})
}

func TestContendersShareRounds(t *testing.T) {
	withPartitions(t, func(t *testing.T, c *cluster) {
		c.set(near, 1, 2, 3)
		var clients sync.WaitGroup
		for i := range 600 {
			clients.Go(func() {
				if _, err := c.nodes[i%3].commit(addOf("p/x", 1), addOf("p/y", -1)); err != nil {
					t.Error(err)
				}
			})
		}
		clients.Wait()
		c.nodes[1].wantAll("600 -600", "p/x", "p/y")
		if first, others := c.nodes[0].accepts.Load(), c.nodes[1].accepts.Load()+c.nodes[2].accepts.Load(); first > 10 || others > 0 {
			t.Errorf("%d rounds of the first replica, and %d of others", first, others)
		}
	})
}

func TestRequestsOfAPartitionRunOnce(t *testing.T) {
	withPartitions(t, func(t *testing.T, c *cluster) {
		at := &kvv1.Attempt{RequestId: []byte("once"), Since: uint64(ago(time.Millisecond)), Again: true}
		for _, n := range []*node{c.nodes[0], c.nodes[0], c.nodes[2], c.nodes[1]} {
			if r, err := n.commitAs(at, addOf("p/x", 5), addOf("p/y", 6)); err != nil || !slices.Equal(r.GetNumbers(), []int64{5, 6}) {
				t.Fatalf("at node %d: %v, %v", n.id, r, err)
			}
			for range caspaxos.MaxRequests {
				n.mustCommit(addOf("p/x", 1))
			}
			if n.id == 3 {
				c.set(down, 1)
			}
		}
		time.Sleep(time.Minute)
		c.nodes[1].mustCommit(addOf("p/x", 1))
		_, err := c.nodes[1].commitAs(at, addOf("p/x", 5), addOf("p/y", 6))
		wantError(t, err, codes.Unavailable, kverror.ReasonOutcomeUnknown)
		c.nodes[1].wantValue("p/y", "6")
	})
}

func TestAProposerThatDoesNotAnswer(t *testing.T) {
	withPartitions(t, func(t *testing.T, c *cluster) {
		c.set(mute, 1)
		c.nodes[2].mustCommit(addOf("p/x", 1))
		c.nodes[2].wantValue("p/x", "1")
		c.set(refusing, 2)
		_, err := c.nodes[2].commit(addOf("p/x", 1))
		wantError(t, err, codes.Unavailable, kverror.ReasonOutcomeUnknown)
	})
}

func TestRowsAreReadFromAMajority(t *testing.T) {
	withPartitions(t, func(t *testing.T, c *cluster) {
		for i, n := range c.nodes {
			n.plant("p/x", rowAt(ago(time.Duration(3-min(i, 1))*time.Second), []string{"old", "new", "new"}[i]))
			n.plant(headOfP, headAt(ago(time.Second), ""))
		}
		c.nodes[0].wantValue("p/x", "new")
	})
}

// Node 1 replies before it stores a row, and node 2, which has missed that, after the prune.
func TestRowsAreReadAfterTheHead(t *testing.T) {
	withPartitions(t, func(t *testing.T, c *cluster) {
		c.set(slowly, 2)
		c.set(down, 3)
		time.AfterFunc(50*time.Millisecond, func() {
			c.nodes[0].plant("p/x", rowAt(ago(2*time.Second), "5"))
			c.nodes[1].plant(headOfP, headAt(ago(time.Second), ""))
		})
		if r := c.nodes[0].mustCommit(addOf("p/x", 1)); r.GetNumbers()[0] != 6 {
			t.Errorf("5 + 1 = %d", r.GetNumbers()[0])
		}
	})
}

// While rows are read, a later round is decided, and repair brings one of its two rows.
func TestRowsOfLaterRoundsAreNotMixedIn(t *testing.T) {
	withPartitions(t, func(t *testing.T, c *cluster) {
		c.set(slowly, 2)
		c.set(down, 3)
		c.nodes[1].plant(headOfP, headAt(ago(time.Second), ""))
		time.AfterFunc(150*time.Millisecond, func() {
			c.nodes[0].plant(headOfP, headAt(ago(0), "new", "p/x", "p/y"))
			c.nodes[1].plant(headOfP, headAt(ago(0), "new", "p/x", "p/y"))
			c.nodes[1].plant("p/x", rowAt(ago(0), "new"))
		})
		c.nodes[0].wantAll("new new", "p/x", "p/y")
	})
}

func TestUndecidedRowsAreSettledBeforeTheyAreRead(t *testing.T) {
	withPartitions(t, func(t *testing.T, c *cluster) {
		c.nodes[0].plant(headOfP, headAt(ago(time.Second), "maybe", "p/x"))
		c.set(down, 3)
		if c.nodes[1].wantValue("p/quiet", ""); c.nodes[0].accepts.Load() > 0 {
			t.Error("the get of another row has needed a round")
		}
		c.nodes[1].wantValue("p/x", "maybe")
		c.set(open, 3)
		c.set(down, 1)
		c.nodes[2].wantValue("p/x", "maybe")
	})
}

func TestOnlyDecidedRowsAreStored(t *testing.T) {
	withPartitions(t, func(t *testing.T, c *cluster) {
		c.set(slowly, 2, 3)
		time.AfterFunc(150*time.Millisecond, func() {
			if c.holders("p/x", "v") > 0 {
				t.Error("the row is stored before a majority has accepted its head")
			}
		})
		c.nodes[0].mustPut("p/x", "v", "")
	})
}

func TestAFlushBelowThePromiseGetsANewBallot(t *testing.T) {
	withPartitions(t, func(t *testing.T, c *cluster) {
		r := c.nodes[0].mustPut("p/x", "v", "")
		promise := hlc.Timestamp(r.GetVersion().GetTimestamp())
		for _, n := range c.nodes {
			if err := n.store.GC.Promise(storage.Place{Namespace: 1, Vnode: r.GetVnode()}, promise); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(time.Second)
		if row := c.nodes[1].own("p/x"); row == nil || row.Version.Time <= promise || c.nodes[1].own(headOfP).Kind != record.Tombstone {
			t.Errorf("the stored row is %+v, and the promise %s", row, promise)
		}
	})
}

func TestAbandonedHeads(t *testing.T) {
	for name, find := range map[string]func(*testing.T, *node){
		"a scan of the namespace": func(t *testing.T, n *node) {
			if keys, _ := n.scanAll(&kvv1.ScanRequest{}); len(keys) != 2 {
				t.Errorf("the scan finds %q", keys)
			}
		},
		"anti-entropy": func(t *testing.T, n *node) {
			ns := n.c.state.Topology.NamespaceByID(1)
			keys, err := n.store.KeysToCleanUp(t.Context(), storage.Place{Namespace: 1, Vnode: n.c.state.Topology.VnodeOf(ns, []byte("p/"))}, hlc.Max, 9)
			if err = errors.Join(err, n.coord.CleanupTxns(t.Context(), ns, keys)); err != nil {
				t.Error(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			withPartitions(t, func(t *testing.T, c *cluster) {
				for _, n := range c.nodes[1:] {
					n.plant(headOfP, headAt(ago(time.Minute), "v", "p/x", "p/y"))
				}
				find(t, c.nodes[2])
				if time.Sleep(time.Second); c.holders("p/y", "v") != 3 || c.nodes[2].own(headOfP).Kind != record.Tombstone {
					t.Error("the head is not flushed and pruned")
				}
			})
		})
	}
}

func TestScansOfAPartition(t *testing.T) {
	test := func(t *testing.T, c *cluster) {
		n, model, rng := c.nodes[1], map[string]bool{}, rand.New(rand.NewPCG(1, 2))
		keyOf := func() string { return fmt.Sprintf("p/%02d", rng.IntN(40)) }
		n.mustPut("p", "outside", "")
		n.mustPut("q/1", "outside", "")
		for i := range 150 {
			key := keyOf()
			c.set([]way{open, down}[i/10%2], 3)
			if model[key] = true; rng.IntN(3) > 0 {
				n.mustPut(key, strings.Repeat("v", 1+rng.IntN(4)/3*400<<10), "")
			} else if _, err := n.coord.Delete(t.Context(), &kvv1.DeleteRequest{Key: []byte(key)}); err == nil {
				delete(model, key)
			}
			time.Sleep(time.Duration(rng.IntN(60)) * time.Millisecond)
			r := &kvv1.ScanRequest{Prefix: []byte("p/"), Reverse: i%2 == 0, Limit: uint64(rng.IntN(2) * rng.IntN(20)), KeysOnly: i%5 == 0, End: []byte("z")}
			if i%3 == 0 {
				r.Start, r.End = []byte(keyOf()), []byte(keyOf())
			}
			want := slices.DeleteFunc(slices.Sorted(maps.Keys(model)), func(k string) bool { return k < string(r.Start) || k >= string(r.End) })
			if r.Reverse {
				slices.Reverse(want)
			}
			if r.Limit > 0 {
				want = want[:min(len(want), int(r.Limit))]
			}
			var got []string
			for first := true; first || len(r.ResumeToken) > 0; first = false {
				page, err := c.nodes[2].coord.Scan(t.Context(), r)
				if err != nil {
					t.Fatal(err)
				}
				for _, rec := range page.GetRecords() {
					got = append(got, string(rec.GetKey()))
				}
				r.ResumeToken = page.GetResumeToken()
			}
			if !slices.Equal(got, want) {
				t.Fatalf("%v: %v, want %v", r, got, want)
			}
		}
		last := &kvv1.ScanRequest{Reverse: true, Limit: 1}
		if _, err := n.coord.Scan(t.Context(), last); err == nil || kverror.AsError(err).Reason != kverror.ReasonOlderSoftware {
			t.Errorf("all partitions in reverse, during an upgrade: %v", err)
		}
		upgraded, _, err := c.state.Apply(&topologyv1.Command{Level: uint32(topology.VersionConditions)})
		if err != nil {
			t.Fatal(err)
		}
		c.state = upgraded
		c.publish()
		page, err := n.coord.Scan(t.Context(), last)
		if err != nil || len(page.GetRecords()) != 1 || string(page.GetRecords()[0].GetKey()) != "q/1" {
			t.Errorf("the last record of all partitions: %v, %v", page, err)
		}
	}
	t.Run("conditional", func(t *testing.T) { withPartitions(t, test) })
	t.Run("ordinary", func(t *testing.T) { run(t, 3, byPrefix, test) })
}

func TestPartitionsWithoutRoom(t *testing.T) {
	test := func(fill func(*cluster), code codes.Code, reason string) func(*testing.T, *cluster) {
		return func(t *testing.T, c *cluster) {
			c.nodes[1].mustPut("p/x", "v", "all")
			c.nodes[1].mustPut("p/y", "v", "all")
			fill(c)
			_, err := c.nodes[1].put("p/z", "v", "")
			wantError(t, err, code, reason)
			if _, err := c.nodes[1].coord.Delete(t.Context(), &kvv1.DeleteRequest{Key: []byte("p/x")}); err != nil {
				t.Fatal(err)
			}
			if time.Sleep(time.Second); c.holders("p/x", "v")+c.holders("p/z", "v") > 0 || c.holders("p/y", "v") != 3 {
				t.Error("want only p/y on the disks")
			}
		}
	}
	atLimit := test(func(c *cluster) { c.fullPartition.Store("p/"); c.nodes[0].mustPut("q/x", "v", "") }, codes.FailedPrecondition, kverror.ReasonPartitionFull)
	t.Run("at the limit", func(t *testing.T) { withPartitions(t, atLimit) })
	t.Run("at the limit, ordinary", func(t *testing.T) { run(t, 3, byPrefix, atLimit) })
	t.Run("full disks", func(t *testing.T) {
		withPartitions(t, test(func(c *cluster) {
			for _, n := range c.nodes {
				n.fill(true)
			}
			c.sayFull(map[uint64]bool{1: true, 2: true, 3: true})
		}, codes.ResourceExhausted, kverror.ReasonDiskFull))
	})
}

func TestCopiesHaveRowsBeforeTheAnswer(t *testing.T) {
	runReporting(t, topology.ReportingBlock, topology.InSync, func(t *testing.T, c *cluster) {
		c.nodes[0].mustCommit(putOf("p/x", "v"), putOf("p/y", "v"))
		if copied := c.nodes[len(c.nodes)-1]; copied.own("p/x") == nil || copied.own("p/y") == nil {
			t.Error("the copy lacks a row")
		}
	}, conditional, byPrefix)
}

// BLPOP on an empty list is such a program.
func TestAProgramThatWritesNothingNeedsNoCopy(t *testing.T) {
	runReporting(t, topology.ReportingBlock, topology.InSync, func(t *testing.T, c *cluster) {
		key := []byte("p/x")
		reply, _, err := c.nodes[0].coord.Run(t.Context(), c.state.Topology.Namespace("default"), [][]byte{key}, key, 1, false)
		if string(reply) != "p/x" {
			t.Errorf("the program replies with %q, %v", reply, err)
		}
	}, conditional, byPrefix)
}

func TestTransactionsOverPartitionsLeaveNothing(t *testing.T) {
	withPartitions(t, func(t *testing.T, c *cluster) {
		c.nodes[1].mustCommit(putOf("p/x", "a"), putOf("q/x", "b"), putOf("alone", "c"))
		c.nodes[2].wantAll("a b c", "p/x", "q/x", "alone")
		if time.Sleep(time.Second); c.nodes[0].own("p/x").CommitRecordBytes() > 0 || c.nodes[0].own("q/x").Locked() {
			t.Error("a commit record or a lock is left")
		}
	})
}

func TestScansFindHeadsThatOpenLater(t *testing.T) {
	withPartitions(t, func(t *testing.T, c *cluster) {
		for i := range 6 {
			c.nodes[0].mustPut(fmt.Sprint(i%2, "/", i), "v", "")
			if keys, _ := c.nodes[1].scanAll(&kvv1.ScanRequest{}); len(keys) != i+1 {
				t.Fatalf("after %d puts, the scan finds %q", i+1, keys)
			}
			time.Sleep(time.Duration(i%3) * time.Second)
		}
	})
}

func TestAnOpenHeadFollowsItsNamespace(t *testing.T) {
	withPartitions(t, func(t *testing.T, c *cluster) {
		c.nodes[0].mustPut("p/x", "v", "")
		renamed := c.state.Topology.Namespace("default").Proto()
		other, _, err := c.state.Topology.NewNamespace("other", topology.NamespaceSettings{})
		if err != nil {
			t.Fatal(err)
		}
		c.apply(&topologyv1.Mutation{Kind: &topologyv1.Mutation_CreateNamespace{CreateNamespace: &topologyv1.CreateNamespace{Namespace: other.Proto()}}})
		swapped := []*topologyv1.Namespace{renamed, c.state.Topology.Namespace("other").Proto()}
		swapped[0].Name, swapped[1].Name = "other", "default"
		c.apply(topology.Convert(swapped, func(ns *topologyv1.Namespace) *topologyv1.Mutation {
			return &topologyv1.Mutation{Kind: &topologyv1.Mutation_UpdateNamespace{UpdateNamespace: &topologyv1.UpdateNamespace{Namespace: ns}}}
		})...)
		c.publish(1, 2)
		_, err = c.nodes[2].put("p/z", "v", "") // it has not heard of the swap
		wantError(t, err, codes.NotFound, "NAMESPACE_NOT_FOUND")
		if _, err := c.nodes[1].coord.Put(t.Context(), &kvv1.PutRequest{Namespace: "other", Key: []byte("p/y")}); err != nil {
			t.Errorf("under the new name: %v", err)
		}
	})
}

// interpret runs a program that is one key, or several with spaces between them.
func interpret(_ context.Context, _ string, program []byte, tx *coordinator.Tx) (caspaxos.Verdict, []byte) {
	program, isLarge := bytes.CutPrefix(program, []byte("large "))
	if isLarge && tx.LargeBytes() == 0 {
		return caspaxos.TooLarge, nil
	}
	if keys := bytes.Fields(program); len(keys) > 1 {
		return putEach(keys, tx)
	}
	return followLinks(program, tx)
}

// putEach is a program that makes each key its own value.
func putEach(keys [][]byte, tx *coordinator.Tx) (caspaxos.Verdict, []byte) {
	for _, key := range keys {
		if tx.Put(key, key, 0, 0, false) != nil {
			break
		}
	}
	return caspaxos.Applied, []byte("ok")
}

// followLinks is a program that takes each value for the next key, and replies with the last one.
func followLinks(key []byte, tx *coordinator.Tx) (caspaxos.Verdict, []byte) {
	for {
		got, _ := tx.Get(key)
		if got.Kind != record.Value {
			return caspaxos.Applied, key
		}
		key = got.Payload
	}
}

func TestUndeclaredRowsOfAStaleProposer(t *testing.T) {
	withPartitions(t, func(t *testing.T, c *cluster) {
		for i := range 40 {
			key, next := fmt.Sprint("p/", i), rowAt(ago(time.Second), fmt.Sprint("p/", i+1))
			c.nodes[1].plant(key, next)
			c.nodes[2].plant(key, next)
			if i%3 < 2 {
				c.nodes[0].plant(key, []record.Record{next, rowAt(ago(time.Minute), "q/stale")}[i%3])
			}
		}
		for _, first := range []string{"p/0", "p/36"} {
			last, _, err := c.nodes[0].coord.Run(t.Context(), c.state.Topology.NamespaceByID(1), [][]byte{[]byte(first)}, []byte(first), 1, true)
			if string(last) != "p/40" {
				t.Errorf("from %s, the links end at %q, %v", first, last, err)
			}
		}
	})
}

// Many rounds roll a large program forward while its request waits. None of them may read the keys of that request again, nor
// the one that answers it.
func TestALargeProgramGetsEachRowFewTimes(t *testing.T) {
	withPartitions(t, func(t *testing.T, c *cluster) {
		keys := make([][]byte, 3*caspaxos.MaxKeys)
		for i := range keys {
			keys[i] = fmt.Append(nil, "p/", i)
		}
		if reply, _, err := c.nodes[0].coord.Run(t.Context(), c.state.Topology.NamespaceByID(1), keys, bytes.Join(keys, []byte(" ")), 1, false); string(reply) != "ok" {
			t.Fatalf("%q, %v", reply, err)
		}
		gets := 0
		for _, n := range c.nodes {
			cached, stored := n.store.Reads()
			gets += int(cached + stored)
		}
		if gets > 2*len(keys) {
			t.Errorf("the replicas have served %d gets for %d keys", gets, len(keys))
		}
		c.nodes[1].wantAll("p/0 p/29999", "p/0", "p/29999")
	})
}
