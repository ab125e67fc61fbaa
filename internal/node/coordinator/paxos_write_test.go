package coordinator_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/coordinator"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

func (w waiting) Increment(ctx context.Context, r *kvv1.IncrementRequest) (*kvv1.IncrementResponse, error) {
	return wait(ctx, coordinator.Limits{}, r, w.Coordinator.Increment)
}

func (w waiting) Append(ctx context.Context, r *kvv1.AppendRequest) (*kvv1.AppendResponse, error) {
	return wait(ctx, coordinator.Limits{}, r, w.Coordinator.Append)
}

// conditional makes the default namespace a conditional one.
func conditional(s *topology.NamespaceSettings) { s.Conditional = ptr(true) }

var (
	ifAbsent  = &kvv1.Condition{When: &kvv1.Condition_Absent{Absent: true}}
	ifPresent = &kvv1.Condition{When: &kvv1.Condition_Present{Present: true}}
)

func ifVersion(v *kvv1.Version) *kvv1.Condition {
	return &kvv1.Condition{When: &kvv1.Condition_Version{Version: v}}
}

func (n *node) putIf(key, value string, when *kvv1.Condition) (*kvv1.Receipt, error) {
	r, err := n.coord.Put(context.Background(), &kvv1.PutRequest{Key: []byte(key), Value: []byte(value), Condition: when})
	return r.GetReceipt(), err
}

func TestConditions(t *testing.T) {
	run(t, 3, conditional, func(t *testing.T, c *cluster) {
		a, b := c.nodes[0], c.nodes[1]
		a.wantValue("k", "")
		first, err := a.putIf("k", "one", ifAbsent)
		if err != nil {
			t.Fatal(err)
		}
		_, err = b.putIf("k", "two", ifAbsent)
		e := wantError(t, err, codes.FailedPrecondition, kverror.ReasonConditionFailed)
		if string(e.Present.GetValue()) != "one" || e.Present.GetTimestamp() != first.GetVersion().GetTimestamp() {
			t.Fatalf("the error has %v, want the present record", e.Present)
		}
		second, err := b.putIf("k", "two", ifVersion(first.GetVersion()))
		if err != nil {
			t.Fatal(err)
		}
		_, err = a.putIf("k", "three", ifVersion(first.GetVersion()))
		wantError(t, err, codes.FailedPrecondition, kverror.ReasonConditionFailed)
		if r := a.wantValue("k", "two"); r.GetVersion().GetTimestamp() != second.GetVersion().GetTimestamp() {
			t.Fatalf("get tells version %v, the put told %v", r.GetVersion(), second.GetVersion())
		}
		if _, err := a.coord.Delete(context.Background(), &kvv1.DeleteRequest{Key: []byte("k"), Condition: ifVersion(second.GetVersion())}); err != nil {
			t.Fatal(err)
		}
		b.wantValue("k", "")
		_, err = a.putIf("k", "four", ifPresent)
		wantError(t, err, codes.FailedPrecondition, kverror.ReasonConditionFailed)
		for _, when := range []*kvv1.Condition{
			{},
			{When: &kvv1.Condition_Absent{}}, // absent=false
			{When: &kvv1.Condition_Present{}},
			{When: &kvv1.Condition_Version{}},
			{When: &kvv1.Condition_Unchanged{}},
		} {
			_, err = a.putIf("k", "four", when)
			wantError(t, err, codes.InvalidArgument, kverror.ReasonBadRequest)
		}
		a.wantValue("k", "")
	})
}

// A put can leave the expiry as it is, and depend on it. Elsewhere nothing could do that in one step.
func TestPutsThatKeepTheExpiry(t *testing.T) {
	put := func(n *node, value string, ttl uint64, when *kvv1.Condition) (*kvv1.Receipt, error) {
		r, err := n.coord.Put(context.Background(), &kvv1.PutRequest{Key: []byte("k"), Value: []byte(value), TtlMs: ttl, Condition: when})
		return r.GetReceipt(), err
	}
	run(t, 3, conditional, func(t *testing.T, c *cluster) {
		n := c.nodes[0]
		get := func() *kvv1.GetResponse {
			t.Helper()
			r, err := n.coord.Get(context.Background(), &kvv1.GetRequest{Key: []byte("k")})
			if err != nil {
				t.Fatal(err)
			}
			return r
		}
		if _, err := put(n, "one", 60_000, nil); err != nil {
			t.Fatal(err)
		}
		before := get()
		time.Sleep(time.Second)
		second, err := put(n, "two", record.KeepsExpiry, nil)
		if after := get(); err != nil || string(after.GetValue()) != "two" || after.GetExpiresAtMs() != before.GetExpiresAtMs() || before.GetExpiresAtMs() == 0 {
			t.Fatalf("%v, and the value %s expires at %d, want two at %d", err, after.GetValue(), after.GetExpiresAtMs(), before.GetExpiresAtMs())
		}
		same := &kvv1.Condition{When: &kvv1.Condition_Unchanged{Unchanged: &kvv1.Unchanged{Version: second.GetVersion(), ExpiresAtMs: before.GetExpiresAtMs()}}}
		if _, err := n.coord.SetTTL(context.Background(), &kvv1.SetTTLRequest{Key: []byte("k"), TtlMs: 90_000}); err != nil {
			t.Fatal(err)
		}
		_, err = put(n, "three", 0, same)
		wantError(t, err, codes.FailedPrecondition, kverror.ReasonConditionFailed)
		same.GetUnchanged().ExpiresAtMs = get().GetExpiresAtMs()
		b, err := n.coord.Batch(context.Background(), &kvv1.BatchRequest{Operations: []*kvv1.BatchOperation{
			{Key: []byte("k"), Value: []byte("three"), TtlMs: record.KeepsExpiry, Condition: same},
		}})
		if after := get(); err != nil || b.GetResults()[0].GetError() != nil || string(after.GetValue()) != "three" || after.GetExpiresAtMs() != same.GetUnchanged().GetExpiresAtMs() {
			t.Fatalf("batch: %v, %v; the value %s expires at %d", b, err, after.GetValue(), after.GetExpiresAtMs())
		}
	})
	run(t, 3, nil, func(t *testing.T, c *cluster) {
		_, err := put(c.nodes[0], "one", record.KeepsExpiry, nil)
		wantError(t, err, codes.InvalidArgument, kverror.ReasonBadRequest)
	})
}

func TestConditionsNeedAConditionalNamespace(t *testing.T) {
	run(t, 3, nil, func(t *testing.T, c *cluster) {
		_, err := c.nodes[0].putIf("k", "one", ifAbsent)
		e := wantError(t, err, codes.FailedPrecondition, kverror.ReasonNotConditional)
		if !strings.Contains(e.Message, "kvctl namespace set default --redis") {
			t.Errorf("%q does not name the command", e.Message)
		}
		_, err = c.nodes[0].coord.Increment(context.Background(), &kvv1.IncrementRequest{Key: []byte("k"), By: 1})
		wantError(t, err, codes.FailedPrecondition, kverror.ReasonNotConditional)
		_, err = c.nodes[0].coord.Batch(context.Background(), &kvv1.BatchRequest{Operations: []*kvv1.BatchOperation{{Key: []byte("k"), Condition: ifAbsent}}})
		wantError(t, err, codes.FailedPrecondition, kverror.ReasonNotConditional)
		// A repeated put would be written again, and could replace what others have written since.
		once := &kvv1.Attempt{RequestId: []byte("once"), Since: uint64(hlc.At(time.Now().UnixMilli()))}
		_, err = c.nodes[0].coord.Put(context.Background(), &kvv1.PutRequest{Key: []byte("k"), Attempt: once})
		wantError(t, err, codes.FailedPrecondition, kverror.ReasonNotConditional)
		_, err = c.nodes[0].coord.Batch(context.Background(), &kvv1.BatchRequest{Operations: []*kvv1.BatchOperation{{Key: []byte("k"), Attempt: once}}})
		wantError(t, err, codes.FailedPrecondition, kverror.ReasonNotConditional)
		c.nodes[0].wantValue("k", "")
		// The client knows an older topology, in which the namespace may have been conditional.
		if _, err = c.nodes[0].coord.Put(context.Background(), &kvv1.PutRequest{Key: []byte("k"), Attempt: once, Epoch: 1}); err != nil {
			t.Error(err)
		}
	})
}

func TestIdentifierForANamespaceThatTheNodeHasNotHeardOf(t *testing.T) {
	run(t, 3, nil, func(t *testing.T, c *cluster) {
		ns, _, err := c.state.Topology.NewNamespace("new", topology.NamespaceSettings{})
		if err != nil {
			t.Fatal(err)
		}
		c.apply(&topologyv1.Mutation{Kind: &topologyv1.Mutation_CreateNamespace{CreateNamespace: &topologyv1.CreateNamespace{Namespace: ns.Proto()}}})
		once := &kvv1.Attempt{RequestId: []byte("once"), Since: uint64(hlc.At(time.Now().UnixMilli()))}
		_, err = c.nodes[0].coord.Put(context.Background(), &kvv1.PutRequest{Namespace: "new", Key: []byte("k"), Attempt: once})
		wantError(t, err, codes.FailedPrecondition, kverror.ReasonNotConditional)
	})
}

func TestNumbersAndAppends(t *testing.T) {
	run(t, 3, conditional, func(t *testing.T, c *cluster) {
		a := c.nodes[0]
		add := func(key string, by int64) (int64, error) {
			r, err := a.coord.Increment(context.Background(), &kvv1.IncrementRequest{Key: []byte(key), By: by})
			return r.GetValue(), err
		}
		for _, step := range []struct{ by, want int64 }{{5, 5}, {-7, -2}, {1<<63 - 1, 1<<63 - 3}} {
			if got, err := add("n", step.by); got != step.want || err != nil {
				t.Fatalf("add %d = %d, %v, want %d", step.by, got, err, step.want)
			}
		}
		_, err := add("n", 3)
		wantError(t, err, codes.FailedPrecondition, kverror.ReasonNumberOverflow)
		a.wantValue("n", "9223372036854775805")
		a.mustPut("text", "12 apples", "")
		_, err = add("text", 1)
		wantError(t, err, codes.FailedPrecondition, kverror.ReasonNotANumber)
		for i, want := range []uint64{3, 6} {
			r, err := c.nodes[i].coord.Append(context.Background(), &kvv1.AppendRequest{Key: []byte("log"), Suffix: []byte("ab,")})
			if r.GetSize() != want || err != nil {
				t.Fatalf("append = %v, %v, want size %d", r, err, want)
			}
		}
		a.wantValue("log", "ab,ab,")
	})
}

// TestExpiryInRounds: an expired value counts as absent, and a new TTL keeps the version, which is the token of a lock.
func TestExpiryInRounds(t *testing.T) {
	run(t, 3, conditional, func(t *testing.T, c *cluster) {
		a, b := c.nodes[0], c.nodes[1]
		lock := func(n *node, who string) (*kvv1.Receipt, error) {
			r, err := n.coord.Put(context.Background(), &kvv1.PutRequest{Key: []byte("lock"), Value: []byte(who), TtlMs: 1000, Condition: ifAbsent})
			return r.GetReceipt(), err
		}
		held, err := lock(a, "a")
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(800 * time.Millisecond)
		renewed, err := a.coord.SetTTL(context.Background(), &kvv1.SetTTLRequest{Key: []byte("lock"), TtlMs: 1000, Condition: ifVersion(held.GetVersion())})
		if err != nil || renewed.GetReceipt().GetVersion().GetTimestamp() != held.GetVersion().GetTimestamp() {
			t.Fatalf("renewed: %v, %v, want version %v", renewed, err, held.GetVersion())
		}
		time.Sleep(800 * time.Millisecond)
		_, err = lock(b, "b")
		wantError(t, err, codes.FailedPrecondition, kverror.ReasonConditionFailed)
		time.Sleep(300 * time.Millisecond)
		b.wantValue("lock", "")
		next, err := lock(b, "b")
		if err != nil {
			t.Fatal(err)
		}
		if next.GetVersion().GetTimestamp() <= held.GetVersion().GetTimestamp() {
			t.Errorf("the token %v is not above the former one, %v", next.GetVersion(), held.GetVersion())
		}
		_, err = a.coord.SetTTL(context.Background(), &kvv1.SetTTLRequest{Key: []byte("lock"), TtlMs: 1000, Condition: ifVersion(held.GetVersion())})
		wantError(t, err, codes.FailedPrecondition, kverror.ReasonConditionFailed)
		_, err = a.coord.SetTTL(context.Background(), &kvv1.SetTTLRequest{Key: []byte("nothing"), TtlMs: 1000})
		wantError(t, err, codes.NotFound, kverror.ReasonKeyNotFound)
	})
}

// TestRepeatedRequests: a repeated request tells what became of the first attempt.
func TestRepeatedRequests(t *testing.T) {
	run(t, 3, conditional, func(t *testing.T, c *cluster) {
		since := uint64(hlc.At(time.Now().UnixMilli()))
		add := func(n *node, id string, by int64, again bool) (int64, error) {
			r, err := n.coord.Increment(context.Background(), &kvv1.IncrementRequest{
				Key: []byte("n"), By: by, Attempt: &kvv1.Attempt{RequestId: []byte(id), Since: since, Again: again},
			})
			return r.GetValue(), err
		}
		for i, n := range c.nodes {
			if got, err := add(n, "first", 5, i > 0); got != 5 || err != nil {
				t.Fatalf("attempt %d = %d, %v, want 5", i+1, got, err)
			}
		}
		if got, err := add(c.nodes[1], "second", 5, false); got != 10 || err != nil {
			t.Fatalf("another request = %d, %v, want 10", got, err)
		}
		_, err := add(c.nodes[2], "second", 6, true)
		wantError(t, err, codes.FailedPrecondition, kverror.ReasonRequestReused)
		// A put that keeps the expiry asks for something else than one with the default time to live.
		put := func(ttl uint64) error {
			_, err := c.nodes[0].coord.Put(context.Background(), &kvv1.PutRequest{
				Key: []byte("ttl"), TtlMs: ttl, Attempt: &kvv1.Attempt{RequestId: []byte("put"), Since: since, Again: true},
			})
			return err
		}
		if err := errors.Join(put(record.KeepsExpiry), put(record.KeepsExpiry)); err != nil {
			t.Fatal(err)
		}
		wantError(t, put(0), codes.FailedPrecondition, kverror.ReasonRequestReused)
		// The first one is forgotten after 30 s, with the next write.
		time.Sleep(31 * time.Second)
		for range 2 {
			if _, err := c.nodes[0].coord.Increment(context.Background(), &kvv1.IncrementRequest{Key: []byte("n"), By: 1}); err != nil {
				t.Fatal(err)
			}
		}
		_, err = add(c.nodes[0], "first", 5, true)
		if e := wantError(t, err, codes.Unavailable, kverror.ReasonOutcomeUnknown); e.Details["final"] != "true" {
			t.Errorf("details are %v, want final", e.Details)
		}
		_, err = add(c.nodes[0], "third", 5, false)
		if e := wantError(t, err, codes.Aborted, kverror.ReasonRequestForgotten); e.Details["now"] == "" {
			t.Errorf("details are %v, want the present time", e.Details)
		}
		c.nodes[0].wantValue("n", "12")
	})
}

// Requests of new clients, which know no timestamp yet, have to begin again if the key has forgotten requests. Their
// outcome is known, also if others are applied in the same round.
func TestForgottenRequestsInOneRound(t *testing.T) {
	run(t, 3, conditional, func(t *testing.T, c *cluster) {
		add := func(at *kvv1.Attempt) error {
			_, err := c.nodes[0].coord.Increment(context.Background(), &kvv1.IncrementRequest{Key: []byte("n"), By: 1, Attempt: at})
			return err
		}
		for range 2 {
			if err := add(&kvv1.Attempt{RequestId: []byte("old"), Since: uint64(hlc.At(time.Now().UnixMilli()))}); err != nil {
				t.Fatal(err)
			}
			time.Sleep(31 * time.Second)
			if err := add(nil); err != nil {
				t.Fatal(err)
			}
		}
		var wg sync.WaitGroup
		for i := range 20 {
			wg.Go(func() {
				if i%2 == 0 {
					if err := add(nil); err != nil {
						t.Error(err)
					}
					return
				}
				err := add(&kvv1.Attempt{RequestId: fmt.Append(nil, i), Since: 1})
				if e := kverror.AsError(err); err == nil || e.Reason != kverror.ReasonRequestForgotten {
					t.Errorf("request %d: %v, want that it begins again", i, err)
				}
			})
		}
		wg.Wait()
		c.nodes[1].wantValue("n", "14")
	})
}

// More requests can wait for a key than the key remembers. None of them is too old for that. One that is sent twice counts
// once, although the answer to the other copy may be forgotten by then.
func TestLongLines(t *testing.T) {
	run(t, 3, conditional, func(t *testing.T, c *cluster) {
		const requests = 1000
		c.set(slowly, 2, 3) // all requests wait before the first round ends
		since := uint64(hlc.At(time.Now().UnixMilli()))
		var wg sync.WaitGroup
		for i := range requests {
			for _, again := range []bool{false, true}[:1+i%2] {
				wg.Go(func() {
					_, err := c.nodes[0].coord.Increment(context.Background(), &kvv1.IncrementRequest{
						Key: []byte("n"), By: 1, Attempt: &kvv1.Attempt{RequestId: fmt.Append(nil, i), Since: since, Again: again},
					})
					if twice := i%2 == 1; err != nil && !twice {
						t.Errorf("request %d: %v", i, err)
					}
				})
			}
		}
		wg.Wait()
		c.nodes[1].wantValue("n", strconv.Itoa(requests))
	})
}

func TestBatchInRounds(t *testing.T) {
	run(t, 3, conditional, func(t *testing.T, c *cluster) {
		c.nodes[0].mustPut("k1", "old", "")
		var ops []*kvv1.BatchOperation
		for i := range 300 {
			ops = append(ops, &kvv1.BatchOperation{Key: fmt.Append(nil, "k", i), Value: []byte("new"), Condition: ifAbsent})
		}
		r, err := c.nodes[1].coord.Batch(context.Background(), &kvv1.BatchRequest{Operations: ops})
		if err != nil {
			t.Fatal(err)
		}
		for i, res := range r.GetResults() {
			if reason := res.GetError().GetReason(); (i == 1) != (reason == kverror.ReasonConditionFailed) || i != 1 && reason != "" {
				t.Fatalf("result %d: %v", i, res)
			}
		}
		c.nodes[2].wantValue("k1", "old")
		c.nodes[2].wantValue("k299", "new")
		s, err := c.nodes[0].coord.Scan(context.Background(), &kvv1.ScanRequest{Prefix: []byte("k2")})
		if err != nil || len(s.GetRecords()) != 111 {
			t.Fatalf("scan = %d records, %v, want 111", len(s.GetRecords()), err)
		}
	})
}

// TestRoundsUnderFaults appends the names of writes to a few keys while paths between nodes fail. Every answer must tell
// a beginning of the history, no write may be there twice, and none that was refused.
func TestRoundsUnderFaults(t *testing.T) {
	slow.Test(t)
	for seed := range uint64(8) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			run(t, 3+2*int(seed%2), conditional, func(t *testing.T, c *cluster) { roundsUnderFaults(t, c, seed) })
		})
	}
}

func roundsUnderFaults(t *testing.T, c *cluster, seed uint64) {
	const keys, clients, writes = 2, 6, 40
	var mu sync.Mutex
	longest, done := map[string]string{}, map[string][]string{}
	refused := map[string]bool{}
	told := func(key, began, value string) {
		mu.Lock()
		defer mu.Unlock()
		if !strings.HasPrefix(value, began) {
			t.Errorf("%s: an answer is %q, after another one was %q", key, value, began)
		}
		if l := longest[key]; !strings.HasPrefix(l, value) && !strings.HasPrefix(value, l) {
			t.Errorf("%s: answers are %q and %q", key, l, value)
		} else if len(value) > len(l) {
			longest[key] = value
		}
	}
	var wg sync.WaitGroup
	for i := range clients {
		rng := rand.New(rand.NewPCG(seed, uint64(i)))
		wg.Go(func() {
			for w := range writes {
				key, name := fmt.Sprint("key", rng.IntN(keys)), fmt.Sprintf("%d.%d,", i, w)
				mu.Lock()
				began := longest[key]
				mu.Unlock()
				time.Sleep(time.Duration(rng.IntN(50)) * time.Millisecond)
				n := c.nodes[rng.IntN(len(c.nodes))]
				ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
				if rng.IntN(3) == 0 {
					if r, err := n.coord.Get(ctx, &kvv1.GetRequest{Key: []byte(key)}); err == nil {
						told(key, began, string(r.GetValue()))
					}
					cancel()
					continue
				}
				attempt := &kvv1.Attempt{RequestId: []byte(name), Since: uint64(hlc.At(time.Now().UnixMilli() - 10))}
				for try := range 4 {
					attempt.Again = try > 0
					_, err := n.coord.Append(ctx, &kvv1.AppendRequest{Key: []byte(key), Suffix: []byte(name), Attempt: attempt})
					var e *kverror.Error
					mu.Lock()
					if err == nil {
						done[key] = append(done[key], name)
					} else if errors.As(err, &e) && e.NothingDone() && try == 0 {
						refused[name] = true
					}
					mu.Unlock()
					if err == nil || !errors.As(err, &e) || e.Reason != kverror.ReasonOutcomeUnknown {
						break
					}
					n = c.nodes[rng.IntN(len(c.nodes))]
				}
				cancel()
			}
		})
	}
	ended := make(chan struct{})
	go func() { wg.Wait(); close(ended) }()
	rng := rand.New(rand.NewPCG(seed, 99))
	for running := true; running; {
		w := []way{open, down, hanging, mute, slowly, refusing, stalled}[rng.IntN(7)]
		id := uint64(1 + rng.IntN(len(c.nodes)))
		c.set(w, id)
		select {
		case <-ended:
			running = false
		case <-time.After(time.Duration(rng.IntN(400)) * time.Millisecond):
		}
		if rng.IntN(3) > 0 {
			c.set(open, id)
		}
	}
	for i := range c.nodes {
		c.set(open, uint64(i+1))
	}
	time.Sleep(3 * time.Second)
	for i := range keys {
		key := fmt.Sprint("key", i)
		r, err := c.nodes[rng.IntN(len(c.nodes))].get(key, nil)
		if err != nil {
			t.Fatal(err)
		}
		final := string(r.GetValue())
		told(key, longest[key], final)
		names := strings.SplitAfter(final, ",")
		for _, name := range done[key] {
			if n := strings.Count(","+final, ","+name); n != 1 {
				t.Errorf("%s has the acknowledged write %s %d times: %s", key, name, n, final)
			}
		}
		slices.Sort(names)
		if all := len(names); len(slices.Compact(names)) != all {
			t.Errorf("%s has a write twice: %s", key, final)
		}
		for _, name := range names {
			if refused[name] {
				t.Errorf("%s has %s, which was refused", key, name)
			}
		}
		if len(done[key]) < 10 {
			t.Errorf("only %d writes of %s succeeded", len(done[key]), key)
		}
	}
}

// TestOneKeyManyWriters: writers at all nodes count to the right number, and none of them starves.
func TestOneKeyManyWriters(t *testing.T) {
	run(t, 3, conditional, func(t *testing.T, c *cluster) {
		c.set(near, 1, 2, 3)
		var wg sync.WaitGroup
		for i := range 24 {
			wg.Go(func() {
				for range 40 {
					if _, err := c.nodes[i%3].coord.Increment(context.Background(), &kvv1.IncrementRequest{Key: []byte("n"), By: 1}); err != nil {
						t.Error(err)
					}
				}
			})
		}
		wg.Wait()
		c.nodes[0].wantValue("n", strconv.Itoa(24*40))
	})
}

// quarantine has a node lose records of the key's vnode, as if their bytes on the disk were damaged.
func (n *node) quarantine(key string) {
	n.c.t.Helper()
	place := storage.Place{Namespace: 1, Vnode: n.c.state.Topology.VnodeOf(nil, []byte(key))}
	filler := record.Record{Version: record.Version{Time: 1, Incarnation: 1}, Kind: record.Value, Payload: make([]byte, 20<<10)}
	for i := 0; !n.store.Quarantines.Covers(place); i++ { // once the records are in a table
		if i == 200 {
			n.c.t.Fatal("no table has records of the vnode")
		}
		n.plant(fmt.Sprint("filler", i), filler)
		_, err := n.store.BitRot.Scrub(n.c.t.Context(), func(context.Context, int) error { return nil }, func(storage.Place, []byte) error { return errors.New("lost") })
		if err != nil {
			n.c.t.Fatal(err)
		}
	}
}

// The proposer's own replica has the record in its cache, and refuses to read it. The other two are a majority.
func TestAProposerInQuarantine(t *testing.T) {
	run(t, 3, conditional, func(t *testing.T, c *cluster) {
		c.place(1, 2, 3)
		c.publish()
		const key = "p/k"
		proposer := c.nodes[0]
		proposer.quarantine(key)
		for i := range 3 {
			time.Sleep(time.Minute) // so that the round is not chained
			proposer.mustPut(key, fmt.Sprint(i), "")
		}
		proposer.wantValue(key, "2")
	})
}

// A replica that has lost records does not evaluate conditions. Its vnode is refused once no majority of the others is left.
func TestConditionsInQuarantine(t *testing.T) {
	run(t, 3, conditional, func(t *testing.T, c *cluster) {
		a := c.nodes[0]
		const key = "k"
		if _, err := a.putIf(key, "one", ifAbsent); err != nil {
			t.Fatal(err)
		}
		c.nodes[1].quarantine(key)
		_, err := a.putIf(key, "two", ifAbsent)
		wantError(t, err, codes.FailedPrecondition, kverror.ReasonConditionFailed)
		a.wantValue(key, "one")
		c.nodes[2].quarantine(key)
		began := time.Now()
		for _, when := range []*kvv1.Condition{ifAbsent, ifPresent, nil} {
			_, err = a.putIf(key, "two", when)
			e := wantError(t, err, codes.Unavailable, kverror.ReasonNotEnoughReplicas)
			if !strings.Contains(e.Message, "bit rot") {
				t.Errorf("the error does not tell the cause: %s", e)
			}
		}
		if _, err := a.get(key, nil); err == nil || !strings.Contains(err.Error(), "bit rot") {
			t.Errorf("get: %v", err)
		}
		if took := time.Since(began); took > time.Second {
			t.Errorf("refused after %s", took)
		}
		if rec := a.own(key); string(rec.Payload) != "one" {
			t.Errorf("a refused put has written %q", rec.Payload)
		}
	})
}

// A get that cannot bring the replicas to the same record has failed. It must not say that a write may have taken effect.
func TestGetOfWhatCannotBeSettled(t *testing.T) {
	run(t, 3, conditional, func(t *testing.T, c *cluster) {
		v := record.Version{Time: hlc.At(time.Now().UnixMilli()), Incarnation: 1}
		c.nodes[0].plant("k", record.Record{Version: v, Kind: record.Value, Payload: []byte("v"), Ledger: &record.Ledger{Written: v}})
		c.set(down, 3)
		c.nodes[1].fill(true)
		_, err := c.nodes[0].get("k", nil)
		wantError(t, err, codes.Unavailable, kverror.ReasonReadFailed)
		c.nodes[1].fill(false)
		c.nodes[0].wantValue("k", "v")
	})
}
