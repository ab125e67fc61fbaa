package engine

import (
	"bytes"
	"cmp"
	"math"
	"strconv"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/collection"
)

func (c *call) stream(key []byte) collection.Stream {
	return collection.Stream{Collection: c.open(key, collection.TypeStream)}
}

const errBadID = "ERR Invalid stream ID specified as stream command argument"

// parseID reads an ID, which gets a sequence number if it has none.
func parseID(text []byte, sequence uint64) (_ collection.ID, valid bool) {
	first, second, both := strings.Cut(string(text), "-")
	millis, err := strconv.ParseUint(strings.TrimPrefix(first, "+"), 10, 64)
	if both && err == nil {
		sequence, err = strconv.ParseUint(second, 10, 64)
	}
	return collection.ID{Millis: millis, Sequence: sequence}, err == nil
}

func exactID(text []byte) collection.ID {
	id, valid := parseID(text, 0)
	require(valid, errBadID)
	return id
}

// boundID reads a bound of a range, and whether that is excluded.
func boundID(text []byte, sequence uint64) (_ collection.ID, open bool) {
	switch string(text) {
	case "-":
		return collection.ID{}, false
	case "+":
		return collection.MaxID, false
	}
	text, open = bytes.CutPrefix(text, []byte("("))
	id, valid := parseID(text, sequence)
	require(valid, errBadID)
	return id, open
}

func firstID(text []byte) collection.ID {
	id, open := boundID(text, 0)
	if open {
		require(id != collection.MaxID, "ERR invalid start ID for the interval")
		return id.Next()
	}
	return id
}

func lastID(text []byte) collection.ID {
	id, open := boundID(text, math.MaxUint64)
	if open {
		require(id != collection.ID{}, "ERR invalid end ID for the interval")
		return id.Previous()
	}
	return id
}

func entryReply(e collection.Entry) any { return []any{e.ID.String(), e.Words} }

// trimming has the options of XTRIM and XADD.
type trimming struct {
	// excess returns how many entries are too many. It is nil if the stream is not trimmed.
	excess      func(collection.Stream) int
	approximate bool
	limit       int
	ifExists    bool
}

// With ~, Redis removes whole blocks of up to 100 entries, and by default 100 blocks at most.
const trimBlock = 100

// trimming reads options, and leaves the words that follow them.
func (c *call) trimming(w *words) trimming {
	t := trimming{limit: -1}
	for more := true; more; {
		switch byLength := w.has("maxlen", 1); {
		case byLength || w.has("minid", 1):
			require(t.excess == nil, "ERR syntax error, MAXLEN and MINID options at the same time are not compatible")
			t.approximate = !w.has("=", 1) && w.has("~", 1)
			t.excess = excessOver(w.next(), byLength)
		case w.has("limit", 1):
			t.limit = integer(w.next())
			require(t.limit >= 0, "ERR The LIMIT argument must be >= 0.")
		default:
			more = c.Name == "xadd" && w.has("nomkstream", 0)
			t.ifExists = t.ifExists || more
		}
	}
	return t
}

func excessOver(threshold []byte, byLength bool) func(collection.Stream) int {
	if !byLength {
		id := exactID(threshold)
		return func(s collection.Stream) int { return s.Rank(id) }
	}
	most := integer(threshold)
	require(most >= 0, "ERR The MAXLEN argument must be >= 0.")
	return func(s collection.Stream) int { return max(s.Len()-most, 0) }
}

func (t trimming) check(needed bool) {
	require(t.limit <= 0 || t.excess != nil, "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy")
	require(!needed || t.excess != nil, "ERR syntax error, XTRIM must be called with a trimming strategy")
	require(t.limit < 0 || t.approximate, "ERR syntax error, LIMIT cannot be used without the special ~ option")
}

func (t trimming) apply(s collection.Stream) (removed int) {
	if t.excess == nil {
		return 0
	}
	if removed = t.excess(s); t.approximate {
		if t.limit < 0 {
			t.limit = trimBlock * trimBlock
		}
		if removed = min(removed, cmp.Or(t.limit, removed)); removed < s.Len() {
			gone := max(s.History().Added-s.Len(), 0)
			removed = max(removed-(gone%trimBlock+removed)%trimBlock, 0)
		}
	}
	s.Trim(removed)
	return removed
}

func xtrim(c *call) any {
	w := words(c.args[2:])
	t := c.trimming(&w)
	require(len(w) == 0, ErrSyntax)
	t.check(true)
	s := c.stream(c.args[1])
	return c.saveIf(t.apply(s), s.Collection, "xtrim")
}

func xadd(c *call) any {
	w := words(c.args[2:])
	t, id, anyTime, anySequence := c.trimming(&w), collection.ID{Millis: uint64(c.now())}, w.has("*", 0), true
	if !anyTime && len(w) > 0 {
		text := w.next()
		anySequence = bytes.HasSuffix(text, []byte("-*"))
		id = exactID(bytes.Replace(text, []byte("-*"), []byte("-0"), 1))
	}
	t.check(false)
	c.requireArity(len(w) > 0 && len(w)%2 == 0)
	require(anySequence || id != collection.ID{}, "ERR The ID specified in XADD must be greater than 0-0")
	s := c.stream(c.args[1])
	if t.ifExists && !c.existed(s.Collection) {
		return nil
	}
	last := s.History().Last
	require(last != collection.MaxID, "ERR The stream has exhausted the last possible ID, unable to add more items")
	switch {
	case anyTime && id.Millis <= last.Millis:
		id = last.Next()
	case anySequence && id.Millis == last.Millis:
		id.Sequence = last.Sequence + 1
	}
	require(id.Compare(last) > 0, "ERR The ID specified in XADD is equal or smaller than the target stream top item")
	s.Add(collection.Entry{ID: id, Words: w})
	t.apply(s)
	c.save(s.Collection, "xadd")
	c.ready(s.Key())
	return id.String()
}

func xdel(c *call) any {
	s := c.stream(c.args[1])
	if !c.existed(s.Collection) {
		return 0
	}
	return c.saveIf(countIf(topology.Convert(c.args[2:], exactID), s.Delete), s.Collection, "xdel")
}

func xsetid(c *call) any {
	h := collection.History{Last: exactID(c.args[2]), Added: collection.Unknown}
	for w := words(c.args[3:]); len(w) > 0; {
		if choice(w.next(), "entriesadded", "maxdeletedid") == 0 {
			h.Added = integer(w.next())
			require(h.Added >= 0, "ERR entries_added must be positive")
		} else {
			h.MaxDeleted = exactID(w.next())
			require(h.Last.Compare(h.MaxDeleted) >= 0, "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id")
		}
	}
	s := c.stream(c.args[1])
	require(c.existed(s.Collection), errNoKey)
	old := s.History()
	require(entriesAfter(s, h.Last, 1) == nil, "ERR The ID specified in XSETID is smaller than the target stream top item")
	if h.MaxDeleted = cmp.Or(h.MaxDeleted, old.MaxDeleted); h.Added == collection.Unknown {
		h.Added = old.Added
	}
	require(h.Added >= s.Len(), "ERR The entries_added specified in XSETID is smaller than the target stream length")
	s.SetHistory(h)
	c.save(s.Collection, "xsetid")
	return OK
}

func entriesAfter(s collection.Stream, id collection.ID, count int) []collection.Entry {
	if id == collection.MaxID {
		return nil
	}
	return s.Range(id.Next(), collection.MaxID, count, false)
}

func xrange(c *call) any {
	lower, upper, reverse := c.args[2], c.args[3], c.Name == "xrevrange"
	if reverse {
		lower, upper = upper, lower
	}
	first, last, count := firstID(lower), lastID(upper), math.MaxInt
	for w := words(c.args[4:]); len(w) > 0; count = integer(w.next()) {
		require(w.has("count", 1), ErrSyntax)
	}
	s := c.stream(c.args[1])
	if count <= 0 && c.existed(s.Collection) {
		return NullArray{}
	}
	return each(s.Range(first, last, count, reverse), entryReply)
}
