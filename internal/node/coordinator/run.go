package coordinator

import (
	"context"
	"iter"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/internal/node/coordinator/request"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/slowlog"
)

// run is a request under way. Its code reads from top to bottom and waits where it has to, and yet it has no goroutine of
// its own: it is a coroutine. wait leaves it, and the goroutine that receives the next reply continues it there. So its
// code must wait by the methods of run alone: anything else that may take a while goes into block.
//
// Requests for many keys work for longer than a reply should be held up. They run in the goroutine of their caller, by the
// same methods: see ownGoroutine.
type run struct {
	c *Coordinator
	// ctx says who asks. deadline is when the request has to be answered.
	ctx      context.Context
	deadline time.Time

	task      task
	coroutine *coroutine
	// pendingWakes counts the calls of wake since the request last waited. The caller that raises it from 0 resumes the request.
	pendingWakes atomic.Int32
	// repliesNeeded is how many good replies are still needed before one of them wakes the request.
	repliesNeeded atomic.Int32
	// suspended says why the coroutine was left, mayBlock that the goroutine which continues it serves nothing else.
	suspended suspendReason
	mayBlock  bool
	timer     *time.Timer
	timerAt   time.Time
	// wakeCh replaces all of that in a request that has a goroutine.
	wakeCh chan struct{}
	// payloads, unless it is nil, counts the values that its prepare phases read.
	payloads *rpc.ReadAhead
	// spent says where its time has gone. lastReplier is the replica that has answered its reads last.
	spent       slowlog.Times
	lastReplier atomic.Uint64
}

// task is what a run does.
type task interface {
	// serve does it. It is left whenever it waits.
	serve(*run)
	// answered is called afterwards, out of the coroutine: what it calls may begin the next request.
	answered()
}

// suspendReason is why a coroutine was left.
type suspendReason int

const (
	toWait suspendReason = iota
	toBlock
	ended
)

// start begins a task, and returns when that waits or has ended.
func (r *run) start(c *Coordinator, ctx context.Context, deadline time.Time, t task) {
	r.c, r.ctx, r.deadline, r.task = c, ctx, deadline, t
	r.coroutine = c.coroutines.take()
	r.coroutine.run = r
	r.wake()
}

// ownGoroutine returns a run that waits in the goroutine of its caller. ctx may have no deadline. Writes that are under way at the
// same time need a run each: the replies to one must not wake a goroutine that waits for another.
func (c *Coordinator) ownGoroutine(ctx context.Context) *run {
	deadline, ok := ctx.Deadline()
	if !ok {
		deadline = time.Now().Add(requestTimeout)
	}
	return &run{c: c, ctx: ctx, deadline: deadline, wakeCh: make(chan struct{}, 1)}
}

// funcTask is a task that consists of two functions.
type funcTask struct {
	run
	do    func(*run)
	ended func()
}

func (e *funcTask) serve(r *run) { e.do(r) }

// answered lets go of the functions, for the reason that keyRun.answered gives.
func (e *funcTask) answered() {
	ended := e.ended
	e.do, e.ended = nil, nil
	ended()
}

// detach begins work that outlives the request of its caller. It does not block.
func (c *Coordinator) detach(do func(*run)) {
	c.background.Add(1)
	e := &funcTask{do: do, ended: c.background.Done}
	e.start(c, context.Background(), time.Now().Add(requestTimeout), e)
}

// maxParallel is how many parts of a request each works on at a time.
const maxParallel = 32

// each calls do for 0 to n-1, several at once and with runs of their own, and returns when all calls have. These must end with
// their run.
func (r *run) each(n int, do func(r *run, i int)) {
	var taken, working atomic.Int64
	working.Store(int64(min(n, maxParallel)))
	for range min(n, maxParallel) {
		e := &funcTask{do: func(r *run) {
			for i := taken.Add(1); i <= int64(n); i = taken.Add(1) {
				do(r, int(i-1))
			}
		}, ended: func() {
			if working.Add(-1) == 0 {
				r.wake()
			}
		}}
		e.start(r.c, r.ctx, r.deadline, e)
	}
	for working.Load() > 0 {
		r.waitForWake()
	}
}

// waitForWake is wait for what is sure to come, even after the request's time is over.
func (r *run) waitForWake() {
	if r.wakeCh != nil {
		<-r.wakeCh // wait would return at once if the context has ended
	} else {
		r.wait(time.Now().Add(requestTimeout))
	}
}

// wake resumes the request after an event. It does not block, and does nothing once the request has ended.
func (r *run) wake() {
	if r.wakeCh != nil {
		select {
		case r.wakeCh <- struct{}{}:
		default:
		}
	} else if r.pendingWakes.Add(1) == 1 {
		r.resume()
	}
}

// replied is wake for a reply. Good ones wake the request only once as many are here as gather wants.
func (r *run) replied(good bool) {
	if !good || r.repliesNeeded.Add(-1) <= 0 {
		r.wake()
	}
}

// resume continues the request until it has seen all wakes. Only the goroutine that made the first of them calls it.
func (r *run) resume() {
	for {
		wakes := r.pendingWakes.Load()
		r.coroutine.next()
		switch r.suspended {
		case ended: // wakes stays above 0, so nobody continues it
			if r.timer != nil {
				r.timer.Stop()
			}
			r.c.coroutines.give(r.coroutine)
			r.task.answered()
			return
		case toBlock:
			r.c.cfg.Pool.Go(r.resume)
			return
		}
		if r.pendingWakes.CompareAndSwap(wakes, 0) {
			return
		}
	}
}

// wait returns after a wake, or at the given time. It may return earlier, so callers check their condition again.
func (r *run) wait(until time.Time) {
	left := time.Until(until)
	if r.wakeCh != nil {
		timer := time.NewTimer(left)
		defer timer.Stop()
		select {
		case <-r.wakeCh:
		case <-timer.C:
		case <-r.ctx.Done():
		}
		return
	}
	if r.timer == nil {
		r.timer, r.timerAt = time.AfterFunc(left, r.wake), until
	} else if until.Before(r.timerAt) || time.Until(r.timerAt) <= 0 {
		r.timer.Reset(left)
		r.timerAt = until
	}
	r.mayBlock = false
	r.suspend(toWait)
}

// block calls a function that may take a while, such as one that fetches a topology. Its context ends with the request.
func (r *run) block(f func(context.Context) error) error {
	r.moveToPool()
	ctx, cancel := context.WithDeadline(r.ctx, r.deadline)
	defer cancel()
	return f(ctx)
}

// moveToPool has a goroutine of the pool continue the request, so that the one that brought the last reply can serve others.
func (r *run) moveToPool() {
	if r.wakeCh == nil && !r.mayBlock {
		r.suspend(toBlock)
		r.mayBlock = true
	}
}

func (r *run) suspend(why suspendReason) {
	r.suspended = why
	r.coroutine.yield(struct{}{})
}

// err returns why the request has to end now, or nil.
func (r *run) err() error {
	if err := r.ctx.Err(); err != nil {
		return err
	}
	if !time.Now().Before(r.deadline) {
		return context.DeadlineExceeded
	}
	return nil
}

// within gives a part of the request less time than there is.
func (r *run) within(d time.Duration, f func() error) error {
	all := r.deadline
	defer func() { r.deadline = all }()
	r.deadline = earlier(all, time.Now().Add(d))
	return f()
}

// sleep returns after a time, or when the request is over.
func (r *run) sleep(d time.Duration) {
	for until := time.Now().Add(d); time.Now().Before(until) && r.err() == nil; {
		r.wait(until)
	}
}

// receive returns what comes through a channel whose sender wakes the run.
func receive[T any](r *run, from <-chan T) (v T, err error) {
	for {
		select {
		case v = <-from:
			return v, nil
		default:
		}
		if err := r.err(); err != nil {
			return v, err
		}
		r.wait(r.deadline)
	}
}

// gather asks until enough have replied, and reports whether they have. ask asks the next candidate, hedge says that this is
// only because a reply is late. heard takes the replies that have come, and returns how many have replied or failed since the
// beginning.
func (r *run) gather(g *request.Gathering, began time.Time, ask func(hedge bool), heard func() (replied, failed int, err error)) (enough bool, _ error) {
	defer func() {
		var last uint64
		if enough {
			last = r.lastReplier.Load()
		}
		r.spent.AddReplica(last, time.Since(began), 0)
	}()
	if !g.All {
		r.repliesNeeded.Store(int32(g.Want))
	}
	for first := true; ; first = false {
		replied, failed, err := heard()
		if err != nil {
			return false, err
		}
		at := time.Duration(0)
		if !first {
			at = time.Since(began)
		}
		step := g.Next(at, replied, failed)
		for i := range step.Ask {
			ask(step.Hedge && i == step.Ask-1)
		}
		if step.State != request.Waiting {
			return step.State == request.Enough, nil
		}
		if !first && r.err() != nil {
			return false, r.err()
		}
		until := r.deadline
		if step.Wake != 0 {
			until = earlier(until, began.Add(step.Wake))
		}
		r.wait(until)
	}
}

func earlier(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}

// coroutine serves one run after the other. A new one would have to make its stack grow again.
type coroutine struct {
	run   *run
	yield func(struct{}) bool
	next  func() (struct{}, bool)
	stop  func()
}

// maxIdleCoroutines is how many coroutines wait for a request.
const maxIdleCoroutines = 1024

// coroutines are those that serve no request now.
type coroutines struct {
	mu struct {
		sync.Mutex
		idle   []*coroutine
		closed bool
	}
}

func (cs *coroutines) take() *coroutine {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if last := len(cs.mu.idle) - 1; last >= 0 {
		co := cs.mu.idle[last]
		cs.mu.idle = cs.mu.idle[:last]
		return co
	}
	co := &coroutine{}
	co.next, co.stop = iter.Pull(func(yield func(struct{}) bool) {
		co.yield = yield
		for more := true; more; more = yield(struct{}{}) {
			co.run.task.serve(co.run)
			co.run.suspended = ended
			co.run = nil
		}
	})
	return co
}

func (cs *coroutines) give(co *coroutine) {
	cs.mu.Lock()
	keep := !cs.mu.closed && len(cs.mu.idle) < maxIdleCoroutines
	if keep {
		cs.mu.idle = append(cs.mu.idle, co)
	}
	cs.mu.Unlock()
	if !keep {
		co.stop()
	}
}

// close ends the coroutines. Those that still serve a request end with it.
func (cs *coroutines) close() {
	cs.mu.Lock()
	idle := cs.mu.idle
	cs.mu.idle, cs.mu.closed = nil, true
	cs.mu.Unlock()
	for _, co := range idle {
		co.stop()
	}
}
