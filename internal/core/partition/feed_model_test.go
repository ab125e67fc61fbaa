package partition_test

import (
	"fmt"
	"math/bits"
	"slices"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// TestFeedModel runs all sequences of rounds, with the package's own code: each round hears any two of three replicas, appends its letter
// to x, to y, to both or to none, and reaches any of the replicas. After each decided round, a watch reads any two logs up to any ballot.
// It must get no write that has not taken effect, each that has if one of its logs has the round, and the last value of each key.
func TestFeedModel(t *testing.T) {
	rounds := 4
	if testing.Short() {
		rounds = 3
	}
	for name, m := range map[string]*feedModel{
		"all rules":                     {sound: true},
		"undecided rows are not logged": {withoutRewrite: true},
		"notes are not inherited":       {withoutInheritance: true},
	} {
		t.Run(name, func(t *testing.T) {
			m.explore([3]record.Record{}, nil, rounds)
			if t.Logf("%d watches %s", m.watches, m.wrong); (m.wrong == "") != m.sound {
				t.Errorf("want sound: %t", m.sound)
			}
		})
	}
}

type feedModel struct {
	withoutRewrite, withoutInheritance, sound bool
	watches                                   int
	wrong                                     string
}

// loggedRound has the rows that a round has left in the logs of some replicas, which are bits.
type loggedRound struct {
	rows     []changelog.Row
	replicas uint16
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
		Rule: must(partition.Parse("none")), HeadKey: partition.HeadKey(nil), Found: f, Index: &partition.LedgerIndex{},
		Stored: none, Speculate: none, Confirm: func() error { return nil }, Check: func(record.Record) error { return nil },
	}
}

func (m *feedModel) explore(heads [3]record.Record, log []loggedRound, left int) {
	tried := map[[2]hlc.Timestamp]bool{}
	for i := 0; i < len(heads) && left > 0 && m.wrong == ""; i++ {
		found, other := heads[i], heads[(i+1)%3]
		if found.Version.Time < other.Version.Time {
			found, other = other, found
		}
		if pair := [2]hlc.Timestamp{found.Version.Time, other.Version.Time}; !tried[pair] {
			tried[pair] = true
			for _, keys := range []string{"", "x", "y", "xy"} {
				m.deliver(heads, log, left, m.propose(found, pair[0] == pair[1], len(log), keys))
			}
		}
	}
}

func (m *feedModel) propose(found record.Record, held bool, round int, keys string) record.Record {
	if rows := must(partition.DecodeRows(found.Payload)); m.withoutInheritance && len(rows) > 0 {
		for i := range rows {
			rows[i].Note = nil
		}
		found = found.WithRows(rows.Encode())
	}
	c := caspaxos.Change{Verb: caspaxos.Commit, Transaction: record.Transaction{ID: uint64(round + 1), Since: 1}}
	for _, key := range []byte(keys) {
		c.Parts = append(c.Parts, caspaxos.Change{Key: []byte{key}, Verb: caspaxos.Append, Value: []byte{'a' + byte(round)}, MaxValue: 9})
	}
	return must(newRound(found, held || m.withoutRewrite).Propose([]record.Version{ballot(round)}, []caspaxos.Change{c})).Head
}

func (m *feedModel) deliver(heads [3]record.Record, log []loggedRound, left int, head record.Record) {
	rows := must(partition.LogRows(0, head))
	for replicas := uint16(1); replicas < 8; replicas++ {
		if len(log) == 0 && replicas&(replicas+1) != 0 {
			continue // the replicas are still alike
		}
		next, longer := heads, append(slices.Clip(log), loggedRound{rows, replicas})
		for i := range next {
			if replicas>>i&1 != 0 {
				next[i] = head
			}
		}
		for _, logs := range []uint16{0b011, 0b101, 0b110} {
			for upTo := 0; upTo < len(longer) && bits.OnesCount16(replicas) >= 2; upTo++ {
				m.watch(longer, logs, upTo, must(must(partition.DecodeRows(head.Payload)).Record([]byte("x"))))
			}
		}
		m.explore(next, longer, left-1)
	}
}

// watch checks the changes of x up to a round. Those of y are the same in another sequence.
func (m *feedModel) watch(log []loggedRound, logs uint16, upTo int, current record.Record) {
	m.watches++
	e := changelog.Evidence{UpTo: ballot(upTo).Time}
	for _, round := range log {
		for _, row := range round.rows {
			if row.Slots, row.Need = round.replicas&logs, 2; row.Slots != 0 && string(row.Key) == "x" {
				e.Rows = append(e.Rows, &row)
			}
		}
	}
	effects, enough := e.Decided()
	if !enough {
		e.Current, e.Complete = &current, true
		effects, _ = e.Decided()
	}
	value := string(current.Payload)
	for _, effect := range effects {
		if !strings.HasPrefix(value, string(effect.Value)) || len(effect.Value) == 0 {
			m.wrong = fmt.Sprintf("%q is delivered, and the value is %q", effect.Value, value)
		}
	}
	for i, letter := range value {
		round := int(letter - 'a')
		due := round <= upTo && log[round].replicas&logs != 0 || upTo == len(log)-1 && i == len(value)-1
		if due && !slices.ContainsFunc(effects, func(e changelog.Effect) bool { return len(e.Value) == i+1 }) {
			m.wrong = fmt.Sprintf("%q of %q is not delivered", value[:i+1], value)
		}
	}
}
