package importexport_test

import (
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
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

func TestImportKeepsTheExactExpiry(t *testing.T) {
	const rows = `{"key":"far","value":"v","expires_at":"9000-01-02T03:04:05.001Z"}
{"key":"near","value":"v","expires_at":"2031-01-02T03:04:05.001Z"}
`
	clitest.Simulate(t, sim.Config{Nodes: 1}, func(t *testing.T, f *clitest.Cluster) {
		f.SetLatency(10 * time.Millisecond)
		f.Run("namespace", "create", "r", "--redis").Want(t, 0)
		for _, namespace := range []string{"default", "r"} {
			f.Run("import", clitest.File(t, rows), "-n", namespace).Want(t, 0)
			f.Run("export", "--format", "jsonl", "-n", namespace).Want(t, 0, rows)
		}

		clitest.Intercept(f, func(r *kvv1.BatchRequest) error {
			if r.GetOperations()[0].GetExpiresAtMs() == 0 {
				return nil
			}
			return kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "a batch has only puts and deletes, and no expires_at_ms: use Commit")
		})
		f.Clear()
		f.Run("import", clitest.File(t, rows)).Want(t, 0, "2 keys stored", "may expire slightly later")
		f.Run("export", "--format", "jsonl").Want(t, 0, "2031-01-02T03:04:05.")
	})
}
