package localread

import (
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

func TestExpiriesGoByTheBallot(t *testing.T) {
	const ballotMillis = 1_000_000
	var v View
	v.Confirm(Confirmation{Ballot: hlc.At(ballotMillis), BeganAt: time.Hour})
	for _, c := range []struct {
		expiresAfterMillis int64
		isAnswered, isLive bool
	}{{-600, true, false}, {-400, false, false}, {1400, false, false}, {1600, true, true}} {
		rec := record.Record{Kind: record.Value, Version: record.Version{Time: 1}, ExpiresAt: ballotMillis + c.expiresAfterMillis}
		read, _ := v.Begin(mapCache{"k": record.Encode(rec)}, 0, &Session{}, time.Hour+500*time.Millisecond)
		got, ok := read.Get([]byte("k"))
		if ok != c.isAnswered || (got.Kind == record.Value) != c.isLive {
			t.Errorf("%+v: got %+v, %t", c, got, ok)
		}
	}
}

func TestAConfirmationCountsInItsEpoch(t *testing.T) {
	var v View
	v.Confirm(Confirmation{Epoch: 7})
	for epoch, want := range map[uint64]bool{7: true, 8: false} {
		if _, ok := v.Begin(mapCache{}, epoch, &Session{}, 0); ok != want {
			t.Errorf("a read in epoch %d begins: %t", epoch, ok)
		}
	}
}

func TestOneReadRenewsAConfirmation(t *testing.T) {
	var v View
	v.Confirm(Confirmation{})
	renewals := 0
	for now := time.Duration(0); now < lifetime; now += time.Millisecond {
		if v.NeedsRenewal(now) {
			renewals++
		}
	}
	if renewals != 1 {
		t.Errorf("%d renewals", renewals)
	}
}
