package chaos

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
)

// redisWorkerCount is how many programs use the cluster as a Redis.
const redisWorkerCount = 32

// redisWorkers add to the same counters as the clients of the library, and take locks as programs do that know Redis: SET with
// NX and PX, released by comparing.
type redisWorkers struct {
	world      *world
	accounting *accounting
	locks      [lockCount]struct {
		sync.Mutex
		holder int // 0: nobody
		until  time.Time
	}
	counted, taken atomic.Int64
}

// redisClient goes from node to node when a connection breaks, and repeats nothing: a counter would count twice.
type redisClient struct {
	world     *world
	namespace string // or accounts
	next      int
	conn      *resp.Conn // nil if there is none
}

// do returns the reply to a command. uncertain is set if the command may have been served although it failed.
func (r *redisClient) do(args ...string) (reply string, uncertain bool, err error) {
	if r.conn == nil {
		if err := r.connect(); err != nil {
			return "", false, err
		}
	}
	reply, err = r.conn.Do(args...)
	switch {
	case err != nil:
		r.close()
		return "", true, err
	case reply[0] == '-':
		return reply, strings.HasPrefix(reply, "-UNCERTAIN "), errors.New(strings.TrimSpace(reply[1:]))
	}
	return reply, false, nil
}

func (r *redisClient) connect() error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	address := r.world.nodes[r.next%nodeCount].redis()
	r.next++
	conn, err := rpc.NetDialer(ctx, address)
	if err == nil {
		conn, err = r.world.security.Client(ctx, conn, address)
	}
	if err != nil {
		return err
	}
	r.conn = resp.New(conn)
	if reply, err := r.conn.Do("select", cmp.Or(r.namespace, accounts)); err != nil || reply != "+OK\r\n" {
		r.close()
		return fmt.Errorf("select: %s, %w", reply, cmp.Or(err, errors.New("refused")))
	}
	return nil
}

func (r *redisClient) close() {
	if r.conn != nil {
		r.conn.Close()
		r.conn = nil
	}
}

func (w *redisWorkers) run(ctx context.Context, seed uint64) {
	var wg sync.WaitGroup
	for i := range redisWorkerCount {
		wg.Go(func() {
			c := &redisClient{world: w.world, next: i}
			defer c.close()
			rng := rand.New(rand.NewPCG(seed, uint64(3000+i)))
			for ctx.Err() == nil {
				if rng.IntN(5) == 0 {
					w.lock(ctx, c, i+1, rng)
				} else {
					w.count(c, i, rng.IntN(counterCount))
				}
				time.Sleep(time.Duration(rng.Int64N(int64(40 * pauseOfOps))))
			}
		})
	}
	wg.Wait()
}

func (w *redisWorkers) count(r *redisClient, worker, which int) {
	c := &w.accounting.counters[which]
	c.mu.Lock()
	least := c.greatest
	c.mu.Unlock()
	reply, uncertain, err := r.do("incr", string(counterName(which)))
	n := int64(0)
	if err == nil {
		n, err = strconv.ParseInt(strings.Trim(reply, ":\r\n"), 10, 64)
	}
	c.told(w.world.log, which, 1000+worker, least, n, err, uncertain)
	if err == nil {
		w.counted.Add(1)
	}
}

// lock takes a lock and holds it for a while, which may be longer than it lasts.
func (w *redisWorkers) lock(ctx context.Context, r *redisClient, worker int, rng *rand.Rand) {
	which := rng.IntN(lockCount)
	l, name, me := &w.locks[which], fmt.Sprint("redis-lock", which), fmt.Sprintf("%d-%d", worker, rng.Uint64())
	began := time.Now()
	reply, _, err := r.do("set", name, me, "nx", "px", strconv.FormatInt(lockTTL.Milliseconds(), 10))
	took := time.Since(began)
	if err != nil || reply != "+OK\r\n" || took >= lockTTL { // an answer that comes so late is about a lock that has ended
		return
	}
	l.Lock()
	if left := time.Until(l.until); l.holder != 0 && left > 0 {
		w.world.log.wrong("%s: worker %d got it within %s, and worker %d held it for another %s", name, worker, took, l.holder, left)
	}
	l.holder, l.until = worker, began.Add(lockTTL)
	l.Unlock()
	w.taken.Add(1)
	hold := time.Duration(rng.Int64N(int64(200 * time.Millisecond)))
	if rng.IntN(20) == 0 {
		hold += lockTTL // as a program that was suspended
	}
	select {
	case <-time.After(hold):
	case <-ctx.Done():
	}
	l.Lock()
	if l.holder == worker {
		l.holder = 0 // it is released now
	}
	l.Unlock()
	_, _, _ = r.do("delifeq", name, me) // otherwise it ends by itself
}

func (w *redisWorkers) check() {
	w.world.log.say("Redis clients: %d increments by %d workers; %d locks were taken", w.counted.Load(), redisWorkerCount, w.taken.Load())
	if w.counted.Load() == 0 || w.taken.Load() == 0 {
		w.world.log.wrong("no Redis client counted, or none took a lock")
	}
}
