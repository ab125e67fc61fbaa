// Package sweeper deletes the pages of compound values that were deleted, replaced or have expired. So none of those has to know of pages,
// whichever door it comes through. It finds suspects in this node's replica, and decides within a round of their partition. It does not
// know what pages contain.
package sweeper

import (
	"bytes"
	"cmp"
	"context"
	"log/slog"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/core/varint"
	"github.com/kvasirdb/kvasir/internal/node/coordinator"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

const (
	// interval is the pause between two passes over all places.
	interval = 5 * time.Second
	// restFactor says how long the sweeper rests after it has searched: this many times as long as that took. After a round it rests as
	// long as that took.
	restFactor = 19
	// A batch has at most batchPages and about batchBytes, and is found among batchRecords, most of which may be tombstones.
	batchBytes   = 1 << 20
	batchRecords = 10_000
)

var batchPages = metamorphic.Limit("sweeper.batchPages", 256, 2)

// Config is what a sweeper works with. All fields are required.
type Config struct {
	Self        uint64
	Store       *storage.Store
	Topology    func() *topology.Topology
	Coordinator *coordinator.Coordinator
	NowMillis   func() int64
	Logger      *slog.Logger
	Metrics     prometheus.Registerer
}

// Sweeper sweeps the partitions whose rounds this node runs.
type Sweeper struct {
	cfg   Config
	swept prometheus.Counter
}

// New returns a sweeper. Run does the work.
func New(cfg Config) *Sweeper {
	s := &Sweeper{cfg, prometheus.NewCounter(prometheus.CounterOpts{
		Namespace: "kvasir", Subsystem: "partition", Name: "swept_pages_total", Help: "Pages that were deleted after their collections.",
	})}
	cfg.Metrics.MustRegister(s.swept)
	return s
}

// Run sweeps until ctx ends.
func (s *Sweeper) Run(ctx context.Context) {
	for failing := false; chans.Await(ctx, time.After(interval)); {
		err := s.pass(ctx)
		if err != nil && !failing && ctx.Err() == nil {
			s.cfg.Logger.Warn("cannot free the space of deleted collections for the moment", "err", err)
		}
		failing = err != nil
	}
}

func (s *Sweeper) pass(ctx context.Context) error {
	t := s.cfg.Topology()
	if !t.HasPartitions() {
		return nil
	}
	places, err := s.cfg.Store.Held()
	for _, p := range places {
		// A restore may store pages before their owners.
		if ns := t.NamespaceByID(p.Namespace); ns != nil && ns.HasHeads() && !ns.ReadOnly && !backup.Unfinished(ns.Name) && t.Holds(s.cfg.Self, p.Vnode, ns) {
			err = cmp.Or(s.sweep(ctx, ns, p), err)
		}
	}
	return err
}

func (s *Sweeper) sweep(ctx context.Context, ns *topology.Namespace, p storage.Place) error {
	for start := partition.PagePrefix(nil); start != nil && ctx.Err() == nil; {
		began := time.Now()
		pages, next, err := s.suspects(ns, p, start)
		rest := restFactor * time.Since(began)
		if start = next; err == nil && len(pages) > 0 {
			var orphans bool
			if orphans, err = s.deleteOrphans(ctx, ns, pages); !orphans {
				start = afterValueOf(pages[0])
			}
			rest = time.Since(began)
		}
		if err != nil {
			return err
		}
		chans.Await(ctx, time.After(rest))
	}
	return nil
}

func afterValueOf(page []byte) []byte {
	id, _ := partition.SplitPageKey(page)
	return record.PrefixEnd(partition.PagePrefix(id))
}

// suspects looks at the first value with pages from a key on. It returns a batch of these unless this replica has their owner, and the key to
// continue from, which is nil at the end.
func (s *Sweeper) suspects(ns *topology.Namespace, p storage.Place, start []byte) (pages [][]byte, next []byte, err error) {
	var owner []byte // the key of the owner page
	visited, size := 0, 0
	err = s.cfg.Store.ScanRange(storage.Range{Place: p, Start: start, End: ns.Partition.RawEnd(nil), Unsynced: true}, func(key, encoded []byte) bool {
		if !partition.IsPage(key) || visited == 0 && !s.cfg.Coordinator.Proposes(ns, key) {
			return false
		}
		id, number := partition.SplitPageKey(key)
		own := ns.Partition.PageKey(key, id, partition.OwnerPage)
		if visited++; visited > batchRecords || len(pages) == batchPages || size > batchBytes || len(pages) > 0 && !bytes.Equal(own, owner) {
			next = bytes.Clone(key)
			return false
		}
		switch rec, _ := record.Decode(encoded); {
		case rec.Kind != record.Value:
		case number == partition.OwnerPage && s.owns(p, rec.Payload, id):
			next = afterValueOf(key)
			return false
		default:
			pages, owner, size = append(pages, bytes.Clone(key)), own, size+len(encoded)
		}
		return true
	})
	return pages, next, err
}

// owns reports whether a key has the value with an ID at this replica.
func (s *Sweeper) owns(p storage.Place, key, id []byte) bool {
	encoded, _ := s.cfg.Store.Get(p.Namespace, p.Vnode, key) // if it cannot be read, the round decides
	rec, _ := record.Decode(encoded)
	return rec.IsLive(s.cfg.NowMillis()) && bytes.Equal(partition.CompoundOf(rec.Payload).ID, id) && !mutant.On("live-pages-swept")
}

// A program is programMark, then the keys of an owner page and of the pages to delete, each after its length.
const programMark = 0x7f

// deleteOrphans deletes pages of one value, unless that is live.
func (s *Sweeper) deleteOrphans(ctx context.Context, ns *topology.Namespace, pages [][]byte) (deleted bool, _ error) {
	id, _ := partition.SplitPageKey(pages[0])
	owner := ns.Partition.PageKey(pages[0], id, partition.OwnerPage)
	program := varint.AppendBytes([]byte{programMark}, owner)
	for _, key := range pages {
		program = varint.AppendBytes(program, key)
	}
	reply, _, err := s.cfg.Coordinator.Run(ctx, ns, [][]byte{owner}, program, false)
	if reply != nil {
		s.swept.Add(float64(len(pages)))
	}
	return reply != nil, err
}

// Owns reports whether a program is for Interpret.
func Owns(program []byte) bool { return len(program) > 0 && program[0] == programMark }

// Interpret runs a program of a sweeper within a round.
func Interpret(program []byte, tx *coordinator.Tx) (_ caspaxos.Verdict, reply []byte) {
	in := varint.Reader{Rest: program[1:]}
	ownerPage := in.Bytes()
	owner, err := tx.Get(ownerPage)
	if err == nil && owner.GetFound() {
		id, _ := partition.SplitPageKey(ownerPage)
		if owner, err = tx.Get(owner.GetValue()); bytes.Equal(partition.CompoundOf(owner.GetValue()).ID, id) && !mutant.On("live-pages-swept") {
			return caspaxos.Declined, nil
		}
	}
	for len(in.Rest) > 0 && err == nil {
		err = tx.Write(&kvv1.BatchOperation{Key: in.Bytes(), Delete: true}, true)
	}
	if err != nil {
		return caspaxos.Declined, nil
	}
	return caspaxos.Applied, []byte{programMark}
}
