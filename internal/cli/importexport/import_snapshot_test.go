package importexport_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

// snapshotEnd ends a snapshot that has no checksum.
const snapshotEnd = "\xff\x00\x00\x00\x00\x00\x00\x00\x00"

func TestImportOfDoubtfulSnapshots(t *testing.T) {
	const oneKey = "\xfe\x00\x00\x01k\x01v" + snapshotEnd
	named := filepath.Join(t.TempDir(), "dump.rdb")
	if err := os.WriteFile(named, []byte("ENVELOPE,1\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	clitest.Simulate(t, sim.Config{Nodes: 1}, func(t *testing.T, f *clitest.Cluster) {
		f.Run("import", named).Want(t, 1, "does not begin like a Redis snapshot")
		for _, head := range []string{"VALKEY987", "REDIS1234", "REDISNEXT"} {
			f.Run("import", clitest.File(t, head+oneKey)).Want(t, 1, "from a later version", "nothing was stored")
		}
		if got := f.Values("default"); len(got) > 0 {
			t.Errorf("the namespace has %q", got)
		}
		f.Run("import", named, "--format", "csv").Want(t, 0, "1 key stored")
		f.Run("import", clitest.File(t, "REDIS_URL,localhost\n")).Want(t, 0, "1 key stored")

		base := clitest.File(t, "REDIS0010\xfa\x08aof-base\xc0\x01"+oneKey)
		f.Run("import", base).Want(t, 1, ".incr.aof")
		f.Run("import", base, "--partial").Want(t, 0, ".incr.aof", "1 key stored")
	})
}
