package engine

import (
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/partition"
)

// The fields of hashes expire by the time of the cluster, as keys do. Clients name times by their clocks. The two differ only while the
// cluster returns to clocks that were set back.

// Slewed is Rows that know how the time of the cluster differs from the clocks.
type Slewed interface{ Slew() hlc.Slew }

// Timed is Rows that judge the expiry of keys by a time of their own. Other rows go by the clock of this node.
type Timed interface {
	// Now returns that time of the cluster, in milliseconds since 1970. It does not change during a program.
	Now() (int64, error)
}

func (c *call) slew() hlc.Slew {
	if rows, ok := c.rows.(Slewed); ok {
		return rows.Slew()
	}
	return hlc.Slew{}
}

// NowMillis implements collection.Clock. All commands of a program get the same time.
func (c *call) NowMillis() int64 {
	if rows, ok := c.rows.(Timed); ok {
		now, err := rows.Now()
		check(err)
		return now
	}
	if c.began.IsZero() {
		c.elapsed()
	}
	return c.slew().Time(c.began.UnixMilli())
}

// forClients converts an expiry from the time of the cluster. 0 is never.
func (c *call) forClients(at int64) int64 {
	if at == 0 {
		return 0
	}
	return c.slew().Wall(at)
}

// withKeyExpiry returns a row with the expiry that its key was given. The record of a hash expires earlier if its last field does.
func (c *call) withKeyExpiry(row Row) Row {
	if row.ExpiresAt == 0 || !c.isCollection(row.Value) {
		return row
	}
	if l := partition.LifespanOf(row.Value); l.Limited {
		row.ExpiresAt = c.forClients(l.KeyExpiresAt)
	}
	return row
}
