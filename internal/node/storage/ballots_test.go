package storage

import (
	"errors"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

func ballot(time uint64) record.Version {
	return record.Version{Time: hlc.Timestamp(time), Incarnation: 1}
}

// accepted is a record of a conditional namespace.
func accepted(time uint64) []byte {
	return record.Encode(record.Record{Version: ballot(time), Kind: record.Value, Payload: []byte("x"), Ledger: &record.Ledger{Written: ballot(time)}})
}

// accepts reports whether the store accepts a record of a key in a conditional namespace.
func accepts(t *testing.T, s *Store, key string, time uint64, repair bool) bool {
	t.Helper()
	w := write(key, accepted(time))
	w.Repair = repair
	c, err := s.Apply([]Write{w}, nil)
	if err == nil {
		err = c.Wait()
	}
	if err != nil {
		t.Fatal(err)
	}
	return len(c.Refused()) == 0
}

func TestPromises(t *testing.T) {
	fs := vfs.NewMem()
	s := open(t, fs)
	if err := s.ReserveClock(1000); err != nil {
		t.Fatal(err)
	}
	place := Place{Namespace: 1, Vnode: 7}
	if err := s.Prepare(place, []byte("a"), ballot(50)); err != nil {
		t.Fatal(err)
	}
	var promised *BallotError
	if err := s.Prepare(place, []byte("a"), ballot(50)); !errors.As(err, &promised) || promised.Ballot != ballot(50) {
		t.Errorf("a second promise for one ballot: %v", err)
	}
	for _, tc := range []struct {
		time   uint64
		repair bool
		want   bool
	}{
		{49, false, false}, // below the promise
		{48, true, true},   // a majority has accepted it
		{50, false, true},
		{40, false, false}, // below what was accepted
		{60, false, true},  // without a promise of its own
		{55, false, false},
	} {
		if got := accepts(t, s, "a", tc.time, tc.repair); got != tc.want {
			t.Errorf("ballot %d, repair %t: accepted is %t, want %t", tc.time, tc.repair, got, tc.want)
		}
	}
	closeStore(t, s)

	s = open(t, fs)
	defer closeStore(t, s)
	if accepts(t, s, "a", 999, false) {
		t.Error("after a restart, a ballot is accepted that may have been below a promise")
	}
	if !accepts(t, s, "a", 1001, false) {
		t.Error("after a restart, new ballots are refused")
	}
}
