package orchestrator

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// The rules by which a node's health is evaluated. DESIGN.md, section Health, gives the reasons.
// Everything here depends on nothing but its arguments.

// probeResult is the result of a probe.
type probeResult int

const (
	// answered: the node serves requests, or the ring has not formed yet.
	answered probeResult = iota
	// notServing: it answers that it does not serve requests.
	notServing
	// stalled: it answers that its disk does not respond.
	stalled
	// refused: no process listens at its address.
	refused
	// unconnected: no connection was established in time.
	unconnected
	// silent: a connection was established, but no answer came in time.
	silent
	// wrongProcess: another process answers.
	wrongProcess
)

// gossipState is what gossip says about a node.
type gossipState int

const (
	gossipUnknown gossipState = iota
	gossipAlive
	gossipDead
)

func (g gossipState) String() string { return [...]string{"unknown", "alive", "dead"}[g] }

// peerReport is the last status of a node, as far as it is used here.
type peerReport struct {
	incarnation uint64
	name        string
	// healthy is set if it passed its last checks. Only then its report counts.
	healthy     bool
	at          time.Time
	unreachable []uint64
}

// reachability is what other nodes report about their connections to a node, and it about its own to
// them.
type reachability struct {
	// peers is how many healthy nodes have reported. cannot are the names of those that cannot reach
	// the node, unreached of those that it cannot reach.
	peers             int
	cannot, unreached []string
}

// collectReachability collects the reports about a node since some time. It ignores nodes that are not healthy
// themselves: a node that is cut off reaches no other one, and no other node reaches a dead one.
func collectReachability(about uint64, accounts []peerReport, since time.Time) reachability {
	var h reachability
	var own []uint64
	if i := slices.IndexFunc(accounts, func(a peerReport) bool { return a.incarnation == about }); i >= 0 && !accounts[i].at.Before(since) {
		own = accounts[i].unreachable
	}
	for _, a := range accounts {
		if a.incarnation == about || !a.healthy || a.at.Before(since) {
			continue
		}
		h.peers++
		if slices.Contains(a.unreachable, about) {
			h.cannot = append(h.cannot, a.name)
		}
		if slices.Contains(own, a.incarnation) {
			h.unreached = append(h.unreached, a.name)
		}
	}
	return h
}

// isMajority reports whether these are most of the peers. One peer is never enough, because a broken
// connection between two nodes does not tell which of them is at fault.
func (h reachability) isMajority(names []string) bool {
	return len(names) >= 2 && 2*len(names) > h.peers
}

// reachableByMost reports whether most of the peers can reach the node.
func (h reachability) reachableByMost() bool { return 2*(h.peers-len(h.cannot)) > h.peers }

// evidence is everything that an orchestrator knows about a node after a probe.
type evidence struct {
	by     string // the orchestrator
	answer probeResult
	// detail is the reason that the node gives, or a description of a strange answer.
	detail string
	gossip gossipState
	reachability
}

// finding is the result of one check of a node.
type finding struct {
	passed bool
	// decisive findings change the state at once.
	decisive bool
	// reason say why the check failed, or what is unusual although it passed.
	reason string
}

// evaluate weighs the evidence.
func (e evidence) evaluate() finding {
	switch e.answer {
	case answered:
		switch {
		case e.isMajority(e.cannot):
			return finding{reason: fmt.Sprintf("%d of %d nodes cannot reach it: %s", len(e.cannot), e.peers, strings.Join(e.cannot, ", "))}
		case e.isMajority(e.unreached):
			return finding{reason: fmt.Sprintf("it cannot reach %d of %d nodes: %s", len(e.unreached), e.peers, strings.Join(e.unreached, ", "))}
		}
		return finding{passed: true, reason: e.detail}
	case notServing:
		return finding{reason: "it does not serve: " + e.detail}
	case stalled: // the node has waited before it reported that
		return finding{decisive: true, reason: "it does not serve: " + e.detail}
	}
	dead := e.gossip == gossipDead
	if e.reachableByMost() && e.answer != wrongProcess && !(e.answer == refused && dead) {
		return finding{passed: true, reason: e.passReason()}
	}
	f := finding{decisive: dead, reason: e.failure()}
	if len(e.cannot) > 0 {
		f.reason += fmt.Sprintf("; %d of %d nodes cannot reach it either", len(e.cannot), e.peers)
	}
	if dead {
		f.reason += "; it is dead according to gossip"
	}
	return f
}

// passReason says why a node that did not answer is not considered dead yet. The reports of the other
// nodes may be older than its death, so they are in the past tense.
func (e evidence) passReason() string {
	can := fmt.Sprintf("%d of %d nodes last reported that they reach it", e.peers-len(e.cannot), e.peers)
	if e.answer == silent {
		return fmt.Sprintf("slow: %s gets no answer in time; %s", e.by, can)
	}
	return fmt.Sprintf("%s cannot reach it; %s", e.by, can)
}

// failure says why a probe failed.
func (e evidence) failure() string {
	words := map[probeResult]string{refused: "no process listens at its address", unconnected: "no connection can be established", silent: "it does not answer in time", wrongProcess: ""}[e.answer]
	switch {
	case e.detail == "":
		return words
	case words == "":
		return e.detail
	}
	return words + " (" + e.detail + ")"
}

// A node is flapping if its state changes flappingChanges times within flappingWindow.
const (
	flappingChanges = 4
	flappingWindow  = 15 * time.Minute
)

// verdict is the evaluated health of a node. The zero verdict means that nothing is known.
//
// The state changes only after as many findings of one kind in a row as the thresholds say, or
// after a decisive one. An unhealthy state always has a reason.
type verdict struct {
	state topologyv1.NodeHealth_State
	// why says why the node is unhealthy, or what is unusual about a healthy one.
	why string
	// good and bad count the findings of one kind in a row, plain the good ones in a row with
	// nothing unusual.
	good, bad, plain int
	// changes are when the state last changed, oldest first.
	changes []time.Time
	// flapping is how many of them are within the window, or 0 if they are few.
	flapping int
}

// update returns the verdict after one more finding. If the very first finding is good, the node is
// healthy at once.
func (v verdict) update(f finding, h topology.HealthChecks, now time.Time) verdict {
	before := v.state
	if f.passed {
		v.good, v.bad = v.good+1, 0
		if v.plain++; f.reason != "" {
			v.plain = 0
		}
		if v.good >= h.HealthyThreshold || v.state == topologyv1.NodeHealth_STATE_UNSPECIFIED {
			v.state = topologyv1.NodeHealth_STATE_HEALTHY
		}
		// Something unusual stays in the reason until several checks in a row were plain. Otherwise
		// it would appear and disappear all the time.
		if v.state == topologyv1.NodeHealth_STATE_HEALTHY && (f.reason != "" || before != v.state || v.plain >= h.HealthyThreshold) {
			v.why = f.reason
		}
	} else {
		v.good, v.plain, v.bad = 0, 0, v.bad+1
		if f.decisive || v.bad >= h.UnhealthyThreshold {
			v.state, v.why = topologyv1.NodeHealth_STATE_UNHEALTHY, f.reason
			if !f.decisive && v.bad > 1 {
				v.why = fmt.Sprintf("%d checks in a row failed: %s", v.bad, f.reason)
			}
		}
	}
	return v.note(before, now)
}

// note counts the changes of the state.
func (v verdict) note(before topologyv1.NodeHealth_State, now time.Time) verdict {
	recent := slices.DeleteFunc(slices.Clone(v.changes), func(at time.Time) bool { return now.Sub(at) > flappingWindow })
	if v.state != before && before != topologyv1.NodeHealth_STATE_UNSPECIFIED {
		recent = append(recent, now)
	}
	v.changes = recent[max(0, len(recent)-2*flappingChanges):]
	if v.flapping = len(v.changes); v.flapping < flappingChanges {
		v.flapping = 0
	}
	return v
}

// reason explains the state, or says what is unusual.
func (v verdict) reason() string {
	if v.flapping == 0 {
		return v.why
	}
	text := fmt.Sprintf("flapping: %d changes in %s", v.flapping, flappingWindow)
	if v.why != "" {
		text += "; " + v.why
	}
	return text
}
