package report

import (
	"bytes"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/record"
)

// narrow moves the bounds as far as a condition on the key allows. Keys above or below a number form no range of bytes.
func (q *Query) narrow(c condition) {
	if !c.ofKey || c.kind == Number {
		return
	}
	key := []byte(c.text)
	after := append(slices.Clone(key), 0)
	switch c.comparison {
	case opEQ:
		q.atLeast(key)
		q.below(after)
	case opGE:
		q.atLeast(key)
	case opGT:
		q.atLeast(after)
	case opLT:
		q.below(key)
	case opLE:
		q.below(after)
	case opPrefix:
		q.within(key)
	}
}

func (q *Query) atLeast(key []byte) {
	if bytes.Compare(key, q.lower) > 0 {
		q.lower = key
	}
}

func (q *Query) below(key []byte) {
	if q.upper == nil || bytes.Compare(key, q.upper) < 0 {
		q.upper = key
	}
}

func (q *Query) within(prefix []byte) {
	q.atLeast(prefix)
	if end := record.PrefixEnd(prefix); end != nil {
		q.below(end)
	}
}
