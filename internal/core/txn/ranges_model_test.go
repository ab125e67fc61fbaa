package txn_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/txn"
)

// The model explores rule 9 in every order of the steps of some transactions. Each step is a round of package caspaxos. The keys a, b and g
// share a partition, and the range is a and b. x and y are in another partition. Each partition has its own clock.
//
// In the order of their versions, the committed transactions must have read what those before them have written. Watches and snapshots
// depend on that order.
const modelKeys = "abgxy"

// modelTxn reads the range if it has a guard, and some keys. A key in upper case is deleted.
type modelTxn struct{ guard, reads, writes string }

// rangeRules are the parts of rule 9 that the coordinator follows.
type rangeRules struct{ guardLast, guardAboveLocks bool }

// rangeWorld is a value, so a step changes a copy.
type rangeWorld struct {
	rows   [len(modelKeys)]record.Record
	clocks [2]int64
	txns   [3]txnProgress
	// repeated is set once a lock has been sent twice, and wounded once a transaction has been aborted.
	repeated, wounded bool
}

type txnProgress struct {
	hasRead bool
	// seen has the version of each value that was read.
	seen  [len(modelKeys)]record.Version
	votes [len(modelKeys)]caspaxos.Verdict
	// version is the greatest one of its locks.
	version record.Version
}

type rangeModel struct {
	rules   rangeRules
	txns    []modelTxn
	visited map[string]bool
	failure string
	commits int
}

func indexOf(key byte) int { return slices.Index([]byte(modelKeys), key|0x20) }

func (t modelTxn) keys() (keys []int) {
	for _, key := range []byte(t.writes + t.reads + t.guard) {
		if !slices.Contains(keys, indexOf(key)) {
			keys = append(keys, indexOf(key))
		}
	}
	return keys
}

func (m *rangeModel) status(w *rangeWorld, i int) txn.State {
	var votes []txn.Vote
	for _, k := range m.txns[i].keys() {
		votes = append(votes, txn.Vote{Outcome: caspaxos.Outcome{Verdict: w.txns[i].votes[k]}})
	}
	status, _ := txn.Count(votes)
	return status.State
}

// round applies a change of a key at a ballot above a floor.
func (w *rangeWorld) round(k int, c caspaxos.Change, floor int64) caspaxos.Outcome {
	clock := &w.clocks[k/3]
	*clock = max(*clock, floor, c.Floor().Millis()) + 1
	ballot := record.Version{Time: hlc.At(*clock), Incarnation: uint64(k/3 + 1)}
	var states [len(modelKeys)]*caspaxos.State
	for i := range states {
		states[i] = (&caspaxos.Found{Record: w.rows[i], Full: true, Decided: true}).State(*clock)
	}
	c.Key = []byte{modelKeys[k]}
	o := states[k].Execute(&c, ballot, func(key []byte) *caspaxos.State { return states[indexOf(key[0])] }, 0)
	if states[k].Changed() {
		w.rows[k] = states[k].Record(ballot, 0)
	}
	return o
}

// read is atomic, and sees the new values of committed transactions. Reads at different moments only fail more often.
func (m *rangeModel) read(w rangeWorld, i int) rangeWorld {
	for k, rec := range w.rows {
		if lock := rec.Lock(); lock != nil && m.status(&w, int(lock.ID-1)) == txn.Committed {
			rec = lock.Resolved(rec, w.txns[lock.ID-1].version)
		}
		if rec.Kind == record.Value {
			w.txns[i].seen[k] = rec.Written()
		}
	}
	w.txns[i].hasRead = true
	return w
}

func transactionOf(i int) record.Transaction { return record.Transaction{ID: uint64(i + 1), Since: 1} }

// lockStep returns the step with which a transaction locks a key.
func (m *rangeModel) lockStep(w *rangeWorld, i, k int) caspaxos.Change {
	t, seen, key := m.txns[i], w.txns[i].seen, modelKeys[k]
	c := caspaxos.Change{Transaction: transactionOf(i), Step: caspaxos.Lock, Verb: caspaxos.Check, Primary: []byte("elsewhere")}
	if slices.Contains([]byte(t.writes), key) {
		c.Verb = caspaxos.Put
	} else if slices.Contains([]byte(t.writes), key&^0x20) {
		c.Verb = caspaxos.Delete
	}
	if slices.Contains([]byte(t.reads), key) {
		c.When, c.Version = caspaxos.IfVersion, seen[k]
		if seen[k].IsZero() {
			c.When = caspaxos.IfAbsent
		}
	}
	if t.guard != string(key) {
		return c
	}
	scanned, digest := caspaxos.ScannedRange{}, caspaxos.NewRangeDigest()
	for at, version := range seen[:2] {
		if !version.IsZero() {
			digest.Add([]byte{modelKeys[at]}, version, 0)
			scanned.Records++
		}
	}
	scanned.Digest = digest.Sum()
	c.Ranges = []caspaxos.ScannedRange{scanned}
	c.Program = func(tx *caspaxos.Tx) (caspaxos.Verdict, []byte) {
		keysOf := func(_ caspaxos.ScannedRange, yield func([]byte) bool) bool {
			_ = yield([]byte("a")) && yield([]byte("b"))
			return true
		}
		return tx.CompareRanges(c.Ranges, keysOf, func(at int64) int64 { return at }), nil
	}
	return c
}

// lock reports false if the step has to wait.
func (m *rangeModel) lock(w rangeWorld, i, k int) (rangeWorld, bool) {
	progress, floor := &w.txns[i], int64(0)
	if m.txns[i].guard == modelKeys[k:k+1] {
		othersWait := slices.ContainsFunc(m.txns[i].keys(), func(other int) bool { return other != k && progress.votes[other] != caspaxos.Locked })
		if othersWait && m.rules.guardLast {
			return w, false
		}
		if m.rules.guardAboveLocks {
			floor = progress.version.Time.Millis()
		}
	}
	o := w.round(k, m.lockStep(&w, i, k), floor)
	if o.Verdict == caspaxos.Blocked {
		return w, false
	}
	if earlier := progress.votes[k]; earlier == caspaxos.Locked && m.status(&w, i) == txn.Committed && (txn.Vote{Outcome: o}).Refuses() {
		m.failure = "a repeated lock refuses a transaction that has committed"
	} else if earlier == 0 {
		progress.votes[k] = o.Verdict
		if o.Verdict == caspaxos.Locked && o.Version.Compare(progress.version) > 0 {
			progress.version = o.Version
		}
	}
	return w, true
}

// steps yields the worlds after each step that a transaction can take, or that others can take for it.
func (m *rangeModel) steps(w rangeWorld, i int, yield func(rangeWorld)) {
	if !w.txns[i].hasRead {
		yield(m.read(w, i))
		return
	}
	status := m.status(&w, i)
	for _, k := range m.txns[i].keys() {
		hasVoted := w.txns[i].votes[k] != 0
		if status == txn.Pending && !hasVoted {
			if next, ok := m.lock(w, i, k); ok {
				yield(next)
			}
		}
		if next := w; status == txn.Pending && !hasVoted && !w.wounded {
			next.wounded = true
			next.txns[i].votes[k] = next.round(k, caspaxos.Change{Transaction: transactionOf(i), Step: caspaxos.Abort}, 0).Verdict
			yield(next)
		}
		if hasVoted && !w.repeated && m.txns[i].guard == modelKeys[k:k+1] {
			next, _ := m.lock(w, i, k)
			next.repeated = true
			yield(next)
		}
		if next, lock := w, w.rows[k].Lock(); status != txn.Pending && lock != nil && lock.Transaction == transactionOf(i) {
			end := caspaxos.Change{Transaction: lock.Transaction, Step: caspaxos.Unlock}
			if status == txn.Committed {
				end.Step, end.Version = caspaxos.Resolve, w.txns[i].version
			}
			next.round(k, end, 0)
			yield(next)
		}
	}
}

// check replays the committed transactions in the order of their versions.
func (m *rangeModel) check(w *rangeWorld) {
	var committed []int
	for i := range m.txns {
		if m.status(w, i) == txn.Committed {
			committed = append(committed, i)
		}
	}
	slices.SortFunc(committed, func(a, b int) int { return w.txns[a].version.Compare(w.txns[b].version) })
	m.commits = max(m.commits, len(committed))
	var versions [len(modelKeys)]record.Version
	for _, i := range committed {
		t, read := m.txns[i], m.txns[i].reads
		if t.guard != "" {
			read += "ab"
		}
		for _, key := range []byte(read) {
			if k := indexOf(key); w.txns[i].seen[k] != versions[k] {
				m.failure = fmt.Sprintf("%+v has read %c at %v, but follows the write at %v", t, key, w.txns[i].seen[k], versions[k])
			}
		}
		for _, key := range []byte(t.writes) {
			versions[indexOf(key)] = w.txns[i].version
			if key < 'a' {
				versions[indexOf(key)] = record.Version{}
			}
		}
	}
}

func (m *rangeModel) explore(w rangeWorld) {
	state := fmt.Append(nil, w.clocks, w.txns, w.repeated, w.wounded)
	for _, rec := range w.rows {
		state = fmt.Append(state, rec.Kind, rec.Written(), rec.Locked())
	}
	if m.failure != "" || m.visited[string(state)] {
		return
	}
	m.visited[string(state)] = true
	m.check(&w)
	for i := range m.txns {
		m.steps(w, i, m.explore)
	}
}

func TestRangesModel(t *testing.T) {
	explore := func(t *testing.T, rules rangeRules) (failure string) {
		for _, txns := range [][]modelTxn{
			{{guard: "g", writes: "x"}, {reads: "x", writes: "a"}},
			{{guard: "a", writes: "ax"}, {guard: "b", writes: "by"}},
			{{guard: "g", writes: "ax"}, {writes: "by"}},
			{{guard: "g", writes: "x"}, {writes: "a"}, {writes: "A"}},
		} {
			for _, clocks := range [][2]int64{{100, 1}, {1, 100}} {
				m := &rangeModel{rules: rules, txns: txns, visited: map[string]bool{}}
				if m.explore(rangeWorld{clocks: clocks}); m.failure != "" {
					return m.failure
				}
				if m.commits != len(txns) {
					t.Errorf("%+v: at most %d commit", txns, m.commits)
				}
				t.Logf("%+v: %d states", txns, len(m.visited))
			}
		}
		return ""
	}
	if failure := explore(t, rangeRules{guardLast: true, guardAboveLocks: true}); failure != "" {
		t.Fatal(failure)
	}
	for _, rules := range []rangeRules{{guardAboveLocks: true}, {guardLast: true}} {
		if explore(t, rules) == "" {
			t.Errorf("%+v suffices", rules)
		}
	}
}
