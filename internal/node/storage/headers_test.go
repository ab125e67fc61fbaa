package storage

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

func TestHeadersOfMoreRecordsThanFit(t *testing.T) {
	s := open(t, vfs.NewMem())
	defer closeStore(t, s)
	const keys = 10_000
	var writes []Write
	for i := range keys {
		w := write(fmt.Sprint(i), value(uint64(i+1), strings.Repeat("v", 300)))
		w.Bulk = i%2 == 0
		writes = append(writes, w)
	}
	put(t, s, writes...)
	noError(t, s.Wipe([]Place{{1, 8}})) // as after a move of another vnode
	for _, w := range writes {
		b, err := s.Header(1, 7, w.Key)
		noError(t, err)
		if rec, err := record.Decode(b); err != nil || rec.Version != w.Decoded.Version {
			t.Fatalf("header of %s: %v, %v", w.Key, rec.Version, err)
		}
	}
	if _, stored := s.Reads(); stored > keys/20 || s.RecordCacheBytes() > s.cfg.RecordCacheBytes {
		t.Errorf("%d of %d headers were read from Pebble, with a cache of %d bytes", stored, keys, s.RecordCacheBytes())
	}
}

// The invariant of headerCache, after each way in which a record can change.
func TestCachedHeadersFollowTheStore(t *testing.T) {
	s := open(t, vfs.NewMem())
	defer closeStore(t, s)
	rng := rand.New(rand.NewPCG(3, 4))
	for step := range 3000 {
		rec := record.Record{Kind: record.Value, Version: record.Version{Time: hlc.Timestamp(step + 1 + rng.IntN(50)), Incarnation: 1 + rng.Uint64N(3)}}
		switch rng.IntN(6) {
		case 0:
			rec.Kind = record.Tombstone
		case 1:
			rec.ExpiresAt = 5
		}
		w := write(fmt.Sprint(rng.IntN(10)), record.Encode(rec))
		switch w.Bulk = rng.IntN(2) == 0; rng.IntN(50) {
		case 0:
			noError(t, s.Wipe([]Place{w.Place()}))
		case 1:
			noError(t, s.DropNamespace(w.Namespace))
		case 2:
			file, err := s.NewIngest(w.Place())
			noError(t, err)
			noError(t, errors.Join(file.Add(w.Key, w.Record), file.Finish(t.Context())))
		default:
			put(t, s, w)
		}
		want, wantErr := s.Peek(1, 7, w.Key) // which uses no cache
		b, err := s.Header(1, 7, w.Key)
		if got, _ := record.Decode(b); err != wantErr || record.CompareHeaders(got, want) != 0 {
			t.Fatalf("step %d: the header is %+v, %v, want %+v, %v", step, got, err, want, wantErr)
		}
	}
}
