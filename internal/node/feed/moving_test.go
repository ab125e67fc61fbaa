package feed_test

import (
	"context"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// The old node of a slot and one other replica have accepted a record. It is decided when the old node gives it to the newcomer.
func TestDecidedByACopyWithinASlot(t *testing.T) {
	run(t, conditional, func(c *cluster) {
		c.place(topology.Slot{Node: 1, Incoming: 4, Phase: topology.WriteBothReadOld}, stable(2), stable(3))
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		c.must(c.nodes[4].filler.Run(ctx))
		rec := value("1", 0)
		rec.Ledger = &record.Ledger{Written: rec.Version}
		c.must(c.send(1, firstHand, "k", rec))
		c.must(c.send(2, firstHand, "k", rec))
		c.must(c.send(4, repair, "k", rec))
		c.place(stable(4), stable(2), stable(3))
		c.cut(1, 2)
		c.watch(c.all()).want(settle, "k=1")
	})
}
