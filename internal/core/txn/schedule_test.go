package txn_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/txn"
)

var (
	errDown = errors.New("down")

	stateNames   = map[txn.State]string{txn.Pending: "pending", txn.Committed: "committed", txn.Aborted: "aborted", txn.Forgotten: "forgotten"}
	verdictNames = map[caspaxos.Verdict]string{
		0: "none", caspaxos.Locked: "locked", caspaxos.Applied: "applied", caspaxos.Aborted: "aborted", caspaxos.ConditionFailed: "failed",
		caspaxos.RequestReused: "reused", caspaxos.RequestForgotten: "forgotten", caspaxos.Blocked: "blocked",
	}
)

func describe(s txn.Status, err error) string {
	switch {
	case err != nil:
		return "error: " + err.Error()
	case s.PrimaryResolved:
		return fmt.Sprintf("%s at %d, primary resolved", stateNames[s.State], s.Version.Time.Millis())
	case s.State == txn.Committed:
		return fmt.Sprintf("committed at %d", s.Version.Time.Millis())
	}
	return stateNames[s.State]
}

// The order of the votes must not matter, so each case is counted in all its rotations, forwards and backwards.
func TestCount(t *testing.T) {
	vote := func(v caspaxos.Verdict, millis int64) txn.Vote {
		return txn.Vote{Outcome: caspaxos.Outcome{Verdict: v, Version: record.Version{Time: hlc.At(millis)}}}
	}
	locked, applied := vote(caspaxos.Locked, 1), vote(caspaxos.Applied, 7)
	none, forgotten, down := txn.Vote{}, vote(caspaxos.RequestForgotten, 0), txn.Vote{Err: errDown}
	for _, tc := range []struct {
		name  string
		votes []txn.Vote
		want  string
	}{
		{"all locked: the greatest version", []txn.Vote{locked, vote(caspaxos.Locked, 5), vote(caspaxos.Locked, 3)}, "committed at 5"},
		{"one resolved key is proof", []txn.Vote{applied, forgotten, down}, "committed at 7, primary resolved"},
		{"a resolved key has the version", []txn.Vote{applied, locked}, "committed at 7, primary resolved"},
		{"a failed condition", []txn.Vote{locked, vote(caspaxos.ConditionFailed, 0)}, "aborted"},
		{"a failed operation", []txn.Vote{locked, vote(caspaxos.Overflow, 0)}, "aborted"},
		{"a reused identifier", []txn.Vote{locked, vote(caspaxos.RequestReused, 0)}, "aborted"},
		{"one refusal is proof", []txn.Vote{vote(caspaxos.Aborted, 0), none, forgotten, down}, "aborted"},
		{"a key has not voted", []txn.Vote{locked, none}, "pending"},
		{"a key that has not voted is proof", []txn.Vote{none, forgotten, down}, "pending"},
		{"a key has forgotten", []txn.Vote{locked, forgotten}, "forgotten"},
		{"forgotten, and a vote is missing", []txn.Vote{locked, forgotten, down}, "forgotten"},
		{"the missing vote would decide", []txn.Vote{locked, locked, down}, "error: down"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			n := len(tc.votes)
			for first := range n {
				for _, step := range []int{1, n - 1} {
					var votes []txn.Vote
					for i := range n {
						votes = append(votes, tc.votes[(first+i*step)%n])
					}
					if got := describe(txn.Count(votes)); got != tc.want {
						t.Errorf("from vote %d in steps of %d: %s, want %s", first, step, got, tc.want)
					}
				}
			}
		})
	}
}

// The files in testdata are schedules of one transaction over the keys a, b and c, of which a is the primary key. The keys follow
// the rules of package caspaxos. Each line is an event, and its result follows the arrow. go test -rewrite replaces the results.
//
//	lock K [if-absent|other]  the transaction locks K, which has a value; other: with other operations
//	resolve K, unlock K       it replaces the lock by the new value, or removes it
//	delete K                  another request deletes K
//	forget K                  a minute passes, and K drops the requests of its ledger
//	cleanup K                 K drops its commit record
//	down K                    K no longer answers
//	status K, abort K         a request that has seen the lock of K calls CheckStatus or Abort
//	after K: EVENT, EVENT     the events happen as soon as K has answered that request
func TestSchedules(t *testing.T) {
	datadriven.Walk(t, "testdata", func(t *testing.T, path string) {
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			s := &schedule{t: t, keys: map[string]*register{}, id: record.Transaction{ID: 1, Since: 1}}
			for _, key := range []string{"a", "b", "c"} {
				s.keys[key] = &register{rec: record.Record{Kind: record.Value, Ledger: &record.Ledger{}}}
			}
			var out strings.Builder
			for line := range strings.Lines(d.Input) {
				line = strings.TrimSpace(line)
				fmt.Fprintf(&out, "%-18s -> %s\n", line, s.run(line))
			}
			return out.String()
		})
	})
}

// register is a key whose replicas always agree.
type register struct {
	rec  record.Record
	seen *record.Lock // stays when the lock is gone
	down bool
	then string // the events that follow its next answer
}

type schedule struct {
	t       *testing.T
	keys    map[string]*register
	id      record.Transaction
	millis  int64          // each round takes one
	version record.Version // of the latest lock
	asked   []string
}

// round applies a change in a Paxos round.
func (s *schedule) round(k *register, c caspaxos.Change, cleanup bool) caspaxos.Outcome {
	s.millis++
	f := caspaxos.Found{Record: k.rec, Full: true, Decided: true, Forgotten: k.rec.Ledger.Forgotten, Resolved: func(record.Transaction) bool { return cleanup }}
	next, outcomes, _ := f.Propose([]record.Version{{Time: hlc.At(s.millis)}}, []caspaxos.Change{c})
	if next.Kind != 0 {
		k.rec = next
	}
	return outcomes[0]
}

// asking returns a way to ask keys that logs their votes.
func (s *schedule) asking(verb string, vote func(*register) caspaxos.Outcome) txn.Ask {
	return func(keys ...[]byte) (votes []txn.Vote) {
		for _, key := range keys {
			k := s.keys[string(key)]
			v, said := txn.Vote{Err: errDown}, "down"
			if !k.down {
				v = txn.Vote{Outcome: vote(k)}
				said = verdictNames[v.Verdict]
			}
			votes, s.asked = append(votes, v), append(s.asked, fmt.Sprintf("%s %s=%s", verb, key, said))
			if events := k.then; events != "" {
				k.then = ""
				for event := range strings.SplitSeq(events, ", ") {
					s.run(event)
				}
			}
		}
		return votes
	}
}

func (s *schedule) run(event string) string {
	event, then, _ := strings.Cut(event, ": ")
	words := strings.Fields(event)
	verb, key, k := words[0], []byte(words[1]), s.keys[words[1]]
	c := caspaxos.Change{Transaction: s.id}
	switch verb {
	case "status", "abort":
		return s.query(verb, key, k.seen)
	case "after":
		k.then = then
		return "ok"
	case "down":
		k.down = true
		return "ok"
	case "forget":
		s.millis += 2 * caspaxos.KeepRequests.Milliseconds()
		fallthrough
	case "cleanup":
		s.round(k, caspaxos.Change{Verb: caspaxos.Settle}, verb == "cleanup")
		return "ok"
	case "lock":
		return s.lock(key, k, words[len(words)-1])
	case "resolve":
		c.Step, c.Version = caspaxos.Resolve, s.version
	case "unlock":
		c.Step = caspaxos.Unlock
	case "delete":
		c.Verb, c.ID, c.Since = caspaxos.Delete, uint64(100+s.millis), hlc.At(s.millis)+1
	default:
		s.t.Fatalf("unknown event %q", event)
	}
	return verdictNames[s.round(k, c, false).Verdict]
}

func (s *schedule) lock(key []byte, k *register, option string) string {
	c := caspaxos.Change{Transaction: s.id, Step: caspaxos.Lock, Verb: caspaxos.Put, Primary: []byte("a")}
	if string(key) == "a" {
		c.Primary, c.Secondaries = nil, [][]byte{[]byte("b"), []byte("c")}
	}
	switch option {
	case "if-absent":
		c.When = caspaxos.IfAbsent
	case "other":
		c.Contents++
	}
	o := s.round(k, c, false)
	if o.Verdict != caspaxos.Locked {
		return verdictNames[o.Verdict]
	}
	if !o.Repeated {
		k.seen, s.version = k.rec.Lock(), o.Version
	}
	return fmt.Sprint("locked at ", o.Version.Time.Millis())
}

func (s *schedule) query(verb string, key []byte, lock *record.Lock) string {
	s.asked = nil
	read := s.asking("read", func(k *register) caspaxos.Outcome { return caspaxos.VoteOf(k.rec, 0, s.id) })
	abort := s.asking("abort", func(k *register) caspaxos.Outcome {
		return s.round(k, caspaxos.Change{Transaction: s.id, Step: caspaxos.Abort}, false)
	})
	var result string
	if verb == "status" {
		result = describe(txn.CheckStatus(key, lock, read))
	} else {
		result = describe(txn.Abort(key, lock, abort, read))
	}
	return fmt.Sprintf("%s (%s)", result, strings.Join(s.asked, ", "))
}
