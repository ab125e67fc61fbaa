package handoff

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/pace"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// FillerConfig is the configuration of a filler. Fields without a default are required.
type FillerConfig struct {
	Self        uint64
	Store       *storage.Store
	Assignments *Assignments
	Fence       *replica.Fence
	Peers       replica.Peers
	Logger      *slog.Logger
	Metrics     prometheus.Registerer
	// Applied asks a node which epoch it has applied: it is on the node's disk, and no request runs under an older
	// one.
	Applied func(ctx context.Context, node uint64) (uint64, error)
	// Changed returns a channel that is closed by the next topology.
	Changed func() <-chan struct{}
	// Interval is the pause before another attempt. Default 300 ms.
	Interval time.Duration
	// BytesPerSecond bounds what an idle node pulls from all sources together. Default 64 MiB. The node pulls less
	// while commits take longer than usual by CommitDelay, unless that is 0.
	BytesPerSecond int
	CommitDelay    time.Duration
	// BatchBytes is the size below which a namespace of a vnode is stored in batches, and not as sorted files. Default 8 MiB.
	BatchBytes int
	// Cores is how many the process may use. Default 1.
	Cores float64
	// Load returns how busy the node is, 0 to 1. Filling is slower on a busy node. Default: always 0.
	Load func() float64
	// ObserveTimestamp moves the node's clock past a version that is about to be stored.
	ObserveTimestamp func(hlc.Timestamp) error
	// Now returns the node's clock, and Log the log of changes of a namespace. Only namespaces with a feed need Log.
	Now func() hlc.Timestamp
	Log func(*topology.Namespace) (*storage.Log, error)
	// Verify compares a place with a peer's, and returns when both hold the same.
	Verify func(ctx context.Context, t *topology.Topology, place storage.Place, peer uint64) error
	// Pacer is that of the node. Default: one that sees no clients.
	Pacer *pace.Pacer
}

const (
	// fillWorkers is how many vnodes are worked on at a time.
	fillWorkers = 4
)

// Filler bootstraps new replicas: it fills the vnodes that move to its node, by streaming what the old node of the slot holds. If that node
// is dead, it joins what N−q+1 of the other voting slots hold, q being a majority: one of them has every write that a majority has
// acknowledged.
type Filler struct {
	cfg      FillerConfig
	throttle *throttle
	streams  *streamLimit
	records  prometheus.Counter
	bytes    prometheus.Counter
	opened   chan struct{} // is signalled when a vnode was opened
	mu       struct {
		sync.Mutex
		applied map[uint64]uint64 // by node; these epochs only grow
	}
}

// NewFiller returns a filler. Run does the work.
func NewFiller(cfg FillerConfig) *Filler {
	cfg.Pacer = cmp.Or(cfg.Pacer, new(pace.Pacer))
	cfg.Interval = cmp.Or(cfg.Interval, 300*time.Millisecond)
	cfg.BytesPerSecond = cmp.Or(cfg.BytesPerSecond, 64<<20)
	// Clients write to the vnode, too, so the store has to flush its memory for each file. Small files would cost
	// many times what they save.
	cfg.BatchBytes = cmp.Or(cfg.BatchBytes, 8<<20)
	if cfg.Load == nil {
		cfg.Load = func() float64 { return 0 }
	}
	counter := func(name, help string) prometheus.Counter {
		return prometheus.NewCounter(prometheus.CounterOpts{Namespace: "kvasir", Subsystem: "fill", Name: name, Help: help})
	}
	f := &Filler{
		cfg:      cfg,
		throttle: newThrottle(cfg.BytesPerSecond, cfg.CommitDelay, cfg.Store.Disk.CommitDelay),
		streams:  newStreamLimit(cfg.Cores, cfg.Pacer),
		records:  counter("records_total", "Records that this node received to fill new replicas."),
		bytes:    counter("bytes_total", "Bytes of the records that this node received to fill new replicas."),
	}
	f.opened = make(chan struct{}, 1)
	f.mu.applied = map[uint64]uint64{}
	cfg.Metrics.MustRegister(f.records, f.bytes, prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Namespace: "kvasir", Subsystem: "fill", Name: "pace_bytes_per_second", Help: "Current limit on the rate at which this node receives data to fill new replicas, in bytes per second.",
	}, f.throttle.bytesPerSecond))
	return f
}

// Run fills vnodes until ctx ends. It opens them at the same time: until a vnode is open, writes may need every one
// of the other slots.
func (f *Filler) Run(ctx context.Context) error {
	var opening sync.WaitGroup
	opening.Go(func() {
		f.repeat(ctx, nil, func(t *topology.Topology, jobs []job) {
			f.askApplied(ctx, t, jobs)
			f.each(jobs, func(j job) error { return f.open(ctx, t, j) })
		})
	})
	f.repeat(ctx, f.opened, func(t *topology.Topology, jobs []job) {
		f.each(jobs, func(j job) error {
			if j.Complete || !f.isOpen(t, j) {
				return nil
			}
			f.cfg.Assignments.updateProgress(j.assignment, func(p *progress) { p.waitsFor = "" })
			if f.cfg.CommitDelay > 0 {
				defer f.streams.enter(ctx, !j.old)()
			}
			if f.cfg.Fence.Topology() != t {
				return nil // a newer topology may assign something else
			}
			return f.fill(ctx, t, j)
		})
	})
	opening.Wait()
	return nil
}

// repeat calls do with the present jobs after every interval, with every new topology, and when sooner is signalled,
// until ctx ends.
func (f *Filler) repeat(ctx context.Context, sooner <-chan struct{}, do func(*topology.Topology, []job)) {
	tick := time.NewTicker(f.cfg.Interval)
	defer tick.Stop()
	for {
		f.throttle.adjust(time.Now()) // the throttle has to know how long commits take while nothing moves
		changed := f.cfg.Changed()
		t := f.cfg.Fence.Topology()
		if jobs := f.jobs(t); len(jobs) > 0 {
			do(t, jobs)
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-sooner:
		case <-tick.C:
		}
	}
}

// job is an assignment with the slot it is for, −1 for a reporting node's copy.
type job struct {
	assignment
	slot int
	// old is set when it is filled from the slot's old node alone.
	old bool
}

// jobs returns the assignments that hold under a topology, in ring order.
func (f *Filler) jobs(t *topology.Topology) []job {
	var out []job
	now := assigned(f.cfg.Self, t)
	for _, as := range inOrder(f.cfg.Assignments.all()) {
		if n := now[as.place()]; n.Epoch != as.Epoch || n.OldNodeLost != as.OldNodeLost {
			continue // after a crash the topology can be older
		}
		slot := slices.IndexFunc(t.Ring[as.Vnode].Slots, func(s topology.Slot) bool { return s.Incoming == f.cfg.Self })
		if as.Namespace != 0 {
			slot = slices.IndexFunc(t.Slots(as.Vnode, t.NamespaceByID(as.Namespace).Wide()), func(s quorum.Slot) bool {
				return s.Write[0] == f.cfg.Self || s.Write[1] == f.cfg.Self
			})
		}
		j := job{as, slot, false}
		j.old = f.fromOld(t, j)
		out = append(out, j)
	}
	return out
}

// each calls do for every job, a few at a time, and notes why one has to wait.
func (f *Filler) each(jobs []job, do func(job) error) {
	each(jobs, func(j job) {
		if err := do(j); err != nil {
			f.cfg.Assignments.updateProgress(j.assignment, func(p *progress) { p.waitsFor = err.Error() })
		}
	})
}

// each calls do for every job, a few at a time.
func each(jobs []job, do func(job)) {
	var workers errgroup.Group
	workers.SetLimit(fillWorkers)
	for _, j := range jobs {
		workers.Go(func() error { do(j); return nil })
	}
	_ = workers.Wait() // none fails
}

// namespaces returns the namespaces that use a job's slot.
func namespaces(t *topology.Topology, j job) []*topology.Namespace {
	if j.Namespace != 0 {
		return []*topology.Namespace{t.NamespaceByID(j.Namespace)}
	}
	var out []*topology.Namespace
	for i := range t.Namespaces {
		if ns := &t.Namespaces[i]; j.slot < ns.N {
			out = append(out, ns)
		}
	}
	return out
}

func (f *Filler) isOpen(t *topology.Topology, j job) bool {
	if j.Keep || f.cfg.Assignments.Open(j.Namespace, j.Vnode, j.Epoch) {
		return true
	}
	for _, ns := range namespaces(t, j) {
		if !f.cfg.Assignments.Open(ns.ID, j.Vnode, j.Epoch) {
			return false
		}
	}
	return true
}

// open opens a vnode for records once its sources have applied its epoch. These are the old node, which from then on
// makes no promise without this one, or N−q+1 of the other slots, so that no read quorum of an older epoch can be
// reached. First this node makes the promises of its sources its own.
func (f *Filler) open(ctx context.Context, t *topology.Topology, j job) error {
	if f.isOpen(t, j) {
		return nil // with Keep it has been open all the time
	}
	var errs []error
	sources := sourceFinder{f, t, j, map[int]sourceSet{}}
	vacant := sources.vacant(ctx, true) // they have no promise to adopt
	if j.OldNodeLost {                  // and no clock: see adoptPromises
		empty := sources.vacant(ctx, false)
		maps.DeleteFunc(vacant, func(ns uint32, _ bool) bool { return !empty[ns] })
	}
	for _, ns := range namespaces(t, j) {
		if vacant[ns.ID] || f.cfg.Assignments.Open(ns.ID, j.Vnode, j.Epoch) {
			continue
		}
		from, err := sources.of(ns)
		if err == nil {
			err = f.adoptPromises(ctx, t, j, ns, from)
		}
		if err == nil {
			f.markOpen(j, ns.ID)
		} else if len(errs) < manyNamespaces {
			errs = append(errs, err)
		}
	}
	if len(vacant) > 0 && len(errs) == 0 {
		f.markOpen(j, j.Namespace) // one entry instead of thousands for every vnode
		return nil
	}
	for ns := range vacant {
		f.markOpen(j, ns)
	}
	return errors.Join(errs...)
}

// markOpen opens a job's vnode for records of a namespace, or of all namespaces if that is 0.
func (f *Filler) markOpen(j job, namespace uint32) {
	f.cfg.Assignments.open(j.assignment, namespace)
	select {
	case f.opened <- struct{}{}:
	default:
	}
}

// adoptPromises makes the highest promise of some sources this node's own, and closes its log of changes as far as they have.
//
// Replicas of conditional namespaces promise ballots for each key. All of these are below their clocks, which this node adopts
// instead. In other namespaces it adopts the clocks if it replaces a node that is lost. That node may have been one of two
// that acknowledged a write. Its successor does not have the write yet, so it could not tell the coordinator of a later one
// with an earlier time that this one would be lost (see storage.Overtaken). With the promise it accepts later times only.
func (f *Filler) adoptPromises(ctx context.Context, t *topology.Topology, j job, ns *topology.Namespace, sources []uint64) error {
	var promise, closed hlc.Timestamp
	for _, n := range sources {
		reply, err := f.call(ctx, n, &replicav1.Call{Epoch: t.Epoch, Operation: &replicav1.Call_Collect{Collect: &replicav1.Collect{
			Namespace: ns.ID, Vnode: j.Vnode, Step: replicav1.Collect_STEP_STATE, OmitDead: true,
		}}})
		if err != nil {
			return fmt.Errorf("cannot get the promises of %s: %w", t.NodeName(n), err)
		}
		promise = max(promise, hlc.Timestamp(reply.GetCollect().GetPromise()))
		closed = max(closed, hlc.Timestamp(reply.GetCollect().GetClosed()))
		if (ns.Conditional || j.OldNodeLost) && !mutant.On("clocks-not-adopted") {
			// The clock comes without its counter.
			promise = max(promise, hlc.At(hlc.Timestamp(reply.GetCollect().GetClock()).Millis()+1))
		}
	}
	if closed != 0 && !mutant.On("feed-adopt") {
		if err := f.cfg.Store.Logs.Open(ns.ID).Close(closed); err != nil {
			return err
		}
	}
	if promise == 0 {
		return nil
	}
	return f.cfg.Store.GC.Promise(storage.Place{Namespace: ns.ID, Vnode: j.Vnode}, promise)
}

// fill pulls all records that a vnode lacks, and notes when it is complete. An attempt fails if one of the namespaces changes meanwhile,
// and the next attempt continues with that namespace.
func (f *Filler) fill(ctx context.Context, t *topology.Topology, j job) error {
	vacant := sourceFinder{f, t, j, map[int]sourceSet{}}.vacant(ctx, false)
	for _, ns := range namespaces(t, j) {
		if vacant[ns.ID] || f.cfg.Assignments.isFilled(j.assignment, ns) && !mutant.On("fill-begins-again") {
			continue
		}
		j := j
		sources, err := f.fillNamespace(ctx, t, ns, &j)
		if err == nil {
			err = f.compare(ctx, t, ns, j, sources)
		}
		if err == nil {
			err = f.copyLogs(ctx, t, j, ns, sources)
		}
		if err == nil {
			err = f.adoptPending(ctx, t, j, ns, sources)
		}
		if err != nil {
			return err
		}
		f.cfg.Assignments.noteFilled(j.assignment, ns)
	}
	return f.cfg.Assignments.complete(j.assignment)
}

// localError is an error of this node, so that another source would not help.
type localError struct{ error }

func (e localError) Unwrap() error { return e.error }

// fillNamespace joins what N−q+1 sources hold. It replaces a source that fails by another one, and returns those that it
// has used. It clears j.old if the old node is no longer one.
func (f *Filler) fillNamespace(ctx context.Context, t *topology.Topology, ns *topology.Namespace, j *job) ([]uint64, error) {
	done, failed := map[uint64]bool{}, map[uint64]bool{}
	var last error
	for len(done) < f.sourcesNeeded(t, *j, ns) {
		sources, err := f.sources(t, *j, ns, failed)
		if err != nil {
			return nil, errors.Join(last, err)
		}
		next := sources[slices.IndexFunc(sources, func(n uint64) bool { return !done[n] })]
		if ns.Conditional && j.Keep {
			err = nil // this node votes, so it must get nothing undecided: Verify brings what it lacks
		} else if len(done) == 0 && !j.Keep {
			s := vnodeStream{Filler: f, topology: t, job: *j, namespace: ns, source: next}
			err = s.run(ctx)
		} else {
			err = f.pull(ctx, t, *j, ns, next)
		}
		var local localError
		switch {
		case err == nil:
			done[next] = true
		case ctx.Err() != nil || errors.As(err, &local):
			return nil, err
		default:
			f.cfg.Logger.Warn("a source failed: trying another one", "vnode", j.Vnode, "namespace", ns.Name, "source", t.NodeName(next), "err", err)
			last = fmt.Errorf("%s: %w", t.NodeName(next), err)
			failed[next] = true
			j.old = j.old && !j.OldNodeLost // the others are enough without an old node that was declared lost
		}
	}
	return slices.Collect(maps.Keys(done)), nil
}

// compare compares a vnode that has been filled with its sources, where that is needed.
func (f *Filler) compare(ctx context.Context, t *topology.Topology, ns *topology.Namespace, j job, sources []uint64) error {
	switch {
	case j.slot < 0:
		return nil
	case j.old && t.Ring[j.Vnode].Slots[j.slot].Phase != topology.WriteBothReadOld:
		return nil
	case j.old:
	case ns.Conditional && !mutant.On("newcomer-unchecked"):
		// What one source has accepted may not be decided. This node must not vote for it before it is.
	case ns.Feed.On() && !mutant.On("feed-anew"):
		// Watches may not have heard of what only one source has. The other one gets a row with it.
	default:
		return nil
	}
	for _, n := range sources {
		if err := f.cfg.Verify(ctx, t, storage.Place{Namespace: ns.ID, Vnode: j.Vnode}, n); err != nil {
			return fmt.Errorf("compare with %s: %w", t.NodeName(n), err)
		}
	}
	return nil
}

func (f *Filler) call(ctx context.Context, node uint64, call *replicav1.Call) (*replicav1.Reply, error) {
	return f.send(node, call)(ctx)
}

func (f *Filler) send(node uint64, call *replicav1.Call) (wait func(context.Context) (*replicav1.Reply, error)) {
	return replica.Send(f.cfg.Peers, node, call, time.Now().Add(callTimeout))
}
