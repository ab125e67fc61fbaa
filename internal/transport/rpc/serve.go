package rpc

import (
	"context"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"

	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// Limits of the server's end of a stream. At the first two limits no more calls are begun, and flow control
// makes the client wait. A Link never reaches the first one.
const (
	// maxCalls bounds the calls whose replies have not been sent.
	maxCalls = 20 << 10
	// pauseBytes bounds the replies that wait to be sent, with the expected size of those that are being
	// made. The bound is lower while many callers do not read their replies: see caller.room.
	pauseBytes = 8 << 20
	// maxFrameCalls bounds the calls of one frame.
	maxFrameCalls = 4096
)

// ServerStream is the server's end of a stream of frames.
type ServerStream[C, R any] interface {
	Context() context.Context
	SendHeader(metadata.MD) error
	SendFrame(replies []R) error
	RecvFrame() ([]C, error)
	// fromNode reports whether the calls come from another node.
	fromNode() bool
	// over returns the stream with its frames on a connection of their own.
	over(*frameConn) ServerStream[C, R]
}

// KVServerStream adapts the stream of a client's session.
func KVServerStream(s grpc.BidiStreamingServer[kvv1.SessionRequest, kvv1.SessionResponse]) ServerStream[*kvv1.SessionCall, *kvv1.SessionReply] {
	return kvServerStream{s}
}

type kvServerStream struct {
	grpc.BidiStreamingServer[kvv1.SessionRequest, kvv1.SessionResponse]
}

func (kvServerStream) fromNode() bool { return false }

func (s kvServerStream) over(c *frameConn) ServerStream[*kvv1.SessionCall, *kvv1.SessionReply] {
	return kvServerStream{&grpc.GenericServerStream[kvv1.SessionRequest, kvv1.SessionResponse]{ServerStream: framedServer{s, c}}}
}

func (s kvServerStream) SendFrame(replies []*kvv1.SessionReply) error {
	return s.Send(&kvv1.SessionResponse{Replies: replies})
}

func (s kvServerStream) RecvFrame() ([]*kvv1.SessionCall, error) {
	f, err := s.Recv()
	return f.GetCalls(), err
}

// ReplicaServerStream adapts the stream of another node's link.
func ReplicaServerStream(s grpc.BidiStreamingServer[replicav1.LinkRequest, replicav1.LinkResponse]) ServerStream[*replicav1.Call, *replicav1.Reply] {
	return replicaServerStream{s}
}

type replicaServerStream struct {
	grpc.BidiStreamingServer[replicav1.LinkRequest, replicav1.LinkResponse]
}

func (replicaServerStream) fromNode() bool { return true }

func (s replicaServerStream) over(c *frameConn) ServerStream[*replicav1.Call, *replicav1.Reply] {
	return replicaServerStream{&grpc.GenericServerStream[replicav1.LinkRequest, replicav1.LinkResponse]{ServerStream: framedServer{s, c}}}
}

func (s replicaServerStream) SendFrame(replies []*replicav1.Reply) error {
	return s.Send(&replicav1.LinkResponse{Replies: replies})
}

func (s replicaServerStream) RecvFrame() ([]*replicav1.Call, error) {
	f, err := s.Recv()
	return f.GetCalls(), err
}

// FrameHandler answers the calls of a frame that was read at received. It calls reply once for each call, in
// any order, from any goroutine, and possibly after it has returned. The next frame is read when the handler
// returns, so it must not wait for anything. What has to wait goes into rest, which runs in a goroutine of its
// own. rest may be nil. Two goroutines call the handler at once while the frames of a stream move to a connection of their
// own.
type FrameHandler[C, R any] func(ctx context.Context, received time.Time, calls []C, reply func(R)) (rest func())

// MDUptime is a key of a greeting's metadata: the server's uptime in milliseconds.
const MDUptime = "kvasir-uptime-ms"

// MDWall is a key of a greeting's metadata: the server's wall clock in milliseconds since 1970.
const MDWall = "kvasir-wall-ms"

// MDIncarnation is a key of a greeting's metadata: the incarnation that answers.
const MDIncarnation = "kvasir-incarnation"

// MDCluster is a key of a link's or greeting's metadata: the identifier of the cluster.
const MDCluster = "kvasir-cluster"

// Serve greets the caller with md and answers its frames. It returns when the stream has ended and every call
// has its reply. It also ends the stream of a caller that does not read its replies. A caller that closes its
// sending half still gets the replies that it is owed. Handlers' goroutines come from pool, which may be nil.
func Serve[C, R any](stream ServerStream[C, R], md metadata.MD, proto Protocol[C, R], pool *Pool, handle FrameHandler[C, R]) error {
	caller := callerOf(stream.Context())
	large := &caller.all.ofClients
	if stream.fromNode() {
		caller.isNode()
		large = &caller.all.ofNodes
	}
	leave, err := large.enter(stream.Context())
	if err != nil {
		return err
	}
	defer leave()
	if !stream.fromNode() {
		release, err := caller.reserveLarge(stream.Context())
		if err != nil {
			return err
		}
		defer release()
	}
	token, offer := caller.offerFrames(stream.Context())
	if offer != nil {
		md = metadata.Join(md, metadata.Pairs(MDFrames, token))
	}
	if err := stream.SendHeader(md); err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(stream.Context())
	defer cancel(nil)
	o := newOutbox(stream, proto, caller)
	defer o.close()
	defer context.AfterFunc(caller.ended, func() { cancel(context.Cause(caller.ended)) })()
	defer context.AfterFunc(ctx, o.end)()
	if offer != nil {
		// It ends with ctx. Nothing waits for it, since it may wait for a reply that is being sent on the stream.
		go func() { cancel(o.serveFrames(ctx, offer, stream, pool, handle)) }()
	}
	// Receiving cannot be interrupted before this function returns, so another goroutine receives.
	received := make(chan error, 1)
	go func() {
		err := o.receive(ctx, stream, &caller.intake, pool, handle)
		received <- err
		if err != nil {
			cancel(err)
			return
		}
		o.end()
		o.handlers.Wait()
		close(o.answered)
	}()
	err = o.send(ctx)
	cancel(err)
	o.end()
	o.handlers.Wait()
	select {
	case err = <-received:
		return err
	default:
		return context.Cause(ctx)
	}
}

// receive passes the calls of the stream to handle. It returns nil when the caller has sent its last one.
func (o *outbox[C, R]) receive(ctx context.Context, stream ServerStream[C, R], arriving *intake, pool *Pool, handle FrameHandler[C, R]) error {
	for {
		frame, err := stream.RecvFrame()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if len(frame) > maxFrameCalls {
			return kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "the frame has %d calls: the limit is %d", len(frame), maxFrameCalls)
		}
		var memory claim
		if !stream.fromNode() {
			memory = arriving.claim(o.sizeOf(frame))
		}
		if !o.handleFrame(ctx, frame, memory, pool, handle) {
			return context.Cause(ctx)
		}
	}
}

// sizeOf returns about how many bytes a frame has had on the wire.
func (o *outbox[C, R]) sizeOf(frame []C) (size int) {
	for _, call := range frame {
		size += sizeOf(call) + frameHeader
	}
	return size
}

// handleFrame passes on the calls of a frame as fast as they are admitted, and returns false if the stream ends first. The memory of the frame
// is released when its last calls have their replies.
func (o *outbox[C, R]) handleFrame(ctx context.Context, frame []C, memory claim, pool *Pool, handle FrameHandler[C, R]) bool {
	for now := time.Now(); len(frame) > 0; {
		n := o.admit(len(frame))
		if n == 0 {
			break
		}
		f := &frameReplies[C, R]{outbox: o}
		if n == len(frame) {
			f.memory, memory = memory, claim{}
		}
		f.handle(ctx, now, frame[:n:n], pool, handle)
		frame = frame[n:]
	}
	memory.release()
	return len(frame) == 0
}

// handle passes calls that were admitted to their handler.
func (f *frameReplies[C, R]) handle(ctx context.Context, received time.Time, calls []C, pool *Pool, handle FrameHandler[C, R]) {
	f.left.Store(int64(len(calls)))
	f.held.Store(holdAll)
	rest := handle(ctx, received, calls, f.reply)
	if rest == nil {
		f.release()
		return
	}
	f.held.Store(holdLast)
	f.flush()
	pool.GoFor(&f.handlers, func() {
		rest()
		f.release()
	})
}

// frameReplies are the replies to the calls of one frame. Those that the handler gives while it runs are sent
// when it returns, by its goroutine, which saves waking the sender. The same holds for the last reply of the
// rest that it left to another goroutine.
type frameReplies[C, R any] struct {
	*outbox[C, R]
	// memory is that of the calls.
	memory claim
	left   atomic.Int64 // calls without a reply
	held   atomic.Int32 // which replies wait for the next flush
}

// Values of held. It is changed before the flush that the replies wait for.
const (
	holdNone int32 = iota
	holdLast
	holdAll
)

func (f *frameReplies[C, R]) reply(r R) {
	first, _ := f.queue.add(f.bound(r))
	last := f.left.Add(-1) == 0
	if held := f.held.Load(); first && (held == holdNone || held == holdLast && !last) {
		chans.Signal(f.queue.wake)
	}
	if last {
		f.memory.release()
		f.handlers.Done()
	}
}

func (f *frameReplies[C, R]) release() {
	f.held.Store(holdNone)
	f.flush()
}

// outbox holds the replies of a stream until they are sent, and limits their size.
type outbox[C, R any] struct {
	proto    Protocol[C, R]
	stream   ServerStream[C, R] // used and changed while sending is held
	caller   *caller
	queue    *queue[outgoing[R]]
	answered chan struct{} // closed after the last reply
	// sending is held from taking a frame off the queue until the frame is sent.
	sending sendLock
	// handlers counts the frames, or parts of frames, that are being handled.
	handlers sync.WaitGroup

	mu       sync.Mutex
	room     sync.Cond
	unsent   int // calls without a sent reply
	throttle replyThrottle
	bytes    int  // of replies in the queue
	counted  int  // the part of bytes that the caller has been charged for
	ended    bool // no further calls are handled
	closed   bool // no further bytes are counted
}

func newOutbox[C, R any](stream ServerStream[C, R], proto Protocol[C, R], caller *caller) *outbox[C, R] {
	o := &outbox[C, R]{
		proto: proto, stream: stream, caller: caller, queue: newQueue[outgoing[R]](),
		answered: make(chan struct{}), sending: newSendLock(), throttle: caller.newThrottle(),
	}
	o.room.L = &o.mu
	return o
}

type outgoing[R any] struct {
	reply R
	size  int
}

// admit waits until some of the next n calls may be handled, and returns how many, or 0 when the stream has
// ended. It expects their replies to be as large as earlier ones. So a caller that asks for large values
// faster than it reads them has to wait, before the values are read from disk and fill the memory.
func (o *outbox[C, R]) admit(n int) int {
	o.mu.Lock()
	defer o.mu.Unlock()
	for !o.ended && o.admissible() < 1 && (o.unsent > 0 || o.caller.waits()) {
		o.throttle.wait(&o.room)
	}
	if o.ended {
		return 0
	}
	n = min(n, max(1, o.admissible()))
	o.unsent += n
	o.throttle.begin(n)
	o.handlers.Add(1) // the last reply calls Done
	return n
}

// admissible returns how many more calls may be handled.
// REQUIRES: o.mu is held.
func (o *outbox[C, R]) admissible() int {
	return min(maxCalls-o.unsent, o.throttle.more(time.Now(), o.bytes, o.caller.room()))
}

// end lets no further calls be handled.
func (o *outbox[C, R]) end() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.ended = true
	o.room.Broadcast()
}

// close drops the replies that were not sent.
func (o *outbox[C, R]) close() {
	o.queue.close()
	o.mu.Lock()
	defer o.mu.Unlock()
	o.caller.owe(-o.counted)
	o.caller.all.replyBytes.Store(int64(o.throttle.mean)) // those of the next stream may be similar
	o.throttle.begin(-o.throttle.fresh)
	o.closed = true
}

// add counts bytes that are added to the queue or, below zero, taken off it.
// REQUIRES: o.mu is held.
func (o *outbox[C, R]) add(bytes int) {
	o.bytes += bytes
	if d := o.bytes - o.counted; !o.closed && (d >= countBytes || d <= -countBytes || o.bytes == 0 && d != 0) {
		o.caller.owe(d)
		o.counted = o.bytes
	}
}

// bound counts a reply that is about to be queued. It never blocks. If too many replies wait for the caller
// already, it replaces what was read by an error.
func (o *outbox[C, R]) bound(r R) outgoing[R] {
	size, failed := o.proto.ReplySize(r), o.proto.ReplyError(r) != nil
	queued := size
	o.mu.Lock()
	defer o.mu.Unlock()
	if size > countBytes && !o.closed {
		if o.caller.take(size) {
			o.counted += size
		} else if refusal, ok := o.proto.Refusal(r, errNoRoom(size)); ok {
			r, queued = refusal, o.proto.ReplySize(refusal)
		}
	}
	o.throttle.replied(size, failed)
	o.add(queued)
	return outgoing[R]{r, queued}
}

// send sends replies until the stream breaks, ctx ends, or the last reply is sent.
func (o *outbox[C, R]) send(ctx context.Context) error {
	for last := false; ; {
		select {
		case <-ctx.Done():
			return nil
		case <-o.queue.wake:
		case <-o.answered:
			last = true
		}
		o.sending.lock()
		sent, err := o.sendFrame()
		o.sending.unlock()
		if err != nil || last && sent == 0 {
			return err
		}
	}
}

// flush sends what is in the queue, unless another goroutine is sending. That one then continues.
func (o *outbox[C, R]) flush() {
	if o.queue.empty() {
		return
	}
	if !o.sending.tryLock() {
		chans.Signal(o.queue.wake)
		return
	}
	defer o.sending.unlock()
	_, _ = o.sendFrame() // RecvFrame notices a broken stream, too
}

// sendFrame sends one frame of what is in the queue, and returns the number of its replies.
// REQUIRES: o.sending is held.
func (o *outbox[C, R]) sendFrame() (sent int, err error) {
	frame := o.queue.take(func(g outgoing[R]) int { return g.size })
	if len(frame) == 0 {
		return 0, nil
	}
	replies, bytes := make([]R, len(frame)), 0
	for i, g := range frame {
		replies[i], bytes = g.reply, bytes+g.size
	}
	if err := o.stream.SendFrame(replies); err != nil {
		return 0, err
	}
	o.caller.taken.Add(1)
	o.mu.Lock()
	defer o.mu.Unlock()
	o.unsent -= len(frame)
	o.add(-bytes)
	o.room.Signal()
	return len(frame), nil
}
