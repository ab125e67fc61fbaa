package partition_test

import (
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// A round that has read much takes only one change. That must not be one which the lock postpones anyway.
func TestAStepPassesPostponedChangesInAFullRound(t *testing.T) {
	headKey := partition.HeadKey(nil)
	lock := partition.LockStep(headKey, partition.Holder{ID: 7}, ballot(99), nil, nil)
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
	lock := partition.LockStep(partition.HeadKey(nil), partition.Holder{ID: 7}, ballot(99), nil, requests)
	reply := must(newRound(head, true).Propose([]record.Version{ballot(100)}, []caspaxos.Change{lock})).Outcomes[0].Reply
	recalled := partition.Recalled(reply)
	if len(reply) > 2*partition.MaxReplyBytes || len(recalled[0].Reply) != partition.MaxReplyBytes || recalled[7].Verdict != caspaxos.Postponed {
		t.Errorf("the reply has %d bytes, and its last verdict is %d", len(reply), recalled[7].Verdict)
	}
}

// A copy of a step may arrive after the programs have got their versions. If it logged the lock at that later time, the watermark of the feed
// could pass the programs while this partition still lacks their writes.
func TestOnlyANewStepLogsALockAgain(t *testing.T) {
	headKey := partition.HeadKey(nil)
	var head record.Record
	for i, step := range []struct{ sentAt, arrivesAt, loggedAt int }{{99, 100, 100}, {99, 101, 100}, {110, 111, 111}, {110, 112, 111}, {99, 113, 111}} {
		lock := partition.LockStep(headKey, partition.Holder{ID: 7}, ballot(step.sentAt), nil, nil)
		p := must(newRound(head, true).Propose([]record.Version{ballot(step.arrivesAt)}, []caspaxos.Change{lock}))
		if p.Head.Kind != 0 {
			head = p.Head
		}
		rows := must(partition.LogRows(0, head))
		if o := p.Outcomes[0]; o.Verdict != caspaxos.Locked || o.Version != ballot(100) || len(rows) != 1 || rows[0].Lock != ballot(step.loggedAt).Time {
			t.Errorf("step %d has the outcome %+v, and the log has %+v", i, o, rows)
		}
	}
}

// Another proposer has applied a commit, and rolls its log forward. A chained round on the old head gets a copy of that step, and reads the
// new lock of the large program.
func TestAssertedChainedRoundOnALaterRowIsRefused(t *testing.T) {
	headKey := partition.HeadKey(nil)
	lock := partition.LockStep(headKey, partition.Holder{ID: 7}, ballot(99), nil, nil)
	head := must(newRound(record.Record{}, true).Propose([]record.Version{ballot(100)}, []caspaxos.Change{lock})).Head

	overtaking := ballot(103)
	r := newRound(head, true)
	r.Found.Base = head.Version.Time
	r.Speculate = func([]byte) (record.Record, hlc.Timestamp, error) {
		return record.Record{Version: overtaking, Kind: record.Value, Ledger: &record.Ledger{Written: overtaking}}, 0, nil
	}
	effect := partition.Effect{Version: ballot(101), Log: partition.Log{ID: 1, Segments: 2}}
	commit := partition.CommitStep(7, effect.Version, partition.Part{Head: headKey, Lock: head.Version, Effects: []partition.Effect{effect}})
	p := must(r.Propose([]record.Version{ballot(104)}, []caspaxos.Change{commit}))
	if p.Outcomes[0].Verdict != caspaxos.Applied || caspaxos.Accepts(p.Head, overtaking) {
		t.Errorf("the verdict is %d, and a replica of the other proposer accepts the head: %t", p.Outcomes[0].Verdict, caspaxos.Accepts(p.Head, overtaking))
	}
}
