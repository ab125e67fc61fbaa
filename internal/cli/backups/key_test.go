package backups_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

func TestARedirectedSecretIsNotReadableByAll(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, func(t *testing.T, c *clitest.Cluster) {
		run(t, c, "user add shop")
		for _, command := range []string{"backup key", "user token add shop"} {
			for before, want := range map[fs.FileMode]fs.FileMode{0o644: 0o600, 0o640: 0o640} {
				out, err := os.Create(filepath.Join(t.TempDir(), "secret"))
				if err != nil {
					t.Fatal(err)
				}
				defer out.Close()
				if err := out.Chmod(before); err != nil {
					t.Fatal(err)
				}
				c.RunWith(func(a *cli.App) { a.Stdout = out }, strings.Fields(command)...).Want(t, 0)
				info, err := out.Stat()
				if err != nil {
					t.Fatal(err)
				}
				if info.Mode() != want || info.Size() == 0 {
					t.Errorf("%s: a file with the mode %s has %s afterwards, and %d bytes", command, before, info.Mode(), info.Size())
				}
			}
		}
	})
}
