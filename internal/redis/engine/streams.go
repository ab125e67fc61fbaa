package engine

import (
	"bytes"
	"cmp"
	"math"
	"strconv"
	"strings"

	"github.com/kvasirdb/kvasir/internal/redis/collection"
)

func (c *call) stream(key []byte) collection.Stream {
	return collection.Stream{Collection: c.open(key, collection.TypeStream)}
}

func (c *call) existingStream(key []byte) collection.Stream {
	s := c.stream(key)
	require(c.existed(s.Collection), errNoKey)
	return s
}

// replicates reports whether the command repeats one that another server has accepted: the follower of kvctl import begins each program
// with CHECKPOINT. Such a command is spared the checks that Redis 7.0, Valkey or a replica of Redis 8 do not make.
func (c *call) replicates() bool {
	last := c.program.Commands[len(c.program.Commands)-1] // with --partial, CHECKPOINT may come last
	return c.allOrNothing || is(last[0], "checkpoint")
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

// newEntry is what XADD is asked for.
type newEntry struct {
	collection.Entry
	// anyTime and anySequence say which parts of the ID the stream chooses.
	anyTime, anySequence bool
	ifExists             bool
	trimming
	// message has no producer unless the command is idempotent.
	message collection.Message
}

func (c *call) newEntry() *newEntry {
	n, w := &newEntry{trimming: trimming{limit: -1}}, words(c.args[2:])
	for n.trimming.option(&w) || w.flag("nomkstream", &n.ifExists) || messageOption(&w, &n.message) {
	}
	if w.has("*", 0) {
		n.ID.Millis, n.anyTime = uint64(c.now()), true
	} else if len(w) > 0 {
		text := w.next()
		n.anySequence = bytes.HasSuffix(text, []byte("-*"))
		n.ID = exactID(bytes.Replace(text, []byte("-*"), []byte("-0"), 1))
		require(n.message.Producer == nil || c.replicates(), "ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs")
	}
	n.check(false)
	c.requireArity(len(w) > 0 && len(w)%2 == 0)
	require(n.anySequence || n.ID != collection.ID{}, "ERR The ID specified in XADD must be greater than 0-0")
	n.Words = w
	if n.message.Producer != nil {
		c.requireUpgrade("XADD with IDMP or IDMPAUTO")
		if n.message.Name == nil {
			n.message.Name = AutomaticName(w)
		}
	}
	return n
}

// follow completes the ID of the entry.
func (n *newEntry) follow(last collection.ID) {
	require(last != collection.MaxID, "ERR The stream has exhausted the last possible ID, unable to add more items")
	switch {
	case n.anyTime && n.ID.Millis <= last.Millis:
		n.ID = last.Next()
	case n.anySequence && n.ID.Millis == last.Millis:
		n.ID.Sequence = last.Sequence + 1
	}
	require(n.ID.Compare(last) > 0, "ERR The ID specified in XADD is equal or smaller than the target stream top item")
	n.message.ID = n.ID
}

func xadd(c *call) any {
	n := c.newEntry()
	s := c.stream(c.args[1])
	if n.ifExists && !c.existed(s.Collection) {
		return nil
	}
	producers := s.Producers(c.now())
	// With an ID, the primary has found the message to be new.
	if id, repeated := producers.Find(n.message.Producer, n.message.Name); repeated && n.anyTime {
		producers.Duplicates++
		producers.Put()
		c.save(s.Collection, "")
		return id.String()
	}
	n.follow(s.History().Last)
	s.Add(n.Entry)
	producers.Sweep()
	if n.message.Producer != nil {
		remember(producers, n.message)
	}
	n.apply(s)
	c.save(s.Collection, "xadd")
	c.ready(s.Key())
	return n.ID.String()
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
	s := c.existingStream(c.args[1])
	old := s.History()
	require(h.Last.Compare(old.MaxDeleted) >= 0 || c.replicates(), "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id")
	require(s.RankAfter(h.Last) == s.Len(), "ERR The ID specified in XSETID is smaller than the target stream top item")
	if h.MaxDeleted = cmp.Or(h.MaxDeleted, old.MaxDeleted); h.Added == collection.Unknown {
		h.Added = old.Added
	}
	require(h.Added >= s.Len(), "ERR The entries_added specified in XSETID is smaller than the target stream length")
	s.SetHistory(h)
	c.save(s.Collection, "xsetid")
	return OK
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
