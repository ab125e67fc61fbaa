package orchestrator

import (
	"context"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// statusTimeout limits the request for another orchestrator's status, where a missing answer refuses nothing.
const statusTimeout = 500 * time.Millisecond

func (s controlService) GetClusterStatus(ctx context.Context, _ *adminv1.GetClusterStatusRequest) (*adminv1.GetClusterStatusResponse, error) {
	state := s.o.machine.state.Load()
	if state == nil {
		return nil, noLeader()
	}
	t := state.Topology
	resp := &adminv1.GetClusterStatusResponse{
		Topology: t.WithoutAccess().Proto(), AnsweredBy: s.o.cfg.Name, ControlPlaneAvailable: true, HeldBack: state.DrainedNodes(),
		Conditions: topology.Convert(state.Conditions, clusterstate.Condition.Proto),
		Losses:     topology.Convert(state.Losses, clusterstate.Loss.Proto),
		Found:      topology.Convert(state.Health, clusterstate.FoundHealth.Proto),
	}
	for _, n := range t.Nodes {
		resp.Nodes = append(resp.Nodes, s.o.health.observed(n.Incarnation))
	}
	resp.Orchestrators = s.o.observeAll(ctx, statusTimeout)
	return resp, nil
}

// observeAll returns the status of every orchestrator.
func (o *Orchestrator) observeAll(ctx context.Context, timeout time.Duration) []*adminv1.ObservedOrchestrator {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	out := make([]*adminv1.ObservedOrchestrator, len(o.cfg.Peers))
	var wg sync.WaitGroup
	for i, p := range o.cfg.Peers {
		wg.Go(func() { out[i] = o.observe(ctx, p) })
	}
	wg.Wait()
	return out
}

// observe returns the status of an orchestrator.
func (o *Orchestrator) observe(ctx context.Context, p Peer) *adminv1.ObservedOrchestrator {
	out := &adminv1.ObservedOrchestrator{Name: p.Name}
	if p.Name == o.cfg.Name {
		out.Reachable, out.Status = true, o.status()
		return out
	}
	cc, err := o.transport.NewConn(p.Address)
	if err != nil {
		return out
	}
	defer cc.Close()
	resp, err := adminv1.NewStatusServiceClient(cc).GetOrchestratorStatus(ctx, &adminv1.GetOrchestratorStatusRequest{})
	if err == nil {
		out.Reachable, out.Status = true, resp.GetStatus()
	}
	return out
}

// statusService reports the status of this process.
type statusService struct {
	adminv1.UnimplementedStatusServiceServer
	o *Orchestrator
}

func (s statusService) GetOrchestratorStatus(context.Context, *adminv1.GetOrchestratorStatusRequest) (*adminv1.GetOrchestratorStatusResponse, error) {
	return &adminv1.GetOrchestratorStatusResponse{Status: s.o.status()}, nil
}

func (o *Orchestrator) status() *adminv1.OrchestratorStatus {
	r := o.raft.Status()
	s := &adminv1.OrchestratorStatus{
		Name: o.cfg.Name, RaftState: r.State, Leader: r.Leader, Term: r.Term, AppliedIndex: r.Applied,
		UptimeMs: uint64(time.Since(o.started).Milliseconds()), Software: o.cfg.Software,
		Access: o.transport.AccessStatus(), SupportsConditional: true, Level: uint32(o.cfg.Seams.version()), HeldVersion: uint32(o.cfg.HoldVersion),
	}
	if err := o.refusal(); err != nil {
		s.Refusal = kverror.AsError(err).Message
	}
	if t := o.machine.topology(); t != nil {
		s.Epoch = t.Epoch
	}
	if !r.LastContact.IsZero() {
		s.LeaderContactMs = uint64(max(0, time.Since(r.LastContact).Milliseconds()))
	}
	return s
}
