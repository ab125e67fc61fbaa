package antientropy

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"

	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/pace"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
)

// Dead records (tombstones and expired values) are removed only under a GC certificate.
// docs/internals/adr/0013-certificates.md explains the steps, and TestCollectionModel shows what breaks without them.
const (
	// collectAge is how far a certificate stays behind the replicas' clocks. Younger records may not have
	// reached all replicas yet.
	collectAge = 2 * changelog.MinDeadAge
	// collectGrace is how long a replica waits before it removes records under a new certificate: longer
	// than a read and its repair take.
	collectGrace = 15 * time.Second
	// collectTick is how often the collector checks whether there is anything to do.
	collectTick = time.Second
	// collectInterval is how often the leader checks a vnode.
	collectInterval = 30 * time.Second
	// recheckInterval is how often the leader asks the other replicas although it has no dead records.
	recheckInterval = 10 * time.Minute
	// certifyTimeout bounds a certification. With collectAge it is well below storage.RepairHorizon.
	certifyTimeout = time.Minute
	// stepTimeout bounds the answer to one step of it.
	stepTimeout = 10 * time.Second
	// collectReadBytes bounds how much the search for dead records reads in a second.
	collectReadBytes = 32 << 20
	// A vnode is compacted once compactRecords were removed from it, or records that take compactBytes on disk, and at least a
	// quarter in both cases. Vnodes with less to free are compacted once it is compactTogether in all of them.
	compactRecords  = 128
	compactBytes    = 128 << 10
	compactTogether = 4 << 20
)

// CollectorConfig is the configuration of a collector. Fields without a default are required.
type CollectorConfig struct {
	Self    uint64
	Store   *storage.Store
	Fence   *replica.Fence
	Peers   replica.Peers
	Logger  *slog.Logger
	Metrics prometheus.Registerer
	// Sync is Repairer.Sync.
	Sync func(ctx context.Context, t *topology.Topology, place storage.Place, peer uint64) (Outcome, error)
	// Paused reports whether repair is paused on this node. Then it certifies nothing.
	Paused func() bool
	// MayCertify, unless it is nil, reports false while a copier may still bring old records to a namespace.
	MayCertify func(context.Context, *topology.Namespace) bool
	// RemovalsPerSecond bounds the removal. Default 20,000.
	RemovalsPerSecond int
	// Pacer is that of the node. Default: one that sees no clients.
	Pacer *pace.Pacer
}

// Collector is the garbage collection of dead records. It certifies them as removable for the vnodes that
// this node leads, and removes certified ones from this node's store.
type Collector struct {
	cfg     CollectorConfig
	finder  placeFinder
	limiter *rate.Limiter // of removals
	reads   *rate.Limiter // of bytes read to look for something dead
	metrics collectMetrics
	// Only lead uses these. passed is when its last pass began, asked when it last asked other nodes what
	// they hold, held the places that it found then.
	passed, asked time.Time
	held          []storage.Place
	mu            struct {
		sync.Mutex
		places map[storage.Place]*placeState
	}
}

// placeState is the state of a vnode in one namespace.
type placeState struct {
	// asked is when this node last asked all replicas, as their leader.
	asked time.Time
	// void is why the last certification failed, or "". voidSince is since when all have failed.
	void      string
	voidSince time.Time
	// learned identifies the certificate under which nothing was left to remove, by the time at which this
	// node learned of it. emptied is when nothing was left.
	learned, emptied time.Time
	// removed counts records since the last compaction. garbageChecked is set once it is known whether one is due for what was removed
	// before this process began.
	removed        uint64
	garbageChecked bool
	// garbage is how many bytes on disk a compaction would free that was not yet worth it.
	garbage uint64
}

// NewCollector returns a collector. Run does the work.
func NewCollector(cfg CollectorConfig) *Collector {
	cfg.Pacer = cmp.Or(cfg.Pacer, new(pace.Pacer))
	cfg.RemovalsPerSecond = cmp.Or(cfg.RemovalsPerSecond, 20_000)
	c := &Collector{
		cfg: cfg, finder: placeFinder{cfg.Self, cfg.Store, cfg.Peers, cfg.Logger}, passed: time.Now(),
		limiter: rate.NewLimiter(rate.Limit(cfg.RemovalsPerSecond), max(cfg.RemovalsPerSecond, storage.RemoveBatch)),
		reads:   rate.NewLimiter(collectReadBytes, collectReadBytes),
		metrics: newCollectMetrics(cfg.Metrics, cfg.Store),
	}
	c.mu.places = map[storage.Place]*placeState{}
	cfg.Metrics.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Namespace: "kvasir", Subsystem: "collect", Name: "pinned_seconds", Help: "Longest time for which garbage collection has been unable to certify the deleted records of a vnode that this node leads.",
	}, func() float64 { return c.pinned().Seconds() }))
	return c
}

// Run certifies and removes dead records, and frees the space of delivered hints, until ctx ends.
func (c *Collector) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	wg.Go(func() {
		for ctx.Err() == nil {
			next := time.After(pace.Interval(collectTick, len(c.cfg.Fence.Topology().Namespaces)))
			c.removeAll(ctx)
			chans.Await(ctx, next)
		}
	})
	wg.Go(func() { every(ctx, collectInterval, c.compactHints) })
	every(ctx, collectTick, c.lead)
	wg.Wait()
	return nil
}

func every(ctx context.Context, interval time.Duration, work func(context.Context)) {
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for {
		work(ctx)
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// update changes the state of a place, and returns it.
func (c *Collector) update(p storage.Place, change func(*placeState)) placeState {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.mu.places[p]
	if s == nil {
		s = &placeState{}
		c.mu.places[p] = s
	}
	change(s)
	return *s
}

// leads reports whether this node certifies the dead records of a vnode. That needs all replicas, so they
// need not agree on which of them are alive.
func (c *Collector) leads(t *topology.Topology, ns *topology.Namespace, vnode uint32) bool {
	endpoints, _ := t.WriteTargets(vnode, ns)
	if mutant.On("gc-without-certificate") {
		return slices.Contains(endpoints, c.cfg.Self)
	}
	return endpoints[int(vnode)%len(endpoints)] == c.cfg.Self
}

// lead makes a certification for every vnode that this node leads and that may need one, once in every
// collectInterval.
func (c *Collector) lead(ctx context.Context) {
	t := c.cfg.Fence.Topology()
	if !t.Formed() || c.cfg.Paused() || time.Since(c.passed) < collectInterval {
		return
	}
	c.passed = time.Now()
	used := c.used(ctx, t)
	c.forget(t, used)
	for _, p := range used {
		if ctx.Err() != nil || c.cfg.Paused() {
			return
		}
		before, job := c.cfg.Store.Trees.TimeSpent(), pace.SearchGarbage
		certified := c.cfg.Store.GC.State(p).Certificate
		t = c.cfg.Fence.Topology() // a pass over a large store takes long
		ns := t.NamespaceByID(p.Namespace)
		if ns == nil || ns.Replaces != 0 { // one that is being filled still gets old records
			continue
		}
		if c.leads(t, ns, p.Vnode) && !waitsForLinks(t, ns) && c.due(ctx, p) && (c.cfg.MayCertify == nil || c.cfg.MayCertify(ctx, ns)) {
			c.attempt(ctx, &certification{c: c, t: t, namespace: ns, vnode: p.Vnode})
		}
		if c.cfg.Store.GC.State(p).Certificate > certified {
			job = pace.CollectGarbage
		}
		c.cfg.Pacer.Yield(ctx, job, c.cfg.Store.Trees.TimeSpent()-before, c.cfg.Store.Disk.Short)
	}
}

// used returns the places that this node leads and that may have dead records: those in which this node has
// records or, by what they said in the last recheckInterval, other nodes.
func (c *Collector) used(ctx context.Context, t *topology.Topology) []storage.Place {
	leads := func(ns *topology.Namespace, vnode uint32) bool { return c.leads(t, ns, vnode) }
	if time.Since(c.asked) >= recheckInterval {
		c.asked = time.Now()
		c.held = c.finder.used(ctx, t, leads)
		return c.held
	}
	return union(append(pick(c.held, t, leads), c.finder.own(t, leads)...))
}

// forget deletes the states of dropped namespaces, and those of unused places that say nothing.
func (c *Collector) forget(t *topology.Topology, used []storage.Place) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for p, s := range c.mu.places {
		_, found := slices.BinarySearchFunc(used, p, storage.Place.Compare)
		if t.NamespaceByID(p.Namespace) == nil || !found && s.learned.IsZero() && s.removed == 0 {
			delete(c.mu.places, p)
		}
	}
}

// due reports whether it is time to ask the replicas of a vnode: if this node has dead records there, and
// once in every recheckInterval in any case.
func (c *Collector) due(ctx context.Context, p storage.Place) bool {
	s := c.update(p, func(s *placeState) {
		if s.asked.IsZero() { // a node that has just started has enough to do
			s.asked = time.Now()
		}
	})
	return s.void != "" || time.Since(s.asked) >= recheckInterval || c.hasDead(ctx, p, hlc.Max)
}

// hasDead reports whether this node has records in a place that are dead by a time, and that no certificate covers.
func (c *Collector) hasDead(ctx context.Context, p storage.Place, by hlc.Timestamp) bool {
	before := c.cfg.Store.Trees.BytesRead()
	dead, err := c.cfg.Store.Trees.Dead(ctx, p, c.cfg.Store.GC.State(p).Certificate)
	if read := c.cfg.Store.Trees.BytesRead() - before; err == nil {
		err = c.reads.WaitN(ctx, int(min(read, collectReadBytes)))
	}
	if err != nil && ctx.Err() == nil {
		c.cfg.Logger.Warn("cannot look for dead records", "namespace_id", p.Namespace, "vnode", p.Vnode, "err", err)
	}
	return err == nil && dead.Records > 0 && dead.Oldest <= by
}

// attempt makes a certification and notes how it ended.
func (c *Collector) attempt(ctx context.Context, r *certification) (ok bool) {
	ctx, cancel := context.WithTimeout(ctx, certifyTimeout)
	defer cancel()
	ns, vnode := r.namespace, r.vnode
	err := r.run(ctx)
	reason := ""
	if err != nil {
		reason = err.Error()
		c.metrics.void.WithLabelValues(err.reason).Inc()
		c.cfg.Logger.Debug("no certificate", "namespace", ns.Name, "vnode", vnode, "reason", err)
	}
	c.update(storage.Place{Namespace: ns.ID, Vnode: vnode}, func(s *placeState) {
		s.asked, s.void = time.Now(), reason
		if reason == "" {
			s.voidSince = time.Time{}
		} else if s.voidSince.IsZero() {
			s.voidSince = s.asked
		}
	})
	return err == nil
}

// pinned returns for how long all certifications of a vnode have failed: the longest time of all vnodes that
// this node leads.
func (c *Collector) pinned() (longest time.Duration) {
	t := c.cfg.Fence.Topology()
	c.mu.Lock()
	defer c.mu.Unlock()
	for p, s := range c.mu.places {
		if ns := t.NamespaceByID(p.Namespace); ns != nil && !s.voidSince.IsZero() && c.leads(t, ns, p.Vnode) {
			longest = max(longest, time.Since(s.voidSince))
		}
	}
	return longest
}

// removeAll removes the records that this node has certificates for.
func (c *Collector) removeAll(ctx context.Context) {
	type due struct {
		place storage.Place
		state storage.GCState
	}
	var all []due
	c.cfg.Store.GC.States(func(p storage.Place, s storage.GCState) bool {
		if s.Certificate != 0 && time.Since(s.Learned) >= collectGrace {
			all = append(all, due{p, s})
		}
		return true
	})
	slices.SortFunc(all, func(a, b due) int { return cmp.Compare(a.state.Certificate, b.state.Certificate) })
	for _, d := range all {
		s := c.update(d.place, func(*placeState) {})
		if s.learned.Equal(d.state.Learned) && time.Since(s.emptied) < recheckInterval || ctx.Err() != nil {
			continue
		}
		done, err := c.remove(ctx, d.place)
		if err != nil && ctx.Err() == nil {
			c.cfg.Logger.Warn("cannot remove dead records", "namespace_id", d.place.Namespace, "vnode", d.place.Vnode, "err", err)
		}
		if done {
			c.update(d.place, func(s *placeState) { s.learned, s.emptied = d.state.Learned, time.Now() })
		}
	}
	if err := c.compactSmall(ctx); err != nil && ctx.Err() == nil {
		c.cfg.Logger.Warn("cannot free the space of removed records", "err", err)
	}
}

// mayRemove reports whether a place's certificate is valid under the present topology.
func (c *Collector) mayRemove(p storage.Place) bool {
	return replica.ValidCertificate(c.cfg.Fence.Topology(), p.Namespace, p.Vnode, c.cfg.Store.GC.State(p).WriteTargets)
}

// remove removes the certified records of a place, and reports whether it removed all.
func (c *Collector) remove(ctx context.Context, p storage.Place) (done bool, err error) {
	if !c.mayRemove(p) {
		return false, nil
	}
	void := errors.New("the certificate is void")
	n, err := c.cfg.Store.RemoveDead(ctx, p, func(keys int) error {
		if err := c.limiter.WaitN(ctx, keys); err != nil {
			return err
		}
		if !c.mayRemove(p) {
			return void
		}
		return nil
	})
	c.update(p, func(s *placeState) { s.removed += uint64(n) })
	if err == void {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	return true, c.compact(ctx, p)
}

// compact frees the space on disk if much was removed.
func (c *Collector) compact(ctx context.Context, p storage.Place) error {
	s := c.update(p, func(*placeState) {})
	if s.removed == 0 && s.garbageChecked {
		return nil
	}
	nodes, _, _, err := c.cfg.Store.Trees.Nodes(ctx, p, 0, storage.Root, nil, nil, 1)
	if err != nil {
		return err
	}
	left := uint64(0)
	for _, n := range nodes {
		left += n.Records
	}
	many := s.removed >= compactRecords && s.removed >= (s.removed+left)/4
	garbage, disk := c.cfg.Store.Garbage(p)
	if garbage < disk/4 {
		garbage = 0
	}
	if !many && garbage < compactBytes {
		c.update(p, func(s *placeState) { s.garbageChecked, s.garbage = true, garbage })
		return nil
	}
	return c.rewrite(ctx, p)
}

// compactSmall frees the space in the vnodes that had too little of it for a compaction of their own, if it has become much.
func (c *Collector) compactSmall(ctx context.Context) error {
	var places []storage.Place
	sum := uint64(0)
	c.mu.Lock()
	for p, s := range c.mu.places {
		if s.garbage > 0 {
			places, sum = append(places, p), sum+s.garbage
		}
	}
	c.mu.Unlock()
	if sum < compactTogether {
		return nil
	}
	slices.SortFunc(places, storage.Place.Compare) // neighbours share tables
	for _, p := range places {
		if err := c.rewrite(ctx, p); err != nil {
			return err
		}
	}
	return nil
}

func (c *Collector) compactHints(ctx context.Context) {
	if err := c.cfg.Store.Hints.Compact(ctx); err != nil && ctx.Err() == nil {
		c.cfg.Logger.Warn("cannot free the space of delivered hints", "err", err)
	}
}

// rewrite compacts a vnode.
func (c *Collector) rewrite(ctx context.Context, p storage.Place) error {
	if err := c.cfg.Store.Compact(ctx, p); err != nil {
		return err
	}
	c.metrics.compactions.Inc()
	c.update(p, func(s *placeState) { s.removed, s.garbageChecked, s.garbage = 0, true, 0 })
	return nil
}

// Void returns why this node's last certification of a vnode failed, or "".
func (c *Collector) Void(namespace, vnode uint32) string {
	return c.update(storage.Place{Namespace: namespace, Vnode: vnode}, func(*placeState) {}).void
}
