package console

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/topology"
)

const (
	// maxDrawn bounds the vnodes of the picture. In a ring of 500 pixels, the colours of more would blend.
	maxDrawn = 256
	// The slots lie between two radii, in a picture of 200 by 200. Marks lie outside.
	outerRadius, innerRadius = 90.0, 48.0
	markRadius               = 95.0
	// dashUnit is the length of a vnode, of which a slot fills dashLength.
	dashUnit, dashLength = 10, 8
)

// ringPicture has a circle for each slot number, and a sector for each vnode. All slots of a node on one circle are the dashes of
// one line, so a slot takes 5 bytes, and the browser has few elements to draw.
type ringPicture struct {
	// Drawn is how many vnodes it shows. Length is that of a circle, in the units of the dashes.
	Drawn, Length int
	Lines         []ringLine
}

type ringLine struct {
	Class, Node   string
	Radius, Width string
	Dashes        string
}

// newRingPicture draws the slots of a namespace. lit is the vnode to point at, or -1.
func newRingPicture(t *topology.Topology, ns *topology.Namespace, nodes map[uint64]*ringNode, availability *topology.ServiceEvaluator, lit int) ringPicture {
	vnodes, failing := chooseVnodes(t, ns, availability, lit)
	p := ringPicture{Drawn: len(vnodes), Length: dashUnit * len(vnodes)}
	line := func(class, node string, radius, width float64, sectors []int) {
		if len(sectors) > 0 {
			p.Lines = append(p.Lines, ringLine{class, node, fmt.Sprintf("%.1f", radius), fmt.Sprintf("%.1f", width), dashes(sectors, p.Length)})
		}
	}
	width := (outerRadius - innerRadius) / float64(max(ns.N, 3))
	for slot := range ns.N {
		radius, held, moving := outerRadius-width*(float64(slot)+0.5), map[uint64][]int{}, []int{}
		for sector, v := range vnodes {
			if slots := t.Ring[v].Slots; slot < len(slots) {
				held[slots[slot].Node] = append(held[slots[slot].Node], sector)
				if slots[slot].Incoming != 0 {
					moving = append(moving, sector)
				}
			}
		}
		line("moving", "", radius, width*1.05, moving)
		for _, id := range slices.Sorted(maps.Keys(held)) {
			switch n := nodes[id]; {
			case n == nil:
				line("slots down", "", radius, width*0.15, held[id])
			case n.Down:
				line("slots down", n.Name, radius, width*0.15, held[id])
			default:
				line(fmt.Sprint("slots c", n.Colour), n.Name, radius, width*0.7, held[id])
			}
		}
	}
	line("failing", "", markRadius, 5, failing)
	if sector := slices.Index(vnodes, lit); sector >= 0 {
		line("pointer", "", innerRadius-5, 9, []int{sector})
		line("pointer", "", markRadius, 9, []int{sector})
	}
	return p
}

// chooseVnodes returns the vnode of each sector, and the sectors that miss a quorum. If several vnodes share a sector, it shows the
// one that matters most, so that no failure and no move is hidden.
func chooseVnodes(t *topology.Topology, ns *topology.Namespace, availability *topology.ServiceEvaluator, lit int) (vnodes, failing []int) {
	step := max(1, len(t.Ring)/maxDrawn)
	for first := 0; first < len(t.Ring); first += step {
		chosen, fails := first, false
		for v := first; v < first+step && !fails; v++ {
			if fails = !availability.Vnode(ns, uint32(v)).Serves(); fails || t.Ring[v].Moving() >= 0 {
				chosen = v
			}
		}
		if first <= lit && lit < first+step {
			chosen = lit
		}
		if fails {
			failing = append(failing, len(vnodes))
		}
		vnodes = append(vnodes, chosen)
	}
	return vnodes, failing
}

// dashes returns the stroke-dasharray that fills some sectors, which are in ascending order.
func dashes(sectors []int, length int) string {
	var out strings.Builder
	out.WriteString("0")
	end := 0
	for _, s := range sectors {
		fmt.Fprintf(&out, " %d %d", s*dashUnit-end, dashLength)
		end = s*dashUnit + dashLength
	}
	fmt.Fprintf(&out, " %d", length)
	return out.String()
}
