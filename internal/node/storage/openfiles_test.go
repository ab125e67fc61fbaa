package storage

import (
	"bytes"
	"log/slog"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/kvasirdb/kvasir/internal/test/harness/faultfs"
)

func TestOpenTables(t *testing.T) {
	for limit, want := range map[uint64]int{1024: 256, 20_000: 5000, 1 << 20: maxOpenTables, 1<<64 - 1: maxOpenTables} {
		if got := openTables(limit); got != want {
			t.Errorf("limit %d: %d tables, want %d", limit, got, want)
		}
	}
	s := open(t, vfs.NewMem())
	defer closeStore(t, s)
	if got, want := s.options.MaxOpenFiles, openTables(openFileLimit()); got != want {
		t.Errorf("the store keeps %d tables open, the limit leaves %d", got, want)
	}
}

// A low limit is told with what to set, one that is high enough is not.
func TestLowLimitOfOpenFiles(t *testing.T) {
	var log bytes.Buffer
	s := &engine{cfg: Config{Logger: slog.New(slog.NewTextHandler(&log, nil))}}
	s.checkOpenFiles(fewOpenFiles)
	if log.Len() > 0 {
		t.Errorf("warns of a limit of %d: %s", fewOpenFiles, &log)
	}
	s.checkOpenFiles(1024)
	for _, want := range []string{"limit=1024", "slow_above_gib=8", "LimitNOFILE="} {
		if !strings.Contains(log.String(), want) {
			t.Errorf("%q is not in the warning: %s", want, &log)
		}
	}
}

// Without a file descriptor, a flush is tried once a second and logged once, and succeeds when there is one again.
func TestFlushesBackOffWithoutDescriptors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var exhausted atomic.Bool
		var tries atomic.Int64
		cfg := testConfig(t, faultfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind != errorfs.OpCreate || !strings.HasSuffix(op.Path, ".sst") || !exhausted.Load() {
				return nil
			}
			if tries.Add(1) > 1000 {
				panic("flushes are tried without end") // virtual time would stand still
			}
			return syscall.EMFILE
		})))
		log := &failedFlushes{Handler: slog.DiscardHandler, enough: make(chan struct{})}
		cfg.Logger = slog.New(log)
		s, err := Open(cfg)
		noError(t, err)
		defer closeStore(t, s)
		put(t, s, write("k", value(1, "v")))
		exhausted.Store(true)
		flushed, err := s.db.AsyncFlush()
		noError(t, err)
		time.Sleep(30 * time.Second)
		if n := tries.Load(); n < 10 || n > 31 || log.errors.Load() != 1 {
			t.Errorf("in 30 s, %d flushes were tried, and %d were logged as errors", n, log.errors.Load())
		}
		exhausted.Store(false)
		<-flushed
		wantRecord(t, s, "k", value(1, "v"))
	})
}
