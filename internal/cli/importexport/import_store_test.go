package importexport_test

import (
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

func TestAnImportOutlastsAStall(t *testing.T) {
	file := filepath.Join(t.TempDir(), "rows.jsonl")
	if err := os.WriteFile(file, []byte(`{"key":"k","value":"stored"}`), 0o600); err != nil {
		t.Fatal(err)
	}
	clitest.Simulate(t, sim.Config{Nodes: 1}, func(t *testing.T, f *clitest.Cluster) {
		var stalled atomic.Bool
		clitest.Intercept(f, func(*kvv1.BatchRequest) error {
			if !stalled.Swap(true) {
				time.Sleep(1500 * time.Millisecond) // virtual
			}
			return nil
		})
		f.Run("import", file, "--timeout", "1s").Want(t, 0, "1 key stored, 0 duplicates")
		f.Run("get", "k").Want(t, 0, "stored")
	})
}
