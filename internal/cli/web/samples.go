package web

import (
	"slices"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/cli/view"
	"github.com/kvasirdb/kvasir/internal/topology"
)

const (
	// Samples of the cluster are sampleEvery apart, and kept for sampleSpan. Those of each node are a tick apart, and kept for nodeSpan.
	sampleEvery = 10 * time.Second
	sampleSpan  = time.Hour
	nodeSpan    = time.Minute
)

// point is a value at a time, in milliseconds.
type point struct {
	atMillis int64
	value    float64
}

// samples are the curves of the times at which somebody looked. They take 12 KiB, and 1 KiB for each node.
type samples struct {
	mu struct {
		sync.Mutex
		curves
	}
}

// curves are never changed: samples replaces them.
type curves struct {
	// load is in operations a second; nodes counts the data nodes that are up.
	load, nodes []point
	byNode      map[uint64][]point
}

func (s *samples) get() curves {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.curves
}

func (s *samples) add(now time.Time, v *view.Cluster) {
	s.mu.Lock()
	defer s.mu.Unlock()
	c, load, byNode := &s.mu.curves, 0.0, map[uint64][]point{}
	for _, n := range v.Pick(func(n *view.Node) bool { return n.Role == topology.Data && n.Down() == "" }) {
		own := view.OperationsPerSecond(n.Status)
		byNode[n.Incarnation] = extended(c.byNode[n.Incarnation], now, own, nodeSpan)
		load += own
	}
	c.byNode = byNode
	if len(c.load) == 0 || now.Sub(time.UnixMilli(c.load[len(c.load)-1].atMillis)).Abs() > sampleEvery-tick/2 {
		c.load, c.nodes = extended(c.load, now, load, sampleSpan), extended(c.nodes, now, float64(len(byNode)), sampleSpan)
	}
}

// extended returns the points of the last span, with one more. Those of the future go, too: the clock was set back.
func extended(curve []point, now time.Time, value float64, span time.Duration) []point {
	return append(slices.DeleteFunc(slices.Clone(curve), func(p point) bool {
		age := now.Sub(time.UnixMilli(p.atMillis))
		return age >= span || age < 0
	}), point{now.UnixMilli(), value})
}
