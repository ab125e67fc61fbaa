package caspaxos

import (
	"bytes"
	"math"
	"strconv"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
)

// When is the condition of a change.
type When uint8

// The conditions.
const (
	Always When = iota
	IfAbsent
	IfPresent
	IfVersion
	// IfUnchanged is IfVersion, and the value must expire at the same time.
	IfUnchanged
	IfEquals
	// IfWithin: the value is a number within Change.Bounds. A key without a value counts as 0.
	IfWithin
)

// Bounds are the least and the greatest number that meet a condition.
type Bounds struct{ Least, Most int64 }

// Unbounded admits every number.
var Unbounded = Bounds{math.MinInt64, math.MaxInt64}

// Contains reports whether a number is within the bounds.
func (b Bounds) Contains(n int64) bool { return b.Least <= n && n <= b.Most }

// IsUnmetCondition reports whether the verdict is that of a condition on one key.
func (v Verdict) IsUnmetCondition() bool {
	return v == ConditionFailed || v == ValueDiffers || v == OutOfBounds
}

// evaluate returns the refusal of a change whose condition is not met, or 0.
func (s *State) evaluate(c *Change) Verdict {
	isMet, refusal := true, ConditionFailed
	switch c.When {
	case IfAbsent:
		isMet = !s.live
	case IfPresent:
		isMet = s.live
	case IfVersion:
		isMet = s.live && s.rec.Written() == c.Version
	case IfUnchanged:
		isMet = s.live && s.rec.Written() == c.Version && s.rec.ExpiresAt == c.ExpiresAt
	case IfEquals:
		refusal = ValueDiffers
		isMet = s.live && bytes.Equal(s.rec.Payload, c.Equals)
		if mutant.On("any-value-equals") {
			isMet = s.live
		}
	case IfWithin:
		return s.evaluateBounds(c)
	}
	if isMet {
		return 0
	}
	return refusal
}

func (s *State) evaluateBounds(c *Change) Verdict {
	text := []byte("0")
	if s.live {
		text = s.rec.Payload
	}
	if opaque := s.found.Opaque; opaque != nil && opaque(text) {
		return WrongType
	}
	n, refused := Sum(text, 0)
	if refused != 0 {
		return refused
	}
	if c.Step == Lock && mutant.On("lock-ignores-bounds") {
		return 0
	}
	if !c.Bounds.Contains(n) {
		return OutOfBounds
	}
	return 0
}

// Sum adds to a number in decimal digits. The verdict is NotANumber, Overflow or 0.
func Sum(text []byte, by int64) (int64, Verdict) {
	n, err := strconv.ParseInt(string(text), 10, 64)
	switch {
	case err != nil || string(strconv.AppendInt(nil, n, 10)) != string(text): // " 7", "+7" and "07" are text
		return 0, NotANumber
	case by > 0 && n > math.MaxInt64-by, by < 0 && n < math.MinInt64-by:
		return 0, Overflow
	}
	return n + by, 0
}
