package request_test

import (
	"cmp"
	"fmt"
	"math/bits"
	"slices"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/node/coordinator/request"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// The model has one key on three replicas, and quorums of two. A put has lost its reply, and its first try can reach any replica at
// any time. Its client repeats it. Another client reads the key, and deletes it if it finds the put. That delete can lose its reply
// and be repeated, too. Records spread between replicas at any time, and the clocks of the coordinators are in any order.

type content uint8

const (
	older content = iota + 1 // was acknowledged before the put began
	put
	deleted
)

type stored struct {
	time    hlc.Timestamp
	content content
}

func (s stored) join(other stored) stored {
	if other.time > s.time {
		return other
	}
	return s
}

type phase uint8

const (
	looking   phase = iota // a strong read, before the delete
	repairing              // of that read
	checking               // the read of a repeat
	writing
	acknowledged
	ended // without an acknowledgement
)

// writer is a client together with the coordinator of its present try.
type writer struct {
	phase            phase
	content          content
	since, clock     hlc.Timestamp
	repeats, renewed bool
	versions         int8
	// answered has a bit for each replica that has replied in this phase.
	answered         uint8
	found, sends     stored
	fence, overtaken hlc.Timestamp
}

type model struct {
	replicas [3]stored
	fences   [3]hlc.Timestamp
	writers  [2]writer // of the put and of the delete
}

// firstTry is the record of the put's first try. The clock of the repeat is later, since clients wait before they repeat.
var firstTry = stored{time: 100, content: put}

// rules are the parts of the protocol that a test can leave out.
type rules struct{ read, fences, outbidding, renewals bool }

func (w *writer) enter(p phase) { w.phase, w.answered = p, 0 }

// maxVersions is how many versions one try takes before it gives up.
const maxVersions = 3

// begin takes a new version. The two writers never get the same one.
func (w *writer) begin(above hlc.Timestamp) {
	w.versions++
	if w.versions > maxVersions {
		*w = writer{phase: ended}
		return
	}
	w.clock = max(w.clock, above, w.since) + 1
	if w.clock%2 != hlc.Timestamp(w.content%2) {
		w.clock++
	}
	w.sends = stored{w.clock, w.content}
	w.found, w.fence, w.overtaken = stored{}, 0, 0
	w.enter(writing)
	if w.repeats {
		w.enter(checking)
	}
}

// exchange lets a writer send the message of its phase to one replica, and act on the reply.
func (m model) exchange(who, replica int, with rules) model {
	w, has := &m.writers[who], &m.replicas[replica]
	switch w.phase {
	case looking:
		w.found = w.found.join(*has)
	case repairing:
		*has = has.join(w.found)
	case checking:
		w.found, w.fence = w.found.join(*has), max(w.fence, m.fences[replica])
		if with.fences {
			m.fences[replica] = max(m.fences[replica], w.clock)
		}
	case writing:
		if has.time > w.clock && !w.repeats && !w.renewed {
			w.overtaken = max(w.overtaken, has.time)
		}
		if m.fences[replica] > w.clock {
			w.fence = max(w.fence, m.fences[replica])
		}
		*has = has.join(w.sends)
	}
	w.answered |= 1 << replica
	if bits.OnesCount8(w.answered) == 2 {
		w.conclude(with)
	}
	return m
}

// conclude ends a phase that has its quorum.
func (w *writer) conclude(with rules) {
	switch w.phase {
	case looking:
		w.enter(repairing)
		if w.found.content != put {
			*w = writer{phase: ended}
		}
	case repairing:
		w.since = min(w.since, w.found.time)
		w.begin(0)
	case checking:
		w.decide(with)
	case writing:
		fenced := w.fence != 0 && (with.renewals || (!w.renewed && !w.repeats))
		if w.overtaken == 0 && !fenced {
			*w = writer{phase: acknowledged}
			return
		}
		w.renewed = true
		w.begin(max(w.overtaken, w.fence))
	}
}

func (w *writer) decide(with rules) {
	key := request.KeyState{Latest: w.found.time, Same: w.found.content == w.content}
	if with.outbidding {
		key.Fence = w.fence
	}
	step := request.Repeat{Since: w.since, Time: w.clock, Deletes: w.content == deleted, Renewed: w.renewed}.Next(key)
	if !with.read {
		step = request.WriteNew
	}
	switch {
	case step == request.GiveUp:
		*w = writer{phase: ended}
	case step == request.Outbid:
		w.begin(max(key.Fence, key.Latest))
	case step == request.Confirm:
		w.sends = w.found
		fallthrough
	default:
		w.found, w.fence = stored{}, 0
		w.enter(writing)
	}
}

func (m model) successors(with rules) (next []model) {
	for who, w := range m.writers {
		for replica := range m.replicas {
			if w.phase < acknowledged && w.answered&(1<<replica) == 0 {
				next = append(next, m.exchange(who, replica, with))
			}
		}
	}
	for replica, has := range m.replicas {
		for _, arrives := range append(m.replicas[:], firstTry) {
			if arrives.time > has.time {
				after := m
				after.replicas[replica] = arrives
				next = append(next, after)
			}
		}
	}
	if w := m.writers[1]; w.phase == writing && !w.repeats { // the delete loses its reply
		for _, clock := range []hlc.Timestamp{w.clock, max(w.clock, 300)} {
			after := m
			after.writers[1] = writer{content: deleted, since: w.since, clock: clock, repeats: true}
			after.writers[1].begin(0)
			next = append(next, after)
		}
	}
	return next
}

// sorted returns the state with its replicas in a fixed order. The replicas are alike, so this leaves a sixth of the states.
func (m model) sorted() model {
	answers := func(replica int) uint8 { return m.writers[0].answered>>replica&1 | m.writers[1].answered>>replica&1<<1 }
	order := []int{0, 1, 2}
	slices.SortFunc(order, func(a, b int) int {
		return cmp.Or(cmp.Compare(m.replicas[a].time, m.replicas[b].time), cmp.Compare(m.fences[a], m.fences[b]), cmp.Compare(answers(a), answers(b)))
	})
	sorted := m
	sorted.writers[0].answered, sorted.writers[1].answered = 0, 0
	for to, from := range order {
		sorted.replicas[to], sorted.fences[to] = m.replicas[from], m.fences[from]
		sorted.writers[0].answered |= answers(from) & 1 << to
		sorted.writers[1].answered |= answers(from) >> 1 << to
	}
	return sorted
}

// explore visits all states, and returns what is wrong in one of them, or "".
func explore(with rules) (states int, wrong string) {
	const since = 60
	for _, before := range []hlc.Timestamp{0, since, 250} { // 250 is from a clock that was ahead
		for _, deleter := range []writer{{phase: ended}, {clock: 10}, {clock: 150}, {clock: 280}, {clock: 10, since: hlc.Max}} {
			start := model{writers: [2]writer{{content: put, since: since, clock: 200, repeats: true}, deleter}}
			start.writers[0].begin(0)
			start.writers[1].content = deleted
			if before != 0 {
				start.replicas[0], start.replicas[1] = stored{before, older}, stored{before, older}
			}
			from := map[model]model{start: start}
			for queue := []model{start}; len(queue) > 0; queue = queue[1:] {
				m := queue[0]
				states++
				winner := m.replicas[0].join(m.replicas[1]).join(m.replicas[2])
				switch {
				case m.writers[1].phase == acknowledged && winner.content == put:
					return states, "the put has undone the delete" + schedule(from, m)
				case m.writers[0].phase == acknowledged && winner.content == older:
					return states, "the put was acknowledged and lost" + schedule(from, m)
				case m.writers[0].phase == ended && deleter.phase == ended && before <= since:
					return states, "the put of the only writer has failed" + schedule(from, m)
				}
				for _, next := range m.successors(with) {
					next = next.sorted()
					if _, seen := from[next]; !seen {
						from[next] = m
						queue = append(queue, next)
					}
				}
			}
		}
	}
	return states, ""
}

// schedule returns the states that have led to one.
func schedule(from map[model]model, m model) string {
	if from[m] == m {
		return fmt.Sprintf("\n%v", m)
	}
	return fmt.Sprintf("%s\n%v", schedule(from, from[m]), m)
}

func TestRepeatModel(t *testing.T) {
	slow.Long(t)
	states, wrong := explore(rules{read: true, fences: true, outbidding: true, renewals: true})
	if wrong != "" {
		t.Fatalf("after %d states: %s", states, wrong)
	}
	t.Logf("%d states", states)
}

func TestRepeatModelNeedsEachRule(t *testing.T) {
	for name, with := range map[string]rules{
		"read":       {fences: true, outbidding: true, renewals: true},
		"fences":     {read: true, outbidding: true, renewals: true},
		"outbidding": {read: true, fences: true, renewals: true},
		"renewals":   {read: true, fences: true, outbidding: true},
	} {
		if _, wrong := explore(with); wrong == "" {
			t.Errorf("nothing goes wrong without the %s", name)
		}
	}
}

func TestARepeatGivesUpIfATombstoneMayBeGone(t *testing.T) {
	for _, c := range []struct {
		deletes     bool
		certificate hlc.Timestamp
		want        request.RepeatStep
	}{{false, 10, request.WriteNew}, {false, 11, request.GiveUp}, {true, 11, request.WriteNew}} {
		if got := (request.Repeat{Since: 10, Time: 20, Deletes: c.deletes}).Next(request.KeyState{Certificate: c.certificate}); got != c.want {
			t.Errorf("%+v: step %d", c, got)
		}
	}
}
