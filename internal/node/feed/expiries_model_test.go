package feed

import (
	"math/bits"
	"testing"
)

// This model explores rules 23 and 24 for one key with three replicas, in every order of events. A value is written, and may be deleted in
// time. After its expiry it may be overwritten, repaired, collected and moved, while a search reads any majority.

// The records of the model, in the order of their versions.
const (
	noRecord = iota
	expiring
	deletedInTime
	overwritten
)

type searchModel struct {
	stored [3]uint8
	// traced has the votes in the trace of each replica, and reads counts its reads. Votes and asked have a bit for each replica.
	traced, reads            [3]uint8
	votes, asked             uint8
	deleted, certified, lost bool
}

// searchRules are the rules, or a weaker form of them.
type searchRules struct{ noTraceOfOverwritten, noTraceOfCollected, tracesFirst, believesOne, asksOne, copiesVote bool }

func (m searchModel) store(replica int, rec uint8, rules searchRules) searchModel {
	if m.stored[replica] == expiring && rec == overwritten && !rules.noTraceOfOverwritten {
		m.traced[replica] |= 1 << replica
	}
	m.stored[replica] = max(m.stored[replica], rec)
	return m
}

// rebuild replaces a lost replica by a copy of the two others. A search has to read it again.
func (m searchModel) rebuild(replica int, rules searchRules) searchModel {
	a, b := (replica+1)%3, (replica+2)%3
	m.stored[replica] = max(m.stored[a], m.stored[b])
	m.traced[replica] = m.traced[a] | m.traced[b]
	if rules.copiesVote && m.traced[replica] != 0 {
		m.traced[replica] = 1 << replica
	}
	m.reads[replica] = 0
	m.lost = true
	return m
}

func (m searchModel) successors(rules searchRules) (next []searchModel) {
	if m.stored[0] == m.stored[1] && m.stored[1] == m.stored[2] {
		certified := m
		certified.certified = true
		next = append(next, certified)
	}
	for i, rec := range m.stored {
		bit := uint8(1) << i
		next = append(next, m.store(i, overwritten, rules), m.rebuild(i, rules))
		for _, other := range m.stored {
			if !m.certified || other == overwritten { // a repair does not bring back what was collected
				next = append(next, m.store(i, other, rules))
			}
		}
		if m.certified && rec != overwritten {
			collected := m
			collected.stored[i] = noRecord
			if rec == expiring && !rules.noTraceOfCollected {
				collected.traced[i] |= bit
			}
			next = append(next, collected)
		}
		if m.asked&bit != 0 && m.reads[i] < 2 {
			read := m
			read.reads[i]++
			if ofTraces := (read.reads[i] == 2) != rules.tracesFirst; ofTraces {
				read.votes |= m.traced[i]
			} else if rec == expiring {
				read.votes |= bit
			}
			next = append(next, read)
		}
	}
	return next
}

// wrong returns what a complete search has got wrong, or "". A value with too few votes is verified, which gives the true answer or a list.
func (m searchModel) wrong(rules searchRules) string {
	votes := bits.OnesCount8(m.votes)
	switch {
	case int(m.reads[0]+m.reads[1]+m.reads[2]) < 2*bits.OnesCount8(m.asked):
	case !m.deleted && votes == 0 && !m.lost: // the lost replica may have been the only one with both the value and its successor
		return "missed"
	case m.deleted && (votes >= 2 || (votes == 1 && rules.believesOne)):
		return "false"
	}
	return ""
}

func exploreSearch(rules searchRules) (wrong string, states int) {
	majorities := []uint8{0b011, 0b101, 0b110, 0b111}
	searched := majorities
	if rules.asksOne {
		searched = []uint8{0b001}
	}
	var open []searchModel
	for _, written := range majorities {
		for _, deleted := range append([]uint8{0}, majorities...) {
			for _, asked := range searched {
				m := searchModel{asked: asked, deleted: deleted != 0}
				for i := range m.stored {
					m.stored[i] = max(written>>i&1*expiring, deleted>>i&1*deletedInTime)
				}
				open = append(open, m)
			}
		}
	}
	seen := map[searchModel]bool{}
	for ; len(open) > 0; open = open[1:] {
		m := open[0]
		if seen[m] {
			continue
		}
		seen[m] = true
		if wrong := m.wrong(rules); wrong != "" {
			return wrong, len(seen)
		}
		open = append(open, m.successors(rules)...)
	}
	return "", len(seen)
}

func TestSearchModel(t *testing.T) {
	for rules, want := range map[searchRules]string{
		{}:                           "",
		{noTraceOfOverwritten: true}: "missed",
		{noTraceOfCollected: true}:   "missed",
		{tracesFirst: true}:          "missed",
		{asksOne: true}:              "missed",
		{copiesVote: true}:           "false",
		{believesOne: true}:          "false",
	} {
		got, states := exploreSearch(rules)
		if got != want {
			t.Errorf("with %+v, an expiry is %q, want %q", rules, got, want)
		}
		t.Logf("%+v: %d states", rules, states)
	}
}
