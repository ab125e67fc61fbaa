package orchestrator

import (
	"context"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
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
	resp.Orchestrators = s.o.observeAll(ctx, s.o.members(), statusTimeout)
	return resp, nil
}

// observeAll returns the status of each of some orchestrators.
func (o *Orchestrator) observeAll(ctx context.Context, members []member, timeout time.Duration) []*adminv1.ObservedOrchestrator {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	out := make([]*adminv1.ObservedOrchestrator, len(members))
	var wg sync.WaitGroup
	for i, p := range members {
		wg.Go(func() { out[i] = o.observe(ctx, p) })
	}
	wg.Wait()
	return out
}

// observe returns the status of an orchestrator.
func (o *Orchestrator) observe(ctx context.Context, m member) *adminv1.ObservedOrchestrator {
	out := &adminv1.ObservedOrchestrator{Name: m.Name, Joining: !m.voter}
	if m.Name == o.cfg.Name {
		out.Reachable, out.Status = true, o.status()
	} else if status, err := o.statusAt(ctx, m.Address); err == nil && status.GetName() == m.Name {
		out.Reachable, out.Status = true, status
	}
	return out
}

// statusAt returns the status of the orchestrator at an address.
func (o *Orchestrator) statusAt(ctx context.Context, address string) (*adminv1.OrchestratorStatus, error) {
	if err := rpc.CheckAddress(address, true); err != nil {
		return nil, err
	}
	cc, err := o.transport.NewConn(address)
	if err != nil {
		return nil, err
	}
	defer cc.Close()
	resp, err := adminv1.NewStatusServiceClient(cc).GetOrchestratorStatus(ctx, &adminv1.GetOrchestratorStatusRequest{})
	return resp.GetStatus(), err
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
	self, _ := o.cfg.Self()
	s := &adminv1.OrchestratorStatus{
		Name: o.cfg.Name, RaftState: r.State, Leader: r.Leader, Term: r.Term, AppliedIndex: r.Applied,
		UptimeMs: uint64(time.Since(o.started).Milliseconds()), Software: o.cfg.Software,
		Access: o.transport.AccessStatus(), SupportsConditional: true, Level: uint32(o.cfg.Seams.version()), HeldVersion: uint32(o.cfg.HoldVersion),
		RaftAddress: self.RaftAddress, FoundsAlone: len(o.cfg.Peers) == 1 && !o.cfg.Join, Encryption: o.keyKeeper.Status(),
	}
	disk := o.raft.Disk()
	s.SlowSyncMs, s.SlowForMs = uint64(disk.Delay.Milliseconds()), uint64(disk.Chronic.Milliseconds())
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
