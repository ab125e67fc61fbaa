package report

import (
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/kvasirdb/kvasir/internal/core/parse"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

var functions = map[string]kvv1.ReportMeasure_Function{
	"count": funcCount, "sum": funcSum, "min": funcMin, "max": funcMax, "avg": funcAvg,
}

// ParseMeasure reads a measure as people write it: count, count(address.city),
// sum(balance), min, max and avg likewise.
func ParseMeasure(s string) (*kvv1.ReportMeasure, error) {
	s = strings.TrimSpace(s)
	name, arg, ok := call(s)
	if !ok {
		name = s
	}
	function, known := functions[strings.ToLower(name)]
	if !known {
		return nil, fmt.Errorf("measure %s: want count, count(FIELD), sum(FIELD), min(FIELD), max(FIELD) or avg(FIELD)", parse.Quote(s))
	}
	if arg = strings.TrimSpace(arg); function == funcCount && (arg == "" || arg == "*") {
		return &kvv1.ReportMeasure{Function: function}, nil
	}
	field, err := parseArgument(s, arg)
	if err != nil {
		return nil, err
	}
	return &kvv1.ReportMeasure{Function: function, Field: field}, nil
}

// FormatMeasure writes a measure as ParseMeasure reads it.
func FormatMeasure(m *kvv1.ReportMeasure) string {
	name := strings.ToLower(strings.TrimPrefix(m.GetFunction().String(), "FUNCTION_"))
	if m.GetField() == "" {
		return name
	}
	return name + "(" + quotedField(m.GetField()) + ")"
}

// call splits name(argument).
func call(s string) (name, arg string, ok bool) {
	name, rest, ok := strings.Cut(s, "(")
	if !ok || !strings.HasSuffix(rest, ")") {
		return "", "", false
	}
	return strings.TrimSpace(name), rest[:len(rest)-1], true
}

// parseArgument reads the field between the brackets of whole.
func parseArgument(whole, arg string) (string, error) {
	field := strings.TrimSpace(arg)
	if text, rest, err := cutQuoted(field); err == nil && rest == "" {
		field = text
	} else if !isPlainField(field) {
		return "", fmt.Errorf("%s: want a field in the brackets, quoted if it holds spaces, brackets or operators", parse.Quote(whole))
	}
	if _, err := parseField(field); err != nil {
		return "", fmt.Errorf("%s: %w", parse.Quote(whole), err)
	}
	return field, nil
}

const operatorBytes = "=!<>~^"

// isPlainLiteral reports whether a literal can be written without quotes.
func isPlainLiteral(s string) bool {
	return s != "" && s[0] != '\'' && s[0] != '"' && utf8.ValidString(s) && !strings.ContainsFunc(s, isOdd)
}

// isPlainField reports whether a field can be written without quotes.
func isPlainField(s string) bool {
	return isPlainLiteral(s) && !strings.ContainsAny(s, operatorBytes+"()")
}

func isOdd(r rune) bool { return unicode.IsSpace(r) || !unicode.IsPrint(r) }
