package topology

import "slices"

// Moving returns the index of the slot that is in transition, or -1.
func (v *Vnode) Moving() int {
	return slices.IndexFunc(v.Slots, func(s Slot) bool { return s.Phase != Stable })
}

// Incoming returns the vnodes of which a slot is moving to a node, each with the index of the slot.
func (t *Topology) Incoming(incarnation uint64) map[uint32]int {
	out := map[uint32]int{}
	for i := range t.Ring {
		for j, s := range t.Ring[i].Slots {
			if s.Incoming == incarnation && incarnation != 0 {
				out[uint32(i)] = j
			}
		}
	}
	return out
}
