package snapshot_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/snapshot"
)

// This model has one register with three replicas and a copy, and some rounds that each write it. A round is known by its ballot, from 1
// on. Any message may be lost or late, and any proposer may die. The capture is one step, which the model of the hold justifies.

const (
	replicas = 3
	majority = 2
	// rounds is enough for a decided record to be overwritten by a failed one, and for a later round to find either.
	rounds = 3
)

type ballot = int8

type round struct {
	// parent is what its prepare has found. accepted has a bit for each replica.
	begun    bool
	parent   ballot
	accepted uint8
}

func (r round) isDecided() bool { return r.accepted&(r.accepted-1) != 0 }

type replica struct {
	promised, stored ballot
	pending          bool
}

// image is what a capture has found, and what was true at that time.
type image struct {
	// members has a bit for each replica. It is 0 before the capture.
	members uint8
	stored  [replicas]ballot
	copied  ballot
	pending bool
	// noted has a bit for each round whose accept has come to a member since.
	noted uint8
	// lastDecided is the last round that was decided, and begun has a bit for each one that had begun.
	lastDecided ballot
	begun       uint8
}

type registerState struct {
	replicas [replicas]replica
	rounds   [rounds + 1]round
	copied   ballot
	image    image
}

// registerRules are the rules that the model may do without.
type registerRules struct{ pending, confirmAfterCopies, agreement, lineage, noSkipping bool }

var quorums = []uint8{0b011, 0b101, 0b110}

func has(set uint8, i int) bool { return set&(1<<i) != 0 }

func (s registerState) next(rules registerRules, yield func(registerState)) {
	for b := ballot(1); b <= rounds; b++ {
		if !s.rounds[b].begun {
			for _, q := range quorums {
				s.prepare(b, q, yield)
			}
			continue
		}
		for i := range replicas {
			s.accept(b, i, rules, yield)
			s.confirm(b, i, rules, yield)
		}
		if s.rounds[b].isDecided() && s.copied < b {
			taught := s
			taught.copied = b
			yield(taught)
		}
	}
	for _, members := range append(quorums, 0b111) {
		if s.image.members == 0 {
			yield(s.capture(members))
		}
	}
}

func (s registerState) prepare(b ballot, q uint8, yield func(registerState)) {
	for i := range replicas {
		if r := &s.replicas[i]; has(q, i) {
			if r.promised > b {
				return
			}
			r.promised, s.rounds[b].parent = b, max(s.rounds[b].parent, r.stored)
		}
	}
	s.rounds[b].begun = true
	yield(s)
}

func (s registerState) accept(b ballot, i int, rules registerRules, yield func(registerState)) {
	if s.replicas[i].promised > b || has(s.rounds[b].accepted, i) {
		return
	}
	s.replicas[i] = replica{promised: b, stored: b, pending: rules.pending}
	s.rounds[b].accepted |= 1 << i
	if has(s.image.members, i) {
		s.image.noted |= 1 << b
	}
	yield(s)
}

func (s registerState) confirm(b ballot, i int, rules registerRules, yield func(registerState)) {
	complete := s.rounds[b].isDecided() && (s.copied >= b || !rules.confirmAfterCopies)
	if r := &s.replicas[i]; complete && r.stored == b && r.pending && s.image.members == 0 {
		r.pending = false
		yield(s)
	}
}

func (s registerState) capture(members uint8) registerState {
	s.image = image{members: members, copied: s.copied, lastDecided: s.lastDecided()}
	for i, r := range s.replicas {
		if has(members, i) {
			s.image.stored[i], s.image.pending = r.stored, s.image.pending || r.pending
		}
	}
	for b, r := range s.rounds {
		if r.begun {
			s.image.begun |= 1 << b
		}
	}
	return s
}

func (s registerState) lastDecided() (last ballot) {
	for b, r := range s.rounds {
		if r.isDecided() {
			last = ballot(b)
		}
	}
	return last
}

// descends reports whether a round has the write of another one, or is that.
func (s registerState) descends(b, from ballot) bool {
	for b > from {
		b = s.rounds[b].parent
	}
	return b == from
}

func versionOf(b ballot) record.Version { return record.Version{Time: hlc.Timestamp(b)} }

func held(role snapshot.Role, b ballot) snapshot.Held {
	if b == 0 {
		return snapshot.Held{Role: role}
	}
	return snapshot.Held{Role: role, Record: record.Record{Kind: record.Value, Version: versionOf(b)}}
}

// answers returns what the readers of a snapshot would get if it were resolved now. It returns none if the attempt fails, or has to wait.
func (s registerState) answers(rules registerRules) (all []ballot) {
	im := s.image
	if !im.pending {
		for _, q := range quorums {
			greatest := ballot(0)
			for i := range replicas {
				if has(q, i) {
					greatest = max(greatest, im.stored[i])
				}
			}
			if q&im.members == q {
				all = append(all, greatest)
			}
		}
		return append(all, im.copied)
	}
	if chosen, ok := s.choose(rules); ok {
		return []ballot{ballot(chosen.Record.Version.Time)}
	}
	return nil
}

func (s registerState) choose(rules registerRules) (snapshot.Held, bool) {
	images, parents := []snapshot.Held{held(snapshot.Copy, s.image.copied)}, snapshot.Parents{}
	for i := range replicas {
		if has(s.image.members, i) {
			images = append(images, held(snapshot.Voter, s.image.stored[i]))
		}
	}
	if agreed, ok := snapshot.Agreed(images, majority); ok && rules.agreement {
		return agreed, true
	}
	if !rules.lineage || !rules.agreement {
		return snapshot.Greatest(images), true
	}
	for b := ballot(1); b <= rounds; b++ {
		if has(s.image.noted, int(b)) {
			parents[versionOf(b)] = versionOf(s.rounds[b].parent)
		}
	}
	if !rules.noSkipping { // as if no replica had a greater record
		for i := range images {
			if images[i].Record.Version.Time > hlc.Timestamp(s.lastDecided()) {
				images[i].Role = snapshot.Copy
			}
		}
	}
	return snapshot.Ancestor(images, versionOf(s.lastDecided()), parents)
}

// violation describes what is wrong with the answers of a state, or returns "".
func (s registerState) violation(answers []ballot) string {
	for _, b := range answers {
		switch {
		case b != answers[0]:
			return "readers disagree"
		case !s.descends(b, s.image.lastDecided):
			return "a write is missing that was decided before"
		case b != 0 && !has(s.image.begun, int(b)):
			return "it has a write that has begun later"
		case !s.descends(s.lastDecided(), b):
			return "it has a write that has not taken effect"
		}
	}
	return ""
}

// explore visits all states that can be reached, until one has a violation.
func explore[S comparable](first S, next func(S, func(S)), violation func(S) string) (states int, _ string) {
	seen, todo := map[S]bool{first: true}, []S{first}
	for len(todo) > 0 {
		s := todo[len(todo)-1]
		todo = todo[:len(todo)-1]
		if wrong := violation(s); wrong != "" {
			return len(seen), fmt.Sprintf("%s: %+v", wrong, s)
		}
		next(s, func(n S) {
			if !seen[n] {
				seen[n], todo = true, append(todo, n)
			}
		})
	}
	return len(seen), ""
}

func exploreRegister(rules registerRules) (states, byLineage int, violation string) {
	next := func(s registerState, yield func(registerState)) { s.next(rules, yield) }
	states, violation = explore(registerState{}, next, func(s registerState) string {
		if s.image.members == 0 {
			return ""
		}
		answers := s.answers(rules)
		if s.image.pending && slices.ContainsFunc(answers, func(b ballot) bool { return b > s.image.lastDecided }) {
			byLineage++
		}
		return s.violation(answers)
	})
	return states, byLineage, violation
}

func TestRegisterModel(t *testing.T) {
	all := registerRules{true, true, true, true, true}
	states, byLineage, violation := exploreRegister(all)
	if violation != "" || byLineage == 0 {
		t.Fatalf("%s; in %d states the snapshot has a write that was decided after its capture", violation, byLineage)
	}
	t.Logf("%d states", states)
	for name, drop := range map[string]func(*registerRules){
		"1: pending keys":                 func(r *registerRules) { r.pending = false },
		"2: confirmed after the copies":   func(r *registerRules) { r.confirmAfterCopies = false },
		"4: agreement":                    func(r *registerRules) { r.agreement = false },
		"5: lineage":                      func(r *registerRules) { r.lineage = false },
		"5: no overwritten one is passed": func(r *registerRules) { r.noSkipping = false },
	} {
		rules := all
		drop(&rules)
		if _, _, violation := exploreRegister(rules); violation == "" {
			t.Errorf("rule %s is not needed", name)
		}
	}
}
