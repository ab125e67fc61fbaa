package handoff

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// When a namespace changes, the sources of a slot include one that has every acknowledged write, and one that
// has every record that a read returned, which may be on only N−R+1 slots.
func TestSourcesMeetWhatWasReadAndWritten(t *testing.T) {
	spec := func(n int) quorum.Spec {
		s, err := quorum.Parse(string(rune('0' + n)))
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	f := &Filler{}
	for n := 1; n <= 5; n++ {
		for w := 1; w <= n; w++ {
			for r := n - w + 1; r <= n; r++ {
				for least := 1; least <= w; least++ {
					for _, change := range []topology.NChange{topology.Widening, topology.Narrowing, topology.Leveling} {
						ns := &topology.Namespace{ID: 1, N: n, W: spec(w), R: spec(r), LeastWriteAcks: least, Change: change}
						keep := change != topology.Widening
						have := f.sourcesWanted(job{assignment: assignment{Namespace: 1, Keep: keep}}, ns)
						if keep {
							have++ // its own copy
						}
						written := w
						if change == topology.Leveling {
							written = least
						}
						if have+written <= n || have+n-r+1 <= n || have > n {
							t.Errorf("N=%d W=%d (least %d) R=%d, change %d: %d slots", n, w, least, r, change, have)
						}
					}
				}
			}
		}
	}
}

// unfit are peers of which one was given up, is back, and refuses reads.
type unfit struct{ node uint64 }

func (unfit) Alive(uint64) bool { return true }

func (u unfit) Go(node uint64, call *replicav1.Call, _ time.Time, done func(*replicav1.Reply, error)) error {
	switch {
	case call.GetCollect() != nil && !call.GetCollect().GetOmitDead():
		go done(nil, errors.New("the vnode is too large to be read in time"))
	case call.GetCollect() != nil:
		go done(&replicav1.Reply{Result: &replicav1.Reply_Collect{Collect: &replicav1.CollectResult{}}}, nil)
	case node == u.node:
		go done(nil, errors.New("records of the vnode may be lacking here"))
	default:
		go done(&replicav1.Reply{Result: &replicav1.Reply_Scan{Scan: &replicav1.ScanResult{}}}, nil)
	}
	return nil
}

// fillingOf begins to fill node 4 with what a topology assigns to it.
func fillingOf(t *testing.T, top *topology.Topology, peers replica.Peers, prepare func(*Filler)) (a *Assignments, fence *replica.Fence) {
	t.Helper()
	store, err := storage.Open(storage.Config{FS: vfs.NewMem(), Dir: "d", Logger: slog.New(slog.DiscardHandler), Fatal: func(err error) { t.Error(err) }})
	if err != nil {
		t.Fatal(err)
	}
	if a, err = LoadAssignments(store); err == nil {
		err = a.Prepare(4, top)
	}
	if err != nil {
		t.Fatal(err)
	}
	fence = replica.NewFence(top)
	f := NewFiller(FillerConfig{
		Self: 4, Store: store, Assignments: a, Fence: fence, Peers: peers, Logger: slog.New(slog.DiscardHandler), Metrics: prometheus.NewRegistry(),
		Applied: func(context.Context, uint64) (uint64, error) { return 99, nil }, Changed: func() <-chan struct{} { return nil },
		ObserveTimestamp: func(hlc.Timestamp) error { return nil }, Now: func() hlc.Timestamp { return hlc.Max / 2 }, Interval: 5 * time.Millisecond,
	})
	prepare(f)
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- f.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := errors.Join(<-ended, store.Close()); err != nil {
			t.Error(err)
		}
	})
	return a, fence
}

// soon fails unless something is so within 20 s.
func soon(t *testing.T, what string, is func() bool) {
	t.Helper()
	for began := time.Now(); !is(); time.Sleep(2 * time.Millisecond) {
		if time.Since(began) > 20*time.Second {
			t.Fatalf("not %s", what)
		}
	}
}

// If the old node of a slot was given up and refuses reads when it is back, the other replicas are enough.
func TestFilledWithoutAnUnfitOldNode(t *testing.T) {
	a, _ := fillingOf(t, assignedIn(t, 10, 10), unfit{3}, func(f *Filler) { f.mu.applied[3] = 99 }) // it is known to be back
	soon(t, "filled", func() bool { return !slices.ContainsFunc(a.Fillings(), func(p Filling) bool { return !p.Complete }) })
}

// silent are peers that return their promises, but never their records.
type silent struct{}

func (silent) Alive(uint64) bool { return true }

func (silent) Go(node uint64, call *replicav1.Call, at time.Time, done func(*replicav1.Reply, error)) error {
	if call.GetCollect() == nil {
		return nil
	}
	return unfit{}.Go(node, call, at, done)
}

// A vnode accepts writes as soon as it can, however long other vnodes take to be filled.
func TestOpenedWhileOthersAreFilled(t *testing.T) {
	both := assignedIn(t, 12, 10)
	pb := assignedIn(t, 10, 10).Proto()
	pb.Ring[1].Slots[2] = &topologyv1.Slot{Node: 3, Phase: topologyv1.Phase_PHASE_STABLE}
	first, err := topology.FromProto(pb)
	if err != nil {
		t.Fatal(err)
	}
	a, fence := fillingOf(t, first, silent{}, func(*Filler) {})
	soon(t, "open at first", func() bool { return a.Open(1, 0, 10) })
	time.Sleep(50 * time.Millisecond) // it is being filled
	if err := a.Prepare(4, both); err != nil {
		t.Fatal(err)
	}
	fence.Advance(both)
	soon(t, "open while the first is filled", func() bool { return a.Open(1, 1, 10) })
}

// promised are peers that have promised something, and hold nothing.
type promised struct{ clock hlc.Timestamp }

func (promised) Alive(uint64) bool { return true }

func (p promised) Go(node uint64, call *replicav1.Call, at time.Time, done func(*replicav1.Reply, error)) error {
	if call.GetCollect() != nil {
		go done(&replicav1.Reply{Result: &replicav1.Reply_Collect{Collect: &replicav1.CollectResult{Clock: uint64(p.clock)}}}, nil)
		return nil
	}
	return unfit{3}.Go(node, call, at, done)
}

// A new replica of a conditional namespace accepts nothing that its sources may have promised to refuse, and has compared
// with them before it is complete.
func TestNewcomersOfConditionalNamespaces(t *testing.T) {
	top := assignedIn(t, 10, 10)
	for i := range top.Namespaces {
		top.Namespaces[i].Conditional = true
	}
	clock := hlc.At(time.Now().UnixMilli())
	var filler *Filler
	var mu sync.Mutex
	compared := map[uint32]map[uint64]bool{}
	a, _ := fillingOf(t, top, promised{clock}, func(f *Filler) {
		filler = f
		f.mu.applied[3] = 99 // the old node was given up, and is back
		f.cfg.Verify = func(_ context.Context, _ *topology.Topology, place storage.Place, peer uint64) error {
			mu.Lock()
			defer mu.Unlock()
			if compared[place.Vnode] == nil {
				compared[place.Vnode] = map[uint64]bool{}
			}
			compared[place.Vnode][peer] = true
			return nil
		}
	})
	soon(t, "filled", func() bool { return !slices.ContainsFunc(a.Fillings(), func(p Filling) bool { return !p.Complete }) })
	mu.Lock()
	defer mu.Unlock()
	for _, p := range a.Fillings() {
		for _, ns := range top.Namespaces {
			place := storage.Place{Namespace: ns.ID, Vnode: p.Vnode}
			if got := filler.cfg.Store.GC.State(place).Promise; got < clock {
				t.Errorf("vnode %d has promised %s, its sources may have promised up to %s", p.Vnode, got, clock)
			}
		}
		if len(compared[p.Vnode]) == 0 {
			t.Errorf("vnode %d is complete, and was compared with no other replica", p.Vnode)
		}
	}
}

// unconfirmed are peers at which one key of each vnode is pending.
type unconfirmed struct{ unfit }

func (u unconfirmed) Go(node uint64, call *replicav1.Call, at time.Time, done func(*replicav1.Reply, error)) error {
	if call.GetList().GetPending() {
		go done(&replicav1.Reply{Result: &replicav1.Reply_List{List: &replicav1.ListResult{Entries: []*replicav1.Entry{{Key: []byte("locked")}}}}}, nil)
		return nil
	}
	return u.unfit.Go(node, call, at, done)
}

// Once the sources have been replaced, only the new replicas can tell a snapshot that a key is pending.
func TestNewcomersAdoptPendingKeys(t *testing.T) {
	top := assignedIn(t, 10, 10)
	top.Version, top.Namespaces[0].Conditional = topology.VersionSnapshots, true
	var store *storage.Store
	a, _ := fillingOf(t, top, unconfirmed{}, func(f *Filler) {
		store = f.cfg.Store
		f.cfg.Verify = func(context.Context, *topology.Topology, storage.Place, uint64) error { return nil }
	})
	soon(t, "filled", func() bool { return !slices.ContainsFunc(a.Fillings(), func(p Filling) bool { return !p.Complete }) })
	for _, p := range a.Fillings() {
		if keys := store.Pending.Of(top.Namespaces[0].ID, []uint32{p.Vnode}); len(keys) != 1 || string(keys[0]) != "locked" {
			t.Errorf("in vnode %d, %q are pending", p.Vnode, keys)
		}
	}
}
