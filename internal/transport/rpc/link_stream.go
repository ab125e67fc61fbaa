package rpc

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"

	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// This file holds the life of a link's stream: a goroutine opens it, and three use it, one to send,
// one to receive and one to watch.

const (
	// minBackoff is the delay after the first failed attempt to connect. It doubles with each further
	// one, up to maxBackoff.
	minBackoff = 50 * time.Millisecond
	maxBackoff = time.Second
	// maxInline is the size up to which the goroutine that makes a call may send it: an idle stream or
	// connection accepts as much without waiting for the peer.
	maxInline = 16 << 10
	// maxCallBytes bounds one call, and leaves room for the header of the frame.
	maxCallBytes = maxMessageBytes - 1<<10
	// abandonAfter is how long after its deadline a call is abandoned at the latest. Most callers have a
	// timer of their own, and abandoning many calls at once is cheaper.
	abandonAfter = 250 * time.Millisecond
	// uptimeWindow bounds the age of estimates of when the peer started. A message that was delayed
	// makes the peer look younger than it is, so the smallest estimate is the best one. An old
	// estimate is no use: clocks drift, and the clock of a suspended machine stands still.
	uptimeWindow = 10 * time.Second
	// nearTrip is the longest round trip that StallAfter and StartWithin leave time for. Peers that are further away have the
	// difference in addition.
	nearTrip = 300 * time.Millisecond
)

// run keeps a stream open until ctx ends.
func (l *Link[C, R]) run(ctx context.Context) {
	defer l.down(ctx, nil)
	backoff := minBackoff
	for first := true; ; first = false {
		opened, err := l.serve(ctx, first)
		l.down(ctx, err)
		if ctx.Err() != nil {
			return
		}
		if opened {
			backoff = minBackoff
		}
		// Random pauses keep the clients of a restarted node from all returning at the same moment.
		pause := backoff/2 + rand.N(backoff)
		backoff = min(2*backoff, maxBackoff)
		select {
		case <-ctx.Done():
			return
		case <-l.retry:
		case <-time.After(pause):
		}
	}
}

// serve opens a stream and uses it until it ends. It reports whether the stream had been opened.
func (l *Link[C, R]) serve(ctx context.Context, first bool) (opened bool, err error) {
	signalReady := func() {
		if first {
			close(l.ready)
			first = false
		}
	}
	defer signalReady()
	cc, err := l.transport().NewConn(l.cfg.Address)
	if err != nil {
		return false, err
	}
	// Each stream has a new connection. One that hangs, because the peer was paused or cut off, would
	// keep hanging for a while after the peer is back.
	defer cc.Close()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	q := l.opening(cc, l.newLargeLane(ctx))
	if q == nil {
		return false, context.Canceled
	}
	stream, token, err := l.open(ctx, cancel, cc)
	if err != nil {
		return false, err
	}
	l.mu.Lock()
	l.mu.stream, l.mu.owed = stream, 0
	l.mu.Unlock()
	l.up.Store(true)
	signalReady()

	var wg sync.WaitGroup
	var sendErr, recvErr, frameErr error
	if token != "" {
		wg.Go(func() {
			if frameErr = l.useFrames(ctx, stream, token); frameErr != nil {
				cancel()
			}
		})
	}
	wg.Go(func() { sendErr = l.send(ctx, q); cancel() })
	wg.Go(func() { recvErr = l.receive(stream); cancel() })
	stalled := l.watch(ctx)
	cancel()
	wg.Wait()
	switch {
	case stalled:
		return true, fmt.Errorf("%w for %s", errSilent, l.cfg.StallAfter)
	case frameErr != nil:
		return true, frameErr
	case recvErr != nil:
		return true, recvErr
	}
	return true, sendErr
}

// opening accepts calls for the stream that is about to be opened.
func (l *Link[C, R]) opening(cc *grpc.ClientConn, lane *largeLane) *queue[*pending[C, R]] {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.closed {
		return nil
	}
	if l.mu.queue == nil {
		l.mu.queue = newQueue[*pending[C, R]]()
	}
	l.mu.conn, l.mu.lane = cc, lane
	for _, p := range l.mu.pending { // calls that were made before the first attempt to connect
		if p.large {
			l.startLarge(p)
		}
	}
	return l.mu.queue
}

// open opens a stream and waits for the greeting of the peer. token is for useFrames, or "".
func (l *Link[C, R]) open(ctx context.Context, cancel context.CancelFunc, cc *grpc.ClientConn) (_ ClientStream[C, R], token string, _ error) {
	if l.cfg.Metadata != nil {
		ctx = metadata.NewOutgoingContext(ctx, l.cfg.Metadata())
	}
	stream, err := l.proto.Open(metadata.AppendToOutgoingContext(ctx, MDFrames, "yes"), cc)
	if err != nil {
		return nil, "", err
	}
	asked := time.Now()
	timer := time.AfterFunc(l.cfg.OpenTimeout, cancel)
	md, err := greetingOf(stream)
	if !timer.Stop() {
		return nil, "", fmt.Errorf("no greeting within %s", l.cfg.OpenTimeout)
	}
	if err == nil && l.cfg.Greeted != nil {
		err = l.cfg.Greeted(md)
	}
	l.mu.Lock()
	l.mu.greeting = md
	l.mu.Unlock()
	l.born.Store(0)
	l.pings.Lock()
	l.pings.uptime = NewLeast(time.Since(l.made), uptimeWindow)
	l.pings.trips = NewLeast(time.Since(l.made), uptimeWindow)
	l.pings.Unlock()
	l.noteTrip(time.Since(asked))
	l.noteUptime(uptimeIn(md))
	l.noteClock(int64(millisIn(md, MDWall)))
	if v := md.Get(MDFrames); len(v) > 0 {
		token = v[0]
	}
	return stream, token, err
}

// uptimeIn returns the uptime in a greeting in milliseconds, or 0.
func uptimeIn(greeting metadata.MD) uint64 { return millisIn(greeting, MDUptime) }

func millisIn(greeting metadata.MD, key string) (ms uint64) {
	if v := greeting.Get(key); len(v) > 0 {
		ms, _ = strconv.ParseUint(v[0], 10, 48)
	}
	return ms
}

// noteClock passes on the wall clock that the peer has just reported. 0 means that the peer did not report it.
func (l *Link[C, R]) noteClock(wallMillis int64) {
	if l.cfg.Clock != nil && wallMillis != 0 {
		l.cfg.Clock(wallMillis)
	}
}

// noteUptime notes the uptime that the peer has just reported, in milliseconds. 0 means that the peer
// did not report it.
func (l *Link[C, R]) noteUptime(ms uint64) {
	if ms == 0 {
		return
	}
	l.pings.Lock()
	defer l.pings.Unlock()
	now := time.Since(l.made)
	l.born.Store(int64(l.pings.uptime.Note(now, now-time.Duration(ms)*time.Millisecond)))
}

// noteTrip notes a round trip. Over one longer than defaultHandshakeTimeout nobody could connect, so a longer one is that of a peer that is
// slow, and would get more and more time.
func (l *Link[C, R]) noteTrip(trip time.Duration) {
	l.pings.Lock()
	defer l.pings.Unlock()
	l.far.Store(int64(max(0, min(l.pings.trips.Note(time.Since(l.made), trip), defaultHandshakeTimeout)-nearTrip)))
}

// distance returns how much more time than usual the peer has to begin calls and to reply, since it is far away.
func (l *Link[C, R]) distance() time.Duration { return time.Duration(l.far.Load()) }

// startBy returns the uptime of the peer by which a call that is sent now must have begun.
func (l *Link[C, R]) startBy(now time.Time, within time.Duration) uint64 {
	born := l.born.Load()
	if l.cfg.StartWithin == 0 || born == 0 {
		return 0
	}
	uptime := now.Sub(l.made) - time.Duration(born)
	return uint64(max(1, (uptime + within + l.distance()).Milliseconds()))
}

// send sends what is in the queue, frame by frame, until the stream or ctx ends.
func (l *Link[C, R]) send(ctx context.Context, q *queue[*pending[C, R]]) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-q.wake:
		}
		l.mu.Lock()
		stream := l.mu.stream
		l.mu.Unlock()
		l.sending.lock()
		late, err := l.sendFrame(stream, q)
		l.sending.unlock()
		l.tooLate(late)
		if err != nil {
			return nil // receive returns the reason
		}
	}
}

// flush sends what is in the queue if the stream owes nothing, so that nothing can hold the caller up.
// Otherwise it wakes the goroutine that sends.
func (l *Link[C, R]) flush(stream ClientStream[C, R], q *queue[*pending[C, R]]) {
	if !l.sending.tryLock() {
		chans.Signal(q.wake)
		return
	}
	defer l.sending.unlock()
	l.mu.Lock()
	owed := l.mu.owed
	l.mu.Unlock()
	if owed > 0 {
		chans.Signal(q.wake)
		return
	}
	late, _ := l.sendFrame(stream, q) // receive returns the reason of an error
	if len(late) > 0 {
		l.stopped.Go(func() { l.tooLate(late) }) // the caller may hold a lock that done needs
	}
}

// sendFrame sends one frame of what is in the queue, and returns the calls whose deadline has passed.
// REQUIRES: l.sending is held.
func (l *Link[C, R]) sendFrame(stream ClientStream[C, R], q *queue[*pending[C, R]]) (late []*pending[C, R], err error) {
	calls, late := l.prepare(q.take(func(p *pending[C, R]) int { return p.size }))
	if len(calls) > 0 {
		err = stream.SendFrame(calls)
	}
	return late, err
}

// prepare numbers the calls of a frame. It leaves out those that were given up, and returns those whose
// deadline has passed as late.
func (l *Link[C, R]) prepare(frame []*pending[C, R]) (calls []C, late []*pending[C, R]) {
	if len(frame) == 0 {
		return nil, nil
	}
	now := time.Now()
	startBy := l.startBy(now, l.cfg.StartWithin)
	calls = make([]C, 0, len(frame))
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, p := range frame {
		if l.mu.pending[p.id] != p {
			continue // given up
		}
		left := p.deadline.Sub(now)
		if left <= 0 {
			late = append(late, l.remove(p.id))
			continue
		}
		p.sentAt = now
		l.proto.Prepare(p.call, p.id, l.timeLeft(left), startBy)
		calls = append(calls, p.call)
	}
	l.mu.owed += len(calls)
	l.mu.shared = len(calls) > 1
	return calls, late
}

// timeLeft returns how many milliseconds a call that is sent now has. The peer subtracts the time since the call was sent,
// which it derives from startBy, so that no write begins after its caller has given up. startBy includes distance, so the peer
// would take the call for younger than it is.
func (l *Link[C, R]) timeLeft(left time.Duration) uint32 {
	if l.cfg.StartWithin > 0 {
		left -= l.distance()
	}
	return uint32(max(1, left.Milliseconds()))
}

// tooLate fails calls that were never sent, because their deadline passed before that.
func (l *Link[C, R]) tooLate(calls []*pending[C, R]) {
	var zero R
	for _, p := range calls {
		p.done(zero, l.notSent(context.DeadlineExceeded))
	}
}

// receive gives calls their replies until the stream ends.
func (l *Link[C, R]) receive(stream ClientStream[C, R]) error {
	var found []*pending[C, R]
	for {
		replies, err := stream.RecvFrame()
		if err != nil {
			return err
		}
		found = found[:0]
		l.mu.Lock()
		l.mu.owed -= len(replies)
		for _, r := range replies {
			found = append(found, l.remove(l.proto.ReplyID(r)))
		}
		l.mu.Unlock()
		for i, p := range found {
			if p != nil { // not given up
				p.answered(replies[i], l.proto.ReplyError(replies[i]))
			}
		}
	}
}

// answered gives a call its reply, or the failure that the reply carries.
// REQUIRES: p is no longer pending.
func (p *pending[C, R]) answered(reply R, failure *kvv1.Error) {
	if failure != nil {
		p.done(reply, kverror.FromProto(failure))
	} else {
		p.done(reply, nil)
	}
}

// watch pings the peer and gives up calls whose deadline has passed. It returns true when the peer owes
// replies and sends none.
func (l *Link[C, R]) watch(ctx context.Context) (stalled bool) {
	ping := time.Now()    // when the next one is due
	lastPing := uint64(0) // its number
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return false
		case <-l.sooner:
		case <-timer.C:
		}
		now := time.Now()
		if !now.Before(ping) {
			id, interval := l.ping(), l.cfg.PingInterval
			if id > lastPing+1 {
				interval = l.cfg.BusyPingInterval
			}
			lastPing, ping = id, now.Add(interval)
		}
		next, silent := l.check(now, ping, l.made.Add(time.Duration(l.heard.Load())))
		if silent {
			return true
		}
		timer.Reset(next.Sub(now))
	}
}

// ping sends a ping, and returns the number of its call.
func (l *Link[C, R]) ping() uint64 {
	sent, wall := l.roundTrips.Begin(), l.cfg.WallClock()
	id, err := l.Start(l.proto.Ping(wall), sent.Add(10*l.cfg.StallAfter), func(r R, err error) {
		l.roundTrips.End(sent)
		if err != nil {
			return
		}
		l.noteTrip(time.Since(sent))
		there, uptime := l.proto.Pong(r)
		l.noteUptime(uptime)
		l.noteClock(there)
		if l.cfg.Offset != nil {
			trip := time.Since(sent)
			l.cfg.Offset(time.Duration(there-wall)*time.Millisecond-trip/2, trip)
		}
	})
	if err != nil { // the queue is full or the stream is ending, and others notice that
		l.roundTrips.End(sent)
	}
	return id
}

// check gives up calls whose deadline has passed. It reports whether the peer is silent: it has owed
// replies for too long and has sent nothing since. If not, next is when to check again, which is not
// later than the next ping.
func (l *Link[C, R]) check(now, ping, heard time.Time) (next time.Time, silent bool) {
	var late, unsent []*pending[C, R]
	var oldest time.Time // when the oldest call without a reply was sent
	next = ping
	l.mu.Lock()
	for id, p := range l.mu.pending {
		switch abandonAt := p.deadline.Add(abandonAfter); {
		case now.After(p.deadline) && p.sentAt.IsZero():
			unsent = append(unsent, l.remove(id))
		case now.After(p.deadline):
			late = append(late, l.remove(id))
		case abandonAt.Before(next):
			next = abandonAt
		}
		// A call that was given up still shows that the peer owes a reply. A large call does not: its
		// transfer may take long, and pings show meanwhile whether the peer is there.
		if !p.large && !p.sentAt.IsZero() && (oldest.IsZero() || p.sentAt.Before(oldest)) {
			oldest = p.sentAt
		}
	}
	if !oldest.IsZero() {
		if heard.After(oldest) {
			oldest = heard
		}
		stall := oldest.Add(l.cfg.StallAfter + l.distance())
		silent = !now.Before(stall)
		if stall.Before(next) {
			next = stall
		}
	}
	l.mu.nextCheck = next
	l.mu.Unlock()
	l.tooLate(unsent) // prepare leaves them out, so they will never be sent
	var zero R
	for _, p := range late {
		p.done(zero, kverror.Errorf(codes.DeadlineExceeded, kverror.ReasonDeadline, "%s did not reply in time", l.cfg.Peer).With("peer", l.cfg.Peer))
	}
	return next, silent
}
