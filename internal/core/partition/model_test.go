package partition_test

import (
	"bytes"
	"cmp"
	"slices"
	"testing"

	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// TestModel explores the rules of DESIGN.md and CLEARING.md with three replicas and two rows, in every order of events. Each reply is a step. Accepts and
// flushes reach each replica late, twice or never, and a request may begin again at any time. Decided histories must extend each other,
// each request must have read what those before it wrote, and a read must return a state that was the decided one while it ran.
func TestModel(t *testing.T) {
	for name, s := range scenarios {
		t.Run(name, func(t *testing.T) {
			if !s.quick {
				slow.Long(t)
			}
			states, wrong := s.explore("")
			if t.Logf("%d states", states); wrong != "" {
				t.Error(wrong)
			}
		})
	}
}

func TestModelNeedsEveryRule(t *testing.T) {
	for rule, name := range map[string]string{
		"1 promise": "retry", "2 overlay": "retry", "2 majority": "retry", "3 after": "pruned", "4 above": "repair", "4 above the ballot": "queued",
		"4 certificate": "collect", "4 risen": "collect", "5 carry": "retry", "6 decided": "scan", "6 promise": "revive", "6 epoch": "replace",
		"7 open": "collect", "8 rewrite": "scan", "9 held": "scan", "10 ledger": "retry", "11 fill": "replace", "4 base": "orphan",
		"17 recover": "along", "17 read": "along",
		"clearing 2": "clear a head", "clearing 3 head": "clear", "clearing 3 stored": "clear and prune", "clearing 4": "clear",
	} {
		t.Run(rule, func(t *testing.T) {
			if !scenarios[name].quick {
				slow.Test(t)
			}
			states, wrong := scenarios[name].explore(rule)
			if t.Logf("%d states: %s", states, wrong); wrong == "" {
				t.Error("nothing breaks without the rule")
			}
		})
	}
}

// Sets of rows are bits, and values are letters.
const (
	x, y    = 1, 2
	deleted = '-'
	// In a scenario that clears, y has the range tombstones of x. Its value is then cleared plus their time.
	cleared = 'A'
)

type values [2]byte

type modelRequest struct {
	// calls are the rows that it reads, call by call. The first call also reads the head.
	calls  []byte
	writes values
	// round is set for a request that takes a ballot although it writes no row: a prune, or a read that has joined the queue.
	round bool
	// chained is set if its first round is chained to the head that the scenario then begins with.
	chained bool
}

type scenario struct {
	requests []modelRequest
	rounds   byte
	fault    string
	// along lets a head leave out the rows that are flushed with it.
	along, clears, quick bool
}

var (
	setBoth    = modelRequest{calls: []byte{x | y}, writes: values{'a', 'a'}}
	deleteBoth = modelRequest{calls: []byte{0}, writes: values{deleted, deleted}}
	copyX      = modelRequest{calls: []byte{x}, writes: values{0, 'b'}}
	prune      = modelRequest{calls: []byte{0}, round: true}
	readX      = modelRequest{calls: []byte{x}}
	setX       = modelRequest{calls: []byte{0}, writes: values{'a', 0}}
	clearX     = modelRequest{calls: []byte{0}, writes: values{deleted, cleared}}
	readInTurn = modelRequest{calls: []byte{x, y}}

	scenarios = map[string]scenario{
		"retry":           {requests: []modelRequest{setBoth, copyX}, rounds: 3},
		"skew":            {requests: []modelRequest{{calls: []byte{x, y}, writes: values{'a', 0}}, {calls: []byte{0, y, x}, writes: values{0, 'b'}}}, rounds: 2, fault: "repair"},
		"scan":            {requests: []modelRequest{setBoth, copyX, {calls: []byte{x | y}}}, rounds: 2},
		"pruned":          {requests: []modelRequest{setBoth, prune, readInTurn}, rounds: 2},
		"repair":          {requests: []modelRequest{setBoth, readInTurn}, rounds: 1, fault: "repair", quick: true},
		"queued":          {requests: []modelRequest{setBoth, {calls: []byte{x, y}, round: true}}, rounds: 2, quick: true},
		"replace":         {requests: []modelRequest{setBoth, prune, readX}, rounds: 2, fault: "replace"},
		"collect":         {requests: []modelRequest{deleteBoth, prune, readInTurn}, rounds: 2, fault: "collect"},
		"orphan":          {requests: []modelRequest{setBoth, {calls: []byte{0}, round: true, chained: true}, readInTurn}, rounds: 3},
		"chained":         {requests: []modelRequest{setBoth, {calls: []byte{0, x}, writes: values{0, 'b'}, chained: true}, {calls: []byte{x | y}}}, rounds: 3},
		"along":           {requests: []modelRequest{setBoth, {calls: []byte{0}, writes: values{0, 'b'}}, readX}, rounds: 3, along: true},
		"clear":           {requests: []modelRequest{clearX, readX, readX}, rounds: 1, clears: true, fault: "repair", quick: true},
		"clear a head":    {requests: []modelRequest{setX, clearX, readX}, rounds: 2, clears: true},
		"clear and prune": {requests: []modelRequest{clearX, prune, readX}, rounds: 2, clears: true, fault: "repair"},
		"clear again":     {requests: []modelRequest{clearX, {calls: []byte{x}, writes: values{'b', 0}}, readX}, rounds: 2, clears: true},
		"revive":          {requests: []modelRequest{{calls: []byte{0}, writes: values{'a', 0}}, {calls: []byte{0}, writes: values{deleted, 0}}}, rounds: 3, fault: "collect"},
	}
)

// modelRow has version 0 if it is absent.
type modelRow struct{ version, value byte }

type modelRows [2]modelRow

// clearedAt returns the time of the range tombstones among some rows, or 0.
func (rows modelRows) clearedAt() byte {
	if value := rows[1].value; cleared <= value && value < 'a' {
		return value - cleared
	}
	return 0
}

// without returns the rows without what the range tombstones among others delete.
func (rows modelRows) without(others modelRows) modelRows {
	if rows[0].version < others.clearedAt() {
		rows[0] = modelRow{}
	}
	return rows
}

// modelReplica also has what others have heard from it, as bits by ballot or by request. So states that differ only in the names of
// replicas count once.
type modelReplica struct {
	promised, head                            byte
	rows                                      modelRows
	accepted, flushed, asked, filling, copied byte
}

func (r modelReplica) compare(o modelReplica) int {
	flat := func(r modelReplica) [11]byte {
		return [...]byte{r.promised, r.head, r.rows[0].version, r.rows[0].value, r.rows[1].version, r.rows[1].value, r.accepted, r.flushed, r.asked, r.filling, r.copied}
	}
	a, b := flat(r), flat(o)
	return bytes.Compare(a[:], b[:])
}

// history lists the requests that have written.
type history struct {
	requests [3]byte
	n        byte
}

const (
	proposed = iota + 1
	decided
	stored
)

type modelHead struct {
	stage, base byte
	rows        modelRows
	history     history
	// leftOut are the rows that each replica stores when it accepts the head, with the ballot of the head that they are from.
	leftOut modelRows
	// misread is set if a request of the history has run twice, or has read something else than was written before it.
	misread bool
}

const (
	idle = iota
	begun
	hasOneHead
	readsRows
)

type actor struct {
	phase, ballot, base, found, call byte
	held, collected                  bool
	rows                             modelRows
	// floor is the least promise of the garbage collection, certificate the greatest that it knows.
	floor, certificate byte
	// began is how many requests were decided when it began.
	began byte
}

type world struct {
	replicas [3]modelReplica
	heads    [5]modelHead // by ballot
	actors   [3]actor
	decided  history
	// fence is the last ballot before the replacement of a replica.
	lastBallot, promise, certificate, fence byte
}

// majority reports whether a majority of the replicas has a bit in a field, and then clears it in all.
func (w *world) majority(bit byte, field func(*modelReplica) *byte) bool {
	n := 0
	for i := range w.replicas {
		n += int(*field(&w.replicas[i]) >> bit & 1)
	}
	for i := 0; i < len(w.replicas) && n >= 2; i++ {
		*field(&w.replicas[i]) &^= 1 << bit
	}
	return n >= 2
}

type model struct {
	scenario
	without string
	seen    map[world]struct{}
	next    []world
	wrong   string
}

func (s scenario) explore(without string) (states int, wrong string) {
	m := &model{scenario: s, without: without, seen: map[world]struct{}{}}
	old := modelReplica{rows: modelRows{{1, 'o'}, {1, 'o'}}} // their head was collected long ago
	first := world{replicas: [3]modelReplica{old, old, old}, lastBallot: 1, promise: 1, certificate: 1}
	if a := slices.IndexFunc(s.requests, func(r modelRequest) bool { return r.chained }); a >= 0 {
		old.head, old.promised = 2, 2
		first.replicas, first.heads[2], first.lastBallot, first.actors[a].base = [3]modelReplica{old, old, old}, modelHead{stage: stored, base: 2}, 2, 2
	}
	m.add(first)
	for len(m.next) > 0 && m.wrong == "" {
		w := m.next[0]
		m.next = m.next[1:]
		for a := range byte(len(m.requests)) {
			m.ask(w, a)
		}
		m.deliver(w)
		m.checkState(w)
		switch m.fault {
		case "repair":
			m.repair(w)
		case "replace":
			m.replace(w)
		case "collect":
			m.collect(w)
		}
	}
	return len(m.seen), m.wrong
}

func (m *model) add(w world) {
	for i := range w.replicas { // a replica acts as if the cleared rows were gone
		w.replicas[i].rows = w.replicas[i].rows.without(w.replicas[i].rows)
	}
	slices.SortFunc(w.replicas[:], modelReplica.compare)
	if _, seen := m.seen[w]; !seen {
		m.seen[w], m.next = struct{}{}, append(m.next, w)
	}
}

func (m *model) has(rule string) bool { return m.without != rule }

// after returns the values that the first n requests of a history leave.
func (m *model) after(h history, n byte) values {
	v := values{'o', 'o'}
	for _, a := range h.requests[:n] {
		for k, written := range m.requests[a].writes {
			if written != 0 {
				v[k] = written
			}
		}
	}
	return v
}

func newer(a, b modelRow) modelRow {
	if b.version > a.version {
		return b
	}
	return a
}

// checkState checks that every majority has the decided value of each row that the last decided head does not carry.
func (m *model) checkState(w world) {
	var head modelHead
	for _, h := range w.heads {
		if h.stage >= decided {
			head = h
		}
	}
	for i, a := range w.replicas {
		b := w.replicas[(i+1)%3]
		stored := modelRows{newer(a.rows[0], b.rows[0]), newer(a.rows[1], b.rows[1])}
		stored = stored.without(stored).without(head.rows)
		for k, want := range m.after(w.decided, w.decided.n) {
			if a.filling+b.filling == 0 && head.rows[k].version == 0 && want != cleared && max(stored[k].value, deleted) != want {
				m.wrong = "a majority has the wrong row"
			}
		}
	}
}

// ask takes the next steps of a request: it takes a ballot, or gets a reply.
func (m *model) ask(w world, a byte) {
	request := m.requests[a]
	if w.actors[a].phase == idle && (request.round || request.writes != values{}) {
		if w.lastBallot <= m.rounds {
			w.lastBallot++
			base := w.actors[a].base
			w.actors[a] = actor{phase: begun, ballot: w.lastBallot, base: w.lastBallot, began: w.decided.n}
			if m.add(w); base != 0 {
				w.actors[a] = actor{phase: readsRows, ballot: w.lastBallot, base: base, found: base, held: true, certificate: w.certificate}
				m.hasRead(w, a)
			}
		}
		return
	}
	for i := range w.replicas {
		if r := w.replicas[i]; r.asked>>a&1 == 0 && r.filling == 0 {
			m.reply(w, a, i)
		}
	}
}

func (m *model) reply(w world, a byte, i int) {
	r, act := &w.replicas[i], &w.actors[a]
	head := r.head
	collected := head <= w.certificate && (w.heads[head].rows == modelRows{} || !m.has("7 open"))
	if act.phase != readsRows && act.ballot != 0 {
		if act.ballot <= max(r.promised, w.promise) {
			return
		}
		r.promised = act.ballot
	}
	before, wanted := act.rows, m.requests[a].calls[act.call]
	var got modelRows
	for k, row := range r.rows {
		if m.clears && k == 1 && wanted != 0 { // each reply names the range tombstones of its replica
			got[k], act.rows[k] = row, newer(act.rows[k], row)
		}
		if wanted>>k&1 == 0 {
			continue
		}
		if hidden := act.phase != readsRows && !collected && w.heads[head].rows[k].version != 0; !hidden && (row.value != deleted || row.version > w.certificate) {
			got[k] = row
		}
		if act.rows[k] = newer(act.rows[k], got[k]); !m.has("2 majority") {
			act.rows[k] = got[k]
		}
	}
	r.asked |= 1 << a
	if !w.majority(a, func(r *modelReplica) *byte { return &r.asked }) {
		if act.phase == idle {
			act.began = w.decided.n
		}
		if act.phase != readsRows {
			act.phase, act.found, act.floor = hasOneHead, head, w.promise
		}
		m.add(w)
		return
	}
	again := w.certificate > act.certificate && m.has("4 risen")
	if act.phase == hasOneHead {
		act.held = head == act.found || collected && act.found <= w.certificate && w.heads[act.found].rows == modelRows{}
		if cmp.Or(cmp.Compare(w.heads[head].base, w.heads[act.found].base), cmp.Compare(head, act.found)) > 0 {
			act.found = head
		}
		act.phase, act.collected = readsRows, collected && act.held
		again = wanted != 0 && (!act.held && m.has("3 after") || got != before)
	}
	if act.certificate = w.certificate; !again {
		m.hasRead(w, a)
		return
	}
	for k := range act.rows {
		if wanted>>k&1 != 0 || m.clears {
			act.rows[k] = modelRow{}
		}
	}
	m.add(w)
}

// hasRead continues a request after a majority has answered a call.
func (m *model) hasRead(w world, a byte) {
	request, act := m.requests[a], w.actors[a]
	head, bound, rule := w.heads[act.found], max(act.found, act.floor), "4 above"
	if !act.held && m.has("4 base") {
		bound = max(head.base, act.floor)
	}
	doubtful := head.leftOut
	if head.leftOut = (modelRows{}); act.held {
		doubtful = modelRows{}
	}
	if act.collected {
		head.rows, bound = modelRows{}, act.floor
	}
	if act.ballot != 0 {
		bound, rule = act.ballot-1, "4 above the ballot"
	}
	latest := max(act.rows[0].version, act.rows[1].version)
	if m.clears {
		latest = max(act.rows[0].version, act.rows.clearedAt())
	}
	if latest > bound && m.has(rule) || act.certificate > bound && m.has("4 certificate") {
		return // to begin again is the same as to begin later
	}
	if w.actors[a].call++; int(act.call)+1 < len(request.calls) {
		m.add(w)
		return
	}
	var read values
	unsure := m.clears && !act.held && head.rows[1].version == act.found && head.rows.clearedAt() != 0 && m.has("clearing 4")
	if m.has("clearing 3 stored") {
		act.rows = act.rows.without(act.rows)
	}
	if m.has("clearing 3 head") {
		act.rows = act.rows.without(head.rows)
	}
	for k, row := range act.rows {
		if slices.ContainsFunc(request.calls, func(call byte) bool { return call>>k&1 != 0 }) {
			if head.rows[k].version != 0 && m.has("2 overlay") {
				row, unsure = head.rows[k], unsure || !act.held && head.rows[k].version == act.found
			}
			if doubtful[k].version != 0 && act.ballot != 0 && m.has("17 recover") {
				row = doubtful[k]
			}
			read[k], unsure = max(row.value, deleted), unsure || doubtful[k].version != 0 && m.has("17 read")
		}
	}
	fits := func(v values) bool { return (read[0] == 0 || read[0] == v[0]) && (read[1] == 0 || read[1] == v[1]) }
	if act.ballot == 0 && (!unsure || !m.has("9 held")) || act.ballot != 0 && act.held && act.base == act.ballot { // a round that changes nothing writes nothing
		ok := false
		for n := act.began; n <= w.decided.n; n++ {
			ok = ok || fits(m.after(w.decided, n))
		}
		if !ok {
			m.wrong = "a read returns what was not the decided state at any moment while it ran"
		}
	}
	if act.ballot != 0 {
		for k, row := range doubtful {
			if row.version != 0 && m.has("17 recover") {
				head.rows[k] = row
			}
		}
		head.misread = head.misread || !fits(m.after(head.history, head.history.n))
		m.propose(w, a, head)
	}
}

func (m *model) propose(w world, a byte, head modelHead) {
	act, writes := w.actors[a], m.requests[a].writes
	repeated := slices.Contains(head.history.requests[:head.history.n], a)
	if repeated && m.has("10 ledger") {
		writes = values{}
	}
	if writes != (values{}) {
		head.history.requests[head.history.n], head.misread = a, head.misread || repeated
		head.history.n++
	}
	if writes[1] == cleared {
		writes[1] += act.ballot
		if head.rows[0].version == 0 || !m.has("clearing 2") {
			writes[0] = 0
		}
	}
	for k := range head.rows {
		if row := &head.rows[k]; writes[k] != 0 {
			*row = modelRow{act.ballot, writes[k]}
		} else if row.version == act.found && row.version != 0 && !act.held && m.has("8 rewrite") {
			row.version = act.ballot
		}
	}
	head.stage, head.base, w.actors[a] = proposed, act.base, actor{}
	if next, along := w, head; m.along && act.held && writes != (values{}) {
		for k, row := range head.rows {
			if row.version != 0 && row.version != act.ballot {
				along.rows[k], along.leftOut[k] = modelRow{}, modelRow{act.found, row.value}
			}
		}
		next.heads[act.ballot] = along
		m.add(next)
	}
	for known := range act.ballot { // the proposer may know of any flush, or of none
		if known == 0 || w.heads[known].stage == stored || !m.has("5 carry") {
			for k, row := range head.rows {
				if row.version <= known {
					head.rows[k] = modelRow{}
				}
			}
			w.heads[act.ballot] = head
			m.add(w)
		}
	}
}

// deliver lets an accept or a flush arrive.
func (m *model) deliver(w world) {
	for ballot := range byte(len(w.heads)) {
		head := w.heads[ballot]
		for i := 0; i < len(w.replicas) && head.stage != 0; i++ {
			if r := w.replicas[i]; ballot > r.head && head.base > max(w.fence, w.promise) && (head.base >= r.promised || !m.has("1 promise")) {
				m.accept(w, ballot, i)
			}
			if head.rows != (modelRows{}) && (head.stage >= decided || !m.has("6 decided")) && (ballot > w.promise || !m.has("6 promise")) {
				m.flush(w, ballot, i)
			}
		}
	}
}

func (m *model) accept(w world, ballot byte, i int) {
	r, head := &w.replicas[i], &w.heads[ballot]
	if r.promised, r.head = max(r.promised, ballot), ballot; head.stage == proposed {
		r.accepted |= 1 << ballot
	}
	for k, row := range head.leftOut {
		r.rows[k] = newer(r.rows[k], row)
	}
	if w.majority(ballot, func(r *modelReplica) *byte { return &r.accepted }) {
		n := min(head.history.n, w.decided.n)
		if head.stage = decided; head.misread || !bytes.Equal(head.history.requests[:n], w.decided.requests[:n]) {
			m.wrong = "the decided heads are no serial history"
		}
		if head.history.n > n {
			w.decided = head.history
		}
	}
	m.add(w)
}

func (m *model) flush(w world, ballot byte, i int) {
	r, head := &w.replicas[i], &w.heads[ballot]
	for k, row := range head.rows {
		if row.version != 0 {
			r.rows[k] = newer(r.rows[k], modelRow{ballot, row.value})
		}
	}
	if head.stage == decided {
		r.flushed |= 1 << ballot
	}
	if w.majority(ballot, func(r *modelReplica) *byte { return &r.flushed }) {
		head.stage = stored
	}
	m.add(w)
}

// repair copies any row, or a decided head.
func (m *model) repair(w world) {
	for i, r := range w.replicas {
		for _, from := range w.replicas {
			for k := range r.rows {
				next := w
				next.replicas[i].rows[k] = newer(r.rows[k], from.rows[k])
				m.add(next)
			}
			if next := w; from.head > r.head && w.heads[from.head].stage >= decided {
				next.replicas[i].head, next.replicas[i].promised = from.head, max(r.promised, from.head)
				m.add(next)
			}
		}
	}
}

// replace puts an empty node in the place of a replica, once, and fills it.
func (m *model) replace(w world) {
	for i, r := range w.replicas {
		others := [2]int{(i + 1) % 3, (i + 2) % 3}
		a, b := w.replicas[others[0]], w.replicas[others[1]]
		if next := w; w.fence == 0 { // the others refuse all calls of the old epoch
			next.fence, next.actors = w.lastBallot, [3]actor{}
			next.replicas[i] = modelReplica{promised: max(a.promised, b.promised), filling: 1, flushed: r.flushed}
			for j := range next.replicas {
				if next.replicas[j].asked, next.replicas[j].accepted = 0, 0; m.has("6 epoch") {
					next.replicas[j].flushed = 0
				}
			}
			m.add(next)
		}
		if r.filling == 0 {
			continue
		}
		for _, j := range others {
			if next, k := w, w.replicas[j].copied; k < 2 {
				next.replicas[i].rows[k] = newer(r.rows[k], w.replicas[j].rows[k])
				next.replicas[j].copied++
				m.add(next)
			}
		}
		if next := w; a.head == b.head && (a.copied+b.copied == 4 || a.copied == 2 && !m.has("11 fill")) {
			next.replicas[i].filling, next.replicas[i].head, next.replicas[i].promised = 0, max(r.head, a.head), max(r.promised, a.head)
			m.add(next)
		}
	}
}

// collect takes a step of the garbage collection: a promise, a certificate, or the removal of a tombstone.
func (m *model) collect(w world) {
	if next := w; w.promise < w.lastBallot {
		next.promise++
		m.add(next)
	}
	equal := true
	for i, r := range w.replicas {
		o := w.replicas[(i+1)%3]
		equal = equal && (r.head == o.head || min(r.head, o.head) > w.promise)
		for k, row := range r.rows {
			equal = equal && (row == o.rows[k] || min(row.version, o.rows[k].version) > w.promise)
			if next := w; row.value == deleted && row.version <= w.certificate {
				next.replicas[i].rows[k] = modelRow{}
				m.add(next)
			}
		}
	}
	if w.certificate = w.promise; equal {
		m.add(w)
	}
}
