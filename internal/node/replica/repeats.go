package replica

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/cespare/xxhash/v2"
	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// keyFences has, for each key that the repeat of a write has just read, the time with which that repeat may write. It works like
// CockroachDB's timestamp cache. A client's write that arrives after the read, with an earlier time from a slow clock, would be
// acknowledged and then replaced by the repeat. Its coordinator learns of the fence instead, and writes again above it.
//
// A repeat sets its fence before it reads, and a write looks for fences after it is visible. So one of the two sees the other.
//
// Fences are only in memory, and are forgotten after a while. Both a restart and fenceLifetime take longer than clocks differ.
type keyFences struct {
	// latest is the greatest fence. Nearly all writes are later, and need no lock.
	latest atomic.Uint64
	mu     struct {
		sync.Mutex
		// recent has the fences that were set since rotated, and older has those of the period before.
		recent, older map[fencedKey]hlc.Timestamp
		rotated       time.Time
	}
}

const fenceLifetime = 10 * time.Second

type fencedKey struct {
	namespace uint32
	hash      uint64
}

// raise sets a fence, and returns the greatest one that the key had before.
func (k *keyFences) raise(namespace uint32, key []byte, fence hlc.Timestamp) hlc.Timestamp {
	k.mu.Lock()
	defer k.mu.Unlock()
	if time.Since(k.mu.rotated) > fenceLifetime {
		k.mu.older, k.mu.recent, k.mu.rotated = k.mu.recent, map[fencedKey]hlc.Timestamp{}, time.Now()
	}
	at := fencedKey{namespace, xxhash.Sum64(key)}
	before := max(k.mu.recent[at], k.mu.older[at])
	k.mu.recent[at] = max(before, fence)
	k.latest.Store(max(k.latest.Load(), uint64(fence)))
	return before
}

// above returns the fence of a write's key if that is later than the write, and otherwise 0.
func (k *keyFences) above(w *storage.Write) hlc.Timestamp {
	written := w.Decoded.Version.Time
	if !w.FirstHand || uint64(written) >= k.latest.Load() || mutant.On("fence-ignored") {
		return 0
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	at := fencedKey{w.Namespace, xxhash.Sum64(w.Key)}
	if fence := max(k.mu.recent[at], k.mu.older[at]); fence > written {
		return fence
	}
	return 0
}

// report returns the result of a call with those of its writes that are below a fence. It does not change the given result,
// which calls share.
func (k *keyFences) report(result *replicav1.Reply_Apply, writes []storage.Write) *replicav1.Reply_Apply {
	shared := result
	for i := range writes {
		fence := k.above(&writes[i])
		if fence == 0 {
			continue
		}
		if result == shared {
			result = &replicav1.Reply_Apply{Apply: proto.CloneOf(shared.Apply)}
		}
		result.Apply.Overtaken = append(result.Apply.Overtaken, uint32(i))
		result.Apply.FencedBy = max(result.Apply.FencedBy, uint64(fence))
	}
	return result
}

// readForRepeat fences a key, and then reads it.
func (f *frame) readForRepeat(op *replicav1.Read) (*replicav1.Reply, error) {
	fence := hlc.Timestamp(op.GetFence())
	if err := f.cfg.Clock.CheckAhead(fence); err != nil {
		return nil, err
	}
	before := f.keyFences.raise(op.GetNamespace(), op.GetKey(), fence)
	reply, err := f.readStored(op)
	if err != nil {
		return nil, err
	}
	reply.GetRead().Fence = uint64(before)
	return f.withState(storage.Place{Namespace: op.GetNamespace(), Vnode: op.GetVnode()}, reply), nil
}
