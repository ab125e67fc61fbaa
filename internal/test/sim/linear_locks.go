package sim

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/invariant"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// lock acquires a lock again and again, holds it for a while, and checks that nobody else holds it meanwhile.
func (l *linear) lock(rng *rand.Rand, key string) {
	c := l.r.w.Client(client.WithTimeout(opTimeout))
	defer c.Close()
	const ttl = 4 * time.Second
	for !l.stop.Load() {
		time.Sleep(time.Duration(rng.IntN(1500)) * time.Millisecond)
		began := time.Now()
		ctx, cancel := context.WithTimeout(context.Background(), opTimeout)
		held, err := c.TryLock(ctx, []byte(key), ttl, client.Namespace(linearSpace))
		cancel()
		if err != nil {
			continue
		}
		// Until then, the lock lasts by every clock of the cluster.
		until := began.Add(ttl - l.r.checker.Slack)
		l.holds(key, held.Token(), until)
		if rng.IntN(12) == 0 {
			l.look(rng, key, held.Token(), began.Add(ttl))
		} else if rng.IntN(3) == 0 {
			time.Sleep(time.Until(until) + time.Duration(rng.IntN(3000))*time.Millisecond) // as a program that was paused
		} else {
			time.Sleep(time.Duration(rng.IntN(2000)) * time.Millisecond)
		}
		l.gives(key, held.Token())
		ctx, cancel = context.WithTimeout(context.Background(), opTimeout)
		err = held.Release(ctx)
		cancel()
		if err != nil && !errors.Is(err, client.ErrConflict) {
			l.r.history.Note("%s was not released: %v", key, err)
		}
	}
}

type holder struct {
	token uint64
	until time.Time
}

func (l *linear) holds(key string, token uint64, until time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.counts["lock"]++
	before := l.mu.holders[key]
	if token <= before.token {
		l.r.history.violate(invariant.Linearizable, "%s: token %d follows %d", key, token, before.token)
	}
	if time.Now().Before(before.until) {
		l.r.history.violate(invariant.Linearizable, "%s: token %d was given while %d was held for another %s", key, token, before.token, time.Until(before.until))
	}
	l.mu.holders[key] = holder{token, until}
}

// gives notes that a lock is about to be released.
func (l *linear) gives(key string, token uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if h := l.mu.holders[key]; h.token == token {
		l.mu.holders[key] = holder{token: token}
	}
}

// look reads an expiring lock through one node after the other. Once one node says that it has expired, no node may
// return it again, even if its clock is behind.
func (l *linear) look(rng *rand.Rand, key string, token uint64, expires time.Time) {
	nodes := l.r.linearNodes()
	time.Sleep(time.Until(expires.Add(-l.r.checker.Slack)))
	for gone := ""; time.Now().Before(expires.Add(l.r.checker.Slack)); time.Sleep(time.Duration(rng.IntN(40)) * time.Millisecond) {
		node := nodes[rng.IntN(len(nodes))]
		r, err := within(time.Second, kvv1.NewKVServiceClient(l.r.conns[node]).Get, &kvv1.GetRequest{Namespace: linearSpace, Key: []byte(key)})
		switch shown := r.GetFound() && r.GetReceipt().GetVersion().GetTimestamp() == token; {
		case err != nil:
		case !shown:
			gone = node
		case gone != "":
			l.r.history.violate(invariant.Linearizable, "%s: %s shows token %d, which had expired at %s", key, node, token, gone)
		}
	}
}
