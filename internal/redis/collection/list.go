package collection

import (
	"iter"

	"github.com/kvasirdb/kvasir/internal/redis/btree"
)

// List is three sequences in a row. As in a finger tree, the outer two are short, so most pushes and pops touch no page.
type List struct{ *Collection }

const (
	front = iota
	middle
	back
)

// An end moves into the middle once it exceeds these, and takes up to half as much from there once it is empty.
const (
	endElements = 64
	endBytes    = 1 << 10
	// A longer element is pushed to the middle at once. It would save few writes of pages, and the feed would get it twice.
	endElementBytes = endBytes / 4
)

// Side is an end of a list.
type Side int

// The sides.
const (
	Left  Side = front
	Right Side = back
)

// span returns the ranks of the n outermost elements among some.
func (s Side) span(n, among int) (from, to int) {
	if s == Left {
		return 0, n
	}
	return among - n, among
}

func (s Side) push(t *btree.Tree, value []byte) {
	at, _ := s.span(0, t.Len)
	t.InsertAt(at, nil, value)
}

// Push adds an element at an end.
func (l List) Push(side Side, value []byte) {
	end, inner := &l.trees[side], &l.trees[middle]
	if end.Len < endElements && len(value) <= endElementBytes && len(end.Root)+len(value) <= endBytes {
		side.push(end, value)
		return
	}
	l.drain(side)
	side.push(inner, value)
}

// drain moves an end into the middle.
func (l List) drain(side Side) {
	end := &l.trees[side]
	for _, value := range end.Range(0, end.Len, side == Left) {
		side.push(&l.trees[middle], value)
	}
	end.DeleteRange(0, end.Len)
}

// Pop removes the element at an end.
// REQUIRES: there is one.
func (l List) Pop(side Side) []byte {
	if end, inner := &l.trees[side], &l.trees[middle]; end.Len == 0 && inner.Paged() {
		from, to := side.span(endElements/2, inner.Len)
		for _, value := range inner.Range(from, to, side == Right) {
			if len(end.Root)+len(value) > endBytes/2 {
				break
			}
			(Left + Right - side).push(end, value)
		}
		inner.DeleteRange(side.span(end.Len, inner.Len))
	}
	at, _ := side.span(1, l.Len())
	value := l.At(at)
	l.space.Hold(len(value))
	l.Delete(at)
	return value
}

func (l List) locate(index int) (_ *btree.Tree, rank int) {
	tree := front
	for ; tree < back && index >= l.trees[tree].Len; tree++ {
		index -= l.trees[tree].Len
	}
	return &l.trees[tree], index
}

// At returns the element at an index.
func (l List) At(index int) []byte {
	t, rank := l.locate(index)
	_, value := t.At(rank)
	return value
}

// Insert adds an element at an index up to Len.
func (l List) Insert(index int, value []byte) {
	t, rank := l.locate(index)
	t.InsertAt(rank, nil, value)
	for _, side := range [...]Side{Left, Right} {
		if l.trees[side].Paged() {
			l.drain(side)
		}
	}
}

// Delete removes the element at an index.
func (l List) Delete(index int) {
	t, rank := l.locate(index)
	t.DeleteRange(rank, rank+1)
}

// Trim keeps only the elements in [from, to).
func (l List) Trim(from, to int) {
	for i := range l.trees {
		t := &l.trees[i]
		had := t.Len
		l.deleteRange(i, max(to, 0), had)
		l.deleteRange(i, 0, min(from, t.Len))
		from, to = from-had, to-had
	}
}

// Range yields the elements in [from, to).
func (l List) Range(from, to int, reverse bool) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		begins := [...]int{0, l.trees[front].Len, l.trees[front].Len + l.trees[middle].Len}
		for tree := range begins {
			if reverse {
				tree = back - tree
			}
			for _, value := range l.trees[tree].Range(from-begins[tree], to-begins[tree], reverse) {
				if l.space.Step(1); !yield(value) {
					return
				}
			}
		}
	}
}
