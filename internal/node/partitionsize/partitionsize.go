// Package partitionsize finds the largest partitions of a node, and those that have reached their limit. It estimates sizes from the
// leaves of the Merkle trees, in the background, so writes keep no counters. It refuses nothing itself.
package partitionsize

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/pace"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
)

const (
	// interval is the least pause between two passes over all places.
	interval = 5 * time.Second
	// keptPerPlace is how many partitions are remembered of a place, besides those that are large.
	keptPerPlace = 10
	// maxReadBytes is after how many bytes no further leaf is read that has several partitions.
	maxReadBytes = 4 << 20
	// A place above smallBytes is measured again once its tables have changed by 1/changeParts, or if it has a large partition.
	smallBytes  = 16 << 20
	changeParts = 8
)

// Config is what a monitor works with. All fields are required.
type Config struct {
	Self     uint64
	Store    *storage.Store
	Topology func() *topology.Topology
	Logger   *slog.Logger
	Metrics  prometheus.Registerer
	// Pacer is that of the node. Default: one that sees no clients.
	Pacer *pace.Pacer
}

// Size is about how much this node holds of a partition.
type Size struct {
	Namespace uint32
	Key       string
	storage.Use
}

// Monitor measures partitions. It is safe for concurrent use.
type Monitor struct {
	cfg Config
	// places has a *measurement for each storage.Place.
	places sync.Map
	// mostBytes is at least the size of the largest partition. Each status asks for Large, which need not visit all places if that is small.
	mostBytes atomic.Uint64
}

// measurement has the largest partitions of a place, the largest first, and what the place had in all.
type measurement struct {
	sizes      []Size
	use        storage.Use
	tableBytes uint64
}

func (m *measurement) largestBytes() uint64 {
	if len(m.sizes) == 0 {
		return 0
	}
	return m.sizes[0].Bytes
}

// New returns a monitor. Run does the work.
func New(cfg Config) *Monitor {
	cfg.Pacer = cmp.Or(cfg.Pacer, new(pace.Pacer))
	m := &Monitor{cfg: cfg}
	gauge := func(name, help string, value func() float64) {
		cfg.Metrics.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{Namespace: "kvasir", Subsystem: "partition", Name: name, Help: help}, value))
	}
	gauge("largest_bytes", "Approximate bytes of keys and records of the largest partition on this node.", func() float64 {
		if all := m.Largest(); len(all) > 0 {
			return float64(all[0].Bytes)
		}
		return 0
	})
	gauge("limit_bytes", "The setting max_partition_bytes.", func() float64 { return float64(m.limit()) })
	return m
}

func (m *Monitor) limit() uint64 { return uint64(m.cfg.Topology().Settings.MaxPartitionBytes) }

func (m *Monitor) isLarge(s Size) bool { return s.Bytes >= m.limit()/2 }

func (m *Monitor) of(p storage.Place) *measurement {
	if last, ok := m.places.Load(p); ok {
		return last.(*measurement)
	}
	return &measurement{}
}

// Full reports whether a partition of a place has reached the limit.
func (m *Monitor) Full(p storage.Place, key []byte) bool {
	for _, s := range m.of(p).sizes {
		if full := s.Bytes >= m.limit(); !full || s.Key == string(key) {
			return full
		}
	}
	return false
}

func largestFirst(a, b Size) int {
	return cmp.Or(cmp.Compare(b.Bytes, a.Bytes), cmp.Compare(a.Key, b.Key))
}

// Largest returns the largest partitions of each place, the largest first.
func (m *Monitor) Largest() (all []Size) {
	for _, last := range m.places.Range {
		all = append(all, last.(*measurement).sizes...)
	}
	slices.SortFunc(all, largestFirst)
	return all
}

// Large returns the size of each namespace's largest partition, if that has half of the limit or more.
func (m *Monitor) Large() map[uint32]uint64 {
	large := map[uint32]uint64{}
	if m.mostBytes.Load() < m.limit()/2 {
		return large
	}
	for _, last := range m.places.Range {
		if sizes := last.(*measurement).sizes; len(sizes) > 0 && m.isLarge(sizes[0]) {
			large[sizes[0].Namespace] = max(large[sizes[0].Namespace], sizes[0].Bytes)
		}
	}
	return large
}

// Run measures until ctx ends.
func (m *Monitor) Run(ctx context.Context) {
	for chans.Await(ctx, time.After(pace.Interval(interval, len(m.cfg.Topology().Namespaces)))) {
		if err := m.Measure(ctx); err != nil && ctx.Err() == nil {
			m.cfg.Logger.Warn("cannot measure partitions", "err", err)
		}
	}
}

// Measure makes one pass over all places. One that cannot be read keeps its last sizes.
func (m *Monitor) Measure(ctx context.Context) (err error) {
	var places []storage.Place
	t, held := m.cfg.Topology(), map[storage.Place]bool{}
	if t.HasPartitions() {
		places, err = m.cfg.Store.HeldBy(func(id uint32) bool {
			ns := t.NamespaceByID(id)
			return ns != nil && ns.Partition.Groups()
		})
	}
	for _, p := range places {
		if ns := t.NamespaceByID(p.Namespace); t.Holds(m.cfg.Self, p.Vnode, ns) && ctx.Err() == nil {
			began := time.Now()
			held[p], err = true, cmp.Or(m.measure(ctx, p, ns), err)
			m.cfg.Pacer.Yield(ctx, pace.MeasurePartitions, time.Since(began), nil)
		}
	}
	mostBytes := uint64(0)
	for p, last := range m.places.Range {
		if held[p.(storage.Place)] {
			mostBytes = max(mostBytes, last.(*measurement).largestBytes())
		} else {
			m.places.Delete(p)
		}
	}
	m.mostBytes.Store(mostBytes)
	return err
}

func (m *Monitor) measure(ctx context.Context, p storage.Place, ns *topology.Namespace) error {
	last, next := m.of(p), &measurement{}
	if last.use.Records == 0 || last.use.Bytes > smallBytes { // asking the tables costs more than measuring a small place
		next.tableBytes = m.cfg.Store.TableBytes(p)
	}
	change := max(next.tableBytes, last.tableBytes) - min(next.tableBytes, last.tableBytes)
	if last.tableBytes > smallBytes && change < last.tableBytes/changeParts && !slices.ContainsFunc(last.sizes, m.isLarge) {
		return nil
	}
	spans, err := m.cfg.Store.Trees.Spans(ctx, p)
	for _, s := range spans {
		next.use = sum(next.use, s.Use)
	}
	if next.sizes = last.sizes; err == nil && next.use != last.use {
		next.sizes, err = m.sizes(p, ns, spans)
	}
	if err == nil {
		m.places.Store(p, next)
		m.mostBytes.Store(max(m.mostBytes.Load(), next.largestBytes()))
	}
	return err
}

func sum(a, b storage.Use) storage.Use {
	return storage.Use{Records: a.Records + b.Records, Bytes: a.Bytes + b.Bytes}
}

// partitionOf returns the partition key of a key in a place. The bound of a span need not be a stored key, and would then hash to any shard.
// So a shard is known by its vnode.
func partitionOf(p storage.Place, ns *topology.Namespace) func(key []byte) string {
	if shard := slices.Index(ns.ShardVnodes.All(), p.Vnode); shard >= 0 {
		name := string(partition.OfHead(ns.Partition.Heads()[shard]))
		return func([]byte) string { return name }
	}
	return func(key []byte) string {
		name, _ := ns.Partition.Of(key)
		return string(name)
	}
}

// sizes counts each span for the partition of its first key. It reads the largest of those that end in another partition instead.
func (m *Monitor) sizes(p storage.Place, ns *topology.Namespace, spans []storage.Span) (sizes []Size, err error) {
	rule, nameOf := ns.Partition, partitionOf(p, ns)
	uses := map[string]storage.Use{}
	counts := func(key []byte) bool { return !rule.Reserves(key) || partition.IsPage(key) }
	count := func(key []byte, u storage.Use) {
		if name := nameOf(key); counts(key) {
			uses[name] = sum(uses[name], u)
		}
	}
	var mixed []int
	spans = append(spans, storage.Span{}) // where the last one ends
	for i, s := range spans[:len(spans)-1] {
		start, end := []byte(s.Start), []byte(spans[i+1].Start)
		if nameOf(start) == nameOf(end) && len(end) > 0 && counts(end) {
			count(start, s.Use)
		} else {
			mixed = append(mixed, i)
		}
	}
	slices.SortFunc(mixed, func(a, b int) int { return cmp.Compare(spans[b].Bytes, spans[a].Bytes) })
	read := 0
	for _, i := range mixed {
		keys := storage.Range{Place: p, Start: []byte(spans[i].Start), End: rule.RawEnd([]byte(spans[i+1].Start)), Unsynced: true}
		if read >= maxReadBytes || err != nil {
			count(keys.Start, spans[i].Use)
			continue
		}
		err = m.cfg.Store.ScanRange(keys, func(key, rec []byte) bool {
			read += len(key) + len(rec)
			count(key, storage.Use{Records: 1, Bytes: uint64(len(key) + len(rec))})
			return true
		})
	}
	for key, u := range uses {
		if s := (Size{p.Namespace, key, u}); u.Records > 1 || m.isLarge(s) {
			sizes = append(sizes, s)
		}
	}
	slices.SortFunc(sizes, largestFirst)
	for len(sizes) > keptPerPlace && !m.isLarge(sizes[len(sizes)-1]) {
		sizes = sizes[:len(sizes)-1]
	}
	return slices.Clone(sizes), err
}
