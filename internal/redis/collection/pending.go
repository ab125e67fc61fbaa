package collection

import (
	"encoding/binary"
	"iter"

	"github.com/kvasirdb/kvasir/internal/core/varint"
)

// Pending is an entry that was delivered, and is not acknowledged.
type Pending struct {
	ID          ID
	Consumer    []byte
	DeliveredAt int64
	Deliveries  int
	// Released is set if the entry was given back to its group. It then has neither a consumer nor a time.
	Released bool
	// turn orders the entries of a timed group that were delivered in the same millisecond.
	turn uint64
}

// Find returns the pending entry with an ID.
func (g *Group) Find(id ID) (_ Pending, found bool) {
	value, found := g.tree().Get(id.after(g.prefix('p')))
	return decodePending(id, value, g.timed), found
}

func decodePending(id ID, value []byte, timed bool) Pending {
	in := varint.Reader{Rest: value}
	p := Pending{ID: id}
	p.DeliveredAt = int64(in.Number())
	p.Deliveries = int(in.Number())
	if timed {
		p.turn = in.Number()
		p.Released = in.Number() != 0
	}
	p.Consumer = in.Rest
	return p
}

// Assign adds or replaces a pending entry. One that is released makes the group timed.
func (g *Group) Assign(p Pending) {
	if p.Released {
		g.OrderByTime()
	}
	g.Acknowledge(p.ID)
	g.putPending(p)
	if !p.Released {
		g.tree().Put(p.ID.after(g.PendingOf(p.Consumer).prefix), nil)
	}
}

func (g *Group) putPending(p Pending) {
	value := binary.AppendUvarint(nil, uint64(p.DeliveredAt))
	value = binary.AppendUvarint(value, uint64(p.Deliveries))
	if g.timed {
		p.turn = g.nextTurn(p.DeliveredAt)
		g.tree().Put(g.timeKey(p), p.ID.after(nil))
		released := byte(0)
		if p.Released {
			released = 1
		}
		value = append(binary.AppendUvarint(value, p.turn), released)
	}
	g.tree().Put(p.ID.after(g.prefix('p')), append(value, p.Consumer...))
}

// Acknowledge removes a pending entry, and reports whether there was one.
func (g *Group) Acknowledge(id ID) bool {
	p, found := g.Find(id)
	if !found {
		return false
	}
	g.tree().Delete(id.after(g.prefix('p')))
	g.tree().Delete(id.after(g.PendingOf(p.Consumer).prefix))
	if g.timed {
		g.tree().Delete(g.timeKey(p))
	}
	return true
}

func (g *Group) timePrefix(at int64) []byte {
	return binary.BigEndian.AppendUint64(g.prefix('t'), uint64(at))
}

func (g *Group) timeKey(p Pending) []byte {
	return binary.BigEndian.AppendUint64(g.timePrefix(p.DeliveredAt), p.turn)
}

func (g *Group) nextTurn(at int64) uint64 {
	prefix := g.timePrefix(at)
	from, to := g.Stream.ranksOf(prefix)
	if from == to {
		return 0
	}
	key, _ := g.tree().At(to - 1)
	_, rest := cut(key, len(prefix))
	return decodeTurn(rest) + 1
}

// OrderByTime makes the group timed, and reports whether that has changed it. A timed group also keeps its pending entries in the order of
// their deliveries. That costs a further write for each delivery, so a group stays without this index until a command needs it.
// REQUIRES: the cluster has topology.VersionRedis8.
func (g *Group) OrderByTime() (changed bool) {
	if g.timed {
		return false
	}
	g.timed = true
	g.Put()
	prefix := g.prefix('p')
	from, to := g.Stream.ranksOf(prefix)
	for rank := from; rank < to; rank++ { // the keys of the index come later in the tree, so these ranks stay
		g.Stream.space.Step(1)
		key, value := g.tree().At(rank)
		_, rest := cut(key, len(prefix))
		id, _ := cutID(rest)
		g.putPending(decodePending(id, value, false))
	}
	return true
}

// ByTime yields the pending entries of a timed group, beginning with the one whose last delivery is the earliest. So the released entries
// come first, in the order of their release. A group that is not timed yields nothing.
func (g *Group) ByTime(yield func(Pending) bool) {
	from, to := g.Stream.ranksOf(g.prefix('t'))
	for _, value := range g.Stream.entries(byGroup, from, to, false) {
		id, _ := cutID(value)
		if p, _ := g.Find(id); !yield(p) {
			return
		}
	}
}

// PendingList is the pending entries of a group or of a consumer.
type PendingList struct {
	group  *Group
	prefix []byte
}

// Pending returns the list of the group.
func (g *Group) Pending() PendingList { return PendingList{g, g.prefix('p')} }

// PendingOf returns the list of a consumer.
func (g *Group) PendingOf(consumer []byte) PendingList {
	return PendingList{g, varint.AppendBytes(g.prefix('q'), consumer)}
}

// Len returns the number of entries.
func (l PendingList) Len() int {
	from, to := l.group.Stream.ranksOf(l.prefix)
	return to - from
}

// Range yields the entries in [first, last].
func (l PendingList) Range(first, last ID, reverse bool) iter.Seq[Pending] {
	return func(yield func(Pending) bool) {
		from, to := ranks(l.group.tree(), l.prefix, first, last)
		for key := range l.group.Stream.entries(byGroup, from, to, reverse) {
			_, rest := cut(key, len(l.prefix))
			id, _ := cutID(rest)
			if p, _ := l.group.Find(id); !yield(p) {
				return
			}
		}
	}
}

// From returns the entries from an ID on: at most count, unless that is 0.
func (l PendingList) From(first ID, count int) (entries []Pending) {
	for p := range l.Range(first, MaxID, false) {
		if entries = append(entries, p); len(entries) == count {
			break
		}
	}
	return entries
}
