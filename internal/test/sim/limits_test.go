package sim_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

const (
	sizeLimit     = 40_000
	limitAccounts = 6
)

// limitedLoad uses namespaces with size limits until it is stopped.
type limitedLoad struct {
	t       *testing.T
	c       *client.Client
	stop    atomic.Bool
	running sync.WaitGroup
	// refused and transferred count the transactions of the bank, and evicted the keys that were seen to be gone.
	refused, transferred, evicted atomic.Int64
	// gone has those keys, by namespace. Each is written once.
	gone map[string]map[string]bool
}

func (l *limitedLoad) every(pause time.Duration, do func(ctx context.Context, i int)) {
	l.running.Go(func() {
		for i := 0; !l.stop.Load(); i++ {
			time.Sleep(pause)
			do(context.Background(), i)
		}
	})
}

func limitAccount(i int) []byte { return fmt.Appendf(nil, "account%d{%d}", i, i/2) }

// bank moves money, and adds a receipt with each transfer, so that it fills its namespace. It deletes receipts a while after that.
func (l *limitedLoad) bank(rng *rand.Rand, name string) {
	in, receipts, refusals := client.Namespace("bank"), [][]byte(nil), 0
	l.every(150*time.Millisecond, func(ctx context.Context, i int) {
		pair := rng.Perm(limitAccounts)
		receipt := fmt.Appendf(nil, "receipt%s%d{%d}", name, i, pair[0]/2)
		_, err := l.c.Commit(ctx, []client.Operation{
			{Key: limitAccount(pair[0]), Increment: true, By: -1}, {Key: limitAccount(pair[1]), Increment: true, By: 1}, {Key: receipt, Value: make([]byte, 1000)},
		}, in)
		switch {
		case errors.Is(err, client.ErrNamespaceFull) && !errors.Is(err, client.ErrOutcomeUnknown):
			l.refused.Add(1)
			if _, err := l.c.Get(ctx, receipt, in); err == nil {
				l.t.Errorf("%s was refused, and is stored", receipt)
			}
			refusals++
		case err == nil:
			l.transferred.Add(1)
			if _, err := l.c.Get(ctx, receipt, in); errors.Is(err, client.ErrNotFound) {
				l.t.Errorf("%s is gone from a namespace that does not evict", receipt)
			}
			fallthrough
		default:
			receipts = append(receipts, receipt)
		}
		for ; refusals > 5 && len(receipts) > 0; receipts = receipts[1:] {
			if _, err := l.c.Delete(ctx, receipts[0], in); errors.Is(err, client.ErrNamespaceFull) {
				l.t.Errorf("a delete is refused: %v", err)
			} else if err != nil {
				return
			}
		}
		if len(receipts) == 0 {
			refusals = 0
		}
		_ = l.audit(ctx) // it may fail while nodes do
	})
}

func (l *limitedLoad) audit(ctx context.Context) error {
	var keys [][]byte
	for i := range limitAccounts {
		keys = append(keys, limitAccount(i))
	}
	values, err := l.c.GetAll(ctx, keys, client.Namespace("bank"))
	sum := 0
	for _, v := range values {
		n, _ := strconv.Atoi(string(v.Value))
		sum += n
	}
	if err == nil && sum != 0 {
		l.t.Errorf("the accounts have %d together", sum)
	}
	return err
}

// cache writes new keys, two at a time where there are transactions, and rewrites one key all the time. It reads older ones.
func (l *limitedLoad) cache(rng *rand.Rand, namespace string, transactions bool) {
	in, gone, written := client.Namespace(namespace), l.gone[namespace], []string(nil)
	l.every(100*time.Millisecond, func(ctx context.Context, i int) {
		one, two := fmt.Sprintf("a%d{%d}", i, i%7), fmt.Sprintf("b%d{%d}", i, i%3)
		_, err := l.c.Put(ctx, []byte("hot"), make([]byte, 500), in)
		if transactions && err == nil {
			_, err = l.c.Commit(ctx, []client.Operation{{Key: []byte(one), Value: make([]byte, 200)}, {Key: []byte(two), Value: make([]byte, 200)}}, in)
		} else if err == nil {
			_, err = l.c.Put(ctx, []byte(one), make([]byte, 400), in)
		}
		if errors.Is(err, client.ErrNamespaceFull) {
			l.t.Errorf("%s refuses a write: %v", namespace, err)
		} else if err == nil {
			written = append(written, one)
		}
		for range min(len(written), 3) {
			key := written[len(written)-1-rng.IntN(min(len(written), 200))]
			if _, err := l.c.Get(ctx, []byte(key), in); err == nil && gone[key] {
				l.t.Errorf("%s: %s was evicted, and has returned", namespace, key)
			} else if errors.Is(err, client.ErrNotFound) && !gone[key] {
				gone[key] = true
				l.evicted.Add(1)
			}
		}
	})
}

// disturb kills, cuts off and replaces nodes, and moves slots to a new one.
func disturb(t *testing.T, w *sim.World, rng *rand.Rand) {
	top := agreedTopology(t, w.Control("orch1"))
	var moves []*topologyv1.Move
	for v := range top.Ring {
		if slot := rng.IntN(3); v%2 == 0 {
			moves = append(moves, &topologyv1.Move{Vnode: uint32(v), Slot: uint32(slot), From: top.Ring[v].Slots[slot].Node, To: top.Resolve("node4").Incarnation})
		}
	}
	if _, err := w.Control("orch1").StartOperation(timeout(t, 5*time.Second), &adminv1.StartOperationRequest{Epoch: top.Epoch, Operation: &topologyv1.Operation{Kind: "apply", Title: "test", Moves: moves}}); err != nil {
		t.Error(err)
	}
	for i, n := range rng.Perm(4) {
		name, lasts := fmt.Sprint("node", n+1), time.Duration(2+rng.IntN(6))*time.Second
		if time.Sleep(time.Duration(1+rng.IntN(6)) * time.Second); i%2 == 0 {
			w.Crash(name, sim.Kill)
			time.Sleep(lasts)
			w.Start(name)
		} else {
			w.Isolate(name)
			time.Sleep(lasts)
			w.Reconnect(name)
		}
	}
	time.Sleep(15 * time.Second)
	old := incarnation(t, w, "node3")
	w.Crash("node3", sim.Kill)
	w.Wipe("node3")
	w.Start("node3")
	replaced(t, w, "node3", old, 2*time.Minute)
}

// A bank runs into its size limit again and again, and caches of all kinds evict, while nodes fail and slots move.
func TestLimitsUnderFaults(t *testing.T) {
	first := uint64(number(t, "KVASIR_LIMITS_FIRST", 1))
	for seed := first; seed < first+uint64(number(t, "KVASIR_LIMITS_SEEDS", 2)); seed++ {
		t.Run(fmt.Sprint("seed", seed), func(t *testing.T) {
			world(t, sim.Config{Seed: seed, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) { limitsUnderFaults(t, w, seed) })
		})
	}
}

func limitsUnderFaults(t *testing.T, w *sim.World, seed uint64) {
	w.AddNode("node4", "z1")
	w.Start("node4")
	time.Sleep(3 * time.Second)
	rule := []string{"tag", "key"}[seed%2]
	spaces := []struct{ name, partition string }{{"bank", rule}, {"plain", ""}, {"conditional", "key"}, {"partitioned", "tag"}}
	l := &limitedLoad{t: t, c: w.Client(client.WithTimeout(3 * time.Second)), gone: map[string]map[string]bool{}}
	defer l.c.Close()
	for _, s := range spaces {
		settings := &adminv1.NamespaceSettings{MaxBytes: new(uint64(sizeLimit)), Evict: new(s.name != "bank")}
		if l.gone[s.name] = map[string]bool{}; s.partition != "" {
			settings.Conditional, settings.Partition = new(true), &s.partition
		}
		if _, err := w.Control("orch1").CreateNamespace(timeout(t, 5*time.Second), &adminv1.CreateNamespaceRequest{Name: s.name, Settings: settings}); err != nil {
			t.Fatal(err)
		}
	}
	stream := func(i int) *rand.Rand { return rand.New(rand.NewPCG(seed, uint64(i))) }
	for i, s := range spaces[1:] {
		l.bank(stream(i), s.name)
		l.cache(stream(10+i), s.name, s.partition != "")
	}
	func() {
		defer l.running.Wait()
		defer l.stop.Store(true)
		time.Sleep(12 * time.Second)
		disturb(t, w, stream(100))
		time.Sleep(5 * time.Second)
	}()
	time.Sleep(2 * time.Minute) // hints and repair would bring back what they can
	if err := l.audit(t.Context()); err != nil || l.refused.Load() == 0 || l.transferred.Load() < 2*sizeLimit/1000 || l.evicted.Load() < 100 {
		t.Errorf("%d transfers were made and %d refused, and %d keys seen to be evicted; the last audit: %v", l.transferred.Load(), l.refused.Load(), l.evicted.Load(), err)
	}
	counted, err := adminv1.NewUsageServiceClient(w.Conn("node1")).GetNamespaceUse(timeout(t, time.Second), &adminv1.GetNamespaceUseRequest{})
	if err != nil {
		t.Fatal(err)
	}
	top := agreedTopology(t, w.Control("orch1"))
	for _, s := range spaces {
		size, keys := uint64(0), []string(nil)
		for r, err := range l.c.Scan(t.Context(), client.Range{}, client.Namespace(s.name), client.R("all")) {
			if err != nil || l.gone[s.name][string(r.Key)] {
				t.Fatalf("%s: %s has returned, or cannot be read: %v", s.name, r.Key, err)
			}
			size, keys = size+uint64(len(r.Key)+len(r.Value)), append(keys, string(r.Key))
		}
		if s.name != "bank" && (size > sizeLimit || size < sizeLimit/2 || !strings.Contains(fmt.Sprint(keys), "hot")) {
			t.Errorf("%s has %d bytes at a limit of %d, or lacks its newest key: %v", s.name, size, sizeLimit, keys)
		}
		for _, u := range counted.GetNamespaces() {
			if u.GetNamespaceId() == top.Namespace(s.name).ID && u.GetSizeBytes() != size {
				t.Errorf("%s has %d bytes, and the nodes count %d", s.name, size, u.GetSizeBytes())
			}
		}
	}
}
