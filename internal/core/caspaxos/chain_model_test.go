package caspaxos_test

import (
	"cmp"
	"slices"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// TestChainModel runs rules 14 to 17 with two proposers and three replicas, in every order of events, on the package's own functions. A
// round takes any ballot, writes or only reads, and may be given up at any time. Accepts arrive late, twice or never, decided records are
// repaired, replicas promise ballots to rounds that never end, and tombstones are collected.
//
// In each state, the decided records must descend from each other, and any majority must find the last one or a descendant.
func TestChainModel(t *testing.T) {
	for _, without := range []chainRule{allRules, decidedBase, acceptByBase, orderByBase, confirmReads} {
		t.Run("without "+string(without), func(t *testing.T) {
			m := &chainModel{without: without, seen: map[chainState]bool{}, records: map[chainRound]record.Record{}, ballots: maxBallots}
			if !slow.FullSize() && without == allRules {
				m.ballots--
			}
			for m.add(chainState{}); len(m.next) > 0 && m.wrong == ""; {
				s := m.next[0]
				m.next = m.next[1:]
				m.steps(s)
			}
			if t.Logf("%d states %s", len(m.seen), m.wrong); (m.wrong == "") != (without == allRules) {
				t.Error("all rules together must be sound, and none may be needless")
			}
		})
	}
}

// chainRule is a rule that the model can leave out.
type chainRule string

const (
	allRules     chainRule = "nothing"
	decidedBase  chainRule = "a base only from a decided round"
	acceptByBase chainRule = "accepting by the base"
	orderByBase  chainRule = "ordering by the base"
	confirmReads chainRule = "confirming a round that writes nothing"
)

const maxBallots = 5

// chainRound is a record that was proposed. parent is the ballot of the record that it was made from.
type chainRound struct {
	ballot, base, parent uint8
}

// chainReplica also has what the proposers have heard from it, so states that differ only in the names of replicas count once.
type chainReplica struct {
	promised, has uint8
	// accepted has ballots as bits, until a majority has. told is 1 + what the replica had when it answered the prepare of each proposer.
	accepted uint8
	told     [2]uint8
}

type chainProposer struct {
	// preparing and accepting are the ballot of the round, in its phase. last is its latest ballot.
	preparing, accepting, last uint8
	// base and record are what the next round may be chained to.
	base, record uint8
}

type chainState struct {
	replicas  [3]chainReplica
	proposers [2]chainProposer
	rounds    [maxBallots + 1]chainRound
	// taken and decided have ballots as bits. latest is the decided record from which no other one descends.
	taken, decided, latest uint8
	// promise and certificate are those of garbage collection. All records are tombstones.
	promise, certificate uint8
}

// descends reports whether a record was made from another one, or is that.
func (s *chainState) descends(ballot, from uint8) bool {
	for ballot > from {
		ballot = s.rounds[ballot].parent
	}
	return ballot == from
}

type chainModel struct {
	without chainRule
	ballots uint8
	seen    map[chainState]bool
	next    []chainState
	records map[chainRound]record.Record
	wrong   string
}

func (m *chainModel) add(s chainState) {
	slices.SortFunc(s.replicas[:], func(a, b chainReplica) int {
		return cmp.Or(cmp.Compare(a.promised, b.promised), cmp.Compare(a.has, b.has), cmp.Compare(a.accepted, b.accepted), slices.Compare(a.told[:], b.told[:]))
	})
	if !m.seen[s] {
		m.seen[s], m.next = true, append(m.next, s)
	}
}

func (m *chainModel) record(r chainRound) record.Record {
	r.parent = 0
	rec, known := m.records[r]
	if !known && r.ballot != 0 {
		f := caspaxos.Found{Decided: true}
		if r.base != r.ballot {
			f = (&caspaxos.Last{Ballot: version(r.base).Time}).Chain()
		}
		rec, _, _ = f.Propose([]record.Version{version(r.ballot)}, []caspaxos.Change{{Verb: caspaxos.Delete, Transaction: record.Transaction{Since: 1}}})
		m.records[r] = rec
	}
	return rec
}

var twoSlots = []quorum.Slot{{Write: [2]uint64{1}, Read: 1}, {Write: [2]uint64{2}, Read: 2}}

// find returns what a round makes of two replicas that have some records. No record stands for the last one that was collected.
func (m *chainModel) find(s *chainState, has ...uint8) (ballot uint8, decided bool) {
	p := caspaxos.NewPoll(twoSlots, 2)
	for i, b := range has {
		r := s.rounds[b]
		if m.without == orderByBase {
			r.base = r.ballot
		}
		p.Add(uint64(i+1), caspaxos.Reply{Record: m.record(r), Full: true, Certificate: version(s.certificate).Time})
	}
	f := p.Found()
	for b := s.certificate; b > 0 && f.Record.Kind == 0; b-- {
		if s.decided>>b&1 == 1 {
			return b, f.Decided
		}
	}
	return uint8(f.Record.Version.Time.Millis()), f.Decided
}

func (m *chainModel) steps(s chainState) {
	for i, r := range s.replicas {
		if found, _ := m.find(&s, r.has, s.replicas[(i+1)%3].has); !s.descends(found, s.latest) {
			m.wrong = "a majority finds a record that lacks a decided write"
		}
		for j := range s.proposers {
			m.promise(s, i, j)
		}
		for b := uint8(1); b <= m.ballots; b++ {
			m.accept(s, i, b)
			if next := s; s.decided>>b&1 == 1 && b > r.has { // a repair
				next.replicas[i].has, next.replicas[i].promised = b, max(b, r.promised)
				m.add(next)
			}
		}
	}
	for j := range s.proposers {
		m.begin(s, j)
	}
	m.collect(s)
}

// begin begins a round with any ballot, and gives up the one before unless that has ended.
func (m *chainModel) begin(s chainState, j int) {
	p := s.proposers[j]
	for i := range s.replicas {
		s.replicas[i].told[j] = 0
	}
	if p.accepting != 0 && (s.decided>>p.accepting&1 == 1 || m.without == decidedBase) {
		p.base, p.record = p.accepting, p.accepting
	}
	if p.base != 0 && m.without == confirmReads && !s.descends(p.record, s.latest) {
		m.wrong = "a round answers from a record that was replaced"
	}
	for b := p.last + 1; b <= m.ballots; b++ {
		if s.taken>>b&1 == 1 {
			continue
		}
		next := s
		next.taken |= 1 << b
		next.proposers[j] = chainProposer{preparing: b, last: b}
		if m.add(next); p.base != 0 {
			next.proposers[j], next.rounds[b] = chainProposer{accepting: b, last: b}, chainRound{b, p.base, p.record}
			m.add(next)
		}
	}
}

// promise lets a replica answer a prepare. After the second answer the round writes, or only reads a decided record.
func (m *chainModel) promise(s chainState, i, j int) {
	r, b := &s.replicas[i], s.proposers[j].preparing
	if b <= max(r.promised, s.promise) {
		return
	}
	r.promised, r.told[j] = b, 1+r.has
	var has []uint8
	for _, r := range s.replicas {
		if r.told[j] != 0 {
			has = append(has, r.told[j]-1)
		}
	}
	if len(has) == 2 {
		for i := range s.replicas {
			s.replicas[i].told[j] = 0
		}
		found, decided := m.find(&s, has...)
		if s.proposers[j] = (chainProposer{last: b, base: b, record: found}); decided {
			m.add(s)
		}
		s.proposers[j], s.rounds[b] = chainProposer{accepting: b, last: b}, chainRound{b, b, found}
	}
	m.add(s)
}

func (m *chainModel) accept(s chainState, i int, b uint8) {
	r, round := &s.replicas[i], s.rounds[b]
	checked := round
	if m.without == acceptByBase {
		checked.base = b
	}
	if round.ballot == 0 || round.base <= s.promise || !caspaxos.Accepts(m.record(checked), version(r.promised)) {
		return
	}
	if r.has, r.promised = b, b; s.decided>>b&1 == 0 {
		r.accepted |= 1 << b
	}
	if a, c := s.replicas[(i+1)%3], s.replicas[(i+2)%3]; (a.accepted|c.accepted)>>b&1 == 1 {
		for i := range s.replicas {
			s.replicas[i].accepted &^= 1 << b
		}
		if s.decided |= 1 << b; s.descends(b, s.latest) {
			s.latest = b
		} else if !s.descends(s.latest, b) {
			m.wrong = "two records are decided, and neither was made from the other"
		}
	}
	m.add(s)
}

// collect takes a step of garbage collection, once: all replicas promise, and get a certificate when they have the same record or later ones.
func (m *chainModel) collect(s chainState) {
	if s.promise == 0 && s.latest != 0 {
		s.promise = s.latest
		m.add(s)
		return
	}
	for i, r := range s.replicas {
		if other := s.replicas[(i+1)%3]; r.has != other.has && min(r.has, other.has) <= s.promise {
			return
		}
	}
	s.certificate = s.promise
	m.add(s)
}
