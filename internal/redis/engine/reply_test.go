package engine_test

import (
	"slices"
	"testing"

	"github.com/kvasirdb/kvasir/internal/redis/engine"
)

// A reply that grew while it was written would take three times its size, and copy most of that.
func TestALongReplyIsAllocatedOnce(t *testing.T) {
	var reply any = slices.Repeat([][]byte{make([]byte, 1000)}, 10_000)
	if n := testing.AllocsPerRun(5, func() { engine.AppendReply(nil, reply, false) }); n > 3 {
		t.Errorf("it takes %.0f allocations", n)
	}
}
