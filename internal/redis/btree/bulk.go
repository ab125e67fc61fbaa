package btree

import (
	"bytes"
	"iter"
	"slices"
)

// This file changes many entries at once, in less time than one by one.

// Cut is DeleteRange in O(log n): it does not read the subtrees that lie within the range. It passes them to drop, as the children of a node,
// and their pages then belong to the caller. removed gets the keys of the other entries.
func (t *Tree) Cut(from, to int, drop func(node []byte), removed func(key []byte)) {
	for from < to {
		path, n := t.seekRank(make([]step, 0, usualDepth), from, to-from, true)
		last := path[len(path)-1]
		if cut := node(slices.Concat(last.node[:first], last.node[last.from:last.to])); cut.isLeaf() {
			for key := range Keys(cut) {
				removed(key)
			}
		} else {
			drop(cut)
		}
		t.replace(path, nil, -n)
		to -= n
	}
}

// Children returns the pages below a node, and whether these are leaves. A leaf has none.
func Children(page []byte) (numbers []uint64, leaves bool) {
	n := node(page)
	if len(n) == 0 || n.isLeaf() {
		return nil, false
	}
	for _, at := range n.offsets() {
		_, value, _ := n.entry(at)
		number, _ := child(value)
		numbers = append(numbers, number)
	}
	return numbers, n[0] == 1
}

// Keys yields those of a leaf, which may be nil.
func Keys(leaf []byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		for _, at := range node(leaf).offsets() {
			if key, _, _ := node(leaf).entry(at); !yield(key) {
				return
			}
		}
	}
}

// Load fills an empty tree with entries that are in order, in O(n). It keeps one node of each level in memory.
func (t *Tree) Load(entries iter.Seq2[[]byte, []byte]) {
	l := loader{tree: t}
	var last []byte
	for key, value := range entries {
		l.add(0, separatorOf(last, key), appendEntry(nil, key, value), 1)
		last, t.Len = append(last[:0], key...), t.Len+1
	}
	for level := 0; level < len(l.open)-1; level++ {
		l.close(level)
	}
	if len(l.open) > 0 {
		t.Root = l.open[len(l.open)-1].node
	}
}

// loader has the last node of each level, from the leaves up.
type loader struct {
	tree *Tree
	open []openNode
}

type openNode struct {
	node           node
	separator      []byte
	entries, count int
}

// add appends an encoded entry that stands for so many of leaves.
func (l *loader) add(level int, separator, entry []byte, count int) {
	if level == len(l.open) {
		l.open = append(l.open, openNode{})
	}
	if n := l.open[level]; n.entries > 0 && fullPage.isExceeded(level == 0, len(n.node)+len(entry), n.entries+1) {
		l.close(level)
	}
	n := &l.open[level]
	if n.entries == 0 {
		n.node, n.separator = append(make(node, 0, fullPage.leafBytes), byte(level)), bytes.Clone(separator)
	}
	n.node, n.entries, n.count = append(n.node, entry...), n.entries+1, n.count+count
}

func (l *loader) close(level int) {
	n, page := l.open[level], l.tree.Pages.Allocate()
	l.open[level] = openNode{}
	l.tree.Pages.Write(page, n.node)
	l.add(level+1, n.separator, appendChild(nil, n.separator, page, n.count), n.count)
}
