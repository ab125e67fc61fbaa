package orchestrator

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

const (
	sampleEvery = 10 * time.Second
	maxSamples  = int(time.Hour / sampleEvery)
)

// loadHistory has the load of the last hour, for the charts of the console. Its samples are copies
// of what the probes have found, so they cost no request. Every orchestrator takes them, so a new
// leader has them, too. They take 4 bytes for each node.
type loadHistory struct {
	mu struct {
		sync.Mutex
		samples []loadSample // oldest first
	}
}

// loadSample is never changed. Samples with the same nodes share the list of them.
type loadSample struct {
	at         time.Time
	nodes      []uint64
	operations []float32
}

// run takes samples until ctx ends.
func (h *loadHistory) run(ctx context.Context, topologyNow func() *topology.Topology, observe func(incarnation uint64) observation) {
	ticker := time.NewTicker(sampleEvery)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
			h.add(topologyNow(), observe)
		}
	}
}

func (h *loadHistory) add(t *topology.Topology, observe func(incarnation uint64) observation) {
	s := loadSample{at: time.Now(), nodes: make([]uint64, 0, len(t.Nodes)), operations: make([]float32, 0, len(t.Nodes))}
	for i := range t.Nodes {
		if n := &t.Nodes[i]; n.Role == topology.Data {
			if obs := observe(n.Incarnation); obs.verdict.state == topologyv1.NodeHealth_STATE_HEALTHY {
				operations := obs.status.GetGet().GetPerSecond() + obs.status.GetPut().GetPerSecond() + obs.status.GetScan().GetPerSecond()
				s.nodes, s.operations = append(s.nodes, n.Incarnation), append(s.operations, float32(operations))
			}
		}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if last := len(h.mu.samples) - 1; last >= 0 && slices.Equal(h.mu.samples[last].nodes, s.nodes) {
		s.nodes = h.mu.samples[last].nodes
	}
	h.mu.samples = append(slices.Delete(h.mu.samples, 0, max(0, len(h.mu.samples)+1-maxSamples)), s)
}

func (h *loadHistory) proto() *adminv1.LoadHistory {
	h.mu.Lock()
	defer h.mu.Unlock()
	return &adminv1.LoadHistory{Samples: topology.Convert(h.mu.samples, func(s loadSample) *adminv1.LoadSample {
		return &adminv1.LoadSample{AgeMs: uint64(time.Since(s.at).Milliseconds()), Nodes: s.nodes, Operations: s.operations}
	})}
}
