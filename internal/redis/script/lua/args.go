package lua

import (
	"fmt"

	"github.com/kvasirdb/kvasir/internal/redis/stepwise"
)

// Args are the arguments of a native function, from position 1 on. The methods raise Lua's errors for wrong ones.
type Args struct {
	*Thread
	Values []Value
}

// Results is short for a list of values.
func Results(values ...Value) []Value { return values }

// At returns an argument, or nil if it is missing.
func (a Args) At(i int) Value {
	if i > len(a.Values) {
		return nil
	}
	return a.Values[i-1]
}

// Check raises an error about an argument unless it is ok.
func (a Args) Check(ok bool, i int, why string) {
	if ok {
		return
	}
	kind, name := describe(a.frame.callee)
	if kind == "method" {
		if i--; i == 0 {
			a.Errorf("calling '%s' on bad self (%s)", name, why)
		}
	}
	a.Errorf("bad argument #%d to '%s' (%s)", i, name, why)
}

func (a Args) expected(i int, want string) {
	got := "no value"
	if i <= len(a.Values) {
		got = TypeName(a.At(i))
	}
	a.Check(false, i, fmt.Sprintf("%s expected, got %s", want, got))
}

// Any returns an argument that may be nil but not missing.
func (a Args) Any(i int) Value {
	a.Check(i <= len(a.Values), i, "value expected")
	return a.At(i)
}

// Number returns a number, which may be given as a string.
func (a Args) Number(i int) float64 {
	n, ok := a.ToNumber(a.At(i))
	if !ok {
		a.expected(i, "number")
	}
	return n
}

// Int returns a number as C converts it to an int of 32 bits.
func (a Args) Int(i int) int { return int(int32(Truncate(a.Number(i)))) }

// OptionalInt is Int for an argument that may be missing.
func (a Args) OptionalInt(i, otherwise int) int {
	if a.At(i) == nil {
		return otherwise
	}
	return a.Int(i)
}

// Text returns a string, which may be given as a number.
func (a Args) Text(i int) string {
	s, ok := ToText(a.At(i))
	if !ok {
		a.expected(i, "string")
	}
	return s
}

func (a Args) table(i int) *Table {
	t, ok := a.At(i).(*Table)
	if !ok {
		a.expected(i, "table")
	}
	return t
}

func (a Args) function(i int) *Function {
	f, ok := a.At(i).(*Function)
	if !ok {
		a.expected(i, "function")
	}
	return f
}

// Buffer builds a string, and charges a thread for it.
type Buffer struct {
	Thread *Thread
	Bytes  []byte
}

// Write appends strings.
func (b *Buffer) Write(parts ...string) {
	for _, s := range parts {
		b.Thread.Charge(len(s))
		b.Bytes = stepwise.Append(b.Bytes, s)
	}
}

// Byte appends a byte.
func (b *Buffer) Byte(c byte) {
	b.Thread.Charge(1)
	b.Bytes = append(b.Bytes, c)
}

func (b *Buffer) String() string { return string(b.Bytes) }
