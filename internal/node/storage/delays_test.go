package storage

import (
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/kvasirdb/kvasir/internal/test/harness/await"
	"github.com/kvasirdb/kvasir/internal/test/harness/faultfs"
)

// slowLog returns a disk on which each sync of the write-ahead log takes some time. That must be 0 while the store opens or closes,
// when Pebble holds a mutex.
func slowLog(delay func() time.Duration) vfs.FS {
	return faultfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileSyncData && strings.HasSuffix(op.Path, ".log") {
			time.Sleep(delay())
		}
		return nil
	}))
}

func TestCommitDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, err := Open(Config{FS: vfs.NewMem(), Dir: "d", Logger: slog.New(slog.DiscardHandler), Fatal: func(err error) { t.Error(err) }})
		if err != nil {
			t.Fatal(err)
		}
		defer closeStore(t, s)
		if got := s.Disk.CommitDelay(); got != 0 {
			t.Errorf("%s before any commit", got)
		}
		delay := 10 * time.Millisecond
		commits := func(n int) {
			for i := range n {
				c, err := s.Apply([]Write{write("k", value(uint64(time.Now().UnixMilli()), fmt.Sprint(i)))}, nil)
				if time.Sleep(delay); err == nil {
					err = c.Wait()
				}
				if err != nil {
					t.Fatal(err)
				}
			}
		}
		commits(3)
		if got := s.Disk.CommitDelay(); got != delay {
			t.Errorf("%s, want %s", got, delay)
		}
		delay = 50 * time.Millisecond
		commits(16)
		if got := s.Disk.CommitDelay(); got < 30*time.Millisecond || got >= delay {
			t.Errorf("%s after 16 commits of %s", got, delay)
		}
		time.Sleep(2 * time.Second)
		if got := s.Disk.CommitDelay(); got != 0 {
			t.Errorf("%s after two quiet seconds", got)
		}
	})
}

// gatedFS has the syncs of its mark wait while a gate is closed.
type gatedFS struct {
	vfs.FS
	gate func()
}

func (g gatedFS) OpenReadWrite(name string, c vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := g.FS.OpenReadWrite(name, c, opts...)
	if err == nil && strings.HasSuffix(name, markerName) {
		f = gatedFile{f, g.gate}
	}
	return f, err
}

type gatedFile struct {
	vfs.File
	gate func()
}

func (g gatedFile) SyncData() error { g.gate(); return g.File.SyncData() }

// The age of the oldest sync shows a disk that hangs, under commits and without any.
func TestOldestSync(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var delay atomic.Int64
		var gate atomic.Pointer[chan struct{}]
		s, err := Open(Config{
			FS: gatedFS{slowLog(func() time.Duration { return time.Duration(delay.Load()) }), func() {
				if g := gate.Load(); g != nil {
					<-*g
				}
			}}, Dir: "d", Logger: slog.New(slog.DiscardHandler), Fatal: func(err error) { t.Error(err) },
		})
		if err != nil {
			t.Fatal(err)
		}
		defer closeStore(t, s)
		age := func(what string, want time.Duration) {
			t.Helper()
			if got := s.Disk.OldestSync(); got != want {
				t.Errorf("%s: %s, want %s", what, got, want)
			}
		}
		age("idle", 0)
		delay.Store(int64(20 * time.Second))
		slow, err := s.Apply([]Write{write("k", value(1, "x"))}, nil)
		if err != nil {
			t.Fatal(err)
		}
		age("applied, not yet waited for", 0)
		ended := make(chan error)
		go func() { ended <- slow.Wait() }()
		time.Sleep(time.Second)
		delay.Store(0)
		var later sync.WaitGroup
		later.Go(func() { put(t, s, write("other", value(2, "x"))) })
		time.Sleep(11 * time.Second)
		age("a commit that hangs", 12*time.Second)
		if err := <-ended; err != nil {
			t.Fatal(err)
		}
		later.Wait()
		age("a commit that has ended", 0)

		time.Sleep(time.Second)
		closed := make(chan struct{})
		gate.Store(&closed)
		time.Sleep(12 * time.Second)
		if got := s.Disk.OldestSync(); got < 6*time.Second || got > 8*time.Second {
			t.Errorf("an idle store whose disk has hung for 12s: %s", got)
		}
		close(closed)
		time.Sleep(time.Millisecond)
		age("a disk that goes on", 0)
	})
}

// While no memtable can be flushed commits wait, and for how long is counted.
func TestStalled(t *testing.T) {
	var opened atomic.Bool
	release := make(chan struct{})
	s := open(t, faultfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if opened.Load() && op.Kind == errorfs.OpCreate && strings.HasSuffix(op.Path, ".sst") {
			<-release
		}
		return nil
	})))
	defer closeStore(t, s)
	opened.Store(true)
	stalled := func() time.Duration { _, total := s.Disk.Stalls(); return total }
	if got := stalled(); got != 0 {
		t.Errorf("%s at first", got)
	}
	written := make(chan struct{})
	go func() {
		defer close(written)
		for i := range 10 * stopWritesMemTables {
			put(t, s, write(fmt.Sprint("k", i), value(1, strings.Repeat("x", 100<<10))))
		}
	}()
	await.Until(t, "the stall is counted", func() bool { return stalled() >= 20*time.Millisecond }) // it grows while the stall goes on
	close(release)
	<-written
	after := stalled()
	if after < 20*time.Millisecond {
		t.Errorf("%s after flushes could go on", after)
	}
	time.Sleep(2 * time.Millisecond)
	if got := stalled(); got != after {
		t.Errorf("%s, and then %s without a stall", after, got)
	}
}
