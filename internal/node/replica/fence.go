package replica

import (
	"sync"
	"sync/atomic"

	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// Fence holds the topology that requests are served by, and knows when the last request that began under
// an older one has ended.
type Fence struct {
	current atomic.Pointer[pinned]
	mu      struct {
		sync.Mutex
		old []*pinned
		// subscribers are the functions to call when there is another topology.
		subscribers map[*func()]struct{}
	}
}

// pinned is a topology with the number of requests that are served by it.
type pinned struct {
	topology *topology.Topology
	users    atomic.Int64
}

// NewFence returns a fence that serves by t.
func NewFence(t *topology.Topology) *Fence {
	f := &Fence{}
	f.current.Store(&pinned{topology: t})
	return f
}

// Topology returns the topology that new requests are served by.
func (f *Fence) Topology() *topology.Topology { return f.current.Load().topology }

// Advance makes new requests be served by t. It reports false, and changes nothing, unless t is newer.
func (f *Fence) Advance(t *topology.Topology) bool {
	f.mu.Lock()
	cur := f.current.Load()
	if t.Epoch <= cur.topology.Epoch {
		f.mu.Unlock()
		return false
	}
	f.mu.old = append(f.mu.old, cur)
	f.current.Store(&pinned{topology: t})
	subscribers := f.mu.subscribers
	f.mu.subscribers = nil
	f.mu.Unlock()
	for call := range subscribers {
		(*call)()
	}
	return true
}

// OnAdvance calls a function once new requests are served by another topology than now, unless stop is called before. It must not
// block.
func (f *Fence) OnAdvance(call func()) (stop func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.mu.subscribers == nil {
		f.mu.subscribers = map[*func()]struct{}{}
	}
	f.mu.subscribers[&call] = struct{}{}
	return func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		delete(f.mu.subscribers, &call)
	}
}

// pin begins a request. The caller must call release.
func (f *Fence) pin() *pinned {
	for {
		p := f.current.Load()
		p.users.Add(1)
		if f.current.Load() == p {
			return p
		}
		// It was replaced in between, and Drained may have looked before this user was counted.
		p.users.Add(-1)
	}
}

func (p *pinned) release() { p.users.Add(-1) }

// Drained returns the greatest epoch such that no request is served by an older one.
func (f *Fence) Drained() uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	for len(f.mu.old) > 0 && f.mu.old[0].users.Load() == 0 {
		f.mu.old = f.mu.old[1:]
	}
	if len(f.mu.old) > 0 {
		return f.mu.old[0].topology.Epoch
	}
	return f.current.Load().topology.Epoch
}
