package collection

import (
	"encoding/binary"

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
	// timed is set by OrderByTime.
	timed bool
}

// Consumer is a member of a group. Like all times, its times are in milliseconds since 1970.
type Consumer struct {
	Name []byte
	// SeenAt is when it has last asked for entries. ActiveAt is when it has last got some, or 0 for never.
	SeenAt, ActiveAt int64
}

func (s Stream) ranksOf(prefix []byte) (from, to int) {
	return s.trees[byGroup].Rank(prefix), s.trees[byGroup].Rank(record.PrefixEnd(prefix))
}

func groupKey(name []byte) []byte { return append([]byte{'g'}, name...) }

func (s Stream) decodeGroup(name, value []byte) *Group {
	last, rest := cutID(value)
	read, n := binary.Varint(rest)
	return &Group{s, name, last, int(read), n < len(rest)}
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

// GroupItems returns the number of all that the groups have: it falls with each acknowledgement.
func (s Stream) GroupItems() int { return s.trees[byGroup].Len }

func (g *Group) tree() *btree.Tree { return &g.Stream.trees[byGroup] }

func (g *Group) prefix(kind byte) []byte { return varint.AppendBytes([]byte{kind}, g.Name) }

// Put adds the group to its stream, or updates it.
func (g *Group) Put() {
	value := binary.AppendVarint(g.Last.after(nil), int64(g.Read))
	if g.timed {
		value = append(value, 1)
	}
	g.tree().Put(groupKey(g.Name), value)
}

// Destroy removes the group from its stream.
func (g *Group) Destroy() {
	g.tree().Delete(groupKey(g.Name))
	for _, kind := range []byte("cpqt") {
		g.deletePrefix(g.prefix(kind))
	}
}

func (g *Group) deletePrefix(prefix []byte) {
	from, to := g.Stream.ranksOf(prefix)
	g.Stream.deleteRange(byGroup, from, to)
}

// Advance notes that the entry after Last is delivered.
func (g *Group) Advance(id ID) {
	if g.Read == Unknown || g.Last.Compare(g.Stream.First()) < 0 || g.Stream.hasGapsFrom(g.Last) {
		g.Read = g.Stream.addedUpTo(id)
	} else {
		g.Read++
	}
	g.Last = id
}

// Lag returns how many entries the group has not read yet, unless that is unknown.
func (g *Group) Lag() (_ int, known bool) {
	s, read := g.Stream, g.Read
	if s.Len() == 0 || (g.Last.Compare(s.First()) < 0 && !s.hasGapsFrom(s.First())) {
		return s.Len(), true
	}
	if read == Unknown || s.hasGapsFrom(g.Last) {
		read = s.addedUpTo(g.Last)
	}
	return s.History().Added - read, read != Unknown
}

// hasGapsFrom reports whether an entry from an ID on was deleted, other than by trimming.
func (s Stream) hasGapsFrom(id ID) bool {
	deleted := s.History().MaxDeleted
	return deleted != ID{} && id.Compare(deleted) <= 0
}

// addedUpTo returns how many entries were added up to an ID. As in Redis, that is known only at the ends of the stream.
// REQUIRES: the stream is not empty.
func (s Stream) addedUpTo(id ID) int {
	switch h := s.History(); {
	case id != ID{} && id.Compare(h.MaxDeleted) < 0:
		return Unknown
	case id == h.Last:
		return h.Added
	case id.Compare(s.First()) > 0 || s.hasGapsFrom(s.First()):
		return Unknown
	default:
		return h.Added - s.Len() + s.RankAfter(id)
	}
}

func decodeConsumer(name, value []byte) Consumer {
	seen, n := binary.Varint(value)
	c := Consumer{name, seen, seen} // a consumer that an older release has stored has only the first time
	if 0 < n && n < len(value) {
		c.ActiveAt, _ = binary.Varint(value[n:])
	}
	return c
}

// Consumer returns the consumer with a name.
func (g *Group) Consumer(name []byte) (_ Consumer, found bool) {
	value, found := g.tree().Get(append(g.prefix('c'), name...))
	return decodeConsumer(name, value), found
}

// HasConsumer reports whether there is a consumer with a name.
func (g *Group) HasConsumer(name []byte) bool {
	_, found := g.Consumer(name)
	return found
}

// PutConsumer adds or updates a consumer.
func (g *Group) PutConsumer(c Consumer) {
	g.tree().Put(append(g.prefix('c'), c.Name...), binary.AppendVarint(binary.AppendVarint(nil, c.SeenAt), c.ActiveAt))
}

// DeleteConsumer removes a consumer with its pending entries, and returns how many these were.
func (g *Group) DeleteConsumer(name []byte) int {
	own := g.PendingOf(name)
	count := own.Len()
	if count == g.Pending().Len() {
		g.deletePrefix(g.prefix('p'))
		g.deletePrefix(g.prefix('t'))
		g.deletePrefix(own.prefix)
	} else {
		for range count {
			from, _ := g.Stream.ranksOf(own.prefix)
			key, _ := g.tree().At(from)
			_, rest := cut(key, len(own.prefix))
			id, _ := cutID(rest)
			g.Acknowledge(id)
		}
	}
	g.tree().Delete(append(g.prefix('c'), name...))
	return count
}

// Consumers returns all consumers, in the order of their names.
func (g *Group) Consumers() (consumers []Consumer) {
	prefix := g.prefix('c')
	from, to := g.Stream.ranksOf(prefix)
	for key, value := range g.Stream.entries(byGroup, from, to, false) {
		_, name := cut(key, len(prefix))
		consumers = append(consumers, decodeConsumer(name, value))
	}
	return consumers
}
