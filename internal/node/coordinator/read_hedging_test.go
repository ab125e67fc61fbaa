package coordinator

import (
	"math/rand/v2"
	"testing"
	"time"
)

// Otherwise the budget is always spent, on replies that are about to come, and a replica that really hangs costs slowRead.
func TestRepliesInFramesAreSeldomLate(t *testing.T) {
	const frames, perFrame = 5000, 30
	var l latencies
	rng, late := rand.New(rand.NewPCG(1, 2)), 0
	for range frames {
		took := time.Duration(rng.ExpFloat64() * float64(2*time.Millisecond))
		if took > l.hedgeDelay(1) {
			late++
		}
		for range perFrame {
			l.observe(1, took)
		}
	}
	if late > frames*hedgeEarn/hedgeCost || l.hedgeDelay(1) > 25*time.Millisecond {
		t.Errorf("%d of %d frames are late, the next one after %s", late, frames, l.hedgeDelay(1))
	}
}
