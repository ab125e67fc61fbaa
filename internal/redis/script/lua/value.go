package lua

import (
	"fmt"
	"math"
	"strconv"
	"strings"
)

// Value is nil, a bool, a float64, a string, a *Table, a *Function or Null.
type Value = any

// Null is the only userdata, a null pointer. Unlike nil it can be an element of a table.
type Null struct{}

// TypeName returns what the function type does.
func TypeName(v Value) string {
	switch v.(type) {
	case nil:
		return "nil"
	case bool:
		return "boolean"
	case float64:
		return "number"
	case string:
		return "string"
	case *Table:
		return "table"
	case *Function:
		return "function"
	}
	return "userdata"
}

// Truth reports whether a value counts as true.
func Truth(v Value) bool {
	b, ok := v.(bool)
	return b || !ok && v != nil
}

// ToText converts a string or a number.
func ToText(v Value) (string, bool) {
	if n, ok := v.(float64); ok {
		return FormatNumber(n, 14), true
	}
	s, ok := v.(string)
	return s, ok
}

// ToString is tostring without metamethods.
func ToString(v Value) string {
	switch v := v.(type) {
	case nil:
		return "nil"
	case bool:
		return strconv.FormatBool(v)
	case Null:
		return "userdata: (nil)"
	case *Table, *Function:
		return fmt.Sprintf("%s: %p", TypeName(v), v)
	}
	s, _ := ToText(v)
	return s
}

// CString returns what C sees of a string: the bytes before the first zero.
func CString(s string) string {
	s, _, _ = strings.Cut(s, "\x00")
	return s
}

// FormatNumber writes a number as %g of C does, with so many digits.
func FormatNumber(n float64, digits int) string {
	var text string
	switch {
	case math.IsNaN(n):
		text = "nan"
	case math.IsInf(n, 0):
		text = "inf"
	default:
		return strconv.FormatFloat(n, 'g', digits, 64)
	}
	if math.Signbit(n) {
		return "-" + text
	}
	return text
}

// Truncate converts a number to an integer. C leaves the result open if it does not fit; this is that of x86-64.
func Truncate(n float64) int64 {
	if !(math.Abs(n) < 1<<63) {
		return math.MinInt64
	}
	return int64(n)
}

// ToNumber converts a number or a string that is one.
func (t *Thread) ToNumber(v Value) (float64, bool) {
	if s, ok := v.(string); ok {
		t.Scan(len(s))
		return parseNumber(CString(s))
	}
	n, ok := v.(float64)
	return n, ok
}

const spaces = " \t\n\v\f\r"

func parseNumber(s string) (float64, bool) {
	s = strings.Trim(s, spaces)
	n, length := NumberPrefix(s)
	return n, length > 0 && length == len(s)
}

// NumberPrefix reads the number at the start of a string as strtod of C does, and returns its length, which is 0 if there is none.
func NumberPrefix(s string) (n float64, length int) {
	sign, start := 1.0, 0
	if at(s, 0) == '-' {
		sign, start = -1, 1
	} else if at(s, 0) == '+' {
		start = 1
	}
	n, length = unsignedPrefix(s[start:])
	if length == 0 {
		return 0, 0
	}
	return math.Copysign(n, sign), start + length
}

func unsignedPrefix(s string) (n float64, length int) {
	begins := func(word string) bool { return len(s) >= len(word) && strings.EqualFold(s[:len(word)], word) }
	switch {
	case begins("infinity"):
		return math.Inf(1), len("infinity")
	case begins("inf"):
		return math.Inf(1), len("inf")
	case begins("nan"):
		if end := skip(s, 4, isNameByte); at(s, 3) == '(' && at(s, end) == ')' {
			return math.NaN(), end + 1
		}
		return math.NaN(), len("nan")
	case begins("0x"):
		if end, hasExponent := numeralEnd(s, 2, isHexDigit, 'p'); end > 0 {
			text := s[:end]
			if !hasExponent {
				text += "p0"
			}
			n, _ = strconv.ParseFloat(text, 64) // too large a number is infinite
			return n, end
		}
	}
	if length, _ = numeralEnd(s, 0, isDigit, 'e'); length > 0 {
		n, _ = strconv.ParseFloat(s[:length], 64)
	}
	return n, length
}

// numeralEnd returns the end of digits with an optional point and exponent, or 0 if there are no digits.
func numeralEnd(s string, start int, digit func(byte) bool, exponent byte) (end int, hasExponent bool) {
	end = skip(s, start, digit)
	digits := end - start
	if at(s, end) == '.' {
		end = skip(s, end+1, digit)
		digits = end - start - 1
	}
	if digits == 0 {
		return 0, false
	}
	power := end + 1
	if at(s, power) == '+' || at(s, power) == '-' {
		power++
	}
	if at(s, end)|0x20 == exponent && isDigit(at(s, power)) {
		return skip(s, power, isDigit), true
	}
	return end, false
}

// at returns a byte of a string, or 0 behind its end.
func at(s string, i int) byte {
	if i < len(s) {
		return s[i]
	}
	return 0
}

// skip returns the first position from i on whose byte is not of a class.
func skip(s string, i int, class func(byte) bool) int {
	for i < len(s) && class(s[i]) {
		i++
	}
	return i
}

func isDigit(c byte) bool    { return c-'0' < 10 }
func isLetter(c byte) bool   { return c|0x20-'a' < 26 }
func isHexDigit(c byte) bool { return isDigit(c) || c|0x20-'a' < 6 }
func isNameByte(c byte) bool { return isLetter(c) || isDigit(c) || c == '_' }
func isSpace(c byte) bool    { return c == ' ' || c-'\t' < 5 }
