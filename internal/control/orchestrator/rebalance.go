package orchestrator

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/control/placement"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// kindRebalance is the kind of operations by which the leader spreads slots more evenly.
const kindRebalance = "rebalance"

// measureEvery is how often the leader asks the nodes what they hold, measureTimeout how long one
// may take to answer.
const (
	measureEvery   = time.Minute
	measureTimeout = 5 * time.Second
)

// measuring asks the nodes what they hold, on the leader, if a plan needs that.
type measuring struct {
	o  *Orchestrator
	mu struct {
		sync.Mutex
		asked   time.Time
		running bool
		of      *topology.Topology // that the holdings were measured in
		at      time.Time
		held    placement.Holdings
	}
}

// held returns what the vnodes weigh, measured within the last minutes, or nil if that is not known.
// It starts a new measurement when one is due.
func (m *measuring) held(run context.Context, t *topology.Topology) placement.Holdings {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.mu.running && time.Since(m.mu.asked) >= measureEvery {
		m.mu.running, m.mu.asked = true, time.Now()
		m.o.workers.Go(func() { m.measure(run, t) })
	}
	if m.mu.of == nil {
		return nil
	}
	// Namespaces grow one after the other, each in epochs of its own. They must not wait for a measurement each.
	recent := time.Since(m.mu.at) < measureEvery && sameNamespaces(m.mu.of, t)
	if m.mu.of.Epoch != t.Epoch && !recent {
		return nil
	}
	return m.mu.held
}

func sameNamespaces(a, b *topology.Topology) bool {
	return slices.EqualFunc(a.Namespaces, b.Namespaces, func(x, y topology.Namespace) bool { return x.ID == y.ID })
}

// measure asks all members. If one does not answer, nothing is known.
func (m *measuring) measure(run context.Context, t *topology.Topology) {
	held, err := m.o.measure(run, t)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.running, m.mu.of, m.mu.at, m.mu.held = false, t, time.Now(), held
	if err != nil && run.Err() == nil {
		m.o.cfg.Logger.Warn("could not measure what vnodes hold", "err", err)
	}
}

func (o *Orchestrator) measure(run context.Context, t *topology.Topology) (placement.Holdings, error) {
	held := placement.NewHoldings(t)
	var loads []*adminv1.VnodeLoad
	for _, n := range t.Members() {
		use, err := o.askUse(run, n)
		if err != nil {
			return nil, fmt.Errorf("asking %s what it holds: %w", n.Name, err)
		}
		held.Add(t, use.GetVnodes())
		loads = append(loads, use.GetLoads()...)
	}
	return held.Weights(t, loads), nil
}

func (o *Orchestrator) askUse(run context.Context, n *topology.Node) (*adminv1.GetNodeUseResponse, error) {
	cc, err := o.transport.NewConn(n.Address)
	if err != nil {
		return nil, err
	}
	defer cc.Close()
	ctx, cancel := context.WithTimeout(run, measureTimeout)
	defer cancel()
	return adminv1.NewStatusServiceClient(cc).GetNodeUse(ctx, &adminv1.GetNodeUseRequest{})
}

// sizes returns what the vnodes hold, if slots are placed by bytes or a namespace has shards. known is false if that is needed and has
// not been measured.
func (v view) sizes(t *topology.Topology) (_ placement.Sizes, known bool) {
	weighs := t.Settings.Placement == topology.PlaceWeighted
	if !weighs && !t.HasShards() {
		return placement.Sizes{}, true
	}
	held := v.held()
	return placement.Sizes{Held: held, Weighs: weighs}, held != nil
}

// rebalance returns the command that begins to spread slots more evenly, if that is worth the moves
// and nothing else is in progress, or nil.
func rebalance(s *clusterstate.State, v view) *topologyv1.Command {
	t := s.Topology
	r := t.Settings.Rebalance
	if r.Policy != topology.RebalanceAuto || !quiet(s, v) {
		return nil
	}
	for _, op := range s.Operations {
		if op.Kind == kindRebalance && v.nowMillis-op.StartedMillis < r.Cooldown.Milliseconds() {
			return nil
		}
	}
	var held placement.Holdings
	settings := t.Settings
	if settings.Placement == topology.PlaceWeighted || t.WeighsPartitions() { // with partitions, the number of slots says little
		if settings.Placement, held = topology.PlaceWeighted, v.held(); held == nil {
			return nil
		}
	}
	current, nodes := placement.Of(t), placement.Members(t)
	// measure returns by how much the fullest node exceeds the mean, and how many vnodes have
	// replicas in fewer zones than they could.
	measure := func(a placement.Assignment) (above float64, crowded int) {
		slots, bytes := placement.Spread(t, a, nodes, held)
		if held != nil {
			slots = bytes
		}
		return slots.MaxOverMean - 1, placement.CrowdedIn(t.Settings.Layout(), a, nodes, placement.Uses(t)...)
	}
	before, crowded := measure(current)
	shards := placement.ShardEvenness(t, current, nodes, held)
	isUneven := func(e placement.Evenness) bool { return e.MaxOverMean-1 >= r.Threshold }
	if before < r.Threshold && crowded == 0 && !slices.ContainsFunc(shards, isUneven) {
		return nil
	}
	next, err := placement.Place(t, placement.StrategyOf(&settings), nodes, placement.Sizes{Held: held, Weighs: true})
	if err != nil {
		return nil // there are enough nodes for the present slots
	}
	if tooSmall(s, next, v.disks(t), v) != nil {
		return nil
	}
	after, left := measure(next)
	moves := placement.Moves(current, next)
	op := clusterstate.Operation{Kind: kindRebalance, Title: "slots are spread better", Moves: moves}
	if left < crowded { // an aborted operation can leave such vnodes
		op.Title = "replicas are spread over zones"
		return startOperation(s, op, "rebalance", "", fmt.Sprintf("%d vnodes have replicas in fewer zones than they could, and %d after %d moves: %s", crowded, left, len(moves), op.Title))
	}
	// A gain of less than half the threshold is not worth the moves, and might lead to another
	// rebalance soon. So might a plan that evens out one measure at the cost of the others.
	shardsAfter := placement.ShardEvenness(t, next, nodes, held)
	gain := before - after
	for i, then := range shardsAfter {
		gain += shards[i].MaxOverMean - then.MaxOverMean
	}
	if gain < r.Threshold/2 {
		return nil
	}
	for i, then := range shardsAfter {
		if now := shards[i]; isUneven(now) && now.MaxOverMean-then.MaxOverMean >= r.Threshold/2 {
			op.Title = "shards are spread better"
			return startOperation(s, op, "rebalance", "", fmt.Sprintf("a node has %.0f%% more of a sharded namespace than the mean, and %.0f%% after %d moves: %s",
				100*(now.MaxOverMean-1), 100*(then.MaxOverMean-1), len(moves), op.Title))
		}
	}
	if len(moves) == 0 || before < r.Threshold || before-after < r.Threshold/2 {
		return nil
	}
	return startOperation(s, op, "rebalance", "", fmt.Sprintf("a node has %.0f%% more than the mean, and %.0f%% after %d moves: %s", 100*before, 100*max(after, 0), len(moves), op.Title))
}

// quiet reports whether no other change is in progress, all members are healthy, and the busiest
// one has CPU left for moves.
func quiet(s *clusterstate.State, v view) bool {
	t := s.Topology
	if changing(s) || !v.knows(t) || degraded(t, v) != "" {
		return false
	}
	if slices.ContainsFunc(s.Provisions, func(p clusterstate.Provision) bool { return !p.State.Ended() }) {
		return false
	}
	for _, n := range t.Members() {
		if !v.healthy(n.Incarnation) || !v.fresh(n.Incarnation) || v.status(n.Incarnation).GetCpuUtilization() > t.Settings.Rebalance.QuietCPU {
			return false
		}
	}
	return true
}
