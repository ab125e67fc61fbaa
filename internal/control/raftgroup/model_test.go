package raftgroup

import (
	"fmt"
	"math/bits"
	"slices"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// This model checks Raft's single-server membership changes (Ongaro's dissertation, chapter 4) together with the rule for servers
// with an empty store. It visits every state within its bounds.
//
// A server outside the voters is a non-voter, or a removed server that still runs: the leader may or may not replicate to it. A new
// server is a non-voter that has lost its store. The log has no commands, because the first entry of each term and the changes of
// the voters are enough to be lost. An election is one step. Replication takes one step per entry, and each answer to an empty server
// is a step.

const modelServers = 4

// serverSet has one bit for each server.
type serverSet uint8

func (s serverSet) has(i int) bool { return s&(1<<i) != 0 }

func (s serverSet) isMajorityOf(voters serverSet) bool {
	return 2*bits.OnesCount8(uint8(s&voters)) > bits.OnesCount8(uint8(voters))
}

// modelLog has the term of each entry in its high bits, and the voters from that entry on in its low bits. It ends at the first 0.
type modelLog [8]uint8

func (l modelLog) length() uint8 { return uint8(slices.Index(l[:], 0)) }

func (l modelLog) last() uint8 { return l[max(l.length(), 1)-1] }

func (l modelLog) lastTerm() uint8 { return l.last() >> modelServers }

func (l modelLog) voters() serverSet { return serverSet(l.last() & (1<<modelServers - 1)) }

func (l modelLog) with(term uint8, voters serverSet) modelLog {
	l[l.length()] = term<<modelServers | uint8(voters)
	return l
}

func (l modelLog) prefix(n uint8) (out modelLog) {
	copy(out[:], l[:n])
	return out
}

// shared returns the length of the prefix that two logs have in common.
func (l modelLog) shared(other modelLog) (n uint8) {
	for l[n] != 0 && l[n] == other[n] {
		n++
	}
	return n
}

func (l modelLog) isBehind(other modelLog) bool {
	if l.lastTerm() != other.lastTerm() {
		return l.lastTerm() < other.lastTerm()
	}
	return l.length() < other.length()
}

type modelServer struct {
	log  modelLog
	term uint8
	// A leader has committed the entries up to commit, and match is how many entries each server has acknowledged.
	leads  bool
	commit uint8
	match  [modelServers]uint8
	// An absent server has answers from the servers in told, which all reported the voters in reported. floor is their greatest term.
	absent         bool
	told, reported serverSet
	floor          uint8
	// admitted is the term in which the server was admitted, until its log has an entry of that term.
	admitted uint8
}

type modelState struct {
	servers [modelServers]modelServer
	// committed is the longest log that was committed, and committedIn the term of the leader that did so.
	committed   modelLog
	committedIn uint8
	// elected has a bit for each term that has had a leader.
	elected        uint8
	changes, wipes uint8
}

// modelFlaw names a part of the rule that is left out.
type modelFlaw string

const (
	flawVotesAtOnce       modelFlaw = "an empty server takes part at once"
	flawOldTerm           modelFlaw = "an entry of any term admits"
	flawOneAnswer         modelFlaw = "one answer gives the floor"
	flawConfiguredVoters  modelFlaw = "a majority of the founders gives the floor"
	flawVotesWhileBehind  modelFlaw = "an admitted server votes before it has caught up"
	flawStandsWhileBehind modelFlaw = "an admitted server is a candidate before it has caught up"
	flawEarlyChange       modelFlaw = "a leader changes the voters before the last change is committed"
)

type membershipModel struct {
	servers               int
	founders              serverSet
	terms, changes, wipes uint8
	flaw                  modelFlaw
}

// modelStep is a step from one state to another. It names a broken invariant, if there is one.
type modelStep struct {
	what     string
	by, with int
	to       modelState
	broken   string
}

func (m membershipModel) first() (s modelState) {
	log := modelLog{}.with(1, m.founders)
	for i := range m.servers {
		s.servers[i] = modelServer{log: log, term: 1}
	}
	s.servers[0].leads, s.servers[0].commit = true, 1
	s.committed, s.committedIn, s.elected = log, 1, 1<<1
	return s
}

func (m membershipModel) steps(s modelState, step func(modelStep)) {
	for i := range m.servers {
		m.wipe(s, i, step)
		m.elect(s, i, step)
		for j := range m.servers {
			m.change(s, i, j, step)
			if i != j {
				m.replicate(s, i, j, step)
				m.ask(s, i, j, step)
			}
		}
	}
}

func (m membershipModel) wipe(s modelState, i int, step func(modelStep)) {
	if s.wipes < m.wipes {
		s.wipes++
		s.servers[i] = modelServer{absent: m.flaw != flawVotesAtOnce}
		step(modelStep{what: "wipe", by: i, with: i, to: s})
	}
}

func (m membershipModel) elect(s modelState, i int, step func(modelStep)) {
	candidate := s.servers[i]
	voters := candidate.log.voters()
	if !voters.has(i) || (candidate.admitted != 0 && m.flaw != flawStandsWhileBehind) {
		return
	}
	willing := serverSet(1 << i)
	for j, v := range s.servers[:m.servers] {
		behind := v.admitted != 0 && m.flaw != flawVotesWhileBehind
		if voters.has(j) && !v.absent && !behind && !candidate.log.isBehind(v.log) {
			willing |= 1 << j
		}
	}
	for quorum := willing; quorum != 0; quorum = (quorum - 1) & willing {
		if !quorum.has(i) || !quorum.isMajorityOf(voters) {
			continue
		}
		next, term := s, uint8(0)
		for j, v := range s.servers {
			if quorum.has(j) {
				term = max(term, v.term+1)
			}
		}
		if term > m.terms {
			continue
		}
		for j := range next.servers {
			if quorum.has(j) {
				next.servers[j].follow(term)
			}
		}
		broken := ""
		if s.elected&(1<<term) != 0 {
			broken = "two leaders in one term"
		} else if term > s.committedIn && candidate.log.shared(s.committed) < s.committed.length() {
			broken = "a leader lacks a committed entry"
		}
		next.elected |= 1 << term
		next.servers[i].leads, next.servers[i].log = true, candidate.log.with(term, voters)
		if broken == "" {
			broken = next.advanceCommit(i)
		}
		step(modelStep{"elect", i, int(quorum), next, broken})
	}
}

func (v *modelServer) follow(term uint8) {
	v.term, v.leads, v.commit, v.match = term, false, 0, [modelServers]uint8{}
}

// change has leader i add server j to the voters, or remove it.
func (m membershipModel) change(s modelState, i, j int, step func(modelStep)) {
	leader := &s.servers[i]
	stable := leader.commit == leader.log.length() || m.flaw == flawEarlyChange
	if !leader.leads || i == j || s.changes == m.changes || !stable {
		return
	}
	s.changes++
	leader.log = leader.log.with(leader.term, leader.log.voters()^(1<<j))
	broken := s.advanceCommit(i)
	step(modelStep{"change", i, j, s, broken})
}

// replicate has leader i send server j the next entry.
func (m membershipModel) replicate(s modelState, i, j int, step func(modelStep)) {
	leader, follower := &s.servers[i], &s.servers[j]
	if !leader.leads || follower.term > leader.term {
		return
	}
	if follower.absent {
		isNew := leader.term > follower.floor || m.flaw == flawOldTerm
		if m.hasFloor(*follower) && isNew && leader.commit > 0 {
			*follower = modelServer{term: leader.term, admitted: leader.term}
			step(modelStep{what: "admit", by: i, with: j, to: s})
		}
		return
	}
	follower.follow(leader.term)
	n := follower.log.shared(leader.log)
	if n < leader.log.length() {
		n++
		follower.log = leader.log.prefix(n)
	}
	if follower.log.lastTerm() >= follower.admitted {
		follower.admitted = 0
	}
	if follower.log.lastTerm() == leader.term {
		leader.match[j] = max(leader.match[j], n)
	}
	broken := s.advanceCommit(i)
	step(modelStep{"replicate", i, j, s, broken})
}

// advanceCommit commits the entries of leader i's term that a majority has acknowledged.
func (s *modelState) advanceCommit(i int) (broken string) {
	leader := &s.servers[i]
	for n := leader.commit + 1; n <= leader.log.length(); n++ {
		have := serverSet(1 << i)
		for j, match := range leader.match {
			if match >= n {
				have |= 1 << j
			}
		}
		if have.isMajorityOf(leader.log.voters()) && leader.log.prefix(n).lastTerm() == leader.term {
			leader.commit = n
		}
	}
	if leader.log.shared(s.committed) < min(leader.commit, s.committed.length()) {
		return "two entries are committed at one index"
	}
	if leader.commit > s.committed.length() {
		s.committed, s.committedIn = leader.log.prefix(leader.commit), leader.term
	}
	return ""
}

// ask has absent server i ask server j for its term and its voters.
func (m membershipModel) ask(s modelState, i, j int, step func(modelStep)) {
	asker, asked := &s.servers[i], s.servers[j]
	if !asker.absent || m.hasFloor(*asker) || asked.absent || asked.admitted != 0 {
		return
	}
	voters := asked.log.voters()
	if m.flaw == flawConfiguredVoters {
		voters = m.founders
	}
	if !voters.has(j) {
		return
	}
	if voters != asker.reported {
		asker.told, asker.reported, asker.floor = 0, voters, 0
	}
	asker.told |= 1 << j
	asker.floor = max(asker.floor, asked.term)
	step(modelStep{what: "ask", by: i, with: j, to: s})
}

func (m membershipModel) hasFloor(v modelServer) bool {
	return v.told.isMajorityOf(v.reported) || (m.flaw == flawOneAnswer && v.told != 0)
}

// search visits all states, nearest first. It returns their number, how many steps admit a server, and the shortest way to a
// broken invariant, or "".
func (m membershipModel) search() (states, admissions int, violation string) {
	type visit struct {
		state    modelState
		from     int
		what     string
		by, with int
	}
	visits := []visit{{state: m.first()}}
	seen := map[modelState]struct{}{m.first(): {}}
	for at := 0; at < len(visits) && violation == ""; at++ {
		m.steps(visits[at].state, func(step modelStep) {
			if step.what == "admit" {
				admissions++
			}
			if _, ok := seen[step.to]; ok && step.broken == "" {
				return
			}
			seen[step.to] = struct{}{}
			visits = append(visits, visit{step.to, at, step.what, step.by, step.with})
			if step.broken == "" || violation != "" {
				return
			}
			var way []string
			for i := len(visits) - 1; i > 0; i = visits[i].from {
				way = append(way, fmt.Sprintf("%s(%d,%d)", visits[i].what, visits[i].by, visits[i].with))
			}
			slices.Reverse(way)
			violation = step.broken + ": " + strings.Join(way, " ")
		})
	}
	return len(seen), admissions, violation
}

func TestModelOfMembership(t *testing.T) {
	models := []membershipModel{
		{servers: 3, founders: 0b001, terms: 3, changes: 2, wipes: 1},
		{servers: 3, founders: 0b111, terms: 3, changes: 2, wipes: 1},
		{servers: 4, founders: 0b111, terms: 2, changes: 2, wipes: 1},
	}
	if slow.FullSize() {
		models = append(models,
			membershipModel{servers: 3, founders: 0b001, terms: 3, changes: 3, wipes: 2},
			membershipModel{servers: 4, founders: 0b111, terms: 3, changes: 2, wipes: 1},
		)
	}
	for _, m := range models {
		states, admissions, violation := m.search()
		t.Logf("%+v: %d states", m, states)
		if violation != "" {
			t.Errorf("%+v: %s", m, violation)
		}
		if admissions == 0 {
			t.Errorf("%+v: no server is ever admitted", m)
		}
	}
}

func TestModelOfMembershipFindsFlaws(t *testing.T) {
	for _, m := range []membershipModel{
		{servers: 3, founders: 0b111, terms: 2, changes: 1, wipes: 1, flaw: flawVotesAtOnce},
		{servers: 3, founders: 0b111, terms: 3, changes: 2, wipes: 1, flaw: flawOldTerm},
		{servers: 3, founders: 0b111, terms: 3, changes: 2, wipes: 1, flaw: flawOneAnswer},
		{servers: 3, founders: 0b001, terms: 3, changes: 3, wipes: 1, flaw: flawConfiguredVoters},
		{servers: 3, founders: 0b111, terms: 3, changes: 2, wipes: 1, flaw: flawVotesWhileBehind},
		{servers: 3, founders: 0b001, terms: 3, changes: 2, wipes: 1, flaw: flawStandsWhileBehind},
		{servers: 3, founders: 0b111, terms: 2, changes: 2, flaw: flawEarlyChange},
	} {
		states, _, violation := m.search()
		t.Logf("%s: %d states: %s", m.flaw, states, violation)
		if violation == "" {
			t.Errorf("the model does not notice that %s", m.flaw)
		}
	}
}
