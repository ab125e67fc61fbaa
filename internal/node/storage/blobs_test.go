package storage

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/kvasirdb/kvasir/internal/test/harness/faultfs"
)

func noError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// openSeparating opens a store that keeps the records of rotValue in blob files.
func openSeparating(t *testing.T, disk vfs.FS) *Store {
	cfg := testConfig(t, disk)
	cfg.MinBlobBytes, cfg.RetryDelay, cfg.RecordCacheBytes = 32, time.Millisecond, 0
	s, err := Open(cfg)
	noError(t, err)
	return s
}

func compactRecords(t *testing.T, s *Store) {
	t.Helper()
	noError(t, s.db.Compact(t.Context(), []byte{kindRecord}, []byte{kindRecord + 1}, false))
}

// blobStore is rotStore with a blob file.
func blobStore(t *testing.T) *vfs.MemFS {
	disk := vfs.NewCrashableMem()
	s := openSeparating(t, disk)
	fillAgain(t, s)
	compactRecords(t, s)
	closeStore(t, s)
	return disk
}

// poll returns once Pebble's background work has brought about a state.
func poll(t *testing.T, what string, done func() bool) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); !done(); <-time.After(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting until %s", what)
		}
	}
}

func TestDamagedBlobFile(t *testing.T) {
	sound := blobStore(t)
	path, size := largestFile(t, sound, blobSuffix)
	damages := map[string]func(*testing.T, vfs.FS){
		"value":   func(t *testing.T, disk vfs.FS) { rot(t, disk, path, size/3) },
		"index":   func(t *testing.T, disk vfs.FS) { rot(t, disk, path, size-60) },
		"footer":  func(t *testing.T, disk vfs.FS) { rot(t, disk, path, size-20) },
		"missing": func(t *testing.T, disk vfs.FS) { noError(t, disk.Remove(path)) },
	}
	finders := map[string]func(*testing.T, *Store){
		"get": func(t *testing.T, s *Store) { readRight(t, s, "before the repair") },
		"scan": func(t *testing.T, s *Store) {
			if err := s.Scan(1, []uint32{0, 1, 2, 3, 4, 5, 6, 7}, nil, nil, func(uint32, []byte, []byte) bool { return true }); !errors.Is(err, ErrCorrupt) {
				t.Fatalf("error = %v, want ErrCorrupt", err)
			}
		},
		"scrub": func(t *testing.T, s *Store) {
			_, err := s.BitRot.Scrub(t.Context(), freely, anyKey)
			noError(t, err)
		},
	}
	for where, damage := range damages {
		for how, find := range finders {
			t.Run(where+" by "+how, func(t *testing.T) {
				disk := sound.CrashClone(vfs.CrashCloneCfg{})
				s := openSeparating(t, disk)
				defer closeStore(t, s)
				damage(t, disk)
				find(t, s)
				noError(t, s.BitRot.Repair(t.Context(), anyKey))
				refused := readRight(t, s, "in quarantine")
				if len(s.Quarantines.List()) == 0 || s.BitRot.Damage() != "" || where == "value" && refused > rotKeys/4 {
					t.Fatalf("%d reads are refused; quarantines: %v; damage: %q", refused, s.Quarantines.List(), s.BitRot.Damage())
				}
				fillAgain(t, s)
				found := s.BitRot.Corruptions()
				finders["scrub"](t, s)
				if refused := readRight(t, s, "at the end"); refused > 0 || s.BitRot.Corruptions() != found {
					t.Fatalf("%d reads are refused, and damage is found %d more times", refused, s.BitRot.Corruptions()-found)
				}
			})
		}
	}
}

func TestBlobFileMissingAtStartup(t *testing.T) {
	disk := blobStore(t)
	path, _ := largestFile(t, disk, blobSuffix)
	noError(t, disk.Remove(path))
	if s, err := Open(testConfig(t, disk)); !errors.Is(err, ErrCorrupt) {
		t.Errorf("error = %v, want ErrCorrupt", err)
		closeStore(t, s)
	}
}

// deleteHalf leaves garbage in every block of the blob file of blobStore.
func deleteHalf(t *testing.T, s *Store) {
	var writes []Write
	for i := range rotKeys {
		if v, k := rotKey(i); i/8%2 == 0 {
			writes = append(writes, Write{Namespace: 1, Vnode: v, Key: k, Record: tombstone(uint64(s.Reserved()) + uint64(i+1))})
		}
	}
	put(t, s, writes...)
	compactRecords(t, s)
}

func TestRewriteOfADamagedBlobFile(t *testing.T) {
	disk := blobStore(t)
	path, size := largestFile(t, disk, blobSuffix)
	rot(t, disk, path, size/3)
	s := openSeparating(t, disk)
	defer closeStore(t, s)
	deleteHalf(t, s)
	poll(t, "the damaged file is gone", func() bool {
		noError(t, s.BitRot.Repair(t.Context(), anyKey))
		_, err := disk.Stat(path)
		return err != nil
	})
	if len(s.Quarantines.List()) == 0 || s.BitRot.Damage() != "" {
		t.Fatalf("quarantines: %v; damage: %q", s.Quarantines.List(), s.BitRot.Damage())
	}
}

// A rewrite that fails halfway would leave its output behind, open and with a goroutine, at each attempt.
func TestRewriteBesideADamagedTable(t *testing.T) {
	disk := blobStore(t)
	s := openSeparating(t, disk)
	s.futileRewriteAt.Store(new(time.Now().Add(time.Hour)))
	deleteHalf(t, s)
	closeStore(t, s)
	path, _ := largestFile(t, disk, ".sst")
	r, err := sstable.NewMemReader(contentOf(t, disk, path), s.options.MakeReaderOptions())
	noError(t, err)
	layout, err := r.Layout()
	noError(t, errors.Join(err, r.Close()))
	rot(t, disk, path, int(layout.BlobReferenceIndex.Offset))

	s = openSeparating(t, disk)
	defer closeStore(t, s)
	noError(t, errors.Join(s.SetMeta("a flush", []byte("starts rewrites")), s.db.Flush()))
	poll(t, "several rewrites have failed", func() bool { return s.BitRot.Corruptions() > 3 })
	names, err := disk.List("data")
	if n := strings.Count(strings.Join(names, " "), blobSuffix); n != 1 || err != nil {
		t.Fatalf("%d blob files, want 1: %v", n, err)
	}
	before := s.Metrics().BlobFiles.ValueSize
	poll(t, "half of the values are gone", func() bool {
		noError(t, s.BitRot.Repair(t.Context(), anyKey))
		return s.Metrics().BlobFiles.ValueSize <= before/2
	})
	if len(s.Quarantines.List()) > 0 || s.BitRot.Damage() != "" {
		t.Errorf("no record was damaged, but quarantines: %v; damage: %q", s.Quarantines.List(), s.BitRot.Damage())
	}
}

func TestSpaceOfBlobFilesComesBack(t *testing.T) {
	s := openSeparating(t, blobStore(t))
	defer closeStore(t, s)
	before := s.Metrics()
	if blobs := before.BlobFiles.LiveSize; blobs == 0 || before.DiskSpaceUsage() < blobs+before.Table.Local.LiveSize {
		t.Fatalf("the store is said to take %d bytes, and its blob files take %d", before.DiskSpaceUsage(), blobs)
	}
	deleteHalf(t, s)
	poll(t, "half of the values are gone", func() bool { return s.Metrics().BlobFiles.ValueSize <= before.BlobFiles.ValueSize/2 })
	noError(t, s.DropNamespace(1))
	poll(t, "all values are gone", func() bool { return s.Metrics().BlobFiles.LiveCount == 0 })
}

func TestFailedBlobFilesAreDeleted(t *testing.T) {
	var failures atomic.Int64
	disk := vfs.NewMem()
	s := openSeparating(t, faultfs.Wrap(disk, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileWrite && strings.HasSuffix(op.Path, blobSuffix) && failures.Add(1) <= 6 {
			return syscall.ENOSPC
		}
		return nil
	})))
	defer closeStore(t, s)
	large := make([]byte, 2*outputBufferBytes)
	rand.NewChaCha8([32]byte{}).Read(large)
	put(t, s, write("key", value(1, string(large))))
	noError(t, s.db.Flush())
	names, err := disk.List("data")
	noError(t, err)
	if live := s.Metrics().BlobFiles.LiveCount; failures.Load() <= 6 || strings.Count(fmt.Sprint(names), blobSuffix) != int(live) {
		t.Errorf("%d blob files are in use, and the directory has %v", live, names)
	}
	wantRecord(t, s, "key", value(1, string(large)))
}

// An error of a sync would end the store, whereas a failed write is only repeated.
func TestPartialSyncsWriteNothing(t *testing.T) {
	s := newStore(testConfig(t, faultfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileWrite {
			return syscall.EIO
		}
		return nil
	}))))
	f, err := s.cfg.FS.Create("1.sst", flushes)
	noError(t, err)
	_, err = f.Write([]byte("buffered"))
	noError(t, err)
	if full, err := f.SyncTo(0); full || err != nil {
		t.Errorf("SyncTo returns %t, %v", full, err)
	}
	if err := f.Sync(); !errors.Is(err, syscall.EIO) {
		t.Errorf("Sync returns %v, want the error of the write", err)
	}
}

func TestFailureAtTheEndOfABlobFile(t *testing.T) {
	disk, ended := vfs.NewCrashableMem(), make(chan vfs.FS, 1)
	cfg := testConfig(t, faultfs.Wrap(disk, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileWrite && strings.HasSuffix(op.Path, blobSuffix) {
			return syscall.ENOSPC
		}
		return nil
	})))
	cfg.MinBlobBytes, cfg.Fatal = 32, func(error) { ended <- disk.CrashClone(vfs.CrashCloneCfg{}) }
	s, err := Open(cfg)
	noError(t, err)
	put(t, s, write("key", rotValue(0)))
	noError(t, s.db.Flush())
	if err := s.Close(); err == nil || !strings.Contains(err.Error(), "free space") {
		t.Fatalf("the store has ended with %v", err)
	}
	s = openSeparating(t, <-ended)
	defer closeStore(t, s)
	wantRecord(t, s, "key", rotValue(0))
}

// Invariant JoinInAnyOrder, while blob files are written and rewritten and the power is cut.
func TestJoinWithBlobFiles(t *testing.T) {
	rng, disk := rand.New(rand.NewPCG(1, 2)), vfs.NewCrashableMem()
	versions, rewrites := map[string]uint64{}, int64(0)
	encode := func(key string, version uint64) []byte { return value(version, strings.Repeat(key, int(version%100))) }
	for round := range uint64(6) {
		s := openSeparating(t, disk)
		for batch := range uint64(40) {
			var writes []Write
			for range 100 {
				key, version := fmt.Sprint("key", rng.IntN(2000)), (round*40+batch)*100+1+rng.Uint64N(2000)
				w := write(key, encode(key, version))
				w.FirstHand, w.Bulk = rng.IntN(4) > 0, rng.IntN(2) == 0
				writes, versions[key] = append(writes, w), max(versions[key], version)
			}
			put(t, s, writes...)
		}
		for key, version := range versions {
			wantRecord(t, s, key, encode(key, version))
		}
		rewrites += s.Metrics().Compact.BlobFileRewriteCount
		disk = disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 50, RNG: rng})
		closeStore(t, s)
	}
	t.Logf("%d blob files were rewritten", rewrites)
}

// Huge values go to blob files by default, so that reads of their neighbours do not load them. Software that would panic at such a file
// refuses a directory of this format.
func TestHugeValuesAreSeparated(t *testing.T) {
	disk := vfs.NewMem()
	cfg := testConfig(t, disk)
	cfg.MinBlobBytes = 0
	for i, size := range []int{hugeBytes / 2, hugeBytes} {
		s, err := Open(cfg)
		noError(t, err)
		put(t, s, write("key", value(uint64(s.Reserved())+1, strings.Repeat("v", size))))
		compactRecords(t, s)
		if got, files := contentOf(t, disk, "data/"+formatName), s.Metrics().BlobFiles.LiveCount; !bytes.Equal(got, []byte("kvasir node 2\n")) || files != uint64(i) {
			t.Errorf("with a value of %d bytes: format %q, and %d blob files", size, got, files)
		}
		closeStore(t, s)
		noError(t, writeFormat(disk, "data", formatTables))
	}
}

func TestRewritesThatFreeNothingEnd(t *testing.T) {
	cfg := testConfig(t, vfs.NewMem())
	cfg.MinBlobBytes, cfg.MemTableBytes = 16, 4<<20
	s, err := Open(cfg)
	noError(t, err)
	defer closeStore(t, s)
	var writes []Write
	for i := range 4000 {
		writes = append(writes, write(fmt.Sprintf("%04d", i), value(1, "long enough for a blob file")))
	}
	put(t, s, writes...)
	noError(t, s.db.Flush())
	lower, upper := recordRange(Place{1, 7}, []byte("1000"), nil)
	noError(t, s.db.Excise(t.Context(), pebble.KeyRange{Start: lower, End: upper}))
	poll(t, "the rewrites end", func() bool {
		m := s.db.Metrics().Compact
		if m.BlobFileRewriteCount > 10 {
			t.Fatalf("one blob file was rewritten %d times", m.BlobFileRewriteCount)
		}
		return m.BlobFileRewriteCount > 0 && m.NumInProgress == 0
	})
}
