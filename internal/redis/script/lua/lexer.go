package lua

import (
	"fmt"
	"slices"
	"strings"
)

// The kinds of tokens. The kind of a keyword or sign is its text.
const (
	nameToken   = "<name>"
	numberToken = "<number>"
	stringToken = "<string>"
	endToken    = "<eof>"
)

var keywords = strings.Fields("and break do else elseif end false for function if in local nil not or repeat return then true until while")

type token struct {
	kind string
	// text is how errors show it.
	text  string
	value Value
}

// SyntaxError is why a text is no program.
type SyntaxError string

func (e SyntaxError) Error() string { return string(e) }

// lexer splits a text into tokens. It panics with a SyntaxError.
type lexer struct {
	chunk, source string
	position      int
	token         token
	// ahead is the token after that, if it has a kind.
	ahead token
	// line is the line that has been read, and lastLine that of the token before this one.
	line, lastLine int
	tokens         int
}

func (l *lexer) fail(message string) {
	panic(SyntaxError(fmt.Sprintf("%s:%d: %s", l.chunk, l.line, message)))
}

func (l *lexer) failNear(message, text string) {
	l.fail(fmt.Sprintf("%s near '%s'", message, CString(text)))
}

func (l *lexer) advance() {
	l.lastLine = l.line
	l.tokens++
	l.token, l.ahead = l.peek(), token{}
}

func (l *lexer) peek() token {
	if l.ahead.kind == "" {
		l.ahead = l.read()
	}
	return l.ahead
}

func (l *lexer) byteAt(offset int) byte { return at(l.source, l.position+offset) }

func (l *lexer) atEnd() bool { return l.position == len(l.source) }

func isLineBreak(c byte) bool { return c == '\n' || c == '\r' }

// skipLineBreak skips one of \n, \r, \r\n and \n\r, and reports whether there is one.
func (l *lexer) skipLineBreak() bool {
	first := l.byteAt(0)
	if !isLineBreak(first) {
		return false
	}
	if l.position++; isLineBreak(l.byteAt(0)) && l.byteAt(0) != first {
		l.position++
	}
	l.line++
	return true
}

func (l *lexer) take(end int) string {
	text := l.source[l.position:end]
	l.position = end
	return text
}

func (l *lexer) read() token {
	for !l.atEnd() {
		switch c := l.byteAt(0); {
		case l.skipLineBreak():
		case isSpace(c):
			l.position++
		case c == '-' && l.byteAt(1) == '-':
			if l.position += 2; l.bracket('[') != "" {
				l.readLong("comment")
			} else {
				l.position = skip(l.source, l.position, func(c byte) bool { return !isLineBreak(c) })
			}
		case l.bracket('[') != "":
			return l.readLong("string")
		case c == '[' && l.byteAt(1) == '=':
			l.failNear("invalid long string delimiter", l.take(skip(l.source, l.position+1, isEquals)))
		case c == '"' || c == '\'':
			return l.readString()
		case isDigit(c) || c == '.' && isDigit(l.byteAt(1)):
			return l.readNumber()
		case isNameByte(c):
			name := l.take(skip(l.source, l.position, isNameByte))
			if slices.Contains(keywords, name) {
				return token{kind: name, text: name}
			}
			return token{kind: nameToken, text: name}
		default:
			return l.readSign()
		}
	}
	return token{kind: endToken, text: endToken}
}

func (l *lexer) readSign() token {
	for _, sign := range []string{"...", "..", "==", "~=", "<=", ">="} {
		if strings.HasPrefix(l.source[l.position:], sign) {
			l.position += len(sign)
			return token{kind: sign, text: sign}
		}
	}
	sign := l.take(l.position + 1)
	if sign[0] < ' ' || sign[0] == 0x7f {
		return token{kind: sign, text: fmt.Sprintf("char(%d)", sign[0])}
	}
	return token{kind: sign, text: sign}
}

func (l *lexer) readNumber() token {
	end := skip(l.source, l.position, func(c byte) bool { return isDigit(c) || c == '.' })
	if at(l.source, end)|0x20 == 'e' && (at(l.source, end+1) == '+' || at(l.source, end+1) == '-') {
		end += 2
	}
	text := l.take(skip(l.source, end, isNameByte))
	n, ok := parseNumber(text)
	if !ok {
		l.failNear("malformed number", text)
	}
	return token{numberToken, text, n}
}

func isEquals(c byte) bool { return c == '=' }

// bracket returns the long bracket at the position, such as [==[, or "".
func (l *lexer) bracket(side byte) string {
	if l.byteAt(0) == side {
		if end := skip(l.source, l.position+1, isEquals); at(l.source, end) == side {
			return l.source[l.position : end+1]
		}
	}
	return ""
}

func (l *lexer) readLong(what string) token {
	opening := l.bracket('[')
	l.position += len(opening)
	l.skipLineBreak()
	var content []byte
	for len(l.bracket(']')) != len(opening) {
		switch {
		case l.atEnd():
			l.failNear("unfinished long "+what, endToken)
		case l.skipLineBreak():
			content = append(content, '\n')
		default:
			content = append(content, l.take(l.position+1)...)
		}
	}
	return token{stringToken, opening + string(content) + l.take(l.position+len(opening)), string(content)}
}

func (l *lexer) readString() token {
	text := []byte(l.take(l.position + 1))
	for {
		switch c := l.byteAt(0); {
		case l.atEnd():
			l.failNear("unfinished string", endToken)
		case isLineBreak(c):
			l.failNear("unfinished string", string(text))
		case c == '\\':
			l.position++
			text = l.appendEscaped(text)
		default:
			if l.position, text = l.position+1, append(text, c); c == text[0] {
				whole := string(text)
				return token{stringToken, whole, whole[1 : len(whole)-1]}
			}
		}
	}
}

// appendEscaped appends the byte that what follows a backslash stands for.
func (l *lexer) appendEscaped(text []byte) []byte {
	c := l.byteAt(0)
	switch {
	case l.atEnd():
		return text
	case l.skipLineBreak():
		return append(text, '\n')
	case isDigit(c):
		code := 0
		for end := l.position + 3; l.position < end && isDigit(l.byteAt(0)); l.position++ {
			code = 10*code + int(l.byteAt(0)-'0')
		}
		if code > 255 {
			l.failNear("escape sequence too large", string(text))
		}
		return append(text, byte(code))
	}
	l.position++
	if i := strings.IndexByte("abfnrtv", c); i >= 0 {
		c = "\a\b\f\n\r\t\v"[i]
	}
	return append(text, c)
}
