package engine

import (
	"math"
	"slices"

	"github.com/kvasirdb/kvasir/internal/redis/collection"
)

// reading is what XREAD or XREADGROUP is asked for.
type reading struct {
	keys, ids       [][]byte
	count           int
	group, consumer []byte
	grouped, noAck  bool
	// timeoutMillis is negative if the command does not block.
	timeoutMillis int
}

func (c *call) reading() reading {
	r, w := reading{timeoutMillis: -1}, words(c.args[1:])
	for !w.has("streams", 1) {
		switch {
		case w.has("block", 1):
			require(!c.scripted, "ERR "+string(c.args[0])+" command is not allowed with BLOCK option from scripts")
			r.timeoutMillis = atLeast(math.MinInt, w.next(), "ERR timeout is not an integer or out of range")
			require(r.timeoutMillis >= 0, "ERR timeout is negative")
		case w.has("count", 1):
			r.count = max(integer(w.next()), 0)
		case w.has("group", 2):
			require(c.Name != "xread", "ERR The GROUP option is only supported by XREADGROUP. You called XREAD instead.")
			r.group, r.consumer, r.grouped = w.next(), w.next(), true
		default:
			require(w.has("noack", 0), ErrSyntax)
			require(c.Name != "xread", "ERR The NOACK option is only supported by XREADGROUP. You called XREAD instead.")
			r.noAck = true
		}
	}
	require(len(w)%2 == 0, "ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified.")
	require(r.grouped || c.Name == "xread", "ERR Missing GROUP option for XREADGROUP")
	r.keys, r.ids = w[:len(w)/2], slices.Clone(w[len(w)/2:])
	return r
}

// source returns a stream of a reading, and replaces its ID if that is $.
func (c *call) source(r *reading, i int) collection.Stream {
	s := collection.Stream{Collection: c.awaited(r.keys[i], collection.TypeStream)}
	if r.grouped && s.Group(r.group) == nil {
		require(!c.program.Woken || c.existed(s.Collection), "UNBLOCKED the stream key no longer exists")
		require(!c.program.Woken, "NOGROUP the consumer group this client was blocked on no longer exists")
		refuse("NOGROUP No such key '%s' or consumer group '%s' in XREADGROUP with GROUP option", r.keys[i], r.group)
	}
	switch string(r.ids[i]) {
	case "$":
		require(!r.grouped, "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by specifying a proper ID, "+
			"or use the > ID to get new messages. The $ ID would just return an empty result set.")
		r.ids[i] = []byte(s.History().Last.String())
	case ">":
		require(r.grouped, "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.")
	default:
		exactID(r.ids[i])
	}
	return s
}

func xread(c *call) any {
	r := c.reading()
	streams := make([]collection.Stream, len(r.keys))
	for i := range streams {
		streams[i] = c.source(&r, i)
	}
	var found Map
	for i, s := range streams {
		if r.grouped {
			if entries := c.deliver(&r, s.Group(r.group), r.ids[i]); entries != nil {
				found = append(found, s.Key(), entries)
			}
		} else if entries := entriesAfter(s, exactID(r.ids[i]), r.count); entries != nil {
			found = append(found, s.Key(), each(entries, entryReply))
		}
	}
	switch {
	case found == nil && r.timeoutMillis >= 0:
		return Blocked{int64(r.timeoutMillis), slices.Concat(c.args[:len(c.args)-len(r.ids)], r.ids), NullArray{}}
	case found == nil:
		return NullArray{}
	case c.resp3:
		return found
	}
	return each(slices.Collect(slices.Chunk(found, 2)), func(pair Map) any { return []any(pair) })
}

// deliver returns the new entries of a group, or nil. With an ID other than >, it returns those that the consumer has not acknowledged.
func (c *call) deliver(r *reading, g *collection.Group, after []byte) (replies []any) {
	if string(after) != ">" && exactID(after) != collection.MaxID {
		replies = each(g.PendingOf(r.consumer).From(exactID(after).Next(), r.count), func(p collection.Pending) any {
			entries := g.Stream.Range(p.ID, p.ID, 1, false)
			if entries == nil {
				return []any{p.ID.String(), NullArray{}}
			}
			p.DeliveredAt, p.Deliveries = c.now(), p.Deliveries+1
			g.Assign(p)
			return entryReply(entries[0])
		})
	} else {
		for _, e := range entriesAfter(g.Stream, g.Last, r.count) {
			if g.Advance(e.ID); !r.noAck {
				g.Assign(collection.Pending{ID: e.ID, Consumer: r.consumer, DeliveredAt: c.now(), Deliveries: 1})
			}
			replies = append(replies, entryReply(e))
		}
	}
	if replies != nil {
		g.PutConsumer(collection.Consumer{Name: r.consumer, SeenAt: c.now()})
		g.Put()
		c.save(g.Stream.Collection, "")
	}
	return replies
}
