package orchestrator

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/control/placement"
	"github.com/kvasirdb/kvasir/internal/core/space"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// This file warns if the loss of a node would not fit on the other nodes.

const (
	// forecastEvery is the least time between two forecasts. After a long one, the leader rests forecastRest times as long.
	forecastEvery = 5 * time.Second
	forecastRest  = 20
	// warningSlackPercent is by how much the data must be able to grow before a warning ends. Compactions would otherwise begin and end it.
	warningSlackPercent = 5
)

// lossForecast plans the replacement of each node in the background, because that takes long on a large ring.
type lossForecast struct {
	mu struct {
		sync.Mutex
		running bool
		due     time.Time
		// warning is the last result, for the topology of epoch.
		warning string
		epoch   uint64
	}
}

// latest returns the last warning for the present topology. known is false if there is no result yet. When a forecast is due, it is
// begun with start.
func (f *lossForecast) latest(s *clusterstate.State, v view, start func(func())) (warning string, known bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.mu.running && !time.Now().Before(f.mu.due) {
		f.mu.running, f.mu.epoch = true, 0
		start(func() { f.run(s, v) })
	}
	return f.mu.warning, f.mu.epoch == s.Topology.Epoch
}

func (f *lossForecast) run(s *clusterstate.State, v view) {
	began := time.Now()
	warning := lossWarning(s, v)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mu.running, f.mu.warning, f.mu.epoch = false, warning, s.Topology.Epoch
	f.mu.due = time.Now().Add(max(forecastEvery, forecastRest*time.Since(began)))
}

// next returns the command that begins or ends the warning, or nil. The warning stays as it is while a node is down or slots move.
func (f *lossForecast) next(s *clusterstate.State, v view, start func(func())) *topologyv1.Command {
	t := s.Topology
	if !t.Formed() || changing(s) || degraded(t, v) != "" {
		return nil
	}
	warning, known := f.latest(s, v, start)
	if !known {
		return nil
	}
	return condition(s, clusterstate.ConditionHeadroom, "recovery", warning, "there is enough disk space to replace any one node again")
}

// lossWarning returns a sentence about a node that could not be replaced for lack of disk space, or "". There is none if a provisioner
// would launch a node, or if the nodes are too few for any replacement.
func lossWarning(s *clusterstate.State, v view) string {
	t := s.Topology
	if v.provisions {
		return ""
	}
	disks := v.disks(t)
	if s.Condition(clusterstate.ConditionHeadroom) != "" {
		disks = disks.Grown(warningSlackPercent)
	}
	for _, n := range t.Members() {
		if fitsAnywhere(t, disks, disks.Disk(n.Incarnation).Used) || spareFor(s, n, disks, v) != nil {
			continue
		}
		others := slices.DeleteFunc(survivors(t, v), func(o placement.Node) bool { return o.ID == n.Incarnation })
		next, err := placement.Place(t, placement.StrategyEven, others, placement.Sizes{})
		if err != nil {
			continue
		}
		if len(disks.Shortages(placement.DemandOf(disks, placement.Moves(placement.Of(t), next)))) > 0 {
			return fmt.Sprintf("not enough disk space to replace a node: if %s fails, its replicas will not fit on the other nodes; add a node or disk space", n.Name)
		}
	}
	return ""
}

// fitsAnywhere reports whether each data node alone has the disk space for some bytes. That spares roomy clusters the planning.
func fitsAnywhere(t *topology.Topology, disks *space.Cluster, bytes uint64) bool {
	return !slices.ContainsFunc(t.Nodes, func(n topology.Node) bool { return n.Role == topology.Data && !disks.Disk(n.Incarnation).Fits(bytes) })
}
