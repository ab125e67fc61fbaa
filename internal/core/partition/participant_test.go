package partition_test

import (
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// A round that has read much takes only one change. That must not be one which the lock postpones anyway.
func TestAStepPassesPostponedChangesInAFullRound(t *testing.T) {
	headKey := partition.HeadKey(nil)
	lock := partition.LockStep(headKey, partition.Holder{ID: 7}, nil, nil)
	head := must(newRound(record.Record{}, true).Propose([]record.Version{ballot(100)}, []caspaxos.Change{lock})).Head

	r := newRound(head, true)
	r.Found.Enough = func() bool { return true }
	changes := []caspaxos.Change{{Key: headKey}, partition.AbortStep(headKey, 7)}
	p := must(r.Propose([]record.Version{ballot(101), ballot(102)}, changes))
	if p.Outcomes[0].Verdict != caspaxos.Postponed || p.Rows.Holder() != nil {
		t.Errorf("the first verdict is %d, and the holder %+v", p.Outcomes[0].Verdict, p.Rows.Holder())
	}
}

func TestTheReplyToALockIsBounded(t *testing.T) {
	var ledger record.Ledger
	var replies record.Replies
	var requests []caspaxos.Change
	for i := range 8 {
		version := ballot(90 + i)
		ledger.Requests = ledger.Requests.Append(record.Request{ID: uint64(1 + i), Verdict: uint8(caspaxos.Applied), Version: version})
		replies = replies.Append(version.Time, make([]byte, partition.MaxReplyBytes))
		requests = append(requests, caspaxos.Change{Transaction: record.Transaction{ID: uint64(1 + i), Since: 1}, Sent: true})
	}
	head := record.Record{Version: ballot(99), Kind: record.Tombstone, Ledger: &ledger}.WithReplies(replies)
	lock := partition.LockStep(partition.HeadKey(nil), partition.Holder{ID: 7}, nil, requests)
	reply := must(newRound(head, true).Propose([]record.Version{ballot(100)}, []caspaxos.Change{lock})).Outcomes[0].Reply
	recalled := partition.Recalled(reply)
	if len(reply) > 2*partition.MaxReplyBytes || len(recalled[0].Reply) != partition.MaxReplyBytes || recalled[7].Verdict != caspaxos.Postponed {
		t.Errorf("the reply has %d bytes, and its last verdict is %d", len(reply), recalled[7].Verdict)
	}
}
