package partition_test

import (
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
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
