package sim_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/control/orchestrator"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/sys/masterkey"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

// The copy was made before the encryption, so only the log of the other orchestrators tells that the cluster requires a key.
func TestAnOrchestratorWithAPlainCopyAndNoKeyEnds(t *testing.T) {
	keys := masterkey.Keys{masterkey.New()}
	readKeys := func(context.Context) (masterkey.Keys, error) { return keys, nil }
	keyless := "orch3"
	ended := make(chan error, 1)
	cfg := sim.Config{Seed: 41, Nodes: 3, Orchestrators: 3}
	cfg.Node = func(c *node.Config) { c.Seams.ReadKeys = readKeys }
	cfg.Orchestrator = func(c *orchestrator.Config) {
		if c.Name == keyless {
			c.Fatal = func(err error) { ended <- err }
		} else {
			c.Seams.ReadKeys = readKeys
		}
	}
	world(t, cfg, func(t *testing.T, w *sim.World) {
		w.Stop("orch3")
		plain := w.CopyDisk("orch3")
		keyless = ""
		w.Start("orch3")
		time.Sleep(10 * time.Second)
		set(t, w, map[string]string{topology.KeyRequireEncryption: "on"})

		w.Stop("orch3")
		w.SetDisk("orch3", plain)
		keyless = "orch3"
		w.Start("orch3")
		time.Sleep(time.Minute)
		if len(ended) == 0 {
			t.Fatal("the orchestrator runs without a key")
		}
		if err := <-ended; !strings.Contains(err.Error(), "orchestrator orch3 has no key") {
			t.Errorf("the orchestrator ends with: %v", err)
		}
	})
}
