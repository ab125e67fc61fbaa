// Package antientropy implements anti-entropy (Demers et al. 1987) with Merkle trees, as in Dynamo (DeCandia et al. 2007): it finds the
// records in which the replicas of a vnode differ after hinted handoff and read repair, and exchanges only those. It also garbage-collects
// tombstones and expired values. It never decides which nodes own a vnode. DESIGN.md describes the protocols.
package antientropy

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/pace"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/node/storage"
)

// Config is the configuration of a repairer. Fields without a default are required.
type Config struct {
	Self    uint64
	Fence   *replica.Fence
	Store   *storage.Store
	Peers   replica.Peers
	Logger  *slog.Logger
	Metrics prometheus.Registerer
	// Clock is this node's hybrid clock.
	Clock func() hlc.Timestamp
	// Settle is Coordinator.Settle, for the keys of conditional namespaces.
	Settle func(ctx context.Context, namespace uint32, keys [][]byte, greatest []record.Version, nodes ...uint64) error
	// CleanupTxns is Coordinator.CleanupTxns, for what transactions have left.
	CleanupTxns func(ctx context.Context, ns *topology.Namespace, keys [][]byte) error
	// Cycle is how long a repair round over all vnodes takes when nothing differs. Default 60 s, and at least 20 ms for each
	// vnode.
	Cycle time.Duration
	// BytesPerSecond bounds how much is read for Merkle trees, listed and exchanged. Default 32 MiB.
	BytesPerSecond int
	// Pacer is that of the node. Default: one that sees no clients.
	Pacer *pace.Pacer
}

const (
	// leastStep is the least time from one vnode to the next in a round.
	leastStep = 20 * time.Millisecond
	// idleShare is how often in a cycle a node with nothing to compare checks for new places.
	idleShare = 12
)

// Repairer compares the vnodes that this node leads with their other replicas, in repair rounds.
type Repairer struct {
	cfg     Config
	finder  placeFinder
	limiter *rate.Limiter
	metrics *metrics
	// treeBytesCharged is how many of the bytes read for Merkle trees, also for other leaders, throttleTreeReads has waited for. Only Run
	// uses it.
	treeBytesCharged uint64
	// wake is signalled when Run should not wait.
	wake chan struct{}
	mu   struct {
		sync.Mutex
		paused bool
		// requested is set from Start until its round begins. fullSpeed is set during that round, which does not pause between vnodes.
		requested      bool
		fullSpeed      bool
		places         map[storage.Place]*PlaceStatus
		rounds         uint64
		sent, received uint64
		// began is when the present round began. ended and took are those of the last one.
		began, ended time.Time
		took         time.Duration
	}
}

// New returns a repairer. Run does the work.
func New(cfg Config) *Repairer {
	cfg.Pacer = cmp.Or(cfg.Pacer, new(pace.Pacer))
	cfg.Cycle = cmp.Or(cfg.Cycle, time.Minute)
	cfg.BytesPerSecond = cmp.Or(cfg.BytesPerSecond, 32<<20)
	r := &Repairer{
		cfg:     cfg,
		finder:  placeFinder{cfg.Self, cfg.Store, cfg.Peers, cfg.Logger},
		limiter: rate.NewLimiter(rate.Limit(cfg.BytesPerSecond), max(cfg.BytesPerSecond, 4<<20)),
		metrics: newMetrics(cfg.Metrics, cfg.Store),
		wake:    make(chan struct{}, 1),
	}
	r.mu.places = map[storage.Place]*PlaceStatus{}
	return r
}

// throttle waits until so many bytes may be sent.
func (r *Repairer) throttle(ctx context.Context, bytes int) error {
	for ; bytes > 0; bytes -= r.limiter.Burst() {
		if err := r.limiter.WaitN(ctx, min(bytes, r.limiter.Burst())); err != nil {
			return err
		}
	}
	return nil
}

// throttleTreeReads waits for the bytes that were read for Merkle trees since its last call. After a start that is everything the
// node stores. After the load of a large partition it is many minutes, so Start ends the wait.
func (r *Repairer) throttleTreeReads(ctx context.Context) {
	read := r.cfg.Store.Trees.BytesRead()
	due := int(read - r.treeBytesCharged)
	r.treeBytesCharged = read
	for due > 0 && !r.requested() && r.throttle(ctx, min(due, r.limiter.Burst())) == nil {
		due -= r.limiter.Burst()
	}
}

func (r *Repairer) requested() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.requested
}

// Start ends a pause and begins a round at once, without waiting between vnodes.
func (r *Repairer) Start() { r.set(false, true) }

// Pause stops comparing, after the vnode that is being compared, until Start or the
// next start of the process.
func (r *Repairer) Pause() { r.set(true, false) }

func (r *Repairer) set(paused, requested bool) {
	r.mu.Lock()
	r.mu.paused, r.mu.requested, r.mu.fullSpeed = paused, requested, false
	r.mu.Unlock()
	r.Wake()
}

// Paused reports whether comparing is paused.
func (r *Repairer) Paused() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.paused
}

// Wake makes Run check for dirty vnodes at once.
func (r *Repairer) Wake() {
	select {
	case r.wake <- struct{}{}:
	default:
	}
}

// Run compares until ctx ends.
func (r *Repairer) Run(ctx context.Context) error {
	for ctx.Err() == nil {
		places := r.ledPlaces(ctx)
		step := max(leastStep, r.cfg.Cycle/time.Duration(max(1, len(places))))
		r.begin(places)
		ended := len(places) > 0 || r.wait(ctx, r.cfg.Cycle/idleShare)
		for _, p := range places {
			ended = r.wait(ctx, step)
			if !ended {
				break
			}
			before := r.cfg.Store.Trees.TimeSpent()
			r.repairPlace(ctx, p)
			r.cfg.Pacer.Yield(ctx, pace.Repair, r.cfg.Store.Trees.TimeSpent()-before, r.urgent)
		}
		if ended {
			r.end()
		}
	}
	return nil
}

// urgent reports whether an operator has started the round, or a dirty place waits.
func (r *Repairer) urgent() bool {
	for _, d := range r.cfg.Store.Dirty.List() {
		if r.due(d.Place) {
			return true
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.requested || r.mu.fullSpeed
}

// wait waits for step, and compares dirty vnodes meanwhile. It reports false when the round has to start again or ctx
// has ended.
func (r *Repairer) wait(ctx context.Context, step time.Duration) bool {
	timer := time.NewTimer(step)
	defer timer.Stop()
	for {
		r.mu.Lock()
		paused, requested, fullSpeed := r.mu.paused, r.mu.requested, r.mu.fullSpeed
		r.mu.Unlock()
		if requested {
			return false
		}
		if !paused {
			r.repairDirty(ctx)
			if fullSpeed {
				return ctx.Err() == nil
			}
		}
		select {
		case <-ctx.Done():
			return false
		case <-timer.C:
			if !paused {
				return true
			}
			timer.Reset(step)
		case <-r.wake:
		}
	}
}

// ledPlaces returns the places that this node has to compare, those that waited longest first. Only places in which a replica
// has records are among them. A namespace that is being filled is left out until it serves: its trees would be outdated at once,
// and reading it again and again slows the clients of its source down.
func (r *Repairer) ledPlaces(ctx context.Context) []storage.Place {
	t := r.cfg.Fence.Topology()
	out := r.finder.used(ctx, t, func(ns *topology.Namespace, vnode uint32) bool {
		return ns.Replaces == 0 && r.leader(t, vnode, ns) == r.cfg.Self
	})
	r.mu.Lock()
	defer r.mu.Unlock()
	at := func(p storage.Place) time.Time {
		if s := r.mu.places[p]; s != nil {
			return s.At
		}
		return time.Time{}
	}
	slices.SortStableFunc(out, func(a, b storage.Place) int { return at(a).Compare(at(b)) })
	return out
}

// filledTargets returns the write targets of a vnode, without newcomers that are still being filled. Repair would fill those too, but
// record by record and beside the throttle of the move. all reports whether there are no such newcomers.
func filledTargets(t *topology.Topology, vnode uint32, ns *topology.Namespace) (nodes []uint64, all bool) {
	targets, _ := t.WriteTargets(vnode, ns)
	nodes = slices.DeleteFunc(targets, func(node uint64) bool {
		return slices.ContainsFunc(t.Ring[vnode].Slots, func(s topology.Slot) bool {
			return s.Incoming == node && s.Node != node && s.Phase != topology.WriteBothReadNew
		})
	})
	return nodes, len(nodes) == len(targets)
}

// leader returns which of a vnode's replicas compares it with the others: the first that is alive, beginning at another
// one for every vnode. Two that both think they lead do no harm.
func (r *Repairer) leader(t *topology.Topology, vnode uint32, ns *topology.Namespace) uint64 {
	nodes, _ := filledTargets(t, vnode, ns)
	for i := range nodes {
		if e := nodes[(i+int(vnode))%len(nodes)]; r.cfg.Peers.Alive(e) {
			return e
		}
	}
	return 0
}

// repairDirty compares the places that are marked dirty on this node, also if another node leads them.
func (r *Repairer) repairDirty(ctx context.Context) {
	for _, d := range r.cfg.Store.Dirty.List() {
		t := r.cfg.Fence.Topology()
		ns := t.NamespaceByID(d.Namespace)
		switch {
		case ctx.Err() != nil || !t.Formed():
			return
		case ns == nil || !t.Holds(r.cfg.Self, d.Vnode, ns):
			// The replicas of the vnode compare it in their rounds.
			r.metrics.foreign.Inc()
		case !r.due(d.Place) || !r.repairPlace(ctx, d.Place):
			continue
		}
		if err := r.cfg.Store.Dirty.Clear(d); err != nil {
			r.cfg.Logger.Warn("cannot clear a dirty mark", "err", err)
		}
	}
}

// retryDirty is how long a dirty place waits for another attempt if it could not be compared with all its replicas.
const retryDirty = 5 * time.Second

// due reports whether a dirty place may be tried now. Its mark may be meant for a newcomer, so it waits until that is filled.
func (r *Repairer) due(p storage.Place) bool {
	t := r.cfg.Fence.Topology()
	if ns := t.NamespaceByID(p.Namespace); ns != nil && t.Formed() && t.Holds(r.cfg.Self, p.Vnode, ns) {
		if _, all := filledTargets(t, p.Vnode, ns); !all {
			return false
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	s := r.mu.places[p]
	return s == nil || s.State != Failed || time.Since(s.At) >= retryDirty
}

// repairPlace compares a place with every other replica, and reports whether that worked for all of them. It returns when the
// next place may be compared.
func (r *Repairer) repairPlace(ctx context.Context, p storage.Place) (complete bool) {
	defer r.throttleTreeReads(ctx)
	t := r.cfg.Fence.Topology()
	ns := t.NamespaceByID(p.Namespace)
	if ns == nil || !t.Holds(r.cfg.Self, p.Vnode, ns) {
		return false
	}
	r.updateStatus(p, func(s *PlaceStatus) { s.State = Running })
	nodes, all := filledTargets(t, p.Vnode, ns)
	state, reason, differences, records := Equal, "", 0, uint64(0)
	for _, peer := range nodes {
		if peer == r.cfg.Self {
			continue
		}
		if !r.cfg.Peers.Alive(peer) {
			state, reason = Failed, t.NodeName(peer)+" is down"
			continue
		}
		out, err := r.Sync(ctx, t, p, peer)
		differences += out.Sent + out.Received
		records = max(records, out.Records)
		switch {
		case err != nil:
			state, reason = Failed, err.Error()
			r.metrics.failed.Inc()
			r.cfg.Logger.Debug("comparing replicas failed", "namespace", ns.Name, "vnode", p.Vnode, "peer", t.NodeName(peer), "err", err)
		case !out.Equal && state == Equal:
			state = Repaired
		}
		if out.Sent+out.Received > 0 {
			r.cfg.Logger.Info("replicas repaired", "namespace", ns.Name, "vnode", p.Vnode, "peer", t.NodeName(peer), "sent", out.Sent, "received", out.Received)
		}
	}
	if ns.Conditional {
		r.resolveAbandoned(ctx, ns, p)
	}
	r.metrics.passes.Inc()
	r.updateStatus(p, func(s *PlaceStatus) {
		s.State, s.Reason, s.Records, s.At = state, reason, records, time.Now()
		s.Differences += uint64(differences)
	})
	return all && state != Failed
}

const (
	// abandonedAfter is the age at which a transaction lock or commit record counts as abandoned by its coordinator.
	abandonedAfter = 5 * time.Second
	// maxResolvedKeys bounds the keys that are resolved in one pass, so that they do not hold up repair.
	maxResolvedKeys = 1024
)

// resolveAbandoned cleans up the transaction locks and commit records that were abandoned in a place. What fails is tried again in the next pass.
func (r *Repairer) resolveAbandoned(ctx context.Context, ns *topology.Namespace, p storage.Place) {
	keys, err := r.cfg.Store.KeysToCleanUp(ctx, p, hlc.At(r.cfg.Clock().Millis()-abandonedAfter.Milliseconds()), maxResolvedKeys)
	if err == nil && len(keys) > 0 && !mutant.On("leftovers-stay") {
		err = r.cfg.CleanupTxns(ctx, ns, keys)
	}
	if err != nil {
		r.cfg.Logger.Debug("finishing transactions failed", "namespace", ns.Name, "vnode", p.Vnode, "err", err)
	}
}

// begin notes that a round begins, and deletes the states of places that this node no longer leads.
func (r *Repairer) begin(places []storage.Place) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.began, r.mu.requested, r.mu.fullSpeed = time.Now(), false, r.mu.requested
	led := make(map[storage.Place]*PlaceStatus, len(places))
	for _, p := range places {
		led[p] = cmp.Or(r.mu.places[p], &PlaceStatus{Place: p, State: Waiting})
	}
	r.mu.places = led
}

func (r *Repairer) repaired(sent, received int) {
	r.metrics.sent.Add(float64(sent))
	r.metrics.received.Add(float64(received))
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.sent += uint64(sent)
	r.mu.received += uint64(received)
}

func (r *Repairer) end() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.rounds++
	r.metrics.rounds.Inc()
	r.mu.fullSpeed = false
	r.mu.ended = time.Now()
	r.mu.took = r.mu.ended.Sub(r.mu.began)
}

func (r *Repairer) updateStatus(p storage.Place, change func(*PlaceStatus)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := r.mu.places[p]
	if s == nil {
		s = &PlaceStatus{Place: p}
		r.mu.places[p] = s
	}
	change(s)
}

// State is how the last comparison of a place ended.
type State int

// The states of places.
const (
	Waiting State = iota + 1
	Running
	Equal
	Repaired
	Failed
)

// PlaceStatus is the state of a place that this node compares.
type PlaceStatus struct {
	storage.Place
	State  State
	Reason string
	// At is when the last comparison ended.
	At time.Time
	// Records is how many records this node holds, Differences how many were repaired since the process started.
	Records, Differences uint64
}

// Status is the state of repair.
type Status struct {
	Paused bool
	Rounds uint64
	// Ended is when the last round ended, Took how long it took.
	Ended time.Time
	Took  time.Duration
	// Sent and Received count the records that were repaired since the process started.
	Sent, Received uint64
	// Places is in order.
	Places []PlaceStatus
}

// Status returns the state of repair.
func (r *Repairer) Status() Status {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := Status{Paused: r.mu.paused, Rounds: r.mu.rounds, Ended: r.mu.ended, Took: r.mu.took, Sent: r.mu.sent, Received: r.mu.received}
	for _, p := range r.mu.places {
		s.Places = append(s.Places, *p)
	}
	slices.SortFunc(s.Places, func(a, b PlaceStatus) int { return a.Compare(b.Place) })
	return s
}
