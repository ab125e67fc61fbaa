package clusterstate

import (
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// MovesPerNode bounds the moves into and out of one node that are under way.
const MovesPerNode = 32

// Begin calls begin with the index of every move that can begin now. Of each vnode that is the
// first move that is not done, unless one of its nodes is busy with MovesPerNode moves. busy counts
// the moves under way by node. first returns the slot as it is when the move begins, or false if
// the move has to wait.
func Begin(moves []Move, busy map[uint64]int, first func(Move) (topology.Slot, bool), begin func(i int, next topology.Slot)) {
	passed := map[uint32]bool{} // vnodes that have a move to wait for
	for i, m := range moves {
		if m.Done || passed[m.Vnode] && !mutant.On("two-transitions") {
			continue
		}
		passed[m.Vnode] = true
		next, ok := first(m)
		if !ok || busy[next.Node] >= MovesPerNode || busy[next.Incoming] >= MovesPerNode {
			continue
		}
		busy[next.Node]++
		busy[next.Incoming]++
		begin(i, next)
	}
}

// Stages returns the moves in the stages in which an operation makes them if all nodes are up, and
// moves that begin together end together. In fact, another move begins as soon as one ends.
func Stages(moves []Move) (out [][]Move) {
	left := append([]Move(nil), moves...)
	for {
		var stage []int
		Begin(left, map[uint64]int{}, func(m Move) (topology.Slot, bool) {
			return topology.Slot{Node: m.From, Incoming: m.To}, true
		}, func(i int, _ topology.Slot) { stage = append(stage, i) })
		if len(stage) == 0 {
			return out
		}
		var made []Move
		for _, i := range stage {
			left[i].Done = true
			made = append(made, moves[i])
		}
		out = append(out, made)
	}
}
