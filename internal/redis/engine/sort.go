package engine

import (
	"bytes"
	"cmp"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/collection"
)

// sorting is what SORT is asked for.
type sorting struct {
	descending, alpha bool
	offset, count     int
	// by, unless it is nil, is the pattern for the keys to sort by. One without a * leaves the elements in their order.
	by   []byte
	gets [][]byte
	// target, unless it is nil, is the key for the result.
	target []byte
}

func (c *call) sorting() sorting {
	s := sorting{count: -1}
	for w := words(c.args[2:]); len(w) > 0; {
		switch {
		case w.has("asc", 0):
			s.descending = false
		case w.flag("desc", &s.descending), w.flag("alpha", &s.alpha):
		case w.has("limit", 2):
			s.offset, s.count = max(integer(w.next()), 0), integer(w.next())
		case c.Has(Writes) && w.has("store", 1):
			s.target = present(w.next())
		case w.has("by", 1):
			if pattern := present(w.next()); s.by == nil || bytes.Contains(s.by, []byte("*")) {
				s.by = pattern
			}
		default:
			require(w.has("get", 1), ErrSyntax)
			s.gets = append(s.gets, w.next())
		}
	}
	return s
}

// lookUpPattern returns the string or field that a pattern names for an element, or nil.
func (c *call) lookUpPattern(pattern, element []byte) (value []byte) {
	before, after, found := bytes.Cut(pattern, []byte("*"))
	if string(pattern) == "#" {
		return present(element)
	} else if !found {
		return nil
	}
	end, field, _ := bytes.Cut(after, []byte("->"))
	if len(field) == 0 {
		end = after
	}
	key := slices.Concat(before, element, end)
	if len(c.stored(key)) > topology.MaxKeyBytes || c.Rule.Reserves(c.stored(key)) {
		return nil
	}
	switch row := c.get(key); {
	case len(field) == 0 && !c.isCollection(row.Value):
		value = row.Value
	case len(field) > 0 && c.typeOf(row.Value) == collection.TypeHash:
		if m, found := (collection.Table{Collection: c.space.Open(key, row.Value)}).Get(field); found {
			value = present(m.Value)
		}
	}
	c.budget.Hold(len(value))
	return value
}

// elements returns those of a list, set or sorted set, in their order.
func elements(of *collection.Collection) [][]byte {
	if of.Type == collection.TypeList {
		return slices.Collect(collection.List{Collection: of}.Range(0, of.Len(), false))
	}
	return names(sorted(collection.Table{Collection: of}))
}

func (c *call) order(all [][]byte, s sorting) {
	// An element has the name, and what it is sorted by as its value or score.
	weighed := topology.Convert(all, func(element []byte) collection.Member {
		m := collection.Member{Name: element, Value: present(element)}
		if s.by != nil {
			m.Value = c.lookUpPattern(s.by, element)
		}
		if number, _, _ := bytes.Cut(m.Value, []byte{0}); !s.alpha && len(number) > 0 { // as C reads it
			m.Score = double(bytes.TrimLeft(number, " \t\n\v\f\r"), "ERR One or more scores can't be converted into double")
		}
		return m
	})
	slices.SortFunc(weighed, func(a, b collection.Member) int {
		if s.alpha {
			return cmp.Or(cmp.Compare(flag(a.Value != nil, 1), flag(b.Value != nil, 1)), bytes.Compare(a.Value, b.Value), bytes.Compare(a.Name, b.Name))
		}
		return cmp.Or(cmp.Compare(a.Score, b.Score), bytes.Compare(a.Name, b.Name))
	})
	copy(all, names(weighed))
}

func sortElements(c *call) any {
	s := c.sorting()
	source := c.open(c.args[1], collection.TypeList, collection.TypeSet, collection.TypeSortedSet)
	all := elements(source)
	switch sorts := s.by == nil || bytes.Contains(s.by, []byte("*")); {
	case sorts:
		c.order(all, s)
	case source.Type == collection.TypeSet && (s.target != nil || c.scripted): // so that the result does not depend on chance
		c.order(all, sorting{alpha: true})
	case source.Type == collection.TypeSet:
		s.descending = false
	}
	if s.descending {
		slices.Reverse(all)
	}
	all = all[min(s.offset, len(all)):]
	all = all[:min(uint(s.count), uint(len(all)))] // negative numbers mean all
	if s.gets == nil {
		s.gets = [][]byte{[]byte("#")}
	}
	var values [][]byte
	for _, element := range all {
		for _, pattern := range s.gets {
			values = append(values, c.lookUpPattern(pattern, element))
		}
	}
	if s.target == nil {
		return each(values, bulk)
	}
	result := collection.List{Collection: c.space.New(s.target, collection.TypeList)}
	for _, value := range values {
		result.Push(collection.Right, value)
	}
	c.saveUntil(result.Collection, "sortstore", Expiry{})
	return len(values)
}
