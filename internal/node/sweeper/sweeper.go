// Package sweeper deletes what large values and programs leave behind: the pages of compound values that were deleted, replaced or have
// expired, the trash pages of live ones, and the redo logs of programs that have not committed. So no request has to know of pages,
// whichever door it comes through. It also removes the expired fields of hashes. It finds suspects in this node's replica, and decides within a round of their partition.
package sweeper

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/core/varint"
	"github.com/kvasirdb/kvasir/internal/node/coordinator"
	"github.com/kvasirdb/kvasir/internal/node/pace"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/redis/collection"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
)

const (
	// interval is the pause between two passes over all places, and shortInterval that after a pass which has deleted something.
	interval, shortInterval = 5 * time.Second, 250 * time.Millisecond
	// A batch has at most batchPages and about batchBytes, and is found among batchRecords, most of which may be tombstones.
	batchBytes   = 4 << 20
	batchRecords = 20_000
	// partitionsAtOnce is how many programs of a batch run at once.
	partitionsAtOnce = 128
)

var batchPages = metamorphic.Limit("sweeper.batchPages", 4096, 2)

// Config is what a sweeper works with. All fields are required.
type Config struct {
	Self        uint64
	Store       *storage.Store
	Topology    func() *topology.Topology
	Coordinator *coordinator.Coordinator
	NowMillis   func() int64
	Logger      *slog.Logger
	Metrics     prometheus.Registerer
	// Pacer is that of the node. Default: one that sees no clients.
	Pacer *pace.Pacer
	// NewTimers are those of the store. Default: none are ever new.
	NewTimers *storage.NewTimers
}

// Sweeper sweeps the partitions whose rounds this node runs.
type Sweeper struct {
	cfg   Config
	swept prometheus.Counter
	// deleted is set if the pass has deleted pages.
	deleted atomic.Bool
	// audited is when a pass has last checked all timers.
	audited time.Time
}

// New returns a sweeper. Run does the work.
func New(cfg Config) *Sweeper {
	cfg.Pacer = cmp.Or(cfg.Pacer, new(pace.Pacer))
	cfg.NewTimers = cmp.Or(cfg.NewTimers, new(storage.NewTimers))
	s := &Sweeper{cfg: cfg, audited: time.Now(), swept: prometheus.NewCounter(prometheus.CounterOpts{
		Namespace: "kvasir", Subsystem: "partition", Name: "swept_pages_total", Help: "Pages of deleted collections that were removed in the background.",
	})}
	cfg.Metrics.MustRegister(s.swept)
	return s
}

// Run sweeps until ctx ends.
func (s *Sweeper) Run(ctx context.Context) {
	var timers sync.WaitGroup
	defer timers.Wait()
	timers.Go(func() { s.runTimers(ctx) })
	for failing, pause := false, interval; chans.Await(ctx, time.After(pause)); {
		err := s.pass(ctx)
		if err != nil && !failing && ctx.Err() == nil {
			s.cfg.Logger.Warn("cannot free the space of deleted collections for the moment", "err", err)
		}
		failing, pause = err != nil, pace.Interval(interval, len(s.cfg.Topology().Namespaces))
		if s.deleted.Swap(false) {
			pause = shortInterval
		}
	}
}

// places returns those of this node that can have collections.
func (s *Sweeper) places(t *topology.Topology) ([]storage.Place, error) {
	if !t.HasPartitions() {
		return nil, nil
	}
	return s.cfg.Store.HeldBy(func(id uint32) bool {
		ns := t.NamespaceByID(id)
		return ns != nil && ns.HasHeads()
	})
}

// maySweep reports whether rows of a namespace may be deleted. A restore may store pages before their owners.
func maySweep(ns *topology.Namespace) bool {
	return (ns.Writable() || mutant.On("copy-swept")) && !backup.Unfinished(ns.Name)
}

func (s *Sweeper) pass(ctx context.Context) error {
	t := s.cfg.Topology()
	audits := time.Since(s.audited) > auditInterval
	if audits {
		defer func() { s.audited = time.Now() }()
	}
	places, err := s.places(t)
	for _, p := range places {
		ns := t.NamespaceByID(p.Namespace)
		if !t.Holds(s.cfg.Self, p.Vnode, ns) {
			continue
		}
		err = cmp.Or(s.resumeLocks(ctx, ns, p), err)
		if maySweep(ns) {
			err = cmp.Or(s.sweepPages(ctx, ns, p, audits), s.sweepSegments(ctx, ns, p), err)
		}
	}
	return err
}

// resumeLocks starts a round of each partition that has been locked for a while without one. Its proposer may have died, and ordered watches
// wait for the lock even if no request does.
func (s *Sweeper) resumeLocks(ctx context.Context, ns *topology.Namespace, p storage.Place) error {
	return s.cfg.Store.ScanOpenHeads(p.Namespace, []uint32{p.Vnode}, nil, nil, func(_ uint32, key, header []byte) bool {
		if record.TimeOf(header).Millis() < s.cfg.NowMillis()-interval.Milliseconds() {
			encoded, _ := s.cfg.Store.Get(p.Namespace, p.Vnode, key) // a damaged head is the business of repair
			head, _ := record.Decode(encoded)
			rows, _ := partition.DecodeRows(head.Payload)
			if slices.ContainsFunc(rows.Locks(), partition.Row.IsHeld) {
				_ = s.cfg.Coordinator.Preempt(ctx, ns, key) // it fails if the program still runs
			}
		}
		return ctx.Err() == nil
	})
}

// batch is what a search has found.
type batch struct {
	// programs has one for each partition, by the key of an absent page that names it.
	programs map[string][]byte
	// suspects, live and dead count the rows that were visited. bytes is the size of the suspects.
	suspects, live, dead, bytes int
	// unfinished is set if a program has left expired fields.
	unfinished atomic.Bool
}

func (b *batch) add(rule partition.Rule, key, encoded []byte) {
	name := string(rule.PageKey(key, make([]byte, partition.IDBytes), partition.OwnerPage))
	if b.programs == nil {
		b.programs = map[string][]byte{}
	}
	if b.programs[name] == nil {
		b.programs[name] = []byte{programMark}
	}
	b.programs[name], b.suspects, b.bytes = varint.AppendBytes(b.programs[name], key), b.suspects+1, b.bytes+len(encoded)
}

func (b *batch) full() bool {
	return b.suspects >= batchPages || b.bytes > batchBytes || b.live+b.dead > batchRecords
}

// inVain returns the share of a search that has found nothing. A tombstone takes little of the time of a live value.
func (b *batch) inVain() float64 {
	others := float64(b.live) + float64(b.dead)/32
	return others / (others + float64(b.suspects) + 1)
}

// SweepPages deletes the pages of a place that are garbage, in the partitions whose rounds this node runs.
func (s *Sweeper) SweepPages(ctx context.Context, ns *topology.Namespace, p storage.Place) error {
	return s.sweepPages(ctx, ns, p, true)
}

// sweepPages is SweepPages, which passes over the timers unless it audits them.
func (s *Sweeper) sweepPages(ctx context.Context, ns *topology.Namespace, p storage.Place, audits bool) (err error) {
	for start := partition.PagePrefix(nil); start != nil && err == nil && ctx.Err() == nil; {
		var b batch
		began := time.Now()
		for start != nil && err == nil && !b.full() {
			start, err = s.search(ns, p, start, audits, &b)
		}
		// The more garbage a search finds, the less the sweeper rests, so it keeps up with any load.
		wasted := time.Duration(b.inVain() * float64(time.Since(began)))
		if err = cmp.Or(err, s.run(ctx, ns, &b)); start != nil {
			s.cfg.Pacer.Yield(ctx, pace.SweepPages, wasted, nil)
		}
	}
	return err
}

// search adds the suspects from a key on, up to the first value that is live. It returns the key to continue from, or nil at the end.
func (s *Sweeper) search(ns *topology.Namespace, p storage.Place, start []byte, audits bool, b *batch) (next []byte, _ error) {
	first := true
	err := s.cfg.Store.ScanRange(storage.Range{Place: p, Start: start, End: ns.Partition.RawEnd(nil), Unsynced: true}, func(key, encoded []byte) bool {
		if !partition.IsPage(key) || first && !s.cfg.Coordinator.Proposes(ns, key) {
			return false
		}
		id, number := partition.SplitPageKey(key)
		switch first = false; {
		case b.full():
			next = bytes.Clone(key)
		case partition.IsTimer(key) && !audits:
			next = partition.TimersEnd()
		case !record.Lasts(encoded):
			b.dead++
		case partition.IsTimer(key) && isTimerOf(ns.Partition, key, s.ownerOf(p, encoded)):
			b.live++
		case number == partition.OwnerPage && s.owns(p, encoded, id):
			b.live, next = b.live+1, binary.BigEndian.AppendUint64(partition.PagePrefix(id), collection.FirstTrashPage)
		default:
			b.add(ns.Partition, key, encoded)
		}
		return next == nil
	})
	return next, err
}

// owner is a stored key with its value, which is nil if the key has none.
type owner struct{ key, value []byte }

// ownerOf returns the key in an encoded owner page or timer, as this replica has it.
func (s *Sweeper) ownerOf(p storage.Place, encodedPage []byte) owner {
	page, _ := record.Decode(encodedPage)
	encoded, _ := s.cfg.Store.Get(p.Namespace, p.Vnode, page.Payload) // if it cannot be read, the round decides
	if rec, _ := record.Decode(encoded); rec.IsLive(s.cfg.NowMillis()) {
		return owner{page.Payload, rec.Payload}
	}
	return owner{key: page.Payload}
}

// owns reports whether the key in an encoded owner page has the value with an ID at this replica.
func (s *Sweeper) owns(p storage.Place, ownerPage, id []byte) bool {
	return bytes.Equal(partition.CompoundOf(s.ownerOf(p, ownerPage).value).ID, id) && !mutant.On("live-pages-swept")
}

// sweepSegments deletes redo logs. Its programs run only while their partitions are not locked, and then no log can be of use.
func (s *Sweeper) sweepSegments(ctx context.Context, ns *topology.Namespace, p storage.Place) error {
	var b batch
	start, end := partition.SegmentRange()
	err := s.cfg.Store.ScanRange(storage.Range{Place: p, Start: start, End: end, Unsynced: true}, func(key, encoded []byte) bool {
		// Most younger ones belong to a program that runs, for which this would only wait.
		if record.Lasts(encoded) && record.TimeOf(encoded).Millis() < s.cfg.NowMillis()-6*interval.Milliseconds() && s.cfg.Coordinator.Proposes(ns, key) {
			b.add(ns.Partition, key, encoded)
		}
		return !b.full()
	})
	if b.suspects > 0 {
		s.deleted.Store(true)
	}
	return cmp.Or(err, s.run(ctx, ns, &b))
}

// run runs the programs of a batch.
func (s *Sweeper) run(ctx context.Context, ns *topology.Namespace, b *batch) error {
	var programs errgroup.Group
	programs.SetLimit(partitionsAtOnce)
	for name, program := range b.programs {
		programs.Go(func() error {
			reply, _, err := s.cfg.Coordinator.Run(ctx, ns, [][]byte{[]byte(name)}, program, 0, false)
			in := varint.Reader{Rest: reply[min(len(reply), 1):]}
			if deleted := in.Number(); deleted > 0 {
				s.swept.Add(float64(deleted))
				s.deleted.Store(true)
			}
			if left := in.Number(); left > 0 {
				b.unfinished.Store(true)
			}
			return err
		})
	}
	return programs.Wait()
}
