package twophase_test

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/twophase"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// The model has three shards, and explores every order of the requests of one or two coordinators, of nodes that recover a lock at any time,
// and of writers of single shards. A request may be lost, arrive late, or arrive twice. A Lock that has to wait may be refused.
//
// In every state, the model lets all actors stop, and has a new node end the locks. That must succeed. Some serial order of the programs
// must then explain the replies and the values. That order has to respect real time, and has each program at most once.

// scenario bounds what happens. Faults are requests that are lost, late or repeated.
type scenario struct {
	name                        string
	batches                     []batch
	faults, recoveries, writers int8
}

const (
	maxActors   = 3
	maxAttempts = 4
	maxFaults   = 2
)

// world is a state of the model.
type world struct {
	shards [shardCount]id
	// actors has the coordinators first.
	actors [maxActors]actor
	// late are requests whose results nobody waits for. They may never arrive.
	late    [maxFaults]id
	history history
	// These count against the bounds of the scenario.
	faults, recoveries, writers int8
}

// actor has the results that have arrived for the pending requests of its position. Its position is 0 once it has ended.
type actor struct {
	position id
	results  [shardCount]id
}

// history has the attempts of the batches in order, and then those of the writers.
type history [maxAttempts]attempt

// attempt is what a client knows of a program that it has sent.
type attempt struct {
	// program is 0 until it has begun, and again once it is known to have had no effect. reply is 0 until it is answered.
	program, reply id
	// follows has a bit for each attempt that was answered before this one began.
	follows uint8
}

func (h *history) begin(i int, program id) {
	h[i].program = program
	for j, earlier := range h {
		if earlier.reply != 0 {
			h[i].follows |= 1 << j
		}
	}
}

type model struct {
	scenario
	shards    table[shard]
	requests  table[request]
	results   table[twophase.Result]
	programs  table[program]
	replies   table[string]
	positions []*position
	// firstAttempt has the index in a history for each batch, and then that for the writers.
	firstAttempt []int
	// failed is the result of a request whose outcome is unknown.
	failed id

	// These remember results, so that the product's code runs once for each input.
	served     map[[2]id][2]id
	recoverers map[[2]id]id
	writes     map[[2]int]write
	settled    map[[shardCount]id]values
	explained  map[outcome]bool

	seen map[world]bool
	// complete counts the states in which all programs are answered.
	complete int
}

// write is a program of one shard, with its request.
type write struct{ program, request id }

type outcome struct {
	history history
	final   values
}

// serve delivers a request, and returns its result.
func (m *model) serve(w *world, request id) id {
	q := &m.requests.values[request]
	input := [2]id{w.shards[q.shard], request}
	output, known := m.served[input]
	if !known {
		next, result := m.shards.values[input[0]].serve(*q)
		output = [2]id{m.shards.add(next), m.results.add(result)}
		m.served[input] = output
	}
	w.shards[q.shard] = output[0]
	return output[1]
}

func (m *model) isPostponed(result id) bool {
	return m.results.values[result].Verdict == caspaxos.Postponed
}

func (m *model) newPosition(actor func(*replay), past [][]twophase.Result) id {
	r := &replay{past: past}
	r.call(actor)
	p := &position{actor: actor, past: past, endings: r.endings, next: map[[shardCount]id]id{}}
	for _, q := range r.pending {
		p.pending = append(p.pending, m.requests.add(q))
	}
	m.positions = append(m.positions, p)
	return id(len(m.positions) - 1)
}

// receive gives an actor the result for one of its pending requests. With the last one, the actor continues.
func (m *model) receive(w *world, who, pending int, result id) {
	a := &w.actors[who]
	from := m.positions[a.position]
	a.results[pending] = result
	arrived := a.results[:len(from.pending)]
	if slices.Contains(arrived, 0) {
		return
	}
	if from.next[a.results] == 0 {
		var results []twophase.Result
		for _, r := range arrived {
			results = append(results, m.results.values[r])
		}
		from.next[a.results] = m.newPosition(from.actor, append(slices.Clip(from.past), results))
	}
	*a = actor{position: from.next[a.results]}
	to := m.positions[a.position]
	if from.endings == nil && to.endings != nil {
		m.answer(w.history[m.firstAttempt[who]:], to.endings)
	}
	if len(to.pending) == 0 {
		a.position = 0
	}
}

func (m *model) answer(attempts []attempt, endings []twophase.Ending) {
	for i, e := range endings {
		switch {
		case e.InDoubt:
		case e.Again || e.Err != nil:
			attempts[i] = attempt{}
		default:
			attempts[i].reply = m.replies.add(string(e.Reply))
		}
	}
}

// event is a transition. Its description is made only for a failure.
type event struct {
	what    string
	request id
	next    world
}

// eventsOf adds what can happen to the pending requests of an actor.
func (m *model) eventsOf(events []event, w world, who int) []event {
	p := m.positions[w.actors[who].position]
	if who < len(m.batches) && p.past == nil && w.history[m.firstAttempt[who]].program == 0 {
		for i, program := range m.batches[who].programs {
			w.history.begin(m.firstAttempt[who]+i, m.programs.add(program))
		}
	}
	for i, request := range p.pending {
		if w.actors[who].results[i] != 0 {
			continue
		}
		change := &m.requests.values[request].change
		served := w
		result := m.serve(&served, request)
		answered := served
		switch {
		case !m.isPostponed(result):
			m.receive(&answered, who, i, result)
		case served.shards == w.shards && change.Step == caspaxos.Lock: // otherwise the round has rolled a redo log forward
			m.receive(&answered, who, i, m.failed)
		}
		events = append(events, event{"serve", request, answered})
		if w.faults == m.faults {
			continue
		}
		lost := w
		m.receive(&lost, who, i, m.failed)
		events = append(events, event{"give up", request, lost.withLate(request)})
		if change.Step != caspaxos.NoStep {
			events = append(events, event{"send twice", request, w.withLate(request)})
		}
	}
	return events
}

func (w world) withLate(request id) world {
	w.late[w.faults] = request
	w.faults++
	return w
}

func (m *model) events(w world) (events []event) {
	for who, a := range w.actors {
		if a.position != 0 {
			events = m.eventsOf(events, w, who)
		}
	}
	for i, request := range w.late {
		if request == 0 {
			continue
		}
		next := w
		if !m.isPostponed(m.serve(&next, request)) {
			next.late[i] = 0
		}
		events = append(events, event{"serve late", request, next})
	}
	for shard := range shardCount {
		if w.recoveries < m.recoveries {
			events = m.beginRecovery(events, w, shard)
		}
		if w.writers < m.writers {
			events = m.write(events, w, shard)
		}
	}
	return events
}

func (m *model) beginRecovery(events []event, w world, shard int) []event {
	at := [2]id{id(shard), w.shards[shard]}
	position, known := m.recoverers[at]
	if !known {
		position = m.recovererAt(shard, m.shards.values[w.shards[shard]])
		m.recoverers[at] = position
	}
	if position == 0 {
		return events
	}
	w.actors[len(m.batches)+int(w.recoveries)].position = position
	w.recoveries++
	return append(events, event{"begin a recovery with", m.positions[position].pending[0], w})
}

// recovererAt returns the first position of a node that recovers the lock of a shard, or 0. Locks of the same transaction share it.
func (m *model) recovererAt(at int, s shard) id {
	h := s.holder()
	if h == nil {
		return 0
	}
	lock := [2]id{id(-1 - at), id(h.ID)}
	if m.recoverers[lock] == 0 {
		m.recoverers[lock] = m.newPosition(recoverer(at, h), nil)
	}
	return m.recoverers[lock]
}

// writeOf returns the program of a writer. That of the writer -1 only reads.
func (m *model) writeOf(writer, shard int) write {
	w, known := m.writes[[2]int{writer, shard}]
	if !known {
		p := program{name: byte('x' + writer), declared: []int{shard}}
		if writer >= 0 {
			p.writes = p.declared
		}
		w = write{m.programs.add(p), m.requests.add(p.inOneRound())}
		m.writes[[2]int{writer, shard}] = w
	}
	return w
}

func (m *model) write(events []event, w world, shard int) []event {
	write := m.writeOf(int(w.writers), shard)
	result := m.serve(&w, write.request)
	if m.isPostponed(result) {
		return events
	}
	i := m.firstAttempt[len(m.batches)] + int(w.writers)
	w.history.begin(i, write.program)
	w.history[i].reply = m.replies.add(string(m.results.values[result].Reply))
	w.writers++
	return append(events, event{"serve", write.request, w})
}

// serveSoon repeats a request while its shard rolls a redo log forward.
func (m *model) serveSoon(w *world, request id) twophase.Result {
	for {
		before := w.shards
		result := m.serve(w, request)
		if !m.isPostponed(result) || w.shards == before {
			return m.results.values[result]
		}
	}
}

// settle ends all locks, and returns the values that a reader then finds.
func (m *model) settle(w world) (final values, _ error) {
	steps := func(steps ...caspaxos.Change) (results []twophase.Result) {
		for _, step := range steps {
			results = append(results, m.serveSoon(&w, m.requests.add(requestFor(step))))
		}
		return results
	}
	for shard := shardCount - 1; shard >= 0; shard-- {
		if h := m.shards.values[w.shards[shard]].holder(); h != nil {
			_ = twophase.Recover(steps, heads[shard], h) // these steps do not fail
		}
		r := m.serveSoon(&w, m.writeOf(-1, shard).request)
		if r.Verdict != caspaxos.Applied {
			return final, fmt.Errorf("shard %d stays locked", shard)
		}
		final[shard] = wholeValue(r.Reply)
	}
	return final, nil
}

// explains reports whether the attempts that are not done can follow in some order. first has the replies of the programs that have run.
func (m *model) explains(o outcome, done uint8, state values, first history) bool {
	isWhole := state == o.final
	for i, a := range o.history {
		if a.program == 0 || done&(1<<i) != 0 {
			continue
		}
		isWhole = isWhole && a.reply == 0
		if a.follows&^done != 0 {
			continue
		}
		next, reply := state.after(m.programs.values[a.program])
		ran := first
		ran[i] = attempt{program: a.program, reply: m.replies.add(reply)}
		if j := slices.IndexFunc(first[:], func(earlier attempt) bool { return earlier.program == a.program }); j >= 0 {
			next, ran[i] = state, first[j]
		}
		if (a.reply == 0 || a.reply == ran[i].reply) && m.explains(o, done|1<<i, next, ran) {
			return true
		}
	}
	return isWhole
}

func (m *model) check(w world) (err error) {
	final, known := m.settled[w.shards]
	if !known {
		if final, err = m.settle(w); err != nil {
			return err
		}
		m.settled[w.shards] = final
	}
	o := outcome{w.history, final}
	if !m.explained[o] && !m.explains(o, 0, values{}, history{}) {
		var replies []string
		for _, a := range w.history {
			replies = append(replies, m.replies.values[a.reply])
		}
		return fmt.Errorf("no serial order explains the values %q and the replies %q", final, replies)
	}
	m.explained[o] = true
	if w.actors != [maxActors]actor{} || w.faults > 0 {
		return nil
	}
	if !slices.ContainsFunc(w.history[:m.firstAttempt[len(m.batches)]], func(a attempt) bool { return a.reply == 0 }) {
		m.complete++
	}
	if slices.ContainsFunc(w.shards[:], func(s id) bool { return m.shards.values[s].holder() != nil }) {
		return errors.New("a lock is left, although no request has failed")
	}
	return nil
}

// explore returns a schedule that breaks an invariant, or nil.
func (m *model) explore(w world) error {
	if m.seen[w] {
		return nil
	}
	m.seen[w] = true
	if err := m.check(w); err != nil {
		return err
	}
	for _, e := range m.events(w) {
		if err := m.explore(e.next); err != nil {
			return fmt.Errorf("%s %s\n%w", e.what, m.requests.values[e.request].describe(), err)
		}
	}
	return nil
}

func (s scenario) run(t *testing.T) {
	m := &model{
		scenario: s, positions: make([]*position, 1), firstAttempt: []int{0}, served: map[[2]id][2]id{}, recoverers: map[[2]id]id{},
		writes: map[[2]int]write{}, settled: map[[shardCount]id]values{}, explained: map[outcome]bool{}, seen: map[world]bool{},
	}
	m.failed = m.results.add(twophase.Result{Err: errors.New("the outcome is unknown")})
	m.replies.add("")
	var w world
	for i := range w.shards {
		w.shards[i] = m.shards.add(shard{})
	}
	for i, b := range s.batches {
		w.actors[i].position = m.newPosition(coordinator(uint64(1+i), b), nil)
		m.firstAttempt = append(m.firstAttempt, m.firstAttempt[i]+len(b.programs))
	}
	if err := m.explore(w); err != nil {
		t.Fatalf("after %d states:\n%v", len(m.seen), err)
	}
	if m.complete == 0 {
		t.Errorf("all programs are answered in none of %d states", len(m.seen))
	}
	t.Logf("%d states", len(m.seen))
}

var (
	writesAll = program{name: 'A', declared: []int{0, 1, 2}, writes: []int{0, 1, 2}}
	writesTwo = program{name: 'B', declared: []int{1, 0}, writes: []int{0, 1}}
	// The home of writesAway has only its note.
	writesAway = program{name: 'C', declared: []int{1, 0}, undeclared: []int{2}, writes: []int{2}}
	readsTwo   = program{name: 'D', declared: []int{1}, undeclared: []int{0}}
	large      = program{name: 'E', declared: []int{1, 0}, writes: []int{0, 1}, isLarge: true}
	// Together, these two could show write skew.
	writesFirst  = program{name: 'F', declared: []int{0, 1}, writes: []int{0}}
	writesSecond = program{name: 'G', declared: []int{1}, undeclared: []int{0}, writes: []int{1}}
)

// alone returns the batch of one program, with a primary that it declares.
func (p program) alone(primary int) batch {
	others := slices.DeleteFunc(slices.Clone(p.declared), func(shard int) bool { return shard == primary })
	return batch{append([]int{primary}, others...), []program{p}}
}

var scenarios = []scenario{
	{name: "two shards", batches: []batch{writesTwo.alone(0)}, faults: 1, recoveries: 1, writers: 1},
	{name: "three shards", batches: []batch{writesAll.alone(0)}, faults: 1, recoveries: 1},
	{name: "a batch", batches: []batch{{[]int{0, 1}, []program{writesFirst, writesAway, readsTwo}}}, faults: 1, recoveries: 1},
	{name: "a large program", batches: []batch{large.alone(0)}, faults: 1, recoveries: 1, writers: 1},
	{name: "a repetition", batches: []batch{writesTwo.alone(0), writesTwo.alone(1)}, faults: 1, recoveries: 1},
	{name: "a reader", batches: []batch{writesTwo.alone(0), readsTwo.alone(1)}, recoveries: 1, writers: 1},
	{name: "write skew", batches: []batch{writesFirst.alone(0), writesSecond.alone(1)}, faults: 1, recoveries: 1},
	{name: "a repetition on three shards", batches: []batch{writesAway.alone(0), writesAway.alone(1)}, faults: 1, recoveries: 1},
	{name: "a repetition of a large program", batches: []batch{large.alone(0), large.alone(1)}, faults: 1, recoveries: 1},
	{name: "a reader with faults", batches: []batch{writesAll.alone(0), readsTwo.alone(1)}, faults: 1, recoveries: 1},
}

var largeScenarios = []scenario{
	{name: "two writers", batches: []batch{writesAll.alone(0)}, faults: 1, recoveries: 1, writers: 2},
	{name: "two faults", batches: []batch{writesAway.alone(0)}, faults: 2, recoveries: 1, writers: 1},
	{name: "two recoveries", batches: []batch{writesAll.alone(0)}, faults: 1, recoveries: 2, writers: 1},
}

func TestModel(t *testing.T) {
	for shard, key := range keys {
		if rule.ShardOf(key) != shard {
			t.Fatalf("%s is not in shard %d", key, shard)
		}
	}
	all := scenarios
	if slow.FullSize() {
		all = slices.Concat(scenarios, largeScenarios)
	}
	for _, s := range all {
		t.Run(s.name, s.run)
	}
}
