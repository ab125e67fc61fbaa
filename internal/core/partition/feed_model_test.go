package partition_test

import (
	"cmp"
	"flag"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

var feedRounds = flag.Int("feed-rounds", 3, "how many rounds of TestFeedModel may fail; each further one takes 40 times as long")

// TestFeedModel runs all sequences of some rounds with the real rules. x is a key by itself, and y and z share a partition. A round
// appends its letter to x, to y, or to y and z, or takes a step of a transaction over x and y. It finds any record that Paxos allows,
// and meets any fate. Further rounds then end the transaction, and decide each register in every possible way.
//
// A watch reads that with a watermark after each round, in one go, and restarted at each watermark. It must get exactly the writes that
// have taken effect, those of each key in order, and each transaction at one timestamp. It reads once more when z has expired and was
// collected, so that no record shows which writes of z have taken effect.
func TestFeedModel(t *testing.T) {
	for _, without := range []omission{nothing, rewriting, carrying, siblings, carriedLocks} {
		t.Run("without "+string(without), func(t *testing.T) {
			m, rounds := &feedModel{without: without}, *feedRounds
			if !slow.FullSize() {
				rounds = 2
			}
			m.explore(nil, rounds)
			if t.Logf("%d schedules %s", m.schedules, m.wrong); (m.wrong == "") != (without == nothing) {
				t.Error("all rules together must be sound, and none may be needless")
			}
		})
	}
}

// omission is a rule that a model leaves out.
type omission string

const (
	nothing      omission = "nothing"
	rewriting    omission = "logging undecided rows again"
	carrying     omission = "carrying notes"
	siblings     omission = "looking ahead for the rest of a round"
	carriedLocks omission = "looking ahead for locks"
)

type feedModel struct {
	without   omission
	schedules int
	wrong     string
}

// fate says whether a majority has accepted a round, and in how many logs the reader finds it: none, a minority (1) or a majority (2).
// That covers any number of replicas, and a reader whose logs change at any time.
type fate struct {
	decided bool
	logs    int
}

var fates = []fate{{false, 0}, {false, 1}, {true, 1}, {true, 2}}

// loggedRound is a round of the register that has the key x or y.
type loggedRound struct {
	fate
	register, what string
	record         record.Record
	rows           []changelog.Row
}

func (r *loggedRound) String() string { return fmt.Sprintf("%s: %s %+v;", r.register, r.what, r.fate) }

type schedule []*loggedRound

// findable returns the last decided round of a register, and all later ones.
func (h schedule) findable(register string) schedule {
	out := schedule{{fate: fate{decided: true}}}
	for _, r := range h {
		if r.register == register && r.decided {
			out = schedule{r}
		} else if r.register == register {
			out = append(out, r)
		}
	}
	return out
}

// current returns the decided record of a key.
func (h schedule) current(key string) record.Record {
	if key == "x" {
		return h.findable("x")[0].record
	}
	return must(must(partition.DecodeRows(h.findable("y")[0].record.Payload)).Record([]byte(key)))
}

var transfer = record.Transaction{ID: 1000, Since: 1}

// committed returns the version of the transaction over x and y, or zero.
func (h schedule) committed() (v record.Version) {
	for _, key := range []string{"x", "y"} {
		vote := caspaxos.VoteOf(h.current(key), 0, transfer)
		if vote.Verdict != caspaxos.Locked && vote.Verdict != caspaxos.Applied {
			return record.Version{}
		}
		if vote.Version.Compare(v) > 0 {
			v = vote.Version
		}
	}
	return v
}

// change returns what the next round of a register does.
func (h schedule) change(register, what string) caspaxos.Change {
	appends := func(key, letter byte) caspaxos.Change {
		return caspaxos.Change{Key: []byte{key}, Verb: caspaxos.Append, Value: []byte{letter}, MaxValue: 99}
	}
	c := appends(register[0], 'T')
	switch c.Transaction, c.Version = transfer, h.committed(); {
	case what != "step" && what != "end":
		c.Verb, c.Transaction.ID = caspaxos.Commit, uint64(len(h)+1)
		for _, key := range []byte(what) {
			c.Parts = append(c.Parts, appends(key, 'a'+byte(len(h))))
		}
	case !c.Version.IsZero():
		c.Step = caspaxos.Resolve
	case what == "step":
		c.Step = caspaxos.Lock
	default:
		c.Step = caspaxos.Unlock
	}
	return c
}

func ballot(round int) record.Version {
	return record.Version{Time: hlc.At(int64(1000 * (round + 1))), Incarnation: 1}
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// newRound returns a round of a partition that has no stored rows.
func newRound(head record.Record, decided bool) *partition.Round {
	f := caspaxos.Found{Record: head, Decided: decided, Logged: true}
	if head.Ledger != nil {
		f.Forgotten = head.Ledger.Forgotten
	}
	none := func([]byte) (record.Record, hlc.Timestamp, error) { return record.Record{}, 0, nil }
	return &partition.Round{
		Rule: must(partition.Parse("none")), HeadKey: partition.HeadKey(nil), Found: f, Index: &partition.LedgerIndex{}, Cache: &partition.Cache{},
		Stored: none, Speculate: none, Confirm: func() error { return nil }, Check: func(record.Record) error { return nil },
	}
}

func (m *feedModel) propose(h schedule, register, what string, found *loggedRound, held bool) loggedRound {
	next := loggedRound{register: register, what: fmt.Sprintf("%q after %d", what, found.record.Version.Time.Millis()/1000)}
	versions, changes := []record.Version{ballot(len(h))}, []caspaxos.Change{h.change(register, what)}
	if register == "x" {
		f := caspaxos.Found{Record: found.record, Decided: held, Logged: true}
		if len(found.rows) > 0 && m.without != carrying {
			f.Note = found.rows[0].Note
		}
		rec, _, note := f.Propose(versions, changes)
		next.record, next.rows = rec, []changelog.Row{changelog.NewRow(0, []byte("x"), rec, note)}
		return next
	}
	next.record = must(newRound(found.record, held || m.without == rewriting).Propose(versions, changes)).Head
	next.rows = must(partition.LogRows(0, next.record))
	return next
}

// round continues a schedule by one round, with each record that it can find. It may not know that a decided record is.
func (m *feedModel) round(h schedule, register, what string, fates []fate, mayDoubt bool, then func(schedule)) {
	for _, found := range h.findable(register) {
		known := []bool{found.decided}
		if found.decided && found.record.Kind != 0 && mayDoubt {
			known = append(known, false)
		}
		for _, held := range known {
			next := m.propose(h, register, what, found, held)
			for _, next.fate = range fates {
				if next.record.Kind != 0 && m.wrong == "" {
					then(append(slices.Clip(h), new(next)))
				}
			}
		}
	}
}

func (m *feedModel) explore(h schedule, left int) {
	if left == 0 {
		m.finish(h)
		return
	}
	for _, r := range [][2]string{{"x", "x"}, {"x", "step"}, {"y", "y"}, {"y", "yz"}, {"y", "step"}} {
		m.round(h, r[0], r[1], fates, true, func(h schedule) { m.explore(h, left-1) })
	}
}

// finish decides both registers, and ends their locks.
func (m *feedModel) finish(h schedule) {
	for _, register := range []string{"x", "y"} {
		if len(h.findable(register)) > 1 {
			m.round(h, register, "", fates[2:], false, m.finish)
			return
		}
	}
	for _, register := range []string{"x", "y"} {
		if h.current(register).Locked() {
			m.round(h, register, "end", fates[2:], false, m.finish)
			return
		}
	}
	m.schedules++
	w := newModelWatch(h, m.without)
	for _, w.collected = range []bool{false, true} {
		if wrong := cmp.Or(w.run(1, false), w.run(len(h), false), w.run(1, true)); wrong != "" {
			m.wrong = fmt.Sprint(wrong, " in ", h)
		}
	}
}

// modelWatch is an ordered watch, and the changelog.Lookahead of its reader.
type modelWatch struct {
	without omission
	rounds  int
	rows    []*changelog.Row
	current map[string]record.Record
	read    hlc.Timestamp
	// collected says that a read no longer finds z.
	collected bool
	// copy is what the consumer has.
	copy map[string]string
}

// expiryOfZ is after all rounds, in milliseconds.
const expiryOfZ = 100_000

func newModelWatch(h schedule, without omission) *modelWatch {
	w := &modelWatch{without: without, rounds: len(h), current: map[string]record.Record{"x": h.current("x"), "y": h.current("y"), "z": h.current("z")}}
	for _, round := range h {
		for _, row := range round.rows {
			if string(row.Key) == "z" {
				row.Record.ExpiresAt = expiryOfZ
			}
			if row.Slots, row.Need = 1<<round.logs-1, 2; round.logs > 0 {
				w.rows = append(w.rows, &row)
			}
		}
	}
	return w
}

func (w *modelWatch) rowsWhere(meets func(*changelog.Row) bool) []*changelog.Row {
	return slices.DeleteFunc(slices.Clone(w.rows), func(r *changelog.Row) bool { return !meets(r) })
}

func (w *modelWatch) effects(key string, after, through hlc.Timestamp) []changelog.Effect {
	e := changelog.Evidence{UpTo: w.read, Through: through, Rows: w.rowsWhere(func(r *changelog.Row) bool { return string(r.Key) == key && r.Time > after })}
	effects, enough := e.Decided()
	if !enough {
		e.Current, e.Complete = new(w.current[key]), true
		if key == "z" && w.collected {
			e.Current, e.NowMillis = &record.Record{}, 2*expiryOfZ
		}
		effects, _ = e.Decided()
	}
	return effects
}

func (w *modelWatch) Round(of *changelog.Row) ([]*changelog.Row, error) {
	return w.rowsWhere(func(r *changelog.Row) bool { return r.Time == of.Time && w.without != siblings }), nil
}

func (w *modelWatch) CarriedLocks(until hlc.Timestamp) ([]*changelog.Row, error) {
	return w.rowsWhere(func(r *changelog.Row) bool {
		return r.Time > w.read && r.Time <= until && r.CarriesLock() && w.without != carriedLocks
	}), nil
}

func (w *modelWatch) Decided(rows []*changelog.Row) (out []changelog.Effect, _ error) {
	for _, r := range rows {
		out = append(out, w.effects(string(r.Key), w.read, r.Time)...)
	}
	return out, nil
}

func (w *modelWatch) Undelivered(effects []changelog.Effect) ([]changelog.Effect, error) {
	return slices.DeleteFunc(effects, func(e changelog.Effect) bool {
		_, after := e.Row.Writes()
		return e.Found && slices.ContainsFunc(w.rows, func(r *changelog.Row) bool { return after[0].Names(r.Record.Version) && r.OnMajority() })
	}), nil
}

// run reads so many rounds for each watermark, and returns what is wrong.
func (w *modelWatch) run(rounds int, resumes bool) (wrong string) {
	var sequencer changelog.Sequencer
	var watermark hlc.Timestamp
	due := map[hlc.Timestamp][]changelog.Effect{}
	advance := func(to hlc.Timestamp) {
		after := w.read
		w.read = to
		step := must(sequencer.Advance(slices.Concat(w.effects("x", after, 0), w.effects("y", after, 0), w.effects("z", after, 0)), watermark, to, w))
		for _, e := range step.InTime {
			due[e.At] = append(due[e.At], e)
		}
		wrong, watermark = cmp.Or(wrong, w.deliver(step.Overdue)), changelog.Before(to, changelog.MaxRound)
		for _, at := range slices.Sorted(maps.Keys(due)) {
			if at <= watermark {
				wrong = cmp.Or(wrong, w.deliver(due[at]))
				delete(due, at)
			}
		}
	}
	w.read, w.copy = 0, map[string]string{}
	for i := rounds - 1; i < w.rounds; i += rounds {
		to := ballot(i).Time + hlc.At(500)
		if advance(to); resumes {
			sequencer, w.read = changelog.Sequencer{Began: watermark}, 0
			clear(due)
			advance(to)
		}
	}
	for key, rec := range w.current {
		if w.copy[key] != string(rec.Payload) {
			return cmp.Or(wrong, fmt.Sprintf("the watch ends with %s=%q, not %q", key, w.copy[key], rec.Payload))
		}
	}
	return wrong
}

// deliver applies the changes of one timestamp, and returns what is wrong then.
func (w *modelWatch) deliver(effects []changelog.Effect) string {
	if len(effects) == 0 {
		return ""
	}
	before := maps.Clone(w.copy)
	for _, e := range effects {
		key, value := string(e.Row.Key), string(e.Value)
		if len(value) > len(w.copy[key])+1 || !strings.HasPrefix(string(w.current[key].Payload), value) {
			return fmt.Sprintf("%s=%q follows %v", key, value, w.copy)
		}
		w.copy[key] = value
	}
	for key, rec := range w.current {
		if missing := string(rec.Payload[len(w.copy[key]):]); w.copy[key] < before[key] || strings.ContainsAny(w.copy["x"]+w.copy["y"]+w.copy["z"], missing) {
			return fmt.Sprintf("%v follows %v, and %s lacks %q", w.copy, before, key, missing)
		}
	}
	return ""
}
