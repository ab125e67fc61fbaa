package report

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/shopspring/decimal"
	"github.com/tidwall/gjson"

	"github.com/kvasirdb/kvasir/internal/core/parse"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// Short names for the comparisons.
const (
	opEQ       = kvv1.ReportComparison_REPORT_COMPARISON_EQ
	opNE       = kvv1.ReportComparison_REPORT_COMPARISON_NE
	opLT       = kvv1.ReportComparison_REPORT_COMPARISON_LT
	opLE       = kvv1.ReportComparison_REPORT_COMPARISON_LE
	opGT       = kvv1.ReportComparison_REPORT_COMPARISON_GT
	opGE       = kvv1.ReportComparison_REPORT_COMPARISON_GE
	opContains = kvv1.ReportComparison_REPORT_COMPARISON_CONTAINS
	opPrefix   = kvv1.ReportComparison_REPORT_COMPARISON_PREFIX
	opExists   = kvv1.ReportComparison_REPORT_COMPARISON_EXISTS
	opMissing  = kvv1.ReportComparison_REPORT_COMPARISON_MISSING
)

type condition struct {
	field      int
	comparison kvv1.ReportComparison
	text       string // the literal
	kind       Type   // of the literal: Null, Number or Text
	number     number
	ofKey      bool
	ofPeriod   bool
}

// orders reports whether the comparison is <, <=, > or >=.
func (c *condition) orders() bool {
	return c.comparison == opLT || c.comparison == opLE || c.comparison == opGT || c.comparison == opGE
}

func (q *Query) compileCondition(in *kvv1.ReportCondition) (condition, error) {
	at, err := q.fieldNamed(in.GetField())
	if err != nil {
		return condition{}, err
	}
	c := condition{field: at, comparison: in.GetComparison(), text: string(in.GetLiteral()), kind: Text}
	s, quoted := q.fields[at].source, in.GetQuoted()
	if q.fields[at].period != "" { // its name is a text, whatever the time is stored as
		s, quoted, c.ofPeriod = fromJSON, true, true
	}
	c.ofKey = s == fromKey
	if err := c.compile(s, quoted, q.zone); err != nil {
		return c, fmt.Errorf("on field %s: %w", in.GetField(), err)
	}
	return c, nil
}

func (c *condition) compile(s source, quoted bool, zone *time.Location) error {
	switch c.comparison {
	case opEQ, opNE, opLT, opLE, opGT, opGE:
	case opContains, opPrefix:
		if s.isNumber() {
			return fmt.Errorf("a number cannot be searched like a string: want ==, !=, <, <=, > or >=")
		}
		quoted = true
	case opExists, opMissing:
		return c.compilePresence(s)
	default:
		return fmt.Errorf("comparison %d: want ==, !=, <, <=, >, >=, ~, ^=, exists or missing", c.comparison)
	}
	if len(c.text) > MaxLiteralBytes {
		return fmt.Errorf("the literal has %d bytes: the limit is %d", len(c.text), MaxLiteralBytes)
	}
	return c.compileLiteral(s, quoted, zone)
}

func (c *condition) compilePresence(s source) error {
	if s != fromJSON {
		return fmt.Errorf("every record has this field: exists and missing are for fields of the value")
	}
	if c.text != "" {
		return fmt.Errorf("literal %s: exists and missing take no literal", parse.Quote(c.text))
	}
	return nil
}

func (c *condition) compileLiteral(s source, quoted bool, zone *time.Location) error {
	n, isNumber := parseNumber(c.text)
	if c.orders() {
		n, isNumber = parseNumericText(c.text)
	}
	switch {
	case s.isTime() && !isNumber:
		var err error
		if n, err = parseMillis(c.text, zone); err != nil {
			return err
		}
		isNumber = true
	case s == fromSize && !isNumber:
		return fmt.Errorf("literal %s: want a number of bytes", parse.Quote(c.text))
	case s.isNumber():
	case quoted, c.ofKey && !c.orders():
		return nil
	case c.text == "null" && !c.ofKey:
		if c.comparison != opEQ && c.comparison != opNE {
			return fmt.Errorf("null is neither less nor greater than anything: want == or !=, or \"null\" for the string")
		}
		c.kind = Null
		return nil
	}
	if isNumber {
		c.kind, c.number = Number, n
	}
	return nil
}

// parseMillis returns the milliseconds since 1970 of a time, exactly.
func parseMillis(text string, zone *time.Location) (number, error) {
	t, ok := parseTime(text, zone)
	if !ok {
		return number{}, fmt.Errorf("literal %s: want milliseconds since 1970 or a time such as 2026-01-31 or 2026-01-31T12:00:00Z", parse.Quote(text))
	}
	millis := decimal.New(t.Unix(), 3).Add(decimal.New(int64(t.Nanosecond()), -6))
	return fromDecimal(millis), nil
}

// holds reports whether a value meets the condition.
func (c *condition) holds(v *value) bool {
	switch c.comparison {
	case opExists, opMissing:
		return (v.kind == Missing) == (c.comparison == opMissing)
	case opContains:
		return v.kind > Null && strings.Contains(v.text(), c.text)
	case opPrefix:
		return v.kind > Null && strings.HasPrefix(v.text(), c.text)
	}
	switch {
	case v.kind == Missing, c.ofPeriod && c.orders() && v.raw == NoTime:
		return false
	case v.kind == Null || c.kind == Null:
		return (v.kind == c.kind) == (c.comparison == opEQ) && c.comparison <= opNE
	case v.kind == JSON:
		return (string(compact(v.raw)) == c.text) == (c.comparison == opEQ) && c.comparison <= opNE
	case c.kind == Number && c.readsAsNumber(v):
		return c.accepts(v.number.compare(c.number))
	case c.kind == Number && c.orders() && !c.ofKey:
		return false // by bytes, "n/a" would be above 1000 and an empty cell below it
	}
	return c.accepts(strings.Compare(v.text(), c.text))
}

// readsAsNumber reports whether the condition takes a value for a number. Codes such as "01234" and "+49" have an order
// as numbers, but are not equal to 1234 and 49.
func (c *condition) readsAsNumber(v *value) bool {
	if !v.isNumeric() {
		return false
	}
	return v.kind == Number || c.orders() || gjson.Valid(v.raw)
}

// accepts reports whether the condition holds if comparing its field with its literal gives order.
func (c *condition) accepts(order int) bool {
	switch c.comparison {
	case opEQ:
		return order == 0
	case opNE:
		return order != 0
	case opLT:
		return order < 0
	case opLE:
		return order <= 0
	case opGT:
		return order > 0
	}
	return order >= 0
}

// quotedField writes a field as ParseCondition and ParseMeasure read it.
func quotedField(name string) string {
	if isPlainField(name) {
		return name
	}
	return strconv.Quote(name)
}
