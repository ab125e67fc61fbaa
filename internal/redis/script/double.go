package script

import (
	"fmt"
	"math"
	"strconv"
	"strings"
)

// FormatDouble writes a number as Redis does in replies, and in the arguments that a script passes to a command: with the fewest digits
// that identify it, and with an exponent only if it is very large or small.
func FormatDouble(f float64) string {
	switch {
	case math.IsInf(f, 0) || math.IsNaN(f):
		return strings.ToLower(strings.TrimPrefix(fmt.Sprint(f), "+"))
	case f == math.Trunc(f) && math.Abs(f) <= 1<<62:
		return strconv.FormatFloat(f, 'f', 0, 64)
	}
	mantissa, text, _ := strings.Cut(strconv.FormatFloat(f, 'e', -1, 64), "e")
	exponent, _ := strconv.Atoi(text)
	_, fraction, _ := strings.Cut(mantissa, ".")
	// lastPlace is the power of ten that the last digit stands for.
	lastPlace := exponent - len(fraction)
	if (-7 < lastPlace && lastPlace < 8) || (-4 < exponent && exponent < 4) {
		return strconv.FormatFloat(f, 'f', -1, 64)
	}
	return fmt.Sprintf("%se%+d", mantissa, exponent)
}
