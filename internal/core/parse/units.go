package parse

import (
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"
	"unicode"
)

// splitUnit cuts "64 MiB" into 64 and MiB. Spaces around either part are ignored.
func splitUnit(s string) (number, unit string) {
	s = strings.TrimSpace(s)
	end := strings.LastIndexFunc(s, func(r rune) bool { return !unicode.IsLetter(r) && r != '%' }) + 1
	return strings.TrimSpace(s[:end]), s[end:]
}

// plainNumber reads digits with at most one decimal point: no sign, no exponent, no NaN.
func plainNumber(s string) (float64, bool) {
	f, err := strconv.ParseFloat(s, 64)
	return f, err == nil && strings.Trim(s, "0123456789.") == ""
}

// Share reads a part of a whole: "40%", "40 %", "0.4" and "40" are all 0.4. Of the numbers without a %
// sign, 0 is nothing and 1 is the whole. Those between 1 and 10 are refused: 2 could mean 2%,
// 20% or twice the whole. Only with a % sign can a share be more than the whole.
func Share(s string) (float64, error) {
	number, unit := splitUnit(s)
	f, ok := plainNumber(number)
	if part, err := strconv.ParseFloat(number, 64); err == nil && unit == "" && part >= 0 && part <= 1 {
		return part, nil // 1e-3, too
	}
	switch {
	case !ok || unit != "" && unit != "%":
		return 0, errors.New("write a percentage, such as 70%")
	case unit == "%" || f >= 10 && f <= 100:
		// The decimal point moves in the text, so that 7% is exactly what 0.07 is.
		return strconv.ParseFloat(number+"e-2", 64)
	case f > 100:
		return 0, fmt.Errorf("write a percentage, such as 70%%, and %s%% if you mean more than all", number)
	}
	return 0, fmt.Errorf("write %s%%, or a part of one such as 0.7", number)
}

// sizeUnits are the units of sizes in lower case. All are powers of 1024, as for memory: 1GB, 1g
// and 1GiB are the same.
var sizeUnits = map[string]int64{
	"": 1, "b": 1, "byte": 1, "bytes": 1,
	"k": 1 << 10, "kb": 1 << 10, "kib": 1 << 10, "ki": 1 << 10,
	"m": 1 << 20, "mb": 1 << 20, "mib": 1 << 20, "mi": 1 << 20,
	"g": 1 << 30, "gb": 1 << 30, "gib": 1 << 30, "gi": 1 << 30,
	"t": 1 << 40, "tb": 1 << 40, "tib": 1 << 40, "ti": 1 << 40,
	"p": 1 << 50, "pb": 1 << 50, "pib": 1 << 50, "pi": 1 << 50,
}

// Size reads a number of bytes: 1048576, 1MiB, 1MB, 1m, "1 MiB" or 1.5g. A fraction of a byte is
// dropped.
func Size(s string) (int64, error) {
	number, name := splitUnit(s)
	unit, known := sizeUnits[strings.ToLower(name)]
	f, ok := plainNumber(number)
	if !known || !ok || unit == 1 && strings.Contains(number, ".") {
		return 0, errors.New("write a number of bytes, such as 1048576 or 1MiB")
	}
	n, err := strconv.ParseInt(number, 10, 64)
	switch whole := err == nil; {
	case whole && n <= math.MaxInt64/unit:
		return n * unit, nil
	case whole || f*float64(unit) >= math.MaxInt64:
		return 0, errors.New("write a smaller number: this is more than any size can be")
	}
	return int64(f * float64(unit)), nil
}

// durationUnits are the units of durations.
var durationUnits = map[string]time.Duration{
	"ns": time.Nanosecond, "us": time.Microsecond, "µs": time.Microsecond, "μs": time.Microsecond, "ms": time.Millisecond,
	"s": time.Second, "sec": time.Second, "secs": time.Second, "second": time.Second, "seconds": time.Second,
	"m": time.Minute, "min": time.Minute, "mins": time.Minute, "minute": time.Minute, "minutes": time.Minute,
	"h": time.Hour, "hr": time.Hour, "hrs": time.Hour, "hour": time.Hour, "hours": time.Hour,
	"d": 24 * time.Hour, "day": 24 * time.Hour, "days": 24 * time.Hour,
	"w": 7 * 24 * time.Hour, "week": 7 * 24 * time.Hour, "weeks": 7 * 24 * time.Hour,
}

var errDuration = errors.New("write a duration, such as 500ms, 10s, 15m, 12h or 7d")

// Duration reads what time.ParseDuration does, with spaces between numbers and units, and days
// and weeks besides: 7d, 2w, "1 h", "3 m 5 s", 1d12h. Days and weeks are 24 and 168 hours.
func Duration(s string) (time.Duration, error) {
	if d, err := time.ParseDuration(s); err == nil {
		return d, nil
	}
	rest := strings.TrimSpace(s)
	if _, ok := plainNumber(rest); ok {
		return 0, fmt.Errorf("it has no unit: write %ss, for example", rest)
	}
	var sum time.Duration
	for first := true; first || rest != ""; first = false {
		digits := strings.IndexFunc(rest, func(r rune) bool { return !strings.ContainsRune("0123456789.", r) })
		if digits < 1 {
			return 0, errDuration
		}
		after := strings.TrimLeft(rest[digits:], " ")
		letters := strings.IndexFunc(after, func(r rune) bool { return !unicode.IsLetter(r) })
		if letters < 0 {
			letters = len(after)
		}
		f, ok := plainNumber(rest[:digits])
		unit := durationUnits[after[:letters]]
		if !ok || unit == 0 {
			return 0, errDuration
		}
		part := math.Round(f * float64(unit))
		if part+float64(sum) >= math.MaxInt64 {
			return 0, errDuration
		}
		sum += time.Duration(part)
		rest = strings.TrimLeft(after[letters:], " ")
	}
	return sum, nil
}

// CountText writes a number with commas between the thousands.
func CountText[T int | int64 | uint64](n T) string {
	s := strconv.FormatInt(int64(n), 10)
	for i := len(s) - 3; i > 0 && s[i-1] != '-'; i -= 3 {
		s = s[:i] + "," + s[i:]
	}
	return s
}

// Plural writes a number with its noun, which takes an s unless the number is one.
func Plural[T int | int64 | uint64](n T, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return CountText(n) + " " + noun + "s"
}
