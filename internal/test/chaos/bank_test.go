package chaos

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/client"
)

// The load of transactions.
const (
	bankAccounts = 50
	// tellers is how many clients of the library move money, and how many clients of Redis.
	tellers = 16
)

// bank moves money between accounts that begin with nothing. Each transfer also adds 1 to a number of its teller, so a transfer that
// is lost or made twice shows although the sum is right.
type bank struct {
	world   *world
	clients []*client.Client
	// done and unknown count the transfers of each teller. Those of Redis come last.
	done, unknown [2 * tellers]int64
	audits        atomic.Int64
}

func bankAccount(i int) string { return fmt.Sprint("bank/account", i) }
func tellerCount(i int) string { return fmt.Sprint("bank/teller", i) }

func wholeNumber(value []byte) int64 {
	n, _ := strconv.ParseInt(string(value), 10, 64) // no value is 0, and anything else changes the sum
	return n
}

func (b *bank) run(ctx context.Context, seed uint64) {
	var wg sync.WaitGroup
	for i := range 2 * tellers {
		wg.Go(func() {
			rng, redis := rand.New(rand.NewPCG(seed, uint64(4000+i))), &redisClient{world: b.world, next: i}
			defer redis.close()
			for ; ctx.Err() == nil; time.Sleep(time.Duration(rng.Int64N(int64(time.Second)))) {
				pair, amount := rng.Perm(bankAccounts), int64(1+rng.IntN(100))
				keys := []string{bankAccount(pair[0]), bankAccount(pair[1]), tellerCount(i)}
				var unknown bool
				var err error
				if i < tellers {
					err = transfer(b.clients[i%len(b.clients)], keys, amount, rng.IntN(2) == 0)
					unknown = errors.Is(err, client.ErrOutcomeUnknown)
				} else {
					unknown, err = transferByRedis(redis, keys, amount, rng.IntN(2) == 0)
				}
				if unknown {
					b.unknown[i]++
				} else if err == nil {
					b.done[i]++
				}
			}
		})
	}
	for ; ctx.Err() == nil; time.Sleep(time.Second) {
		_ = b.audit(ctx) // it may fail during a fault
	}
	wg.Wait()
}

// transfer takes an amount from the first key, and adds it to the second one. It reads them first, or leaves that to the cluster.
func transfer(c *client.Client, keys []string, amount int64, reads bool) error {
	ctx, by := context.Background(), []int64{-amount, amount, 1}
	var ops []client.Operation
	for i, key := range keys {
		ops = append(ops, client.Operation{Key: []byte(key), Increment: true, By: by[i]})
	}
	if !reads {
		_, err := c.Commit(ctx, ops)
		return err
	}
	return c.Transaction(ctx, func(tx *client.Transaction) error {
		values, err := tx.GetAll(ctx, ops[0].Key, ops[1].Key, ops[2].Key)
		for i, v := range values {
			tx.Put(ops[i].Key, strconv.AppendInt(nil, wholeNumber(v.Value)+by[i], 10))
		}
		return err
	})
}

// transferByRedis is transfer by a script, or by MULTI.
func transferByRedis(r *redisClient, keys []string, amount int64, byScript bool) (unknown bool, err error) {
	text := strconv.FormatInt(amount, 10)
	if byScript {
		const script = "redis.call('decrby', KEYS[1], ARGV[1]) redis.call('incrby', KEYS[2], ARGV[1]) return redis.call('incr', KEYS[3])"
		_, unknown, err = r.do("eval", script, "3", keys[0], keys[1], keys[2], text)
		return unknown, err
	}
	for _, command := range [][]string{{"multi"}, {"decrby", keys[0], text}, {"incrby", keys[1], text}, {"incr", keys[2]}} {
		if _, _, err := r.do(command...); err != nil {
			r.close()
			return false, err
		}
	}
	reply, unknown, err := r.do("exec")
	if err == nil && (!strings.HasPrefix(reply, "*3\r\n") || strings.Count(reply, "\n:") != 3) {
		r.world.log.wrong("EXEC of a transfer is answered with %q", reply)
	}
	return unknown, err
}

// read returns the numbers of some keys at one moment.
func (b *bank) read(ctx context.Context, n int, name func(int) string) (numbers []int64, _ error) {
	var keys [][]byte
	for i := range n {
		keys = append(keys, []byte(name(i)))
	}
	values, err := b.clients[0].GetAll(ctx, keys)
	for _, v := range values {
		numbers = append(numbers, wholeNumber(v.Value))
	}
	return numbers, err
}

func (b *bank) audit(ctx context.Context) error {
	amounts, err := b.read(ctx, bankAccounts, bankAccount)
	if err != nil {
		return err
	}
	sum := int64(0)
	for _, n := range amounts {
		sum += n
	}
	if b.audits.Add(1); sum != 0 {
		b.world.log.wrong("the accounts have %d together, want 0: %v", sum, amounts)
	}
	return nil
}

// check compares the accounts with what the tellers were told.
func (b *bank) check(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	counts, err := b.read(ctx, 2*tellers, tellerCount)
	if err = errors.Join(err, b.audit(ctx)); err != nil {
		return fmt.Errorf("read the accounts at the end: %w", err)
	}
	var done [2]int64
	unknown := int64(0)
	for i, n := range counts {
		if n < b.done[i] || n > b.done[i]+b.unknown[i] {
			b.world.log.wrong("teller %d has made %d transfers: %d were acknowledged, and %d may have been made", i, n, b.done[i], b.unknown[i])
		}
		done[i/tellers], unknown = done[i/tellers]+b.done[i], unknown+b.unknown[i]
	}
	b.world.log.say("transactions: %d transfers by %d clients, %d by %d clients of Redis, %d with unknown outcome; the sum was checked %d times", done[0], tellers, done[1], tellers, unknown, b.audits.Load())
	if done[0] == 0 || done[1] == 0 {
		b.world.log.wrong("no money was moved by the library, or none by clients of Redis")
	}
	return nil
}
