package node

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

const (
	// orchestratorTimeout bounds one call to one orchestrator, if the caller has no deadline.
	orchestratorTimeout = 3 * time.Second
	// hedgeDelay is how long an orchestrator may take before the next one is asked too.
	hedgeDelay = 200 * time.Millisecond
	// statusShare is the share of its client's time for which a node waits for the orchestrators' description of the cluster. It
	// needs the rest to describe the cluster itself.
	statusShare = 0.6
)

// leaderConn is a connection for clients of ControlService. It leads to any orchestrator that
// answers, since each forwards requests to the leader.
type leaderConn struct {
	dial      rpc.Transport
	addresses func() []string
	// accept returns why a response does not count, so that the next orchestrator is asked. May be
	// nil.
	accept func(response proto.Message) error
}

// NewStream implements grpc.ClientConnInterface.
func (c leaderConn) NewStream(context.Context, *grpc.StreamDesc, string, ...grpc.CallOption) (grpc.ClientStream, error) {
	return nil, errors.New("ControlService has no streams")
}

// Invoke implements grpc.ClientConnInterface. It sends a request to one orchestrator after the other
// until one answers or refuses it. If the request is repeatable, it does not wait long before it asks
// the next one as well. The error of another request that was sent and not answered has the reason
// OUTCOME_UNKNOWN: the next orchestrator might find that the change was made.
func (c leaderConn) Invoke(ctx context.Context, method string, request, response any, opts ...grpc.CallOption) error {
	type answer struct {
		from     string
		response proto.Message
		err      error
	}
	ctx, cancel := context.WithCancel(ctx)
	answers, waiting := make(chan answer), 0
	defer func() {
		cancel()
		for ; waiting > 0; waiting-- {
			<-answers
		}
	}()
	ask := func(address string) {
		got := answer{from: address, response: response.(proto.Message).ProtoReflect().New().Interface()}
		got.err = c.ask(ctx, address, method, request, got.response, opts)
		answers <- got
	}
	addresses, repeatable := c.addresses(), rpc.Repeatable(method, request)
	last := kverror.Errorf(codes.Unavailable, kverror.ReasonNoLeader, "no orchestrator is known")
	var unreachable []string
	for waiting > 0 || len(addresses) > 0 {
		if len(addresses) > 0 {
			go ask(addresses[0])
			addresses, waiting = addresses[1:], waiting+1
		}
		var hedge <-chan time.Time
		if repeatable && len(addresses) > 0 {
			hedge = time.After(hedgeDelay)
		}
		select {
		case <-hedge:
		case got := <-answers:
			waiting--
			if got.err == nil {
				proto.Merge(response.(proto.Message), got.response)
				return nil
			}
			e := kverror.AsError(got.err)
			if !mayAskAnother(e, repeatable) {
				return e
			}
			if ctx.Err() != nil {
				addresses = nil
			}
			if address := e.Details[kverror.DetailUnreachable]; address != "" && !slices.Contains(unreachable, address) {
				unreachable = append(unreachable, address)
			}
			last = kverror.Errorf(codes.Unavailable, kverror.ReasonNoLeader, "no orchestrator answers for its leader; %s: %s", got.from, e.Message)
		}
	}
	if len(unreachable) > 0 {
		return last.With(kverror.DetailUnreachable, strings.Join(unreachable, ","))
	}
	return last
}

// mayAskAnother reports whether a request goes to the next orchestrator after a failure. After NO_ANSWER there is no time for that.
func mayAskAnother(e *kverror.Error, repeatable bool) bool {
	if e.Code != codes.Unavailable || e.Reason == kverror.ReasonNoAnswer {
		return false
	}
	return repeatable || e.NothingDone()
}

// ask sends a request to one orchestrator. One that is paused or cut off does not use up the caller's time, because the transport
// gives up a connection that is not made within seconds.
func (c leaderConn) ask(ctx context.Context, address, method string, request any, response proto.Message, opts []grpc.CallOption) error {
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, orchestratorTimeout)
		defer cancel()
	}
	err := c.dial.AskOrchestrator(ctx, address, method, request, response, opts...)
	if err == nil && c.accept != nil {
		err = c.accept(response)
	}
	return err
}

// forwardToLeader is an interceptor that sends the requests of ControlService to the orchestrators.
func (n *Node) forwardToLeader(ctx context.Context, request any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	response := rpc.ControlResponse(info.FullMethod)
	switch request.(type) {
	case *adminv1.RegisterNodeRequest, *adminv1.GrantLeaseRequest, *adminv1.EvictCopiesRequest, *adminv1.RaiseLevelRequest, *adminv1.RegisterOrchestratorRequest:
		response = nil // only processes send them, and processes know the orchestrators
	}
	if response == nil {
		return handler(ctx, request)
	}
	ctx, cancel := rpc.WithShareOfDeadline(ctx, rpc.ForwardShare)
	defer cancel()
	if r, ok := request.(*adminv1.GetClusterStatusRequest); ok {
		return n.forwardStatus(ctx, r, handler)
	}
	if err := n.leader.Invoke(ctx, info.FullMethod, request, response); err != nil {
		return nil, err
	}
	// A client that stays at this node is to find what it has changed.
	epoch := uint64(0)
	switch r := response.(type) {
	case *adminv1.UpdateSettingsResponse:
		epoch = r.GetAfter().GetEpoch()
	case interface{ GetEpoch() uint64 }:
		epoch = r.GetEpoch()
	}
	ctx, endRefresh := context.WithTimeout(ctx, time.Second)
	defer endRefresh()
	_ = n.topologies.Refresh(ctx, epoch) // the change was made all the same
	return response, nil
}

// forwardStatus returns the leader's description of the cluster, or that of this node if no leader answers.
func (n *Node) forwardStatus(ctx context.Context, r *adminv1.GetClusterStatusRequest, here grpc.UnaryHandler) (any, error) {
	asking, cancel := rpc.WithShareOfDeadline(ctx, statusShare)
	defer cancel()
	response, err := adminv1.NewControlServiceClient(n.leader).GetClusterStatus(asking, r)
	if e := kverror.AsError(err); e != nil && (e.Reason == kverror.ReasonNoLeader || e.Reason == kverror.ReasonNoAnswer) {
		return here(ctx, r)
	}
	return response, err
}

// controlService describes the cluster when no orchestrator does. All other requests are forwarded.
type controlService struct {
	adminv1.UnimplementedControlServiceServer
	node *Node
}

func (s controlService) GetClusterStatus(ctx context.Context, _ *adminv1.GetClusterStatusRequest) (*adminv1.GetClusterStatusResponse, error) {
	return s.node.clusterStatus(ctx), nil
}

// tunnelTarget returns the address at which this node reaches a process of the cluster, for clients that cannot
// reach it themselves. In a cluster without TLS anybody can register a node with any address. So tunnelTarget
// accepts the address of another node only if that node has answered there.
func (n *Node) tunnelTarget(address string) (string, error) {
	t := n.fence.Topology()
	for i := range t.Orchestrators {
		if t.Orchestrators[i].Address == address {
			return address, nil
		}
	}
	for i := range t.Nodes {
		p := &t.Nodes[i]
		if p.Address != address {
			continue
		}
		if p.Incarnation == n.id.Incarnation {
			return address, nil
		}
		if l := n.peers.Link(p.Incarnation); l != nil {
			if <-l.Ready(); l.Up() { // an attempt to connect ends within seconds
				return l.Address(), nil
			}
		}
		return "", kverror.Errorf(codes.Unavailable, kverror.ReasonNoWay, "node %s does not answer node %s", p.Name, n.cfg.Name).With("node", p.Name)
	}
	return "", kverror.Errorf(codes.NotFound, kverror.ReasonNoWay, "no process of the cluster has the address %q", address).With("address", address)
}

// recoveryService takes part in a recovery of the control plane.
type recoveryService struct {
	adminv1.UnimplementedRecoveryServiceServer
	node *Node
}

func (s recoveryService) GetRecoveryState(context.Context, *adminv1.GetRecoveryStateRequest) (*adminv1.GetRecoveryStateResponse, error) {
	state, err := s.node.recoveryState()
	return &adminv1.GetRecoveryStateResponse{State: state}, err
}

func (s recoveryService) Seal(ctx context.Context, r *adminv1.SealRequest) (*adminv1.SealResponse, error) {
	if id := s.node.id.ClusterID; r.GetClusterId() != id {
		return nil, kverror.Errorf(codes.FailedPrecondition, kverror.ReasonWrongPeer, "this is cluster %s, not %s", id, r.GetClusterId())
	}
	if err := s.node.topologies.SetSeal(ctx, r.GetSeal()); err != nil {
		return nil, err
	}
	state, err := s.node.recoveryState()
	return &adminv1.SealResponse{State: state}, err
}

func (n *Node) recoveryState() (*adminv1.RecoveryState, error) {
	boots, err := n.store.Boots()
	if err != nil {
		return nil, err
	}
	s := &adminv1.RecoveryState{
		Name: n.cfg.Name, Incarnation: n.id.Incarnation, DataId: n.id.DataID, Boot: boots, BootId: n.registrar.bootID,
		Seal: n.topologies.PendingSeal(), SealedGeneration: n.topologies.Seal.Load().GetGeneration(),
	}
	if t := n.topologies.Current(); t.Epoch != 0 {
		s.Topology = t.Proto()
	}
	return s, nil
}
