package storage

import (
	"cmp"
	"context"
	"math"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// LiveSizes counts the bytes of the keys and values that users have in the places of some namespaces. Use would not do for a limit: it
// is a minute old, and counts tombstones, so a delete would free nothing. Here a place is measured once, and from then on each write adds
// its difference to the record before it. That costs a read, so other namespaces are not counted.
//
// Nothing happens when a value expires. So a count is as of a time: it has the values that had not expired by then, and only another
// measurement drops the rest. It is safe for concurrent use.
type LiveSizes struct {
	store *Store
	// tracked has the partition rule of each namespace that is counted.
	tracked atomic.Pointer[map[uint32]partition.Rule]
	// places has a *liveSize for each Place.
	places sync.Map
	// changed has the namespaces whose counts have changed since the last call of TakeChanged.
	changed sync.Map
}

// LiveSize is the count of a place.
type LiveSize struct {
	Bytes uint64
	// Measured is false while Bytes has only the writes since the place is counted.
	Measured bool
	// ExpiresAt is at most when the first of the values expires, in milliseconds since 1970.
	ExpiresAt int64
}

type liveSize struct {
	mu sync.Mutex
	// all is the count, and recent the part of it from writes since the last measurement began, at asOf.
	all, recent tally
	asOf        int64
	measured    bool
}

type tally struct{ bytes, expiresAt int64 }

var emptyTally = tally{expiresAt: math.MaxInt64}

// add counts a record, or with the sign -1 takes it off, if it is a value that is live at a time.
func (t *tally) add(sign int64, v outline, asOf int64) {
	if v.expiresAt != 0 && v.expiresAt <= asOf {
		return
	}
	if t.bytes += sign * v.bytes; sign > 0 && v.expiresAt != 0 {
		t.expiresAt = min(t.expiresAt, v.expiresAt)
	}
}

// isData reports whether a key is that of a user's record or of a page. Heads and redo logs only repeat these.
func isData(rule partition.Rule, key []byte) bool {
	return !rule.Reserves(key) || partition.IsPage(key)
}

// Track sets which namespaces are counted. The store keeps the map.
func (z *LiveSizes) Track(rules map[uint32]partition.Rule) {
	z.tracked.Store(&rules)
	z.Forget(func(p Place) bool { _, tracked := rules[p.Namespace]; return !tracked })
}

// Forget drops the counts of some places, whose records have changed in another way than by Apply.
func (z *LiveSizes) Forget(matches func(Place) bool) {
	for p := range z.places.Range {
		if matches(p.(Place)) {
			z.places.Delete(p)
			z.noteChange(p.(Place).Namespace)
		}
	}
}

func (z *LiveSizes) noteChange(namespace uint32) {
	if _, noted := z.changed.Load(namespace); !noted {
		z.changed.Store(namespace, nil)
	}
}

// TakeChanged yields the namespaces in which a count has changed since they were last yielded.
func (z *LiveSizes) TakeChanged(yield func(namespace uint32) bool) {
	for namespace := range z.changed.Range {
		z.changed.Delete(namespace)
		if !yield(namespace.(uint32)) {
			return
		}
	}
}

// Of returns the count of a place.
func (z *LiveSizes) Of(p Place) LiveSize {
	found, ok := z.places.Load(p)
	if !ok {
		return LiveSize{}
	}
	l := found.(*liveSize)
	l.mu.Lock()
	defer l.mu.Unlock()
	return LiveSize{uint64(max(l.all.bytes, 0)), l.measured, l.all.expiresAt}
}

func (z *LiveSizes) entry(p Place) *liveSize {
	l, ok := z.places.Load(p)
	if !ok {
		l, _ = z.places.LoadOrStore(p, &liveSize{all: emptyTally, recent: emptyTally})
	}
	return l.(*liveSize)
}

func (z *LiveSizes) rule(namespace uint32) (rule partition.Rule, tracked bool) {
	if rules := z.tracked.Load(); rules != nil {
		rule, tracked = (*rules)[namespace]
	}
	return rule, tracked
}

// counts reports whether a write may change a count.
func (z *LiveSizes) counts(w *Write) bool {
	rule, tracked := z.rule(w.Namespace)
	return tracked && isData(rule, w.Key)
}

// note counts the change of a record.
func (z *LiveSizes) note(p Place, was, is outline) {
	defer z.noteChange(p.Namespace)
	l := z.entry(p)
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, t := range []*tally{&l.all, &l.recent} {
		if is.bytes == 0 || !mutant.On("overwrite-counted-twice") {
			t.add(-1, was, l.asOf)
		}
		t.add(1, is, l.asOf)
	}
}

// Measure counts a place as of a time, in milliseconds since 1970. It visits the values that it has there, in order and as they were
// when it began, also those that have expired. visit may block. Its arguments are valid only during the call. It does nothing if
// the namespace is no longer tracked.
// REQUIRES: nobody else measures the place.
func (z *LiveSizes) Measure(ctx context.Context, p Place, nowMillis int64, visit func(key []byte, rec *record.Record) error) error {
	rule, tracked := z.rule(p.Namespace)
	if !tracked {
		return nil
	}
	defer z.noteChange(p.Namespace)
	s, l := z.store, z.entry(p)
	lower, upper := recordRange(p, nil, nil)
	// With all latches held, each write is either in the iterator or in l.recent.
	var all stripeSet
	for i := range stripes {
		all.add(i)
	}
	s.latches.lock(&all)
	it, err := s.db.NewIter(&pebble.IterOptions{LowerBound: lower, UpperBound: upper})
	l.mu.Lock()
	l.recent, l.asOf = emptyTally, nowMillis
	l.mu.Unlock()
	if s.latches.unlock(&all); err != nil {
		return readError(err)
	}
	defer it.Close()
	tombstones := s.RangeTombstones(p)
	task, found := s.cfg.Background.Begin(), emptyTally
	defer task.End()
	for valid := it.First(); valid && err == nil; valid = it.Next() {
		key, rec := it.Key()[placeKeyLen:], record.Record{}
		if !isData(rule, key) {
			continue
		}
		encoded, failure := it.ValueAndErr()
		if task.Step(len(encoded)); failure == nil {
			rec, failure = record.Decode(encoded)
		}
		if err = cmp.Or(s.valueError(failure), ctx.Err()); err == nil && rec.Kind == record.Value && !tombstones.Deletes(key, encoded) {
			found.add(1, outlineOf(key, &rec), nowMillis)
			err = visit(key, &rec)
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if err = cmp.Or(err, s.valueError(it.Error())); err == nil {
		l.all = tally{found.bytes + l.recent.bytes, min(found.expiresAt, l.recent.expiresAt)}
	}
	l.measured = err == nil
	return err
}
