package report

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode"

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

// maxNesting bounds the brackets and negations around a condition.
const maxNesting = 32

// ParseCondition reads a condition as people write it:
//
//	balance >= 100               == != < <= > >= compare
//	name ~ ann                   ~ contains, ^= begins with
//	country in (NO, SE)          also: not in
//	exists(address.city)         also: missing
//	not (a == 1 or b == 2) and c == 3
//
// not binds most closely, then and, then or. A literal with spaces is quoted: 'a b' or "a b", the latter with Go's escapes. Within
// brackets, so is one with a comma or a closing bracket. A quoted literal is text even if it looks like a number. A field with spaces or
// operators is quoted in the same way.
//
// CEL and Expr do not fit: they read numbers as floating point, in which amounts of money are not exact, and need quotes around all texts.
func ParseCondition(s string) (*kvv1.ReportCondition, error) {
	p := &conditionParser{}
	p.advanceTo(s)
	c, err := p.alternatives()
	if err == nil && p.rest != "" {
		err = fmt.Errorf("want and, or or the end before %s: a literal is quoted if it holds spaces", parse.Quote(p.rest))
	}
	if err != nil {
		return nil, fmt.Errorf("condition %s: %w", parse.Quote(strings.TrimSpace(s)), err)
	}
	return c, nil
}

type conditionParser struct {
	// rest is what has not been read. It begins with no space.
	rest string
	// brackets counts those that are open, and nesting also the negations.
	brackets, nesting int
}

func (p *conditionParser) advanceTo(rest string) { p.rest = strings.TrimSpace(rest) }

// symbol skips a symbol, and reports whether it was next.
func (p *conditionParser) symbol(symbol string) bool {
	rest, found := strings.CutPrefix(p.rest, symbol)
	p.advanceTo(rest)
	return found
}

// keyword skips a word in any case, and reports whether it was next. A word before an operator is the name of a field.
func (p *conditionParser) keyword(keyword string) bool {
	word, rest := cutBefore(p.rest, "(")
	if !strings.EqualFold(word, keyword) || strings.IndexAny(strings.TrimSpace(rest), operatorBytes) == 0 {
		return false
	}
	p.advanceTo(rest)
	return true
}

// cutBefore splits a text before its first space, or before the first of some other characters.
func cutBefore(s, characters string) (word, rest string) {
	end := strings.IndexFunc(s, func(r rune) bool { return unicode.IsSpace(r) || strings.ContainsRune(characters, r) })
	if end < 0 {
		return s, ""
	}
	return s[:end], s[end:]
}

type parseFunc func() (*kvv1.ReportCondition, error)

func (p *conditionParser) alternatives() (*kvv1.ReportCondition, error) {
	return sequence(opAny, p.conjunction, func() bool { return p.keyword("or") })
}

func (p *conditionParser) conjunction() (*kvv1.ReportCondition, error) {
	return sequence(opAll, p.term, func() bool { return p.keyword("and") })
}

// sequence reads operands for as long as separators follow them.
func sequence(combination kvv1.ReportComparison, operand parseFunc, separator func() bool) (*kvv1.ReportCondition, error) {
	all := &kvv1.ReportCondition{Comparison: combination}
	for more := true; more; more = separator() {
		c, err := operand()
		if err != nil {
			return nil, err
		}
		all.Operands = append(all.Operands, c)
	}
	if len(all.Operands) == 1 {
		return all.Operands[0], nil
	}
	return all, nil
}

func negation(c *kvv1.ReportCondition, err error) (*kvv1.ReportCondition, error) {
	return &kvv1.ReportCondition{Comparison: opNot, Operands: []*kvv1.ReportCondition{c}}, err
}

func (p *conditionParser) term() (*kvv1.ReportCondition, error) {
	p.nesting++
	defer func() { p.nesting-- }()
	switch {
	case p.nesting > maxNesting:
		return nil, fmt.Errorf("want at most %d brackets and negations around a condition", maxNesting)
	case p.keyword("not"):
		return negation(p.term())
	case strings.HasPrefix(p.rest, "("):
		return p.inBrackets(p.alternatives)
	}
	if name, rest := cutBefore(p.rest, "("); presences[name] != 0 && strings.HasPrefix(strings.TrimSpace(rest), "(") {
		p.advanceTo(rest)
		return p.inBrackets(func() (*kvv1.ReportCondition, error) {
			field, err := p.field()
			return &kvv1.ReportCondition{Field: field, Comparison: presences[name]}, err
		})
	}
	return p.comparison()
}

func (p *conditionParser) inBrackets(content parseFunc) (*kvv1.ReportCondition, error) {
	if !p.symbol("(") {
		return nil, fmt.Errorf("want ( before %s", parse.Quote(p.rest))
	}
	p.brackets++
	c, err := content()
	p.brackets--
	switch {
	case err != nil || p.symbol(")"):
		return c, err
	case p.rest == "":
		return nil, errors.New("want ) at the end")
	}
	return nil, fmt.Errorf("want ) before %s: a field or a literal is quoted if it holds spaces", parse.Quote(p.rest))
}

func (p *conditionParser) comparison() (*kvv1.ReportCondition, error) {
	field, err := p.field()
	if err != nil {
		return nil, err
	}
	for _, op := range operators {
		if p.symbol(op.text) {
			return p.literal(field, op.comparison)
		}
	}
	negated := p.keyword("not")
	if !p.keyword("in") {
		return nil, errors.New("want FIELD OPERATOR LITERAL with one of == != < <= > >= ~ ^= after the field, FIELD in (A, B), exists(FIELD) or missing(FIELD): " +
			"a field is quoted if it holds spaces, brackets or operators")
	}
	list, err := p.inBrackets(func() (*kvv1.ReportCondition, error) {
		return sequence(opAny, func() (*kvv1.ReportCondition, error) { return p.literal(field, opEQ) }, func() bool { return p.symbol(",") })
	})
	if negated {
		return negation(list, err)
	}
	return list, err
}

// field reads a field, with the function that gives its period if there is one.
func (p *conditionParser) field() (string, error) {
	name, quoted, err := p.word(operatorBytes + "()")
	if _, isPeriod := periods[name]; err == nil && isPeriod && !quoted && p.symbol("(") {
		var inner string
		inner, _, err = p.word(operatorBytes + "()")
		name += "(" + inner + ")"
		if err == nil && !p.symbol(")") {
			err = fmt.Errorf("want ) before %s", parse.Quote(p.rest))
		}
	}
	if err == nil {
		_, err = parseField(name)
	}
	return name, err
}

func (p *conditionParser) literal(field string, comparison kvv1.ReportComparison) (*kvv1.ReportCondition, error) {
	ends := ""
	if p.brackets > 0 {
		ends = ",)"
	}
	text, quoted, err := p.word(ends)
	if err == nil && text == "" && !quoted {
		err = errors.New("want a literal: a number, true, false, null or a string, quoted if it is empty or holds spaces")
	}
	return &kvv1.ReportCondition{Field: field, Comparison: comparison, Literal: []byte(text), Quoted: quoted}, err
}

// word reads a quoted text, or a text up to a space or one of some characters.
func (p *conditionParser) word(ends string) (text string, quoted bool, _ error) {
	if strings.IndexAny(p.rest, `'"`) == 0 {
		text, rest, err := cutQuoted(p.rest)
		p.advanceTo(rest)
		return text, true, err
	}
	text, rest := cutBefore(p.rest, ends)
	if text != "" && !isPlainLiteral(text) {
		return "", false, fmt.Errorf("%s: want quotes around a string with invisible characters", parse.Quote(text))
	}
	p.advanceTo(rest)
	return text, false, nil
}

// cutQuoted returns the quoted text that s begins with, without its quotes, and what follows it.
func cutQuoted(s string) (text, rest string, _ error) {
	if inner, single := strings.CutPrefix(s, "'"); single {
		if text, rest, closed := strings.Cut(inner, "'"); closed {
			return text, rest, nil
		}
	} else if quoted, err := strconv.QuotedPrefix(s); err == nil && s[0] == '"' {
		text, err = strconv.Unquote(quoted)
		return text, s[len(quoted):], err
	}
	return "", "", fmt.Errorf("%s: want one quoted string, such as \"a b\" or 'a b'", parse.Quote(s))
}

// RequiredFields returns the fields that a condition compares, apart from those that it only wants to be missing.
func RequiredFields(c *kvv1.ReportCondition) (fields []string) {
	if c.GetField() != "" && c.GetComparison() != opMissing {
		return []string{c.GetField()}
	}
	for _, operand := range c.GetOperands() {
		fields = append(fields, RequiredFields(operand)...)
	}
	return slices.Compact(fields)
}
