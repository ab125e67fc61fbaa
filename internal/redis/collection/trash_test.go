package collection

import (
	"fmt"
	"slices"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/partition"
)

type memory struct {
	pages map[string][]byte
	uses  int
}

func (m *memory) Page(key []byte) []byte {
	m.uses++
	return m.pages[string(key)]
}

func (m *memory) SetPage(key, page []byte) {
	if m.pages[string(key)], m.uses = page, m.uses+1; page == nil {
		delete(m.pages, string(key))
	}
}

// trash returns the numbers of the trash pages.
func (m *memory) trash() (numbers []uint64) {
	for key := range m.pages {
		if _, n := partition.SplitPageKey([]byte(key)); n >= FirstTrashPage {
			numbers = append(numbers, n)
		}
	}
	return numbers
}

func TestCutRanges(t *testing.T) {
	const members, from, to = 50_000, 1000, 45_000
	m, key := &memory{pages: map[string][]byte{}}, []byte("k")
	rule, _ := partition.Parse("none")
	space := &Space{Store: m, Rule: rule, Budget: &Budget{}}
	member := func(i int) Member { return Member{Name: fmt.Append(nil, "member ", i), Score: float64(i)} }
	z := SortedSet{Table{space.New(key, TypeSortedSet)}}
	for i := range members {
		z.Put(member(i))
	}
	reopen := func(value []byte) { z = SortedSet{Table{space.Open(key, value)}} }
	reopen(z.Save())
	before := len(m.pages)
	m.uses = 0
	z.DeleteRange(from, to)
	value := z.Save()
	if m.uses > before/5 {
		t.Errorf("the cut has used %d of %d pages", m.uses, before)
	}
	if reopen(value); !z.Put(member(2000)) {
		t.Error("a member that was cut off is not new")
	}
	check := func(when string) {
		for i := range members {
			if want := i < from || i >= to || i == 2000; z.Has(member(i).Name) != want {
				t.Fatalf("%s, member %d exists: %t", when, i, !want)
			}
		}
		if all := slices.Collect(z.All()); len(all) != z.Len() || z.Len() != members-(to-from)+1 {
			t.Fatalf("%s, the set has %d members, and yields %d", when, z.Len(), len(all))
		}
	}
	check("after the cut")
	for value = z.Save(); len(m.trash()) > 0; {
		reopen(value)
		z.Reclaim(m.trash()[0])
		if next := z.SaveReclaimed(); next != nil {
			value = next
		}
	}
	reopen(value)
	m.uses = 0
	check("after the sweep")
	if z.Range(0, z.Len(), false); z.hasStaleNames() || m.uses+1 != len(m.pages) {
		t.Errorf("%d of %d pages are in use; stale names are left: %t", m.uses+1, len(m.pages), z.hasStaleNames())
	}
}
