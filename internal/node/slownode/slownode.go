// Package slownode measures whether the disk or the network of this node is slow. Package peers compares the result with those of the other
// nodes. See internal/core/slowness/DESIGN.md.
package slownode

import (
	"cmp"
	"context"
	"iter"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/slowness"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
)

// Config is the configuration of a Monitor. All fields are required. None of the functions may wait for the disk.
type Config struct {
	// IsNear reports whether another node is in the region of this one.
	IsNear func(node uint64) bool
	// Syncs and RoundTrips return how long these have taken since the last call.
	Syncs      func() time.Duration
	RoundTrips iter.Seq2[uint64, time.Duration]
	// Busy reports whether the process has just used nearly all its CPU.
	Busy func(now time.Time) bool
	// Changed is called when a level has changed.
	Changed func()
	Logger  *slog.Logger
}

// State is how slow a node is.
type State struct{ Disk, Network slowness.State }

// Monitor measures one node.
type Monitor struct {
	cfg   Config
	state atomic.Pointer[State]
	// Only Run uses the gauges.
	disk  slowness.Gauge
	links map[uint64]*slowness.Gauge
}

// New returns a monitor. Run must be called.
func New(cfg Config) *Monitor {
	m := &Monitor{cfg: cfg}
	m.state.Store(&State{})
	return m
}

// State returns the last result. It is safe for concurrent use.
func (m *Monitor) State() *State { return m.state.Load() }

// Run takes samples until ctx ends.
func (m *Monitor) Run(ctx context.Context) {
	for tick := time.Tick(slowness.Interval); chans.Await(ctx, tick); {
		next := &State{Disk: m.disk.Add(m.cfg.Syncs()), Network: m.sampleNetwork()}
		last := m.state.Swap(next)
		m.logChange("the disk of this node is slow", "the disk of this node is no longer slow", last.Disk, next.Disk)
		m.logChange("round trips to most nodes are slow", "round trips to most nodes are no longer slow", last.Network, next.Network)
		if last.Disk.Level != next.Disk.Level || last.Network.Level != next.Network.Level {
			m.cfg.Changed()
		}
	}
}

func (m *Monitor) logChange(begins, ends string, last, next slowness.State) {
	switch {
	case last.Level == 0 && next.Level > 0:
		m.cfg.Logger.Warn(begins, "delay", next.Delay.Round(time.Millisecond))
	case last.Level > 0 && next.Level == 0:
		m.cfg.Logger.Info(ends)
	}
}

// sampleNetwork returns the state of the median link within the node's region. A slow link has two ends, so it takes at least two links
// to tell which end is at fault.
func (m *Monitor) sampleNetwork() slowness.State {
	links := make(map[uint64]*slowness.Gauge, len(m.links))
	var states []slowness.State
	for node, roundTrip := range m.cfg.RoundTrips {
		if !m.cfg.IsNear(node) {
			continue
		}
		// A node without CPU to spare reads its replies late. Its work would only overload the next node.
		if roundTrip >= slowness.Threshold && m.cfg.Busy(time.Now()) {
			roundTrip = 0
		}
		if links[node] = m.links[node]; links[node] == nil {
			links[node] = &slowness.Gauge{}
		}
		states = append(states, links[node].Add(roundTrip))
	}
	m.links = links
	if len(states) < 2 {
		return slowness.State{}
	}
	slices.SortFunc(states, func(a, b slowness.State) int {
		return cmp.Or(cmp.Compare(a.Level, b.Level), cmp.Compare(a.Chronic, b.Chronic), cmp.Compare(a.Delay, b.Delay))
	})
	return states[(len(states)-1)/2]
}
