package partition_test

import (
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// The proposer has died before any replica stored the range tombstones (rule 3 of CLEARING.md).
func TestRangeTombstonesCountWhileOnlyTheHeadHasThem(t *testing.T) {
	stored := record.Record{Version: ballot(1), Kind: record.Value, Ledger: &record.Ledger{Written: ballot(1)}}
	tombstones := partition.RangeTombstones{}.With([]partition.KeyRange{{End: []byte("z")}}, ballot(2).Time)
	clearing := caspaxos.Change{Verb: caspaxos.Run, Transaction: record.Transaction{ID: 1, Since: 1}, Program: func(tx *caspaxos.Tx) (caspaxos.Verdict, []byte) {
		tx.Apply(&caspaxos.Change{Key: partition.TombstonesKey(partition.HeadKey(nil)), Verb: caspaxos.Put, Value: tombstones.Encode(), MaxValue: 1 << 20})
		return caspaxos.Applied, nil
	}}
	cleared := must(newRound(record.Record{}, true).Propose([]record.Version{ballot(2)}, []caspaxos.Change{clearing}))

	page := partition.Page{Rows: partition.Rows{{Key: []byte("x"), Record: record.Encode(stored)}}}
	query := &partition.Query{Keys: [][]byte{[]byte("x")}}
	if found := query.Overlay(page, cleared.Rows).Rows; len(found) != 0 {
		t.Errorf("a read finds %d rows", len(found))
	}

	next := newRound(cleared.Head, true)
	next.Stored = func([]byte) (record.Record, hlc.Timestamp, error) { return stored, 0, nil }
	next.Speculate = next.Stored
	check := caspaxos.Change{Key: []byte("x"), Verb: caspaxos.Check}
	if found := must(next.Propose([]record.Version{ballot(3)}, []caspaxos.Change{check})).Outcomes[0].Present; found.Kind == record.Value {
		t.Errorf("a round finds %v", found)
	}
}
