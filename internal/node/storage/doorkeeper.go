package storage

import "sync/atomic"

// doorkeeper keeps what is read only once out of a cache, as in TinyLFU (Einziger et al., 2017). In a store that is larger than memory,
// that is most of what is read, and caching it would cost time and evict what is read often.
//
// Each entry has the fingerprint of a recent miss, with a count in its low bits. It is safe for concurrent use, which may lose a count.
type doorkeeper []atomic.Uint32

// maxMisses is the highest count.
const maxMisses = 1<<2 - 1

// note notes a miss, and returns how many of the same item the doorkeeper remembers, with this one.
func (d doorkeeper) note(hash uint64) int {
	entry, fingerprint := &d[hash%uint64(len(d))], uint32(hash>>32)&^maxMisses
	misses := uint32(1)
	if old := entry.Load(); old&^maxMisses == fingerprint {
		misses = min(old&maxMisses+1, maxMisses)
	}
	entry.Store(fingerprint | misses)
	return int(misses)
}
