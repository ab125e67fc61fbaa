package backupjob

import (
	"context"
	"log/slog"
	"os"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/node/storage"
)

// A directory looks empty while its file system is not mounted. Backups must not start again there.
func TestAnEmptyTargetIsRefusedOnceBackupsExist(t *testing.T) {
	logger := slog.New(slog.DiscardHandler)
	store, err := storage.Open(storage.Config{FS: vfs.NewMem(), Dir: "d", Logger: logger, Fatal: func(err error) { t.Error(err) }})
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	dir := t.TempDir()
	s := &Service{Config: Config{
		Store: store, Fence: replica.NewFence(&topology.Topology{ClusterID: "c"}), Logger: logger, BufferBytes: 1 << 20,
		Refresh:    func(context.Context, uint64, ...string) error { return nil },
		OpenTarget: func(string) (backup.Target, error) { return backup.OpenTarget(dir, func(string) string { return "" }) },
	}}
	wantRefused := func(when string, known bool) {
		t.Helper()
		if _, _, err := s.open(t.Context(), 0, known); err == nil || !strings.Contains(err.Error(), "looks empty") {
			t.Errorf("%s: %v", when, err)
		}
	}
	wantRefused("the leader knows of backups", true)
	if _, newest, err := s.open(t.Context(), 0, false); err != nil || newest != nil {
		t.Fatalf("the first use of the target: %v, %v", newest, err)
	}
	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	wantRefused("this node has used the target", false)
}
