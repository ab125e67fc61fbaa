package node

import (
	"context"
	"errors"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

const (
	// orchestratorTimeout bounds one call to one orchestrator.
	orchestratorTimeout = 3 * time.Second
	// hedgeDelay is how long an orchestrator may take before the next one is asked too.
	hedgeDelay = 200 * time.Millisecond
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
		sent     bool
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
		got.sent, got.err = c.ask(ctx, address, method, request, got.response, opts)
		answers <- got
	}
	addresses, repeatable := c.addresses(), rpc.Repeatable(method, request)
	last := kverror.Errorf(codes.Unavailable, kverror.ReasonNoLeader, "no orchestrator is known")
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
			unanswered := e.Code == codes.Unavailable || e.Code == codes.DeadlineExceeded || e.Code == codes.Canceled
			if !repeatable && unanswered && got.sent && !e.NothingDone() {
				return kverror.Errorf(codes.Unavailable, kverror.ReasonOutcomeUnknown, "the change may have been made or not; orchestrator %s: %s", got.from, e.Message)
			}
			if !unanswered || ctx.Err() != nil {
				return e
			}
			last = kverror.Errorf(codes.Unavailable, kverror.ReasonNoLeader, "no orchestrator answers for its leader; %s: %s", got.from, e.Message)
		}
	}
	return last
}

// ask sends a request to one orchestrator, and reports whether the request has left this process.
func (c leaderConn) ask(ctx context.Context, address, method string, request any, response proto.Message, opts []grpc.CallOption) (sent bool, _ error) {
	cc, err := c.dial.NewConn(address)
	if err != nil {
		return false, err
	}
	defer cc.Close()
	ctx, cancel := context.WithTimeout(ctx, orchestratorTimeout)
	defer cancel()
	var sentTo peer.Peer // stays empty when the request never left
	err = cc.Invoke(ctx, method, request, response, slices.Concat(opts, []grpc.CallOption{grpc.Peer(&sentTo)})...)
	if err == nil && c.accept != nil {
		err = c.accept(response)
	}
	return sentTo.Addr != nil, err
}

// forwardToLeader is an interceptor that sends the requests of ControlService to the orchestrators.
func (n *Node) forwardToLeader(ctx context.Context, request any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	response := rpc.ControlResponse(info.FullMethod)
	switch request.(type) {
	case *adminv1.RegisterNodeRequest, *adminv1.GrantLeaseRequest, *adminv1.EvictCopiesRequest, *adminv1.RaiseLevelRequest:
		response = nil // only nodes send them, and nodes know the orchestrators
	}
	if response == nil {
		return handler(ctx, request)
	}
	if err := n.leader.Invoke(ctx, info.FullMethod, request, response); err != nil {
		if info.FullMethod == adminv1.ControlService_GetClusterStatus_FullMethodName && kverror.AsError(err).Reason == kverror.ReasonNoLeader {
			return handler(ctx, request)
		}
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
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	_ = n.topologies.Refresh(ctx, epoch) // the change was made all the same
	return response, nil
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
