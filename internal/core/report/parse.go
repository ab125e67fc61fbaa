package report

import (
	"fmt"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/kvasirdb/kvasir/internal/core/parse"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// operators are the comparisons between a field and a literal. One that is the beginning of another
// comes after it.
var operators = []struct {
	text       string
	comparison kvv1.ReportComparison
}{
	{"==", opEQ}, {"!=", opNE}, {"<=", opLE}, {"<", opLT}, {">=", opGE}, {">", opGT}, {"~", opContains}, {"^=", opPrefix},
}

var presences = map[string]kvv1.ReportComparison{"exists": opExists, "missing": opMissing}

var functions = map[string]kvv1.ReportMeasure_Function{
	"count": funcCount, "sum": funcSum, "min": funcMin, "max": funcMax, "avg": funcAvg,
}

// ParseCondition reads a condition as people write it:
//
//	balance >= 100    == != < <= > >= compare
//	name ~ ann        ~ contains, ^= begins with
//	exists(address.city), missing(address.city)
//
// A literal with spaces is quoted: 'a b' or "a b", the latter with Go's escapes. A quoted
// literal is text even if it looks like a number. A field with spaces or operators is quoted in the
// same way.
func ParseCondition(s string) (*kvv1.ReportCondition, error) {
	s = strings.TrimSpace(s)
	if name, arg, ok := call(s); ok {
		if comparison, ok := presences[name]; ok {
			field, err := parseArgument(s, arg)
			return &kvv1.ReportCondition{Field: field, Comparison: comparison}, err
		}
	}
	field, rest, err := cutField(s)
	if err != nil {
		return nil, fmt.Errorf("condition %s: %w", parse.Quote(s), err)
	}
	for _, op := range operators {
		literal, ok := strings.CutPrefix(rest, op.text)
		if !ok {
			continue
		}
		text, quoted, err := unquote(strings.TrimSpace(literal))
		if err != nil {
			return nil, fmt.Errorf("condition %s: literal: %w", parse.Quote(s), err)
		}
		return &kvv1.ReportCondition{Field: field, Comparison: op.comparison, Literal: []byte(text), Quoted: quoted}, nil
	}
	return nil, fmt.Errorf("condition %s: want FIELD OPERATOR LITERAL with one of == != < <= > >= ~ ^= after the field, exists(FIELD) or missing(FIELD)", parse.Quote(s))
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
	if quoted, err := quotedPrefix(field); err == nil && quoted == field {
		field, _, _ = unquote(field)
	} else if !isPlainField(field) {
		return "", fmt.Errorf("%s: want a field in the brackets, quoted if it holds spaces, brackets or operators", parse.Quote(whole))
	}
	if _, err := parseField(field); err != nil {
		return "", fmt.Errorf("%s: %w", parse.Quote(whole), err)
	}
	return field, nil
}

// cutField splits a condition after its field; rest begins with what follows it.
func cutField(s string) (field, rest string, err error) {
	if quoted, err := quotedPrefix(s); err == nil {
		if field, _, err = unquote(quoted); err != nil {
			return "", "", err
		}
		rest = s[len(quoted):]
	} else {
		at := strings.IndexAny(s, operatorBytes)
		if at < 0 {
			at = len(s)
		}
		field, rest = strings.TrimSpace(s[:at]), s[at:]
		if field != "" && !isPlainField(field) {
			return "", "", fmt.Errorf("field %s: want a field before the operator, quoted if it holds spaces, brackets or operators", parse.Quote(field))
		}
	}
	_, err = parseField(field)
	return field, strings.TrimSpace(rest), err
}

// quotedPrefix returns the quoted text that s begins with.
func quotedPrefix(s string) (string, error) {
	if strings.HasPrefix(s, "'") {
		if end := strings.IndexByte(s[1:], '\''); end >= 0 {
			return s[:end+2], nil
		}
	}
	if !strings.HasPrefix(s, `"`) {
		return "", strconv.ErrSyntax
	}
	return strconv.QuotedPrefix(s)
}

// unquote returns the text of a literal without its quotes. One that needs quotes must have them.
func unquote(s string) (text string, quoted bool, err error) {
	if s != "" && (s[0] == '\'' || s[0] == '"') {
		if all, err := quotedPrefix(s); err != nil || all != s {
			return "", false, fmt.Errorf("%s: want one quoted text, such as \"a b\" or 'a b', and nothing after it", s)
		}
		if s[0] == '\'' {
			return s[1 : len(s)-1], true, nil
		}
		text, err = strconv.Unquote(s)
		return text, true, err
	}
	if !isPlainLiteral(s) {
		return "", false, fmt.Errorf("%s: want a number, true, false, null or text, quoted if it is empty or holds spaces", parse.Quote(s))
	}
	return s, false, nil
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
