package engine

import (
	"cmp"
	"errors"
	"math"
	"math/big"
	"strconv"
	"strings"

	"github.com/kvasirdb/kvasir/internal/redis/script"
)

// Integer reads a whole number of 64 bits as Redis does: "+7", "07" and " 7" are none.
func Integer(text []byte) (int64, bool) {
	n, err := strconv.ParseInt(string(text), 10, 64)
	return n, err == nil && string(strconv.AppendInt(nil, n, 10)) == string(text)
}

// integerIn reads a whole number in [least, most], or ends the command with an error.
func integerIn(text []byte, least, most int, refusal string) int {
	n, ok := Integer(text)
	require(ok && int64(least) <= n && n <= int64(most), refusal)
	return int(n)
}

func atLeast(least int, text []byte, refusal string) int {
	return integerIn(text, least, math.MaxInt, refusal)
}

func integer(text []byte) int { return atLeast(math.MinInt, text, ErrNotAnInteger) }

func natural(text []byte) int { return atLeast(0, text, "ERR value is out of range, must be positive") }

// negatable reads a whole number whose sign can be turned.
func negatable(text []byte) int {
	n := integer(text)
	require(n != math.MinInt, "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807")
	return n
}

// span returns the ranks [from, to) for a first and a last index, which count from the end if they are negative.
func span(first, last, length int) (from, to int) {
	if first < 0 {
		first = max(first+length, 0)
	}
	if last < 0 {
		last += length
	}
	if first > last || first >= length {
		return 0, 0
	}
	return first, min(last, length-1) + 1
}

// parseDouble is C's strtod for a whole text, without NaN. exact is false if the number is beyond the range of a double.
func parseDouble(text []byte) (_ float64, exact, ok bool) {
	s := strings.ToLower(string(text))
	if strings.Contains(s, "0x") && !strings.Contains(s, "p") {
		s += "p0"
	}
	f, err := strconv.ParseFloat(s, 64)
	digits, _, _ := strings.Cut(s, "e")
	return f, err == nil && (f != 0 || !strings.ContainsAny(digits, "123456789")), !errors.Is(err, strconv.ErrSyntax) && !math.IsNaN(f) && !strings.Contains(s, "_")
}

func double(text []byte, refusal string) float64 {
	f, exact, ok := parseDouble(text)
	require(ok && exact, refusal)
	return f
}

func formatDouble(f float64) string { return script.FormatDouble(f) }

// timeout reads the seconds for which a command may block, and returns milliseconds.
func (c *call) timeout(text []byte) int64 {
	millis := math.Ceil(1000 * double(text, "ERR timeout is not a float or out of range"))
	require(millis >= 0, "ERR timeout is negative")
	require(millis < float64(math.MaxInt64-c.now()), "ERR timeout is out of range")
	return int64(millis)
}

// floatBits is the precision of Redis' numbers: that of a long double on its most common machines.
const floatBits = 64

const errFloat = Error(ErrNotAFloat)

// Bounds of such numbers: of their text, and of their exponent to the base 2.
const (
	maxFloatText = 5 << 10
	maxExponent  = 1 << 14
)

// longDouble reads a number as INCRBYFLOAT does.
func longDouble(text []byte) (*big.Float, error) {
	digits := strings.ToLower(strings.TrimLeft(string(text[:min(len(text), 1)]), "+-") + string(text[min(len(text), 1):]))
	base := 10
	switch {
	case digits == "inf", digits == "infinity":
		return new(big.Float).SetInf(text[0] == '-'), nil
	case strings.HasPrefix(digits, "0x"):
		base = 0
	}
	if len(text) > maxFloatText || strings.Contains(digits, "_") {
		return nil, errFloat
	}
	f, _, err := big.ParseFloat(string(text), base, floatBits, big.ToNearestEven)
	if err != nil || f.IsInf() || f.Sign() != 0 && (f.MantExp(nil) > maxExponent || f.MantExp(nil) < -maxExponent) {
		return nil, errFloat
	}
	return f, nil
}

// addFloats returns a sum as INCRBYFLOAT stores it. The error is an Error.
func addFloats(a, b []byte) ([]byte, error) {
	x, errX := longDouble(a)
	y, errY := longDouble(b)
	if err := cmp.Or(errX, errY); err != nil {
		return nil, err
	}
	if x.IsInf() || y.IsInf() {
		return nil, Error("ERR increment would produce NaN or Infinity")
	}
	return []byte(formatLongDouble(x.Add(x, y))), nil
}

// formatLongDouble writes a number with up to 17 places, and without zeros at the end.
func formatLongDouble(f *big.Float) string {
	text := strings.TrimSuffix(strings.TrimRight(f.Text('f', 17), "0"), ".")
	if text == "-0" {
		return "0"
	}
	return text
}
