// Package ring is consistent hashing with virtual nodes (vnodes): it maps a key to its ring token, and a ring token to its
// vnode. The ring has a fixed number of equal vnodes, as in strategy 3 of Dynamo (DeCandia et al., 2007). The package knows
// nothing of nodes: the topology says which nodes hold a vnode.
package ring

import (
	"fmt"
	"math/bits"

	"github.com/cespare/xxhash/v2"
)

// Bounds of Q, the number of vnodes of a cluster.
const (
	DefaultVnodes = 256
	MaxVnodes     = 65536
)

// Token is a key's place on the ring.
type Token uint64

// TokenOf hashes a key with XXH64, seed 0. It must never change: every record on
// every disk is stored in the vnode of this token.
func TokenOf(key []byte) Token { return Token(xxhash.Sum64(key)) }

// CheckVnodes returns an error unless q is a power of two between 1 and MaxVnodes.
func CheckVnodes(q uint32) error {
	if q == 0 || q > MaxVnodes || q&(q-1) != 0 {
		return fmt.Errorf("vnodes is %d: want a power of two between 1 and %d", q, MaxVnodes)
	}
	return nil
}

// VnodeOf returns which of q equal slices of the ring holds a token.
// REQUIRES: CheckVnodes(q) == nil.
func VnodeOf(t Token, q uint32) uint32 {
	return uint32(uint64(t) >> (64 - bits.TrailingZeros32(q)))
}

// Range returns the first and the last token of a vnode.
// REQUIRES: CheckVnodes(q) == nil and vnode < q.
func Range(vnode, q uint32) (first, last Token) {
	shift := 64 - bits.TrailingZeros32(q)
	first = Token(uint64(vnode) << shift)
	return first, first | Token(^uint64(0)>>(64-shift))
}
