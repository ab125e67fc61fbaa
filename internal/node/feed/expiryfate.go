package feed

import (
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/partition"
)

// expiryFate finds out from the changes of its key whether an expiry was cancelled. A late change may repeat a write after its successors.
type expiryFate struct {
	of *expiry
	// shown is set once a change has had the value with this expiry. replaced is set by another value, a deletion or a flush.
	shown, replaced bool
	// In a conditional namespace, a value keeps its version when it gets another expiry. latest is the time of the last change with that
	// version, and retimed says that this one has cancelled the expiry.
	latest  hlc.Timestamp
	retimed bool
}

func (f *expiryFate) see(c *change) {
	e, write := f.of, *c
	if c.moved {
		write.at = c.version.Latest()
	}
	if string(c.Key) != e.key {
		f.replaced = f.replaced || (partition.IsTombstonesKey(c.Key) && len(clearedBy(c, []*expiry{e})) > 0)
		return
	}
	hasExpiry := c.version == e.version && c.expiresAt == e.millis
	f.shown = f.shown || hasExpiry
	cancels := !hasExpiry && e.cancelledBy(&write)
	switch {
	case c.version != e.version || c.averted != 0:
		f.replaced = f.replaced || cancels
	case c.at >= f.latest && (hasExpiry || cancels):
		f.latest, f.retimed = c.at, cancels
	}
}

func (f *expiryFate) isCancelled() bool { return f.replaced || f.retimed }
