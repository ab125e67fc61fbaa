package rpc

import (
	"cmp"
	"context"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"

	"github.com/kvasirdb/kvasir/internal/sys/background"
	"github.com/kvasirdb/kvasir/internal/sys/memlimit"
	"github.com/kvasirdb/kvasir/internal/transport/budget"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// Bounds of the large calls that a server receives at once. They hold for clients and, separately, for
// nodes: a client's write keeps its room until other nodes have the value, so their calls must not wait
// for the same room.
const (
	// gateBytes is the total size of the calls that are received and served at once. It is half as much on a node whose
	// budget has a pool below smallPoolBytes.
	gateBytes      = 32 << 20
	smallPoolBytes = 128 << 20
	// gateDeadline is the deadline of a call that has none.
	gateDeadline = 10 * time.Second
	// gateQueue bounds how many calls wait.
	gateQueue = 256
	// taskBytes of admitted calls count as one long computation. Most calls wait for others, and a processor for each of them would make
	// every garbage collection wait for dozens of threads.
	taskBytes = 8 << 20
)

// gate is the admission control for large calls: it admits them before any of their bytes are sent. The zero value is ready to use.
type gate struct {
	once sync.Once
	// bytes is the size of room. 0 means gateBytes.
	bytes   int64
	room    *semaphore.Weighted
	waiting atomic.Int64
	// inside counts the admitted calls, unless it is nil.
	inside   *background.Tasks
	admitted struct {
		sync.Mutex
		calls, bytes, tasks int64
	}
}

// count notes that calls were admitted, or have left.
func (g *gate) count(calls, bytes int64) {
	a := &g.admitted
	a.Lock()
	defer a.Unlock()
	a.calls, a.bytes = a.calls+calls, a.bytes+bytes
	tasks := min(a.calls, (a.bytes+taskBytes-1)/taskBytes)
	g.inside.Add(int(tasks - a.tasks))
	a.tasks = tasks
}

// announced returns the size of the large call that a stream was opened for, or 0 for other streams.
func announced(ctx context.Context) (int64, error) {
	md, _ := metadata.FromIncomingContext(ctx)
	v := md.Get(MDCallBytes)
	if len(v) == 0 {
		return 0, nil
	}
	size, err := strconv.ParseInt(v[0], 10, 64)
	if err != nil || size < 1 || size > maxMessageBytes {
		return 0, kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "%s is %q: want 1 to %d", MDCallBytes, v[0], maxMessageBytes)
	}
	return min(size, gateBytes), nil
}

// enter waits until there is room for the large call that a stream was opened for, or refuses the call.
// The caller must call leave. Other streams need not wait.
func (g *gate) enter(ctx context.Context) (leave func(), _ error) {
	size, err := announced(ctx)
	if size == 0 || err != nil {
		return func() {}, err
	}
	return g.admit(ctx, size)
}

// admit is enter for a call of a size.
func (g *gate) admit(ctx context.Context, size int64) (leave func(), _ error) {
	bytes := cmp.Or(g.bytes, gateBytes)
	size = min(size, bytes)
	g.once.Do(func() { g.room = semaphore.NewWeighted(bytes) })
	defer g.waiting.Add(-1)
	if g.waiting.Add(1) > gateQueue {
		return nil, g.full(gateQueue, "%d large values already wait for memory", gateQueue)
	}
	wait := patienceOf(ctx)
	short, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	if g.room.Acquire(short, size) != nil {
		return nil, g.full(bytes, "it receives at most %d MiB of large values at once, and had no memory free within %s", bytes>>20, wait.Round(time.Millisecond))
	}
	memlimit.Await(int(size))
	g.count(1, size)
	// A caller that stops sending keeps its room no longer than a slow one would.
	release := sync.OnceFunc(func() {
		g.count(-1, -size)
		g.room.Release(size)
	})
	late := time.AfterFunc(time.Second+TransferTime(size), release)
	return func() {
		late.Stop()
		release()
	}, nil
}

func (g *gate) full(limit int64, format string, args ...any) *kverror.Error {
	return kverror.Errorf(codes.ResourceExhausted, kverror.ReasonOverloaded, "the node is overloaded: "+format, args...).With("limit", limit).RetryIn(250 * time.Millisecond)
}

// patienceOf returns how long a large call may wait: half of its time. The other half is for the transfer, or for another node.
func patienceOf(ctx context.Context) time.Duration {
	deadline, ok := ctx.Deadline()
	if !ok {
		deadline = time.Now().Add(gateDeadline)
	}
	return max(time.Until(deadline)/2, time.Millisecond)
}

// reserveLarge takes the memory for the large call of a client that a stream was opened for, or refuses the call. It does nothing for other
// streams.
func (c *caller) reserveLarge(ctx context.Context) (release func(), _ error) {
	size, err := announced(ctx)
	if size == 0 || err != nil {
		return func() {}, err
	}
	memory := claim{c.all.clients.memory.Open(), budget.Expansion * int(size)}
	if err := memory.account.Take(ctx, memory.bytes, patienceOf(ctx)); err != nil {
		return nil, err
	}
	// A client that stops sending keeps its memory no longer than a slow one would.
	releaseOnce := sync.OnceFunc(memory.release)
	late := time.AfterFunc(time.Second+TransferTime(size), releaseOnce)
	endExemption := c.intake.exempt()
	return func() {
		late.Stop()
		releaseOnce()
		endExemption()
	}, nil
}
