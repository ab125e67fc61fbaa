// Package stepwise copies the bytes of large commands and replies in steps. Go cannot interrupt a copy, and a garbage collection that waits
// for one stops the whole process. With hundreds of megabytes, other nodes would take this one for dead, and run its command again.
package stepwise

import (
	"runtime"
	"slices"
)

// StepBytes is the most that is copied at once.
const StepBytes = 1 << 20

// Grow is slices.Grow. A large slice grows by at least a half, since each growth copies it.
func Grow(b []byte, n int) []byte {
	if n <= cap(b)-len(b) || len(b)+n <= StepBytes {
		return slices.Grow(b, n)
	}
	return Append(make([]byte, 0, len(b)+max(n, len(b)/2)), b)
}

// Append is append.
func Append[Text ~[]byte | string](b []byte, more Text) []byte {
	for b = Grow(b, len(more)); len(more) > StepBytes; more = more[StepBytes:] {
		b = append(b, more[:StepBytes]...)
		runtime.Gosched()
	}
	return append(b, more...)
}
