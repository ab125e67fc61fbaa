package snapshot_test

import "testing"

// This model has a standby with two keys. Each batch is a transaction that gives both keys its number. The copier may be replaced at any
// step, and may fail to take a snapshot. One reader reads both keys, one after the other.

const modelBatches = 3

type standbyState struct {
	keys [2]int8
	// logged is the batch of the redo log. announced is set once the view allows the copier to log the next one.
	logged    int8
	announced bool
	// The view has the records of its snapshot in frozen, if hasSnapshot is set. Its version rises with each write.
	applying    bool
	hasSnapshot bool
	frozen      [2]int8
	version     int8
	replaced    bool
	// The reader has taken so many steps.
	steps, seenVersion int8
	read               [2]int8
	done               bool
}

type standbyRules struct{ rechecks, announces bool }

func (s standbyState) isApplied() bool { return s.keys == [2]int8{s.logged, s.logged} }

func (s standbyState) nextOfCopier(rules standbyRules, yield func(standbyState)) {
	for key := range s.keys {
		n := s
		n.keys[key] = s.logged
		yield(n)
	}
	if n := s; !s.replaced {
		n.replaced, n.announced, n.version = true, false, s.version+1
		yield(n)
	}
	switch n := s; {
	case !s.isApplied():
	case s.announced || (!rules.announces && s.logged < modelBatches):
		n.logged, n.announced = s.logged+1, false
		yield(n)
	default:
		if s.applying {
			n.applying, n.hasSnapshot, n.version = false, false, s.version+1
			yield(n)
		}
		n = s
		if s.logged < modelBatches {
			n.applying, n.announced, n.version = true, true, s.version+1
			yield(n)
			n.hasSnapshot, n.frozen = true, s.keys
			yield(n)
		}
	}
}

func (s standbyState) nextOfReader(rules standbyRules, yield func(standbyState)) {
	n := s
	n.steps++
	switch {
	case s.done || (s.steps == 0 && s.applying && !s.hasSnapshot):
		return
	case s.steps == 0 && s.applying:
		n.read, n.done = s.frozen, true
	case s.steps == 0:
		n.seenVersion = s.version
	case s.steps <= 2:
		n.read[s.steps-1] = s.keys[s.steps-1]
	case s.version == s.seenVersion || !rules.rechecks:
		n.done = true
	default:
		n.steps = 0
	}
	yield(n)
}

func (s standbyState) violation() string {
	if s.done && s.read[0] != s.read[1] {
		return "the reader has a part of a transaction"
	}
	return ""
}

func TestStandbyModel(t *testing.T) {
	for rules, isSafe := range map[standbyRules]bool{{true, true}: true, {false, true}: false, {true, false}: false} {
		next := func(s standbyState, yield func(standbyState)) {
			s.nextOfCopier(rules, yield)
			s.nextOfReader(rules, yield)
		}
		states, violation := explore(standbyState{}, next, standbyState.violation)
		if (violation == "") != isSafe {
			t.Errorf("%+v: after %d states: %q", rules, states, violation)
		}
	}
}
