package rpc

import (
	"context"
	"net"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/mem"

	"github.com/kvasirdb/kvasir/internal/transport/port"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// pieceBytes is the size of the pieces of a reply. Each piece that has been written shows that the caller reads.
const pieceBytes = 64 << 10

// owedReply is a message whose bytes count for its caller from the time that it is encoded until it has been
// written to the network.
type owedReply struct {
	message any
	caller  *caller
	unary   bool
}

// encode encodes the message and counts it.
func (r *owedReply) encode() (out mem.BufferSlice, err error) {
	size := 0
	b, err := encode(r.message)
	if err == nil {
		out, size = r.buffers(b), len(*b)
	}
	if r.unary {
		r.caller.served(size, err != nil)
	}
	return out, err
}

// unwritten is an encoded reply. gRPC returns each piece to its pool once the piece has been written, so the reply
// is the pool of its own pieces.
type unwritten struct {
	*owedReply
	bytes  *[]byte
	pieces atomic.Int64
}

func (r *owedReply) buffers(encoded *[]byte) mem.BufferSlice {
	all := *encoded
	if mem.IsBelowBufferPoolingThreshold(cap(all)) {
		return mem.BufferSlice{mem.NewBuffer(encoded, messageBuffers)}
	}
	u := &unwritten{owedReply: r, bytes: encoded}
	u.owe(cap(all))
	n := max(1, len(all)/pieceBytes)
	u.pieces.Store(int64(n))
	out := make(mem.BufferSlice, n)
	for i := range n {
		piece := all[i*pieceBytes:]
		if i < n-1 {
			piece = piece[:pieceBytes:pieceBytes]
		}
		out[i] = mem.NewBuffer(&piece, u)
	}
	return out
}

func (u *unwritten) owe(bytes int) {
	u.caller.owe(bytes)
	if u.unary {
		u.caller.oweUnary(bytes)
	}
}

// Get implements mem.BufferPool.
func (u *unwritten) Get(length int) *[]byte { return messageBuffers.Get(length) }

// Put implements mem.BufferPool. gRPC calls it when a piece has been written.
func (u *unwritten) Put(*[]byte) {
	u.caller.taken.Add(1)
	if u.pieces.Add(-1) == 0 {
		u.owe(-cap(*u.bytes))
		messageBuffers.Put(u.bytes)
	}
}

// options returns the options that a server needs to know its callers.
func (cs *callers) options(creds credentials.TransportCredentials) []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.Creds(knownCallers{creds, cs}),
		// Refusals wait to be written, too, though each has only a few bytes.
		grpc.MaxConcurrentStreams(maxCalls),
		grpc.ChainUnaryInterceptor(func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
			c := callerOf(ctx)
			if !port.Of(c.conn).Begin() {
				return nil, context.Canceled
			}
			defer port.Of(c.conn).End()
			defer c.intake.claim(sizeOf(req)).release()
			if err := c.begin(ctx); err != nil {
				return nil, err
			}
			resp, err := next(ctx, req)
			if err != nil {
				c.served(0, true)
				return nil, err
			}
			return &owedReply{resp, c, true}, nil
		}),
		grpc.ChainStreamInterceptor(func(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) error {
			c := callerOf(ss.Context())
			if !port.Of(c.conn).Begin() {
				return context.Canceled
			}
			defer port.Of(c.conn).End()
			if !info.IsClientStream {
				defer c.readsPages()()
			}
			return next(srv, callerStream{ss, c})
		}),
	}
}

// readsPages notes that the caller reads a long response, until done is called.
func (c *caller) readsPages() (done func()) {
	add := func(n int) {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.mu.pages += n
	}
	add(1)
	return func() { add(-1) }
}

// TolerateSlowLine keeps the connection of a call open while TCP cannot send for a long time, as behind a proxy with a slow line. Pings
// still find a caller that is gone.
func TolerateSlowLine(ctx context.Context) {
	if accepted := port.Of(callerOf(ctx).conn); accepted != nil {
		accepted.SetUserTimeout(pagedReaderTimeout)
	}
}

// callerStream counts what is sent on a stream.
type callerStream struct {
	grpc.ServerStream
	caller *caller
}

func (s callerStream) SendMsg(m any) error {
	return s.ServerStream.SendMsg(&owedReply{m, s.caller, false})
}

// RecvMsg ends the count of a message that has arrived. Serve does that itself for the frames of sessions, which it keeps for longer.
func (s callerStream) RecvMsg(m any) error {
	err := s.ServerStream.RecvMsg(m)
	if _, session := m.(*kvv1.SessionRequest); err == nil && !session {
		s.caller.intake.claim(sizeOf(m)).release()
	}
	return err
}

// knownCallers are credentials that also tell a server about each new connection.
type knownCallers struct {
	credentials.TransportCredentials
	callers *callers
}

func (k knownCallers) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := k.handshake(raw)
	if err != nil {
		return nil, nil, err
	}
	token, begun, err := hello(conn)
	switch {
	case err != nil:
		return nil, nil, err
	case token != "":
		port.Of(raw).Begin() // it is in use until its link ends
		k.callers.offers.accept(token, conn, k.callers.server.peer(raw, info))
		return nil, nil, credentials.ErrConnDispatched
	}
	c := k.callers.connected(raw, info)
	return newIntakeConn(begun, c), c, nil
}

// handshake makes the handshake of TLS, and answers clients that are at the wrong port, whether they have TLS or not.
func (k knownCallers) handshake(raw net.Conn) (conn net.Conn, info credentials.AuthInfo, err error) {
	accepted, conn := port.Of(raw), raw
	if accepted != nil {
		accepted.SetUserTimeout(ackTimeout)
	}
	if security := k.callers.server.Security; security != nil && security.Encrypts() {
		if conn, err = accepted.Check(conn); err != nil {
			return nil, nil, err
		}
	}
	if conn, info, err = k.TransportCredentials.ServerHandshake(conn); err != nil {
		return nil, nil, err
	}
	conn, err = accepted.Check(conn)
	return conn, info, err
}

func (k knownCallers) Clone() credentials.TransportCredentials {
	return knownCallers{k.TransportCredentials.Clone(), k.callers}
}
