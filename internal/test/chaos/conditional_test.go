package chaos

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/client"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// The load of the conditional namespace.
const (
	accounts     = "accounts"
	counterCount = 4
	lockCount    = 4
	lockTTL      = 3 * time.Second
)

// accounting counts and takes locks in the conditional namespace, and checks from outside that no count is lost or made
// twice, and that a lock has one holder.
type accounting struct {
	log      *journal
	clients  []*client.Client
	counters [counterCount]counter
	locks    [lockCount]guarded
}

// counter is what clients know of a number to which each adds 1.
type counter struct {
	mu sync.Mutex
	// given has the numbers that clients were told, with the client. greatest is the last of them.
	given    map[int64]int
	greatest int64
	// unknown counts the increments that may have been made.
	unknown int64
}

// guarded is what a lock protects: a program outside of the cluster, which checks tokens.
type guarded struct {
	mu sync.Mutex
	// token is that of the latest holder, and until is when its time ends.
	token uint64
	until time.Time
	taken int
}

// newAccounting makes the namespace, and a client for each caller.
func newAccounting(ctx context.Context, w *world) (*accounting, error) {
	a, n, yes := &accounting{log: w.log}, uint32(3), true
	if _, err := w.nodes[0].control.CreateNamespace(ctx, &adminv1.CreateNamespaceRequest{
		Name: accounts, Settings: &adminv1.NamespaceSettings{N: &n, Conditional: &yes},
	}); err != nil {
		return nil, err
	}
	if _, err := w.nodes[0].control.CreateNamespace(ctx, &adminv1.CreateNamespaceRequest{
		Name: partitions, Settings: &adminv1.NamespaceSettings{N: &n, Conditional: &yes, Partition: new("tag")},
	}); err != nil {
		return nil, err
	}
	for i := range a.counters {
		a.counters[i].given = map[int64]int{}
	}
	for range callers {
		c, err := w.client(ctx, client.WithNamespace(accounts), client.WithTimeout(opDeadline))
		if err != nil {
			return nil, errors.Join(err, a.close())
		}
		a.clients = append(a.clients, c)
	}
	return a, nil
}

func (a *accounting) close() (err error) {
	for _, c := range a.clients {
		err = errors.Join(err, c.Close())
	}
	return err
}

// run calls the cluster until ctx ends.
func (a *accounting) run(ctx context.Context, seed uint64) {
	var wg sync.WaitGroup
	for i := range a.clients {
		wg.Go(func() {
			rng := rand.New(rand.NewPCG(seed, uint64(2000+i)))
			for ctx.Err() == nil {
				if rng.IntN(10) == 0 {
					a.lock(ctx, i, rng)
				} else {
					a.count(i, rng.IntN(counterCount), rng.IntN(4) == 0)
				}
				time.Sleep(time.Duration(rng.Int64N(int64(8 * pauseOfOps))))
			}
		})
	}
	wg.Wait()
}

func counterName(i int) []byte { return fmt.Append(nil, "counter", i) }

// count adds 1 to a counter, or reads it.
func (a *accounting) count(caller, which int, read bool) {
	c, ctx := &a.counters[which], context.Background()
	c.mu.Lock()
	least := c.greatest
	c.mu.Unlock()
	if read {
		if n, err := a.read(ctx, caller, which); err == nil && n < least {
			a.log.wrong("%s is %d, and was %d before", counterName(which), n, least)
		}
		return
	}
	n, err := a.clients[caller].Increment(ctx, counterName(which), 1)
	c.told(a.log, which, caller, least, n.Value, err, errors.Is(err, client.ErrOutcomeUnknown))
}

// told notes what a caller was told after adding 1 to a counter, which was least or more before.
func (c *counter) told(log *journal, which, caller int, least, n int64, err error, unknown bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case unknown:
		c.unknown++
	case err != nil: // nothing was written
	default:
		if other, ok := c.given[n]; ok {
			log.wrong("%s: clients %d and %d were both told that it is %d", counterName(which), other, caller, n)
		}
		if n <= least {
			log.wrong("%s was increased to %d, and was %d before", counterName(which), n, least)
		}
		c.given[n], c.greatest = caller, max(c.greatest, n)
	}
}

func (a *accounting) read(ctx context.Context, caller, which int) (int64, error) {
	v, err := a.clients[caller].Get(ctx, counterName(which))
	if errors.Is(err, client.ErrNotFound) {
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	return strconv.ParseInt(string(v.Value), 10, 64)
}

// lock takes a lock for a while, which may be longer than it lasts, and uses what it protects.
func (a *accounting) lock(ctx context.Context, caller int, rng *rand.Rand) {
	which := rng.IntN(lockCount)
	g, began := &a.locks[which], time.Now()
	l, err := a.clients[caller].TryLock(context.Background(), fmt.Append(nil, "lock", which), lockTTL)
	if err != nil {
		return
	}
	g.mu.Lock()
	if l.Token() <= g.token {
		a.log.wrong("lock%d: token %d was given after %d", which, l.Token(), g.token)
	}
	if left := time.Until(g.until); left > 0 {
		a.log.wrong("lock%d: token %d was given while %d was held for another %s", which, l.Token(), g.token, left)
	}
	g.token, g.until, g.taken = l.Token(), began.Add(lockTTL), g.taken+1
	g.mu.Unlock()
	hold := time.Duration(rng.Int64N(int64(200 * time.Millisecond)))
	if rng.IntN(20) == 0 {
		hold += lockTTL // as a program that was suspended
	}
	select {
	case <-time.After(hold):
	case <-ctx.Done():
	}
	g.mu.Lock()
	if g.token == l.Token() {
		g.until = time.Time{} // it is released now
	}
	g.mu.Unlock()
	_ = l.Release(context.Background()) // otherwise it ends by itself
}

// check compares the counters with what clients were told.
func (a *accounting) check(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	told, unknown, taken := 0, int64(0), 0
	for i := range a.counters {
		c := &a.counters[i]
		n, err := a.read(ctx, 0, i)
		if err != nil {
			return fmt.Errorf("read %s at the end: %w", counterName(i), err)
		}
		if least := int64(len(c.given)); n < least || n > least+c.unknown || n < c.greatest {
			a.log.wrong("%s is %d: %d increments were acknowledged, the last one as %d, and %d may have been made", counterName(i), n, least, c.greatest, c.unknown)
		}
		told, unknown = told+len(c.given), unknown+c.unknown
	}
	for i := range a.locks {
		taken += a.locks[i].taken
	}
	a.log.say("conditional namespace: %d increments by %d clients, %d with unknown outcome; %d locks were taken", told, len(a.clients), unknown, taken)
	if told == 0 || taken == 0 {
		a.log.wrong("nothing was counted, or no lock was taken")
	}
	return nil
}
