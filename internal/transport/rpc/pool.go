package rpc

import "sync"

// maxIdle is how many goroutines of a pool wait for work: as many as the commands of some dozens of pipelines of Redis clients.
const maxIdle = 1024

// Pool runs functions in goroutines that it reuses. A new goroutine has a small stack, and each request
// would make it grow again by copying it. A nil Pool starts a new goroutine each time. It is safe for
// concurrent use.
type Pool struct {
	running sync.WaitGroup
	mu      struct {
		sync.Mutex
		// idle has a channel for each goroutine that waits. The last one is used first: its stack is in the processor's cache, and the
		// garbage collector has not shrunk it.
		idle   []chan func()
		closed bool
	}
}

// NewPool returns a pool. Close must be called.
func NewPool() *Pool { return &Pool{} }

// Go runs f in a goroutine of its own.
func (p *Pool) Go(f func()) {
	if p == nil {
		go f()
		return
	}
	if work := p.take(); work != nil {
		work <- f
	} else {
		p.running.Go(func() { p.run(f) })
	}
}

// take returns the channel of a goroutine that waits, or nil.
func (p *Pool) take() (work chan func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if last := len(p.mu.idle) - 1; last >= 0 {
		work, p.mu.idle = p.mu.idle[last], p.mu.idle[:last]
	}
	return work
}

// GoFor is Go for a function that a group waits for.
func (p *Pool) GoFor(group *sync.WaitGroup, f func()) {
	group.Add(1)
	p.Go(func() {
		defer group.Done()
		f()
	})
}

func (p *Pool) run(f func()) {
	for work := make(chan func(), 1); f != nil; f = <-work {
		if f(); !p.keep(work) {
			return
		}
	}
}

// keep reports whether a goroutine is to wait for more work.
func (p *Pool) keep(work chan func()) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.closed || len(p.mu.idle) == maxIdle {
		return false
	}
	p.mu.idle = append(p.mu.idle, work)
	return true
}

// Close ends the goroutines that wait for work, and returns when all of them have ended.
// REQUIRES: Go is no longer called.
func (p *Pool) Close() {
	p.mu.Lock()
	for _, work := range p.mu.idle {
		close(work)
	}
	p.mu.idle, p.mu.closed = nil, true
	p.mu.Unlock()
	p.running.Wait()
}
