package quota

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/pace"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/redis/database"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

const (
	// Eviction frees one in freedParts of the limit. A pass reads all records, so that many bytes are read for each that is written.
	freedParts = 8
	// measureSlice is after how long a pass that evicts nothing lets another one have its turn.
	measureSlice = time.Second
	// failurePause follows a pass that has failed.
	failurePause = time.Second
	// maxVictimBytes bounds the keys of a batch, which has to stay below any max_batch_bytes.
	maxVictimBytes = 64 << 10
)

var batchVictims = metamorphic.Limit("quota.batchVictims", 512, 3)

// pass reads some places of a namespace. That measures them. If it is a survey, it also finds the ages of their records, and evicts those
// up to the cutoff.
type pass struct {
	*Monitor
	ns     *topology.Namespace
	state  *namespace
	places []storage.Place
	survey bool
	cutoff hlc.Timestamp
	// rests is set if the pass is only for values that have expired.
	rests bool
	ages  sampler
	// victims are still to be deleted.
	victims     []victim
	victimBytes int
	// id is that of the collection whose pages are being read, and ownerWritten when that was written. That is 1 if it no longer exists.
	id           []byte
	ownerWritten hlc.Timestamp
	// garbage is set if the place has pages of such collections.
	garbage bool
	// failure is the first delete that has failed.
	failure error
}

type victim struct {
	key     []byte
	version record.Version
}

// nextPass returns the pass that a namespace needs now, or nil. The caller must run it.
func (m *Monitor) nextPass(t *topology.Topology, ns *topology.Namespace, n *namespace, cutoff hlc.Timestamp) *pass {
	if n.busy.Load() {
		return nil
	}
	held, first := m.places(t, ns)
	p := &pass{Monitor: m, ns: ns, state: n, places: first, survey: true, cutoff: cutoff}
	if !p.needsSurvey() {
		now := m.cfg.NowMillis()
		due := func(expired bool, places []storage.Place) []storage.Place {
			return slices.DeleteFunc(slices.Clone(places), func(place storage.Place) bool {
				size := m.cfg.Store.Sizes.Of(place)
				return size.Measured && (!expired || size.ExpiresAt > now)
			})
		}
		// The other replicas count, too, so that they can take over at once.
		p.survey, p.cutoff = false, 0
		if p.places = due(false, first); len(p.places) == 0 {
			p.places = due(false, held)
		}
		if len(p.places) == 0 && m.resting.Load() == 0 {
			p.places, p.rests = due(true, first), true
			slices.SortFunc(p.places, func(a, b storage.Place) int {
				return cmp.Compare(m.cfg.Store.Sizes.Of(a).ExpiresAt, m.cfg.Store.Sizes.Of(b).ExpiresAt)
			})
		}
		if len(p.places) == 0 {
			return nil
		}
	}
	n.busy.Store(true)
	return p
}

// needsSurvey reports whether there is something to evict, or will soon be while too little is known of the ages.
func (p *pass) needsSurvey() bool {
	limit := p.ns.Limits.MaxBytes
	if !p.ns.Limits.Evict || !p.ns.Writable() || backup.Unfinished(p.ns.Name) || p.state.total.Load() < limit-limit/freedParts {
		return false
	}
	var known ages
	if a := p.state.ages.Load(); a != nil {
		known = *a
	}
	var has uint64
	for _, place := range p.places {
		has += p.cfg.Store.Sizes.Of(place).Bytes
	}
	return len(known) > 0 && known[0].until <= p.cutoff || known.sum() < has/2
}

func (p *pass) run(ctx context.Context) {
	began := time.Now()
	var err error
	for _, place := range p.places {
		if err = cmp.Or(err, p.read(ctx, place)); !p.survey && time.Since(began) > measureSlice || ctx.Err() != nil {
			break
		}
	}
	if p.survey {
		p.state.ages.Store(new(p.ages.histogram()))
	}
	if err = cmp.Or(err, p.failure); !p.state.failing.Swap(err != nil) && err != nil && ctx.Err() == nil {
		p.cfg.Logger.Warn("cannot measure a namespace, or evict its records, for the moment", "namespace", p.ns.Name, "err", err)
	}
	if err != nil {
		chans.Await(ctx, time.After(failurePause))
	}
	p.state.busy.Store(false)
	if p.rests {
		p.rest(ctx, time.Since(began))
	}
}

// rest keeps the node from measuring for expiries again for a while.
func (p *pass) rest(ctx context.Context, took time.Duration) {
	job := pace.MeasureExpiry
	if p.ns.Limits.Near(p.state.total.Load()) {
		job = pace.MeasureExpiryNearLimit
	}
	p.resting.Add(1)
	defer p.resting.Add(-1)
	p.cfg.Pacer.Yield(ctx, job, took, nil)
}

func (p *pass) read(ctx context.Context, place storage.Place) error {
	now, evicted := p.cfg.NowMillis(), p.state.evicted.Load()
	p.garbage = false
	err := p.cfg.Store.Sizes.Measure(ctx, place, now, func(key []byte, rec *record.Record) error {
		if !p.survey || !rec.IsLive(now) || database.IsInternal(key) {
			return nil
		}
		written, page := rec.Written().Time, p.ns.Partition.Reserves(key)
		if page {
			written = p.writtenOfPage(place, key, rec)
		}
		switch {
		case written > p.cutoff:
			p.ages.add(written, uint64(len(key)+len(rec.Payload)))
		case page:
			p.garbage = true
		default:
			p.victims, p.victimBytes = append(p.victims, victim{bytes.Clone(key), rec.Written()}), p.victimBytes+len(key)
			if len(p.victims) >= batchVictims || p.victimBytes >= maxVictimBytes {
				p.evict(ctx)
			}
		}
		return nil
	})
	if !p.ns.HasHeads() && place != p.places[len(p.places)-1] {
		return err
	}
	// What the heads have deleted still counts until it is stored, and so do the pages of collections. The next pass would evict more for it.
	if p.evict(ctx); p.state.evicted.Load() != evicted {
		err = cmp.Or(err, p.cfg.Coordinator.FlushHeads(ctx, p.ns, place.Vnode))
	}
	if p.garbage {
		err = cmp.Or(err, p.cfg.Sweep(ctx, p.ns, place), p.cfg.Coordinator.FlushHeads(ctx, p.ns, place.Vnode))
	}
	return err
}

// writtenOfPage returns when the collection of a page was written. Its first page names its key.
func (p *pass) writtenOfPage(place storage.Place, key []byte, rec *record.Record) hlc.Timestamp {
	if partition.IsTimer(key) {
		return max(p.stored(place, rec.Payload).Written().Time, 1)
	}
	id, number := partition.SplitPageKey(key)
	if bytes.Equal(id, p.id) {
		return p.ownerWritten
	}
	if p.id, p.ownerWritten = append(p.id[:0], id...), 1; number == partition.OwnerPage {
		if owner := p.stored(place, rec.Payload); owner.IsLive(p.cfg.NowMillis()) && bytes.Equal(partition.CompoundOf(owner.Payload).ID, id) {
			p.ownerWritten = owner.Written().Time
		}
	}
	return p.ownerWritten
}

// stored returns the record that this node has of a key now, or the zero one.
func (p *pass) stored(place storage.Place, key []byte) record.Record {
	encoded, _ := p.cfg.Store.Get(place.Namespace, place.Vnode, key)
	rec, _ := record.Decode(encoded)
	return rec
}

// evict deletes the victims that have not been written since the pass found them.
func (p *pass) evict(ctx context.Context) {
	t, victims := p.cfg.Topology(), p.victims
	p.victims, p.victimBytes = nil, 0
	ns := t.NamespaceByID(p.ns.ID)
	if ns == nil || ns.Limits != p.ns.Limits { // the cutoff was for other limits
		return
	}
	request := &kvv1.BatchRequest{Epoch: t.Epoch}
	for _, v := range victims {
		op := &kvv1.BatchOperation{Key: v.key, Delete: true}
		switch {
		case ns.Conditional:
			op.Condition = &kvv1.Condition{When: &kvv1.Condition_Version{Version: &kvv1.Version{Timestamp: uint64(v.version.Time), Incarnation: v.version.Incarnation}}}
		case p.stored(storage.Place{Namespace: ns.ID, Vnode: t.VnodeOf(ns, v.key)}, v.key).Written() != v.version:
			continue
		}
		request.Operations = append(request.Operations, op)
	}
	if len(request.Operations) == 0 {
		return
	}
	response, err := p.cfg.Coordinator.EvictRecords(ctx, ns, request)
	for _, r := range response.GetResults() {
		if e := kverror.FromProto(r.GetError()); e == nil {
			p.state.evicted.Add(1)
		} else if e.Reason != kverror.ReasonConditionFailed && err == nil {
			err = e
		}
	}
	p.failure = cmp.Or(p.failure, err)
}
