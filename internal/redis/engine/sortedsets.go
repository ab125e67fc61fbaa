package engine

import (
	"bytes"
	"math"
	"slices"
	"sort"
	"strings"

	"github.com/kvasirdb/kvasir/internal/redis/collection"
)

func (c *call) sortedSet(key []byte) collection.SortedSet {
	return collection.SortedSet{Table: collection.Table{Collection: c.awaited(key, collection.TypeSortedSet)}}
}

// addition is what ZADD is asked for.
type addition struct {
	nx, xx, gt, lt, ch, incr bool
	members                  []collection.Member
}

func (c *call) addition() (a addition) {
	a.incr = c.Name == "zincrby"
	w := words(c.args[2:])
	for w.flag("nx", &a.nx) || w.flag("xx", &a.xx) || w.flag("gt", &a.gt) || w.flag("lt", &a.lt) || w.flag("ch", &a.ch) || w.flag("incr", &a.incr) {
	}
	require(len(w) > 0 && len(w)%2 == 0, ErrSyntax)
	require(!a.nx || !a.xx, "ERR XX and NX options at the same time are not compatible")
	require(!(a.gt && a.lt) && !(a.nx && (a.gt || a.lt)), "ERR GT, LT, and/or NX options at the same time are not compatible")
	require(!a.incr || len(w) == 2, "ERR INCR option supports a single increment-element pair")
	for pair := range slices.Chunk(w, 2) {
		a.members = append(a.members, collection.Member{Score: double(pair[0], ErrNotAFloat), Name: pair[1]})
	}
	return a
}

func zadd(c *call) any { return c.addScores(c.addition()) }

func (c *call) addScores(a addition) any {
	z := c.sortedSet(c.args[1])
	before, changed, score := z.Len(), 0, any(nil)
	for _, m := range a.members {
		old, found := z.Get(m.Name)
		if found && a.incr && !a.nx {
			m.Score += old.Score
			require(!math.IsNaN(m.Score), "ERR resulting score is not a number (NaN)")
		}
		if !found && a.xx || found && (a.nx || a.gt && m.Score <= old.Score || a.lt && m.Score >= old.Score) {
			continue
		}
		if score = m.Score; !found || m.Score != old.Score {
			z.Put(m)
			changed++
		}
	}
	if a.incr {
		c.saveIf(changed, z.Collection, "zincr")
		return score
	}
	if c.saveIf(changed, z.Collection, "zadd"); a.ch {
		return changed
	}
	return z.Len() - before
}

func zrank(c *call) any {
	c.requireArity(len(c.args) <= 4)
	withScore := len(c.args) == 4
	require(!withScore || is(c.args[3], "withscore"), ErrSyntax)
	z := c.sortedSet(c.args[1])
	m, found := z.Get(c.args[2])
	if !found {
		return orNull(NullArray{}, withScore)
	}
	rank := z.Rank(m.Score, m.Name)
	if c.Name == "zrevrank" {
		rank = z.Len() - 1 - rank
	}
	if withScore {
		return []any{rank, m.Score}
	}
	return rank
}

// A bound of a range returns how many members lie below it.
type bound func(collection.SortedSet) int

func scoreBound(text []byte, upper bool) bound {
	number, open := bytes.CutPrefix(text, []byte("("))
	score, _, valid := parseDouble(bytes.TrimLeft(number, " "))
	require(valid || len(number) == 0, "ERR min or max is not a float")
	switch {
	case open == upper:
	case math.IsInf(score, 1):
		return collection.SortedSet.Len
	default:
		score = math.Nextafter(score, math.Inf(1))
	}
	return func(z collection.SortedSet) int { return z.Rank(score, nil) }
}

// nameBound searches by rank, so that it also serves sets whose scores differ but rise with the names.
func nameBound(text []byte, upper bool) bound {
	switch string(text) {
	case "-":
		return func(collection.SortedSet) int { return 0 }
	case "+":
		return collection.SortedSet.Len
	}
	require(len(text) > 0 && (text[0] == '(' || text[0] == '['), "ERR min or max not valid string range item")
	name := text[1:]
	if text[0] == '[' == upper {
		name = append(slices.Clip(name), 0)
	}
	return func(z collection.SortedSet) int {
		return sort.Search(z.Len(), func(i int) bool {
			return slices.ContainsFunc(z.Range(i, i+1, false), func(m collection.Member) bool { return bytes.Compare(m.Name, name) >= 0 })
		})
	}
}

// measure is what the bounds of a range are.
type measure int

const (
	byRank measure = iota
	byScore
	byName
)

func (c *call) measure() measure {
	switch {
	case strings.Contains(c.Name, "lex"):
		return byName
	case strings.HasSuffix(c.Name, "score"), c.Name == "zcount":
		return byScore
	}
	return byRank
}

// ranks returns the sorted set of a key, and the ranks [from, to) between the two bounds that follow the key.
func (c *call) ranks(args words, by measure, reverse bool) (z collection.SortedSet, from, to int) {
	key, first, last := args[0], args[1], args[2]
	if by == byRank {
		first, last, z := integer(first), integer(last), c.sortedSet(key)
		if from, to = span(first, last, z.Len()); reverse {
			from, to = z.Len()-to, z.Len()-from
		}
		return z, from, to
	}
	if reverse {
		first, last = last, first
	}
	parse := scoreBound
	if by == byName {
		parse = nameBound
	}
	lower, upper, z := parse(first, false), parse(last, true), c.sortedSet(key)
	from = lower(z)
	return z, from, max(from, upper(z))
}

func zcount(c *call) any {
	_, from, to := c.ranks(c.args[1:], c.measure(), false)
	return to - from
}

func zremrange(c *call) any {
	z, from, to := c.ranks(c.args[1:], c.measure(), false)
	z.DeleteRange(from, to)
	return c.saveIf(to-from, z.Collection, c.Name)
}

func zrange(c *call) any {
	args, stores := c.sources()
	by, reverse, general := c.measure(), strings.HasPrefix(c.Name, "zrev"), stores || c.Name == "zrange"
	offset, limit, withScores := 0, -1, false
	for w := args[3:]; len(w) > 0; {
		switch {
		case !stores && w.has("withscores", 0):
			withScores = true
		case w.has("limit", 2):
			offset, limit = integer(w.next()), integer(w.next())
		case general && !reverse && w.has("rev", 0):
			reverse = true
		default:
			require(general && by == byRank, ErrSyntax)
			by = byScore + measure(choice(w.next(), "byscore", "bylex"))
		}
	}
	require(limit == -1 || by != byRank, "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX")
	require(!withScores || by != byName, "ERR syntax error, WITHSCORES not supported in combination with BYLEX")
	z, from, to := c.ranks(args, by, reverse)
	if by != byRank {
		offset = int(min(uint(offset), uint(to-from))) // negative numbers mean all
		if limit = int(min(uint(limit), uint(to-from-offset))); reverse {
			offset = to - from - offset - limit
		}
		from, to = from+offset, from+offset+limit
	}
	if stores {
		return c.store(z.Range(from, to, false))
	}
	return c.listing(z.Range(from, to, reverse), withScores)
}

// popFromSortedSet pops as the command zpopmin or zpopmax does.
func (c *call) popFromSortedSet(key []byte, command string, count int) []collection.Member {
	z := c.sortedSet(key)
	from, to := 0, min(count, z.Len())
	if command == "zpopmax" {
		from, to = z.Len()-to, z.Len()
	}
	members := z.Range(from, to, command == "zpopmax")
	z.DeleteRange(from, to)
	c.saveIf(len(members), z.Collection, command)
	return members
}

func zpop(c *call) any {
	count, given := c.optionalCount()
	members := c.popFromSortedSet(c.args[1], c.Name, count)
	if given {
		return c.listing(members, true)
	}
	return c.inTurn(members)
}

func blockingZpop(c *call) any {
	empty := c.ifEmpty(NullArray{}, len(c.args)-1)
	for _, key := range c.args[1 : len(c.args)-1] {
		if members := c.popFromSortedSet(key, c.Name[1:], 1); members != nil {
			return []any{key, members[0].Name, members[0].Score}
		}
	}
	return empty
}
