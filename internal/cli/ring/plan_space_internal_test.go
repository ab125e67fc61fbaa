package ring

import (
	"slices"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// Copysets exchange slots between the present nodes, too. If these are full, the default plan must still add a node.
func TestANodeCanBeAddedToFullOnes(t *testing.T) {
	top := ringOf(t, slices.Repeat([]string{"z"}, 8)...)
	top.Settings.Copysets = topology.On
	holds := holdsOf(top, func(int) uint64 { return 1 << 20 })
	setDisks(holds, 1, 0)
	for _, use := range holds {
		use.status.DiskAvailableBytes = 1 << 20
	}
	for strategy, fits := range map[string]bool{"copysets": false, "": true} {
		d, err := planRing(top, planRequest{add: "1", strategy: strategy}, holds)
		if err != nil {
			t.Fatal(err)
		}
		if (len(d.Violations) == 0) != fits || len(d.Moves) == 0 {
			t.Errorf("strategy %q has %d moves: %q", strategy, len(d.Moves), d.Violations)
		}
	}
}
