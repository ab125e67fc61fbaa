// Package request has the pure rules of quorum requests: which replicas a read asks and when it sends a hedged request (Dean and Barroso,
// "The Tail at Scale", 2013), and what the replies to a write mean. It sends nothing, starts no goroutine and reads no clock.
package request

import "time"

// Gathering decides which candidates to ask until enough have replied. The candidates are ordered, the preferred ones first.
//
//   - It begins with as many as have to reply. In place of each that fails, the next one is asked.
//   - When a reply is late, one more is asked: at Late if Spare has one to give, and at Slow in any case.
//   - It ends when enough have replied, or when too few are left for that.
//
// With All it asks everybody, and waits for everybody. Once enough have replied, it does so only until Slow.
type Gathering struct {
	// Candidates is how many can be asked, Want how many have to reply.
	Candidates, Want int
	All              bool
	// Late and Slow are times since the beginning; 0 is never.
	Late, Slow time.Duration
	// Spare reports whether there is one more to ask at Late. It is called only if one would be asked.
	Spare func() bool

	asked int
}

// Step is what to do now.
type Step struct {
	// Ask is how many more to ask. Hedge is set if one of them is only asked because a reply is late.
	Ask   int
	Hedge bool
	// Wake is when to call Next again even if nobody replies, 0 if that would change nothing.
	Wake  time.Duration
	State State
}

// State is how far it has come.
type State int

const (
	Waiting State = iota
	Enough
	TooFew
)

// Next returns what to do. at is the time since the beginning, replied and failed are how many have done so.
func (g *Gathering) Next(at time.Duration, replied, failed int) Step {
	left, pending := g.Candidates-g.asked, g.asked-replied-failed
	if g.All {
		return g.nextOfAll(at, replied, left, pending)
	}
	lacking := g.Want - replied - pending
	switch {
	case replied >= g.Want:
		return Step{State: Enough}
	case lacking > left:
		return Step{State: TooFew}
	}
	s := Step{Ask: max(lacking, 0)}
	if s.Ask < left && g.hedge(at) {
		s.Ask++
		s.Hedge = true
	}
	if g.asked += s.Ask; g.asked < g.Candidates {
		s.Wake = earliest(g.Late, g.Slow)
	}
	return s
}

func (g *Gathering) nextOfAll(at time.Duration, replied, left, pending int) Step {
	g.asked += left
	enough := replied >= g.Want
	switch {
	case enough && (pending+left == 0 || g.Slow != 0 && at >= g.Slow):
		return Step{State: Enough}
	case pending+left == 0:
		return Step{State: TooFew}
	case enough:
		return Step{Ask: left, Wake: g.Slow}
	}
	return Step{Ask: left}
}

// hedge reports whether one more is to be asked because a reply is late. Each of the two times counts once.
func (g *Gathering) hedge(at time.Duration) bool {
	slow, late := g.Slow != 0 && at >= g.Slow, g.Late != 0 && at >= g.Late
	if slow {
		g.Slow = 0
	}
	if late {
		g.Late = 0
	}
	return slow || late && g.Spare()
}

// earliest returns the smaller of two times, of which 0 is never.
func earliest(a, b time.Duration) time.Duration {
	if a == 0 || b != 0 && b < a {
		return b
	}
	return a
}
