// Package budget divides a node's memory for requests among its clients. All ports reserve from one Budget before they read, parse or
// queue a request, or keep a reply. The package only counts: it allocates nothing, and does not know what the bytes are for. See DESIGN.md.
package budget

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

const (
	// SmallBytes is how much a client may always have, however full the budget is. So no other client can hold up small requests.
	SmallBytes = 16 << 10
	// Expansion is how many times its size on the wire a request takes: as it was read, as a record, and on its way to the replicas.
	Expansion = 3
	// UsualPoolBytes is the pool of a process that does not know how much memory it has.
	UsualPoolBytes = 1 << 30
	// Patience is how long a request waits for memory if its protocol can refuse it afterwards.
	Patience = 5 * time.Second
)

// Budget has a shared pool, and an overflow lane for one account at a time. It is safe for concurrent use.
//
// An account may grow within the pool while it holds no more than stays free for all others. One that cannot, waits for the lane, in which
// it may grow without a limit. Without the lane, a hundred transactions that are half read would wait for each other for ever.
type Budget struct {
	poolBytes int64
	// unused is nil, or returns how much more memory the process can keep alive.
	unused func() int64
	mu     struct {
		sync.Mutex
		// pooled is the sum of all accounts but the one in the lane.
		pooled int64
		lane   *Account
		// waiters are sorted by need, the least first.
		waiters  []*waiter
		arrivals uint64
		refused  uint64
	}
}

// waiter is a call of Take that waits.
type waiter struct {
	account *Account
	bytes   int64
	// need is how much of the pool must be free for it, and arrival its place in the queue for the lane.
	need    int64
	arrival uint64
	granted chan struct{}
}

// New returns a budget whose shared pool has a size.
func New(poolBytes int64) *Budget { return &Budget{poolBytes: poolBytes} }

// NewWithinHeap returns a budget whose pool shrinks while the process is short of memory. unused returns how much more memory the process
// can keep alive. It must not block.
func NewWithinHeap(poolBytes int64, unused func() int64) *Budget {
	return &Budget{poolBytes: poolBytes, unused: unused}
}

const (
	// estimateMargin is how many times its estimate a request is assumed to take while the process is short of memory.
	estimateMargin = 2
	// leastPoolShare is the part of the pool that always remains, so that requests of medium size need not queue for the lane.
	leastPoolShare = 8
)

// free returns how much of the pool is free.
// REQUIRES: b.mu is held.
func (b *Budget) free() int64 {
	pool := b.poolBytes
	if b.unused != nil {
		pool = min(pool, max(b.unused()/estimateMargin, pool/leastPoolShare))
	}
	return pool - b.mu.pooled
}

// Use is the state of a budget.
type Use struct {
	PoolBytes, HeldBytes int64
	Waiting              int
	// Refused counts the requests that have waited in vain.
	Refused uint64
}

// Use returns the state of the budget.
func (b *Budget) Use() Use {
	b.mu.Lock()
	defer b.mu.Unlock()
	use := Use{PoolBytes: b.poolBytes, HeldBytes: b.mu.pooled, Waiting: len(b.mu.waiters), Refused: b.mu.refused}
	if b.mu.lane != nil {
		use.HeldBytes += b.mu.lane.held
	}
	return use
}

// Account is the memory of one connection, or of one message on a connection that has many under way. It is safe for concurrent use.
type Account struct {
	budget *Budget
	held   int64 // guarded by budget.mu
}

// Open returns an empty account. It needs no closing, but what it takes must be released.
func (b *Budget) Open() *Account { return &Account{budget: b} }

// need returns how much of the pool must be free for an account to grow: the bytes themselves, and as much as it then holds.
func (a *Account) need(bytes int64) int64 { return a.held + 2*bytes }

// fitsPool reports whether the account may grow without the lane.
// REQUIRES: budget.mu is held.
func (a *Account) fitsPool(bytes int64) bool {
	b := a.budget
	return a.held+bytes <= SmallBytes || a.need(bytes) <= b.free()
}

// add changes what the account holds.
// REQUIRES: budget.mu is held.
func (a *Account) add(bytes int64) {
	a.held += bytes
	if a.budget.mu.lane != a {
		a.budget.mu.pooled += bytes
	}
}

// setLane puts an account into the lane, or none. The account that was there returns to the pool.
// REQUIRES: b.mu is held.
func (b *Budget) setLane(a *Account) {
	if b.mu.lane != nil {
		b.mu.pooled += b.mu.lane.held
	}
	if a != nil {
		b.mu.pooled -= a.held
	}
	b.mu.lane = a
}

// try is Try.
// REQUIRES: budget.mu is held.
func (a *Account) try(bytes int64) bool {
	b := a.budget
	if b.mu.lane != a && !a.fitsPool(bytes) {
		if b.mu.lane != nil {
			return false
		}
		b.setLane(a)
	}
	a.add(bytes)
	return true
}

// Try takes bytes if that is possible without waiting, and reports whether it has.
func (a *Account) Try(bytes int) bool {
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	return a.try(int64(bytes))
}

// TrySpare is Try for memory that only makes a request faster. It takes nothing while others wait, and never uses the lane.
func (a *Account) TrySpare(bytes int) bool {
	b := a.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.mu.waiters) > 0 || a.need(int64(bytes)) > b.free() {
		return false
	}
	a.add(int64(bytes))
	return true
}

// Force counts bytes that are in memory already and cannot be dropped, such as the reply to a write. Other accounts then wait longer.
func (a *Account) Force(bytes int) {
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	a.add(int64(bytes))
}

// Take waits until it has taken bytes. If patience or ctx ends first, it returns an error that tells the client to try again. A patience
// of 0 has no end.
func (a *Account) Take(ctx context.Context, bytes int, patience time.Duration) error {
	w := a.takeOrQueue(int64(bytes))
	if w == nil {
		return nil
	}
	var expired <-chan time.Time
	if patience > 0 {
		timer := time.NewTimer(patience)
		defer timer.Stop()
		expired = timer.C
	}
	select {
	case <-w.granted:
		return nil
	case <-expired:
	case <-ctx.Done():
	}
	if !a.budget.withdraw(w) {
		return nil
	}
	return Exhausted(bytes)
}

// Exhausted returns the error of a request that is refused for lack of memory.
func Exhausted(bytes int) error {
	return kverror.Errorf(codes.ResourceExhausted, kverror.ReasonOverloaded,
		"the node has no memory for %d KiB more beside the requests of other clients: nothing was done; try again, send less at once, or give the node more memory",
		bytes>>10).RetryIn(250 * time.Millisecond)
}

// takeOrQueue returns nil if it has taken the bytes.
func (a *Account) takeOrQueue(bytes int64) *waiter {
	b := a.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	if a.try(bytes) {
		return nil
	}
	b.mu.arrivals++
	w := &waiter{account: a, bytes: bytes, need: a.need(bytes), arrival: b.mu.arrivals, granted: make(chan struct{})}
	at, _ := slices.BinarySearchFunc(b.mu.waiters, w, byNeed)
	b.mu.waiters = slices.Insert(b.mu.waiters, at, w)
	return w
}

func byNeed(a, b *waiter) int { return cmp.Or(cmp.Compare(a.need, b.need), byArrival(a, b)) }

func byArrival(a, b *waiter) int { return cmp.Compare(a.arrival, b.arrival) }

// withdraw removes a waiter, and returns false if its bytes were granted meanwhile.
func (b *Budget) withdraw(w *waiter) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	at, found := slices.BinarySearchFunc(b.mu.waiters, w, byNeed)
	if found {
		b.mu.waiters = slices.Delete(b.mu.waiters, at, at+1)
		b.mu.refused++
	}
	return found
}

// Release gives bytes back.
func (a *Account) Release(bytes int) {
	b := a.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	a.add(-int64(bytes))
	if b.mu.lane == a && (a.held <= SmallBytes || 2*a.held <= b.free()) {
		b.setLane(nil)
	}
	b.grant()
}

// grant serves the waiters: the pool goes to those that need least, and the lane to the one that has waited longest. So small requests
// do not queue behind large ones, and yet each large one gets its turn.
// REQUIRES: b.mu is held.
func (b *Budget) grant() {
	if b.mu.lane == nil && len(b.mu.waiters) > 0 {
		oldest := slices.MinFunc(b.mu.waiters, byArrival)
		at, _ := slices.BinarySearchFunc(b.mu.waiters, oldest, byNeed)
		b.mu.waiters = slices.Delete(b.mu.waiters, at, at+1)
		oldest.account.try(oldest.bytes) // it cannot fail while the lane is free
		close(oldest.granted)
	}
	served := 0
	for _, w := range b.mu.waiters {
		if !w.account.try(w.bytes) {
			break
		}
		close(w.granted)
		served++
	}
	b.mu.waiters = slices.Delete(b.mu.waiters, 0, served)
}

// Split moves bytes to a new account. If a has the lane, the new account gets it.
func (a *Account) Split(bytes int) *Account {
	b := a.budget
	part := b.Open()
	b.mu.Lock()
	defer b.mu.Unlock()
	a.add(-int64(bytes))
	part.add(int64(bytes))
	if b.mu.lane == a {
		b.setLane(part)
	}
	return part
}

// InLane reports whether the account has the lane. Its client then holds up all other large requests, and must not be left to dawdle.
func (a *Account) InLane() bool {
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	return a.budget.mu.lane == a
}
