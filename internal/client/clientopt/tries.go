package clientopt

import (
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
)

// Tries is what the attempts of one write to a plain namespace have in common, so that the write takes effect once. Each attempt gets a
// version above Since. An attempt with Again set writes only if the key has not changed since then, or has the same value.
type Tries struct {
	Since uint64
	Again bool
	// Fixed is set if Since must stay as it is: it comes from the user of a port, or a part of a batch was written with it.
	Fixed bool
	// UnsureAt is when the last attempt failed that may have written something.
	UnsureAt time.Time
}

// Begin chooses Since for an attempt, unless an earlier one may have written something. The later it is, the fewer writes from before
// the call are mistaken for later ones. So it is the clock of the node that is asked, or a later version that the client has seen.
func (t *Tries) Begin(token uint64, nodeMillis int64) {
	if !t.Again && !t.Fixed {
		t.Since = max(token, uint64(hlc.At(nodeMillis)))
	}
}

// Unsure notes that an attempt may have written something. t may be nil.
func (t *Tries) Unsure() {
	if t != nil {
		t.Again, t.UnsureAt = true, time.Now()
	}
}
