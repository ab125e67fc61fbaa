package node

import (
	"context"
	"strconv"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/coordinator"
	"github.com/kvasirdb/kvasir/internal/transport/access"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// kvService serves clients, by streams and unary calls.
type kvService struct {
	kvv1.UnsafeKVServiceServer // Coordinator has the methods that are missing here
	*coordinator.Coordinator
	node *Node
}

func (s kvService) Put(ctx context.Context, r *kvv1.PutRequest) (*kvv1.PutResponse, error) {
	return wait(ctx, r, s.Coordinator.Put)
}

func (s kvService) Get(ctx context.Context, r *kvv1.GetRequest) (*kvv1.GetResponse, error) {
	return wait(ctx, r, s.Coordinator.Get)
}

func (s kvService) Delete(ctx context.Context, r *kvv1.DeleteRequest) (*kvv1.DeleteResponse, error) {
	return wait(ctx, r, s.Coordinator.Delete)
}

func (s kvService) SetTTL(ctx context.Context, r *kvv1.SetTTLRequest) (*kvv1.SetTTLResponse, error) {
	return wait(ctx, r, s.Coordinator.SetTTL)
}

func (s kvService) Increment(ctx context.Context, r *kvv1.IncrementRequest) (*kvv1.IncrementResponse, error) {
	return wait(ctx, r, s.Coordinator.Increment)
}

func (s kvService) Append(ctx context.Context, r *kvv1.AppendRequest) (*kvv1.AppendResponse, error) {
	return wait(ctx, r, s.Coordinator.Append)
}

func (s kvService) Commit(ctx context.Context, r *kvv1.CommitRequest) (*kvv1.CommitResponse, error) {
	return wait(ctx, r, s.Coordinator.Commit)
}

func (s kvService) GetAll(ctx context.Context, r *kvv1.GetAllRequest) (*kvv1.GetAllResponse, error) {
	return wait(ctx, r, s.Coordinator.GetAll)
}

// wait serves a request for one key and waits for the response.
func wait[Q, R any](ctx context.Context, r Q, serve func(context.Context, coordinator.Limits, Q, func(R, error))) (resp R, err error) {
	deadline, _ := ctx.Deadline()
	answered := make(chan struct{})
	serve(ctx, coordinator.Limits{Deadline: deadline}, r, func(m R, e error) {
		resp, err = m, e
		close(answered)
	})
	<-answered
	return resp, err
}

func (s kvService) Batch(ctx context.Context, r *kvv1.BatchRequest) (*kvv1.BatchResponse, error) {
	return s.Coordinator.Batch(ctx, time.Time{}, r)
}

func (s kvService) Redis(ctx context.Context, r *kvv1.RedisRequest) (*kvv1.RedisResponse, error) {
	if r.GetEpoch() > s.node.fence.Topology().Epoch {
		_ = s.node.refreshFrom(ctx, r.GetEpoch(), 0) // at worst, the namespace is not found
	}
	return s.node.interpreter.Serve(ctx, r)
}

// Session serves a client's stream. Batches, scans and restores get a goroutine each.
func (s kvService) Session(stream grpc.BidiStreamingServer[kvv1.SessionRequest, kvv1.SessionResponse]) error {
	md := metadata.Pairs(rpc.MDCluster, s.node.id.ClusterID, rpc.MDIncarnation, strconv.FormatUint(s.node.id.Incarnation, 10),
		rpc.MDUptime, strconv.FormatInt(s.node.uptime().Milliseconds(), 10), rpc.MDWall, strconv.FormatInt(s.node.clock.Wall(), 10))
	trips := newRoundTrips(s.node.uptime())
	caller := access.CallerOf(stream.Context())
	return rpc.Serve(rpc.KVServerStream(stream), md, rpc.KV, s.node.pool,
		func(ctx context.Context, received time.Time, calls []*kvv1.SessionCall, reply func(*kvv1.SessionReply)) func() {
			a, now := arrival{received: received}, time.Now()
			if send := reply; s.node.process.Busy(now) {
				reply = func(r *kvv1.SessionReply) {
					r.Busy = true
					send(r)
				}
			}
			if since, ok := s.sinceSent(now, calls[len(calls)-1]); ok { // it has waited least
				a.roundTrip = trips.note(s.node.uptime(), max(0, since))
			}
			t := s.node.fence.Topology()
			free := caller.Free(t)
			var blocking []checkedCall
			for _, c := range s.shedLoad(a, calls, reply) {
				p := checkedCall{SessionCall: c, ctx: ctx, reply: reply}
				if c.GetWantsTimes() {
					p.collectTimes()
				}
				if !free && !p.check(t, caller) {
					continue
				}
				if p.ahead || !s.serveKey(p.ctx, a, c, p.reply) {
					blocking = append(blocking, p)
				}
			}
			if len(blocking) == 0 {
				return nil
			}
			return func() {
				var wg sync.WaitGroup
				defer wg.Wait()
				for _, p := range blocking[1:] {
					s.node.pool.GoFor(&wg, func() { s.serveBlocking(a, caller, p) })
				}
				s.serveBlocking(a, caller, blocking[0])
			}
		})
}

// serveLocal serves a request for one key that a client in this process makes for its users, whose rights are checked already.
func (s kvService) serveLocal(ctx context.Context, c *kvv1.SessionCall, reply func(*kvv1.SessionReply)) {
	now := time.Now()
	if deadline, ok := ctx.Deadline(); ok {
		c.TimeoutMs = uint32(max(1, deadline.Sub(now).Milliseconds()))
	}
	// A time to start by is that of a user, who may be far away. It does not tell how long the request has waited for a processor.
	s.serveKey(ctx, arrival{received: now, roundTrip: rpc.StartWithin}, c, reply)
}

// serveKey serves a request for one key or a transaction, and returns false for other requests. It does not wait: the
// goroutine that receives the last reply of a replica sends the response.
func (s kvService) serveKey(ctx context.Context, a arrival, c *kvv1.SessionCall, reply func(*kvv1.SessionReply)) bool {
	now := time.Now()
	waited, deadline := s.waited(now, a, c)
	s.Admission.Waited(now, waited)
	limits := coordinator.Limits{Arrived: now, Deadline: deadline, StartBy: s.startBy(c), Waited: waited}
	switch r := c.GetRequest().(type) {
	case *kvv1.SessionCall_Get:
		s.Coordinator.Get(ctx, limits, r.Get, func(m *kvv1.GetResponse, err error) {
			reply(replyTo(c, &kvv1.SessionReply{Response: &kvv1.SessionReply_Get{Get: m}}, err))
		})
	case *kvv1.SessionCall_Put:
		s.Coordinator.Put(ctx, limits, r.Put, func(m *kvv1.PutResponse, err error) {
			reply(replyTo(c, &kvv1.SessionReply{Response: &kvv1.SessionReply_Put{Put: m}}, err))
		})
	case *kvv1.SessionCall_Delete:
		s.Coordinator.Delete(ctx, limits, r.Delete, func(m *kvv1.DeleteResponse, err error) {
			reply(replyTo(c, &kvv1.SessionReply{Response: &kvv1.SessionReply_Delete{Delete: m}}, err))
		})
	case *kvv1.SessionCall_SetTtl:
		s.Coordinator.SetTTL(ctx, limits, r.SetTtl, func(m *kvv1.SetTTLResponse, err error) {
			reply(replyTo(c, &kvv1.SessionReply{Response: &kvv1.SessionReply_SetTtl{SetTtl: m}}, err))
		})
	case *kvv1.SessionCall_Increment:
		s.Coordinator.Increment(ctx, limits, r.Increment, func(m *kvv1.IncrementResponse, err error) {
			reply(replyTo(c, &kvv1.SessionReply{Response: &kvv1.SessionReply_Increment{Increment: m}}, err))
		})
	case *kvv1.SessionCall_Append:
		s.Coordinator.Append(ctx, limits, r.Append, func(m *kvv1.AppendResponse, err error) {
			reply(replyTo(c, &kvv1.SessionReply{Response: &kvv1.SessionReply_Append{Append: m}}, err))
		})
	case *kvv1.SessionCall_Commit:
		s.Coordinator.Commit(ctx, limits, r.Commit, func(m *kvv1.CommitResponse, err error) {
			reply(replyTo(c, &kvv1.SessionReply{Response: &kvv1.SessionReply_Commit{Commit: m}}, err))
		})
	case *kvv1.SessionCall_GetAll:
		s.Coordinator.GetAll(ctx, limits, r.GetAll, func(m *kvv1.GetAllResponse, err error) {
			reply(replyTo(c, &kvv1.SessionReply{Response: &kvv1.SessionReply_GetAll{GetAll: m}}, err))
		})
	default:
		return false
	}
	return true
}

// replyTo completes the reply to a call. If err is not nil, the reply contains err instead of r.
func replyTo(c *kvv1.SessionCall, r *kvv1.SessionReply, err error) *kvv1.SessionReply {
	if err != nil {
		r = &kvv1.SessionReply{Error: kverror.AsError(err).Proto()}
	}
	r.Id = c.GetId()
	return r
}

// shedLoad refuses the requests of a frame that exceed the node's limit, before they cost anything, and returns
// the others.
func (s kvService) shedLoad(a arrival, calls []*kvv1.SessionCall, reply func(*kvv1.SessionReply)) []*kvv1.SessionCall {
	free := s.Admission.Free()
	if len(calls) <= free {
		return calls
	}
	kept, refused := calls[:0], []*kvv1.SessionCall(nil)
	for _, c := range calls {
		if c.GetPing() != nil || c.GetTrace() != nil || len(kept) < free {
			kept = append(kept, c)
		} else {
			refused = append(refused, c)
		}
	}
	if len(refused) > 0 {
		waited, _ := s.waited(time.Now(), a, refused[0])
		err := kverror.AsError(s.Admission.Full(len(refused), waited)).Proto() // one for all: they are to cost little
		for _, c := range refused {
			reply(&kvv1.SessionReply{Id: c.GetId(), Error: err})
		}
	}
	return kept
}

func (s kvService) serve(ctx context.Context, a arrival, c *kvv1.SessionCall) *kvv1.SessionReply {
	now := time.Now()
	waited, deadline := s.waited(now, a, c)
	s.Admission.Waited(now, waited)
	if !deadline.IsZero() {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, deadline)
		defer cancel()
	}
	reply := &kvv1.SessionReply{}
	var err error
	switch r := c.GetRequest().(type) {
	case *kvv1.SessionCall_Batch:
		m := &kvv1.SessionReply_Batch{}
		m.Batch, err = s.Coordinator.Batch(ctx, s.startBy(c), r.Batch)
		reply.Response = m
	case *kvv1.SessionCall_Restore:
		m := &kvv1.SessionReply_Restore{}
		m.Restore, err = s.Restore(ctx, r.Restore)
		reply.Response = m
	case *kvv1.SessionCall_Redis:
		m := &kvv1.SessionReply_Redis{}
		m.Redis, err = s.Redis(ctx, r.Redis)
		reply.Response = m
	case *kvv1.SessionCall_Scan:
		m := &kvv1.SessionReply_Scan{}
		m.Scan, err = s.Coordinator.Scan(ctx, r.Scan)
		reply.Response = m
	case *kvv1.SessionCall_Snapshot:
		m := &kvv1.SessionReply_Snapshot{}
		m.Snapshot, err = s.Coordinator.Snapshot(ctx, r.Snapshot)
		reply.Response = m
	case *kvv1.SessionCall_Trace:
		m := &kvv1.SessionReply_Trace{}
		m.Trace, err = s.Coordinator.Trace(ctx, r.Trace)
		reply.Response = m
	case *kvv1.SessionCall_Ping:
		reply.Response = &kvv1.SessionReply_Ping{Ping: &kvv1.PingResponse{
			WallMs: uint64(s.node.clock.Wall()), Epoch: s.node.fence.Topology().Epoch,
			UptimeMs: uint64(s.node.uptime().Milliseconds()),
		}}
	default:
		err = kverror.Errorf(codes.Unimplemented, kverror.ReasonUnknownOperation, "this node does not know the operation: upgrade it")
	}
	return replyTo(c, reply, err)
}

// arrival says when the calls of a frame were received.
type arrival struct {
	received time.Time
	// roundTrip is that of the network: the least time that recently passed between sending and reading a
	// call of the stream.
	roundTrip time.Duration
}

// roundTripWindow is how long the least time is remembered. A queue in the network's buffers that lasts longer is
// mistaken for a longer round trip.
const roundTripWindow = 5 * time.Minute

// roundTrips are those of a client's stream. While its frames move to a connection of their own, two goroutines handle them.
type roundTrips struct {
	mu    sync.Mutex
	least rpc.Least
}

func newRoundTrips(now time.Duration) *roundTrips {
	return &roundTrips{least: rpc.NewLeast(now, roundTripWindow)}
}

func (r *roundTrips) note(now, found time.Duration) time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.least.Note(now, found)
}

// sinceSent returns how long ago a call was sent, if the client says so. The result includes the way back,
// because the client learns the node's uptime only after that time.
func (s kvService) sinceSent(now time.Time, c *kvv1.SessionCall) (_ time.Duration, ok bool) {
	by := time.Duration(c.GetStartByMs()) * time.Millisecond
	return now.Sub(s.node.started) - (by - rpc.StartWithin), by >= rpc.StartWithin
}

// waited returns how long a call has waited for a processor. That is the time since it was sent, less the
// round trip, because it may have waited in the network's buffers. If the client does not say when it sent the call,
// it is the time since the frame was read. deadline is when the client gives up, or zero.
func (s kvService) waited(now time.Time, a arrival, c *kvv1.SessionCall) (waited time.Duration, deadline time.Time) {
	waited = now.Sub(a.received)
	spent := waited
	if since, ok := s.sinceSent(now, c); ok {
		spent = max(spent, since)
		waited = max(waited, since-a.roundTrip)
	}
	if ms := c.GetTimeoutMs(); ms > 0 {
		deadline = now.Add(time.Duration(ms)*time.Millisecond - spent)
	}
	return waited, deadline
}

// startBy returns the time by which a write must have begun, because its client may send it to another node
// after that. It is zero if there is no limit.
func (s kvService) startBy(c *kvv1.SessionCall) time.Time {
	by := time.Duration(c.GetStartByMs()) * time.Millisecond
	if by == 0 {
		return time.Time{}
	}
	return s.node.started.Add(by)
}

// replicaService serves other nodes.
type replicaService struct {
	replicav1.UnimplementedReplicaServiceServer
	node *Node
}

func (s replicaService) Link(stream grpc.BidiStreamingServer[replicav1.LinkRequest, replicav1.LinkResponse]) error {
	in, _ := metadata.FromIncomingContext(stream.Context())
	address, md, err := s.node.peers.Accept(in)
	if err != nil {
		return err
	}
	return rpc.Serve(rpc.ReplicaServerStream(stream), md, rpc.Replica, s.node.pool,
		func(ctx context.Context, _ time.Time, calls []*replicav1.Call, reply func(*replicav1.Reply)) func() {
			return s.node.replica.Handle(ctx, address, calls, reply)
		})
}

// topologyService serves the topology that the node uses.
type topologyService struct {
	topologyv1.UnimplementedTopologyServiceServer
	node *Node
}

// watchInterval is the longest time between two messages to a watcher.
const watchInterval = 2 * time.Second

func (s topologyService) check(clusterID string) error {
	t := s.node.fence.Topology()
	if t.Epoch == 0 {
		return kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "this node has no topology yet: it waits for an orchestrator")
	}
	if clusterID != "" && clusterID != t.ClusterID {
		return kverror.Errorf(codes.FailedPrecondition, kverror.ReasonWrongPeer, "this is cluster %s, not %s", t.ClusterID, clusterID)
	}
	return nil
}

func (s topologyService) GetTopology(ctx context.Context, r *topologyv1.GetTopologyRequest) (*topologyv1.GetTopologyResponse, error) {
	if err := s.check(r.GetClusterId()); err != nil {
		return nil, err
	}
	resp := &topologyv1.GetTopologyResponse{Region: s.node.fence.Topology().RegionOf(s.node.id.Incarnation)}
	var err error
	resp.Topology, resp.Delta, err = access.Update(ctx, &s.node.topologies.Recent, r.GetKnownEpoch(), s.node.fence.Topology())
	return resp, err
}

func (s topologyService) WatchTopology(r *topologyv1.WatchTopologyRequest, stream grpc.ServerStreamingServer[topologyv1.WatchTopologyResponse]) error {
	if err := s.check(r.GetClusterId()); err != nil {
		return err
	}
	known, sent := r.GetKnownEpoch(), map[uint64]*topologyv1.NodeHealth{}
	tick := time.Tick(watchInterval)
	for {
		changed, healthChanged := s.node.topologies.Changed(), s.node.healthChanged()
		t := s.node.fence.Topology()
		resp := &topologyv1.WatchTopologyResponse{Health: topology.HealthChanges(sent, s.node.healthOf(t)), WallMs: uint64(s.node.clock.Wall())}
		var err error
		if resp.Topology, resp.Delta, err = access.Update(stream.Context(), &s.node.topologies.Recent, known, t); err != nil {
			return err
		}
		known = max(known, t.Epoch)
		if err := stream.Send(resp); err != nil {
			return err
		}
		select {
		case <-stream.Context().Done():
			return stream.Context().Err()
		case <-s.node.stopping:
			return kverror.Errorf(codes.Unavailable, kverror.ReasonStopping, "the node is stopping")
		case <-changed:
		case <-healthChanged:
		case <-tick:
		}
	}
}

// statusService describes this process.
type statusService struct {
	adminv1.UnimplementedStatusServiceServer
	node *Node
}

func (s statusService) GetNodeStatus(context.Context, *adminv1.GetNodeStatusRequest) (*adminv1.GetNodeStatusResponse, error) {
	return &adminv1.GetNodeStatusResponse{Status: s.node.status()}, nil
}
