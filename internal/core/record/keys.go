package record

import "slices"

// PrefixEnd returns the least key above all that begin with a prefix, or nil if there is none.
func PrefixEnd(prefix []byte) []byte {
	end := slices.Clone(prefix)
	for i := len(end) - 1; i >= 0; i-- {
		if end[i]++; end[i] != 0 {
			return end[:i+1]
		}
	}
	return nil
}

// Bounds returns the range of the keys in [start, end) that begin with a prefix. An empty end means no end.
func Bounds(prefix, start, end []byte) (lower, upper []byte) {
	lower, upper = prefix, PrefixEnd(prefix)
	if string(start) > string(lower) {
		lower = start
	}
	if len(end) > 0 && (len(upper) == 0 || string(end) < string(upper)) {
		upper = end
	}
	return lower, upper
}
