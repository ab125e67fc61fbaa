// Package fairshare keeps one namespace from filling the queues that all of them pass: those of processors, links and disks. While a node
// serves several, it admits only as much work as keeps these queues short. The rest waits at the coordinator, in a fair queue, where it
// delays nobody else. The package refuses nothing. See DESIGN.md.
package fairshare

import (
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvasirdb/kvasir/internal/core/fairqueue"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/sys/background"
)

const (
	// costBytes is how many bytes cost as much as a key.
	costBytes = 4 << 10
	// floor is what a namespace may have under way without waiting.
	floor = 16
	// sharedSeconds is for how long a node counts as shared after it has served two namespaces.
	sharedSeconds = 10
	// lendSeconds is for how long the process keeps a further processor.
	lendSeconds = 3
)

// Cost returns what a request costs for its keys, and for the bytes of itself and its reply.
func Cost(keys, bytes int) int64 { return int64(max(keys, 1) + bytes/costBytes) }

// Ticket is the place of a request in the window.
type Ticket = fairqueue.Ticket[uint32]

// Window is the work that a node admits at a time. Its flows are the identifiers of namespaces. It is safe for concurrent use.
type Window struct {
	*fairqueue.Queue[uint32]
	control congestionControl
	// last is the namespace that the node has served last.
	last atomic.Uint32
	// own and peers are for how many more seconds this node, or a replica that it uses, counts as shared.
	own, peers atomic.Int32
	// queued is set if calls have waited too long since the last tick. Only Tick uses lentSeconds.
	queued      atomic.Bool
	lentSeconds int
	tasks       *background.Tasks
}

// New returns a window that is not in use. Tick must be called. tasks may be nil.
func New(tasks *background.Tasks, metrics prometheus.Registerer) *Window {
	w := &Window{tasks: tasks, Queue: fairqueue.New[uint32](fairqueue.Config{Capacity: maxCapacity, Floor: floor, Reserve: maxCapacity, Burst: 2 * floor})}
	w.control.init(w.Queue)
	metrics.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Namespace: "kvasir", Subsystem: "coordinator", Name: "window", Help: "Keys that all namespaces together may have in flight before the busiest namespace has to wait; 0 while only one namespace is in use.",
	}, func() float64 {
		if !w.Active() {
			return 0
		}
		return float64(w.control.room())
	}))
	return w
}

// Note notes that the node serves a client's request for a namespace, as its coordinator or as a replica.
func (w *Window) Note(ns *topology.Namespace) {
	if w.last.Load() == ns.ID || ns.Name == topology.LinksNamespace || ns.Replaces != 0 { // a copier paces itself
		return
	}
	if last := w.last.Swap(ns.ID); last != 0 && last != ns.ID { // another request of the namespace may have come between
		renew(&w.own)
	}
}

// renew reads before it writes, since all processors share the word.
func renew(seconds *atomic.Int32) {
	if seconds.Load() != sharedSeconds {
		seconds.Store(sharedSeconds)
	}
}

// Shared reports whether this node has served several namespaces of late.
func (w *Window) Shared() bool { return w.own.Load() > 0 }

// Active reports whether requests have to pass the window.
func (w *Window) Active() bool { return w.Shared() || w.peers.Load() > 0 }

// Modest reports whether a namespace has so little under way beside others that limits of the node should spare it.
func (w *Window) Modest(namespace uint32) bool {
	if !w.Active() {
		return false
	}
	held, wanted := w.Held(namespace)
	return held < floor && wanted == 0
}

// Slice returns how much of its cost a request that can be divided should have under way at a time. Its last part may exceed that.
func (w *Window) Slice() int64 {
	if !w.Active() {
		return maxCapacity
	}
	return w.control.capacity.Load() * 2 / 3
}

// Release is Leave for a request that has been served for some time. One large request at a time may be enough to keep a node busy without
// a break. The room of such a request then stays unused for a while.
func (w *Window) Release(t *Ticket, served time.Duration) {
	if pause := w.control.pause.Load(); pause > 0 && t.Cost() > floor {
		time.AfterFunc(min(served*time.Duration(pause)/100, time.Second), func() { w.Leave(t) })
		return
	}
	w.Leave(t)
}

// Linger takes over the ticket of a request that has been served since a time, and has been answered while some of its work continues. The
// result is to be called when that has ended. The ticket is released then, or at a time, whichever comes first.
func (w *Window) Linger(t *Ticket, since, until time.Time) (ended func()) {
	own := *t
	*t = Ticket{}
	release := func() { w.Release(&own, time.Since(since)) }
	timer := time.AfterFunc(time.Until(until), release)
	return func() {
		if timer.Stop() {
			release()
		}
	}
}

// Tick is to be called every second.
func (w *Window) Tick() {
	was := w.Active()
	for _, seconds := range []*atomic.Int32{&w.own, &w.peers} {
		if n := seconds.Load(); n > 0 {
			seconds.CompareAndSwap(n, n-1)
		}
	}
	if was && !w.Active() {
		w.control.pause.Store(0)
		w.control.resize(firstCapacity)
	}
	w.lendProcessor()
}

// lendProcessor gives the process one more processor while calls queue up. A process that uses less than a core has only one, and every
// request would wait while the garbage collector has that.
func (w *Window) lendProcessor() {
	was := w.lentSeconds > 0
	if w.lentSeconds = max(w.lentSeconds-1, 0); w.queued.Swap(false) {
		w.lentSeconds = lendSeconds
	}
	switch is := w.lentSeconds > 0; {
	case is && !was:
		w.tasks.Add(1)
	case was && !is:
		w.tasks.Add(-1)
	}
}
