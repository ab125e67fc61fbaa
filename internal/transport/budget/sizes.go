package budget

import (
	"sync/atomic"

	"github.com/cespare/xxhash/v2"
)

// Sizes remembers which keys have large values, so that a read can wait for its memory before it loads one. Without that, a thousand
// clients that ask for one such value would all load it, find no room, and load it again. Keys share slots: a wrong size only makes a read
// wait in vain, or run twice. The zero value is ready to use. It is safe for concurrent use.
type Sizes struct {
	// used is set once a large value has been seen. Until then no key is hashed.
	used  atomic.Bool
	slots [4096]atomic.Int32
}

func (s *Sizes) slot(namespace string, key []byte) *atomic.Int32 {
	return &s.slots[(xxhash.Sum64String(namespace)+xxhash.Sum64(key))%uint64(len(s.slots))]
}

// Note notes the size of a value that was read or written.
func (s *Sizes) Note(namespace string, key []byte, bytes int) {
	if bytes > SmallBytes {
		s.used.Store(true)
		s.slot(namespace, key).Store(int32(min(bytes, 1<<30)))
	} else if s.Expected(namespace, key) > 0 {
		s.slot(namespace, key).Store(0)
	}
}

// Expected returns the size of a key's value if that was large, and otherwise 0.
func (s *Sizes) Expected(namespace string, key []byte) int {
	if !s.used.Load() {
		return 0
	}
	return int(s.slot(namespace, key).Load())
}
