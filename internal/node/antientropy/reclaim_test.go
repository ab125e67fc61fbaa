package antientropy

import (
	"context"
	"crypto/rand"
	"fmt"
	"io/fs"
	"log/slog"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// tableBytes returns the size of a directory's tables. Logs and the ballast take what
// the memtables' size says, however much is stored.
func tableBytes(t *testing.T, dir string) (sum int64) {
	t.Helper()
	err := filepath.WalkDir(dir, func(_ string, d fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(d.Name()) != ".sst" {
			return err
		}
		info, err := d.Info()
		if err == nil {
			sum += info.Size()
		}
		return nil // compactions remove files meanwhile
	})
	if err != nil {
		t.Fatal(err)
	}
	return sum
}

// What is removed leaves a real disk as well: of a store from which nine tenths were
// deleted, or have expired, at most a fifth is left.
func TestRemovedRecordsFreeTheDisk(t *testing.T) {
	slow.Test(t) // writes 192 MiB
	t.Run("many", func(t *testing.T) { freeTheDisk(t, removal{vnodes: 4, records: 16_000, size: 4 << 10}) })
	t.Run("few large ones", func(t *testing.T) { freeTheDisk(t, removal{vnodes: 4, records: 400, size: 160 << 10}) })
	t.Run("removed before a restart", func(t *testing.T) {
		freeTheDisk(t, removal{vnodes: 4, records: 400, size: 160 << 10, restarted: true})
	})
	t.Run("a little in each of many vnodes", func(t *testing.T) {
		freeTheDisk(t, removal{vnodes: 256, records: 16_000, size: 3 << 10, compacted: true})
	})
}

// removal is what freeTheDisk stores. With restarted, the node ends between the removal and the compaction. With compacted,
// Pebble has freed a part by itself before.
type removal struct {
	vnodes, records, size int
	restarted, compacted  bool
}

// freeTheDisk stores records of a size and removes nine tenths.
func freeTheDisk(t *testing.T, r removal) {
	records, size := r.records, r.size
	together := (1 << 20) / size
	dir := t.TempDir()
	logger := slog.New(slog.DiscardHandler)
	s, err := storage.Open(storage.Config{FS: vfs.Default, Dir: dir, MemTableBytes: 4 << 20, CacheBytes: 8 << 20, Logger: logger, Fatal: func(err error) { panic(err) }})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	write := func(first, step int, rec record.Record) {
		t.Helper()
		for i := first; i < records; i += together * step {
			var lot []storage.Write
			for k := i; k < min(records, i+together*step); k += step {
				if rec.Kind == record.Value {
					rec.Payload = make([]byte, size)
					rand.Read(rec.Payload) // nothing to compress
				}
				lot = append(lot, storage.Write{Namespace: 1, Vnode: uint32(k % r.vnodes), Key: fmt.Appendf(nil, "%06d", k), Record: record.Encode(rec)})
			}
			c, err := s.Apply(lot, nil)
			if err == nil {
				err = c.Wait()
			}
			if err != nil {
				t.Fatal(err)
			}
		}
	}
	value := record.Record{Version: record.Version{Time: hlc.At(10), Incarnation: 1}, Kind: record.Value}
	write(0, 1, value)
	full := tableBytes(t, dir)
	// Of ten records eight are deleted and one expires.
	for i := range 8 {
		if r.compacted && i == 5 {
			for v := range uint32(r.vnodes) {
				if err := s.Compact(t.Context(), storage.Place{Namespace: 1, Vnode: v}); err != nil {
					t.Fatal(err)
				}
			}
		}
		write(i, 10, record.Record{Version: record.Version{Time: hlc.At(20), Incarnation: 1}, Kind: record.Tombstone})
	}
	value.Version.Time, value.ExpiresAt = hlc.At(20), 25
	write(8, 10, value)

	top := collectRing(t, 1, stableSlots(1)...)
	top.Ring = slices.Repeat(top.Ring[:1], r.vnodes)
	c := NewCollector(CollectorConfig{Self: 1, Store: s, Fence: replica.NewFence(top), Logger: logger, Metrics: prometheus.NewRegistry(), RemovalsPerSecond: 1 << 20})
	began := time.Now()
	for v := range uint32(r.vnodes) {
		if err := s.GC.Promise(storage.Place{Namespace: 1, Vnode: v}, hlc.At(30)); err != nil {
			t.Fatal(err)
		}
		if err := s.GC.Certify(storage.Place{Namespace: 1, Vnode: v}, hlc.At(30), []uint64{1}); err != nil {
			t.Fatal(err)
		}
		if r.restarted {
			if _, err := s.RemoveDead(context.Background(), storage.Place{Namespace: 1, Vnode: v}, func(int) error { return nil }); err != nil {
				t.Fatal(err)
			}
		}
		done, err := c.remove(context.Background(), storage.Place{Namespace: 1, Vnode: v})
		if err != nil || !done {
			t.Fatal(done, err)
		}
	}
	if err := c.compactSmall(t.Context()); err != nil {
		t.Fatal(err)
	}
	took := time.Since(began)
	if removed := s.Removals().Removed; removed != uint64(records*9/10) {
		t.Errorf("%d records were removed", removed)
	}
	var left int64
	for range 100 { // files that nobody needs are deleted in the background
		if left = tableBytes(t, dir); left <= full/5 {
			break
		}
		time.Sleep(50 * time.Millisecond)
	}
	t.Logf("%d MiB became %d MiB in %s", full>>20, left>>20, took.Round(time.Millisecond))
	if left > full/5 {
		t.Errorf("%d of %d bytes are left on disk", left, full)
	}
}

// Hints that have reached a table leave the disk after their delivery, although nothing more is written.
func TestDeliveredHintsFreeTheDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir, logger := t.TempDir(), slog.New(slog.DiscardHandler)
		check := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		cfg := storage.Config{FS: vfs.Default, Dir: dir, MemTableBytes: 16 << 20, CacheBytes: 8 << 20, Logger: logger, Fatal: func(err error) { panic(err) }}
		s, err := storage.Open(cfg)
		check(err)
		hints := make([]storage.Hint, 1000)
		for i := range hints {
			rec := record.Record{Version: record.Version{Time: hlc.At(10), Incarnation: 1}, Kind: record.Value, Payload: make([]byte, 3<<10)}
			rand.Read(rec.Payload)
			hints[i] = storage.Hint{Target: 2, Seq: s.Hints.NextSeq(), Write: storage.Write{Namespace: 1, Key: fmt.Append(nil, i), Record: record.Encode(rec)}}
		}
		commit, err := s.Apply(nil, hints)
		check(err)
		check(commit.Wait())
		check(s.Close())
		s, err = storage.Open(cfg) // writes a table
		check(err)
		defer s.Close()

		fence := replica.NewFence(collectRing(t, 1, stableSlots(1)...))
		c := NewCollector(CollectorConfig{Self: 1, Store: s, Fence: fence, Logger: logger, Metrics: prometheus.NewRegistry(), Paused: func() bool { return true }})
		collect := func() int64 {
			ctx, cancel := context.WithTimeout(t.Context(), 2*collectInterval)
			defer cancel()
			check(c.Run(ctx))
			return tableBytes(t, dir)
		}
		full := collect()
		check(s.Hints.Delete(hints))
		if left := collect(); full < 3_000_000 || left > full/100 {
			t.Errorf("%d of %d bytes are left on disk", left, full)
		}
	})
}
