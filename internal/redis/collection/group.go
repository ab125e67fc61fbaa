package collection

import (
	"encoding/binary"
	"iter"

	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/varint"
	"github.com/kvasirdb/kvasir/internal/redis/btree"
)

// Unknown stands for a number of entries that deletions have made impossible to tell.
const Unknown = -1

// Group is a consumer group of a stream. Changes of its fields count after Put.
type Group struct {
	Stream Stream
	Name   []byte
	// Last is the last entry that was delivered, and Read how many had been added up to that, or Unknown.
	Last ID
	Read int
}

// Consumer is a member of a group. Like all times, SeenAt is in milliseconds since 1970.
type Consumer struct {
	Name   []byte
	SeenAt int64
}

// Pending is an entry that was delivered, and is not acknowledged.
type Pending struct {
	ID          ID
	Consumer    []byte
	DeliveredAt int64
	Deliveries  int
}

func (s Stream) ranksOf(prefix []byte) (from, to int) {
	return s.trees[byGroup].Rank(prefix), s.trees[byGroup].Rank(record.PrefixEnd(prefix))
}

func groupKey(name []byte) []byte { return append([]byte{'g'}, name...) }

func (s Stream) decodeGroup(name, value []byte) *Group {
	last, rest := cutID(value)
	read, _ := binary.Varint(rest)
	return &Group{s, name, last, int(read)}
}

// Group returns the group with a name, or nil.
func (s Stream) Group(name []byte) *Group {
	if value, found := s.trees[byGroup].Get(groupKey(name)); found {
		return s.decodeGroup(name, value)
	}
	return nil
}

// Groups returns all groups, in the order of their names.
func (s Stream) Groups() (groups []*Group) {
	from, to := s.ranksOf(groupKey(nil))
	for key, value := range s.entries(byGroup, from, to, false) {
		_, name := cut(key, 1)
		groups = append(groups, s.decodeGroup(name, value))
	}
	return groups
}

func (g *Group) tree() *btree.Tree { return &g.Stream.trees[byGroup] }

func (g *Group) prefix(kind byte) []byte { return varint.AppendBytes([]byte{kind}, g.Name) }

// Put adds the group to its stream, or updates it.
func (g *Group) Put() {
	g.tree().Put(groupKey(g.Name), binary.AppendVarint(g.Last.after(nil), int64(g.Read)))
}

// Destroy removes the group from its stream.
func (g *Group) Destroy() {
	g.tree().Delete(groupKey(g.Name))
	for _, kind := range []byte("cpq") {
		g.deletePrefix(g.prefix(kind))
	}
}

func (g *Group) deletePrefix(prefix []byte) {
	from, to := g.Stream.ranksOf(prefix)
	g.Stream.deleteRange(byGroup, from, to)
}

// Advance notes that the entry after Last is delivered.
func (g *Group) Advance(id ID) {
	if g.Last = id; g.Read == Unknown || g.Stream.hasGapsFrom(id) {
		g.Read = g.Stream.addedUpTo(id)
	} else {
		g.Read++
	}
}

// Lag returns how many entries were added after Last, unless that is unknown.
func (g *Group) Lag() (_ int, known bool) {
	read, added := g.Read, g.Stream.History().Added
	if read == Unknown || added == 0 || g.Stream.hasGapsFrom(g.Last) {
		read = g.Stream.addedUpTo(g.Last)
	}
	return added - read, read != Unknown
}

func (s Stream) hasGapsFrom(id ID) bool {
	deleted := s.History().MaxDeleted
	return s.Len() > 0 && id.Compare(deleted) <= 0 && s.First().Compare(deleted) <= 0
}

// addedUpTo returns how many entries were added up to an ID. As in Redis, that is known only at the ends of the stream.
func (s Stream) addedUpTo(id ID) int {
	switch h := s.History(); {
	case h.Added == 0, id == h.Last, s.Len() == 0 && id.Compare(h.Last) < 0:
		return h.Added
	case id.Compare(s.First()) > 0 || s.hasGapsFrom(ID{}):
		return Unknown
	default:
		return h.Added - s.Len() + s.Rank(id.Next())
	}
}

// HasConsumer reports whether there is a consumer with a name.
func (g *Group) HasConsumer(name []byte) bool {
	_, found := g.tree().Get(append(g.prefix('c'), name...))
	return found
}

// PutConsumer adds or updates a consumer.
func (g *Group) PutConsumer(c Consumer) {
	g.tree().Put(append(g.prefix('c'), c.Name...), binary.AppendVarint(nil, c.SeenAt))
}

// DeleteConsumer removes a consumer with its pending entries, and returns how many these were.
func (g *Group) DeleteConsumer(name []byte) int {
	own := g.PendingOf(name)
	count := own.Len()
	if count == g.Pending().Len() {
		g.deletePrefix(g.prefix('p'))
	} else {
		from, _ := g.Stream.ranksOf(own.prefix)
		for range count { // each deletion moves the next entry of the consumer to this rank
			key, _ := g.tree().At(from)
			_, id := cut(key, len(own.prefix))
			g.tree().Delete(append(g.prefix('p'), id...))
		}
	}
	g.deletePrefix(own.prefix)
	g.tree().Delete(append(g.prefix('c'), name...))
	return count
}

// Consumers returns all consumers, in the order of their names.
func (g *Group) Consumers() (consumers []Consumer) {
	prefix := g.prefix('c')
	from, to := g.Stream.ranksOf(prefix)
	for key, value := range g.Stream.entries(byGroup, from, to, false) {
		_, name := cut(key, len(prefix))
		seen, _ := binary.Varint(value)
		consumers = append(consumers, Consumer{name, seen})
	}
	return consumers
}

// Find returns the pending entry with an ID.
func (g *Group) Find(id ID) (_ Pending, found bool) {
	value, found := g.tree().Get(id.after(g.prefix('p')))
	in := varint.Reader{Rest: value}
	at, deliveries := in.Number(), in.Number()
	return Pending{id, in.Rest, int64(at), int(deliveries)}, found
}

// Assign adds or replaces a pending entry.
func (g *Group) Assign(p Pending) {
	g.Acknowledge(p.ID)
	g.tree().Put(p.ID.after(g.prefix('p')), append(binary.AppendUvarint(binary.AppendUvarint(nil, uint64(p.DeliveredAt)), uint64(p.Deliveries)), p.Consumer...))
	g.tree().Put(p.ID.after(g.PendingOf(p.Consumer).prefix), nil)
}

// Acknowledge removes a pending entry, and reports whether there was one.
func (g *Group) Acknowledge(id ID) bool {
	p, found := g.Find(id)
	return found && g.tree().Delete(id.after(g.prefix('p'))) && g.tree().Delete(id.after(g.PendingOf(p.Consumer).prefix))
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
