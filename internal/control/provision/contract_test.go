package provision

import (
	"context"
	"os"
	"path/filepath"
	"testing"

	"github.com/moby/moby/client"

	"github.com/kvasirdb/kvasir/internal/test/harness/contract"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

func testContract(t *testing.T, launch, end func(context.Context, Node) error, list func(context.Context) ([]Instance, error), hasDisk func(string) bool) {
	contract.Test(t, contract.Provisioner{
		Launch:  func(ctx context.Context, name string) error { return launch(ctx, Node{Name: name, Zone: "z1"}) },
		End:     func(ctx context.Context, name string) error { return end(ctx, Node{Name: name, Zone: "z1"}) },
		HasDisk: hasDisk,
		Running: func(ctx context.Context) (map[string]string, error) {
			all, err := list(ctx)
			running := map[string]string{}
			for _, i := range all {
				if i.Running {
					running[i.Name] = i.ID
				}
			}
			return running, err
		},
	})
}

func TestContractOfDocker(t *testing.T) {
	slow.Test(t)
	d := realEngine(t)
	testContract(t, d.Launch, d.End, d.List, func(name string) bool {
		_, err := d.engine.VolumeInspect(t.Context(), d.volumeName(name), client.VolumeInspectOptions{})
		return err == nil
	})
}

func TestContractOfTheDocumentedHook(t *testing.T) {
	home := t.TempDir()
	e := documented(t, home, "#!/bin/sh\nexec sleep 1000\n")
	testContract(t, e.Launch, e.End, e.List, func(name string) bool {
		_, err := os.Stat(filepath.Join(home, name))
		return err == nil
	})
}
