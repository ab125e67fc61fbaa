package antientropy

import (
	"context"
	"time"
)

const (
	// yieldFactor is how many times as long as it has hashed a routine pass rests on a busy node.
	yieldFactor = 100
	// busyOperations is how many reads and writes in a yieldStep make a node busy. They are few, since a pass also makes the other
	// replicas hash, which may get all the reads.
	busyOperations = 5
	yieldStep      = 100 * time.Millisecond
	// maxYield bounds one rest.
	maxYield = time.Minute
)

// yieldToClients rests after a routine pass has hashed records for some time, as long as the count of operations rises and urgent reports false.
//
// A write makes a leaf of 128 records dirty. So under writes to random keys, each pass reads most of the store again, which takes the disk
// and the caches from clients, mostly to find nothing. A limit in bytes does not prevent that, because a byte on disk costs a hundred times
// as much as a cached one.
func yieldToClients(ctx context.Context, operations func() uint64, hashed time.Duration, urgent func() bool) {
	for left := min(yieldFactor*hashed, maxYield); left >= yieldStep && !urgent(); left -= yieldStep {
		before := operations()
		select {
		case <-ctx.Done():
			return
		case <-time.After(yieldStep):
		}
		if operations()-before < busyOperations {
			left -= min(yieldFactor*yieldStep, left) // one quiet moment may be a pause of a load
		}
	}
}
