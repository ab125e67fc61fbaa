package storage

import (
	"bytes"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sys/unix"

	"github.com/kvasirdb/kvasir/internal/sys/directio"
)

// evict removes the tables and blob files of a directory from the page cache. It skips the test where direct reads cannot work.
func evict(t *testing.T, dir string) {
	tables, _ := filepath.Glob(filepath.Join(dir, "*.sst"))
	blobs, _ := filepath.Glob(filepath.Join(dir, "*"+blobSuffix))
	for _, path := range append(tables, blobs...) {
		f, err := os.Open(path)
		if os.IsNotExist(err) { // a compaction has replaced it
			continue
		}
		noError(t, err)
		defer f.Close()
		noError(t, unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED))
		if cached, err := directio.Cached(f.Fd(), 0, 1); err != nil || cached || directio.Enable(f.Fd()) != nil {
			t.Skipf("this kernel or file system cannot bypass the page cache (%v)", err)
		}
	}
}

func TestGetsOfAStoreThatIsLargerThanMemory(t *testing.T) {
	const records = 2000
	content := make([]byte, records*1000)
	rand.NewChaCha8([32]byte{}).Read(content)
	recordOf := func(i int) []byte { return value(1, string(content[i*1000:][:1000])) }
	for name, c := range map[string]struct {
		memoryBytes  uint64
		minBlobBytes int
		direct       bool
	}{"tables": {1 << 20, 0, true}, "blob files": {1 << 20, 512, true}, "it fits": {1 << 30, 0, false}, "memory is not known": {0, 0, false}} {
		t.Run(name, func(t *testing.T) {
			cfg := testConfig(t, vfs.Default)
			cfg.Dir, cfg.MemoryBytes, cfg.MinBlobBytes, cfg.RecordCacheBytes = t.TempDir(), c.memoryBytes, c.minBlobBytes, 0
			s, err := Open(cfg)
			noError(t, err)
			var writes []Write
			for i := range records {
				writes = append(writes, write(fmt.Sprint(i), recordOf(i)))
			}
			put(t, s, writes...)
			compactRecords(t, s)
			closeStore(t, s)

			s, err = Open(cfg)
			noError(t, err)
			defer closeStore(t, s)
			evict(t, cfg.Dir)
			if c.direct {
				poll(t, "direct reads are enabled", s.cold.enabled.Load)
			}
			for _, i := range rand.New(rand.NewPCG(1, 1)).Perm(records) {
				wantRecord(t, s, fmt.Sprint(i), recordOf(i))
			}
			if n := s.Disk.DirectReads(); (n > 0) != c.direct {
				t.Errorf("%d blocks were read directly, want some: %t", n, c.direct)
			}
			if read, err := s.BitRot.Scrub(t.Context(), freely, anyKey); read < uint64(len(content)) || err != nil || s.BitRot.Corruptions() > 0 {
				t.Errorf("a scrub has read %d bytes, and found %d corruptions: %v", read, s.BitRot.Corruptions(), err)
			}
		})
	}
}

// Otherwise the page cache would either churn, or stay empty.
func TestABlockEntersThePageCacheAtItsThirdRead(t *testing.T) {
	content, dir := make([]byte, 100_001), t.TempDir()
	rand.NewChaCha8([32]byte{}).Read(content)
	path := filepath.Join(dir, "1.sst")
	putFile(t, vfs.Default, path, content)
	evict(t, dir)
	cfg := testConfig(t, vfs.Default)
	cfg.MemoryBytes = 1 << 20
	s := newStore(cfg)
	s.adaptColdReads(1, 2<<20, 100)
	defer func() { noError(t, s.cold.close()) }()
	f, err := s.cfg.FS.Open(path, vfs.RandomReadsOption)
	noError(t, err)
	defer f.Close()
	const at, size = 50_000, 4200
	for i, want := range []bool{false, false, true, true} {
		got := make([]byte, size)
		if n, err := f.ReadAt(got, at); err != nil || !bytes.Equal(got[:n], content[at:][:size]) {
			t.Fatalf("read %d is wrong: %d bytes, %v", i+1, n, err)
		}
		direct := uint64(min(i+1, 2))
		if cached, _ := directio.Cached(f.Fd(), at, size); cached != want || s.Disk.DirectReads() != direct {
			t.Errorf("after read %d: cached is %t, want %t; %d direct reads, want %d", i+1, cached, want, s.Disk.DirectReads(), direct)
		}
	}
	directReads := func(from, n int64) uint64 {
		before := s.Disk.DirectReads()
		for i := range n {
			_, err := f.ReadAt(make([]byte, 10), from+10*i)
			noError(t, err)
		}
		return s.Disk.DirectReads() - before
	}
	directReads(0, 2*coldMisses)
	if n := directReads(at+10, 3*probeEvery); n == 0 || n >= probeEvery {
		t.Errorf("%d cached blocks of a cold file were read directly, want only those before the next probe", n)
	}
	directReads(1000, 2*coldMisses)
	_ = f.Prefetch(at, size) // on success, Pebble returns errno 0
	if n := directReads(at+1000, probeEvery); n > 0 {
		t.Errorf("%d prefetched blocks were read directly", n)
	}
	if n, err := f.ReadAt(make([]byte, 10), 100_000); n != 1 || err == nil {
		t.Errorf("a read past the end returns %d, %v", n, err)
	}
	if s.adaptColdReads(50, 2<<20, 100); s.cold.enabled.Load() {
		t.Error("direct reads may take the descriptors of connections")
	}
}

func TestAStoreSaysOnceThatItCannotReadDirectly(t *testing.T) {
	var log bytes.Buffer
	cfg := testConfig(t, vfs.NewMem()) // its files have no descriptors
	cfg.Logger = slog.New(slog.NewTextHandler(&log, nil))
	s := newStore(cfg)
	s.cfg.MemoryBytes = 1 << 20
	s.adaptColdReads(1, 2<<20, 100)
	defer s.cold.close()
	file := tableFS{cfg.FS, s}.withColdReads(vfs.NewMemFile([]byte("block")), "000001.sst")
	for range 2 {
		_, err := file.ReadAt(make([]byte, 5), 0)
		noError(t, err)
	}
	if n := bytes.Count(log.Bytes(), []byte("direct reads are not possible")); n != 1 {
		t.Errorf("it says so %d times:\n%s", n, &log)
	}
}
