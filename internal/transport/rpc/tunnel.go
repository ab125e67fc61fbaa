package rpc

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/resolver"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// Sometimes a client can reach only some processes of a cluster, for example because the others have
// addresses in a container network, or because the client uses an SSH tunnel. Some requests must go to one
// particular process, such as a report or a restart. They then go through a node that the client can reach.
// This node only passes bytes on. The client and the process at the other end check each other's
// certificates, as on a direct connection.

const (
	// maxTunnels bounds the connections that a node carries at once. If a client does not read, each
	// connection can occupy streamWindow bytes of memory.
	maxTunnels = 64
	// tunnelQueue bounds how many clients wait until another connection ends, and tunnelQueueTimeout how long
	// each of them waits. Others are refused as overload.
	tunnelQueue        = 1024
	tunnelQueueTimeout = 5 * time.Second
	// tunnelChunk is the greatest size of one message.
	tunnelChunk = 32 << 10
)

// Tunnel serves adminv1.TunnelService.
type Tunnel struct {
	adminv1.UnimplementedTunnelServiceServer
	// Dial connects to the address that Find returns.
	Dial Dialer
	// Find returns the address at which this node reaches a process, given its address in the topology. The
	// error says why this node does not connect clients to it.
	Find func(address string) (string, error)

	room    *semaphore.Weighted
	waiting atomic.Int64
}

// NewTunnel returns the service of a node.
func NewTunnel(dial Dialer, find func(address string) (string, error)) *Tunnel {
	return &Tunnel{Dial: dial, Find: find, room: semaphore.NewWeighted(maxTunnels)}
}

// Connect implements adminv1.TunnelServiceServer.
func (s *Tunnel) Connect(stream grpc.BidiStreamingServer[adminv1.ConnectRequest, adminv1.ConnectResponse]) error {
	ctx := stream.Context()
	first, err := stream.Recv()
	if err != nil {
		return err
	}
	leave, err := s.enter(ctx)
	if err != nil {
		return err
	}
	defer leave()
	conn, err := s.connect(ctx, first.GetAddress())
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	if err := stream.Send(&adminv1.ConnectResponse{}); err != nil {
		return err
	}
	// Receiving cannot be interrupted before this function returns, so another goroutine receives.
	go func() {
		defer conn.Close()
		for {
			m, err := stream.Recv()
			if err != nil {
				return
			}
			if _, err := conn.Write(m.GetData()); err != nil {
				return
			}
		}
	}()
	chunk := make([]byte, tunnelChunk)
	for {
		n, err := conn.Read(chunk)
		if n > 0 {
			if err := stream.Send(&adminv1.ConnectResponse{Data: chunk[:n]}); err != nil {
				return err
			}
		}
		if err != nil {
			return nil // the process or the client has ended the connection
		}
	}
}

// enter waits until there is room for one more connection. The caller must call leave.
func (s *Tunnel) enter(ctx context.Context) (leave func(), _ error) {
	leave = func() { s.room.Release(1) }
	if s.room.TryAcquire(1) {
		return leave, nil
	}
	defer s.waiting.Add(-1)
	ctx, cancel := context.WithTimeout(ctx, tunnelQueueTimeout)
	defer cancel()
	if s.waiting.Add(1) <= tunnelQueue && s.room.Acquire(ctx, 1) == nil {
		return leave, nil
	}
	return nil, kverror.Errorf(codes.ResourceExhausted, kverror.ReasonOverloaded, "this node forwards as many clients to other processes as it can (%d)", maxTunnels).With("limit", maxTunnels).RetryIn(time.Second)
}

func (s *Tunnel) connect(ctx context.Context, address string) (net.Conn, error) {
	at, err := s.Find(address)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, tunnelQueueTimeout)
	defer cancel()
	conn, err := s.Dial(ctx, at)
	if err != nil {
		return nil, kverror.Errorf(codes.Unavailable, kverror.ReasonNoWay, "%s", kverror.DialError(at, err))
	}
	return conn, nil
}

// nextRouteDelay is how long one way to a process is tried before the next one is tried as well.
const nextRouteDelay = 150 * time.Millisecond

// Router connects a client to the processes of a cluster. It tries the address of a process first. If the
// address cannot be reached from here, or belongs to a process of another cluster, the connection goes
// through an endpoint.
type Router struct {
	transport Transport
	endpoints []string
	// foreign holds addresses at which a process of another cluster answers.
	foreign sync.Map
}

// Through returns the ways to the processes of the cluster that endpoints belong to.
func (t Transport) Through(endpoints []string) *Router {
	return &Router{transport: t, endpoints: endpoints}
}

// Transport returns a transport that connects in these ways.
func (w *Router) Transport() Transport {
	t := w.transport
	t.Dial = w.dial
	return t
}

// IsWrongCluster reports whether a call failed because a process of another cluster answers at the address. That
// happens on a machine where two clusters use the same ports. The next connection goes through an endpoint,
// so the caller should try again.
func (w *Router) IsWrongCluster(address string, err error) bool {
	if err == nil || kverror.AsError(err).Reason != kverror.ReasonWrongPeer || slices.Contains(w.endpoints, address) {
		return false
	}
	_, known := w.foreign.LoadOrStore(address, true)
	return !known
}

func (w *Router) dial(ctx context.Context, address string) (net.Conn, error) {
	if slices.Contains(w.endpoints, address) {
		return w.transport.Dial(ctx, address)
	}
	ways := w.endpoints
	if _, foreign := w.foreign.Load(address); !foreign {
		ways = append([]string{""}, ways...)
	}
	return w.transport.try(ctx, address, ways)
}

// try connects to an address in several ways, one after the other, and returns the first connection. A way is
// an endpoint to go through, or "" for none.
func (t Transport) try(ctx context.Context, address string, ways []string) (net.Conn, error) {
	var direct, through, other error
	conn := resolver.First(ctx, len(ways), nextRouteDelay, func(ctx context.Context, i int) (net.Conn, error) {
		if ways[i] == "" {
			return t.Dial(ctx, address)
		}
		return t.tunnel(ctx, ways[i], address)
	}, func(i int, err error) {
		switch e := kverror.AsError(err); {
		case ways[i] == "":
			direct = err
		case e.Reason == kverror.ReasonNoWay:
			through = &kverror.ConnectError{Sentence: e.Message, Cause: err}
		case e.Code == codes.Unimplemented:
			other = &kverror.ConnectError{Sentence: fmt.Sprintf("%s cannot be reached from here, and %s does not forward connections: it is an orchestrator", address, ways[i]), Cause: err}
		default:
			other = &kverror.ConnectError{Sentence: e.Message, Cause: err}
		}
	})
	if conn != nil {
		return conn, nil
	}
	// The error of a node that knows the process says more than that a name does not resolve here.
	if through != nil && !kverror.IsRefused(direct) {
		return nil, through
	}
	return nil, cmp.Or(direct, other)
}

// tunnel returns a connection to an address through an endpoint.
func (t Transport) tunnel(ctx context.Context, endpoint, address string) (net.Conn, error) {
	cc, err := t.NewConn(endpoint)
	if err != nil {
		return nil, err
	}
	run, cancel := context.WithCancel(context.Background()) // it outlives ctx, which is for the dialling
	stop := context.AfterFunc(ctx, cancel)
	end := func() {
		cancel()
		cc.Close()
	}
	stream, err := adminv1.NewTunnelServiceClient(cc).Connect(run)
	if err == nil {
		err = stream.Send(&adminv1.ConnectRequest{Address: address})
	}
	if err == nil || err == io.EOF { // the reason is for the receiver
		_, err = stream.Recv()
	}
	if err == nil && !stop() {
		err = ctx.Err()
	}
	if err != nil {
		end()
		return nil, err
	}
	near, far := net.Pipe()
	c := &tunnelled{Conn: near, stop: sync.OnceFunc(end)}
	c.copying.Go(func() {
		defer c.stop()
		chunk := make([]byte, tunnelChunk)
		for {
			n, err := far.Read(chunk)
			if err != nil || stream.Send(&adminv1.ConnectRequest{Data: chunk[:n]}) != nil {
				return
			}
		}
	})
	c.copying.Go(func() {
		defer far.Close() // the reader gets what has come so far, and the end
		for {
			m, err := stream.Recv()
			if err != nil {
				return
			}
			if _, err := far.Write(m.GetData()); err != nil {
				return
			}
		}
	})
	return c, nil
}

// tunnelled is the client's end of a connection through an endpoint.
type tunnelled struct {
	net.Conn
	stop    func()
	copying sync.WaitGroup
}

// Close implements net.Conn.
func (c *tunnelled) Close() error {
	err := c.Conn.Close()
	c.stop()
	c.copying.Wait()
	return err
}
