package engine

import (
	"bytes"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/redis/collection"
)

func (c *call) list(key []byte) collection.List {
	return collection.List{Collection: c.open(key, collection.TypeList)}
}

func (c *call) awaitedList(key []byte) collection.List {
	return collection.List{Collection: c.awaited(key, collection.TypeList)}
}

// sideOf returns the side that a letter stands for in the names of commands and events.
func sideOf(letter string) collection.Side {
	if letter == "l" {
		return collection.Left
	}
	return collection.Right
}

func letterOf(side []byte) string { return [...]string{"l", "r"}[choice(side, "left", "right")] }

func push(c *call) any {
	l := c.list(c.args[1])
	event, ifExists := strings.CutSuffix(c.Name, "x")
	if ifExists && l.Len() == 0 {
		return 0
	}
	for _, value := range c.args[2:] {
		l.Push(sideOf(c.Name[:1]), value)
	}
	c.saveLonger(l, event)
	return l.Len()
}

// saveLonger saves a list that has got further elements.
func (c *call) saveLonger(l collection.List, event string) {
	c.save(l.Collection, event)
	if c.existed(l.Collection) {
		c.grew(l.Key())
	}
}

func (c *call) popFromList(l collection.List, side string, count int) (values [][]byte) {
	for range min(count, l.Len()) {
		values = append(values, l.Pop(sideOf(side)))
	}
	c.saveIf(len(values), l.Collection, side+"pop")
	return values
}

func pop(c *call) any {
	c.requireArity(len(c.args) <= 3)
	count, given := c.optionalCount()
	switch l := c.list(c.args[1]); {
	case l.Len() == 0:
		return orNull(NullArray{}, given)
	case given:
		return c.popFromList(l, c.Name[:1], count)
	default:
		return c.popFromList(l, c.Name[:1], 1)[0]
	}
}

// ifEmpty returns the reply of a pop that finds nothing. A blocking one has its timeout at a position.
func (c *call) ifEmpty(reply any, timeoutAt int) any {
	if c.Name[0] != 'b' {
		return reply
	}
	return Blocked{TimeoutMillis: c.timeout(c.args[timeoutAt]), instead: reply}
}

func blockingPop(c *call) any {
	empty := c.ifEmpty(NullArray{}, len(c.args)-1)
	for _, key := range c.args[1 : len(c.args)-1] {
		if l := c.awaitedList(key); l.Len() > 0 {
			return [][]byte{key, c.popFromList(l, c.Name[1:2], 1)[0]}
		}
	}
	return empty
}

const errNoCount = "ERR count should be greater than 0"

// multiPop serves LMPOP and ZMPOP, blocking or not.
func multiPop(c *call) any {
	w, count, sides := words(c.args[1:]), 1, []string{"min", "max"}
	name, blocks := strings.CutPrefix(c.Name, "b")
	if blocks {
		w.next()
	}
	if name == "lmpop" {
		sides = []string{"left", "right"}
	}
	n := atLeast(1, w.next(), errNoKeys)
	require(n < len(w), ErrSyntax)
	keys, side, w := w[:n], sides[choice(w[n], sides...)], w[n+1:]
	if w.has("count", 1) {
		count = atLeast(1, w.next(), errNoCount)
	}
	require(len(w) == 0, ErrSyntax)
	empty := c.ifEmpty(NullArray{}, 1)
	for _, key := range keys {
		if name == "zmpop" {
			if members := c.popFromSortedSet(key, "zpop"+side, count); members != nil {
				return []any{key, c.pairs(members)}
			}
		} else if values := c.popFromList(c.awaitedList(key), side[:1], count); values != nil {
			return []any{key, values}
		}
	}
	return empty
}

func lmove(c *call) any {
	out, in := "r", "l"
	if strings.HasSuffix(c.Name, "move") {
		out, in = letterOf(c.args[3]), letterOf(c.args[4])
	}
	empty, from := c.ifEmpty(nil, len(c.args)-1), c.awaitedList(c.args[1])
	if from.Len() == 0 {
		return empty
	}
	return c.moveElements(from, listMove{out: out, in: in, count: 1})[0]
}

// listMove says how elements get from one list to another.
type listMove struct {
	// out and in are the letters of the sides.
	out, in string
	count   int
	// exactly moves nothing if there are fewer elements. keepsOrder gives them the order that they had in their source.
	exactly, keepsOrder bool
}

// moveElements moves elements to the command's second key, and returns them in the order that they have there.
func (c *call) moveElements(from collection.List, m listMove) (values [][]byte) {
	to := c.list(c.args[2])
	for range min(m.count, from.Len()) {
		value := from.Pop(sideOf(m.out))
		c.budget.Hold(len(value))
		values = append(values, value)
	}
	if m.keepsOrder && m.out == m.in {
		slices.Reverse(values)
	}
	for _, value := range values {
		to.Push(sideOf(m.in), value)
	}
	if to != from && !mutant.On("moved-element-stays") {
		c.save(from.Collection, m.out+"pop")
	}
	c.saveLonger(to, m.in+"push")
	if m.in == "l" {
		slices.Reverse(values)
	}
	return values
}

// lmovem serves LMOVEM and BLMOVEM.
func lmovem(c *call) any {
	m := listMove{out: letterOf(c.args[3]), in: letterOf(c.args[4]), count: 1}
	empty, w := c.ifEmpty(NullArray{}, 5), words(c.args[5:])
	if c.Has(Blocks) {
		w.next()
	}
	if len(w) > 0 {
		require(len(w) == 3, ErrSyntax)
		m.exactly = choice(w[0], "count", "exactly") == 1
		m.count = atLeast(1, w[1], errNoCount)
		m.keepsOrder = choice(w[2], "obo", "bulk") == 1
	}
	from := c.awaitedList(c.args[1])
	if from.Len() >= m.count || (from.Len() > 0 && !m.exactly) {
		return c.moveElements(from, m)
	}
	if b, blocks := empty.(Blocked); blocks && m.exactly {
		b.Args = c.args
		b.retryAfter(int(growthRenewal.Milliseconds()))
		return b
	}
	return empty
}

// indexIn reads an index, which counts from the end if it is negative.
func indexIn(l collection.List, text []byte) (index int, within bool) {
	if index = integer(text); index < 0 {
		index += l.Len()
	}
	return index, index >= 0 && index < l.Len()
}

func lindex(c *call) any {
	if l := c.list(c.args[1]); l.Len() > 0 {
		if index, within := indexIn(l, c.args[2]); within {
			return l.At(index)
		}
	}
	return nil
}

func lset(c *call) any {
	l := c.list(c.args[1])
	require(l.Len() > 0, errNoKey)
	index, within := indexIn(l, c.args[2])
	require(within, "ERR index out of range")
	l.Delete(index)
	l.Insert(index, c.args[3])
	c.save(l.Collection, "lset")
	return OK
}

func lrange(c *call) any {
	first, last, l := integer(c.args[2]), integer(c.args[3]), c.list(c.args[1])
	from, to := span(first, last, l.Len())
	var values [][]byte
	for value := range l.Range(from, to, false) {
		c.budget.Hold(len(value))
		values = append(values, value)
	}
	return values
}

func ltrim(c *call) any {
	first, last, l := integer(c.args[2]), integer(c.args[3]), c.list(c.args[1])
	l.Trim(span(first, last, l.Len()))
	c.save(l.Collection, "ltrim")
	return OK
}

// search says which occurrences of a value in a list are wanted. A count or depth of 0 means all.
type search struct {
	skip, count, depth int
	reverse            bool
}

func (s search) indexes(l collection.List, wanted []byte) (found []int) {
	seen := 0
	for value := range l.Range(0, l.Len(), s.reverse) {
		switch seen++; {
		case !bytes.Equal(value, wanted):
		case s.skip > 0:
			s.skip--
		case s.reverse:
			found = append(found, l.Len()-seen)
		default:
			found = append(found, seen-1)
		}
		if s.count > 0 && len(found) == s.count || seen == s.depth {
			break
		}
	}
	return found
}

func lpos(c *call) any {
	s, counted := search{count: 1}, false
	for w := words(c.args[3:]); len(w) > 0; {
		switch {
		case w.has("rank", 1):
			rank := negatable(w.next())
			require(rank != 0, "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start from the end of the list")
			s.skip, s.reverse = max(rank, -rank)-1, rank < 0
		case w.has("count", 1):
			s.count, counted = atLeast(0, w.next(), "ERR COUNT can't be negative"), true
		default:
			require(w.has("maxlen", 1), ErrSyntax)
			s.depth = atLeast(0, w.next(), "ERR MAXLEN can't be negative")
		}
	}
	found := each(s.indexes(c.list(c.args[1]), c.args[2]), func(i int) any { return i })
	if counted {
		return found
	}
	return append(found, nil)[0]
}

func linsert(c *call) any {
	after, l := choice(c.args[2], "before", "after"), c.list(c.args[1])
	found := search{count: 1}.indexes(l, c.args[3])
	switch {
	case l.Len() == 0:
		return 0
	case found == nil:
		return -1
	}
	l.Insert(found[0]+after, c.args[4])
	c.saveLonger(l, "linsert")
	return l.Len()
}

func lrem(c *call) any {
	count, l := integer(c.args[2]), c.list(c.args[1])
	found := search{count: max(count, -count), reverse: count < 0}.indexes(l, c.args[3])
	slices.Sort(found)
	for _, index := range slices.Backward(found) {
		l.Delete(index)
	}
	return c.saveIf(len(found), l.Collection, "lrem")
}
