package cutover

import (
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// Clients have written between two holds, so what was copied in the first one is not all.
func TestASwitchNamesItsHold(t *testing.T) {
	a := &attempt{epoch: 7}
	for _, c := range []struct {
		stage topology.Cutover
		epoch uint64
		want  bool
	}{{topology.Held, 7, true}, {topology.Announced, 8, false}, {topology.Held, 10, false}} {
		if got := a.holds(topology.Namespace{Cutover: c.stage, ChangedEpoch: c.epoch}); got != c.want {
			t.Errorf("stage %d in epoch %d: got %t", c.stage, c.epoch, got)
		}
	}
}
