package report

import (
	"bytes"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/record"
)

// keyRange has the keys from lower to before upper. upper is nil if there is no end.
type keyRange struct{ lower, upper []byte }

func withPrefix(prefix []byte) keyRange { return keyRange{prefix, record.PrefixEnd(prefix)} }

func (r keyRange) contains(key []byte) bool {
	return bytes.Compare(key, r.lower) >= 0 && r.endsAfter(key)
}

func (r keyRange) endsAfter(key []byte) bool {
	return r.upper == nil || bytes.Compare(key, r.upper) < 0
}

func (r keyRange) intersect(o keyRange) keyRange {
	if bytes.Compare(o.lower, r.lower) > 0 {
		r.lower = o.lower
	}
	if o.upper != nil && r.endsAfter(o.upper) {
		r.upper = o.upper
	}
	return r
}

// span returns the least range that has two others.
func (r keyRange) span(o keyRange) keyRange {
	if bytes.Compare(o.lower, r.lower) < 0 {
		r.lower = o.lower
	}
	if r.upper != nil && o.endsAfter(r.upper) {
		r.upper = o.upper
	}
	return r
}

// keys returns a range that has all keys for which a filter can hold.
func (f *filter) keys() (r keyRange) {
	switch f.comparison {
	case opAll:
		for i := range f.operands {
			r = r.intersect(f.operands[i].keys())
		}
	case opAny:
		r = f.operands[0].keys()
		for i := range f.operands[1:] {
			r = r.span(f.operands[i+1].keys())
		}
	default:
		r = f.condition.keys()
	}
	return r
}

func (c *condition) keys() keyRange {
	if !c.ofKey || c.kind == Number { // keys above or below a number form no range of bytes
		return keyRange{}
	}
	key := []byte(c.text)
	after := append(slices.Clone(key), 0)
	switch c.comparison {
	case opEQ:
		return keyRange{key, after}
	case opGE:
		return keyRange{lower: key}
	case opGT:
		return keyRange{lower: after}
	case opLT:
		return keyRange{upper: key}
	case opLE:
		return keyRange{upper: after}
	case opPrefix:
		return withPrefix(key)
	}
	return keyRange{}
}
