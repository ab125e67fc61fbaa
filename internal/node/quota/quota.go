// Package quota tells every node how large the namespaces with a size limit are, and evicts the oldest records of those that ask for it.
// It refuses nothing itself, and removes records only by ordinary deletes through the coordinator. See DESIGN.md.
package quota

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/coordinator"
	"github.com/kvasirdb/kvasir/internal/node/pace"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

const (
	// minInterval is the time between two reports of a node. In a large cluster it is intervalPerNode for each, to spare the aggregator.
	minInterval     = 250 * time.Millisecond
	intervalPerNode = 2 * time.Millisecond
	// refreshInterval is how often a node looks at all namespaces and reports them, whether they have changed or not.
	refreshInterval = sizesLast / 3
	// maxNewPasses bounds the passes that begin after one report. A node that starts has to measure all namespaces.
	maxNewPasses = 256
	// exchangeTimeout bounds a report.
	exchangeTimeout = time.Second
)

func intervalOf(t *topology.Topology) time.Duration {
	return max(minInterval, time.Duration(len(t.Nodes))*intervalPerNode)
}

// Config is what a monitor works with. All fields are required.
type Config struct {
	Self        uint64
	Cluster     string
	Store       *storage.Store
	Topology    func() *topology.Topology
	Alive       func(node uint64) bool
	Conn        func(node uint64) grpc.ClientConnInterface
	Coordinator *coordinator.Coordinator
	// Sweep deletes the pages of the collections that a place no longer has.
	Sweep     func(context.Context, *topology.Namespace, storage.Place) error
	NowMillis func() int64
	Logger    *slog.Logger
	Metrics   prometheus.Registerer
	// Pacer is that of the node. Default: one that sees no clients.
	Pacer *pace.Pacer
}

// Monitor is the part of one node. It is safe for concurrent use.
type Monitor struct {
	cfg Config
	// Aggregator has to be served to the other nodes.
	Aggregator Aggregator
	// namespaces has those with a size limit. Only Run replaces the map.
	namespaces atomic.Pointer[map[uint32]*namespace]
	// near has the identifiers of those that were near their limits when Run last looked at them.
	near sync.Map
	// resting counts the passes that rest.
	resting atomic.Int32
}

// namespace is the state of one with a size limit.
type namespace struct {
	// total is its size in the cluster, and evicted counts the keys that this node has evicted.
	total, evicted atomic.Uint64
	// ages are those of this node's vnodes, from the last pass.
	ages atomic.Pointer[ages]
	// busy is set during a pass, and failing if the last one has failed.
	busy, failing atomic.Bool
	// full is what was last logged. Only Run uses it.
	full bool
}

// New returns a monitor. Run does the work.
func New(cfg Config) *Monitor {
	cfg.Pacer = cmp.Or(cfg.Pacer, new(pace.Pacer))
	m := &Monitor{cfg: cfg}
	m.Aggregator.topology = cfg.Topology
	m.namespaces.Store(&map[uint32]*namespace{})
	cfg.Metrics.MustRegister(collector{m})
	return m
}

// Size returns the bytes of the keys and values of a namespace in the whole cluster, or 0 if it has no limit or they are not known yet.
func (m *Monitor) Size(id uint32) uint64 {
	if n := (*m.namespaces.Load())[id]; n != nil {
		return n.total.Load()
	}
	return 0
}

// Sizes yields each namespace with a size limit, and its Size.
func (m *Monitor) Sizes(yield func(id uint32, bytes uint64) bool) {
	for id, n := range *m.namespaces.Load() {
		if !yield(id, n.total.Load()) {
			return
		}
	}
}

// NearLimit is Sizes for the namespaces that are near their limits. Its time does not grow with the number of the others.
func (m *Monitor) NearLimit(yield func(id uint32, bytes uint64) bool) {
	for id := range m.near.Range {
		if !yield(id.(uint32), m.Size(id.(uint32))) {
			return
		}
	}
}

// Evicted returns how many keys of a namespace this node has evicted.
func (m *Monitor) Evicted(id uint32) uint64 {
	if n := (*m.namespaces.Load())[id]; n != nil {
		return n.evicted.Load()
	}
	return 0
}

// reporter is the state of Run.
type reporter struct {
	*Monitor
	// due has the namespaces to look at next. Idle ones are not among them, so they cost nothing between two refreshes.
	due map[uint32]bool
	// refreshAt is when all namespaces are due. That also happens when the ring or alive changes.
	refreshAt time.Time
	followed  *topology.Topology
	alive     []bool
	// run and version are those of the aggregator's last response.
	run, version uint64
	passes       sync.WaitGroup
}

// Run reports and evicts until ctx ends.
func (m *Monitor) Run(ctx context.Context) {
	r := &reporter{Monitor: m, due: map[uint32]bool{}}
	defer r.passes.Wait()
	for pause := minInterval; chans.Await(ctx, time.After(pause)); {
		t := m.cfg.Topology()
		if t != r.followed {
			m.follow(t)
			r.noteTopology(t)
		}
		pause = time.Second
		if len(*m.namespaces.Load()) > 0 {
			pause = intervalOf(t)
			r.step(ctx, t)
		}
	}
}

// noteTopology makes the namespaces due that a new topology affects.
func (r *reporter) noteTopology(t *topology.Topology) {
	before := r.followed
	r.followed = t
	if before == nil || slices.ContainsFunc(t.Ring, func(v topology.Vnode) bool { return v.ChangedEpoch > before.Epoch }) {
		r.refreshAt = time.Time{}
		return
	}
	for i := range t.Namespaces {
		ns := &t.Namespaces[i]
		if was := before.NamespaceByID(ns.ID); was == nil || was.Limits != ns.Limits || was.ChangedEpoch != ns.ChangedEpoch {
			r.due[ns.ID] = true
		}
	}
}

// step reports the namespaces that are due, and begins the passes that these need.
func (r *reporter) step(ctx context.Context, t *topology.Topology) {
	due := r.takeDue(t)
	cutoffs := map[uint32]hlc.Timestamp{}
	for _, total := range r.exchange(ctx, t, due) {
		id := total.GetNamespaceId()
		if n := (*r.namespaces.Load())[id]; n != nil {
			n.total.Store(total.GetBytes())
			cutoffs[id], due[id] = hlc.Timestamp(total.GetCutoff()), n
		}
	}
	begun := 0
	for id, n := range due {
		ns := t.NamespaceByID(id)
		r.logChange(ns, n)
		if ns.Limits.Near(n.total.Load()) {
			r.near.Store(id, nil)
		} else {
			r.near.Delete(id)
		}
		if begun < maxNewPasses || cutoffs[id] != 0 {
			if p := r.nextPass(t, ns, n, cutoffs[id]); p != nil {
				begun++
				r.passes.Go(func() { p.run(ctx) })
			}
		}
		if begun >= maxNewPasses || r.restless(t, ns, n) {
			r.due[id] = true
		}
	}
}

// takeDue returns the namespaces to look at now.
func (r *reporter) takeDue(t *topology.Topology) map[uint32]*namespace {
	all := *r.namespaces.Load()
	for id := range r.cfg.Store.Sizes.TakeChanged {
		r.due[id] = true
	}
	defer clear(r.due)
	alive := topology.Convert(t.Nodes, func(n topology.Node) bool { return r.cfg.Alive(n.Incarnation) })
	if !slices.Equal(alive, r.alive) || !time.Now().Before(r.refreshAt) {
		r.alive, r.refreshAt = alive, time.Now().Add(refreshInterval)
		return maps.Clone(all)
	}
	due := make(map[uint32]*namespace, len(r.due))
	for id := range r.due {
		if n := all[id]; n != nil {
			due[id] = n
		}
	}
	return due
}

// restless reports whether a namespace may need a report or a pass before the next refresh, even if nothing is written.
func (r *reporter) restless(t *topology.Topology, ns *topology.Namespace, n *namespace) bool {
	if n.busy.Load() || (ns.Limits.Evict && n.ages.Load() != nil) {
		return true
	}
	refreshMillis := r.cfg.NowMillis() + refreshInterval.Milliseconds()
	_, first := r.places(t, ns)
	return slices.ContainsFunc(first, func(p storage.Place) bool { return r.cfg.Store.Sizes.Of(p).ExpiresAt <= refreshMillis })
}

// follow has the store count the namespaces that have a limit in a topology.
func (m *Monitor) follow(t *topology.Topology) {
	was, is, rules := *m.namespaces.Load(), map[uint32]*namespace{}, map[uint32]partition.Rule{}
	for i := range t.Namespaces {
		if ns := &t.Namespaces[i]; ns.Limits.MaxBytes > 0 {
			if rules[ns.ID], is[ns.ID] = ns.Partition, was[ns.ID]; is[ns.ID] == nil {
				is[ns.ID] = &namespace{}
			}
		}
	}
	m.cfg.Store.Sizes.Track(rules)
	m.namespaces.Store(&is)
	for id := range m.near.Range {
		if is[id.(uint32)] == nil {
			m.near.Delete(id)
		}
	}
}

// places returns those of a namespace that this node serves reads of, and those among them whose first live replica it is.
func (m *Monitor) places(t *topology.Topology, ns *topology.Namespace) (held, first []storage.Place) {
	if !t.Formed() {
		return nil, nil
	}
	for _, v := range t.VnodesOf(ns) {
		ahead := false
		for _, s := range t.Slots(v, ns.N) {
			if p := (storage.Place{Namespace: ns.ID, Vnode: v}); s.Read == m.cfg.Self {
				if held = append(held, p); !ahead {
					first = append(first, p)
				}
				break
			}
			ahead = ahead || s.Read != 0 && m.cfg.Alive(s.Read)
		}
	}
	return held, first
}

// exchange reports some namespaces to the aggregator, and returns the totals that have changed. If that fails, it returns none.
func (r *reporter) exchange(ctx context.Context, t *topology.Topology, namespaces map[uint32]*namespace) []*adminv1.NamespaceTotal {
	m := r.Monitor
	request := &adminv1.ExchangeSizesRequest{Incarnation: m.cfg.Self, Run: r.run, Version: r.version}
	for id, n := range namespaces {
		_, first := m.places(t, t.NamespaceByID(id))
		if len(first) == 0 {
			continue
		}
		sizes := &adminv1.NamespaceSizes{NamespaceId: id, Vnodes: map[uint32]uint64{}}
		if a := n.ages.Load(); a != nil { // first, since the ages after a pass with the sizes before it would evict twice
			sizes.Ages = a.proto()
		}
		for _, p := range first {
			if size := m.cfg.Store.Sizes.Of(p); size.Measured {
				sizes.Vnodes[p.Vnode] = size.Bytes
			} else {
				sizes.Unmeasured = append(sizes.Unmeasured, p.Vnode)
			}
		}
		request.Namespaces = append(request.Namespaces, sizes)
	}
	ctx, cancel := context.WithTimeout(rpc.MeantFor(ctx, m.cfg.Cluster), exchangeTimeout)
	defer cancel()
	var response *adminv1.ExchangeSizesResponse
	switch i := slices.IndexFunc(t.Nodes, func(n topology.Node) bool {
		return n.Incarnation == m.cfg.Self || m.cfg.Alive(n.Incarnation)
	}); {
	case i < 0:
	case t.Nodes[i].Incarnation == m.cfg.Self:
		response, _ = m.Aggregator.ExchangeSizes(ctx, request)
	default:
		response, _ = adminv1.NewQuotaServiceClient(m.cfg.Conn(t.Nodes[i].Incarnation)).ExchangeSizes(ctx, request)
	}
	if response.GetRun() == 0 || response.GetRun() != r.run { // the aggregator may lack earlier reports
		r.refreshAt = time.Time{}
	}
	r.run, r.version = response.GetRun(), response.GetVersion()
	return response.GetNamespaces()
}

// logChange logs when a namespace has become full, and when it has room again. One that stays near its limit may do so all the time, so
// the second waits until it is well below.
func (m *Monitor) logChange(ns *topology.Namespace, n *namespace) {
	switch size := n.total.Load(); {
	case !n.full && ns.Limits.Full(size):
		n.full = true
		m.cfg.Logger.Warn("namespace has reached its size limit, and refuses writes that add data", "namespace", ns.Name, "bytes", size, "limit", ns.Limits.MaxBytes)
	case n.full && !ns.Limits.Near(size):
		n.full = false
		m.cfg.Logger.Info("namespace is well below its size limit again", "namespace", ns.Name, "bytes", size, "limit", ns.Limits.MaxBytes)
	}
}

var (
	sizeDesc    = prometheus.NewDesc("kvasir_namespace_size_bytes", "Keys and values of a namespace with a size limit, in the whole cluster, without replicas.", []string{"namespace"}, nil)
	limitDesc   = prometheus.NewDesc("kvasir_namespace_limit_bytes", "The size limit of a namespace.", []string{"namespace", "when_full"}, nil)
	evictedDesc = prometheus.NewDesc("kvasir_namespace_evicted_total", "Keys that this node has evicted.", []string{"namespace"}, nil)
)

type collector struct{ *Monitor }

func (collector) Describe(out chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{sizeDesc, limitDesc, evictedDesc} {
		out <- d
	}
}

func (m collector) Collect(out chan<- prometheus.Metric) {
	t := m.cfg.Topology()
	for id, n := range *m.namespaces.Load() {
		if ns := t.NamespaceByID(id); ns != nil && ns.Limits.MaxBytes > 0 {
			out <- prometheus.MustNewConstMetric(sizeDesc, prometheus.GaugeValue, float64(n.total.Load()), ns.Name)
			out <- prometheus.MustNewConstMetric(limitDesc, prometheus.GaugeValue, float64(ns.Limits.MaxBytes), ns.Name, ns.Limits.WhenFull())
			out <- prometheus.MustNewConstMetric(evictedDesc, prometheus.CounterValue, float64(n.evicted.Load()), ns.Name)
		}
	}
}
