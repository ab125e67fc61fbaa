package topology_test

import (
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/topology"
)

func TestEpochString(t *testing.T) {
	for e, want := range map[uint64]string{7: "7", 1<<48 | 3: "1.3"} {
		if got := topology.EpochString(e); got != want {
			t.Errorf("epoch %d is written %s, want %s", e, got, want)
		}
	}
}

func TestCheckName(t *testing.T) {
	for _, good := range []string{"a", "node1", "eu-west.1", "A_b", strings.Repeat("x", 63)} {
		if err := topology.CheckName("node", good); err != nil {
			t.Error(err)
		}
	}
	for _, bad := range []string{"", "-a", ".a", "a b", "a/b", "ä", strings.Repeat("x", 64)} {
		if topology.CheckName("node", bad) == nil {
			t.Errorf("%q passed", bad)
		}
	}
}
