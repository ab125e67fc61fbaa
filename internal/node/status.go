package node

import (
	"context"
	"fmt"
	"sync"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/coordinator"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// state returns what the node is doing, and why when it does not serve or serves
// reads only.
func (n *Node) state() (adminv1.NodeStatus_State, string) {
	if chans.IsClosed(n.stopping) {
		return adminv1.NodeStatus_STATE_STOPPING, "it was told to stop"
	}
	return n.servingState()
}

// servingState is state for a node that is not stopping. While a node stops, it still serves other nodes, if it may.
func (n *Node) servingState() (adminv1.NodeStatus_State, string) {
	if reason := n.removed.Load(); reason != nil {
		return adminv1.NodeStatus_STATE_REMOVED, *reason
	}
	t := n.fence.Topology()
	if t.Epoch > 0 && (t.Node(n.id.Incarnation) == nil || t.Lost(n.id.Incarnation)) {
		return adminv1.NodeStatus_STATE_REMOVED, n.removedIn(t)
	}
	if !t.Formed() {
		if t.Epoch == 0 {
			return adminv1.NodeStatus_STATE_STARTING, "waits for an orchestrator"
		}
		return adminv1.NodeStatus_STATE_STARTING, "waits for the ring to form"
	}
	if t.Version < topology.MinVersion {
		return adminv1.NodeStatus_STATE_STARTING, awaitsVersion
	}
	if r := n.copyGuard.Refusal(); r != nil {
		return r.State, r.Reason
	}
	if why := n.stalled.Load(); why != nil {
		return adminv1.NodeStatus_STATE_STALLED, *why
	}
	if why := n.diskFull(); why != "" {
		return adminv1.NodeStatus_STATE_SERVING, why
	}
	if why := n.topologies.Problem.Load(); why != nil {
		return adminv1.NodeStatus_STATE_SERVING, *why
	}
	if s := n.topologies.PendingSeal(); s != nil {
		return adminv1.NodeStatus_STATE_SERVING, fmt.Sprintf("sealed: waits for the orchestrators of generation %d, of recovery %s (kvctl recover continues it)", s.GetGeneration(), s.GetRecovery())
	}
	return adminv1.NodeStatus_STATE_SERVING, ""
}

// removedIn returns why a topology does not contain this data directory.
func (n *Node) removedIn(t *topology.Topology) string {
	if t.Lost(n.id.Incarnation) {
		return fmt.Sprintf("the cluster gave up #%d as lost in epoch %s, and other nodes now hold its records: start it with an empty data directory to join again", n.id.Incarnation, topology.EpochString(t.Node(n.id.Incarnation).LostEpoch))
	}
	return fmt.Sprintf("the cluster removed #%d in epoch %s or before: start it with an empty data directory to join again", n.id.Incarnation, topology.EpochString(t.Epoch))
}

// uptime returns how long the process has been running, by a clock that is never set.
func (n *Node) uptime() time.Duration { return time.Since(n.started) }

// refuse returns why the node must not serve records, or nil. A node without a ring
// serves: its coordinator has nothing to do and says so.
func (n *Node) refuse() error {
	s, reason := n.servingState()
	if s == adminv1.NodeStatus_STATE_SERVING || s == adminv1.NodeStatus_STATE_STARTING && !n.fence.Topology().Formed() {
		return nil
	}
	return notServing(kverror.ReasonNotReady, n.cfg.Name, s, reason)
}

// refuseClients is refuse for those who can go elsewhere.
func (n *Node) refuseClients() error {
	if n.cfg.role() == topology.Reporting {
		return kverror.Errorf(codes.FailedPrecondition, kverror.ReasonWrongPeer, "node %s is a reporting node: it answers only reports; use a data node for reads and writes", n.cfg.Name)
	}
	if s, reason := n.state(); s == adminv1.NodeStatus_STATE_STOPPING {
		return notServing(kverror.ReasonStopping, n.cfg.Name, s, reason)
	}
	return n.refuse()
}

// status describes the node. Probes ask for it, so it waits neither for the disk nor for requests. A node
// that is busy, or whose disk hangs, can still report that.
func (n *Node) status() *adminv1.NodeStatus {
	epoch := n.topologies.Applied() // before the state, which must not be of an older one
	state, reason := n.state()
	offset, opinions := n.clock.Offset()
	gets, puts, scans := n.coordinator.Stats()
	disk := n.disk.Load()
	s := &adminv1.NodeStatus{
		Incarnation: n.id.Incarnation, Name: n.cfg.Name, State: state, Reason: reason, Epoch: epoch,
		CpuUtilization: n.process.CPU(), MemoryBytes: n.process.MemoryBytes.Load(), DiskUsedBytes: disk.Used, DiskAvailableBytes: disk.Available,
		DiskReserveBytes: disk.Reserve, DiskLowForMs: uint64(disk.LowFor.Milliseconds()),
		Get: operationStats(gets), Put: operationStats(puts), Scan: operationStats(scans),
		ClockOffsetMs: offset.Milliseconds(), ClockOpinions: uint32(opinions), ClockOk: n.clock.MayCoordinate() == nil,
		ClockLeadMs: n.clock.LeadOfWall(), ClockProblem: n.clock.Problem(),
		UptimeMs: uint64(n.uptime().Milliseconds()), Software: n.cfg.Software,
		Unreachable: n.peers.Unreachable(), Connecting: n.peers.Connecting(), Limitations: n.limitations(), SampledAtMs: uint64(n.clock.Wall()),
		Queues: n.queues(), Corruptions: n.store.BitRot.Corruptions(),
		SettingsHash: n.topologies.SettingsHash(), ProcessSettingsHash: n.processHash,
		OldestSyncMs: uint64(n.store.Disk.OldestSync().Milliseconds()),
		Access:       n.accessStatus(), SupportsConditional: true, Level: uint32(n.cfg.Seams.version()), Links: n.links.Supervised(),
		Troubled: n.troubled(), Encryption: n.keyKeeper.Status(),
	}
	n.addSlowness(s)
	n.addBusyShards(s)
	for namespace, bytes := range n.partitions.Large() {
		s.LargePartitions = append(s.LargePartitions, &adminv1.PartitionSize{NamespaceId: namespace, Bytes: bytes})
	}
	for _, e := range n.guard.Expiring() {
		s.Expiring = append(s.Expiring, &adminv1.ExpiringLogin{User: e.User, By: e.By, ExpiresMs: uint64(e.Expires.UnixMilli())})
	}
	for _, q := range n.store.Quarantines.List() {
		if q.OfLogs() {
			continue
		}
		r := q.Vnodes()
		s.Quarantines = append(s.Quarantines, &adminv1.VnodeRange{
			FirstNamespaceId: r.First.Namespace, FirstVnode: r.First.Vnode, LastNamespaceId: r.Last.Namespace, LastVnode: r.Last.Vnode,
		})
	}
	for _, b := range n.hints.Backlog() {
		s.Hints = append(s.Hints, &adminv1.HintBacklog{Target: b.Target, Count: b.Count, Bytes: uint64(b.Bytes), OldestMs: uint64(b.OldestMillis)})
		s.WriteBacklog += uint32(b.Count)
	}
	for _, f := range n.assignments.Fillings() {
		s.Fillings = append(s.Fillings, &adminv1.Filling{
			Vnode: f.Vnode, NamespaceId: f.Namespace, AssignedEpoch: f.Epoch, Complete: f.Complete, Records: f.Records, Bytes: f.Bytes, WaitsFor: f.WaitsFor, Closed: f.Closed,
		})
	}
	for _, p := range n.copies.Progress() {
		out := &adminv1.CopyProgress{Vnode: p.Vnode, NamespaceId: p.Namespace, SinceEpoch: p.Since, Joined: p.Joined, WaitsFor: p.WaitsFor}
		if p.Known {
			out.CompleteAtMs = uint64(n.clock.Wall() - p.Behind.Milliseconds())
		}
		s.Copies = append(s.Copies, out)
	}
	s.LeaseMs = uint64(n.leases.Remaining(n.fence.Topology()).Milliseconds())
	s.RequestsInFlight = uint32(n.coordinator.InFlight().Requests)
	return s
}

func (n *Node) queues() []*adminv1.QueueDepth {
	f := n.coordinator.InFlight()
	return []*adminv1.QueueDepth{
		{Name: "requests", Depth: uint64(f.Requests), Capacity: uint64(f.Limit)},
		{Name: "write_bytes", Depth: uint64(f.WriteBytes), Capacity: uint64(f.MaxWriteBytes)},
		{Name: "replica_calls", Depth: uint64(n.peers.Pending())},
		{Name: "hints_to_write", Depth: uint64(n.hints.Queued())},
	}
}

func operationStats(s coordinator.Snapshot) *adminv1.OperationStats {
	return &adminv1.OperationStats{
		PerSecond: s.PerSecond, P50Us: uint64(s.P50.Microseconds()), P99Us: uint64(s.P99.Microseconds()), Total: s.Total, Errors: s.Errors,
	}
}

// healthOf returns the health of the nodes of a topology, as this node sees it.
func (n *Node) healthOf(t *topology.Topology) []*topologyv1.NodeHealth {
	out := make([]*topologyv1.NodeHealth, 0, len(t.Nodes))
	for i := range t.Nodes {
		h := &topologyv1.NodeHealth{Incarnation: t.Nodes[i].Incarnation, State: topologyv1.NodeHealth_STATE_HEALTHY, Slow: n.peers.Slow(t.Nodes[i].Incarnation)}
		if why := n.peers.DownReason(t.Nodes[i].Incarnation); why != "" {
			h.State, h.Reason = topologyv1.NodeHealth_STATE_UNHEALTHY, why
		}
		if s, reason := n.state(); t.Nodes[i].Incarnation == n.id.Incarnation && s != adminv1.NodeStatus_STATE_SERVING {
			h.State, h.Reason = topologyv1.NodeHealth_STATE_UNHEALTHY, topology.StateText(s)+": "+reason
		}
		out = append(out, h)
	}
	return out
}

// peerHealth is what watchers are woken for.
type peerHealth struct{ alive, slow bool }

// detectHealthChanges wakes watchers when a node has died or come back, or has become slow or quick.
func (n *Node) detectHealthChanges() {
	health := map[uint64]peerHealth{}
	changed := false
	n.watched.Lock()
	defer n.watched.Unlock()
	for _, p := range n.fence.Topology().Nodes {
		health[p.Incarnation] = peerHealth{alive: n.peers.DownReason(p.Incarnation) == "", slow: n.peers.Slow(p.Incarnation)}
		changed = changed || health[p.Incarnation] != n.watched.health[p.Incarnation]
	}
	n.watched.health = health
	if changed {
		close(n.watched.changed)
		n.watched.changed = make(chan struct{})
	}
}

func (n *Node) healthChanged() <-chan struct{} {
	n.watched.Lock()
	defer n.watched.Unlock()
	return n.watched.changed
}

// statusTimeout bounds the status request to one peer.
const statusTimeout = time.Second

// clusterStatus describes the cluster without an orchestrator.
func (n *Node) clusterStatus(ctx context.Context) *adminv1.GetClusterStatusResponse {
	t := n.fence.Topology()
	resp := &adminv1.GetClusterStatusResponse{Topology: t.WithoutAccess().Proto(), AnsweredBy: n.cfg.Name}
	resp.Nodes = make([]*adminv1.ObservedNode, len(t.Nodes))
	var wg sync.WaitGroup
	for i, h := range n.healthOf(t) {
		o := &adminv1.ObservedNode{Health: h, Gossip: n.peers.GossipState(h.GetIncarnation())}
		resp.Nodes[i] = o
		if h.GetIncarnation() == n.id.Incarnation {
			o.Status = n.status()
			continue
		}
		if !n.peers.MayAnswer(h.GetIncarnation()) {
			continue
		}
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, statusTimeout)
			defer cancel()
			if s, err := adminv1.NewStatusServiceClient(n.peers.Conn(h.GetIncarnation())).GetNodeStatus(ctx, &adminv1.GetNodeStatusRequest{}); err == nil {
				o.Status = s.GetStatus()
			}
		})
	}
	for _, o := range t.Orchestrators {
		observed := &adminv1.ObservedOrchestrator{Name: o.Name}
		resp.Orchestrators = append(resp.Orchestrators, observed)
		wg.Go(func() { n.observeOrchestrator(ctx, o.Address, observed) })
	}
	wg.Wait()
	return resp
}

// observeOrchestrator asks an orchestrator for its status. It may run and say why it has no leader.
func (n *Node) observeOrchestrator(ctx context.Context, address string, out *adminv1.ObservedOrchestrator) {
	cc, err := n.transport.NewConn(address)
	if err != nil {
		return
	}
	defer cc.Close()
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	resp, err := adminv1.NewStatusServiceClient(cc).GetOrchestratorStatus(ctx, &adminv1.GetOrchestratorStatusRequest{})
	if err == nil {
		out.Reachable, out.Status = true, resp.GetStatus()
	}
}

func notServing(reason, name string, s adminv1.NodeStatus_State, why string) *kverror.Error {
	return kverror.Errorf(codes.Unavailable, reason, "node %s is %s: %s", name, topology.StateText(s), why)
}

// load returns how close the node is to its limit of requests, 0 to 1.
func (n *Node) load() float64 {
	f := n.coordinator.InFlight()
	return max(float64(f.Requests)/float64(f.MaxRequests), float64(f.WriteBytes)/float64(f.MaxWriteBytes))
}

// limitations returns what the node does not do at present although it serves. Each reason continues a
// sentence that begins with the name of the node.
func (n *Node) limitations() (out []*adminv1.Limitation) {
	limit := func(kind adminv1.Limitation_Kind, format string, args ...any) {
		out = append(out, &adminv1.Limitation{Kind: kind, Reason: fmt.Sprintf(format, args...)})
	}
	if why := n.diskFull(); why != "" {
		limit(adminv1.Limitation_KIND_STORES_NO_VALUES, "%s", why)
	}
	switch offset, _ := n.clock.Offset(); {
	case n.clock.CheckOffset() != nil:
		limit(adminv1.Limitation_KIND_COORDINATES_NO_READS, "has stopped coordinating: %s", n.clock.Problem())
		limit(adminv1.Limitation_KIND_COORDINATES_NO_WRITES, "has stopped coordinating: %s", n.clock.Problem())
	case n.clock.MayCoordinate() != nil:
		limit(adminv1.Limitation_KIND_COORDINATES_NO_WRITES, "has stopped coordinating writes: %s", n.clock.Problem())
	case offset > replica.MaxFirstHandAhead*time.Millisecond:
		limit(adminv1.Limitation_KIND_COORDINATES_NO_WRITES, "cannot coordinate writes, for the other replicas refuse versions from the future: %s", n.clock.Problem())
	}
	if refused := n.coordinator.Refused(); refused > 0 {
		limit(adminv1.Limitation_KIND_OVERLOADED, "is overloaded: it refused %d requests in the last 10 to 20 s", refused)
	}
	return out
}

// diskFull returns why the node stores no new values, or "".
func (n *Node) diskFull() string {
	if reason := n.store.Disk.RefusesRecords(); reason != "" {
		return fmt.Sprintf("refuses new values because its disk is almost full (%s): delete data, free space, or add nodes", reason)
	}
	return ""
}

func (s statusService) ListLinks(ctx context.Context, _ *adminv1.ListLinksRequest) (*adminv1.ListLinksResponse, error) {
	return s.node.links.List(ctx)
}
