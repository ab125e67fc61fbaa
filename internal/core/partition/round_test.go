package partition_test

import (
	"errors"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// A head that has to be proposed again must still fit into a message.
func TestAHeadStopsGrowingWhileRoundsFail(t *testing.T) {
	var head record.Record
	var sizes []int
	for round := range 20 {
		put := caspaxos.Change{Key: []byte("x"), Verb: caspaxos.Put, Value: make([]byte, caspaxos.MaxRoundBytes/4), Transaction: record.Transaction{ID: uint64(round + 1), Since: 1}}
		head = must(newRound(head, round == 0).Propose([]record.Version{ballot(100 + round)}, []caspaxos.Change{put})).Head
		sizes = append(sizes, len(head.Payload))
	}
	if sizes[1] <= sizes[0] || sizes[19] != sizes[9] || sizes[19] > caspaxos.MaxRoundBytes*3/2 {
		t.Errorf("the heads have %v bytes", sizes)
	}
}

// A high max_value_bytes is no room for many small values.
func TestManySmallWritesTakeTheLock(t *testing.T) {
	for size, locker := range map[int]int{12 << 20: -1, 1 << 20: 0} {
		r := newRound(record.Record{}, true)
		r.Found.MayLock = true
		run := caspaxos.Change{Verb: caspaxos.Run, Transaction: record.Transaction{ID: 1, Since: 1}, Program: func(tx *caspaxos.Tx) (caspaxos.Verdict, []byte) {
			for i := range 12 << 20 / size {
				tx.Apply(&caspaxos.Change{Key: []byte{byte(i)}, Verb: caspaxos.Put, Value: make([]byte, size), MaxValue: 16 << 20})
			}
			return caspaxos.Applied, nil
		}}
		if p := must(r.Propose([]record.Version{ballot(100)}, []caspaxos.Change{run})); p.Locker != locker {
			t.Errorf("12 MiB in values of %d bytes: the locker is %d, want %d", size, p.Locker, locker)
		}
	}
}

// The replica of a proposer that was overtaken may have rows from after its ballot. Nothing is built on them. make sim-disks runs this
// with assertions.
func TestAssertedRoundOnALaterRow(t *testing.T) {
	r, errStale := newRound(record.Record{}, true), errors.New("stale")
	r.Speculate = func([]byte) (record.Record, hlc.Timestamp, error) {
		return record.Record{Version: ballot(101), Kind: record.Value, Ledger: &record.Ledger{Written: ballot(101)}}, 0, nil
	}
	r.Confirm = func() error { return errStale }
	put := caspaxos.Change{Key: []byte("x"), Verb: caspaxos.Put, Transaction: record.Transaction{ID: 1, Since: 1}}
	if p, err := r.Propose([]record.Version{ballot(100)}, []caspaxos.Change{put}); err != errStale || p.Head.Kind != 0 {
		t.Errorf("it proposes %v, %v", p.Head, err)
	}
}
