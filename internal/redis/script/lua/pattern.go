package lua

import "strings"

// matcher matches a pattern by backtracking, and counts each byte that it looks at as a step. It reads the pattern as it goes, because
// Lua reports a malformed one only if a match gets as far as the mistake.
type matcher struct {
	*Thread
	subject, pattern string
	captures         []span
}

// span is a capture. Its end is a position in the subject, or one of the constants.
type span struct{ start, end int }

const (
	unfinished   = -1
	positionOnly = -2
)

const (
	maxCaptures = 32
	// noMatch is returned in the place of a position.
	noMatch = -1
	// matcherBytes is what an iterator of gmatch takes, and backtrackBytes what a point to return to takes of Go's stack.
	matcherBytes   = 160
	backtrackBytes = 320
)

// newMatcher takes the subject and the pattern from the first two arguments.
func (a Args) newMatcher() *matcher {
	subject, pattern := a.Text(1), a.Text(2)
	a.Scan(len(pattern))
	return &matcher{Thread: a.Thread, subject: subject, pattern: CString(pattern)}
}

// takeAnchor removes a ^ from the start of the pattern, and reports whether there was one.
func (m *matcher) takeAnchor() (anchored bool) {
	m.pattern, anchored = strings.CutPrefix(m.pattern, "^")
	return anchored
}

// search returns the first match from a position on, or noMatch.
func (m *matcher) search(from int, anchored bool) (start, end int) {
	for start = from; start <= len(m.subject) && (start == from || !anchored); start++ {
		m.captures = m.captures[:0]
		if end = m.try(start, 0); end != noMatch {
			return start, end
		}
	}
	return noMatch, noMatch
}

// try matches the pattern from p on at position s of the subject, and returns the end of the match.
func (m *matcher) try(s, p int) int {
	m.Descend(backtrackBytes)
	end := m.matchRest(s, p)
	m.Ascend(backtrackBytes)
	return end
}

func (m *matcher) matchRest(s, p int) int {
	for m.Step(1); s != noMatch && p < len(m.pattern); m.Step(1) {
		switch c, following := m.pattern[p], at(m.pattern, p+1); {
		case c == '(' && following == ')':
			return m.open(span{s, positionOnly}, p+2)
		case c == '(':
			return m.open(span{s, unfinished}, p+1)
		case c == ')':
			return m.close(s, p+1)
		case c == '$' && p+1 == len(m.pattern):
			if p++; s < len(m.subject) {
				return noMatch
			}
		case c == '%' && following == 'b':
			s, p = m.balanced(s, p+2), p+4
		case c == '%' && following == 'f':
			s, p = m.frontier(s, p+2)
		case c == '%' && isDigit(following):
			s, p = m.backReference(s, int(following)-'1'), p+2
		default:
			item := m.item(p)
			switch p += len(item); at(m.pattern, p) {
			case '*':
				return m.longest(s, item, 0, p+1)
			case '+':
				return m.longest(s, item, 1, p+1)
			case '-':
				return m.shortest(s, item, p+1)
			case '?':
				if p++; m.has(s, item) {
					if end := m.try(s+1, p); end != noMatch {
						return end
					}
				}
			default:
				if !m.has(s, item) {
					return noMatch
				}
				s++
			}
		}
	}
	return s
}

// item returns the part of the pattern at p that matches one byte.
func (m *matcher) item(p int) string {
	end := p + 1
	switch m.pattern[p] {
	case '%':
		if end++; end > len(m.pattern) {
			m.Errorf("malformed pattern (ends with '%%')")
		}
	case '[':
		if at(m.pattern, end) == '^' {
			end++
		}
		for first := end; end == first || at(m.pattern, end) != ']'; end++ { // the first byte may be a ]
			if end >= len(m.pattern) {
				m.Errorf("malformed pattern (missing ']')")
			}
			if m.pattern[end] == '%' {
				end++
			}
		}
		end++
		m.Step(end - p)
	}
	return m.pattern[p:end]
}

// has reports whether the subject has a byte at s that an item matches.
func (m *matcher) has(s int, item string) bool {
	if m.Step(len(item)); s >= len(m.subject) {
		return false
	}
	switch c := m.subject[s]; item[0] {
	case '.':
		return true
	case '%':
		return inClass(c, item[1])
	case '[':
		return inSet(c, item)
	default:
		return c == item[0]
	}
}

// inClass reports whether a byte is matched by % and a letter or sign. The classes are those of ASCII.
func inClass(c, class byte) (is bool) {
	if !isLetter(class) {
		return c == class
	}
	switch class | 0x20 {
	case 'a':
		is = isLetter(c)
	case 'c':
		is = c < ' ' || c == 0x7f
	case 'd':
		is = isDigit(c)
	case 'l':
		is = c-'a' < 26
	case 'p':
		is = c > ' ' && c < 0x7f && !isLetter(c) && !isDigit(c)
	case 's':
		is = isSpace(c)
	case 'u':
		is = c-'A' < 26
	case 'w':
		is = isLetter(c) || isDigit(c)
	case 'x':
		is = isHexDigit(c)
	case 'z':
		is = c == 0
	default:
		return c == class
	}
	return is == (class >= 'a')
}

// inSet reports whether a byte is in a set, which is given with its brackets.
func inSet(c byte, set string) bool {
	i, end, member := 1, len(set)-1, true
	if set[1] == '^' {
		i, member = 2, false
	}
	for found := false; i < end; {
		switch {
		case set[i] == '%':
			found, i = inClass(c, set[i+1]), i+2
		case set[i+1] == '-' && i+2 < end:
			found, i = set[i] <= c && c <= set[i+2], i+3
		default:
			found, i = set[i] == c, i+1
		}
		if found {
			return member
		}
	}
	return !member
}

// longest repeats an item as often as the rest of the pattern allows.
func (m *matcher) longest(s int, item string, least, rest int) int {
	n := 0
	for m.has(s+n, item) {
		n++
	}
	for ; n >= least; n-- {
		if end := m.try(s+n, rest); end != noMatch {
			return end
		}
	}
	return noMatch
}

// shortest repeats an item as seldom as the rest of the pattern allows.
func (m *matcher) shortest(s int, item string, rest int) int {
	for ; ; s++ {
		if end := m.try(s, rest); end != noMatch || !m.has(s, item) {
			return end
		}
	}
}

func (m *matcher) open(capture span, rest int) int {
	if len(m.captures) == maxCaptures {
		m.Errorf("too many captures")
	}
	if len(m.captures) == cap(m.captures) && len(m.captures) >= 4 { // an iterator keeps them
		m.Charge(len(m.captures) * 16)
	}
	m.captures = append(m.captures, capture)
	end := m.try(capture.start, rest)
	if end == noMatch {
		m.captures = m.captures[:len(m.captures)-1]
	}
	return end
}

func (m *matcher) close(s, rest int) int {
	i := len(m.captures) - 1
	for i >= 0 && m.captures[i].end != unfinished {
		i--
	}
	if i < 0 {
		m.Errorf("invalid pattern capture")
	}
	m.captures[i].end = s
	end := m.try(s, rest)
	if end == noMatch {
		m.captures[i].end = unfinished
	}
	return end
}

// balanced is %b, whose two bytes are at p.
func (m *matcher) balanced(s, p int) int {
	if p+2 > len(m.pattern) {
		m.Errorf("unbalanced pattern")
	}
	opening, closing := m.pattern[p], m.pattern[p+1]
	if at(m.subject, s) != opening {
		return noMatch
	}
	for i, depth := s+1, 1; i < len(m.subject); i++ {
		switch m.Step(1); m.subject[i] {
		case closing:
			if depth--; depth == 0 {
				return i + 1
			}
		case opening:
			depth++
		}
	}
	return noMatch
}

// frontier is %f, whose set is at p. It also returns where the pattern continues. The subject has a zero before and behind it.
func (m *matcher) frontier(s, p int) (end, rest int) {
	if at(m.pattern, p) != '[' {
		m.Errorf("missing '[' after '%%f' in pattern")
	}
	set, previous := m.item(p), byte(0)
	if s > 0 {
		previous = m.subject[s-1]
	}
	if inSet(previous, set) || !inSet(at(m.subject, s), set) {
		s = noMatch
	}
	return s, p + len(set)
}

func (m *matcher) backReference(s, i int) int {
	if i < 0 || i >= len(m.captures) || m.captures[i].end == unfinished {
		m.Errorf("invalid capture index")
	}
	c := m.captures[i]
	if c.end == positionOnly {
		return noMatch
	}
	if m.Scan(c.end - c.start); !strings.HasPrefix(m.subject[s:], m.subject[c.start:c.end]) {
		return noMatch
	}
	return s + c.end - c.start
}

// value returns a capture of the match from start to end. Without captures, the whole match counts as the first one.
func (m *matcher) value(i, start, end int) Value {
	if i >= len(m.captures) {
		if i > 0 {
			m.Errorf("invalid capture index")
		}
		return m.subject[start:end]
	}
	c := m.captures[i]
	switch c.end {
	case unfinished:
		m.Errorf("unfinished capture")
	case positionOnly:
		return float64(c.start + 1)
	}
	return m.subject[c.start:c.end]
}

func (m *matcher) captureValues() []Value {
	values := make([]Value, len(m.captures))
	for i := range values {
		values[i] = m.value(i, 0, 0)
	}
	return values
}

// values returns the captures, or the whole match if there are none.
func (m *matcher) values(start, end int) []Value {
	if len(m.captures) == 0 {
		return Results(m.subject[start:end])
	}
	return m.captureValues()
}
