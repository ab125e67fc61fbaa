package fairshare

import (
	"cmp"
	"math/bits"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/fairqueue"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
)

const (
	// targetDelay is how long a call of a replica may wait in queues, on average.
	targetDelay = 4 * time.Millisecond
	// The capacity changes at most every period, and after periodSamples calls.
	period        = 25 * time.Millisecond
	periodSamples = 4
	// minCapacity is so much work that requests still share commits and frames. firstCapacity is that of a window that was not in use.
	minCapacity   = 6 * floor
	firstCapacity = 256
	maxCapacity   = 1 << 20
	// At the least capacity, the pause grows by pauseUp in each period above pauseDelay, up to maxPause, and shrinks by pauseDown in the
	// others. So one period in eight is above: it is those that make a neighbour's p99.
	pauseDelay                   = 15 * time.Millisecond
	pauseUp, pauseDown, maxPause = 21, 3, 399
	// baseMemory is for how long the least delay counts as the base delay.
	baseMemory = time.Minute
	// While the window is not in use, one call in idleSample is looked at, for the base delays.
	idleSample = 32
	// maxPaths bounds the base delays that are kept, since nodes come and leave.
	maxPaths = 1 << 15
)

// Sample is a call that a replica has answered.
type Sample struct {
	Node  uint64
	Write bool
	// Bytes is the size of the records that it has carried, in either direction.
	Bytes int
	Sent  time.Time
	// Allowance is a part of its time that does not count, because the replica's disk is slow.
	Allowance time.Duration
	// Shared is what the replica has said of itself: see Window.Shared.
	Shared bool
}

// path has the calls that would take the same time if nothing waited.
type path struct {
	node      uint64
	write     bool
	sizeClass uint8
}

// delays sums up the queueing delays of calls.
type delays struct {
	sum   time.Duration
	calls int
}

func (d delays) mean() time.Duration { return d.sum / time.Duration(d.calls) }

// congestionControl sizes the window by delay, as LEDBAT (RFC 6817) and Swift (Kumar et al., 2020) do.
type congestionControl struct {
	queue    *fairqueue.Queue[uint32]
	made     time.Time
	capacity atomic.Int64
	// pause is for Window.Release, in percent of the time that a request has taken.
	pause atomic.Int64
	mu    struct {
		sync.Mutex
		base map[path]*rpc.Least
		// byNode has the calls of the period that began at began.
		byNode map[uint64]delays
		calls  int
		began  time.Time
		// cut is when the capacity was last lowered. Calls that were sent before do not show the effect.
		cut time.Time
	}
}

func (c *congestionControl) init(queue *fairqueue.Queue[uint32]) {
	c.queue, c.made = queue, time.Now()
	c.resize(firstCapacity)
	c.mu.base, c.mu.byNode = map[path]*rpc.Least{}, map[uint64]delays{}
}

func (c *congestionControl) resize(capacity int64) {
	c.capacity.Store(capacity)
	c.queue.SetCapacity(capacity)
}

// Observe counts a call. It may wake requests.
func (w *Window) Observe(s Sample) {
	if s.Shared {
		renew(&w.peers)
	}
	active := w.Active()
	if !active && rand.Uint32()%idleSample != 0 {
		return
	}
	if delay, due := w.control.observe(s, time.Now(), active); due {
		if w.control.adjust(delay); delay > targetDelay {
			w.queued.Store(true)
		}
	}
}

// adjust sets the capacity and the pause after a period. A pause is the last resort, and the first thing to be given up.
func (c *congestionControl) adjust(delay time.Duration) {
	capacity, pause, peak := c.capacity.Load(), c.pause.Load(), c.queue.TakePeak()
	switch {
	case capacity == minCapacity && delay > pauseDelay:
		c.setPause(min(pause+pauseUp, maxPause))
	case pause > 0:
		c.setPause(pause - pauseDown)
	default:
		c.resize(nextCapacity(capacity, peak, delay))
	}
}

// setPause also takes a share of the capacity away, since small requests do not pause.
func (c *congestionControl) setPause(percent int64) {
	c.pause.Store(percent)
	c.queue.SetCapacity(c.room())
}

// room returns the capacity without that share. A short pause takes none: a few slow periods cause one, and the nodes would be idle after them.
func (c *congestionControl) room() int64 {
	return max(c.capacity.Load()*100/max(c.pause.Load(), 100), floor)
}

// observe returns the queueing delay of a period if the sample ends one.
func (c *congestionControl) observe(s Sample, now time.Time, active bool) (_ time.Duration, due bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	m, p, took := &c.mu, path{s.Node, s.Write, uint8(bits.Len(uint(s.Bytes / costBytes)))}, now.Sub(s.Sent)
	if m.base[p] == nil {
		if len(m.base) == maxPaths {
			clear(m.base)
		}
		m.base[p] = new(rpc.NewLeast(now.Sub(c.made), baseMemory))
	}
	base := m.base[p].Note(now.Sub(c.made), took)
	if !active || s.Sent.Before(m.cut) {
		return 0, false
	}
	// Slow disks and long lines vary in proportion to their base delay.
	if m.calls == 0 { // the first calls after a cut are the quickest, so they must not end a period
		m.began = now
	}
	d := m.byNode[s.Node]
	m.byNode[s.Node], m.calls = delays{d.sum + max(took-base-base/4-s.Allowance, 0), d.calls + 1}, m.calls+1
	if m.calls < periodSamples || now.Sub(m.began) < period {
		return 0, false
	}
	delay := medianDelay(m.byNode, m.calls)
	if m.calls = 0; delay > targetDelay && c.capacity.Load() > minCapacity {
		m.cut = now
	}
	clear(m.byNode)
	return delay, true
}

// medianDelay returns the mean delay of the node that has the median call. One slow replica does not hold up quorums, so it must not
// close the window.
func medianDelay(byNode map[uint64]delays, calls int) time.Duration {
	nodes := make([]delays, 0, len(byNode))
	for _, d := range byNode {
		nodes = append(nodes, d)
	}
	slices.SortFunc(nodes, func(a, b delays) int { return cmp.Compare(a.mean(), b.mean()) })
	i := 0
	for faster := nodes[0].calls; 2*faster < calls; faster += nodes[i].calls {
		i++
	}
	return nodes[i].mean()
}

// nextCapacity returns the capacity after a period in which at most peak was under way. It is cut in proportion to the delay, and
// from what was in use. It grows only while it is used up, so that the next burst meets the capacity that the last one was given.
func nextCapacity(capacity, peak int64, delay time.Duration) int64 {
	switch {
	case delay > targetDelay:
		keep := max(float64(targetDelay)/float64(delay), 0.25)
		return max(int64(keep*float64(min(capacity, peak))), minCapacity)
	case peak >= capacity:
		return min(capacity+capacity/8, maxCapacity)
	}
	return capacity
}
