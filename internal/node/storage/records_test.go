package storage

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// What was read is cached, and what changes a record changes what is cached, or drops it.
func TestCachedRecords(t *testing.T) {
	old := value(5, "five")
	for _, tc := range []struct {
		name         string
		change       func(t *testing.T, s *Store)
		want, cached []byte // nil: not found, not cached
	}{
		{"nothing", func(*testing.T, *Store) {}, old, old},
		{"a newer record", func(t *testing.T, s *Store) { put(t, s, write("k", value(6, "six"))) }, value(6, "six"), value(6, "six")},
		{"an older one", func(t *testing.T, s *Store) { put(t, s, write("k", value(4, "four"))) }, old, old},
		{"the same version with greater bytes", func(t *testing.T, s *Store) { put(t, s, write("k", value(5, "six"))) }, value(5, "six"), nil},
		{"a tombstone", func(t *testing.T, s *Store) { put(t, s, write("k", tombstone(6))) }, tombstone(6), nil},
		{"a record that expires", func(t *testing.T, s *Store) { put(t, s, write("k", expiring(6, 1))) }, expiring(6, 1), nil},
		{"two in one batch", func(t *testing.T, s *Store) {
			put(t, s, write("k", value(7, "seven")), write("k", value(6, "six")))
		}, value(7, "seven"), value(7, "seven")},
		{"a file", func(t *testing.T, s *Store) { ingest(t, s, write("k", value(6, "six"))) }, value(6, "six"), nil},
		{"a wipe", func(t *testing.T, s *Store) {
			if err := s.WipeVnodes([]uint32{1}, []uint32{7}, "note", []byte("done")); err != nil {
				t.Fatal(err)
			}
		}, nil, nil},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s := open(t, vfs.NewMem())
			defer closeStore(t, s)
			put(t, s, write("k", old))
			if got := s.Cached(1, 7, []byte("k")); !bytes.Equal(got, old) {
				t.Fatalf("after a write %x is cached", got)
			}
			k := appendRecordKey(nil, 1, 7, []byte("k"))
			s.latches.of(k).drop(k) // as others drive it out
			wantRecord(t, s, "k", old)
			if got := s.Cached(1, 7, []byte("k")); !bytes.Equal(got, old) {
				t.Fatalf("after a read %x is cached", got)
			}
			tc.change(t, s)
			if got := s.Cached(1, 7, []byte("k")); !bytes.Equal(got, tc.cached) {
				t.Errorf("%x is cached, want %x", got, tc.cached)
			}
			got, err := s.Get(1, 7, []byte("k"))
			if tc.want == nil && !errors.Is(err, ErrNotFound) || tc.want != nil && (err != nil || !bytes.Equal(got, tc.want)) {
				t.Errorf("read %x, %v, want %x", got, err, tc.want)
			}
		})
	}
}

// A record is cached while its key is written, and is not handed out without waiting before
// it is on disk.
func TestCachedRecordsThatAreNotOnDisk(t *testing.T) {
	s := open(t, vfs.NewMem())
	defer closeStore(t, s)
	put(t, s, write("k", value(5, "five")))
	wantRecord(t, s, "k", value(5, "five"))
	c, err := s.Apply([]Write{write("k", value(6, "six"))}, nil)
	if err != nil {
		t.Fatal(err)
	}
	if got := s.Cached(1, 7, []byte("k")); got != nil {
		t.Errorf("%x is handed out before it is on disk", got)
	}
	if err := c.Wait(); err != nil {
		t.Fatal(err)
	}
	if got := s.Cached(1, 7, []byte("k")); !bytes.Equal(got, value(6, "six")) {
		t.Errorf("%x is cached", got)
	}
}

// The end of a commit does not hide a later one of the same key.
func TestReadsWaitForTheNewestCommit(t *testing.T) {
	s := open(t, vfs.NewMem())
	defer closeStore(t, s)
	var commits []*Commit
	for v := range uint64(2) {
		c, err := s.Apply([]Write{write("k", value(5+v, "v"))}, nil)
		if err != nil {
			t.Fatal(err)
		}
		commits = append(commits, c)
	}
	for i, c := range commits {
		if got := s.Cached(1, 7, []byte("k")); got != nil {
			t.Errorf("%x is handed out after %d of 2 commits", got, i)
		}
		if err := c.Wait(); err != nil {
			t.Fatal(err)
		}
	}
	if got := s.Cached(1, 7, []byte("k")); !bytes.Equal(got, value(6, "v")) {
		t.Errorf("%x is cached", got)
	}
}

// A read that was under way while a vnode was wiped tells of what was.
func TestReadsAcrossAWipeAreNotCached(t *testing.T) {
	s := open(t, vfs.NewMem())
	defer closeStore(t, s)
	put(t, s, write("k", value(5, "five")))
	k := appendRecordKey(nil, 1, 7, []byte("k"))
	st := s.latches.of(k)
	off := s.latches.suspend(rangeOf(Place{1, 7}))
	before := st.seq.Load()
	rec, err := s.get(k)
	if err != nil {
		t.Fatal(err)
	}
	off.resume()
	s.cacheRead(st, newStoreKey(k), rec, before, false, true)
	if got := s.Cached(1, 7, []byte("k")); got != nil {
		t.Errorf("%x is cached", got)
	}
}

// The caches keep to their bounds, whatever is read and written, and no key is in both.
func TestCachesAreBounded(t *testing.T) {
	const limit, maxVersions = 4096, 16
	st := &newLatches(maxVersions*stripes, limit*stripes).stripes[0]
	rng := rand.New(rand.NewPCG(1, 1))
	for i := range 5000 {
		key := fmt.Append(nil, rng.IntN(200))
		rec := record.Record{Version: record.Version{Time: hlc.Timestamp(i + 1)}, Kind: record.Value, Payload: make([]byte, rng.IntN(600))}
		switch rng.IntN(5) {
		case 0:
			st.drop(key)
		case 1:
			st.cacheVersion(key, entry{version: rec.Version, exact: true})
		case 2:
			st.cacheRead(key, rec, record.Encode(rec), true)
		default:
			st.cacheWrite(key, rec, record.Encode(rec))
			if e := st.known(key); !e.exact || e.version != rec.Version {
				t.Fatalf("after a write of version %s, %+v is known", rec.Version, e)
			}
		}
		var held int64
		for _, k := range st.mu.records.keys() {
			held += cachedSize(k, st.mu.records.get([]byte(k)).encoded)
			if st.mu.versions.get([]byte(k)) != nil {
				t.Fatalf("key %s is in both caches", k)
			}
		}
		if held != st.mu.records.bytes || held > limit {
			t.Fatalf("after %d steps the cache holds %d bytes, counts %d, and may have %d", i, held, st.mu.records.bytes, limit)
		}
		if n := len(st.mu.versions.keys()); n > maxVersions {
			t.Fatalf("%d versions are cached", n)
		}
	}
	if len(st.mu.records.keys()) == 0 || len(st.mu.versions.keys()) == 0 {
		t.Error("a cache is empty")
	}
}

// Reads fill the space by which the cache is extended, writes only with headers, and the cache gives it back.
func TestExtendedCache(t *testing.T) {
	s := open(t, vfs.NewMem())
	defer closeStore(t, s)
	const limit, records = 2048 * stripes, 8000
	s.latches.eachCache(func(c *recordCache) { c.limit = limit / stripes })
	s.ExtendRecordCache(16 * limit)
	var writes []Write
	for i := range records {
		writes = append(writes, write(fmt.Sprint(i), value(uint64(i+1), "v")))
	}
	put(t, s, writes...)
	headers := int64(0)
	s.latches.eachCache(func(c *recordCache) { headers += c.headers.bytes() })
	if got := s.RecordCacheBytes() - headers; got > limit || headers > 64*records {
		t.Errorf("writes have put %d bytes of records and %d of headers into the cache, want at most %d and %d", got, headers, limit, 64*records)
	}
	for _, w := range writes {
		wantRecord(t, s, string(w.Key), w.Record)
	}
	if i := slices.IndexFunc(writes, func(w Write) bool { return s.Cached(1, 7, w.Key) == nil }); i >= 0 {
		t.Errorf("record %d was read, and is not cached", i)
	}
	s.ExtendRecordCache(0)
	if got := s.RecordCacheBytes(); got > limit || got < limit/2 {
		t.Errorf("the cache has kept %d bytes, want about %d", got, limit)
	}
}

// A bulk write leaves only its header in the caches, and yet the greatest record stays, whatever is known of its key.
func TestBulkWrites(t *testing.T) {
	s := open(t, vfs.NewMem())
	defer closeStore(t, s)
	rng := rand.New(rand.NewPCG(1, 1))
	for i := range 200 {
		key, greatest := fmt.Sprint(i), uint64(0)
		k := appendRecordKey(nil, 1, 7, []byte(key))
		for range 6 {
			st, v := s.latches.of(k), uint64(i*20)+1+rng.Uint64N(20)
			if rng.IntN(2) == 0 {
				st.drop(k)
			}
			w, known := write(key, value(v, "v")), st.isCached(k)
			w.Bulk, greatest = rng.IntN(3) > 0, max(greatest, v)
			if put(t, s, w); w.Bulk && !known && st.isCached(k) {
				t.Fatalf("a bulk write has added key %s to a cache", key)
			}
			wantRecord(t, s, key, value(greatest, "v"))
		}
	}
}

// A key that was used since the hand last passed stays, and one that was not goes.
func TestClock(t *testing.T) {
	c := newClockCache[int]()
	for i := range 4 {
		c.add(fmt.Append(nil, i), i)
	}
	c.get([]byte("0"))
	c.get([]byte("2"))
	var evicted []int
	for i := 4; i < 10; i++ {
		c.get([]byte("0"))
		_, v := c.evict()
		evicted = append(evicted, v)
		c.add(fmt.Append(nil, i), i)
	}
	if slices.Contains(evicted, 0) || evicted[0] != 1 || len(c.keys()) != 4 {
		t.Errorf("evicted %v, left %v", evicted, c.keys())
	}
}

func TestAFullCacheAdmitsARecordAtItsSecondRead(t *testing.T) {
	s := open(t, vfs.NewMem())
	defer closeStore(t, s)
	rec := value(1, string(make([]byte, 300)))
	var keys []string // of one stripe, and more than fit
	for i := 0; len(keys) < 20; i++ {
		if k := fmt.Sprintf("%06d", i); stripeOf(appendRecordKey(nil, 1, 7, []byte(k))) == 0 {
			keys = append(keys, k)
			put(t, s, write(k, rec))
		}
	}
	for read, want := range []bool{false, true} {
		wantRecord(t, s, keys[19], rec)
		if cached := s.Cached(1, 7, []byte(keys[19])) != nil; cached != want {
			t.Errorf("after read %d: cached is %t, want %t", read+1, cached, want)
		}
	}
}

func TestBesideOthersWritesAreCachedOnlyWhileTheirNamespaceIsRead(t *testing.T) {
	s := open(t, vfs.NewMem())
	defer closeStore(t, s)
	now := uint64(0)
	firstHand := func(namespace uint32, key string) Write {
		now++
		return Write{Namespace: namespace, Vnode: 7, Key: []byte(key), Record: value(now, "x"), FirstHand: true}
	}
	cachesWrites := func(namespace uint32) bool { // and reads
		w := firstHand(namespace, fmt.Sprint("new", now))
		put(t, s, w)
		return s.Cached(namespace, 7, w.Key) != nil
	}
	var unread []Write
	for range maxUnreadWrites {
		unread = append(unread, firstHand(1, "log"))
	}
	if put(t, s, unread...); !cachesWrites(1) {
		t.Error("the writes of a namespace that is alone are not cached")
	}
	s.Disk.pacer.shared.Store(true)
	for i := range unread {
		unread[i] = firstHand(1, "log")
	}
	put(t, s, unread...)
	if other, before, after := cachesWrites(2), cachesWrites(1), cachesWrites(1); !other || before || !after {
		t.Errorf("writes are cached: %t in another namespace, %t before a read, %t after it", other, before, after)
	}
}
