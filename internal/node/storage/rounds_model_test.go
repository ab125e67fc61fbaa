package storage

import (
	"fmt"
	"testing"
)

// The model has the head of one partition, two accepts of it, and a trim of the log. It runs their steps, as rounds.go has them, in every
// order. A ballot is also its time. The write-ahead log keeps the order of commits, so a power cut is a restart at an earlier step.

// roundRules are the precautions of inlineHeads and encodeRound.
type roundRules struct {
	// announces is Log.inlined, waits is the wait for earlier applies, and latches the latch of inlineHead.
	announces, waits, latches bool
	// indexesInApply is the invariant of openHeads.
	indexesInApply bool
}

type modelHead struct {
	ballot int
	isStub bool
}

// The steps of an accept.
const (
	acceptBegins = iota
	acceptEncodes
	acceptCommits
	acceptIndexes
	acceptEnds
	acceptDone
)

// The steps of a trim.
const (
	trimAnnounces = iota
	trimLooksAtApplies
	trimLists
	trimReadsHead
	trimStoresHead
	trimRemoves
	trimDone
)

type modelAccept struct {
	step int
	// stubs is what encodeRound has chosen. awaited is set while the trim waits for this accept.
	stubs, awaited bool
}

type roundsModel struct {
	// head and entries are on disk. accepted is the greatest ballot that was committed.
	head      modelHead
	entries   [3]bool
	accepted  int
	upTo      int
	restarted bool

	inlined, indexed int
	isLatched        bool
	accepts          [2]modelAccept
	trim             int
	read             modelHead
}

func (m roundsModel) stepAccept(rules roundRules, i int) (_ roundsModel, possible bool) {
	a, ballot := &m.accepts[i], i+1
	switch a.step {
	case acceptEncodes:
		a.stubs = ballot > m.inlined
	case acceptCommits:
		if m.isLatched {
			return m, false
		}
		if ballot > m.head.ballot { // at the same ballot, a whole head wins the join
			m.head = modelHead{ballot, a.stubs}
		}
		m.entries[ballot], m.accepted = true, max(m.accepted, ballot)
	case acceptIndexes:
		a.awaited = a.awaited && rules.indexesInApply
	case acceptEnds:
		m.indexed, a.awaited = max(m.indexed, ballot), false
	case acceptDone:
		return m, false
	}
	a.step++
	return m, true
}

func (m roundsModel) stepTrim(rules roundRules) (_ roundsModel, possible bool) {
	switch m.trim {
	case trimAnnounces:
		if rules.announces {
			m.inlined = m.upTo
		}
	case trimLooksAtApplies:
		for i := range m.accepts {
			a := &m.accepts[i]
			a.awaited = rules.waits && a.step != acceptBegins && a.step != acceptDone
		}
	case trimLists:
		if m.accepts[0].awaited || m.accepts[1].awaited {
			return m, false
		}
		if m.indexed == 0 || m.indexed > m.upTo {
			m.trim = trimRemoves
			return m, true
		}
	case trimReadsHead:
		m.read, m.isLatched = modelHead{ballot: m.head.ballot}, rules.latches
	case trimStoresHead:
		m.head, m.isLatched = m.read, false
	case trimRemoves:
		clear(m.entries[:m.upTo+1])
	case trimDone:
		return m, false
	}
	m.trim++
	return m, true
}

// restart forgets what is in memory. The accepts and the trim are repeated.
func (m roundsModel) restart() (_ roundsModel, possible bool) {
	return roundsModel{head: m.head, entries: m.entries, accepted: m.accepted, upTo: m.upTo, restarted: true, indexed: m.head.ballot}, !m.restarted
}

func (m roundsModel) check() error {
	if m.head.isStub && !m.entries[m.head.ballot] {
		return fmt.Errorf("a stub lacks its entry: %+v", m)
	}
	if m.head.ballot != m.accepted {
		return fmt.Errorf("an accept is undone: %+v", m)
	}
	return nil
}

func exploreRounds(rules roundRules) (states int, _ error) {
	seen, open := map[roundsModel]bool{}, []roundsModel{{upTo: 1}, {upTo: 2}}
	reach := func(m roundsModel, possible bool) {
		if possible && !seen[m] {
			seen[m], open = true, append(open, m)
		}
	}
	for ; len(open) > 0; open = open[1:] {
		m := open[0]
		if err := m.check(); err != nil {
			return len(seen), err
		}
		reach(m.stepAccept(rules, 0))
		reach(m.stepAccept(rules, 1))
		reach(m.stepTrim(rules))
		reach(m.restart())
	}
	return len(seen), nil
}

func TestRoundsModel(t *testing.T) {
	all := roundRules{announces: true, waits: true, latches: true, indexesInApply: true}
	states, err := exploreRounds(all)
	if err != nil {
		t.Error(err)
	}
	t.Logf("%d states", states)
	for name, drop := range map[string]func(*roundRules){
		"the announcement": func(r *roundRules) { r.announces = false },
		"the wait":         func(r *roundRules) { r.waits = false },
		"the latch":        func(r *roundRules) { r.latches = false },
		"the index":        func(r *roundRules) { r.indexesInApply = false },
	} {
		rules := all
		drop(&rules)
		if _, err := exploreRounds(rules); err == nil {
			t.Errorf("the model finds no fault without %s", name)
		}
	}
}
