package collection

import (
	"iter"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
)

// SortedSet is a table whose members have ranks.
type SortedSet struct{ Table }

// Rank returns how many members come before one with a score and a name.
func (z SortedSet) Rank(score float64, name []byte) int {
	return z.trees[byScore].Rank(scoreKey(score, name))
}

// Range returns the members with ranks in [from, to).
func (z SortedSet) Range(from, to int, reverse bool) (members []Member) {
	if n := min(to, z.Len()) - max(from, 0); n > 0 {
		members = make([]Member, 0, min(n, 1024)) // the budget bounds what is really read
	}
	for key := range z.entries(byScore, from, to, reverse) {
		members = append(members, fromScoreKey(key))
	}
	return members
}

// Between yields the members with scores in [from, to).
func (z SortedSet) Between(from, to float64) iter.Seq[Member] {
	return func(yield func(Member) bool) {
		for key := range z.entries(byScore, z.Rank(from, nil), z.Rank(to, nil), false) {
			if !yield(fromScoreKey(key)) {
				return
			}
		}
	}
}

// DeleteRange removes the members with ranks in [from, to).
//
// Their names are spread over the whole tree byName, so removing a long range from there would rewrite most of that. Instead, its names stay
// there, stale, until Reclaim comes across them. While there are stale names, a name counts only if byScore has it, too.
func (z SortedSet) DeleteRange(from, to int) {
	dropName := func(key []byte) { z.trees[byName].Delete(nameKey(fromScoreKey(key).Name)) }
	switch kept := z.Len() - (to - from); {
	case to-from > cutAbove && kept <= cutAbove:
		members := append(z.Range(0, from, false), z.Range(to, z.Len(), false)...)
		z.clear()
		z.Load(members)
	case to-from > 4*cutAbove:
		z.trees[byScore].Cut(from, to, z.toTrash, dropName)
	default:
		for key := range z.trees[byScore].Range(from, to, false) {
			dropName(key)
		}
		z.trees[byScore].DeleteRange(from, to)
	}
}

func (c *Collection) hasStaleNames() bool {
	return c.Type == TypeSortedSet && c.trees[byName].Len > c.trees[byScore].Len
}

// isStale reports whether an entry of byName is that of a member which was removed.
func (t Table) isStale(key, value []byte) bool {
	if !t.hasStaleNames() || mutant.On("stale-name-counts") {
		return false
	}
	m := t.decode(key, value)
	_, found := t.trees[byScore].Get(scoreKey(m.Score, m.Name))
	return !found
}

// dropStaleName removes the name of a former entry of byScore, unless its member was added again.
func (z SortedSet) dropStaleName(former []byte) {
	key := nameKey(fromScoreKey(former).Name)
	if value, found := z.trees[byName].Get(key); found && z.isStale(key, value) {
		z.namesDropped = z.trees[byName].Delete(key)
	}
}
