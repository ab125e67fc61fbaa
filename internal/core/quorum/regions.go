package quorum

import (
	"cmp"
	"fmt"
	"iter"
	"math/bits"
	"slices"
	"strconv"
	"strings"
	"unique"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
)

// MaxRegions bounds the regions of a cluster.
const MaxRegions = 5

// The places of a quorum that are not the name of a region. They are Cassandra's LOCAL_QUORUM and EACH_QUORUM, for any size.
const (
	// Local is the region of the coordinator.
	Local = "local"
	Each  = "each"
)

// CheckRegion returns an error unless a name can be that of a region.
func CheckRegion(name string) error {
	if name == "" || len(name) > 63 || name[0] == '-' || strings.Trim(name, "abcdefghijklmnopqrstuvwxyz0123456789-") != "" || name == Local || name == Each {
		return fmt.Errorf("bad region %q: want 1 to 63 lower-case letters, digits or dashes, but not local or each", name)
	}
	return nil
}

// Place returns where a quorum counts slots: Local, Each, a region, or "" for everywhere.
func (s Spec) Place() string { return s.place }

// At returns the quorum with another place.
func (s Spec) At(place string) Spec {
	s.place = place
	return s
}

// Set is a set of slots, with a bit for each.
type Set uint16

// First returns the first n slots.
func First(n int) Set { return 1<<n - 1 }

// Has reports whether a slot is in the set.
func (s Set) Has(slot int) bool { return s>>slot&1 == 1 }

// Len returns the number of slots.
func (s Set) Len() int { return bits.OnesCount16(uint16(s)) }

// Where returns those of the slots that meet a condition.
func (s Set) Where(meets func(slot int) bool) (out Set) {
	for slot := range bits.Len16(uint16(s)) {
		if s.Has(slot) && meets(slot) {
			out |= 1 << slot
		}
	}
	return out
}

// Layout says in which region each slot of a vnode is. The zero Layout is that of a cluster without regions.
type Layout struct{ handle unique.Handle[layout] }

type layout struct {
	text  string
	width int
	names [MaxRegions]string
	slots [MaxRegions]Set
}

// ParseLayout reads the regions with their numbers of replicas: "eu=3,us=2". They take slots in turn while they have replicas left, here eu us
// eu us eu, and then begin again. So the first N slots are spread over all regions, for any N.
func ParseLayout(text string) (Layout, error) {
	if text == "" {
		return Layout{}, nil
	}
	var l layout
	var counts []int
	for i, part := range strings.Split(text, ",") {
		name, number, _ := strings.Cut(strings.TrimSpace(part), "=")
		count, err := strconv.ParseUint(number, 10, 8)
		if l.width += int(count); err != nil || count == 0 || l.width > MaxN || i == MaxRegions || slices.Contains(l.names[:i], name) {
			return Layout{}, fmt.Errorf("want up to %d different regions with at most %d replicas in all, such as eu=3,us=3", MaxRegions, MaxN)
		}
		if err := CheckRegion(name); err != nil {
			return Layout{}, err
		}
		l.names[i], counts, l.text = name, append(counts, int(count)), fmt.Sprintf("%s,%s=%d", l.text, name, count)
	}
	for slot, round := 0, 0; slot < MaxN; round++ {
		for i, count := range counts {
			if round%slices.Max(counts) < count && slot < MaxN {
				l.slots[i], slot = l.slots[i]|1<<slot, slot+1
			}
		}
	}
	l.text = l.text[1:]
	return Layout{unique.Make(l)}, nil
}

// IsZero reports whether there are no regions.
func (l Layout) IsZero() bool { return l == Layout{} }

func (l Layout) value() layout {
	if l.IsZero() {
		return layout{}
	}
	return l.handle.Value()
}

// String writes a layout as ParseLayout reads it.
func (l Layout) String() string { return l.value().text }

// Width returns the sum of the regions' replicas.
func (l Layout) Width() int { return l.value().width }

// Regions yields each region that has some of the first n slots, with those.
func (l Layout) Regions(n int) iter.Seq2[string, Set] {
	return func(yield func(string, Set) bool) {
		v := l.value()
		for i, name := range v.names {
			if slots := v.slots[i] & First(n); slots != 0 && !yield(name, slots) {
				return
			}
		}
	}
}

// Slots returns those of the first n slots that are in a region.
func (l Layout) Slots(region string, n int) Set {
	for name, slots := range l.Regions(n) {
		if name == region {
			return slots
		}
	}
	return 0
}

// Names returns the regions of some slots, separated by commas.
func (l Layout) Names(of Set) string {
	if l.IsZero() { // every receipt asks
		return ""
	}
	var names []string
	for name, slots := range l.Regions(MaxN) {
		if slots&of != 0 {
			names = append(names, name)
		}
	}
	return strings.Join(names, ",")
}

// RegionOf returns the region of a slot.
func (l Layout) RegionOf(slot int) string { return l.Names(1 << slot) }

// Check returns an error if n slots can never satisfy a quorum, at whatever coordinator.
func (l Layout) Check(s Spec, n int) error {
	switch {
	case s.place == "":
		return s.Check(n)
	case l.IsZero():
		return fmt.Errorf("quorum %s has a place, which needs the setting regions, and all slots in their regions: see kvctl health", s)
	case s.place != Local && s.place != Each && l.Slots(s.place, MaxN) == 0:
		return fmt.Errorf("quorum %s: there is no such region: want local, each or one of %s", s, l.Names(First(MaxN)))
	}
	for name, slots := range l.Regions(MaxN) {
		has := (slots & First(n)).Len()
		if (s.place == Local || s.place == Each || s.place == name) && (has == 0 || s.Need(has) > has) {
			return fmt.Errorf("quorum %s asks for more than the %d of N=%d replicas that are in region %s", s, has, n, name)
		}
	}
	return nil
}

// Goal returns what a quorum asks of n slots, at a coordinator in a region. If that has no slots, Local is the region with the fewest.
// REQUIRES: s is set.
func (l Layout) Goal(s Spec, n int, local string) Goal {
	if s.place == "" {
		return Goal{N: n, Need: min(s.Need(n), n)}
	}
	if s.place != Local {
		local = s.place
	}
	g, parts := Goal{N: n}, 0
	for name, slots := range l.Regions(n) {
		switch part := (Part{slots, uint8(min(s.Need(slots.Len()), slots.Len()))}); {
		case s.place == Each:
			g.Parts[parts], g.Need, parts = part, g.Need+int(part.Need), parts+1
		case name == local:
			return Goal{n, int(part.Need), [MaxRegions]Part{part}}
		case g.Need == 0 || int(part.Need) < g.Need:
			g.Parts[0], g.Need = part, int(part.Need)
		}
	}
	g.Need = cmp.Or(g.Need, min(s.Need(n), n)) // the regions were removed while the request was under way
	return g
}

// Part asks for Need of the slots of one region. The zero Part asks for nothing.
type Part struct {
	Slots Set
	Need  uint8
}

// Placed reports whether the goal counts by region.
func (g *Goal) Placed() bool { return g.Parts[0].Slots != 0 }

// Counted returns the slots that can help to reach the goal.
func (g *Goal) Counted() (slots Set) {
	for _, p := range g.Parts {
		slots |= p.Slots
	}
	return cmp.Or(slots, First(g.N))
}

// Short returns a part for which some slots are too few, or the zero Part if they meet the goal.
func (g *Goal) Short(have Set) Part {
	for i := 0; i < MaxRegions && g.Parts[i].Slots != 0; i++ {
		if p := g.Parts[i]; (have&p.Slots).Len() < int(p.Need) && !mutant.On("regions-counted-together") {
			return p
		}
	}
	if all := First(g.N); (have & all).Len() < g.Need {
		return Part{all, uint8(g.Need)}
	}
	return Part{}
}

// MetBy reports whether some slots are enough.
func (g *Goal) MetBy(have Set) bool { return g.Short(have).Need == 0 }

// Resized returns a placed goal in which each part needs what f returns.
func (g Goal) Resized(f func(size, need int) int) Goal {
	g.Need = 0
	for i, p := range g.Parts {
		if p.Slots != 0 {
			g.Parts[i].Need = uint8(f(p.Slots.Len(), int(p.Need)))
			g.Need += int(g.Parts[i].Need)
		}
	}
	return g
}

// Prefer reorders some slots so that the first ones meet the goal, if that is possible. It leaves out those that cannot help.
func (g *Goal) Prefer(order []int) []int {
	if !g.Placed() {
		return order
	}
	first, parts := order[:0], g.Parts
	var spare []int
	for _, slot := range order {
		switch i := slices.IndexFunc(parts[:], func(p Part) bool { return p.Slots.Has(slot) }); {
		case i < 0:
		case parts[i].Need > 0:
			first, parts[i].Need = append(first, slot), parts[i].Need-1
		default:
			spare = append(spare, slot)
		}
	}
	return append(first, spare...)
}

// Rate is StrengthOf for goals of the same N, which may have places.
func Rate(w, r Goal) Strength {
	best := StrengthOf(w.N, w.Need, r.Need)
	for _, a := range w.Parts {
		for _, b := range r.Parts {
			switch size := a.Slots.Len(); {
			case size == 0 || a.Slots != b.Slots:
			case size == 1: // no barrier can wait for another slot of the region
				best = max(best, StrongWhileNotReplaced)
			default:
				best = max(best, StrengthOf(size, int(a.Need), int(b.Need)))
			}
		}
	}
	return best
}
