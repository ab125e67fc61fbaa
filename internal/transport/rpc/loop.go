package rpc

import (
	"context"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// maxFrames bounds the frames of a loop that are handled at once.
const maxFrames = 64

// Loop is a link of a process to itself. Calls are batched and handled like those of a peer, but without a
// stream.
type Loop[C, R any] struct {
	proto   Protocol[C, R]
	pool    *Pool
	handle  FrameHandler[C, R]
	queue   *queue[*pending[C, R]]
	cancel  context.CancelFunc
	stopped sync.WaitGroup
}

// NewLoop starts a loop. Handlers' goroutines come from pool, which may be nil.
// Close must be called.
func NewLoop[C, R any](proto Protocol[C, R], pool *Pool, handle FrameHandler[C, R]) *Loop[C, R] {
	ctx, cancel := context.WithCancel(context.Background())
	l := &Loop[C, R]{proto: proto, pool: pool, handle: handle, queue: newQueue[*pending[C, R]](), cancel: cancel}
	l.stopped.Go(func() { l.run(ctx) })
	return l
}

// Go sends a call, like Link.Go.
func (l *Loop[C, R]) Go(call C, deadline time.Time, done func(R, error)) error {
	p := &pending[C, R]{call: call, size: l.proto.Size(call), deadline: deadline, done: done}
	if !l.queue.push(p) {
		return kverror.AsError(context.Canceled)
	}
	return nil
}

func (l *Loop[C, R]) run(ctx context.Context) {
	slots := make(chan struct{}, maxFrames)
	var handlers sync.WaitGroup
	defer handlers.Wait()
	for {
		select {
		case <-ctx.Done():
			return
		case <-l.queue.wake:
		}
		frame := l.queue.take(func(p *pending[C, R]) int { return p.size })
		if len(frame) == 0 {
			continue
		}
		now := time.Now()
		calls := make([]C, len(frame))
		for i, p := range frame {
			calls[i] = p.call
			l.proto.Prepare(p.call, uint64(i), uint32(max(1, p.deadline.Sub(now).Milliseconds())), 0)
		}
		rest := l.handle(ctx, now, calls, func(r R) {
			id := l.proto.ReplyID(r)
			p := frame[id]
			frame[id] = nil // it leads to its reply, which must not stay in memory until the slowest call of the frame has ended
			p.answered(r, l.proto.ReplyError(r))
		})
		if rest == nil {
			continue
		}
		slots <- struct{}{}
		l.pool.GoFor(&handlers, func() {
			rest()
			<-slots
		})
	}
}

// Close fails the calls in the queue and waits for the loop's goroutines.
func (l *Loop[C, R]) Close() {
	rest := l.queue.close()
	l.cancel()
	l.stopped.Wait()
	var zero R
	for _, p := range rest {
		p.done(zero, kverror.AsError(context.Canceled))
	}
}
