package localread

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// The model has a partition with two keys, which every write sets together. The register is abstract: a round is decided in one step,
// between its beginning and its end. This node's proposer drives a real View. The rival is another proposer.

var modelKeys = []string{"a", "b"}

// mapCache is a Cache.
type mapCache map[string][]byte

func (c mapCache) Row(key []byte) ([]byte, bool) {
	encoded, ok := c[string(key)]
	return encoded, ok
}

func rowsAt(version hlc.Timestamp) (rows partition.Rows) {
	for _, key := range modelKeys {
		rec := record.Record{Kind: record.Value, Version: record.Version{Time: version, Incarnation: 1}}
		rows = append(rows, partition.Row{Key: []byte(key), Record: record.Encode(rec)})
	}
	return rows
}

type phase int

const (
	idle phase = iota
	begun
	prepared
	decided
	cached
)

// facts is the state of the model besides the view, the session and the read.
type facts struct {
	now   time.Duration
	clock hlc.Timestamp
	// register is the decided version, and inCache the one that this node has cached, or 0.
	register, inCache hlc.Timestamp
	// ackedAt has the latest acknowledged version at each tick.
	ackedAt [maxTicks + 1]hlc.Timestamp
	own     hlc.Timestamp

	phase  phase
	round  Confirmation
	writes bool
	// rivalVersion is chosen before the rival's round is decided, so this node may confirm a later ballot in between.
	rivalVersion    hlc.Timestamp
	rivalHasWritten bool
	rounds, ticks   int

	// least is the oldest version that the read may return, and first the version of its first key.
	least, first hlc.Timestamp
	readSteps    int
}

const (
	maxRounds = 3
	maxTicks  = 2
	tick      = MaxStaleness / maxTicks
)

type model struct {
	facts
	view    View
	session Session
	cache   mapCache
	read    Read
	// served is set if the read was answered, and wrong says what is wrong with the answer.
	served bool
	wrong  string
}

func (m *model) nextVersion() hlc.Timestamp {
	m.clock++
	return m.clock
}

func (m *model) acknowledge(version hlc.Timestamp) {
	for i := m.ticks; i <= maxTicks; i++ {
		m.ackedAt[i] = max(m.ackedAt[i], version)
	}
}

// noteOwnWrite does what the gateway does after a write.
func (m *model) noteOwnWrite(version hlc.Timestamp) {
	m.own = max(m.own, version)
	if !Includes(m.cache, []byte("a"), version) {
		m.session.Wrote(m.now)
	}
}

func (m *model) beginRound(writes bool) {
	m.rounds++
	m.phase, m.writes = begun, writes
	m.round = Confirmation{Ballot: m.nextVersion(), BeganAt: m.now}
}

func (m *model) prepare() {
	if m.register != m.inCache {
		m.view.Close()
		clear(m.cache)
	}
	m.phase, m.inCache = prepared, m.register
	if m.writes {
		m.view.Propose(rowsAt(m.round.Ballot))
	}
}

func (m *model) decide() {
	m.phase = decided
	if m.writes {
		m.register, m.inCache = m.round.Ballot, m.round.Ballot
	}
}

func (m *model) keepRows() {
	m.phase = cached
	for _, row := range rowsAt(m.inCache) {
		m.cache[string(row.Key)] = row.Record
	}
}

func (m *model) endRound() {
	m.phase = idle
	m.view.Confirm(m.round)
	m.acknowledge(m.inCache)
}

func (m *model) failRound() {
	m.phase, m.inCache = idle, 0
	m.view.Close()
}

func (m *model) rivalWrites(isOwn bool) {
	m.register, m.rivalHasWritten = m.rivalVersion, true
	m.acknowledge(m.register)
	if isOwn {
		m.noteOwnWrite(m.register)
	}
}

func (m *model) beginRead() {
	m.least = m.own
	if m.ticks == maxTicks {
		m.least = max(m.least, m.ackedAt[0])
	}
	if !m.rivalHasWritten { // another node may have shown what is decided
		m.least = m.register
	}
	var ok bool
	m.read, ok = m.view.Begin(m.cache, 0, &m.session, m.now)
	m.stepRead(ok)
}

func (m *model) stepRead(continues bool) {
	m.readSteps++
	if !continues {
		m.readSteps = len(modelKeys) + 1
	}
}

func (m *model) get() {
	rec, ok := m.read.Get([]byte(modelKeys[m.readSteps-1]))
	switch got := rec.Version.Time; {
	case !ok:
	case m.readSteps == 1:
		m.first = got
	case got != m.first:
		m.wrong = fmt.Sprintf("a has version %d, and b %d", m.first, got)
	case got < m.least:
		m.wrong = fmt.Sprintf("the read has version %d, and must have at least %d", got, m.least)
	default:
		m.served = true
	}
	m.stepRead(ok)
}

type event struct {
	name       string
	isPossible func(*model) bool
	do         func(*model)
}

func mayBegin(m *model) bool { return m.phase == idle && m.rounds < maxRounds }

// mayRivalWrite allows for a round whose changes have earlier versions than its ballot.
func mayRivalWrite(m *model) bool { return m.rivalVersion > m.register }

var events = []event{
	{"a round begins that reads", mayBegin, func(m *model) { m.beginRound(false) }},
	{"a round begins that writes", mayBegin, func(m *model) { m.beginRound(true) }},
	{"a majority promises", func(m *model) bool { return m.phase == begun && m.register < m.round.Ballot }, (*model).prepare},
	{"the round is decided", func(m *model) bool { return m.phase == prepared && (!m.writes || m.register == m.inCache) }, (*model).decide},
	{"its rows are cached", func(m *model) bool { return m.phase == decided }, (*model).keepRows},
	{"it ends", func(m *model) bool { return m.phase == cached }, (*model).endRound},
	{"it fails", func(m *model) bool { return m.phase != idle && m.phase != cached }, (*model).failRound},
	{"the rival chooses a version", func(m *model) bool { return m.rivalVersion == 0 }, func(m *model) { m.rivalVersion = m.nextVersion() }},
	{"the rival writes", mayRivalWrite, func(m *model) { m.rivalWrites(false) }},
	{"the rival writes for the connection", mayRivalWrite, func(m *model) { m.rivalWrites(true) }},
	{"time passes", func(m *model) bool { return m.ticks < maxTicks }, func(m *model) { m.ticks, m.now = m.ticks+1, m.now+tick }},
	{"the read begins", func(m *model) bool { return m.readSteps == 0 }, (*model).beginRead},
	{"it gets a key", func(m *model) bool { return m.readSteps > 0 && m.readSteps <= len(modelKeys) }, (*model).get},
}

func replay(path []event) *model {
	m := &model{facts: facts{clock: 1, register: 1}, cache: mapCache{}}
	for _, e := range path {
		e.do(m)
	}
	return m
}

// stateKey and modelKey identify states.
type stateKey struct {
	Confirmation
	opening  uint64
	proposed hlc.Timestamp
}

type modelKey struct {
	facts
	view, read stateKey
	openings   uint64
	notBefore  int64
	cached     hlc.Timestamp
}

func keyOf(s *state) stateKey {
	if s == nil {
		return stateKey{}
	}
	return stateKey{s.Confirmation, s.opening, s.proposed.Latest()}
}

func (m *model) key() modelKey {
	return modelKey{m.facts, keyOf(m.view.state.Load()), keyOf(m.read.began), m.view.openings, m.session.notBefore.Load(), partition.Row{Record: m.cache["a"]}.Time()}
}

func TestModel(t *testing.T) {
	seen, served := map[modelKey]bool{}, 0
	var explore func(path []event)
	explore = func(path []event) {
		m := replay(path)
		if m.wrong != "" {
			for _, e := range path {
				t.Log(e.name)
			}
			t.Fatal(m.wrong)
		}
		if m.served {
			served++
		}
		if m.readSteps > len(modelKeys) || seen[m.key()] {
			return
		}
		seen[m.key()] = true
		for _, e := range events {
			if e.isPossible(m) {
				explore(append(slices.Clip(path), e))
			}
		}
	}
	explore(nil)
	if t.Logf("%d states, %d answered reads", len(seen), served); served == 0 {
		t.Error("no read was answered")
	}
}
