package redis

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"
)

// keyLocks lets the transactions of this node that read and write a key run one after the other. Side by side, all but one would be in vain.
type keyLocks struct {
	mu sync.Mutex
	of map[string]*keyLock
}

type keyLock struct {
	taken chan struct{}
	users int
}

// acquire locks different keys. It locks them in key order, so no two transactions wait for each other.
func (t *keyLocks) acquire(ctx context.Context, namespace string, keys [][]byte) (leave func(), ok bool) {
	var held []string
	leave = func() {
		for _, name := range held {
			<-t.use(name, -1)
		}
	}
	keys = slices.Clone(keys)
	slices.SortFunc(keys, bytes.Compare)
	// A transaction that waits for a key without replicas must not hold up those for its other keys any longer than their locks would.
	timeout := time.NewTimer(keyLockTimeout)
	defer timeout.Stop()
	for _, key := range keys {
		name := fmt.Sprintf("%s/%s", namespace, key)
		select {
		case t.use(name, 1) <- struct{}{}:
			held = append(held, name)
			continue
		case <-timeout.C:
		case <-ctx.Done():
		}
		t.use(name, -1)
		break
	}
	if ctx.Err() != nil {
		leave()
		return nil, false
	}
	return leave, true
}

// keyLockTimeout is how long a transaction waits for its key locks before it runs beside the others.
const keyLockTimeout = time.Second

// use counts those who have or want a turn, and returns its channel.
func (t *keyLocks) use(name string, users int) chan struct{} {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.of[name] == nil {
		t.of[name] = &keyLock{taken: make(chan struct{}, 1)}
	}
	one := t.of[name]
	if one.users += users; one.users == 0 {
		delete(t.of, name)
	}
	return one.taken
}
