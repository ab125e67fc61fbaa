package rpc

import (
	"context"
	"errors"
	"net"
	"slices"
	"strconv"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"

	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// A large call, or one with a large reply, has a stream of its own, on a connection that only such calls
// use. On the link's stream everything after it, pings too, would wait until its last byte is sent, and a
// peer that receives large values would look dead.

const (
	// LargeBytes is the size above which a call is large, also one that comes in another protocol.
	LargeBytes = 256 << 10
	// maxLargeBytes bounds the large calls that a link has under way; others wait.
	maxLargeBytes = 64 << 20
	// leastBandwidth is the bandwidth, in bytes a second, that a large write is assumed to have at least when
	// the peer must begin it in time.
	leastBandwidth = 1 << 20
)

// MDCallBytes is a key of a stream's metadata: the size of the only call that the stream will carry. The
// client sends no byte of the call before the server's greeting, so a server that has no room for the
// call refuses the stream.
const MDCallBytes = "kvasir-call-bytes"

// largeLane carries large calls while the link's stream is open or opening.
type largeLane struct {
	ctx context.Context // ends with the link's stream
	// conn returns the connection. The first call makes it, since most links never carry a large call.
	conn func() (*grpc.ClientConn, error)
}

// idleLane is how long the connection for large calls stays open without one.
const idleLane = time.Minute

func (l *Link[C, R]) newLargeLane(ctx context.Context) *largeLane {
	return &largeLane{ctx: ctx, conn: sync.OnceValues(func() (*grpc.ClientConn, error) {
		cc, err := l.transport().NewConn(l.cfg.Address, grpc.WithIdleTimeout(idleLane))
		if err == nil {
			l.stopped.Go(func() {
				<-ctx.Done()
				cc.Close()
			})
		}
		return cc, err
	})}
}

// startLarge starts a goroutine that sends a large call.
// REQUIRES: l.mu is held, and p is pending.
func (l *Link[C, R]) startLarge(p *pending[C, R]) {
	lane := l.mu.lane
	ctx, cancel := context.WithDeadline(lane.ctx, p.deadline.Add(abandonAfter))
	p.cancel = cancel
	l.stopped.Go(func() { l.sendLarge(ctx, lane, p) })
}

// sendLarge sends a large call and receives its reply. When ctx ends, the call has been given its error
// elsewhere.
func (l *Link[C, R]) sendLarge(ctx context.Context, lane *largeLane, p *pending[C, R]) {
	defer p.cancel()
	if l.largeRoom.Acquire(ctx, int64(p.size)) != nil {
		return
	}
	defer l.largeRoom.Release(int64(p.size))
	var reply R
	stream, err := l.openLarge(ctx, lane, p.size)
	if err == nil {
		reply, err = l.exchange(stream, p)
	}
	if err != nil && l.cfg.Proxied { // as in Link.down
		select {
		case <-ctx.Done():
		case <-time.After(l.mayBegin(p)):
		}
	}
	// The lane's context ends a moment before ctx does, and that closes the connection. Only Link.down knows when such a call may fail.
	if lane.ctx.Err() != nil || ctx.Err() != nil || !l.Forget(p.id) {
		return
	}
	if err == nil {
		p.answered(reply, l.proto.ReplyError(reply))
		return
	}
	if e := kverror.AsError(err); p.sentAt.IsZero() && e.NothingDone() {
		p.done(reply, e) // the peer refused the call
		return
	}
	l.fail(p, err)
}

// openLarge returns a stream once the peer has room for a call of size bytes.
func (l *Link[C, R]) openLarge(ctx context.Context, lane *largeLane, size int) (ClientStream[C, R], error) {
	cc, err := lane.conn()
	if err != nil {
		return nil, err
	}
	md := metadata.MD{}
	if l.cfg.Metadata != nil {
		md = l.cfg.Metadata()
	}
	if size > LargeBytes {
		md.Set(MDCallBytes, strconv.Itoa(size))
	}
	stream, err := l.proto.Open(metadata.NewOutgoingContext(ctx, md), cc)
	if err != nil {
		return nil, err
	}
	greeting, err := greetingOf(stream)
	if err == nil && l.cfg.Greeted != nil {
		err = l.cfg.Greeted(greeting)
	}
	return stream, err
}

// exchange sends the only call of a stream and returns the reply.
func (l *Link[C, R]) exchange(stream ClientStream[C, R], p *pending[C, R]) (reply R, err error) {
	greeting, _ := stream.Header() // openLarge has got it
	l.mu.Lock()
	p.sentAt = time.Now()
	startBy := l.startBy(p.sentAt, l.startWithin(p))
	// A load balancer may have led this stream to another node than the link's, whose uptime is another one.
	if startBy != 0 && !slices.Equal(greeting.Get(MDIncarnation), l.mu.greeting.Get(MDIncarnation)) {
		startBy = uptimeIn(greeting) + uint64((l.startWithin(p) + l.distance()).Milliseconds())
	}
	l.proto.Prepare(p.call, p.id, l.timeLeft(time.Until(p.deadline)), startBy)
	l.mu.Unlock()
	if err := stream.SendFrame([]C{p.call}); err != nil {
		return reply, err
	}
	if err := stream.CloseSend(); err != nil {
		return reply, err
	}
	replies, err := stream.RecvFrame()
	if err == nil && len(replies) != 1 {
		err = kverror.Errorf(codes.Internal, kverror.ReasonInternal, "the peer sent %d replies to one call", len(replies))
	}
	if err != nil {
		return reply, err
	}
	return replies[0], nil
}

// startWithin returns how long after it was sent a call may begin at the peer.
func (l *Link[C, R]) startWithin(p *pending[C, R]) time.Duration {
	if p.size <= LargeBytes {
		return l.cfg.StartWithin
	}
	// Half of the time is left for another attempt.
	return l.cfg.StartWithin + min(TransferTime(int64(p.size)), p.deadline.Sub(p.sentAt)/2)
}

// TransferTime is how long a transfer of size bytes may take.
func TransferTime(size int64) time.Duration {
	return time.Duration(float64(size) / leastBandwidth * float64(time.Second))
}

// greetingOf waits for the metadata that the peer sends before its first frame.
func greetingOf[C, R any](stream ClientStream[C, R]) (metadata.MD, error) {
	md, err := stream.Header()
	if err == nil && md == nil {
		// The peer refused the stream, and RecvFrame returns the reason.
		if _, err = stream.RecvFrame(); err == nil {
			err = errors.New("the peer sent a reply before its greeting")
		}
	}
	return md, err
}

// transport returns the configured transport, with connections that note when bytes arrive.
func (l *Link[C, R]) transport() Transport {
	t := l.cfg.Transport
	t.Dial = func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := l.cfg.Transport.Dial(ctx, address)
		if err != nil {
			return nil, err
		}
		return &heardConn{Conn: conn, heard: func() { l.heard.Store(int64(time.Since(l.made))) }}, nil
	}
	return t
}

// heardConn is a connection that notes when bytes arrive. A frame may take long to arrive, and a peer that
// is sending one is not silent.
type heardConn struct {
	net.Conn
	heard func()
}

func (c *heardConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 {
		c.heard()
	}
	return n, err
}
