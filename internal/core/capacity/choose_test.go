package capacity

import (
	"slices"
	"testing"
	"time"
)

// The fixed nodes are the newest, fill the largest zone, and are more than max_capacity.
func TestFixedNodesStay(t *testing.T) {
	o := Observation{Whole: true, LargestN: 3}
	for i, zone := range []string{"b", "b", "a", "a", "a"} {
		o.Nodes = append(o.Nodes, Node{Incarnation: uint64(i), Zone: zone, Fixed: i > 0, Member: true, Known: true, DiskTotal: 1 << 30})
	}
	rules := Rules{MinCapacity: 3, MaxCapacity: 3, TargetCPU: 0.7, ScaleUpCooldown: time.Second, ScaleDownCooldown: time.Second}
	var s State
	var d Decision
	var left []uint64
	for range 1000 {
		o.AtMillis += 1000
		s, d = Decide(rules, s, o)
		left = append(left, d.Leave...)
		o.Nodes = slices.DeleteFunc(o.Nodes, func(n Node) bool { return slices.Contains(left, n.Incarnation) })
	}
	if !slices.Equal(left, []uint64{0}) {
		t.Errorf("%v have left", left)
	}
}
