package report

import (
	"strconv"
	"strings"

	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// FormatCondition writes a condition as ParseCondition reads it.
func FormatCondition(c *kvv1.ReportCondition) string {
	var operands []string
	for _, operand := range c.GetOperands() {
		operands = append(operands, FormatCondition(operand))
	}
	switch c.GetComparison() {
	case opNot:
		return "not " + operands[0]
	case opAll:
		return "(" + strings.Join(operands, " and ") + ")"
	case opAny:
		return "(" + strings.Join(operands, " or ") + ")"
	}
	field := quotedField(c.GetField())
	for name, comparison := range presences {
		if comparison == c.GetComparison() {
			return name + "(" + field + ")"
		}
	}
	literal := string(c.GetLiteral())
	if c.GetQuoted() || !isPlainLiteral(literal) {
		literal = strconv.Quote(literal)
	}
	for _, op := range operators {
		if op.comparison == c.GetComparison() {
			return field + " " + op.text + " " + literal
		}
	}
	return field + " ? " + literal
}
