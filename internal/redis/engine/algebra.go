package engine

import (
	"math"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/redis/collection"
)

// combination is an intersection, a union or a difference of sets or sorted sets.
type combination struct {
	operands  []operand
	aggregate func(a, b float64) float64
	// ignoresScores counts each score as 1, so that a sum says in how many operands a member is.
	ignoresScores bool
	// limit, unless it is 0, ends the operation at so many members.
	limit int
}

func (k *combination) weighted(m collection.Member, o operand) float64 {
	if k.ignoresScores {
		return o.weight
	}
	return m.Score * o.weight
}

type operand struct {
	collection.Table
	weight float64
}

// zeroForNaN is how Redis counts infinity minus infinity, and infinity times 0.
func zeroForNaN(f float64) float64 {
	if math.IsNaN(f) {
		return 0
	}
	return f
}

// These ignore a second argument that is NaN, or yield 0.
func sum(a, b float64) float64 { return zeroForNaN(a + b) }

func least(a, b float64) float64 {
	if b < a {
		return b
	}
	return a
}

func greatest(a, b float64) float64 { return -least(-a, -b) }

func (c *call) combinationOf(keys [][]byte) *combination {
	k := &combination{aggregate: sum}
	for _, key := range keys {
		k.operands = append(k.operands, operand{collection.Table{Collection: c.open(key, c.ownType(), collection.TypeSet)}, 1})
	}
	return k
}

// combine returns the result of the operation that the command is named after.
func (c *call) combine(k *combination) []collection.Member {
	operation := k.difference
	if !strings.Contains(c.Name, "diff") {
		slices.SortStableFunc(k.operands, func(a, b operand) int { return a.Len() - b.Len() })
		if operation = k.union; strings.Contains(c.Name, "inter") {
			operation = k.intersection
		}
	}
	members := operation()
	if _, stores := c.sources(); !stores {
		c.ownType().Sort(members)
	}
	return members
}

func (k *combination) difference() (members []collection.Member) {
	for m := range k.operands[0].All() {
		if !slices.ContainsFunc(k.operands[1:], func(o operand) bool { return o.Has(m.Name) }) {
			members = append(members, m)
		}
		if k.limit > 0 && len(members) == k.limit {
			break
		}
	}
	return members
}

func (k *combination) intersection() (members []collection.Member) {
candidates:
	for m := range k.operands[0].All() {
		m.Score = zeroForNaN(k.weighted(m, k.operands[0]))
		for _, o := range k.operands[1:] {
			other, found := o.Get(m.Name)
			if !found {
				continue candidates
			}
			m.Score = k.aggregate(m.Score, k.weighted(other, o))
		}
		if members = append(members, m); len(members) == k.limit {
			break
		}
	}
	return members
}

func (k *combination) union() (members []collection.Member) {
	places := map[string]int{}
	for _, o := range k.operands {
		for m := range o.All() {
			m.Score = zeroForNaN(k.weighted(m, o))
			if i, known := places[string(m.Name)]; known {
				members[i].Score = k.aggregate(members[i].Score, m.Score)
			} else {
				places[string(m.Name)], members = len(members), append(members, m)
			}
			if len(members) == k.limit {
				return members
			}
		}
	}
	return members
}

// sources returns the arguments without the key that the command stores its result under, and whether it has such a key.
func (c *call) sources() (_ words, stores bool) {
	if strings.HasSuffix(c.Name, "store") {
		return c.args[2:], true
	}
	return c.args[1:], false
}

func combineSets(c *call) any {
	keys, stores := c.sources()
	members := c.combine(c.combinationOf(keys))
	if stores {
		return c.store(members)
	}
	return Set(names(members))
}

const (
	errNoKeys        = "ERR numkeys should be greater than 0"
	errNegativeLimit = "ERR LIMIT can't be negative"
)

// countCombination serves SINTERCARD, SUNIONCARD and SDIFFCARD.
func countCombination(c *call) any {
	n, limit := atLeast(1, c.args[1], errNoKeys), 0
	require(n <= len(c.args)-2, "ERR Number of keys can't be greater than number of args")
	for w := words(c.args[2+n:]); len(w) > 0; {
		if c.Name == "sunioncard" && w.has("approx", 0) { // the exact number is within every margin of error
			continue
		}
		require(w.has("limit", 1), ErrSyntax)
		limit = atLeast(0, w.next(), errNegativeLimit)
	}
	k := c.combinationOf(c.args[2:][:n])
	k.limit = limit
	return len(c.combine(k))
}

func combineSortedSets(c *call) any {
	w, stores := c.sources()
	n, counts, withScores := integer(w.next()), c.Name == "zintercard", false
	require(n > 0, "ERR at least 1 input key is needed for '"+c.Name+"' command")
	require(n <= len(w), ErrSyntax)
	k, weighs := c.combinationOf(w[:n]), !counts && !strings.Contains(c.Name, "diff")
	for w = w[n:]; len(w) > 0; {
		switch {
		case weighs && w.has("weights", n):
			for i := range n {
				k.operands[i].weight = double(w.next(), "ERR weight value is not a float")
			}
		case weighs && w.has("aggregate", 1):
			name := w.next()
			k.aggregate = []func(a, b float64) float64{sum, least, greatest, sum}[choice(name, "sum", "min", "max", "count")]
			k.ignoresScores = is(name, "count")
		case counts && w.has("limit", 1):
			k.limit = atLeast(0, w.next(), errNegativeLimit)
		default:
			withScores = !counts && !stores && w.has("withscores", 0)
			require(withScores, ErrSyntax)
		}
	}
	switch members := c.combine(k); {
	case stores:
		return c.store(members)
	case counts:
		return len(members)
	default:
		return c.listing(members, withScores)
	}
}
