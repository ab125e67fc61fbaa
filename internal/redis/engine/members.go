package engine

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/collection"
	"github.com/kvasirdb/kvasir/internal/redis/glob"
)

// This file has the commands that several types share. The first letter of a name says the type.

func (c *call) ownType() collection.Type {
	return collection.Type(strings.IndexByte(" lszhx", c.Name[0]))
}

func (c *call) table(key []byte) collection.Table {
	return collection.Table{Collection: c.open(key, c.ownType())}
}

func length(c *call) any { return c.open(c.args[1], c.ownType()).Len() }

func contains(c *call) any { return c.table(c.args[1]).Has(c.args[2]) }

func remove(c *call) any {
	t := c.table(c.args[1])
	return c.saveIf(countIf(c.args[2:], t.Delete), t.Collection, c.Name)
}

// valueOf returns the value of a field, or the score of a member.
func (c *call) valueOf(m collection.Member) any {
	if c.Name[0] == 'h' {
		return m.Value
	}
	return m.Score
}

func lookUp(c *call) any { return lookUpEach(c).([]any)[0] }

func lookUpEach(c *call) any {
	t := c.table(c.args[1])
	return each(c.args[2:], func(name []byte) any {
		m, found := t.Get(name)
		return orNull(c.valueOf(m), found)
	})
}

func sorted(t collection.Table) []collection.Member {
	members := slices.Collect(t.All())
	t.Type.Sort(members)
	return members
}

func names(members []collection.Member) [][]byte {
	return topology.Convert(members, func(m collection.Member) []byte { return m.Name })
}

// inTurn returns names and values in turn, and pairs an array for each member.
func (c *call) inTurn(members []collection.Member) []any {
	out := make([]any, 0, 2*len(members))
	for _, m := range members {
		out = append(out, m.Name, c.valueOf(m))
	}
	return out
}

func (c *call) pairs(members []collection.Member) []any {
	return each(members, func(m collection.Member) any { return []any{m.Name, c.valueOf(m)} })
}

// listing returns members as commands with the option WITHSCORES or WITHVALUES do.
func (c *call) listing(members []collection.Member, withValues bool) any {
	switch {
	case !withValues:
		return names(members)
	case c.resp3:
		return c.pairs(members)
	}
	return c.inTurn(members)
}

// smallTable is how many members a scan returns at once whatever its COUNT, as that of Redis does.
const smallTable = 128

func scanMembers(c *call) any {
	cursor, t, pattern, count := cursorIn(c.args[2]), c.table(c.args[1]), []byte("*"), 10
	onlyNames := false
	for w := words(c.args[3:]); len(w) > 0 && t.Len() > 0; require(count > 0, ErrSyntax) {
		switch choice(w.next(), "match", "count", "novalues", "noscores") {
		case 0:
			pattern = w.next()
		case 1:
			count = integer(w.next())
		case 2:
			require(t.Type == collection.TypeHash, "ERR NOVALUES option can only be used in HSCAN")
			onlyNames = true
		default:
			require(t.Type == collection.TypeSortedSet, "ERR NOSCORES option can only be used in ZSCAN")
			onlyNames = true
		}
	}
	if t.Len() <= smallTable {
		count = smallTable
	}
	members, next := t.Scan(uint32(cursor), count)
	t.Type.Sort(members)
	var out []any
	for _, m := range members {
		switch {
		case string(pattern) != "*" && !glob.Matches(pattern, m.Name):
		case onlyNames || t.Type == collection.TypeSet:
			out = append(out, m.Name)
		case t.Type == collection.TypeHash:
			out = append(out, m.Name, m.Value)
		default:
			out = append(out, m.Name, formatDouble(m.Score))
		}
	}
	return []any{fmt.Sprint(next), out}
}

// maxSample bounds a sample with repetitions.
const maxSample = 1_000_000

func sample(c *call) any {
	if len(c.args) == 2 {
		return firstName(draw(c.table(c.args[1]), 1))
	}
	require(c.Name[0] != 's' || len(c.args) == 3, ErrSyntax)
	count, w := negatable(c.args[2]), words(c.args[3:])
	withValues := c.Name[0] == 'h' && w.has("withvalues", 0) || c.Name[0] == 'z' && w.has("withscores", 0)
	require(len(w) == 0, ErrSyntax)
	require(!withValues || (count >= -math.MaxInt/2 && count <= math.MaxInt/2), "ERR value is out of range")
	if count < -maxSample {
		collection.Fail(Refusal("a random sample with repetitions can have at most 1,000,000 members: ask for fewer at once"))
	}
	return c.listing(draw(c.table(c.args[1]), count), withValues)
}

func firstName(members []collection.Member) any {
	if len(members) == 0 {
		return nil
	}
	return members[0].Name
}

// draw returns random members: different ones, or with a negative count, independent ones.
func draw(t collection.Table, count int) (members []collection.Member) {
	if count >= t.Len() || t.Len() == 0 {
		return sorted(t)
	}
	for range -count {
		members = append(members, t.At(rand.IntN(t.Len())))
	}
	for drawn := map[int]bool{}; len(members) < count; {
		if i := rand.IntN(t.Len()); !drawn[i] {
			members, drawn[i] = append(members, t.At(i)), true
		}
	}
	return members
}

// store is storeUnder for the command's first key.
func (c *call) store(members []collection.Member) int {
	return c.storeUnder(c.args[1], c.ownType(), c.Name, members)
}

// storeUnder replaces the value of a key by a table, and returns its length.
func (c *call) storeUnder(key []byte, kind collection.Type, event string, members []collection.Member) int {
	t := collection.Table{Collection: c.space.New(key, kind)}
	t.Load(members)
	c.saveUntil(t.Collection, event, Expiry{})
	return len(members)
}
