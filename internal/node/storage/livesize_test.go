package storage

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

func measured(t *testing.T, s *Store, nowMillis int64) LiveSize {
	t.Helper()
	noError(t, s.Sizes.Measure(t.Context(), Place{1, 7}, nowMillis, func([]byte, *record.Record) error { return nil }))
	return s.Sizes.Of(Place{1, 7})
}

// The count stays exact while the place is measured, and while writes come twice, late, or for one key in one commit.
func TestLiveSizeFollowsWrites(t *testing.T) {
	s := open(t, vfs.NewMem())
	defer closeStore(t, s)
	put(t, s, write("before", value(1, "the limit was set")))
	s.Sizes.Track(map[uint32]partition.Rule{1: {}})
	var writers sync.WaitGroup
	for w := range uint64(4) {
		writers.Go(func() {
			rng := rand.New(rand.NewPCG(w, w))
			for i := range uint64(200) {
				var writes []Write
				for range 4 {
					version := 1 + i + rng.Uint64N(20)
					rec := value(version, strings.Repeat("v", int(version*7%100)))
					if version%3 == 0 {
						rec = tombstone(version)
					}
					writes = append(writes, write(fmt.Sprint(rng.IntN(10)), rec))
				}
				put(t, s, writes...)
			}
		})
	}
	for range 10 {
		measured(t, s, 0)
	}
	writers.Wait()
	if counted, want := s.Sizes.Of(Place{1, 7}), measured(t, s, 0); counted != want || want.Bytes < 23 {
		t.Errorf("counted %+v, measured %+v", counted, want)
	}
}

func TestLiveSizeAndExpiry(t *testing.T) {
	s := open(t, vfs.NewMem())
	defer closeStore(t, s)
	s.Sizes.Track(map[uint32]partition.Rule{1: {}})
	expiring := record.Record{Version: record.Version{Time: 1, Incarnation: 1}, Kind: record.Value, Payload: []byte("1234"), ExpiresAt: 500}
	put(t, s, write("a", record.Encode(expiring)), write("b", value(1, "12")))
	if got := measured(t, s, 499); got != (LiveSize{8, true, 500}) {
		t.Errorf("before the expiry: %+v", got)
	}
	measured(t, s, 500)
	if put(t, s, write("a", tombstone(2))); s.Sizes.Of(Place{1, 7}).Bytes != 3 {
		t.Errorf("after an expired value was deleted: %+v", s.Sizes.Of(Place{1, 7}))
	}
	if s.Sizes.Track(nil); s.Sizes.Of(Place{1, 7}).Measured {
		t.Error("a count stays that no write keeps up")
	}
}

// A limit is lifted while a pass is under way. Without its rule, the head of a partition would look like a user's record.
func TestAPlaceThatIsNoLongerTrackedIsNotMeasured(t *testing.T) {
	s := open(t, vfs.NewMem())
	defer closeStore(t, s)
	s.Sizes.Track(map[uint32]partition.Rule{1: partition.None})
	put(t, s, write(string(partition.HeadKey(nil)), value(1, "rows")))
	s.Sizes.Track(nil)
	noError(t, s.Sizes.Measure(t.Context(), Place{1, 7}, 0, func(key []byte, _ *record.Record) error { return fmt.Errorf("%q is visited", key) }))
	if size := s.Sizes.Of(Place{1, 7}); size.Measured {
		t.Errorf("the place has the count %+v, which no write would update", size)
	}
}
