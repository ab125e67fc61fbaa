package rpc

import (
	"testing"

	"github.com/kvasirdb/kvasir/internal/sys/background"
)

func TestLargeCallsCountAsTasksByTheirBytes(t *testing.T) {
	g := gate{inside: background.NewTasks()}
	var leaves []func()
	for range 32 {
		leave, err := g.admit(t.Context(), taskBytes/16)
		if err != nil {
			t.Fatal(err)
		}
		leaves = append(leaves, leave)
	}
	counted := g.inside.Running()
	for _, leave := range leaves {
		leave()
	}
	if left := g.inside.Running(); counted != 2 || left != 0 {
		t.Errorf("32 calls count as %d tasks, and as %d afterwards; want 2 and 0", counted, left)
	}
}
