package storage

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"hash"
	"slices"
	"sort"
	"sync"
	"sync/atomic"

	"github.com/cespare/xxhash/v2"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// Merkle trees show whether two replicas of a vnode hold the same records, and where they differ. What
// that costs depends on how much has changed since they were last asked, not on how much is stored.
//
// A tree's shape depends on its keys alone, so equal records give equal trees
// (content-defined chunking, as in Noms' prolly trees): a key whose hash ends in
// leafBits zeros begins a leaf, one with branchBits more begins a branch. A leaf's
// hash is over its records, a branch's and the root's over the hashes below.
//
// Invariant: a leaf that is not dirty has the hash of its records that were visible
// when Apply last returned. Apply makes a leaf dirty after its records are visible,
// so a scan that missed them leaves the leaf dirty. A caller gets every leaf as it was at some moment
// since the call, but not all leaves as of one moment: under a stream of writes there is none at which
// all are clean.

const (
	leafBits   = 7 // 128 records a leaf
	branchBits = 6 // 64 leaves a branch
	// maxTouched bounds the keys that are remembered while leaves are being read; past
	// it all of those are dirty afterwards.
	maxTouched = 1024
)

// The levels of a tree.
const (
	Leaves = iota
	Branches
	Root
)

// MerkleHash is half a SHA-256: equal hashes mean equal records.
type MerkleHash [16]byte

// MerkleNode stands for the records from Start to the start of the next node.
type MerkleNode struct {
	Start   []byte
	Hash    MerkleHash
	Records uint64
}

// merkleLeaf is what is known of the records from start to the start of the next leaf.
type merkleLeaf struct {
	start string
	dirty bool
	hash  MerkleHash
	// records are those in the hash, bytes their keys and values. removable are those left out, since
	// the certificate allows to remove them.
	// keys are those of the records that count for Use.Keys.
	records, removable, keys uint32
	bytes                    uint64
	// dead counts the records in the hash that may be removed one day, oldestDead is
	// when the first of them may.
	dead       uint32
	oldestDead hlc.Timestamp
	// unfinished is set if a transaction has left something in one of the records.
	unfinished bool
}

// merkleTree is the Merkle tree of a place's records.
type merkleTree struct {
	place Place
	// refreshing is held while dirty leaves are read, and while the result is used. Only its holder
	// changes the starts of leaves.
	refreshing chanMutex
	used       atomic.Int64 // by the clock of MerkleTrees
	mu         struct {
		sync.Mutex
		// leaves is in order of start and never empty; the first starts at "".
		leaves      []merkleLeaf
		certificate hlc.Timestamp
		// touched are the first maxTouched keys written while leaves are being read.
		reading bool
		touched []string
		// dropped is set when it is no longer among the store's trees.
		dropped bool
	}
}

func newMerkleTree(p Place) *merkleTree {
	t := &merkleTree{place: p, refreshing: newChanMutex()}
	t.mu.leaves = []merkleLeaf{{dirty: true}}
	return t
}

// find returns the leaf that a key belongs to.
// REQUIRES: t.mu is held.
func (t *merkleTree) find(key string) int {
	return sort.Search(len(t.mu.leaves), func(i int) bool { return t.mu.leaves[i].start > key }) - 1
}

// empty reports whether a tree has found no records.
func (t *merkleTree) empty() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	l := &t.mu.leaves[0]
	return len(t.mu.leaves) == 1 && !l.dirty && l.records == 0 && l.removable == 0
}

// endOf returns where a leaf ends, "" for the last.
// REQUIRES: t.mu is held.
func (t *merkleTree) endOf(i int) string {
	if i+1 < len(t.mu.leaves) {
		return t.mu.leaves[i+1].start
	}
	return ""
}

// release ends what MerkleTrees.acquire began.
func (t *merkleTree) release() {
	t.mu.Unlock()
	t.refreshing.Unlock()
}

// replace puts fresh leaves in the place of the i-th. Those that were touched
// meanwhile stay dirty. When the key that began the first of them is gone, the leaf
// before is to be read with them. It returns where to continue, if there is more.
// REQUIRES: t.mu and t.refreshing are held.
func (t *merkleTree) replace(i int, fresh []merkleLeaf, touched []string, count *atomic.Int64) (next string, more bool) {
	next = t.endOf(i)
	more = next != ""
	lo, hi := i, i+1
	if from := t.mu.leaves[i].start; from != "" && fresh[0].start != from {
		lo--
		next, more = t.mu.leaves[lo].start, true
		fresh[0] = merkleLeaf{start: next, dirty: true}
	}
	if !t.mu.dropped {
		count.Add(int64(len(fresh) - (hi - lo)))
	}
	t.mu.leaves = slices.Replace(t.mu.leaves, lo, hi, fresh...)
	for _, k := range touched {
		t.mu.leaves[t.find(k)].dirty = true
	}
	if len(touched) == maxTouched {
		for j := range fresh {
			t.mu.leaves[lo+j].dirty = true
		}
	}
	return next, more
}

// startsLeaf reports whether a key begins a leaf, and whether it begins a branch.
// All keys of a vnode share the high bits of this hash, so it is the low ones that
// count.
func startsLeaf(key []byte) (leaf, branch bool) {
	h := xxhash.Sum64(key)
	return h&(1<<leafBits-1) == 0, h&(1<<(leafBits+branchBits)-1) == 0
}

// nodeBuilder makes nodes of a level from leaves.
type nodeBuilder struct {
	level, limit int
	nodes        []MerkleNode
	open         []byte // what the last node's hash is over
}

// add adds the next leaf, unless that would begin a node too many.
func (b *nodeBuilder) add(l *merkleLeaf) bool {
	begins := len(b.nodes) == 0
	switch b.level {
	case Leaves:
		begins = true
	case Branches:
		_, branch := startsLeaf([]byte(l.start))
		begins = begins || l.start != "" && branch
	}
	if begins {
		b.end()
		if b.limit > 0 && len(b.nodes) == b.limit {
			return false
		}
		b.nodes = append(b.nodes, MerkleNode{Start: []byte(l.start)})
	}
	n := &b.nodes[len(b.nodes)-1]
	n.Records += uint64(l.records)
	if l.records > 0 || b.level == Leaves {
		b.open = appendBytes(b.open, []byte(l.start))
		b.open = append(b.open, l.hash[:]...)
	}
	return true
}

func (b *nodeBuilder) end() {
	if len(b.nodes) > 0 && len(b.open) > 0 {
		sum := sha256.Sum256(b.open)
		b.nodes[len(b.nodes)-1].Hash = MerkleHash(sum[:16])
		b.open = b.open[:0]
	}
}

func appendBytes(dst, b []byte) []byte {
	return append(binary.AppendUvarint(dst, uint64(len(b))), b...)
}

// leafHasher makes leaves from records in order of their keys.
type leafHasher struct {
	certificate hlc.Timestamp
	// from is where the first leaf begins, if that key is there.
	from    string
	leaves  []merkleLeaf
	sum     hash.Hash
	scratch []byte
	bytes   uint64
}

// add adds the next record. One that the certificate allows to remove neither counts nor
// begins a leaf, as if it had been removed.
func (h *leafHasher) add(key, encoded []byte) error {
	h.bytes += uint64(len(key) + len(encoded))
	rec, err := record.Decode(encoded)
	if err != nil {
		return fmt.Errorf("%w: record of key %q: %w", ErrCorrupt, key, err)
	}
	l := &h.leaves[len(h.leaves)-1]
	at, dies := rec.DeadAt()
	if dies && at <= h.certificate {
		l.removable++
		return nil
	}
	if begins, _ := startsLeaf(key); begins {
		if string(key) != h.from {
			h.end()
			h.leaves = append(h.leaves, merkleLeaf{})
			l = &h.leaves[len(h.leaves)-1]
		}
		l.start = string(key)
	}
	if l.records++; rec.Kind == record.Value && !partition.IsReserved(key) {
		l.keys++
	}
	l.unfinished = l.unfinished || len(rec.Fields) > 0 && rec.NeedsCleanup()
	l.bytes += uint64(len(key) + len(encoded))
	if dies {
		if l.dead == 0 || at < l.oldestDead {
			l.oldestDead = at
		}
		l.dead++
	}
	h.scratch = binary.AppendUvarint(appendBytes(h.scratch[:0], key), uint64(len(encoded)))
	h.sum.Write(h.scratch)
	h.sum.Write(encoded)
	return nil
}

// end closes the last leaf.
func (h *leafHasher) end() {
	l := &h.leaves[len(h.leaves)-1]
	if l.records > 0 {
		l.hash = MerkleHash(h.sum.Sum(nil)[:16])
	}
	h.sum.Reset()
}
