package engine

import (
	"math"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/redis/collection"
)

// reading is what XREAD or XREADGROUP is asked for, and what it has found so far.
type reading struct {
	keys, ids [][]byte
	// count bounds the entries of each stream. maxCount and maxBytes bound the whole reply. Each is 0 for no limit.
	count, maxCount, maxBytes int
	group, consumer           []byte
	grouped, noAck            bool
	// timeoutMillis is negative if the command does not block, and minIdle if it does not claim.
	timeoutMillis, minIdle int

	// entries and bytes count what the reply has. full is set once it takes no more. The bytes are counted only for maxBytes.
	entries, bytes int
	full           bool
	// claimableIn is after how many milliseconds the next pending entry can be claimed.
	claimableIn int
}

func (c *call) reading() *reading {
	r, w := &reading{timeoutMillis: -1, minIdle: -1}, words(c.args[1:])
	requireGroups := func(option string) {
		require(c.Name != "xread", "ERR The "+option+" option is only supported by XREADGROUP. You called XREAD instead.")
	}
	for !w.has("streams", 1) {
		switch {
		case w.has("block", 1):
			r.timeoutMillis = atLeast(math.MinInt, w.next(), "ERR timeout is not an integer or out of range")
			require(r.timeoutMillis >= 0, "ERR timeout is negative")
			require(int64(r.timeoutMillis) <= math.MaxInt64-c.now(), "ERR timeout is out of range")
		case w.has("count", 1):
			r.count = max(integer(w.next()), 0)
		case w.has("maxcount", 1):
			r.maxCount = atLeast(1, w.next(), "ERR MAXCOUNT must be a positive integer")
		case w.has("maxsize", 1):
			r.maxBytes = atLeast(1, w.next(), "ERR MAXSIZE must be a positive integer")
		case w.has("group", 2):
			requireGroups("GROUP")
			r.group, r.consumer, r.grouped = w.next(), w.next(), true
		case w.has("claim", 1):
			requireGroups("CLAIM")
			c.requireUpgrade("XREADGROUP with CLAIM")
			r.minIdle = atLeast(math.MinInt, w.next(), "ERR min-idle-time is not an integer or out of range")
			require(r.minIdle >= 0, "ERR min-idle-time must be a positive integer")
		default:
			require(w.has("noack", 0), ErrSyntax)
			requireGroups("NOACK")
			r.noAck = true
		}
	}
	if c.Name == "xread" {
		require(len(w)%2 == 0, "ERR Unbalanced 'xread' list of streams: for each stream key an ID, '+', or '$' must be specified.")
	} else {
		require(len(w)%2 == 0, "ERR Unbalanced 'xreadgroup' list of streams: for each stream key an ID or '>' must be specified.")
		require(r.grouped, "ERR Missing GROUP option for XREADGROUP")
	}
	require(r.maxCount == 0 || r.maxCount >= r.count, "ERR MAXCOUNT must be greater than or equal to COUNT")
	r.keys, r.ids = w[:len(w)/2], slices.Clone(w[len(w)/2:])
	// An entry that is delivered from now on needs all of minIdle. The second keeps a short minIdle from making an idle consumer poll.
	r.claimableIn = max(r.minIdle, int(time.Second.Milliseconds()))
	return r
}

// source is a stream of a reading.
type source struct {
	collection.Stream
	// after is the ID that the entries follow. As in Redis, the greatest ID stands for >.
	after collection.ID
	// replies has one for each entry that is read.
	replies []any
}

// source returns a stream of a reading, and replaces its ID if that is $.
func (c *call) source(r *reading, i int) *source {
	s := &source{}
	if r.grouped {
		s.Stream = c.stream(r.keys[i])
		if s.Group(r.group) == nil {
			refuse("NOGROUP No such key '%s' or consumer group '%s' in XREADGROUP with GROUP option", r.keys[i], r.group)
		}
	} else {
		s.Collection = c.awaited(r.keys[i], collection.TypeStream)
	}
	id := string(r.ids[i])
	if r.grouped && (id == "$" || id == "+") {
		refuse("ERR The %s ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by specifying a proper ID, "+
			"or use the > ID to get new messages. The %[1]s ID would just return an empty result set.", id)
	}
	switch id {
	case "$":
		s.after = s.History().Last
		r.ids[i] = []byte(s.after.String())
	case "+":
		if s.Len() > 0 {
			s.after = s.At(s.Len() - 1).Previous()
		}
	case ">":
		require(r.grouped, "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.")
		s.after = collection.MaxID
	default:
		s.after = exactID(r.ids[i])
	}
	return s
}

// wants reports whether the reply can take a further entry of a stream, as far as that is known without the entry.
func (r *reading) wants(s *source) bool {
	return !r.full && (r.count == 0 || len(s.replies) < r.count)
}

// take adds the reply for an entry, unless that is too large. The first entry is never too large, or the reader could not get past it.
func (r *reading) take(s *source, reply any) (taken bool) {
	if r.maxBytes > 0 {
		r.bytes += len(AppendReply(nil, reply, false))
		if len(s.replies) == 0 {
			r.bytes += len(s.Key()) + 3*bulkBytes // the key, and the headers of the arrays around the entries
		}
		if r.bytes > r.maxBytes && r.entries > 0 {
			r.full = true
			return false
		}
	}
	s.replies = append(s.replies, reply)
	r.entries++
	r.full = r.entries == r.maxCount
	return true
}

// takeAfter adds the entries that follow an ID, and returns their IDs. The reply for each entry ends with the extra values.
func (r *reading) takeAfter(s *source, after collection.ID, extra ...any) (ids []collection.ID) {
	if after == collection.MaxID || !r.wants(s) {
		return nil
	}
	for e := range s.Entries(after.Next(), collection.MaxID, false) {
		if !r.take(s, append([]any{e.ID.String(), e.Words}, extra...)) {
			break
		}
		ids = append(ids, e.ID)
		if !r.wants(s) {
			break
		}
	}
	return ids
}

func xread(c *call) any {
	r := c.reading()
	sources := make([]*source, len(r.keys))
	for i := range sources {
		sources[i] = c.source(r, i)
	}
	var found Map
	for _, s := range sources {
		if r.full {
			break
		}
		if r.grouped {
			c.deliver(r, s)
		} else {
			r.takeAfter(s, s.after)
		}
		if s.replies != nil {
			found = append(found, s.Key(), s.replies)
		}
	}
	switch {
	case found == nil && r.timeoutMillis >= 0:
		b := Blocked{TimeoutMillis: int64(r.timeoutMillis), Args: slices.Concat(c.args[:len(c.args)-len(r.ids)], r.ids), instead: NullArray{}}
		if r.minIdle >= 0 {
			b.retryAfter(r.claimableIn)
		}
		return b
	case found == nil:
		return NullArray{}
	case c.resp3:
		return found
	}
	return each(slices.Collect(slices.Chunk(found, 2)), func(pair Map) any { return []any(pair) })
}

// deliver reads a stream for XREADGROUP.
func (c *call) deliver(r *reading, s *source) {
	g := s.Group(r.group)
	reordered := r.minIdle >= 0 && g.OrderByTime()
	if s.after != collection.MaxID {
		c.deliverHistory(r, s, g)
		c.saveAttempt(g, r.consumer, false, reordered || len(s.replies) > 0)
		return
	}
	var extra []any
	if r.minIdle >= 0 {
		c.deliverIdle(r, s, g)
		extra = []any{0, 0} // a new entry has been neither idle nor delivered
	}
	claimed := len(s.replies) > 0
	ids := r.takeAfter(s, g.Last, extra...)
	for _, id := range ids {
		g.Advance(id)
		if !r.noAck {
			g.Assign(collection.Pending{ID: id, Consumer: r.consumer, DeliveredAt: c.now(), Deliveries: 1})
		}
	}
	if ids != nil {
		g.Put()
	}
	c.saveAttempt(g, r.consumer, claimed || (ids != nil && !r.noAck), reordered || ids != nil)
}

// deliverHistory delivers the entries again that the consumer has not acknowledged.
func (c *call) deliverHistory(r *reading, s *source, g *collection.Group) {
	s.replies = []any{} // the reply names the stream even if there are none
	var delivered []collection.Pending
	for p := range g.PendingOf(r.consumer).Range(s.after.Next(), collection.MaxID, false) {
		if !r.wants(s) {
			break
		}
		e, found := s.Find(p.ID)
		if !found {
			r.take(s, []any{p.ID.String(), NullArray{}})
		} else if r.take(s, entryReply(e)) {
			delivered = append(delivered, p)
		}
	}
	c.deliverAgain(g, r.consumer, delivered)
}

// deliverIdle delivers the pending entries of the group that have been idle for long enough, beginning with the longest idle.
func (c *call) deliverIdle(r *reading, s *source, g *collection.Group) {
	var delivered []collection.Pending
	for p := range g.ByTime {
		if !c.idleFor(p, r.minIdle) {
			r.claimableIn = min(r.claimableIn, r.minIdle-c.idle(p.DeliveredAt))
			break
		}
		if !r.wants(s) {
			break
		}
		e, found := s.Find(p.ID)
		if found && r.take(s, []any{e.ID.String(), e.Words, c.idleReply(p), p.Deliveries}) {
			delivered = append(delivered, p)
		}
	}
	c.deliverAgain(g, r.consumer, delivered)
}

func (c *call) deliverAgain(g *collection.Group, consumer []byte, entries []collection.Pending) {
	for _, p := range entries {
		g.Assign(collection.Pending{ID: p.ID, Consumer: consumer, DeliveredAt: c.now(), Deliveries: oneMore(p.Deliveries)})
	}
}
