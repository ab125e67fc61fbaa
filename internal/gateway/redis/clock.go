package redis

import (
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
)

// This file tells the engine by which time the fields of hashes expire, for each kind of rows.

// Slew implements engine.Slewed for the rows of single requests and of transactions.
func (c *conn) Slew() hlc.Slew { return c.cfg.Topology().Settings.TimeAhead }

// Slew implements engine.Slewed.
func (r roundRows) Slew() hlc.Slew { return r.tx.(engine.Slewed).Slew() }

// Now implements engine.Timed.
func (r roundRows) Now() (int64, error) { return r.tx.(engine.Timed).Now() }

// Slew implements engine.Slewed.
func (r snapshotRows) Slew() hlc.Slew { return r.cfg.Topology().Settings.TimeAhead }

// Now implements engine.Timed.
func (r snapshotRows) Now() (int64, error) { return hlc.Timestamp(r.snapshot).Millis(), nil }
