package orchestrator

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/control/raftgroup"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// mdForwarded marks a request that another orchestrator has forwarded. It is forwarded only once.
const mdForwarded = "kvasir-forwarded"

// maxConflicts limits how often a change is decided again because the topology has changed
// meanwhile.
const maxConflicts = 10

// propose proposes a command, and returns its result once it has been applied.
func (o *Orchestrator) propose(ctx context.Context, cmd *topologyv1.Command) (applied, error) {
	if cmd.Change != nil {
		cmd.Change.AtMs = uint64(o.cfg.Seams.WallClock())
	}
	b, err := proto.Marshal(cmd)
	if err != nil {
		return applied{}, err
	}
	res, err := o.raft.Propose(ctx, b)
	if err != nil {
		return applied{}, consensusError(err)
	}
	a := res.(applied)
	return a, a.err
}

// consensusError turns an error of Raft into one that says what it means for the request.
func consensusError(err error) error {
	switch {
	case errors.Is(err, raftgroup.ErrNotLeader):
		return noLeader()
	case errors.Is(err, raftgroup.ErrTimeout):
		return kverror.Errorf(codes.Unavailable, kverror.ReasonOutcomeUnknown,
			"outcome unknown: a majority of the orchestrators did not confirm the change in time, so it may or may not have been made")
	case errors.Is(err, raftgroup.ErrLeadershipLost), errors.Is(err, raftgroup.ErrClosed):
		return outcomeUnknown()
	}
	return err
}

func outcomeUnknown() error {
	return kverror.Errorf(codes.Unavailable, kverror.ReasonOutcomeUnknown, "outcome unknown: the orchestrators' leader changed, stopped or lost its majority, so the change may or may not have been made")
}

func noLeader() error {
	e := kverror.Errorf(codes.Unavailable, kverror.ReasonNoLeader, "the orchestrators have no leader: less than a majority of them is running, or an election is in progress")
	e.RetryAfter = 200 * time.Millisecond
	return e
}

// change decides on a command and proposes it, again if another change came in between.
func (o *Orchestrator) change(ctx context.Context, decide func(*clusterstate.State) (*topologyv1.Command, error)) (applied, error) {
	if err := o.behind(ctx); err != nil {
		return applied{}, err
	}
	for tries := 0; ; tries++ {
		s := o.machine.state.Load()
		if s == nil || s.Topology.Version < topology.MinVersion { // the first command of a leader changes both
			return applied{}, noLeader()
		}
		cmd, err := decide(s)
		if err != nil {
			return applied{}, err
		}
		a, err := o.propose(ctx, cmd)
		if r, ok := errors.AsType[*topology.Refusal](err); ok && r.Reason == topology.ReasonEpochChanged && tries < maxConflicts {
			continue
		}
		return a, err
	}
}

// controlService answers on the leader. Other orchestrators pass requests on to it.
type controlService struct {
	adminv1.UnimplementedControlServiceServer
	o *Orchestrator
}

// forwardToLeader is an interceptor that sends the requests of ControlService to the leader, unless this
// orchestrator leads.
func (o *Orchestrator) forwardToLeader(ctx context.Context, request any, info *grpc.UnaryServerInfo, here grpc.UnaryHandler) (any, error) {
	response := rpc.ControlResponse(info.FullMethod)
	if response == nil {
		return here(ctx, request)
	}
	if r, ok := request.(*adminv1.RegisterNodeRequest); ok {
		o.noteCluster(r.GetClusterId())
	}
	if err := o.superseded(0); err != nil {
		return nil, err
	}
	ctx, cancel := rpc.WithShareOfDeadline(ctx, rpc.ForwardShare)
	defer cancel()
	if o.leads() {
		// Changes are refused where they are decided on.
		if err := o.orphaned(); err != nil && rpc.Repeatable(info.FullMethod, request) {
			return nil, err
		}
		return here(ctx, request)
	}
	in, _ := metadata.FromIncomingContext(ctx)
	address, ok := o.leaderAddress()
	if !ok || len(in.Get(mdForwarded)) > 0 {
		return nil, noLeader()
	}
	ctx = metadata.AppendToOutgoingContext(ctx, mdForwarded, o.cfg.Name)
	if err := o.transport.AskOrchestrator(ctx, address, info.FullMethod, request, response); err != nil {
		return nil, err
	}
	return response, nil
}

// maxChangesWait limits how long ListChanges waits for a change.
const maxChangesWait = 30 * time.Second

func (s controlService) ListChanges(ctx context.Context, r *adminv1.ListChangesRequest) (*adminv1.ListChangesResponse, error) {
	wait := time.NewTimer(min(time.Duration(r.GetWaitMs())*time.Millisecond, maxChangesWait))
	defer wait.Stop()
	for {
		changed := s.o.machine.changed()
		state := s.o.machine.state.Load()
		if state == nil {
			return nil, noLeader()
		}
		resp := &adminv1.ListChangesResponse{}
		for _, c := range state.History {
			if c.Number > r.GetAfter() && (r.GetSubject() == "" || c.Subject == r.GetSubject()) && (r.GetName() == "" || c.Name == r.GetName()) {
				resp.Changes = append(resp.Changes, c.Proto())
			}
		}
		if n := int(r.GetLimit()); n > 0 && len(resp.Changes) > n {
			resp.Changes = resp.Changes[len(resp.Changes)-n:]
		}
		if len(resp.Changes) > 0 {
			return resp, nil
		}
		select {
		case <-changed:
		case <-wait.C:
			return resp, nil
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-s.o.stopping:
			return resp, nil
		}
	}
}

func (s controlService) HoldBack(ctx context.Context, r *adminv1.HoldBackRequest) (*adminv1.HoldBackResponse, error) {
	t, err := s.ofCluster(r.GetClusterId())
	if err != nil {
		return nil, err
	}
	subject, what := "node", "drained: it gets no data until people ask for it"
	if n := t.Node(r.GetIncarnation()); n != nil && n.Role == topology.Reporting {
		subject = "reporting"
	}
	if !r.GetHeld() {
		what = "no longer drained"
	}
	name := t.NodeName(r.GetIncarnation())
	_, err = s.o.changeFor(ctx, func(*clusterstate.State) (*topologyv1.Command, error) {
		return &topologyv1.Command{
			Change:    &topologyv1.Change{Subject: subject, Name: name, What: fmt.Sprintf("%s, #%d, is %s", name, r.GetIncarnation(), what)},
			Mutations: []*topologyv1.Mutation{{Kind: &topologyv1.Mutation_HoldBack{HoldBack: &topologyv1.HoldBack{Incarnation: r.GetIncarnation(), Held: r.GetHeld()}}}},
		}, nil
	})
	if err != nil {
		return nil, err
	}
	return &adminv1.HoldBackResponse{}, nil
}

func (s controlService) ListProvisions(context.Context, *adminv1.ListProvisionsRequest) (*adminv1.ListProvisionsResponse, error) {
	state := s.o.machine.state.Load()
	if state == nil {
		return nil, noLeader()
	}
	return &adminv1.ListProvisionsResponse{Provisions: topology.Convert(state.Provisions, clusterstate.Provision.Proto)}, nil
}
