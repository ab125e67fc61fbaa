package storage

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// Reads fill the caches from which writes learn what they replace. Versions arrive out of order, also around those of range tombstones.
func TestTheCensusFollowsTheStore(t *testing.T) {
	s := open(t, vfs.NewMem())
	defer closeStore(t, s)
	const keys, nowMillis = 12, 1000
	place, all := Place{Namespace: 1, Vnode: 7}, partition.KeyRange{End: []byte("z")}
	s.Census.Track([]Place{place})
	rng := rand.New(rand.NewPCG(5, 6))
	keyOf := func(i int) string { return fmt.Sprint("key", i) }
	for step := range 3000 {
		rec := record.Record{Kind: record.Value, Version: record.Version{Time: hlc.Timestamp(step + 1 + rng.IntN(20)), Incarnation: uint64(step + 1)}}
		switch rng.IntN(6) {
		case 0:
			rec.Kind = record.Tombstone
		case 1:
			rec.ExpiresAt = int64(1+rng.IntN(2)*2) * nowMillis / 2
		}
		w := write(keyOf(rng.IntN(keys)), record.Encode(rec))
		w.NoBallot, w.Bulk = true, rng.IntN(2) == 0
		switch rng.IntN(40) {
		case 0:
			noError(t, s.Wipe([]Place{place}))
		case 1:
			noError(t, s.ApplyRangeTombstones(place, s.RangeTombstones(place).With([]partition.KeyRange{all}, hlc.Timestamp(step+1)).Encode()))
		case 2:
			file, err := s.NewIngest(place)
			noError(t, err)
			noError(t, errors.Join(file.Add(w.Key, w.Record), file.Finish(t.Context())))
		default:
			put(t, s, w)
		}
		for hasRead := true; hasRead; {
			var err error
			hasRead, err = s.Census.Step(place, [][]byte{all.Start, all.End}, nowMillis)
			noError(t, err)
		}

		var counted, live int64
		tallies, _, known := s.Census.Tallies(place, nowMillis, nil)
		for _, tally := range tallies {
			counted += tally.Keys
		}
		for i := range keys {
			encoded, _ := s.Get(place.Namespace, place.Vnode, []byte(keyOf(i)))
			if rec, err := record.Decode(encoded); err == nil && rec.IsLive(nowMillis) {
				live++
			}
		}
		if !known || counted != live {
			t.Fatalf("step %d: the census has %d keys (known: %t), and reads find %d", step, counted, known, live)
		}
	}
}
