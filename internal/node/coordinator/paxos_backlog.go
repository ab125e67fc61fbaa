package coordinator

import (
	"sync"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/node/admission"
)

const (
	// maxBacklogBytes is for one key or partition. The largest batch fits.
	maxBacklogBytes = 48 << 20
	// leastBacklogBytes may wait for a key whatever waits for others.
	leastBacklogBytes = 64 << 10
	// changeBytes is about what a change takes besides its keys and values.
	changeBytes = 2 << 10
)

// backlog bounds the changes that the proposers of this node have not answered yet. Admission does not: it counts requests, not bytes, and
// at the node that passes a change on, where nothing waits.
type backlog struct {
	mu       sync.Mutex
	bytes    map[namespacedKey]int64
	allBytes int64
}

// enter counts a change until it is answered, or refuses it. limit is for all keys together.
func (b *backlog) enter(k namespacedKey, c *keyChange, limit int64) error {
	if c.Step.ReleasesLock() || c.Step == caspaxos.Abort { // the others may be waiting for it
		return nil
	}
	size, answer := c.sizeBytes(), c.answer
	b.mu.Lock()
	defer b.mu.Unlock()
	switch has := b.bytes[k]; {
	case has >= maxBacklogBytes:
		return admission.Overloaded(maxBacklogBytes, "%d MiB of writes wait for this key or partition, the most that it accepts", has>>20)
	case b.allBytes >= limit && has+size > leastBacklogBytes:
		return admission.Overloaded(limit, "%d MiB of conditional writes wait, the most that it accepts", b.allBytes>>20)
	}
	b.bytes[k], b.allBytes = b.bytes[k]+size, b.allBytes+size
	c.answer = func(d decision, err error) {
		b.leave(k, size)
		answer(d, err)
	}
	return nil
}

func (b *backlog) leave(k namespacedKey, size int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.bytes[k], b.allBytes = b.bytes[k]-size, b.allBytes-size; b.bytes[k] == 0 {
		delete(b.bytes, k)
	}
}

func (c *keyChange) sizeBytes() int64 {
	size := changeBytes + len(c.Key) + len(c.Value) + len(c.Equals) + len(c.program)
	for _, keys := range [...][][]byte{c.keys, c.Secondaries} {
		for _, key := range keys {
			size += len(key)
		}
	}
	for i := range c.Parts {
		size += changeBytes/4 + len(c.Parts[i].Key) + len(c.Parts[i].Value) + len(c.Parts[i].Equals)
	}
	for _, r := range c.Ranges {
		size += len(r.Start) + len(r.End) + len(r.Digest)
	}
	return int64(size)
}
