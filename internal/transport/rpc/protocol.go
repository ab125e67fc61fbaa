package rpc

import (
	"context"
	"time"

	"google.golang.org/grpc"

	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// ClientStream is the client's end of a stream of frames.
type ClientStream[C, R any] interface {
	grpc.ClientStream
	SendFrame(calls []C) error
	RecvFrame() ([]R, error)
	// over returns the stream with its frames on a connection of their own.
	over(*frameConn) ClientStream[C, R]
}

// Protocol tells a link how to read and write calls of type C and replies of type R.
type Protocol[C, R any] struct {
	Open func(ctx context.Context, cc grpc.ClientConnInterface) (ClientStream[C, R], error)
	// Prepare sets the number of a call, the time left until its deadline, and the peer's uptime by which
	// the call must have begun, or 0.
	Prepare   func(call C, id uint64, timeoutMillis uint32, startByMillis uint64)
	Size      func(call C) int
	ReplySize func(reply R) int
	ReplyID   func(reply R) uint64
	// ReplyError returns the failure that a reply carries, or nil.
	ReplyError func(reply R) *kvv1.Error
	// Refusal returns a reply with err instead of what was read. It returns false if the reply is not one to
	// a read.
	Refusal func(reply R, err *kverror.Error) (R, bool)
	// Writes reports whether a call is a client's write, which must not begin late.
	Writes func(call C) bool
	// Bulk reports whether the reply will be so large that others must not wait for it.
	Bulk func(call C) bool
	// Ping returns a call that does nothing, and Pong reads the reply to it. The uptime is 0 if it is not
	// known.
	Ping func(wallMillis int64) C
	Pong func(reply R) (wallMillis int64, uptimeMillis uint64)
}

// StartWithin is how long after it was sent a client's write may begin at a node. A call carries this moment
// as the uptime of the node, which also tells the node when the call was sent.
const StartWithin = 600 * time.Millisecond

// KV is the protocol between clients and nodes.
var KV = Protocol[*kvv1.SessionCall, *kvv1.SessionReply]{
	Open: func(ctx context.Context, cc grpc.ClientConnInterface) (ClientStream[*kvv1.SessionCall, *kvv1.SessionReply], error) {
		s, err := kvv1.NewKVServiceClient(cc).Session(ctx)
		return kvClientStream{s}, err
	},
	Prepare: func(c *kvv1.SessionCall, id uint64, timeoutMillis uint32, startByMillis uint64) {
		c.Id, c.TimeoutMs, c.StartByMs = id, timeoutMillis, startByMillis
	},
	Size:       (*kvv1.SessionCall).SizeVT,
	ReplySize:  (*kvv1.SessionReply).SizeVT,
	ReplyID:    (*kvv1.SessionReply).GetId,
	ReplyError: (*kvv1.SessionReply).GetError,
	Refusal: func(r *kvv1.SessionReply, err *kverror.Error) (*kvv1.SessionReply, bool) {
		switch r.GetResponse().(type) {
		case *kvv1.SessionReply_Get, *kvv1.SessionReply_GetAll, *kvv1.SessionReply_Scan, *kvv1.SessionReply_Snapshot, *kvv1.SessionReply_Trace:
			return &kvv1.SessionReply{Id: r.GetId(), Error: err.Proto()}, true
		}
		return nil, false
	},
	Writes: func(c *kvv1.SessionCall) bool {
		switch c.GetRequest().(type) {
		case *kvv1.SessionCall_Put, *kvv1.SessionCall_Delete, *kvv1.SessionCall_Batch, *kvv1.SessionCall_SetTtl:
			return true
		}
		return false
	},
	Bulk: func(*kvv1.SessionCall) bool { return false },
	Ping: func(wallMillis int64) *kvv1.SessionCall {
		return &kvv1.SessionCall{Request: &kvv1.SessionCall_Ping{Ping: &kvv1.PingRequest{WallMs: uint64(wallMillis)}}}
	},
	Pong: func(r *kvv1.SessionReply) (int64, uint64) {
		return int64(r.GetPing().GetWallMs()), r.GetPing().GetUptimeMs()
	},
}

type kvClientStream struct {
	grpc.BidiStreamingClient[kvv1.SessionRequest, kvv1.SessionResponse]
}

func (s kvClientStream) over(c *frameConn) ClientStream[*kvv1.SessionCall, *kvv1.SessionReply] {
	return kvClientStream{&grpc.GenericClientStream[kvv1.SessionRequest, kvv1.SessionResponse]{ClientStream: framedClient{s, c}}}
}

func (s kvClientStream) SendFrame(calls []*kvv1.SessionCall) error {
	return s.Send(&kvv1.SessionRequest{Calls: calls})
}

func (s kvClientStream) RecvFrame() ([]*kvv1.SessionReply, error) {
	f, err := s.Recv()
	return f.GetReplies(), err
}

// Replica is the protocol between nodes.
var Replica = Protocol[*replicav1.Call, *replicav1.Reply]{
	Open: func(ctx context.Context, cc grpc.ClientConnInterface) (ClientStream[*replicav1.Call, *replicav1.Reply], error) {
		s, err := replicav1.NewReplicaServiceClient(cc).Link(ctx)
		return replicaClientStream{s}, err
	},
	// Writes between replicas carry their versions, so they may begin at any time.
	Prepare: func(c *replicav1.Call, id uint64, timeoutMillis uint32, _ uint64) {
		c.Id, c.TimeoutMs = id, timeoutMillis
	},
	Size:       (*replicav1.Call).SizeVT,
	ReplySize:  (*replicav1.Reply).SizeVT,
	ReplyID:    (*replicav1.Reply).GetId,
	ReplyError: (*replicav1.Reply).GetError,
	Refusal: func(r *replicav1.Reply, err *kverror.Error) (*replicav1.Reply, bool) {
		switch r.GetResult().(type) {
		case *replicav1.Reply_Read, *replicav1.Reply_Scan:
			return &replicav1.Reply{Id: r.GetId(), Error: err.Proto()}, true
		}
		return nil, false
	},
	Writes: func(*replicav1.Call) bool { return false }, // see Prepare
	Bulk:   func(c *replicav1.Call) bool { return c.GetScan().GetLimitBytes() > maxFrameBytes },
	Ping: func(wallMillis int64) *replicav1.Call {
		return &replicav1.Call{Operation: &replicav1.Call_Ping{Ping: &replicav1.Ping{WallMs: uint64(wallMillis)}}}
	},
	Pong: func(r *replicav1.Reply) (int64, uint64) { return int64(r.GetPing().GetWallMs()), 0 },
}

type replicaClientStream struct {
	grpc.BidiStreamingClient[replicav1.LinkRequest, replicav1.LinkResponse]
}

func (s replicaClientStream) over(c *frameConn) ClientStream[*replicav1.Call, *replicav1.Reply] {
	return replicaClientStream{&grpc.GenericClientStream[replicav1.LinkRequest, replicav1.LinkResponse]{ClientStream: framedClient{s, c}}}
}

func (s replicaClientStream) SendFrame(calls []*replicav1.Call) error {
	return s.Send(&replicav1.LinkRequest{Calls: calls})
}

func (s replicaClientStream) RecvFrame() ([]*replicav1.Reply, error) {
	f, err := s.Recv()
	return f.GetReplies(), err
}
