package redis

import (
	"math"
	"slices"
	"sync/atomic"

	"github.com/kvasirdb/kvasir/internal/core/fairqueue"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
)

// A command that waits for the cluster takes about 40 KiB, however short it is: the stacks of its goroutines, and its requests. That is too
// little for the memory budget to count, but thousands of clients would take half of a small node. So the commands of a connection need a
// turn, and only so many have one at a time.

// memoryPerTurn is how much memory a node must have for each command that runs.
const memoryPerTurn = 512 << 10

// turns limits the commands that run at once. It is safe for concurrent use.
type turns struct {
	// Up to mostUnqueued commands are only counted in unqueued, which takes no lock and allocates nothing.
	unqueued     atomic.Int64
	mostUnqueued int64
	// queue has the others, by namespace. So the clients of one namespace do not wait behind the crowd of another.
	queue *fairqueue.Queue[string]
}

func newTurns(memoryBytes uint64) *turns {
	half := int64(math.MaxInt32)
	if memoryBytes > 0 {
		half = int64(memoryBytes / memoryPerTurn / 2)
	}
	return &turns{mostUnqueued: half, queue: fairqueue.New[string](fairqueue.Config{Capacity: half, Floor: 8, Reserve: half / 4})}
}

// turn is what a connection holds while its commands run. The zero value holds nothing.
type turn struct {
	unqueued int64
	ticket   fairqueue.Ticket[string]
}

// take returns when some commands may run, or cancel is closed.
// REQUIRES: own holds nothing.
func (t *turns) take(own *turn, namespace string, commands int, cancel <-chan struct{}) {
	cost := int64(commands)
	if t.unqueued.Add(cost) <= t.mostUnqueued {
		own.unqueued = cost
		return
	}
	t.unqueued.Add(-cost)
	t.queue.Acquire(&own.ticket, namespace, cost, cancel) // after a cancellation, the commands fail by themselves
}

// leave gives up a turn, if it is held.
func (t *turns) leave(own *turn) {
	if own.unqueued > 0 {
		t.unqueued.Add(-own.unqueued)
		own.unqueued = 0
	}
	t.queue.Leave(&own.ticket)
}

// awaitTurn waits until some calls may run. endTurn must follow.
func (c *conn) awaitTurn(calls []call) {
	if slices.ContainsFunc(calls, call.needsTurn) {
		c.turns.take(&c.turn, c.namespace, len(calls), c.ctx.Done())
	}
}

func (c *conn) endTurn() { c.turns.leave(&c.turn) }

// needsTurn reports whether a command waits for the cluster. Health checks and logins are answered while all turns are taken.
func (c call) needsTurn() bool {
	switch {
	case c.def == nil || c.def.Has(engine.Sleeps):
		return false
	case c.queue != nil:
		return c.def.Name == "exec"
	}
	return reaches(c.def)
}
