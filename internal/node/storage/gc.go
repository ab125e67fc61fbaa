package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// GCState is how far the garbage collection of a place's dead records has come. Both
// timestamps only rise, except that a certificate can be voided.
type GCState struct {
	// Promise: no first-hand write and no hint at or below it is accepted any more.
	Promise hlc.Timestamp
	// Certificate is the GC certificate: once, all WriteTargets held equal records at or below it, having
	// promised. Zero when there is none.
	Certificate hlc.Timestamp
	// WriteTargets are the incarnations that the certificate is for, ascending.
	WriteTargets []uint64
	// Learned is when this process learned of the certificate; it is not on disk.
	Learned time.Time
}

// encodeGCState writes format(1) promise(8) certificate(8) endpoints(uvarint each).
func encodeGCState(s GCState) []byte {
	b := []byte{1}
	b = binary.BigEndian.AppendUint64(b, uint64(s.Promise))
	b = binary.BigEndian.AppendUint64(b, uint64(s.Certificate))
	for _, e := range s.WriteTargets {
		b = binary.AppendUvarint(b, e)
	}
	return b
}

func decodeGCState(b []byte) (GCState, error) {
	b, err := decodeFormat("garbage collection state", b)
	if err != nil {
		return GCState{}, err
	}
	if len(b) < 16 {
		return GCState{}, fmt.Errorf("%w: garbage collection state of %d bytes", ErrCorrupt, len(b))
	}
	s := GCState{Promise: hlc.Timestamp(binary.BigEndian.Uint64(b)), Certificate: hlc.Timestamp(binary.BigEndian.Uint64(b[8:]))}
	for rest := b[16:]; len(rest) > 0; {
		e, n := binary.Uvarint(rest)
		if n <= 0 || n > 1 && rest[n-1] == 0 || len(s.WriteTargets) > 0 && e <= s.WriteTargets[len(s.WriteTargets)-1] {
			return GCState{}, fmt.Errorf("%w: endpoints of a certificate", ErrCorrupt)
		}
		s.WriteTargets = append(s.WriteTargets, e)
		rest = rest[n:]
	}
	if s.Certificate > s.Promise || (s.Certificate == 0) != (len(s.WriteTargets) == 0) {
		return GCState{}, fmt.Errorf("%w: garbage collection state: certificate %s, promise %s and %d nodes do not fit together", ErrCorrupt, s.Certificate, s.Promise, len(s.WriteTargets))
	}
	return s, nil
}

// GC keeps the promises and certificates under which dead records are removed, in memory and on disk.
type GC struct {
	*engine
	trees  *MerkleTrees
	states sync.Map // Place → *gcEntry
	// writing is held while a state is written.
	writing chanMutex
	// applies lets a promise wait for the applies that began before it.
	applies applyBarrier
	// promising counts the calls of Promise that are under way.
	promising atomic.Int32
}

type gcEntry struct {
	state atomic.Pointer[GCState] // what it points to is never changed
	// lateJoins counts the repairs at or below the promise that were joined.
	lateJoins atomic.Uint64
}

// entry returns the entry of a place, or nil.
func (g *GC) entry(p Place) *gcEntry {
	if v, ok := g.states.Load(p); ok {
		return v.(*gcEntry)
	}
	return nil
}

// newEntry returns the entry of a place, making one if there is none.
func (g *GC) newEntry(p Place) *gcEntry {
	fresh := &gcEntry{}
	fresh.state.Store(&GCState{})
	v, _ := g.states.LoadOrStore(p, fresh)
	return v.(*gcEntry)
}

func (g *GC) load() error {
	now := time.Now()
	return g.each([]byte{kindGC}, []byte{kindGC + 1}, func(key, value []byte) (bool, error) {
		p, err := decodePlace(key)
		if err != nil {
			return false, err
		}
		state, err := decodeGCState(value)
		if err != nil {
			return false, fmt.Errorf("namespace %d vnode %d: %w", p.Namespace, p.Vnode, err)
		}
		state.Learned = now
		g.newEntry(p).state.Store(&state)
		return true, nil
	})
}

// State returns how far the garbage collection of a place has come.
func (g *GC) State(p Place) GCState {
	if e := g.entry(p); e != nil {
		return *e.state.Load()
	}
	return GCState{}
}

// States visits the states of all places that have one, in no order, until visit returns false.
func (g *GC) States(visit func(Place, GCState) bool) {
	g.states.Range(func(p, e any) bool { return visit(p.(Place), *e.(*gcEntry).state.Load()) })
}

// Applying is a stretch of time in which the promises that State returns hold for an Apply: Promise
// waits for its end.
type Applying struct{ cohort *cohort }

// BeginApply begins an Applying. The caller must call End, after its Apply has
// returned and before it waits for the disk.
func (g *GC) BeginApply() Applying { return Applying{g.applies.enter()} }

// End ends an Applying.
func (a Applying) End() { a.cohort.leave() }

// KeptPromise returns the promise of a place, once no write at or below it can still become visible. Without mayWait, it reports false
// instead of waiting for that.
func (g *GC) KeptPromise(p Place, mayWait bool) (_ hlc.Timestamp, ok bool) {
	promise := g.State(p).Promise
	if g.promising.Load() == 0 {
		return promise, true
	}
	if mayWait {
		g.applies.wait()
	}
	return promise, mayWait
}

// Promise raises a place's promise to at least ts. When it returns the promise is on
// disk, and the records of every apply that may not have known of it are visible.
// A newcomer adopts its sources' promises with it, too.
func (g *GC) Promise(p Place, ts hlc.Timestamp) error {
	g.promising.Add(1)
	defer g.promising.Add(-1)
	_, err := g.change(func(s *GCState) { s.Promise = max(s.Promise, ts) }, p)
	if err != nil {
		return fmt.Errorf("promise for vnode %d of namespace %d: %w", p.Vnode, p.Namespace, err)
	}
	g.applies.wait()
	return nil
}

// Certify keeps a certificate for endpoints, given in ascending order, and returns
// when it is on disk. One that is lower than what is there for the same endpoints
// changes nothing.
func (g *GC) Certify(p Place, ts hlc.Timestamp, endpoints []uint64) error {
	_, err := g.change(func(s *GCState) {
		if slices.Equal(s.WriteTargets, endpoints) && ts <= s.Certificate {
			return
		}
		s.Promise = max(s.Promise, ts)
		s.Certificate, s.WriteTargets, s.Learned = ts, slices.Clone(endpoints), time.Now()
	}, p)
	if err != nil {
		return fmt.Errorf("certificate for vnode %d of namespace %d: %w", p.Vnode, p.Namespace, err)
	}
	return nil
}

// Void forgets the certificates of some places, as one commit, and returns when that is on disk.
// Promises stay: they bind the node whoever asked for them.
func (g *GC) Void(places ...Place) error {
	voided, err := g.change(func(s *GCState) { s.Certificate, s.WriteTargets, s.Learned = 0, nil, time.Time{} }, places...)
	if err != nil {
		return fmt.Errorf("void the certificates of %d vnodes: %w", len(places), err)
	}
	// The trees leave out records that a certificate allows to remove. Without it they count again.
	g.trees.forget(func(p Place) bool { return voided[p] })
	return nil
}

// change changes the states of some places in memory and, as one commit, on disk, and returns the
// places whose state is another one now. A raised promise takes effect before it is on disk, which
// refuses a few writes more than necessary; a certificate takes effect afterwards.
func (g *GC) change(change func(*GCState), places ...Place) (map[Place]bool, error) {
	g.writing.Lock()
	defer g.writing.Unlock()
	b := g.db.NewBatch()
	defer b.Close()
	var err error
	changed := map[Place]bool{}
	var settle []func()
	for _, p := range places {
		e := g.newEntry(p)
		old := e.state.Load()
		next := *old
		change(&next)
		if next.Promise == old.Promise && next.Certificate == old.Certificate && slices.Equal(next.WriteTargets, old.WriteTargets) {
			continue
		}
		early := *old
		early.Promise = next.Promise
		e.state.Store(&early)
		err = errors.Join(err, b.Set(placeKey(kindGC, p), encodeGCState(next), nil))
		changed[p] = true
		settle = append(settle, func() {
			if err != nil {
				next = *old // nobody was promised anything
			}
			e.state.Store(&next)
		})
	}
	if len(changed) == 0 {
		return nil, nil
	}
	err = errors.Join(err, g.commitSync(b))
	for _, f := range settle {
		f()
	}
	return changed, err
}

// LateJoins returns how many repairs at or below its promise have been joined into a place since the
// store was opened.
func (g *GC) LateJoins(p Place) uint64 {
	if e := g.entry(p); e != nil {
		return e.lateJoins.Load()
	}
	return 0
}

// late returns the entry that counts a repair which is being joined, if the repair is at or below the
// promise. A value whose expiry was changed after the promise is above it, however old the value is:
// otherwise collection would never finish in a vnode whose values keep getting a later expiry.
func (g *GC) late(p Place, v record.Version) *gcEntry {
	if e := g.entry(p); e != nil && v.Latest() <= e.state.Load().Promise {
		return e
	}
	return nil
}
