package snapshot_test

import "testing"

// This model has two vnodes on five nodes, which share one. A client writes a key of the first vnode, and after the acknowledgement one
// of the second. Meanwhile each node may capture its image, and end its hold by the timer or by the release.

const modelNodes = 5

var modelReplicas = [2]uint8{0b00111, 0b11100}

type holdState struct {
	// These have a bit for each node. stored and imaged go by the write.
	captured, holding, members uint8
	stored, imaged             [2]uint8
	// releasing is set once the taker has sent the releases, to the nodes in asked.
	releasing bool
	asked     uint8
}

type holdRules struct{ holds, reportsTimeouts bool }

func isMajority(nodes, of uint8) bool {
	nodes &= of
	return nodes&(nodes-1) != 0
}

func coversBoth(nodes uint8) bool {
	return isMajority(nodes, modelReplicas[0]) && isMajority(nodes, modelReplicas[1])
}

func (s holdState) next(rules holdRules, yield func(holdState)) {
	if !s.releasing && coversBoth(s.captured) {
		n := s
		n.releasing, n.asked = true, s.captured
		yield(n)
	}
	for i := range modelNodes {
		node := uint8(1) << i
		if s.captured&node == 0 {
			n := s
			n.captured, n.holding = s.captured|node, s.holding|node
			n.imaged[0], n.imaged[1] = s.imaged[0]|s.stored[0]&node, s.imaged[1]|s.stored[1]&node
			yield(n)
		}
		if s.holding&node != 0 { // the timer
			n := s
			n.holding &^= node
			yield(n)
		}
		if s.asked&node != 0 && (s.holding&node != 0 || !rules.reportsTimeouts) {
			n := s
			n.holding, n.members = s.holding&^node, s.members|node
			yield(n)
		}
		for write := range 2 {
			begun := write == 0 || isMajority(s.stored[0], modelReplicas[0])
			if begun && modelReplicas[write]&node != 0 && (s.holding&node == 0 || !rules.holds) {
				n := s
				n.stored[write] |= node
				yield(n)
			}
		}
	}
}

// violation: if a member has the second write, the snapshot may have it. Then every quorum of members must have the first.
func (s holdState) violation() string {
	mayLackFirst := isMajority(s.members&^s.imaged[0], modelReplicas[0])
	if coversBoth(s.members) && s.imaged[1]&s.members != 0 && mayLackFirst {
		return "the snapshot has a write without one that had ended before it"
	}
	return ""
}

func TestHoldModel(t *testing.T) {
	for rules, isSafe := range map[holdRules]bool{{true, true}: true, {false, true}: false, {true, false}: false} {
		next := func(s holdState, yield func(holdState)) { s.next(rules, yield) }
		states, violation := explore(holdState{}, next, holdState.violation)
		if (violation == "") != isSafe {
			t.Errorf("%+v: after %d states: %q", rules, states, violation)
		}
	}
}
