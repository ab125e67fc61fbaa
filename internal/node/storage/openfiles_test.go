package storage

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

func TestOpenTables(t *testing.T) {
	for limit, want := range map[uint64]int{1024: 512, 20_000: 10_000, 1 << 20: maxOpenTables, 1<<64 - 1: maxOpenTables} {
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
	for _, want := range []string{"limit=1024", "slow_above_gib=16", "LimitNOFILE="} {
		if !strings.Contains(log.String(), want) {
			t.Errorf("%q is not in the warning: %s", want, &log)
		}
	}
}
