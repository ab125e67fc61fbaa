package caspaxos_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// Each step is a round of a key that has the value "old", and is the primary key of the transactions T and U.
func TestSteps(t *testing.T) {
	verdicts := map[caspaxos.Verdict]string{
		caspaxos.Applied: "done", caspaxos.Locked: "locked", caspaxos.Blocked: "blocked", caspaxos.Aborted: "aborted",
		caspaxos.ConditionFailed: "failed", caspaxos.RequestForgotten: "forgotten", caspaxos.RequestReused: "reused", caspaxos.NotWritable: "unwritable",
	}
	for _, tc := range []struct{ name, steps, value string }{
		{"the old value stays while it is locked", "T lock locked, T lock locked, U lock blocked, - put blocked", "old"},
		{"carried out once", "T lock locked, T resolve done, T resolve done, T lock done, U lock locked, U resolve done", "old+T+U"},
		{"a condition is locked, too", "T check locked, - put blocked, T resolve done", "old"},
		{"a refusal stays although the condition is met by now", "T absent failed, - delete done, T absent failed", ""},
		{"given up before its lock arrives", "T abort aborted, T lock aborted", "old"},
		{"a key that has voted is not given up", "T lock locked, T abort locked, T resolve done, T abort done", "old+T"},
		{"given up beside another lock", "T lock locked, U abort aborted, T resolve done, U lock aborted", "old+T"},
		{"unlocked for good", "T lock locked, T unlock aborted, T lock aborted, U lock locked", "old"},
		{"a refusal that was dropped", "T abort aborted, - later done, T lock forgotten", "old"},
		{"the mark outlasts requests and writes", "T lock locked, T resolve done, - later done, - put done, T abort done", "put"},
		{"until the transaction is finished", "T lock locked, T resolve done, - finished done, - later done, T abort forgotten", "old+T"},
		{"read-only: a lock from before is resolved", "T lock locked, T lock locked read-only, T resolve done read-only", "old+T"},
		{"read-only: no condition completes a transaction", "T check unwritable read-only, T check unwritable", "old"},
		{"other contents", "T lock locked, T other reused, T resolve done, T other reused, T lock done", "old+T"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			rec, ballot := value("old", at(1)), at(1)
			for i, step := range strings.Split(tc.steps, ", ") {
				words := strings.Fields(step)
				ballot.Time++
				f := caspaxos.Found{Record: rec, Full: true, Decided: true, Forgotten: rec.Ledger.Forgotten}
				if len(words) > 3 {
					f.NoRoom = caspaxos.NotWritable
				}
				c := caspaxos.Change{
					Transaction: record.Transaction{ID: uint64(words[0][0]), Since: at(1).Time}, Step: caspaxos.Lock, Secondaries: [][]byte{[]byte("other")},
					Verb: caspaxos.Append, Value: []byte("+" + words[0]), MaxValue: 100,
				}
				if words[0] == "-" {
					c = caspaxos.Change{Transaction: record.Transaction{ID: uint64(i + 1), Since: ballot.Time - 1}, Value: []byte("put")}
				}
				switch words[1] {
				case "check":
					c.Verb = caspaxos.Check
				case "absent":
					c.When = caspaxos.IfAbsent
				case "other":
					c.Contents++
				case "resolve":
					c.Step, c.Version = caspaxos.Resolve, rec.Version
				case "abort":
					c.Step = caspaxos.Abort
				case "unlock":
					c.Step = caspaxos.Unlock
				case "put":
					c.Verb = caspaxos.Put
				case "delete":
					c.Verb = caspaxos.Delete
				case "later":
					ballot.Time = hlc.At(ballot.Time.Millis() + 2*caspaxos.KeepRequests.Milliseconds())
				case "finished":
					f.Resolved = func(record.Transaction) bool { return true }
				}
				next, outcomes, _ := f.Propose([]record.Version{ballot}, []caspaxos.Change{c})
				if got := verdicts[outcomes[0].Verdict]; got != words[2] {
					t.Fatalf("step %d, %q, ends as %s", i+1, step, got)
				}
				if next.Kind != 0 {
					rec = next
				}
			}
			if string(rec.Payload) != tc.value {
				t.Errorf("the value is %q, want %q", rec.Payload, tc.value)
			}
		})
	}
}

// Only one replica may have the promise by which a key without a record has forgotten. Others could still lock the key.
func TestForgottenWithoutARecord(t *testing.T) {
	f := caspaxos.Found{Full: true, Decided: true, Forgotten: at(5).Time}
	next, outcomes, _ := f.Propose([]record.Version{at(9)}, []caspaxos.Change{{Step: caspaxos.Abort, Transaction: record.Transaction{ID: 1, Since: at(2).Time}}})
	if outcomes[0].Verdict != caspaxos.RequestForgotten || next.Kind == 0 || next.Ledger.Forgotten != at(5).Time {
		t.Errorf("%+v is written for %+v", next, outcomes[0])
	}
}

func TestExpiredValuesAreNotLocked(t *testing.T) {
	old := value("old", at(1))
	old.ExpiresAt = now
	f := caspaxos.Found{Record: old, Full: true, Decided: true}
	next, _, _ := f.Propose([]record.Version{at(9)}, []caspaxos.Change{{Step: caspaxos.Lock, Verb: caspaxos.Check, Transaction: record.Transaction{ID: 1, Since: 1}}})
	if !next.Locked() || next.IsLive(now) {
		t.Errorf("the record is %+v", next)
	}
}

func TestMarksAreBounded(t *testing.T) {
	rec := value("", at(1))
	for i := range 100 {
		id := record.Transaction{ID: uint64(i + 1), Since: rec.Version.Time}
		lock := caspaxos.Change{Transaction: id, Step: caspaxos.Lock, Verb: caspaxos.Delete, Secondaries: [][]byte{fmt.Appendf(nil, "%4000d", i)}}
		rec, _, _ = caspaxos.Found{Record: rec, Full: true}.Propose([]record.Version{at(2*i + 2), at(2*i + 3)}, []caspaxos.Change{lock, {Transaction: id, Step: caspaxos.Resolve, Version: at(2*i + 2)}})
	}
	if n := rec.CommitRecordBytes(); n < caspaxos.MaxCommitRecordBytes || n > caspaxos.MaxCommitRecordBytes+4100 {
		t.Errorf("marks take %d bytes", n)
	}
}
