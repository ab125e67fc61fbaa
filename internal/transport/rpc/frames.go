package rpc

import (
	"bufio"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"

	"github.com/kvasirdb/kvasir/internal/sys/memlimit"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// The frames of a link travel on a plain connection beside its gRPC stream, if both sides can do that. On the
// stream, each frame wakes three goroutines at each side; on the connection, the goroutine that reads a frame also
// answers it.
//
//  1. The stream opens as always, and carries frames at once. The client's metadata says that it can use such a
//     connection, and the server's greeting has a token.
//  2. The client connects to the same port again, and sends helloPrefix and the token.
//  3. The server sends an empty frame. From then on, both sides send their frames there: 4 bytes of length, and the
//     message that the stream would carry. Frames that are still on their way on the stream are served, too, since
//     the order of frames means nothing.
//
// The stream stays open. When it ends, the connection is closed, and the other way round. The status of the stream
// says why. If step 2 fails, because of a proxy for example, the frames stay on the stream.

// MDFrames is a key of a link's metadata, and of its greeting, where it holds the token.
const MDFrames = "kvasir-frames"

const (
	// helloPrefix begins a connection for frames. HTTP/2 begins with "PRI", and TLS with a byte of 22.
	helloPrefix = "kvasir frames "
	// tokenBytes is the length of a token.
	tokenBytes = 26
	// frameHeader is the length that precedes each message.
	frameHeader = 4
	// frameBuffer is the size of the buffer that a connection reads into. Idle connections have one, too.
	frameBuffer = 8 << 10
	// statusWithin is how long a client waits for the status of the stream after the connection has ended.
	statusWithin = 250 * time.Millisecond
)

// frameConn is a connection that carries frames.
type frameConn struct {
	net.Conn
	in *bufio.Reader
	// caller is the client at the other end. It is nil at the client.
	caller *caller
	// announce, unless it is nil, gets the size of each frame, and returns when that may be read.
	announce func(size int) error
}

func newFrameConn(conn net.Conn, caller *caller) *frameConn {
	return &frameConn{Conn: conn, in: bufio.NewReaderSize(conn, frameBuffer), caller: caller}
}

// send writes a message.
// REQUIRES: used by one goroutine at a time.
func (c *frameConn) send(message any) error {
	m := message.(fast)
	size := m.SizeVT()
	if size > maxMessageBytes {
		return errFrameSize(size)
	}
	buf := messageBuffers.Get(frameHeader + size)
	defer messageBuffers.Put(buf)
	binary.BigEndian.PutUint32(*buf, uint32(size))
	if _, err := m.MarshalToSizedBufferVT((*buf)[frameHeader:]); err != nil {
		return err
	}
	if c.caller != nil && size > countBytes {
		c.caller.owe(size)
		defer c.caller.owe(-size)
	}
	for piece := range slices.Chunk(*buf, pieceBytes) {
		if _, err := c.Write(piece); err != nil {
			return errFramesBroken(err)
		}
		if c.caller != nil {
			c.caller.taken.Add(1)
		}
	}
	return nil
}

// receive reads a message.
// REQUIRES: used by one goroutine at a time.
func (c *frameConn) receive(message any) error {
	header, err := c.in.Peek(frameHeader)
	if err != nil {
		return errFramesBroken(err)
	}
	size := int(binary.BigEndian.Uint32(header))
	if size > maxMessageBytes {
		return errFrameSize(size)
	}
	_, _ = c.in.Discard(frameHeader) // it cannot fail after Peek
	if c.announce != nil {
		if err := c.announce(size); err != nil {
			return err
		}
	}
	// The byte fields of the message refer to data, so the message must own it. A client that sends nothing but lengths is bounded by
	// announce.
	memlimit.Await(size)
	data := make([]byte, size)
	if _, err := io.ReadFull(c.in, data); err != nil {
		return errFramesBroken(err)
	}
	if err := message.(fast).UnmarshalVTUnsafe(data); err != nil {
		return kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "a frame cannot be decoded: %s", err)
	}
	return nil
}

func errFrameSize(size int) *kverror.Error {
	return kverror.Errorf(codes.ResourceExhausted, kverror.ReasonBadRequest, "a frame has %d bytes: the limit is %d", size, maxMessageBytes)
}

func errFramesBroken(cause error) *kverror.Error {
	return kverror.Errorf(codes.Unavailable, kverror.ReasonLinkBroken, "the connection for frames has ended: %s", cause)
}

// framedServer and framedClient are gRPC streams whose messages travel on another connection.
type (
	framedServer struct {
		grpc.ServerStream
		conn *frameConn
	}
	framedClient struct {
		grpc.ClientStream
		conn *frameConn
	}
)

func (s framedServer) SendMsg(m any) error { return s.conn.send(m) }
func (s framedServer) RecvMsg(m any) error { return s.conn.receive(m) }
func (s framedClient) SendMsg(m any) error { return s.conn.send(m) }
func (s framedClient) RecvMsg(m any) error { return s.conn.receive(m) }

// frameOffer is a server's stream that waits for a connection for its frames.
type frameOffer struct {
	ctx    context.Context // ends with the stream
	caller *caller
	conns  chan net.Conn
}

// frameOffers holds the offers of a server by their tokens.
type frameOffers struct{ sync.Map }

// offerFrames returns an offer and its token, or nil if the client of a stream cannot use a connection for frames. The
// token is valid once, and no longer than ctx.
func (c *caller) offerFrames(ctx context.Context) (token string, _ *frameOffer) {
	if c.conn == nil || len(metadata.ValueFromIncomingContext(ctx, MDFrames)) == 0 {
		return "", nil
	}
	token = rand.Text()
	offer := &frameOffer{ctx, c, make(chan net.Conn)}
	c.all.offers.Store(token, offer)
	context.AfterFunc(ctx, func() { c.all.offers.Delete(token) })
	return token, offer
}

// accept gives a connection to the stream that offered the token. If there is none, or if it is another user's or
// process's, accept closes the connection.
func (o *frameOffers) accept(token string, conn net.Conn, peer secure.Peer) {
	if v, ok := o.LoadAndDelete(token); ok && v.(*frameOffer).caller.peer().Same(peer) {
		offer := v.(*frameOffer)
		select {
		case offer.conns <- conn:
			return
		case <-offer.ctx.Done():
		}
	}
	conn.Close()
}

// hello reads the first bytes of an accepted connection. If it is one for frames, it returns the token. Otherwise it
// returns the connection as if nothing had been read.
func hello(conn net.Conn) (token string, _ net.Conn, err error) {
	buf, n := make([]byte, len(helloPrefix)+tokenBytes), 0
	for n < len(buf) {
		m, err := conn.Read(buf[n:])
		n += m
		if known := min(n, len(helloPrefix)); string(buf[:known]) != helloPrefix[:known] {
			return "", secure.Unread(conn, buf[:n]), nil
		}
		if err != nil {
			return "", nil, err
		}
	}
	return string(buf[len(helloPrefix):]), nil, nil
}

// serveFrames waits for the connection that was offered to the client of a stream. Then it serves the frames that arrive
// there, and all replies are sent there. It returns why the connection ended, or nil if ctx ended before there was one.
func (o *outbox[C, R]) serveFrames(ctx context.Context, offer *frameOffer, stream ServerStream[C, R], pool *Pool, handle FrameHandler[C, R]) error {
	var conn net.Conn
	select {
	case <-ctx.Done():
		return nil
	case conn = <-offer.conns:
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })() // it also ends a Write to a client that does not read
	frames := newFrameConn(conn, o.caller)
	arriving := &intake{account: o.caller.all.clients.memory.Open()}
	defer arriving.drop()
	if !stream.fromNode() {
		frames.announce = func(size int) error { return arriving.arrive(ctx, size) }
	}
	framed := stream.over(frames)
	o.sending.lock()
	o.stream = framed
	err := framed.SendFrame(nil)
	o.sending.unlock()
	if err != nil {
		return err
	}
	return o.receive(ctx, framed, arriving, pool, handle)
}

// useFrames moves the frames of a stream to a connection of their own. It returns an error when that connection has ended
// and the stream does not say why. If there is no such connection, it returns nil.
func (l *Link[C, R]) useFrames(ctx context.Context, stream ClientStream[C, R], token string) error {
	conn, err := l.connectFrames(ctx, token)
	if err != nil {
		return nil
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	framed := stream.over(newFrameConn(conn, nil))
	if replies, err := framed.RecvFrame(); err != nil || len(replies) > 0 {
		return nil // something between the processes does not pass bytes on, or leads to another process
	}
	l.mu.Lock()
	l.mu.stream = framed
	l.mu.Unlock()
	err = l.receive(framed)
	select {
	case <-ctx.Done():
		return nil
	case <-time.After(statusWithin):
		return err
	}
}

// connectFrames makes the connection for the frames of a stream.
func (l *Link[C, R]) connectFrames(ctx context.Context, token string) (net.Conn, error) {
	t := l.transport()
	conn, err := t.Dial(ctx, l.cfg.Address)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, l.cfg.OpenTimeout)
	defer cancel()
	if conn, err = cmp.Or(t.Security, &secure.TLS{}).Client(ctx, conn, l.cfg.Address); err != nil {
		return nil, err
	}
	if _, err := io.WriteString(conn, helloPrefix+token); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return conn, nil
}
