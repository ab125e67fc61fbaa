package feed

import (
	"cmp"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// change is a write on its way to watches, which share it.
type change struct {
	*kvv1.Change
	vnode   uint32
	at      hlc.Timestamp
	version record.Version
	// row is the time of the row from which it was emitted.
	row hlc.Timestamp
	// due is set once it is known to belong in the ordered stream.
	due bool
	// moved is set for a late change that has got a new time. repeated is set for one that was emitted before, when it was not late yet.
	moved, repeated bool
	// batch is the number of the shared batch that has it as an unordered change, or 0. It is set under the shared reader's lock.
	batch uint64
	// averted, unless it is 0, says that this is no write. It cancels the expiry of its key at that time, right before it (rule 25).
	averted int64
	// expiresAt is ExpiresAtMs by the time of the cluster.
	expiresAt int64
}

func (c *change) sizeBytes() int { return 256 + len(c.Key) + len(c.Value) }

// detached returns a copy that does not keep the page of its row in memory.
func (c *change) detached() *change {
	own := *c
	own.Change = proto.CloneOf(c.Change)
	return &own
}

// follows reports whether a change may have been made after a watch began, at a time and before a batch. The time alone is not
// enough: a later write may have an earlier timestamp, from the clock of another node.
func (c *change) follows(began hlc.Timestamp, batch uint64) bool {
	return c.at > began || c.batch == 0 && c.row > began || c.batch >= batch
}

// compareChanges orders by time. Of one key, that is the order in which the changes were made.
func compareChanges(a, b *change) int {
	return cmp.Or(cmp.Compare(a.at, b.at), cmp.Compare(a.row, b.row), a.version.Compare(b.version), cmp.Compare(a.ExpiresAtMs-1, b.ExpiresAtMs-1))
}

// emitter turns writes into changes. It remembers the last seconds, so that each write is emitted once and no key goes back.
type emitter struct {
	clock   *replica.Clock
	emitted map[changelog.WriteID]*change
	// latest has the last unordered change of each key.
	latest map[string]*change
	// due are the changes that wait for the watermark.
	due []*change
}

func newEmitter(clock *replica.Clock) emitter {
	return emitter{clock: clock, emitted: map[changelog.WriteID]*change{}, latest: map[string]*change{}}
}

func (t *emitter) newChange(e changelog.Effect) *change {
	return &change{vnode: e.Row.Vnode, at: e.At, version: e.Version, row: e.Row.Time, expiresAt: e.ExpiresAt, Change: &kvv1.Change{
		Key: e.Row.Key, Deleted: e.Kind == record.Tombstone, Value: e.Value, WithoutValue: e.Row.WithoutValue && e.Kind == record.Value,
		Version:     &kvv1.Version{Timestamp: uint64(e.Version.Time), Incarnation: e.Version.Incarnation, ChangedMs: uint64(e.Version.Changed)},
		ExpiresAtMs: uint64(t.clock.ForClients(e.ExpiresAt)), Timestamp: uint64(e.At), TimeMs: uint64(t.clock.ForClients(e.At.Millis())),
	}}
}

// emit returns the change of a write. A new one is added to the unordered stream, unless a later write of its key was emitted.
func (t *emitter) emit(e changelog.Effect, b *batch) *change {
	id := e.ID()
	c := t.emitted[id]
	if c != nil {
		c.row = max(c.row, e.Row.Time)
		return c
	}
	c = t.newChange(e)
	t.emitted[id] = c
	if last := t.latest[id.Key]; last == nil || cmp.Or(c.version.Compare(last.version), compareChanges(c, last)) > 0 {
		t.latest[id.Key], b.unordered = c, append(b.unordered, c)
	}
	return c
}

// avert adds the change that precedes a write with changelog.Write.Averted to the ordered stream.
func (t *emitter) avert(e changelog.Effect) {
	t.due = append(t.due, &change{Change: &kvv1.Change{Key: e.Row.Key}, vnode: e.Row.Vnode, at: hlc.At(e.Averted) - 1, row: e.Row.Time, version: e.Version, averted: e.Averted})
}

// emitLate emits the current record of a key in both streams, although a watermark has passed its time.
func (t *emitter) emitLate(e changelog.Effect, b *batch) {
	if t.emitted[e.ID()] != nil {
		return
	}
	delete(t.latest, string(e.Row.Key)) // a restored record may be older than a tombstone that is collected
	c := t.emit(e, b)
	c.Late, c.due, b.ordered = true, true, append(b.ordered, c)
	// The value is not remembered, or half a second of late rows would exceed lateBytes.
	memo := *c
	memo.Change = &kvv1.Change{Key: c.Key, ExpiresAtMs: c.ExpiresAtMs}
	t.emitted[e.ID()], t.latest[string(c.Key)] = &memo, &memo
}

// isDue reports whether a write has its place in the ordered stream. One that was only emitted unordered has none.
func (t *emitter) isDue(e changelog.Effect) bool {
	c := t.emitted[e.ID()]
	return c != nil && c.due
}

// emitOverdue emits a conditional write that the watermark has passed, at a new place in the ordered stream. All later writes of its key
// follow there, so it does not matter whether the write is still current.
func (t *emitter) emitOverdue(e changelog.Effect, at hlc.Timestamp, b *batch) {
	known := t.emitted[e.ID()] != nil
	c := t.emit(e, b)
	if !known {
		c.Late = true
	} else if !c.due && t.latest[string(c.Key)] == c {
		again := t.newChange(e)
		again.Late, again.repeated, b.unordered = true, true, append(b.unordered, again)
	}
	c.due, e.At = true, at
	moved := t.newChange(e)
	moved.Late, moved.moved, b.ordered = true, true, append(b.ordered, moved)
}

// releaseUpTo appends the changes up to a watermark to the ordered stream, and forgets the writes that no unread row can repeat.
func (t *emitter) releaseUpTo(watermark, read hlc.Timestamp, b *batch) {
	slices.SortFunc(t.due, compareChanges)
	n := 0
	for n < len(t.due) && t.due[n].at <= watermark {
		n++
	}
	b.ordered, t.due = append(b.ordered, t.due[:n]...), slices.Delete(t.due, 0, n)
	old := changelog.Before(read, closeInterval)
	maps.DeleteFunc(t.emitted, func(_ changelog.WriteID, c *change) bool { return max(c.row, c.at) < old })
	maps.DeleteFunc(t.latest, func(_ string, c *change) bool { return max(c.row, c.at) < old })
}
