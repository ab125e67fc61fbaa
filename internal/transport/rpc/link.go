package rpc

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"

	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/sys/latency"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// LinkConfig configures a Link.
type LinkConfig struct {
	Transport Transport
	Address   string
	// Peer names the peer in errors.
	Peer string
	// Metadata is sent when the stream opens. May be nil.
	Metadata func() metadata.MD
	// Greeted checks the metadata that the peer answers with. May be nil.
	Greeted func(metadata.MD) error
	// MaxPending bounds the calls without a reply; further ones are refused. Default 16384.
	MaxPending int
	// OpenTimeout is how long the peer may take to greet a new stream. The Transport bounds the time for the connection.
	// Default 2 s.
	OpenTimeout time.Duration
	// PingInterval is the time between pings. It must be shorter than StallAfter, or a peer that no
	// longer replies is noticed late. Default 1 s.
	PingInterval time.Duration
	// BusyPingInterval is the time between pings while the link carries other calls. Default: PingInterval.
	BusyPingInterval time.Duration
	// StallAfter is how long the peer may owe replies without sending anything, before the link
	// treats it as gone. Default 1.5 s.
	StallAfter time.Duration
	// StartWithin, when above zero, is how long after it was sent a call may begin at the peer. It must
	// be shorter than StallAfter.
	StartWithin time.Duration
	// Proxied is set if the address may be that of a proxy, which can end a connection while the peer behind it lives.
	Proxied bool
	// WallClock returns milliseconds since 1970.
	WallClock func() int64
	// Clock, when set, receives each reading of the peer's wall clock as soon as it arrives, in milliseconds since 1970.
	Clock func(wallMillis int64)
	// Offset, when set, receives each measurement of how far the peer's wall clock is ahead, with its
	// round trip.
	Offset func(ahead, roundTrip time.Duration)
}

func (c *LinkConfig) setDefaults() {
	c.MaxPending = cmp.Or(c.MaxPending, 16384)
	c.OpenTimeout = cmp.Or(c.OpenTimeout, defaultHandshakeTimeout)
	c.PingInterval = cmp.Or(c.PingInterval, time.Second)
	c.BusyPingInterval = cmp.Or(c.BusyPingInterval, c.PingInterval)
	c.StallAfter = cmp.Or(c.StallAfter, 1500*time.Millisecond)
}

// Link carries calls to one peer over one stream. It opens the stream, watches it, and opens a new one
// when it breaks. It is safe for concurrent use.
//
// A call waits in a queue until the goroutine that sends has sent the frame before, so frames grow
// while the connection is busy. When nothing is under way, the goroutine that makes the call sends it
// itself, which saves waking another one. Large calls have streams of their own: see largeLane.
type Link[C, R any] struct {
	cfg   LinkConfig
	proto Protocol[C, R]
	// up is whether the peer answers at the moment.
	up atomic.Bool
	// born is when the peer's process started, by this process's clock in nanoseconds since made; 0
	// while that is not known.
	born atomic.Int64
	// pings is what greetings and pings have measured: when the peer's process started, and the round trips. Two goroutines receive
	// replies while the frames move to a connection of their own.
	pings struct {
		sync.Mutex
		uptime, trips Least
	}
	roundTrips latency.Meter
	// far is how much the shortest round trip exceeds nearTrip, in nanoseconds.
	far    atomic.Int64
	made   time.Time
	ready  chan struct{} // closed when the first attempt to connect has ended
	retry  chan struct{} // holds a token when the next attempt should not wait
	sooner chan struct{} // holds a token when watch should check earlier than planned

	mu struct {
		sync.Mutex
		queue   *queue[*pending[C, R]] // nil while no stream is open or opening
		pending map[uint64]*pending[C, R]
		nextID  uint64
		conn    *grpc.ClientConn
		closed  bool
		lastErr error
		// stream is the open one, nil while there is none.
		stream ClientStream[C, R]
		// greeting is the one of that stream.
		greeting metadata.MD
		// lane carries large calls, nil while queue is; large is how many are pending.
		lane  *largeLane
		large int
		// owed is how many replies the stream owes, including those to calls that were given up.
		owed int
		// shared is whether the last frame had several calls.
		shared bool
		// nextCheck is when watch will next check what is pending.
		nextCheck time.Time
	}
	// waiting is the size of mu.pending, which clients ask for before each call.
	waiting atomic.Int64
	// sending is held from taking a frame off the queue until the frame is sent.
	sending sendLock
	// largeRoom holds as many bytes as large calls may have under way.
	largeRoom *semaphore.Weighted
	// heard is when the last bytes came from the peer, in nanoseconds since made.
	heard   atomic.Int64
	cancel  context.CancelFunc
	stopped sync.WaitGroup
}

// pending is a call without a reply.
type pending[C, R any] struct {
	id       uint64
	call     C
	size     int
	deadline time.Time
	sentAt   time.Time // zero while in the queue
	done     func(R, error)
	// large is whether the call has a stream of its own: see largeLane.
	large bool
	// cancel ends the stream of a large call. It is nil until the call has one.
	cancel context.CancelFunc
}

// NewLink starts a link. Close must be called.
func NewLink[C, R any](cfg LinkConfig, proto Protocol[C, R]) *Link[C, R] {
	cfg.setDefaults()
	ctx, cancel := context.WithCancel(context.Background())
	l := &Link[C, R]{
		cfg: cfg, proto: proto, cancel: cancel, made: time.Now(), sending: newSendLock(), largeRoom: semaphore.NewWeighted(maxLargeBytes),
		ready: make(chan struct{}), retry: make(chan struct{}, 1), sooner: make(chan struct{}, 1),
	}
	l.mu.pending = map[uint64]*pending[C, R]{}
	l.mu.queue = newQueue[*pending[C, R]]()
	l.stopped.Go(func() { l.run(ctx) })
	return l
}

// Up reports whether the peer answers at the moment.
func (l *Link[C, R]) Up() bool { return l.up.Load() }

// Ready returns a channel that is closed when the first attempt to connect has succeeded or failed.
func (l *Link[C, R]) Ready() <-chan struct{} { return l.ready }

// Retry makes a link that is down connect at once. It is called when there is a sign that the peer is
// back.
func (l *Link[C, R]) Retry() {
	if !l.Up() {
		chans.Signal(l.retry)
	}
}

// Address returns the address of the peer.
func (l *Link[C, R]) Address() string { return l.cfg.Address }

// SampleRoundTrips returns how long pings have taken since the last call. They wait behind lost packets, as other calls do.
func (l *Link[C, R]) SampleRoundTrips() time.Duration { return l.roundTrips.Sample() }

// Pending returns how many calls wait for a reply.
func (l *Link[C, R]) Pending() int { return int(l.waiting.Load()) }

// Conn returns the connection that the link uses now, for unary calls to the same peer, or nil.
func (l *Link[C, R]) Conn() *grpc.ClientConn {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.conn
}

// Go sends a call and returns at once. When it returns nil, a goroutine of the link calls done exactly
// once; done must not block. Every error, returned or given to done, is an *Error. ReasonNotSent and
// ReasonOverloaded mean that the peer never saw the call.
func (l *Link[C, R]) Go(call C, deadline time.Time, done func(R, error)) error {
	_, err := l.Start(call, deadline, done)
	return err
}

// Start is Go, and also returns the number of the call for Forget.
func (l *Link[C, R]) Start(call C, deadline time.Time, done func(R, error)) (uint64, error) {
	p := &pending[C, R]{call: call, size: l.proto.Size(call), deadline: deadline, done: done}
	p.large = p.size > LargeBytes || l.proto.Bulk(call)
	if p.size > maxCallBytes { // it would end the stream for all calls
		return 0, kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "the request has %d bytes: the limit is %d", p.size, maxCallBytes).
			With("size", p.size).With("limit", maxCallBytes)
	}
	l.mu.Lock()
	q := l.mu.queue
	switch {
	case q == nil:
		err := l.mu.lastErr
		l.mu.Unlock()
		return 0, l.notSent(err)
	case len(l.mu.pending) >= l.cfg.MaxPending:
		l.mu.Unlock()
		return 0, kverror.Errorf(codes.ResourceExhausted, kverror.ReasonOverloaded, "%d calls to %s already wait for replies, and no more are allowed", l.cfg.MaxPending, l.cfg.Peer).
			With("limit", l.cfg.MaxPending).With("peer", l.cfg.Peer).RetryIn(50 * time.Millisecond)
	}
	l.mu.nextID++
	p.id = l.mu.nextID
	l.mu.pending[p.id] = p
	l.waiting.Add(1)
	sooner := deadline.Add(abandonAfter).Before(l.mu.nextCheck)
	// A call that is alone on a stream which owes nothing is sent at once: nothing can hold it up, and
	// there is nothing that it could share a frame with. But after a shared frame, it is likely the first of a burst.
	stream := l.mu.stream
	if len(l.mu.pending)-l.mu.large > 1 || l.mu.owed > 0 || l.mu.shared || p.size > maxInline {
		stream = nil
	}
	if p.large {
		l.mu.large++
		if l.mu.lane != nil {
			l.startLarge(p)
		}
	}
	l.mu.Unlock()
	if sooner {
		chans.Signal(l.sooner)
	}
	if p.large {
		return p.id, nil
	}
	ok := false
	if stream != nil {
		_, ok = q.add(p)
		l.flush(stream, q)
	} else {
		ok = q.push(p)
	}
	// If the stream ended in between, down has mostly failed this call like all others.
	if !ok && l.Forget(p.id) {
		return 0, l.notSent(nil)
	}
	return p.id, nil
}

// Do sends a call and waits for its reply until ctx ends.
func (l *Link[C, R]) Do(ctx context.Context, call C) (R, error) {
	type result struct {
		reply R
		err   error
	}
	var zero R
	deadline, ok := ctx.Deadline()
	if !ok {
		deadline = time.Now().Add(defaultTimeout)
	}
	c := make(chan result, 1)
	id, err := l.Start(call, deadline, func(r R, err error) { c <- result{r, err} })
	if err != nil {
		return zero, err
	}
	select {
	case r := <-c:
		return r.reply, r.err
	case <-ctx.Done():
		l.Forget(id)
		return zero, kverror.AsError(ctx.Err())
	}
}

// defaultTimeout bounds a call whose context has no deadline.
const defaultTimeout = 10 * time.Second

func (l *Link[C, R]) notSent(cause error) error {
	if e := kverror.AsError(cause); e != nil && e.Refused() {
		return e
	}
	e := kverror.Errorf(codes.Unavailable, kverror.ReasonNotSent, "%s at %s is not reachable", l.cfg.Peer, l.cfg.Address)
	if cause != nil {
		e.Message += ": " + kverror.AsError(cause).Message
	}
	return e.With("peer", l.cfg.Peer)
}

// Forget gives up a call. It returns false if the call already has its outcome: done is then being
// called, or has been. Otherwise done is never called.
func (l *Link[C, R]) Forget(id uint64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.remove(id) != nil
}

// remove takes a call off those that wait for a reply. It returns nil if the call is not there.
// REQUIRES: l.mu is held.
func (l *Link[C, R]) remove(id uint64) *pending[C, R] {
	p := l.mu.pending[id]
	delete(l.mu.pending, id)
	l.waiting.Store(int64(len(l.mu.pending)))
	if p != nil && p.large {
		l.mu.large--
		if p.cancel != nil {
			p.cancel()
		}
	}
	return p
}

// Close fails what is pending and waits until the link's goroutines have ended.
func (l *Link[C, R]) Close() {
	l.mu.Lock()
	l.mu.closed = true
	l.mu.Unlock()
	l.cancel()
	l.stopped.Wait()
}

// errSilent ends a stream whose peer owes replies and sends nothing.
var errSilent = errors.New("no reply")

// down fails all pending calls and refuses new ones.
//
// A peer that only became silent, or that is behind a proxy, may still begin a write that was sent to it. The caller
// of that write may make another attempt elsewhere, which must win. So such a write fails only when the peer can no
// longer begin it.
func (l *Link[C, R]) down(ctx context.Context, cause error) {
	l.up.Store(false)
	l.mu.Lock()
	if l.mu.queue != nil {
		l.mu.queue.close()
	}
	l.mu.queue, l.mu.stream, l.mu.lane, l.mu.large = nil, nil, nil, 0
	l.mu.lastErr = cause
	failed := l.mu.pending
	l.waiting.Store(0)
	l.mu.pending = map[uint64]*pending[C, R]{}
	l.mu.Unlock()
	var young []*pending[C, R]
	for _, p := range failed {
		if (l.cfg.Proxied || errors.Is(cause, errSilent)) && l.mayBegin(p) > 0 {
			young = append(young, p)
		} else {
			l.fail(p, cause)
		}
	}
	if len(young) == 0 {
		return
	}
	slices.SortFunc(young, func(a, b *pending[C, R]) int {
		return a.sentAt.Add(l.startWithin(a)).Compare(b.sentAt.Add(l.startWithin(b)))
	})
	l.stopped.Go(func() {
		for _, p := range young {
			select {
			case <-ctx.Done():
			case <-time.After(l.mayBegin(p)):
			}
			l.fail(p, cause)
		}
	})
}

// mayBegin returns how long the peer may still begin a write that was sent, and give it a version that
// wins over one from another node whose clock is behind.
func (l *Link[C, R]) mayBegin(p *pending[C, R]) time.Duration {
	if l.cfg.StartWithin == 0 || !l.proto.Writes(p.call) {
		return 0
	}
	return l.startWithin(p) + l.distance() + ClockMargin - time.Since(p.sentAt)
}

// ClockMargin is how far the clocks of nodes that coordinate may differ.
const ClockMargin = 250 * time.Millisecond

// fail gives a call the error that its stream ended with.
// REQUIRES: p is no longer pending.
func (l *Link[C, R]) fail(p *pending[C, R], cause error) {
	var zero R
	if p.sentAt.IsZero() {
		p.done(zero, l.notSent(cause))
		return
	}
	e := kverror.Errorf(codes.Unavailable, kverror.ReasonLinkBroken, "the connection to %s at %s broke before it replied", l.cfg.Peer, l.cfg.Address)
	if cause != nil {
		e.Message += ": " + kverror.AsError(cause).Message
	}
	p.done(zero, e.With("peer", l.cfg.Peer))
}
