package partition_test

import (
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

func TestNotesStopGrowingInTheLargestHead(t *testing.T) {
	for size, want := range map[int]bool{1: true, caspaxos.MaxProposalBytes: false} {
		rec := record.Record{Version: ballot(0), Kind: record.Value, Ledger: &record.Ledger{Written: ballot(0)}}
		// The value in the note makes the head large, and the round does not copy it.
		note := changelog.Note{After: make([]hlc.Timestamp, 100), Writes: []changelog.Write{{Value: make([]byte, size)}}}
		found := rec.WithRows(partition.Rows{{Key: []byte("x"), Record: record.Encode(rec), Note: note.Encode()}}.Encode())
		next := must(newRound(found, false).Propose([]record.Version{ballot(1)}, nil)).Head
		if _, after := must(partition.LogRows(0, next))[0].Writes(); len(after) > len(note.After) != want {
			t.Errorf("after a head of %d bytes, the note has %d times", len(found.Payload), len(after))
		}
	}
}
