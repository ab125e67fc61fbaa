package feed

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// sharedRetention is how long a shared reader keeps its batches, if it has room. A watch that falls further behind must catch up.
const sharedRetention = 15 * time.Second

// sharedReader reads the log of a namespace as it is written, once for all watches of this node that have caught up. It never waits for
// them.
type sharedReader struct {
	key    sharedKey
	cancel context.CancelFunc
	// users is guarded by the lock of the service.
	users int
	mu    struct {
		sync.Mutex
		// ready is set once watches may attach, ended once the reader has failed.
		ready, ended bool
		// first is the number of batches[0], and before the position before it.
		first   uint64
		before  position
		batches []sharedBatch
		bytes   int
		// dropped is the latest time of an unordered change that is no longer kept.
		dropped hlc.Timestamp
		// carriedUntil is that of the last batch that is no longer kept.
		carriedUntil hlc.Timestamp
		readerState
		// changed is closed and replaced when anything above has changed.
		changed chan struct{}
	}
}

type sharedBatch struct {
	batch
	made  time.Time
	bytes int
	// carriedUntil is that of the reader after the batch.
	carriedUntil hlc.Timestamp
}

type sharedKey struct {
	origin
	// gathers is for ordered watches that have a position. One from now would take the rows that have gathered for later ones.
	preview, gathers bool
}

// acquireShared returns the shared reader of a log, and starts it if necessary. releaseShared must be called.
func (s *Service) acquireShared(o sharedKey, ns *topology.Namespace) *sharedReader {
	s.mu.Lock()
	defer s.mu.Unlock()
	t := s.mu.shared[o]
	if t == nil {
		ctx, cancel := context.WithCancel(context.Background())
		t = &sharedReader{key: o, cancel: cancel}
		t.mu.first, t.mu.changed = 1, make(chan struct{})
		r := s.freshReader(o.origin, ns, selection{})
		r.follow, r.preview, r.gathers = true, o.preview, o.gathers
		s.mu.shared[o] = t
		s.running.Go(func() {
			t.run(ctx, r)
			s.forgetShared(t)
			t.update(func() { t.mu.ended = true })
		})
	}
	t.users++
	return t
}

func (s *Service) releaseShared(t *sharedReader) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if t.users--; t.users == 0 {
		t.cancel()
		if s.mu.shared[t.key] == t {
			delete(s.mu.shared, t.key)
		}
	}
}

func (s *Service) forgetShared(t *sharedReader) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.shared[t.key] == t {
		delete(s.mu.shared, t.key)
	}
}

// freshReader returns a reader that begins at the latest time that every log closes, wherever the logs begin.
func (s *Service) freshReader(o origin, ns *topology.Namespace, keys selection) *reader {
	at := changelog.Before(s.assuredClosed(ns), changelog.MaxRound)
	r := s.newReader(o, ns, keys, position{watermark: at, allRead: at})
	r.fresh = true
	return r
}

func (t *sharedReader) update(do func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	do()
	close(t.mu.changed)
	t.mu.changed = make(chan struct{})
}

// run reads until ctx ends or the log does. Its watches then find out the cause for themselves.
func (t *sharedReader) run(ctx context.Context, r *reader) {
	start, ready := r.position, false
	for began := time.Now(); ; {
		wait := closeInterval
		if !ready {
			wait = 5 * time.Millisecond << min(time.Since(began)/(50*time.Millisecond), 6)
		}
		b, err := r.next(ctx, time.Now().Add(wait))
		if err != nil {
			return
		}
		// A watch from now must not get earlier changes, so those are emitted first. A reader that has fallen back to closed rows may not
		// follow again for as long as the load lasts.
		ready = ready || !r.fresh && (!r.following() || r.live() && len(r.rows.quorumAcked) == 0)
		state := r.state()
		t.update(func() {
			if t.mu.first == 1 {
				start.baseline = r.baseline
				t.mu.before = start
			}
			t.mu.ready, t.mu.readerState = ready, state
			t.add(sharedBatch{batch: b, made: time.Now(), carriedUntil: r.carriedUntil}, r.cfg.SharedReaderBytes)
		})
	}
}

// add adds a batch, and drops old ones.
// REQUIRES: t.mu is held.
func (t *sharedReader) add(added sharedBatch, room int) {
	b, m := added.batch, &t.mu
	for _, c := range b.unordered {
		c.batch = m.first + uint64(len(m.batches))
		added.bytes += c.sizeBytes()
	}
	for _, c := range b.ordered {
		added.bytes += c.sizeBytes()
	}
	m.batches, m.bytes = append(m.batches, added), m.bytes+added.bytes
	for len(m.batches) > 1 && (m.bytes > room || added.made.Sub(m.batches[0].made) > sharedRetention) {
		old := m.batches[0]
		for _, c := range old.unordered {
			m.dropped = max(m.dropped, c.at)
		}
		m.batches[0], m.carriedUntil = sharedBatch{}, old.carriedUntil
		m.first, m.before, m.batches, m.bytes = m.first+1, old.position, m.batches[1:], m.bytes-old.bytes
	}
}

// cursor is the place of a watch in the batches of a shared reader.
type cursor struct {
	// next is the number of the next batch. Late changes of batches before lateFrom are not wanted.
	next, lateFrom uint64
	// asked is when a watch from now began. It is 0 for a watch that comes from a position.
	asked hlc.Timestamp
}

// wanted returns the changes of the next batch, without those that were made before a watch from now. Of a transaction it returns all
// that the batch has, or none.
func (s cursor) wanted(changes []*change) []*change {
	early := func(c *change) bool { return !c.Late && !c.follows(s.asked, s.lateFrom) }
	if s.asked == 0 || !slices.ContainsFunc(changes, early) {
		return changes
	}
	kept := map[[2]uint64]bool{}
	transaction := func(c *change) [2]uint64 { return [2]uint64{uint64(c.at), c.version.Incarnation} }
	for _, c := range changes {
		kept[transaction(c)] = kept[transaction(c)] || !early(c)
	}
	return slices.DeleteFunc(slices.Clone(changes), func(c *change) bool { return !kept[transaction(c)] })
}

// delivers reports whether a change of the next batch is new to a watch that attached at a watermark.
func (s cursor) delivers(c *change, attachedAt hlc.Timestamp) bool {
	if c.Late && !c.moved {
		return s.next >= s.lateFrom && (!c.repeated || c.at <= attachedAt)
	}
	return c.at > attachedAt
}

// placedEarlier reports whether the shared reader has placed a carried write before a watermark, at which a reader of other logs may not
// have known of it yet. A watch that comes from there would skip the write (rule 16).
func (t *sharedReader) placedEarlier(than hlc.Timestamp) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	watermark, carriedUntil := t.mu.before.watermark, t.mu.carriedUntil
	for i := 0; i < len(t.mu.batches) && watermark < than; i++ {
		watermark, carriedUntil = t.mu.batches[i].watermark, t.mu.batches[i].carriedUntil
	}
	return changelog.Before(carriedUntil, changelog.MaxRound) > than
}

// REQUIRES: t.mu is held.
func (t *sharedReader) attachable() bool { return t.mu.ready && !t.mu.ended }

// cursorAtEnd returns the cursor and position for a watch from now. The cursor is zero if the shared reader is not ready.
func (t *sharedReader) cursorAtEnd() (cursor, position) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.attachable() {
		return cursor{}, position{}
	}
	// The watch needs nothing of the logs that the shared reader skipped earlier.
	at := t.mu.batches[len(t.mu.batches)-1].position
	at.allRead = at.watermark
	return cursor{next: t.mu.first, lateFrom: t.mu.first + uint64(len(t.mu.batches))}, at
}

// cursorAt returns a cursor from which a watch gets everything after a position, or the zero cursor if there is none.
func (t *sharedReader) cursorAt(p position, inOrder bool) cursor {
	t.mu.Lock()
	defer t.mu.Unlock()
	m := &t.mu
	lostUnordered := !inOrder && m.dropped > p.watermark
	if !t.attachable() || !m.before.covers(p) || lostUnordered {
		return cursor{}
	}
	before, s := m.before, cursor{next: m.first, lateFrom: m.first}
	for _, b := range m.batches {
		if b.watermark > p.watermark {
			break
		}
		if b.watermark > before.watermark { // the watch may have left between two batches of one watermark
			before, s.lateFrom = b.position, s.next+1
		}
		s.next++
	}
	if m.allResponsive && p.skippedLogsReadBy(before) {
		return cursor{} // it has to read the logs that it has skipped, and now it can
	}
	s.next = m.first
	return s
}

// state returns the reader's state, and a channel that is closed by the next update.
func (t *sharedReader) state() (_ readerState, changed <-chan struct{}, running bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.mu.readerState, t.mu.changed, !t.mu.ended
}

// batchesFrom returns the batches from a number on, the position before them, and a channel that is closed when there are more. ok is false
// if they have been dropped.
func (t *sharedReader) batchesFrom(next uint64) (batches []batch, before position, _ readerState, changed <-chan struct{}, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	m := &t.mu
	if m.ended || next < m.first {
		return nil, position{}, m.readerState, m.changed, false
	}
	if before = m.before; next > m.first {
		before = m.batches[next-m.first-1].position
	}
	// A watch that is slow to send holds on to what it gets.
	for i, bytes := int(next-m.first), 0; i < len(m.batches); i++ {
		if bytes > responseBytes {
			return batches, before, m.readerState, closedChannel, true
		}
		batches, bytes = append(batches, m.batches[i].batch), bytes+m.batches[i].bytes
	}
	return batches, before, m.readerState, m.changed, true
}

var closedChannel = func() chan struct{} {
	c := make(chan struct{})
	close(c)
	return c
}()
