package caspaxos

import (
	"strconv"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/record"
)

func TestLimitsOfCommitsAndPrograms(t *testing.T) {
	value := make([]byte, 1_000_000)
	for name, tc := range map[string]struct {
		verb            Verb
		keys            int
		expiresAt       int64
		commit, program Verdict
	}{
		"8 appends":          {Append, 8, 0, Applied, Applied},
		"9 appends":          {Append, 9, 0, TooLarge, TooLarge},
		"100 deletes":        {Delete, 100, 0, Applied, TooLarge},
		"100 expired values": {Check, 100, 1, Applied, Applied},
		"200 expired values": {Check, 200, 1, TooLarge, TooLarge},
	} {
		c := Change{Transaction: record.Transaction{Since: 1}}
		for i := range tc.keys {
			c.Parts = append(c.Parts, Change{Key: []byte(strconv.Itoa(i)), Verb: tc.verb, MaxValue: 1 << 20})
		}
		c.Program = func(tx *Tx) (Verdict, []byte) {
			tx.applyAll(c.Parts)
			return Applied, nil
		}
		found := Found{Record: record.Record{Kind: record.Value, Payload: value, ExpiresAt: tc.expiresAt}}
		for verb, want := range map[Verb]Verdict{Commit: tc.commit, Run: tc.program} {
			c.Verb = verb
			if o := new(Found).State(2).Execute(&c, record.Version{Time: 2}, func([]byte) *State { return found.State(2) }, 1<<10); o.Verdict != want {
				t.Errorf("%s with verb %d: verdict %d, want %d", name, verb, o.Verdict, want)
			}
		}
	}
}

func TestARoundKeepsFewCopiesOfALargeValue(t *testing.T) {
	found := Found{Record: record.Record{Kind: record.Value, Payload: make([]byte, 12<<20)}}
	changes := make([]Change, 4)
	for i := range changes {
		changes[i] = Change{Verb: Append, MaxValue: 16 << 20, Transaction: record.Transaction{ID: uint64(i), Since: 1}}
	}
	if _, o, _ := found.Propose(make([]record.Version, 4), changes); o[2].Verdict != Applied || o[3].Verdict != Postponed {
		t.Errorf("the last verdicts are %d and %d", o[2].Verdict, o[3].Verdict)
	}
}
