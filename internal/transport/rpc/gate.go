package rpc

import (
	"context"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"

	"github.com/kvasirdb/kvasir/internal/sys/background"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// Bounds of the large calls that a server receives at once. They hold for clients and, separately, for
// nodes: a client's write keeps its room until other nodes have the value, so their calls must not wait
// for the same room.
const (
	// gateBytes is the total size of the calls that are received and served at once.
	gateBytes = 32 << 20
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
	once    sync.Once
	room    *semaphore.Weighted // of gateBytes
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

// admit is enter for a call of a size, which is at most gateBytes.
func (g *gate) admit(ctx context.Context, size int64) (leave func(), _ error) {
	g.once.Do(func() { g.room = semaphore.NewWeighted(gateBytes) })
	defer g.waiting.Add(-1)
	if g.waiting.Add(1) > gateQueue {
		return nil, g.full(gateQueue, "%d large values already wait for room", gateQueue)
	}
	deadline, ok := ctx.Deadline()
	if !ok {
		deadline = time.Now().Add(gateDeadline)
	}
	wait := time.Until(deadline) / 2 // the other half is for the transfer, or for another node
	short, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	if g.room.Acquire(short, size) != nil {
		return nil, g.full(gateBytes, "it receives at most %d MiB of large values at once, and had no room within %s", gateBytes>>20, wait.Round(time.Millisecond))
	}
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
