package storage

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"runtime/debug"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// spoilingFS lets a function see and spoil each read of a table.
type spoilingFS struct {
	vfs.FS
	spoil func(b []byte, at int64) error
}

type spoilingFile struct {
	vfs.File
	fs spoilingFS
}

func (fs spoilingFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := fs.FS.Open(name, opts...)
	if err != nil || !strings.HasSuffix(name, ".sst") {
		return f, err
	}
	return spoilingFile{f, fs}, nil
}

func (f spoilingFile) ReadAt(b []byte, at int64) (int, error) {
	n, err := f.File.ReadAt(b, at)
	if err != nil {
		return n, err
	}
	return n, f.fs.spoil(b, at)
}

// Whichever read of a cut meets a second fault, the store is not given up, and loses nothing outside its quarantines.
func TestASecondFaultDuringACut(t *testing.T) {
	rotten, inside, _ := rottenBlock(t)
	for _, fault := range []string{"EIO", "passing flip", "lasting flip", "crash"} {
		t.Run(fault, func(t *testing.T) {
			reads := int64(0)
			for cutWithFault(t, rotten.CrashClone(vfs.CrashCloneCfg{}), inside, fault, reads+1) {
				reads++
			}
			if reads < 2 {
				t.Errorf("the cut has read %d blocks, want at least one at each end", reads)
			}
		})
	}
}

// cutWithFault repairs a store with a fault in the nth read of the cut, and reports whether there was such a read.
func cutWithFault(t *testing.T, disk *vfs.MemFS, inside int, fault string, nth int64) bool {
	var s *Store
	var reads atomic.Int64
	var atExit atomic.Pointer[vfs.MemFS]
	exit := func(error) {
		atExit.CompareAndSwap(nil, disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: rand.New(rand.NewPCG(1, 1))}))
	}
	write := sync.OnceFunc(func() { // so that Pebble would leave the cut to a flush
		v, k := rotKey(inside)
		noError(t, s.db.Merge(appendRecordKey(nil, 1, v, k), rotValue(inside), nil))
	})
	table, _ := largestTable(t, disk)
	cfg := testConfig(t, spoilingFS{disk, func(b []byte, at int64) error {
		stack := debug.Stack()
		if bytes.Contains(stack, []byte(".checkSeeks(")) {
			write()
		}
		if !bytes.Contains(stack, []byte(".exciseTable(")) || reads.Add(1) != nth {
			return nil
		}
		switch fault {
		case "EIO":
			return syscall.EIO
		case "crash":
			exit(nil)
			return nil
		case "lasting flip":
			flip(t, disk, table, int(at))
		}
		b[0] ^= 0x10
		return nil
	}})
	cfg.Fatal, cfg.RetryDelay = exit, time.Millisecond
	s, err := Open(cfg)
	noError(t, err)
	_, err = s.BitRot.Scrub(t.Context(), freely, anyKey)
	noError(t, err)
	_ = s.BitRot.Repair(t.Context(), anyKey) // it is repeated below
	if left := atExit.Load(); left != nil {
		s.Close() // it may fail: the process would have ended
		s, err = openImpatient(t, left)
		noError(t, err)
	}
	defer closeStore(t, s)
	for range 3 {
		err = s.BitRot.Repair(t.Context(), anyKey)
	}
	when := fmt.Sprint("read ", nth)
	if err != nil || s.BitRot.Damage() != "" || s.LostTail() != "" || len(union(s.Quarantines.List())) > 0 {
		t.Errorf("%s: the damage is not cut out: %v %s %s", when, err, s.BitRot.Damage(), s.LostTail())
	}
	if refused := readRight(t, s, when); fault != "lasting flip" && refused > rotKeys/4 {
		t.Errorf("%s: %d reads are refused, more than those of two vnodes", when, refused)
	}
	return reads.Load() >= nth
}
