// Package btree implements a counted B+ tree, also called an order statistic tree: it finds an entry by its key or by its rank in O(log n).
// A tree whose keys are all empty is a sequence. The package knows pages only by their numbers, and does no I/O.
package btree

import (
	"bytes"
	"errors"
	"iter"
	"slices"
)

// ErrDamaged is what all methods panic with if pages do not form a tree.
var ErrDamaged = errors.New("pages are missing or damaged")

// Pages keeps the pages of trees. Neither side changes the bytes that it passes or gets.
type Pages interface {
	// Read returns nil if the page is missing.
	Read(number uint64) []byte
	// Write deletes the page if it is nil.
	Write(number uint64, page []byte)
	// Allocate returns a new number above 0.
	Allocate() uint64
}

// Tree is a tree. Its owner keeps Root and Len, which are zero for an empty one. A small tree has no pages.
type Tree struct {
	Pages Pages
	Root  []byte
	Len   int
}

// Paged reports whether the tree has pages.
func (t *Tree) Paged() bool { return len(t.Root) > 0 && !node(t.Root).isLeaf() }

// step is a node on the path from the root, with the entries node[from:to] selected.
type step struct {
	node     node
	page     uint64
	from, to int
}

func (t *Tree) root() step {
	if len(t.Root) == 0 {
		return step{node{0}, 0, first, first}
	}
	return step{t.Root, 0, first, first}
}

// below returns the child of the entry at an offset.
func (t *Tree) below(parent node, at int) step {
	_, value, _ := parent.entry(at)
	page, _ := child(value)
	n := t.Pages.Read(page)
	if len(n) <= first || n[0] != parent[0]-1 {
		panic(ErrDamaged)
	}
	return step{n, page, first, first}
}

// usualDepth is that of a tree with a hundred million entries.
const usualDepth = 6

// seek appends the path to the entry of a key. If there is none, the last step selects nothing, at the place for it.
func (t *Tree) seek(path []step, key []byte) (_ []step, value []byte, found bool) {
	s := t.root()
	for ; !s.node.isLeaf(); s = t.below(s.node, s.from) {
		for s.to < len(s.node) {
			separator, _, next := s.node.entry(s.to)
			if s.to > first && bytes.Compare(separator, key) > 0 {
				break
			}
			s.from, s.to = s.to, next
		}
		path = append(path, s)
	}
	for s.to < len(s.node) {
		k, value, next := s.node.entry(s.to)
		if order := bytes.Compare(k, key); order > 0 {
			break
		} else if s.to = next; order == 0 {
			return append(path, s), value, true
		}
		s.from = next
	}
	return append(path, s), nil, false
}

// seekRank appends the path to the entry of a rank. It selects up to n entries from there on, as far as their leaf reaches.
// With subtrees, it ends at the first inner node in which it can select whole children instead.
func (t *Tree) seekRank(path []step, rank, n int, subtrees bool) (_ []step, selected int) {
	s := t.root()
	for ; !s.node.isLeaf(); s = t.below(s.node, s.from) {
		for ; ; s.from = s.to {
			_, value, next := s.node.entry(s.from)
			_, count := child(value)
			if s.to = next; rank < count || next == len(s.node) {
				break
			}
			rank -= count
		}
		for at := s.from; subtrees && rank == 0 && at < len(s.node); {
			_, value, next := s.node.entry(at)
			if _, count := child(value); count <= n-selected {
				selected, s.to, at = selected+count, next, next
			} else {
				break
			}
		}
		if path = append(path, s); selected > 0 {
			return path, selected
		}
	}
	for range rank {
		_, _, s.from = s.node.entry(s.from)
	}
	for s.to = s.from; selected < n && (s.to < len(s.node) || selected == 0); selected++ {
		_, _, s.to = s.node.entry(s.to)
	}
	return append(path, s), selected
}

// Get returns the value of a key.
func (t *Tree) Get(key []byte) (value []byte, found bool) {
	_, value, found = t.seek(make([]step, 0, usualDepth), key)
	return value, found
}

// Rank returns how many keys are less than a key.
func (t *Tree) Rank(key []byte) (rank int) {
	path, _, _ := t.seek(make([]step, 0, usualDepth), key)
	for _, s := range path {
		rank += s.node[:s.from].count()
	}
	return rank
}

// At returns the entry of a rank.
// REQUIRES: 0 <= rank < Len.
func (t *Tree) At(rank int) (key, value []byte) {
	path, _ := t.seekRank(make([]step, 0, usualDepth), rank, 1, false)
	leaf := path[len(path)-1]
	key, value, _ = leaf.node.entry(leaf.from)
	return key, value
}

// Put adds or replaces the entry of a key.
func (t *Tree) Put(key, value []byte) {
	path, _, found := t.seek(make([]step, 0, usualDepth), key)
	added := 1
	if found {
		added = 0
	}
	t.replace(path, appendEntry(nil, key, value), added)
}

// Delete removes the entry of a key, and reports whether there was one.
func (t *Tree) Delete(key []byte) bool {
	path, _, found := t.seek(make([]step, 0, usualDepth), key)
	if found {
		t.replace(path, nil, -1)
	}
	return found
}

// InsertAt adds an entry at a rank.
// REQUIRES: the tree is a sequence, or the rank is Len and the key is the greatest that the tree ever had.
func (t *Tree) InsertAt(rank int, key, value []byte) {
	path, _ := t.seekRank(make([]step, 0, usualDepth), rank, 0, false)
	t.replace(path, appendEntry(nil, key, value), 1)
}

// DeleteRange removes the entries with ranks in [from, to).
func (t *Tree) DeleteRange(from, to int) {
	for from < to {
		path, n := t.seekRank(make([]step, 0, usualDepth), from, to-from, false)
		t.replace(path, nil, -n)
		to -= n
	}
}

// replace puts encoded entries in the place of those that a path selects, and updates the nodes above.
func (t *Tree) replace(path []step, entries []byte, added int) {
	t.Len += added
	g := growthOf(path)
	c := g.capacity()
	for i := len(path) - 1; ; i-- {
		s := path[i]
		if bytes.Equal(entries, s.node[s.from:s.to]) {
			return
		}
		n := node(bytes.Join([][]byte{s.node[:s.from], entries, s.node[s.to:]}, nil))
		if i == 0 {
			t.setRoot(n, g)
			return
		}
		parent := &path[i-1]
		key, value, _ := parent.node.entry(parent.from)
		switch {
		case len(n) == first:
			t.Pages.Write(s.page, nil)
			entries = nil
		case len(n) < len(s.node) && n.underfull(c):
			entries = t.merge(parent, s.page, n, c)
		case n.overfull(c):
			entries = t.store(nil, key, s.page, n, g, c)
		default:
			t.Pages.Write(s.page, n)
			entries = appendChild(nil, key, s.page, parent.node.weight(value)+added)
		}
	}
}

func growthOf(path []step) growth {
	switch {
	case !slices.ContainsFunc(path, func(s step) bool { return s.to < len(s.node) }):
		return atBack
	case !slices.ContainsFunc(path, func(s step) bool { return s.from > first }):
		return atFront
	}
	return within
}

// store writes a node to a page, and to further ones if it is too large. It appends their entries for the parent.
func (t *Tree) store(entries, key []byte, page uint64, n node, g growth, c capacity) []byte {
	if !n.overfull(c) {
		t.Pages.Write(page, n)
		return appendChild(entries, key, page, n.count())
	}
	left, separator, right := n.split(g)
	other := t.Pages.Allocate()
	if g == atFront { // the page keeps what it had
		page, other = other, page
	}
	return t.store(t.store(entries, key, page, left, within, c), separator, other, right, within, c)
}

// merge stores a small node, together with a sibling if they fit into a page. The parent then selects both.
func (t *Tree) merge(parent *step, page uint64, n node, c capacity) (entries []byte) {
	key, _, _ := parent.node.entry(parent.from)
	offsets := parent.node.offsets()
	if len(offsets) == 1 {
		return t.store(nil, key, page, n, within, c)
	}
	from := min(parent.from, offsets[len(offsets)-2])
	leftKey, _, middle := parent.node.entry(from)
	separator, _, to := parent.node.entry(middle)
	left, right := step{node: n, page: page}, step{node: n, page: page}
	if from == parent.from {
		right = t.below(parent.node, middle)
	} else {
		left = t.below(parent.node, from)
	}
	if both := join(left.node, separator, right.node); !both.overfull(c) {
		t.Pages.Write(right.page, nil)
		parent.from, parent.to, key, page, n = from, to, leftKey, left.page, both
	}
	return t.store(nil, key, page, n, within, c)
}

func (t *Tree) setRoot(n node, g growth) {
	for n.overfull(fullPage) {
		n = t.store([]byte{n[0] + 1}, nil, t.Pages.Allocate(), n, g, g.capacity())
	}
	for len(n) > first && !n.isLeaf() {
		if _, _, next := n.entry(first); next < len(n) {
			break
		}
		only := t.below(n, first)
		t.Pages.Write(only.page, nil)
		n = only.node
	}
	if t.Root = n; len(n) == first {
		t.Root = nil
	}
}

// Range yields the entries with ranks in [from, to), which may reach beyond the tree. The tree must not change meanwhile.
func (t *Tree) Range(from, to int, reverse bool) iter.Seq2[[]byte, []byte] {
	return func(yield func(key, value []byte) bool) {
		if reverse {
			t.walk(t.root().node, t.Len, t.Len-to, t.Len-from, true, yield)
		} else {
			t.walk(t.root().node, t.Len, from, to, false, yield)
		}
	}
}

// walk is Range below a node that stands for count entries. It counts ranks from the end at which it begins.
func (t *Tree) walk(n node, count, from, to int, reverse bool, yield func(key, value []byte) bool) (more bool) {
	if n.count() != count { // entries would be left out in silence
		panic(ErrDamaged)
	}
	offsets := n.offsets()
	if reverse {
		slices.Reverse(offsets)
	}
	for _, at := range offsets {
		key, value, _ := n.entry(at)
		weight := n.weight(value)
		switch {
		case to <= max(from, 0):
			return false
		case from >= weight:
		case n.isLeaf() && !yield(key, value), !n.isLeaf() && !t.walk(t.below(n, at).node, weight, from, to, reverse, yield):
			return false
		}
		from, to = from-weight, to-weight
	}
	return true
}
