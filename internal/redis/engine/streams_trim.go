package engine

import (
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/collection"
)

// This file has the commands that remove entries from streams.

// references says what becomes of an entry that a group has not acknowledged. It is the name of an option, or empty for keepReferences.
type references string

const (
	// keepReferences removes the entry, which stays pending.
	keepReferences references = "keepref"
	// deleteReferences also removes it from the pending entries of all groups.
	deleteReferences references = "delref"
	// onlyAcknowledged leaves it in the stream, also if a group has not read it yet.
	onlyAcknowledged references = "acked"
)

// option takes the next word if that is the first of the three options in its command.
func (r *references) option(w *words) bool {
	for _, name := range [...]references{keepReferences, deleteReferences, onlyAcknowledged} {
		if *r == "" && w.has(string(name), 0) {
			*r = name
			return true
		}
	}
	return false
}

// groups returns the groups of a stream that the option is about.
func (r references) groups(s collection.Stream) []*collection.Group {
	if r == deleteReferences || r == onlyAcknowledged {
		return s.Groups()
	}
	return nil
}

// trimming has the options that XTRIM and XADD share.
type trimming struct {
	// by is "maxlen" or "minid", or empty if the stream is not trimmed.
	by          string
	maxLen      int
	minID       collection.ID
	approximate bool
	// limit is negative if it is not given.
	limit int
	references
}

// With ~, Redis removes whole blocks of up to 100 entries, and by default 100 blocks at most.
const trimBlock = 100

// option takes the next words if they are one of the options.
func (t *trimming) option(w *words) bool {
	switch {
	case w.has("maxlen", 1):
		t.maxLen = integer(t.threshold(w, "maxlen"))
		require(t.maxLen >= 0, "ERR The MAXLEN argument must be >= 0.")
	case w.has("minid", 1):
		t.minID = exactID(t.threshold(w, "minid"))
	case w.has("limit", 1):
		t.limit = integer(w.next())
		require(t.limit >= 0, "ERR The LIMIT argument must be >= 0.")
	default:
		return t.references.option(w)
	}
	return true
}

func (t *trimming) threshold(w *words, by string) []byte {
	require(t.by == "", "ERR syntax error, MAXLEN and MINID options at the same time are not compatible")
	t.by = by
	t.approximate = !w.has("=", 1) && w.has("~", 1)
	return w.next()
}

func (t trimming) check(needed bool) {
	require(t.limit <= 0 || t.by != "", "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy")
	require(!needed || t.by != "", "ERR syntax error, XTRIM must be called with a trimming strategy")
	require(t.limit < 0 || t.approximate, "ERR syntax error, LIMIT cannot be used without the special ~ option")
}

// excess returns how many entries are too many, as far as the limit allows.
func (t trimming) excess(s collection.Stream) int {
	excess := max(s.Len()-t.maxLen, 0)
	if t.by == "minid" {
		excess = s.Rank(t.minID)
	}
	switch {
	case !t.approximate || t.limit == 0:
		return excess
	case t.limit < 0:
		return min(excess, trimBlock*trimBlock)
	}
	return min(excess, t.limit)
}

func (t trimming) apply(s collection.Stream) (removed int) {
	if t.by == "" {
		return 0
	}
	removed = t.excess(s)
	switch {
	case removed == 0:
	case t.references == onlyAcknowledged:
		return t.removeAcknowledged(s, removed)
	case t.references == deleteReferences:
		acknowledgeFirst(s, removed)
	case t.approximate && removed < s.Len():
		gone := max(s.History().Added-s.Len(), 0)
		removed = max(removed-(gone%trimBlock+removed)%trimBlock, 0)
	}
	s.DeleteRange(0, removed)
	return removed
}

// acknowledgeFirst acknowledges the first entries of a stream in all groups. As in Redis, pending entries that the stream has lost earlier
// are left alone.
func acknowledgeFirst(s collection.Stream, count int) {
	first, last := s.First(), s.At(count-1)
	for _, g := range s.Groups() {
		for _, p := range slices.Collect(g.Pending().Range(first, last, false)) {
			if s.Has(p.ID) {
				g.Acknowledge(p.ID)
			}
		}
	}
}

// removeAcknowledged removes up to so many of the oldest entries that no group needs. It removes the runs between the pending entries, and so
// reads none of the entries.
func (t trimming) removeAcknowledged(s collection.Stream, most int) (removed int) {
	groups, last := s.Groups(), collection.MaxID
	if t.by == "minid" {
		last = t.minID.Previous()
	}
	for _, g := range groups {
		last = slices.MinFunc([]collection.ID{last, g.Last}, collection.ID.Compare)
	}
	for kept := 0; removed < most && kept < s.RankAfter(last); {
		end := s.RankAfter(last)
		pending, found := firstPending(groups, s.At(kept))
		if found {
			end = min(end, s.Rank(pending))
		}
		run := min(end-kept, most-removed)
		s.DeleteRange(kept, kept+run)
		removed += run
		if !found {
			break
		}
		kept = s.RankAfter(pending)
	}
	return removed
}

// firstPending returns the least ID from one on that is pending in one of some groups.
func firstPending(groups []*collection.Group, from collection.ID) (first collection.ID, found bool) {
	for _, g := range groups {
		next := g.Pending().From(from, 1)
		if next != nil && (!found || next[0].ID.Compare(first) < 0) {
			first, found = next[0].ID, true
		}
	}
	return first, found
}

func xtrim(c *call) any {
	t := trimming{limit: -1}
	for w := words(c.args[2:]); len(w) > 0; {
		require(t.option(&w), ErrSyntax)
	}
	t.check(true)
	s := c.stream(c.args[1])
	return c.saveIf(t.apply(s), s.Collection, "xtrim")
}

func xdel(c *call) any {
	s := c.stream(c.args[1])
	if !c.existed(s.Collection) {
		return 0
	}
	return c.saveIf(countIf(topology.Convert(c.args[2:], exactID), s.Delete), s.Collection, "xdel")
}

// What XDELEX and XACKDEL reply for an ID.
const (
	entryMissing    = -1
	entryDeleted    = 1
	entryReferenced = 2
)

// deletion reads the options of XDELEX and XACKDEL.
func deletion(w words) (r references, ids [][]byte) {
	for len(w) > 0 {
		if r.option(&w) {
			continue
		}
		require(w.has("ids", 1), ErrSyntax)
		n := atLeast(1, w.next(), "ERR Number of IDs must be a positive integer")
		require(n <= len(w), "ERR The `numids` parameter must match the number of arguments")
		ids, w = w[:n], w[n:]
	}
	require(ids != nil, "ERR IDS option is required")
	return r, ids
}

func allMissing(ids [][]byte) []any { return each(ids, func([]byte) any { return entryMissing }) }

// delete removes an entry as the option says, and returns the reply for it.
func (r references) delete(s collection.Stream, groups []*collection.Group, id collection.ID) int {
	for _, g := range groups {
		if r == deleteReferences {
			g.Acknowledge(id)
			continue
		}
		if _, pending := g.Find(id); pending || g.Last.Compare(id) < 0 {
			return entryReferenced
		}
	}
	if s.Delete(id) {
		return entryDeleted
	}
	return entryMissing
}

func xdelex(c *call) any {
	s := c.stream(c.args[1])
	r, ids := deletion(c.args[2:])
	if !c.existed(s.Collection) {
		return allMissing(ids)
	}
	groups := r.groups(s)
	return c.deleteEach(s, ids, func(id collection.ID) int {
		c.budget.Step(len(groups))
		return r.delete(s, groups, id)
	})
}

func xackdel(c *call) any {
	s := c.stream(c.args[1])
	r, ids := deletion(c.args[3:])
	g := s.Group(c.args[2])
	if g == nil {
		return allMissing(ids)
	}
	groups := r.groups(s)
	return c.deleteEach(s, ids, func(id collection.ID) int {
		if !g.Acknowledge(id) {
			return entryMissing
		}
		c.budget.Step(len(groups))
		return max(r.delete(s, groups, id), entryDeleted) // a pending entry counts as deleted even if the stream has lost it earlier
	})
}

// deleteEach returns the replies for some IDs, and saves the stream if it has changed.
func (c *call) deleteEach(s collection.Stream, ids [][]byte, remove func(collection.ID) int) []any {
	entries, items := s.Len(), s.GroupItems()
	replies := each(topology.Convert(ids, exactID), func(id collection.ID) any { return remove(id) })
	if s.Len() < entries {
		c.save(s.Collection, "xdel")
	} else if s.GroupItems() < items {
		c.save(s.Collection, "")
	}
	return replies
}
