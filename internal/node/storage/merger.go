package storage

import (
	"bytes"
	"cmp"
	"container/heap"
	"slices"
	"sync"

	"github.com/cockroachdb/pebble/v2"

	"github.com/kvasirdb/kvasir/internal/sys/background"
)

// visit visits what is left, in key order, until f returns false.
func (m *vnodeMerger) visit(task *background.Task, f func(vnode uint32, key, rec []byte) bool) error {
	for ; m.Len() > 0; m.visited++ {
		c := m.cursors[0]
		if value := c.value; value != nil {
			if task.Step(len(value)); !f(c.vnode, c.key, value) {
				return nil
			}
			if c.from == nil {
				heap.Pop(m)
			} else {
				c.key, c.value = c.from[placeKeyLen:], nil
				heap.Fix(m, 0)
			}
			continue
		}
		if c.iter == nil {
			if found, err := c.open(m.base, c.from); !found { // it finds the same key: all iterators are of one moment
				return cmp.Or(err, ErrCorrupt)
			}
		}
		value, err := valueAt(c.iter)
		if err != nil {
			return err
		}
		if task.Step(len(value)); !f(c.vnode, c.key, value) {
			return nil
		}
		if c.at(c.iter.Next()) {
			if m.Len() > 1 && (m.keepsTooMuch(c) || c.atLargeValue()) {
				m.keptBytes -= c.keptBytes
				c.park()
			}
			heap.Fix(m, 0)
			continue
		}
		heap.Pop(m)
		m.keptBytes -= c.keptBytes
		if err := cmp.Or(c.iter.Error(), c.iter.Close()); err != nil {
			return err
		}
	}
	return nil
}

// cursor is a place in one vnode.
//
// An iterator keeps a block of each level in memory, and a block is at least as large as a value. With values of 1 MiB, the iterators
// of 256 vnodes would take more memory than a node needs for everything else. So a cursor with large blocks is parked: it has no
// iterator until its key is the next one.
//
// A short scan needs one record of most vnodes, or none, and opening an iterator costs several times as much as a seek. So all cursors
// begin parked, and those that are likely to be visited have a copy of their first record.
type cursor struct {
	vnode uint32
	iter  *pebble.Iterator
	// value is that copy, or nil.
	key, value []byte
	// from is where a parked cursor continues, and upper is where its range ends.
	from, upper []byte
	// loadedBytes is the size of all blocks that iter has loaded. keptBytes is the most that one step has loaded, if that was much.
	loadedBytes, keptBytes uint64
}

// A cursor is parked at a value above parkedValueBytes, and begins without a copy of one above copiedValueBytes.
const (
	parkedValueBytes = 2 * iteratorBytes
	copiedValueBytes = 2 << 10
)

// maxKeptBytes bounds the large blocks that the iterators of one scan keep. Pebble reports only their compressed sizes.
const maxKeptBytes = 8 << 20

// keepsTooMuch notes the blocks that a cursor has loaded in its last step, and reports whether it has to be parked for them. A cursor at a
// small value may have large blocks, too: those with a neighbouring value, or with an overwritten one in a lower level.
func (m *vnodeMerger) keepsTooMuch(c *cursor) bool {
	loaded := c.iter.Stats().InternalStats.BlockBytes
	step := loaded - c.loadedBytes
	c.loadedBytes = loaded
	if step > 2*parkedValueBytes && step > c.keptBytes {
		m.keptBytes += step - c.keptBytes
		c.keptBytes = step
	}
	return c.keptBytes > 0 && m.keptBytes > maxKeptBytes
}

// open gives the cursor an iterator at the first key from lower on, and reports whether there is such a key.
func (c *cursor) open(base *pebble.Iterator, lower []byte) (bool, error) {
	it, err := base.Clone(pebble.CloneOptions{IterOptions: &pebble.IterOptions{LowerBound: lower, UpperBound: c.upper}})
	if err != nil {
		return false, err
	}
	if !it.First() {
		return false, cmp.Or(it.Error(), it.Close())
	}
	c.iter = it
	return c.at(true), nil
}

func (c *cursor) at(valid bool) bool {
	if valid {
		c.key = c.iter.Key()[placeKeyLen:]
	}
	return valid
}

func (c *cursor) atLargeValue() bool {
	value := c.iter.LazyValue()
	return value.Len() > parkedValueBytes
}

func (c *cursor) park() {
	c.from = bytes.Clone(c.iter.Key())
	c.iter.Close() // an iterator that is at a key has no error
	c.iter, c.key = nil, c.from[placeKeyLen:]
	c.loadedBytes, c.keptBytes = 0, 0
}

// vnodeMerger visits the records of several vnodes in key order. It is a heap of cursors, the smallest
// key first.
type vnodeMerger struct {
	// visited is about how many records visit has passed on.
	visited uint64
	base    *pebble.Iterator
	cursors []*cursor
	// keptBytes is the sum of those of the cursors.
	keptBytes uint64
	// scout finds the first records of all vnodes. It has limits instead of bounds for each, which would make it search every level again.
	scout *pebble.Iterator
	// least has the least first keys so far, in order, and as many as records are expected to be visited.
	least    [][]byte
	expected int
	// Cursors and their bytes are cut from larger allocations.
	spare []cursor
	arena []byte
}

var mergers = sync.Pool{New: func() any { return &vnodeMerger{} }}

// newMerger returns a merger for some vnodes of a namespace. close must be called.
func newMerger(base *pebble.Iterator, namespace uint32, vnodes []uint32, expected int) (*vnodeMerger, error) {
	lower, _ := recordRange(Place{namespace, slices.Min(vnodes)}, nil, nil)
	_, upper := recordRange(Place{namespace, slices.Max(vnodes)}, nil, nil)
	scout, err := base.Clone(pebble.CloneOptions{IterOptions: &pebble.IterOptions{LowerBound: lower, UpperBound: upper}})
	if err != nil {
		return nil, err
	}
	m := mergers.Get().(*vnodeMerger)
	m.base, m.scout, m.spare = base, scout, slices.Grow(m.spare, len(vnodes))[:len(vnodes)]
	m.expected = expected
	return m, nil
}

// add adds a cursor for a vnode, unless that has no key in the range. The caller has to order the heap.
func (m *vnodeMerger) add(namespace, vnode uint32, start, end []byte) error {
	var scratch [128]byte
	lower, last := m.copyOf(appendRecordKey(scratch[:0], namespace, vnode, start)), vnode
	if len(end) == 0 {
		last++
	}
	upper := m.copyOf(appendRecordKey(scratch[:0], namespace, last, end))
	if len(end) > 0 && bytes.Compare(lower, upper) >= 0 {
		return nil
	}
	it, c := m.scout, &m.spare[len(m.cursors)]
	within := func(s pebble.IterValidityState) bool {
		return s == pebble.IterValid && bytes.Compare(it.Key(), upper) < 0
	}
	if !within(it.SeekGEWithLimit(lower, upper)) {
		return it.Error()
	}
	c.vnode, c.upper, c.from = vnode, upper, m.copyOf(it.Key())
	c.key, m.cursors = c.from[placeKeyLen:], append(m.cursors, c)
	mayBeStub := bytes.HasPrefix(c.key, headPrefix)
	if value := it.LazyValue(); value.Fetcher == nil && value.Len() <= copiedValueBytes && !mayBeStub && m.mayVisit(c.key) {
		if c.value, c.from = m.copyOf(value.ValueOrHandle), nil; within(it.NextWithLimit(upper)) {
			c.from = m.copyOf(it.Key())
		}
	}
	return it.Error()
}

// mayVisit notes the first key of a vnode, and reports whether fewer keys than expected are known to precede it.
func (m *vnodeMerger) mayVisit(key []byte) bool {
	if m.expected >= len(m.spare) {
		return true
	}
	at, _ := slices.BinarySearchFunc(m.least, key, bytes.Compare)
	if at >= m.expected {
		return false
	}
	m.least = slices.Insert(m.least[:min(len(m.least), m.expected-1)], at, key)
	return true
}

func (m *vnodeMerger) copyOf(b []byte) []byte {
	if cap(m.arena)-len(m.arena) <= len(b) {
		m.arena = make([]byte, 0, len(b)+128<<10)
	}
	m.arena = append(m.arena, b...)
	return slices.Clip(m.arena[len(m.arena)-len(b):])
}

func (m *vnodeMerger) close() {
	m.scout.Close()
	for _, c := range m.cursors {
		if c.iter != nil {
			c.iter.Close() // errors were seen when the iterator was used
		}
	}
	clear(m.spare)
	clear(m.least)
	*m = vnodeMerger{cursors: m.cursors[:0], spare: m.spare[:0], least: m.least[:0], arena: m.arena[:0]}
	mergers.Put(m)
}

func (m *vnodeMerger) Len() int { return len(m.cursors) }
func (m *vnodeMerger) Less(i, j int) bool {
	return bytes.Compare(m.cursors[i].key, m.cursors[j].key) < 0
}
func (m *vnodeMerger) Swap(i, j int) { m.cursors[i], m.cursors[j] = m.cursors[j], m.cursors[i] }
func (m *vnodeMerger) Push(x any)    { m.cursors = append(m.cursors, x.(*cursor)) }
func (m *vnodeMerger) Pop() any {
	last := m.cursors[len(m.cursors)-1]
	m.cursors = m.cursors[:len(m.cursors)-1]
	return last
}
