package report

import (
	"cmp"
	"math"
	"regexp"
	"strconv"
	"strings"

	"github.com/shopspring/decimal"
	"github.com/tidwall/gjson"
)

// A number with more characters or a greater exponent than these is treated as text:
// exact arithmetic on it would take memory without bound.
const (
	maxNumberBytes    = 512
	maxNumberExponent = 512
)

// maxSumBytes is the length of a sum of such numbers: both exponents written out, and the digits that
// 2^64 additions carry.
const maxSumBytes = maxNumberBytes + 2*maxNumberExponent + 32

// number is an exact decimal. Integers of 64 bits are always in whole, so that most
// numbers need no allocation.
type number struct {
	whole   int64
	decimal *decimal.Decimal // nil when whole is the number
}

// parseNumber reads a number as JSON writes it; ok is false for anything else.
func parseNumber(text string) (n number, ok bool) {
	if len(text) == 0 || len(text) > maxNumberBytes || (text[0] != '-' && !isDigit(text[0])) {
		return number{}, false
	}
	if !gjson.Valid(text) || !isDigit(text[len(text)-1]) {
		return number{}, false
	}
	return readNumber(text)
}

// numericText matches numbers as tables have them: also with a plus sign, leading zeros, or no digit on one side of the point.
var numericText = regexp.MustCompile(`^[+-]?(\d+\.?\d*|\.\d+)([eE][+-]?\d+)?$`)

// parseNumericText reads a number that is stored as text, with or without spaces around it; ok is false for any other text.
func parseNumericText(text string) (n number, ok bool) {
	text = strings.TrimSpace(text)
	if len(text) > maxNumberBytes || !numericText.MatchString(text) {
		return number{}, false
	}
	return readNumber(text)
}

// readNumber reads a number that is known to be well-formed.
func readNumber(text string) (n number, ok bool) {
	if len(text) <= len("-9223372036854775808") && !strings.ContainsAny(text, ".eE") {
		if whole, err := strconv.ParseInt(text, 10, 64); err == nil {
			return number{whole: whole}, true
		}
	}
	if len(text) > maxNumberBytes {
		return number{}, false
	}
	return readDecimal(text)
}

func readDecimal(text string) (n number, ok bool) {
	d, err := decimal.NewFromString(text)
	if err != nil {
		return number{}, false
	}
	if e := d.Exponent(); e < -maxNumberExponent || e > maxNumberExponent {
		return number{}, false
	}
	return fromDecimal(d), true
}

// fromDecimal returns the number of a decimal, in whole if it fits there.
func fromDecimal(d decimal.Decimal) number {
	if d.IsInteger() {
		if whole := d.BigInt(); whole.IsInt64() {
			return number{whole: whole.Int64()}
		}
	}
	return number{decimal: &d}
}

func (n number) exact() decimal.Decimal {
	if n.decimal == nil {
		return decimal.NewFromInt(n.whole)
	}
	return *n.decimal
}

func (n number) compare(o number) int {
	if n.decimal == nil && o.decimal == nil {
		return cmp.Compare(n.whole, o.whole)
	}
	return n.exact().Cmp(o.exact())
}

// appendText appends the number without an exponent and without unnecessary zeros, so that
// equal numbers have equal texts.
func (n number) appendText(dst []byte) []byte {
	if n.decimal == nil {
		return strconv.AppendInt(dst, n.whole, 10)
	}
	return append(dst, n.decimal.String()...)
}

func (n number) text() string { return string(n.appendText(nil)) }

// sum adds numbers exactly. Its value is whole + rest.
type sum struct {
	whole int64
	rest  decimal.Decimal
}

func (s *sum) add(n number) {
	if n.decimal != nil {
		s.rest = s.rest.Add(*n.decimal)
		return
	}
	if (n.whole > 0 && s.whole > math.MaxInt64-n.whole) || (n.whole < 0 && s.whole < math.MinInt64-n.whole) {
		s.rest = s.rest.Add(decimal.NewFromInt(s.whole))
		s.whole = 0
	}
	s.whole += n.whole
}

func (s *sum) total() number {
	return fromDecimal(s.rest.Add(decimal.NewFromInt(s.whole)))
}

// parseSum reads the text of a sum.
func parseSum(text string) (n number, ok bool) {
	if len(text) == 0 || len(text) > maxSumBytes {
		return number{}, false
	}
	return readDecimal(text)
}

// minAveragePlaces is the fewest decimal places to which an average is rounded.
const minAveragePlaces = 16

// average returns a sum over a count, rounded half away from zero.
// REQUIRES: count > 0.
func average(total number, count uint64) number {
	// The text has no unnecessary zeros. So the number of places depends on the sum only, and not on the
	// order in which it was added up.
	d := decimal.RequireFromString(total.text())
	places := max(minAveragePlaces, -d.Exponent())
	return fromDecimal(d.DivRound(decimal.NewFromUint64(count), places))
}

func isDigit(c byte) bool { return c >= '0' && c <= '9' }
