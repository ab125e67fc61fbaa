package topology

import (
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/quorum"
)

// Generation returns the generation of an epoch or incarnation: how often the control plane has
// been recovered.
func Generation(number uint64) uint64 { return number >> GenerationShift }

// Shortage is a vnode with too few replicas of a namespace.
type Shortage struct {
	Vnode      uint32
	Namespace  string
	Have, Need int
}

// Unsealed returns the vnodes of which less than a majority of a namespace's slots have all their
// nodes among some nodes. If only those nodes refuse an older generation, it could still pass a
// barrier, which needs N−q+1 slots, or reach a quorum.
func (t *Topology) Unsealed(among func(incarnation uint64) bool) []Shortage {
	return t.shortages(quorum.Majority.Need, func(s quorum.Slot) bool {
		return (s.Read == 0 || among(s.Read)) && among(s.Write[0]) && (s.Write[1] == 0 || among(s.Write[1]))
	})
}

// Short returns the vnodes of which fewer than N−q+1 voting replicas of a namespace are left: too
// few to have every write that a majority has acknowledged. If its quorums have places, that holds for each region.
func (t *Topology) Short(left func(incarnation uint64) bool) []Shortage {
	return append(t.shortages(rebuiltFrom, votingOn(left)), t.shortInRegions(votingOn(left))...)
}

// ShortVnodes counts the vnodes that Short returns.
func (t *Topology) ShortVnodes(left func(incarnation uint64) bool) int {
	short := map[uint32]bool{}
	t.eachShort(rebuiltFrom, votingOn(left), func(vnode, _, _ int) { short[uint32(vnode)] = true })
	for _, s := range t.shortInRegions(votingOn(left)) {
		short[s.Vnode] = true
	}
	return len(short)
}

func (t *Topology) shortInRegions(counts func(quorum.Slot) bool) (out []Shortage) {
	for i := range t.Namespaces {
		ns := &t.Namespaces[i]
		for v := uint32(0); ns.Placed() && int(v) < len(t.Ring); v++ {
			for _, region := range ns.Layout.Regions(ns.N) {
				have := region.Where(func(slot int) bool { return counts(t.Slots(v, ns.N)[slot]) }).Len()
				if need := rebuiltFrom(region.Len()); have < need && region.Len() > 1 {
					out = append(out, Shortage{v, ns.Name, have, need})
				}
			}
		}
	}
	return out
}

// rebuiltFrom is how many voting replicas are needed to rebuild another one.
func rebuiltFrom(n int) int { return n - quorum.Majority.Need(n) + 1 }

func votingOn(left func(incarnation uint64) bool) func(quorum.Slot) bool {
	return func(s quorum.Slot) bool { return s.Read != 0 && left(s.Read) }
}

// shortages returns the vnodes that have fewer slots than needed, by namespace.
func (t *Topology) shortages(need func(n int) int, counts func(quorum.Slot) bool) (out []Shortage) {
	t.eachShort(need, counts, func(vnode, n, have int) {
		for i := range t.Namespaces {
			if ns := &t.Namespaces[i]; ns.N == n {
				out = append(out, Shortage{uint32(vnode), ns.Name, have, need(n)})
			}
		}
	})
	return out
}

// eachShort calls found for every vnode that has fewer slots than needed, with the N for which they
// are too few and how many there are.
func (t *Topology) eachShort(need func(n int) int, counts func(quorum.Slot) bool, found func(vnode, n, have int)) {
	ns := Convert(t.Widths(), func(w *Namespace) int { return w.N })
	slices.Sort(ns)
	ns = slices.Compact(ns)
	for i := range t.Ring {
		for _, n := range ns {
			if have := countSlots(t.Slots(uint32(i), n), counts); have < need(n) {
				found(i, n, have)
			}
		}
	}
}

// countSlots counts the slots that meet a condition.
func countSlots(slots []quorum.Slot, counts func(quorum.Slot) bool) (n int) {
	for _, s := range slots {
		if counts(s) {
			n++
		}
	}
	return n
}

// SortedVnodes returns the vnodes and namespaces of some shortages, sorted and without duplicates.
func SortedVnodes(shortages []Shortage) (vnodes []uint32, namespaces []string) {
	for _, s := range shortages {
		vnodes, namespaces = append(vnodes, s.Vnode), append(namespaces, s.Namespace)
	}
	slices.Sort(vnodes)
	slices.Sort(namespaces)
	return slices.Compact(vnodes), slices.Compact(namespaces)
}
