package engine

import "slices"

// This file has LCS, which finds the longest common subsequence of two strings by the algorithm of Wagner and Fischer.

// maxLCSCells bounds the product of the lengths. Redis has the same bound by default. The shorter string then has fewer than 2^16 bytes.
const maxLCSCells = 128 << 20

// commonRun is a part that both strings have: it begins at a in the first and at b in the second.
type commonRun struct{ a, b, length int }

// commonRuns returns the longest common subsequence, from its end to its beginning. Of several such sequences it returns the one that Redis
// does. It keeps one row of the table of lengths, and only one bit of each cell: whether the way back leads up or to the left.
func (c *call) commonRuns(a, b []byte) (runs []commonRun) {
	if len(a) == 0 || len(b) == 0 {
		return nil
	}
	require((len(a)+1)*(len(b)+1) <= maxLCSCells,
		"ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len: the product of the two lengths must be below 134 million")
	c.budget.Hold(len(a)*len(b)/8 + 2*len(b))
	lengths, leadsUp := make([]uint16, len(b)), make([]byte, len(a)*len(b)/8+1)
	for i, cell := 0, 0; i < len(a); i++ {
		var left, diagonal uint16
		for j, above := range lengths {
			if a[i] == b[j] {
				left = diagonal + 1
			} else if above > left {
				left = above
				leadsUp[cell/8] |= 1 << (cell % 8)
			}
			lengths[j], diagonal = left, above
			cell++
			if cell%bytesPerStep == 0 {
				c.budget.Step(1)
			}
		}
	}
	for i, j := len(a)-1, len(b)-1; i >= 0 && j >= 0; {
		switch cell := i*len(b) + j; {
		case a[i] == b[j]:
			length := 0
			for i >= 0 && j >= 0 && a[i] == b[j] {
				i, j, length = i-1, j-1, length+1
			}
			runs = append(runs, commonRun{i + 1, j + 1, length})
		case leadsUp[cell/8]&(1<<(cell%8)) != 0:
			i--
		default:
			j--
		}
	}
	return runs
}

func lcs(c *call) any {
	a, b := c.get(c.args[1]).Value, c.get(c.args[2]).Value
	require(!c.isCollection(a) && !c.isCollection(b), "ERR The specified keys must contain string values")
	var onlyLength, indexes, withLengths bool
	minLength := 0
	for w := words(c.args[3:]); len(w) > 0; {
		if !w.flag("len", &onlyLength) && !w.flag("idx", &indexes) && !w.flag("withmatchlen", &withLengths) {
			require(w.has("minmatchlen", 1), ErrSyntax)
			minLength = integer(w.next())
		}
	}
	require(!onlyLength || !indexes, "ERR If you want both the length and indexes, please just use IDX.")
	runs := c.commonRuns(a, b)
	var common []byte
	for _, run := range slices.Backward(runs) {
		common = append(common, a[run.a:][:run.length]...)
	}
	if onlyLength {
		return len(common)
	}
	if !indexes {
		return common
	}
	runs = slices.DeleteFunc(runs, func(run commonRun) bool { return run.length < minLength })
	matches := each(runs, func(run commonRun) any {
		match := []any{[]any{run.a, run.a + run.length - 1}, []any{run.b, run.b + run.length - 1}}
		if withLengths {
			return append(match, run.length)
		}
		return match
	})
	return Map{"matches", matches, "len", len(common)}
}
