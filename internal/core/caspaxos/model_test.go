package caspaxos_test

import (
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// TestModel runs two writes of a key against three replicas in every order of events, with the package's own rules: messages
// are lost and late, rounds are given up and begin again, ballots come in any order. Each write appends a letter, so that
// every answer tells the history. No acknowledged letter may be missing later, and none may be there twice.
func TestModel(t *testing.T) {
	for _, tc := range []struct {
		name string
		// break leaves out a rule. The model must then find what goes wrong.
		rules rules
		sound bool
	}{
		{"all rules", rules{}, true},
		{"accepts below a promise", rules{noPromise: true}, false},
		{"requests are not kept", rules{noRequests: true}, false},
		{"refusals without a majority", rules{refuseEarly: true}, false},
		{"read-only", rules{readOnly: true}, true},
		{"read-only, and copied without settling", rules{readOnly: true, noSettle: true}, false},
		{"read-only, and older epochs are accepted", rules{readOnly: true, noBarrier: true}, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			m := &model{rules: tc.rules, seen: map[state]bool{}}
			m.add(state{})
			for len(m.next) > 0 && m.wrong == "" {
				s := m.next[len(m.next)-1]
				m.next = m.next[:len(m.next)-1]
				m.steps(s)
			}
			if sound := m.wrong == ""; sound != tc.sound {
				t.Errorf("after %d states: %q, want sound: %t", len(m.seen), m.wrong, tc.sound)
			}
			t.Logf("%d states %s", len(m.seen), m.wrong)
		})
	}
}

type rules struct {
	noPromise, noRequests, refuseEarly bool
	// With readOnly, the second write makes the namespace read-only when it begins, and settles the key. Its answer is a copy, which
	// must have the first write if and only if that is ever acknowledged (rule 13).
	readOnly, noSettle, noBarrier bool
}

const (
	replicas = 3
	ballots  = 3
	writes   = 2
)

// state is a moment of the model. A ballot has one record, so replicas are described by ballots.
type state struct {
	nodes   [replicas]struct{ promised, has uint8 }
	writes  [writes]write
	records [ballots + 1]string // encoded, by ballot
	taken   uint8               // ballots, as bits
	longest string              // the longest answer
	stale   uint8               // ballots from before the namespace was read-only, as bits
}

type phase uint8

const (
	idle phase = iota
	preparing
	accepting
	over
)

type write struct {
	phase   phase
	ballot  uint8
	told    [replicas]uint8 // 1 + what the replica has, by the prepare
	acked   uint8           // replicas, as bits
	sent    bool
	refused bool
	// began is the longest answer when the write did.
	began uint8
}

type model struct {
	rules
	seen  map[state]bool
	next  []state
	wrong string
}

func (m *model) add(s state) {
	if !m.seen[s] {
		m.seen[s] = true
		m.next = append(m.next, s)
	}
}

// version returns the version of a ballot.
func version(ballot uint8) record.Version {
	return record.Version{Time: hlc.At(int64(ballot)), Incarnation: 1}
}

func (m *model) steps(s state) {
	for j := range s.writes {
		w := s.writes[j]
		if w.phase == over {
			continue
		}
		for b := uint8(1); b <= ballots; b++ { // it begins with a ballot, or begins again
			if s.taken>>b&1 == 0 && b > w.ballot {
				n := s
				began := w.began
				if w.phase == idle {
					began = uint8(len(s.longest))
				}
				n.taken |= 1 << b
				if m.readOnly && j == 0 && (s.writes[1].phase == idle || m.noBarrier) {
					n.stale |= 1 << b
				}
				n.writes[j] = write{phase: preparing, ballot: b, sent: w.sent, began: began}
				m.add(n)
			}
		}
		for i := range s.nodes {
			node := s.nodes[i]
			if w.phase == preparing && w.told[i] == 0 && w.ballot > max(node.promised, node.has) {
				n := s
				n.nodes[i].promised = w.ballot
				n.writes[j].told[i] = 1 + node.has
				m.decide(n, j)
			}
		}
	}
	for b := uint8(1); b <= ballots; b++ { // an accept arrives, even if its writer has given up
		if s.records[b] == "" || s.stale>>b&1 == 1 && s.writes[1].phase != idle && !m.noBarrier {
			continue
		}
		for i := range s.nodes {
			node := s.nodes[i]
			if node.has >= b || b < node.promised && !m.noPromise {
				continue
			}
			n := s
			n.nodes[i].has, n.nodes[i].promised = b, max(b, node.promised)
			for j := range n.writes {
				if w := &n.writes[j]; w.phase == accepting && w.ballot == b {
					w.acked |= 1 << i
					if bits := w.acked; bits&(bits-1) != 0 { // two of three
						m.answer(&n, j, s.records[b])
					}
				}
			}
			m.add(n)
		}
	}
}

// decide continues a write once two replicas have promised.
func (m *model) decide(s state, j int) {
	w := &s.writes[j]
	var slots []quorum.Slot
	for i := range s.nodes {
		slots = append(slots, quorum.Slot{Write: [2]uint64{uint64(i + 1)}, Read: uint64(i + 1)})
	}
	p := caspaxos.NewPoll(slots, 2)
	for i, told := range w.told {
		if told > 0 {
			p.Add(uint64(i+1), caspaxos.Reply{Record: decode(s.records[told-1]), Full: true})
		}
	}
	if !p.Reached() {
		m.add(s)
		return
	}
	found := p.Found()
	letter := "ab"[j : j+1]
	change := caspaxos.Change{
		Verb: caspaxos.Append, Value: []byte(letter), MaxValue: 9, Transaction: record.Transaction{ID: uint64(j + 1), Since: 1}, Sent: w.sent,
	}
	if m.noRequests && found.Record.Ledger != nil {
		ledger := *found.Record.Ledger
		ledger.Requests = nil
		found.Record.Ledger = &ledger
	}
	if m.readOnly && s.stale>>w.ballot&1 == 0 {
		found.NoRoom = caspaxos.NotWritable
	}
	if m.readOnly && j == 1 {
		if change.Verb = caspaxos.Settle; m.noSettle && found.Record.Kind == 0 {
			m.answer(&s, j, "")
			m.add(s)
			return
		}
	}
	found.Decided = found.Decided || m.refuseEarly
	next, outcomes, _ := found.Propose([]record.Version{version(w.ballot)}, []caspaxos.Change{change})
	if w.refused = outcomes[0].Verdict != caspaxos.Applied; w.refused && !m.readOnly {
		m.wrong = "an append is refused"
		return
	}
	if next.Kind == 0 && found.Record.Kind == 0 {
		m.answer(&s, j, "")
	} else if next.Kind == 0 {
		m.answer(&s, j, string(record.Encode(found.Record)))
	} else {
		s.records[w.ballot] = string(record.Encode(next))
		w.phase, w.sent, w.told = accepting, true, [replicas]uint8{}
	}
	m.add(s)
}

func decode(encoded string) record.Record {
	if encoded == "" {
		return record.Record{}
	}
	rec, err := record.Decode([]byte(encoded))
	if err != nil {
		panic(err)
	}
	return rec
}

// answer tells a client that its write is done, as part of a record.
func (m *model) answer(s *state, j int, encoded string) {
	value := string(decode(encoded).Payload)
	began := s.longest[:min(int(s.writes[j].began), len(s.longest))]
	switch {
	case m.readOnly:
		if s.writes[1-j].phase == over && value != s.longest || j == 0 && s.writes[j].refused != (value == "") {
			m.wrong = "the copy, the key and the outcome of the write disagree"
		}
	case !strings.HasPrefix(value, began), !strings.HasPrefix(value, s.longest) && !strings.HasPrefix(s.longest, value):
		m.wrong = "the answer is " + value + " after " + s.longest
	case strings.Count(value, "ab"[j:j+1]) != 1:
		m.wrong = "twice: " + value
	}
	if len(value) > len(s.longest) {
		s.longest = value
	}
	s.writes[j] = write{phase: over}
}
