package console

import (
	"cmp"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/present/display"
)

// keyText writes a key for pages, forms and addresses: unchanged if people can see and type all of it, else as a quoted string.
func keyText(key []byte) string {
	if s := string(key); s != strings.TrimSpace(s) {
		return parse.Quote(s)
	}
	return display.Quoted(key)
}

// parseKey reads what keyText writes.
func parseKey(text string) ([]byte, error) {
	if !strings.HasPrefix(text, `"`) {
		return []byte(text), nil
	}
	key, err := strconv.Unquote(text)
	if err != nil {
		return nil, errors.New(`a key that begins with " must be a whole quoted string, such as "two\nlines", "\xff" or "\"quoted\""`)
	}
	return []byte(key), nil
}

// textFormat says how a value is written in a text field. A browser changes what it is given there: it makes all line endings
// alike, and replaces NUL and bytes that are not UTF-8. Each format is chosen only for values that survive that in it.
type textFormat string

const (
	// textLF and textCRLF are legible text whose lines all end alike.
	textLF   textFormat = "lf"
	textCRLF textFormat = "crlf"
	// textEscaped has the escapes of Go for the backslash and for all that is not legible, except for line feeds.
	textEscaped textFormat = "escaped"
)

// valueText returns a value as text with line feeds.
func valueText(value []byte) (string, textFormat) {
	text := string(value)
	legible := func(lineEnd string) bool {
		for line := range strings.SplitSeq(text, lineEnd) {
			if !parse.Legible(strings.ReplaceAll(line, "\t", " ")) {
				return false
			}
		}
		return true
	}
	switch {
	case legible("\n"):
		return text, textLF
	case legible("\r\n"):
		return strings.ReplaceAll(text, "\r\n", "\n"), textCRLF
	}
	quoted := parse.Quote(text)
	return strings.NewReplacer(`\\`, `\\`, `\"`, `"`, `\n`, "\n").Replace(quoted[1 : len(quoted)-1]), textEscaped
}

// parse reads what valueText writes.
func (f textFormat) parse(text string) ([]byte, error) {
	switch f {
	case textLF:
		return []byte(text), nil
	case textCRLF:
		return []byte(strings.ReplaceAll(text, "\n", "\r\n")), nil
	case textEscaped:
		return unescape(text)
	}
	return nil, errDamagedForm
}

func unescape(text string) ([]byte, error) {
	value := make([]byte, 0, len(text))
	for rest := text; rest != ""; {
		r, multibyte, tail, err := strconv.UnquoteChar(rest, 0)
		switch {
		case err != nil:
			return nil, fmt.Errorf(`line %d has a backslash that begins no escape: write \\ for a backslash, and \x00 to \xff for a byte`,
				1+strings.Count(text[:len(text)-len(rest)], "\n"))
		case multibyte:
			value = utf8.AppendRune(value, r)
		default:
			value = append(value, byte(r))
		}
		rest = tail
	}
	return value, nil
}

// Hint says what somebody who reads or edits a text must know about its format.
func (f textFormat) Hint() string {
	return map[textFormat]string{
		textCRLF:    "The lines of this value end with CR LF.",
		textEscaped: `This value is not plain text, so it is shown with escapes: \xff is a byte, \r a carriage return, and \\ a backslash.`,
	}[f]
}

// excerpt is the beginning of a value, to be read.
type excerpt struct {
	Text   string
	Format textFormat
	// Cut is set if the value continues.
	Cut bool
}

// excerptOf returns at most so many bytes of a value. It splits neither a character nor a CR LF: the rest would look binary.
func excerptOf(value []byte, limit int) *excerpt {
	e, end := &excerpt{Cut: len(value) > limit}, min(len(value), limit)
	for e.Cut && end > limit-utf8.UTFMax && (!utf8.RuneStart(value[end]) || value[end] == '\n') {
		end--
	}
	e.Text, e.Format = valueText(value[:end])
	return e
}

// Line returns the excerpt on one line.
func (e *excerpt) Line() string {
	line := strings.Join(strings.Fields(e.Text), " ")
	if e.Cut {
		return line + "…"
	}
	return cmp.Or(line, strconv.Quote(e.Text))
}
