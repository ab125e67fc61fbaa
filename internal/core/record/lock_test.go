package record_test

import (
	"errors"
	"reflect"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/record"
)

var (
	aTransaction = record.Transaction{ID: 1, Contents: 2, Since: 3}
	aLock        = &record.Lock{
		Transaction: aTransaction, Age: 4, Version: record.Version{Time: 5, Incarnation: 6}, Number: -7,
		Primary: []byte("f"), Kind: record.Value, ExpiresAt: 8, Payload: []byte("new"),
	}
	aMark = record.CommitRecord{Transaction: aTransaction, Version: record.Version{Time: 5, Incarnation: 6}, Secondaries: [][]byte{[]byte("a"), []byte("bc")}}
)

func TestLocksAndMarksAreDecoded(t *testing.T) {
	rec, err := record.Decode(record.Encode(record.Record{Kind: record.Tombstone}.WithCommitRecords([]record.CommitRecord{aMark, aMark}).WithLock(aLock)))
	if err != nil || !reflect.DeepEqual(rec.Lock(), aLock) || !reflect.DeepEqual(rec.CommitRecords(), []record.CommitRecord{aMark, aMark}) {
		t.Fatalf("%+v and %+v, %v", rec.Lock(), rec.CommitRecords(), err)
	}
	if rest := rec.WithLock(nil).WithCommitRecords(nil).Fields; rest != nil {
		t.Errorf("without them, the fields are %x", rest)
	}
	for number, content := range rec.Fields.All() {
		for n := range min(len(content)-len(aLock.Payload), 40) {
			cut := record.Record{Kind: record.Tombstone, Fields: record.Fields(nil).With(number, content[:n])}
			if _, err := record.Decode(record.Encode(cut)); !errors.Is(err, record.ErrCorrupt) {
				t.Errorf("%d bytes of field %d: %v", n, number, err)
			}
		}
	}
}

func TestLockedRecordsLast(t *testing.T) {
	expiring, marks := record.Record{Kind: record.Value, ExpiresAt: 10}, []record.CommitRecord{aMark}
	for _, rec := range []record.Record{expiring, {Kind: record.Tombstone}} {
		for _, needed := range []record.Record{rec.WithLock(aLock), rec.WithCommitRecords(marks)} {
			if _, dies := needed.DeadAt(); dies || !needed.NeedsCleanup() {
				t.Errorf("%+v can be removed", needed)
			}
		}
	}
	if !expiring.WithLock(aLock).IsLive(20) || expiring.WithCommitRecords(marks).IsLive(20) {
		t.Error("a value must outlast its expiry if it is locked, and only then")
	}
	if (record.Record{Kind: record.Value}).WithCommitRecords(marks).NeedsCleanup() {
		t.Error("a mark of a value that lasts needs nobody")
	}
}
