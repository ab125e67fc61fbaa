package antientropy

import (
	"fmt"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// The collection of dead records, modelled for one key on three endpoints and
// explored in full: 0 leads. Versions are 1 (a value), 2 (the same with another expiry), 3 (a
// tombstone) and 4 (a value above the certificate's timestamp, 3). The expiry was changed
// after that timestamp, too.
const (
	none      = 0
	oldValue  = 1
	changed   = 2
	tombstone = 3
	newValue  = 4
	stamp     = 3
)

// written are the versions that clients write, in order; changed is of what they read.
var written = []uint8{oldValue, tombstone, newValue}

// round is how far the leader has come.
const (
	idle = iota
	promising
	comparing
	confirming
	certified
)

type modelState struct {
	modelCopies
	// accepted has a bit for each endpoint that took the tombstone, or what was newer,
	// first-hand; that is who acknowledged it.
	accepted [5]uint8
	issued   uint8 // how many of written
	promised [3]bool
	// joined is set when a record at or below the stamp came in after the promise. What was
	// changed after the stamp is above it.
	joined [3]bool
	// confirmed endpoints have said that nothing did.
	confirmed, compared [3]bool
	round               uint8
	// flight is one repair on its way: its version, 0 for none, where to, and whether
	// it left before the certificate.
	flight, to uint8
	old        bool
	// change is set once a coordinator has read the value and changes its expiry, oldChange if
	// that was before the certificate.
	change, oldChange bool
}

// modelRules can be broken one at a time, but that grace and dates guard against the
// same.
type modelRules struct {
	promise, confirm, grace, dates bool
	// changes has expiries be changed, instead of new values be written; dateChanges treats them
	// as the repairs that dates are for.
	changes, dateChanges bool
}

// modelCopies are what the endpoints hold, and which know of the certificate.
type modelCopies struct {
	held    [3]uint8
	learned [3]bool
}

// takes reports whether a record replaces what endpoint i holds.
func (c *modelCopies) takes(i int, v uint8) bool {
	return v > c.held[i] && !(c.held[i] == none && v == tombstone && c.learned[i])
}

func (s modelState) join(i int, v uint8) modelState {
	if !s.takes(i, v) {
		return s
	}
	if v <= stamp && s.promised[i] && v != changed {
		s.joined[i] = true
	}
	s.held[i] = v
	return s
}

// settled joins all copies, as anti-entropy does in the end, and returns the value that is left. Many states have the same
// copies, so known remembers them.
func (c modelCopies) settled(known map[modelCopies]uint8) uint8 {
	live, found := known[c]
	if found {
		return live
	}
	was := c
	for range 3 {
		for from := range 3 {
			for to := range 3 {
				if v := c.held[from]; c.takes(to, v) {
					c.held[to] = v
				}
			}
		}
	}
	for i, v := range c.held {
		if v == tombstone {
			c.held[i] = none
		}
	}
	if live = c.held[0]; live != c.held[1] || live != c.held[2] {
		live = 99
	}
	known[was] = live
	return live
}

// broken says what is wrong with a state, the loss of one disk included, or of the one
// record on it to bit rot.
func (s modelState) broken(known map[modelCopies]uint8) string {
	for lost := -1; lost < 6; lost++ {
		c := s.modelCopies
		if lost >= 0 {
			c.held[lost%3], c.learned[lost%3] = none, lost >= 3 && s.learned[lost%3]
		}
		switch live := c.settled(known); {
		case live == 99:
			return "replicas stay different"
		case live == oldValue && acknowledged(s.accepted[changed]):
			return fmt.Sprintf("an acknowledged change is gone (lost disk: %d)", lost)
		case (live == oldValue || live == changed) && acknowledged(s.accepted[tombstone]|s.accepted[newValue]):
			return fmt.Sprintf("the deleted value is back (lost disk: %d)", lost)
		case live != newValue && acknowledged(s.accepted[newValue]):
			return fmt.Sprintf("an acknowledged value is gone (lost disk: %d)", lost)
		}
	}
	return ""
}

// acknowledged counts a write that two of three took. Only one version counts on
// its own; two halves of two writes are none, so callers pass what was acknowledged.
func acknowledged(bits uint8) bool { return bits == 3 || bits == 5 || bits == 6 || bits == 7 }

// modelStep is named by a format and its numbers, since few names are ever shown.
type modelStep struct {
	format string
	args   []any
	next   modelState
}

func (s modelState) steps(rules modelRules) (out []modelStep) {
	add := func(next modelState, format string, args ...any) {
		if next != s {
			out = append(out, modelStep{format, args, next})
		}
	}
	if last := written[min(int(s.issued), len(written)-1)]; int(s.issued) < len(written) && !(last == newValue && rules.changes) {
		n := s
		n.issued++
		add(n, "version %d is issued", last)
	}
	for i := range 3 {
		if rules.changes && !s.change && max(s.held[i], s.held[(i+1)%3]) == oldValue {
			n := s
			n.change, n.oldChange = true, s.round != certified
			add(n, "the expiry is changed of what %d and %d have", i, (i+1)%3)
		}
		if s.change {
			n := s
			if !(rules.dateChanges && s.oldChange && s.learned[i] && s.held[i] == none) {
				n = s.join(i, changed)
			}
			n.accepted[changed] |= 1 << i
			add(n, "the change reaches %d", i)
		}
	}
	for _, v := range written[:s.issued] {
		for i := range 3 {
			if v <= stamp && s.promised[i] && rules.promise {
				continue // refused
			}
			n := s.join(i, v)
			n.accepted[v] |= 1 << i
			add(n, "first-hand %d reaches %d", v, i)
		}
	}
	if s.flight == none {
		for from := range 3 {
			for to := range 3 {
				if v := s.held[from]; v != none && from != to && v > s.held[to] {
					n := s
					n.flight, n.to, n.old = v, uint8(to), false
					add(n, "a repair of %d leaves %d for %d", v, from, to)
				}
			}
		}
	} else {
		n := s
		if stale := rules.dates && s.old && s.learned[s.to] && s.held[s.to] == none && s.flight <= stamp; !stale {
			n = s.join(int(s.to), s.flight)
		}
		n.flight, n.to, n.old = none, 0, false
		add(n, "the repair of %d reaches %d", s.flight, s.to)
	}
	switch s.round {
	case idle:
		if s.issued > 1 {
			n := s
			n.round = promising
			add(n, "a round begins")
		}
	case promising:
		all := true
		for i := range 3 {
			n := s
			n.promised[i] = true
			add(n, "%d promises", i)
			all = all && s.promised[i]
		}
		if all {
			n := s
			n.round = comparing
			n.compared[0] = true
			add(n, "all have promised")
		}
	case comparing:
		for i := 1; i < 3; i++ {
			if s.compared[i] {
				continue
			}
			n := s.join(0, s.held[i])
			n = n.join(i, n.held[0])
			n.compared[i] = true
			add(n, "0 and %d are compared and mended", i)
		}
		if s.compared[1] && s.compared[2] {
			n := s
			n.round = confirming
			add(n, "all have been compared")
		}
	case confirming:
		all := true
		for i := range 3 {
			if !s.joined[i] || !rules.confirm {
				n := s
				n.confirmed[i] = true
				add(n, "%d confirms", i)
			}
			all = all && s.confirmed[i]
		}
		// The leader gives up and begins anew.
		n := s
		n.round, n.compared, n.confirmed, n.joined = comparing, [3]bool{true}, [3]bool{}, [3]bool{}
		add(n, "the round is void, the next begins")
		if all {
			n := s
			n.round = certified
			n.old = s.flight != none
			add(n, "certified")
		}
	case certified:
		for i := range 3 {
			n := s
			n.learned[i] = true
			add(n, "%d learns of the certificate", i)
			if s.learned[i] && s.held[i] == tombstone && !(rules.grace && s.old) {
				n := s
				n.held[i] = none
				add(n, "%d removes its tombstone", i)
			}
		}
	}
	return out
}

// explore returns the shortest schedule that breaks an invariant, or nil.
func explore(rules modelRules) (schedule []string, states int) {
	type link struct {
		from modelState
		step int // of those from there
	}
	start := modelState{}
	seen := map[modelState]link{start: {}}
	queue := []modelState{start}
	known := map[modelCopies]uint8{}
	for len(queue) > 0 {
		s := queue[0]
		queue = queue[1:]
		if why := s.broken(known); why != "" {
			schedule = []string{why}
			for s != start {
				from := seen[s].from
				step := from.steps(rules)[seen[s].step]
				schedule = append([]string{fmt.Sprintf(step.format, step.args...)}, schedule...)
				s = from
			}
			return schedule, len(seen)
		}
		for i, step := range s.steps(rules) {
			if _, ok := seen[step.next]; !ok {
				seen[step.next] = link{s, i}
				queue = append(queue, step.next)
			}
		}
	}
	return nil, len(seen)
}

// Invariants NoLostWrite and DeletedStaysDeleted: with promises, confirmation and a guard against repairs that left
// before the certificate no schedule brings a deleted value back; without any one of
// them some schedule does.
func TestCollectionModel(t *testing.T) {
	slow.Test(t)
	for _, c := range []struct {
		name  string
		rules modelRules
		sound bool
	}{
		// As built there are both, which is no weaker.
		{"without dates", modelRules{promise: true, confirm: true, grace: true}, true},
		{"without grace", modelRules{promise: true, confirm: true, dates: true}, true},
		{"without promises", modelRules{confirm: true, grace: true, dates: true}, false},
		{"without confirmation", modelRules{promise: true, grace: true, dates: true}, false},
		{"with neither grace nor dates", modelRules{promise: true, confirm: true}, false},
		{"with changed expiries", modelRules{promise: true, confirm: true, dates: true, changes: true, dateChanges: true}, true},
		{"with changes that are not dated", modelRules{promise: true, confirm: true, grace: true, dates: true, changes: true}, false},
	} {
		schedule, states := explore(c.rules)
		if sound := schedule == nil; sound != c.sound {
			t.Errorf("%s: sound is %v, want %v, in %d states\n  %s", c.name, sound, c.sound, states, strings.Join(schedule, "\n  "))
			continue
		}
		t.Logf("%s: %d states\n  %s", c.name, states, strings.Join(schedule, "\n  "))
	}
}
