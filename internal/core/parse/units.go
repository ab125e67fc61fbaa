package parse

import (
	"errors"
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/docker/go-units"
	"github.com/dustin/go-humanize"
	"github.com/xhit/go-str2duration/v2"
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

// Size reads a number of bytes: 1048576, 1MiB, 1MB, 1m, "1 MiB" or 1.5g. All units are powers of 1024.
func Size(s string) (int64, error) {
	n, err := units.RAMInBytes(s)
	partOfByte := strings.Contains(s, ".") && !strings.ContainsAny(s, "kKmMgGtTpP")
	switch {
	case err != nil || partOfByte:
		return 0, errors.New("write a number of bytes, such as 1048576 or 1MiB")
	case n < 0 || n == math.MaxInt64: // the results of an overflow on amd64 and on arm64
		return 0, errors.New("write a smaller number: this is more than any size can be")
	}
	return n, nil
}

// spacedUnit matches a unit with the spaces that kvctl prints around it.
var spacedUnit = regexp.MustCompile(` *(\pL+) *`)

// Duration reads what time.ParseDuration does, and days and weeks of 24 and 168 hours: 7d, 2w, 1d12h, "3 m 5 s".
func Duration(s string) (time.Duration, error) {
	d, err := str2duration.ParseDuration(spacedUnit.ReplaceAllString(s, "$1"))
	if err == nil {
		return d, nil
	}
	if _, ok := plainNumber(s); ok {
		return 0, fmt.Errorf("it has no unit: write %ss, for example", s)
	}
	return 0, errors.New("write a duration, such as 500ms, 10s, 15m, 12h or 7d")
}

// Plural writes a number with its noun, which takes an s unless the number is one.
func Plural[T int | int64 | uint64](n T, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return humanize.Comma(int64(n)) + " " + noun + "s"
}

// WholeMillis is Duration for a number of whole milliseconds.
func WholeMillis(s string) (time.Duration, error) {
	d, err := Duration(s)
	if err == nil && d%time.Millisecond != 0 {
		err = errors.New("want whole milliseconds")
	}
	return d, err
}

// Chance reads a Share of at most 100%.
func Chance(s string) (float64, error) {
	p, err := Share(s)
	if err == nil && p > 1 {
		err = errors.New("want 100% or less")
	}
	return p, err
}

// Count reads a whole number between two limits.
func Count(s string, least, most int) (int, error) {
	n, err := strconv.Atoi(s)
	switch {
	case err != nil && most < math.MaxInt:
		return 0, fmt.Errorf("want a whole number from %d to %d", least, most)
	case err != nil || (n < least && most == math.MaxInt):
		return 0, fmt.Errorf("want a whole number, %d or more", least)
	case n < least || n > most:
		return 0, fmt.Errorf("want %d to %d", least, most)
	}
	return n, nil
}

// DurationText writes a duration for people, with at most two parts: 90 µs, 1.5 ms, 12 s, 3 m 5 s, 7 d.
func DurationText(d time.Duration) string {
	switch {
	case d < 0:
		return "-" + DurationText(-d)
	case d == 0:
		return "0 s"
	case d < time.Millisecond:
		return fmt.Sprintf("%d µs", d.Microseconds())
	case d < 100*time.Millisecond:
		return fmt.Sprintf("%.1f ms", d.Seconds()*1e3)
	case d < time.Second:
		return fmt.Sprintf("%d ms", d.Milliseconds())
	case d < time.Minute:
		return strings.TrimSuffix(fmt.Sprintf("%.1f", d.Seconds()), ".0") + " s"
	}
	for _, u := range []struct {
		big, small         time.Duration
		bigName, smallName string
	}{
		{24 * time.Hour, time.Hour, "d", "h"},
		{time.Hour, time.Minute, "h", "m"},
		{time.Minute, time.Second, "m", "s"},
	} {
		if d < u.big {
			continue
		}
		out := fmt.Sprintf("%d %s", d/u.big, u.bigName)
		if rest := d % u.big / u.small; rest > 0 {
			out += fmt.Sprintf(" %d %s", rest, u.smallName)
		}
		return out
	}
	return d.String()
}
