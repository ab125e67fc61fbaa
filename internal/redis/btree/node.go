package btree

import (
	"encoding/binary"
	"math"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/varint"
)

// node is a page, or a root. It is used in its encoded form, and never changed: most operations scan a node once, and copy it once.
//
//	node   level(1) entries; leaves have level 0
//	entry  key and value, each after its length as a uvarint
//
// The value of an inner entry is the page of a child and the number of entries below it, as uvarints. Its key separates the child from the
// one before. That of the first entry means nothing.
type node []byte

// capacity says when a node is split. A leaf takes leafEntries entries if they fit into maxLeafBytes, and more if they fit into leafBytes.
// So a large entry has a page to itself.
type capacity struct{ leafEntries, leafBytes, innerBytes int }

// Each change writes whole pages to all replicas, so pages are small. The changes of one round share the root, and the pages at the ends of a
// tree. A change anywhere else mostly has a leaf and its parent to itself, so it keeps these at half the size.
var (
	fullPage = capacity{leafEntries: 32, leafBytes: 1 << 10, innerBytes: 512}
	halfPage = capacity{leafEntries: 16, leafBytes: 512, innerBytes: 256}
)

const (
	maxLeafBytes = 4 << 10
	minFanout    = 4
)

// first is the offset of a node's first entry.
const first = 1

func (n node) isLeaf() bool { return n[0] == 0 }

// entry returns the entry at an offset, and the offset of the next one.
func (n node) entry(at int) (key, value []byte, next int) {
	if at < len(n) && n[at] < 0x80 { // most lengths have one byte
		if middle := at + 1 + int(n[at]); middle < len(n) && n[middle] < 0x80 {
			if next = middle + 1 + int(n[middle]); next <= len(n) {
				return n[at+1 : middle : middle], n[middle+1 : next : next], next
			}
		}
	}
	in := varint.Reader{Rest: n[at:]}
	if key, value = in.Bytes(), in.Bytes(); in.Bad {
		panic(ErrDamaged)
	}
	return key, value, len(n) - len(in.Rest)
}

func appendEntry(b, key, value []byte) []byte {
	return varint.AppendBytes(varint.AppendBytes(slices.Grow(b, len(key)+len(value)+2), key), value)
}

// child decodes the value of an inner entry.
func child(value []byte) (page uint64, count int) {
	in := varint.Reader{Rest: value}
	if page, count = in.Number(), int(in.Number()); count <= 0 {
		panic(ErrDamaged)
	}
	return page, count
}

func appendChild(b, key []byte, page uint64, count int) []byte {
	return appendEntry(b, key, binary.AppendUvarint(binary.AppendUvarint(make([]byte, 0, 2*binary.MaxVarintLen64), page), uint64(count)))
}

// weight returns how many entries of leaves the entry with a value stands for.
func (n node) weight(value []byte) int {
	if n.isLeaf() {
		return 1
	}
	_, count := child(value)
	return count
}

// count returns how many entries of leaves a node stands for.
func (n node) count() (count int) {
	for at := first; at < len(n); {
		_, value, next := n.entry(at)
		count, at = count+n.weight(value), next
	}
	return count
}

// usualEntries is enough for most nodes, so that their offsets stay on the stack.
const usualEntries = 64

func (n node) offsets() []int { return n.appendOffsets(make([]int, 0, usualEntries)) }

func (n node) appendOffsets(all []int) []int {
	for at := first; at < len(n); _, _, at = n.entry(at) {
		all = append(all, at)
	}
	return all
}

// overfull counts the entries only if the bytes are too many.
func (n node) overfull(c capacity) bool {
	return c.isExceeded(n.isLeaf(), len(n), math.MaxInt) && c.isExceeded(n.isLeaf(), len(n), n.entries())
}

func (n node) entries() (count int) {
	for at := first; at < len(n); _, _, at = n.entry(at) {
		count++
	}
	return count
}

// isExceeded reports whether a node with so many bytes and entries has to be split.
func (c capacity) isExceeded(leaf bool, bytes, entries int) bool {
	switch {
	case !leaf:
		return bytes > c.innerBytes && entries >= minFanout
	case bytes > maxLeafBytes:
		return entries > 1
	}
	return bytes > c.leafBytes && entries > c.leafEntries
}

func (n node) underfull(c capacity) bool {
	return len(n) < c.innerBytes/4 || (n.isLeaf() && len(n) < c.leafBytes/4)
}

// growth says where a tree has grown. One that grows at an end, as queues do, leaves full pages behind.
type growth int

const (
	within growth = iota
	atFront
	atBack
)

func (g growth) capacity() capacity {
	if g == within {
		return halfPage
	}
	return fullPage
}

// split divides a node.
func (n node) split(g growth) (left node, separator []byte, right node) {
	offsets := n.offsets()
	cut := [...]int{within: len(offsets) / 2, atFront: 1, atBack: len(offsets) - 1}[g]
	last, _, at := n.entry(offsets[cut-1])
	if separator, _, _ = n.entry(at); n.isLeaf() {
		separator = separatorOf(last, separator)
	}
	return n[:at:at], separator, slices.Concat(n[:first], n[at:])
}

// separatorOf returns the shortest key that is above last and not above next, as in a prefix B-tree.
func separatorOf(last, next []byte) []byte {
	common := 0
	for common < min(len(last), len(next)) && last[common] == next[common] {
		common++
	}
	return next[:min(common+1, len(next))]
}

// join is the inverse of split.
func join(left node, separator []byte, right node) node {
	if left.isLeaf() {
		return slices.Concat(left, right[first:])
	}
	_, value, next := right.entry(first)
	return slices.Concat(left, appendEntry(nil, separator, value), right[next:])
}
