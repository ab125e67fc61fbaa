package placement

import (
	"cmp"
	"math"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// Holdings are how many bytes each vnode holds, by namespace in the topology's order and by
// vnode; nil while that is not known.
type Holdings [][]uint64

// NewHoldings returns holdings for Add.
func NewHoldings(t *topology.Topology) Holdings {
	h := make(Holdings, len(t.Namespaces))
	for i := range h {
		h[i] = make([]uint64, len(t.Ring))
	}
	return h
}

// Add adds what a node says that it holds. Of several replicas of a vnode the one with most
// counts: the others may lack something.
func (h Holdings) Add(t *topology.Topology, uses []*adminv1.VnodeUse) {
	for _, u := range uses {
		if held := h.at(t, u.GetNamespaceId(), u.GetVnode()); held != nil {
			*held = max(*held, u.GetBytes())
		}
	}
}

// busyPerSecond is the load of a cluster from which all of it weighs as much as all bytes. Less weighs less, so that a few requests move
// nothing.
const busyPerSecond = 1000

// Weights returns the holdings with the loads of all nodes added, as bytes. Without partitions, load follows the bytes, and is left out.
func (h Holdings) Weights(t *topology.Topology, loads []*adminv1.VnodeLoad) Holdings {
	if h == nil || !t.WeighsPartitions() {
		return h
	}
	out, bytes, perSecond := NewHoldings(t), 0.0, 0.0
	for i := range h {
		for v, held := range h[i] {
			out[i][v], bytes = held, bytes+float64(held)
		}
	}
	for _, l := range loads {
		perSecond += l.GetPerSecond()
	}
	for _, l := range loads {
		if weight := out.at(t, l.GetNamespaceId(), l.GetVnode()); weight != nil {
			*weight += uint64(bytes * l.GetPerSecond() / max(perSecond, busyPerSecond))
		}
	}
	return out
}

// at returns the entry of a vnode of a namespace, or nil.
func (h Holdings) at(t *topology.Topology, namespace, vnode uint32) *uint64 {
	i, found := slices.BinarySearchFunc(t.Namespaces, namespace, func(ns topology.Namespace, id uint32) int { return cmp.Compare(ns.ID, id) })
	if !found || int(vnode) >= len(h[i]) {
		return nil
	}
	return &h[i][vnode]
}

// slot returns how many bytes a slot of a vnode holds.
func (h Holdings) slot(t *topology.Topology, vnode, slot int) (bytes uint64) {
	for i := range h {
		if slot < t.Namespaces[i].Wide() {
			bytes += h[i][vnode]
		}
	}
	return bytes
}

// Evenness says how evenly nodes have something.
type Evenness struct {
	// MaxOverMean is what the node with most has over the mean: 1 is even.
	MaxOverMean float64 `json:"max_over_mean"`
	Deviation   float64 `json:"standard_deviation"`
}

// evennessOf measures how evenly nodes have something, given what each has.
func evennessOf(has []float64) Evenness {
	sum, squares := 0.0, 0.0
	for _, x := range has {
		sum += x
	}
	if sum == 0 {
		return Evenness{MaxOverMean: 1}
	}
	mean := sum / float64(len(has))
	for _, x := range has {
		squares += (x - mean) * (x - mean)
	}
	return Evenness{slices.Max(has) / mean, math.Sqrt(squares / float64(len(has)))}
}

// load is what a node has: slots, and the bytes in them.
type load struct {
	slots int
	bytes uint64
}

// loads returns what each node has by an assignment.
func loads(t *topology.Topology, a Assignment, held Holdings) map[uint64]load {
	out := map[uint64]load{}
	for v, slots := range a {
		for s, n := range slots {
			l := out[n]
			out[n] = load{l.slots + 1, l.bytes + held.slot(t, v, s)}
		}
	}
	return out
}

// evenness measures how evenly some nodes have slots and bytes.
func evenness(nodes []Node, has map[uint64]load) (slots, bytes Evenness) {
	var s, b []float64
	for _, n := range nodes {
		s, b = append(s, float64(has[n.ID].slots)), append(b, float64(has[n.ID].bytes))
	}
	return evennessOf(s), evennessOf(b)
}

// Spread measures how evenly an assignment gives slots, and the bytes in them, to some nodes.
func Spread(t *topology.Topology, a Assignment, nodes []Node, held Holdings) (slots, bytes Evenness) {
	return evenness(nodes, loads(t, a, held))
}

// Crowded counts the vnodes whose replicas lie in fewer zones than these nodes could have them
// in, for one of the numbers of replicas in use.
func Crowded(a Assignment, nodes []Node, uses ...int) (vnodes int) {
	z := newZones(nodes)
	zone := make(map[uint64]int, len(nodes)) // of any other node: 0
	for i, n := range nodes {
		zone[n.ID] = z.of[i] + 1
	}
	uses = slices.Compact(slices.Sorted(slices.Values(uses)))
	var in []int // the zones of a vnode's first slots
	for _, slots := range a {
		if in = in[:0]; slices.ContainsFunc(uses, func(n int) bool {
			for _, node := range slots[:n] {
				if !slices.Contains(in, zone[node]) {
					in = append(in, zone[node])
				}
			}
			return len(in) < min(n, len(z.names))
		}) {
			vnodes++
		}
	}
	return vnodes
}
