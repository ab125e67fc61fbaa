package terminal

import (
	"fmt"
	"io"
	"strconv"
	"strings"
	"sync"
	"unicode"
	"unicode/utf8"
)

// Keys, values and names come from other users. A terminal obeys the control characters in them: they can change its title, fill the
// clipboard, or hide and reorder text. So everything that kvctl writes to a terminal passes an escaper, and no command has to think of it.

// EscapeControls makes Stdout and Stderr escape control characters if they are terminals. Pipes and files get the exact bytes.
func (t *Terminal) EscapeControls() {
	if t.StdoutIsTerminal {
		t.Stdout = &escaper{terminal: t.Stdout}
	}
	if t.StderrIsTerminal {
		t.Stderr = &escaper{terminal: t.Stderr}
	}
}

// Unescaped returns the stream behind Stdout or Stderr. It is for kvctl's own control sequences, and for programs that kvctl runs.
func Unescaped(w io.Writer) io.Writer {
	if e, ok := w.(*escaper); ok {
		return e.terminal
	}
	return w
}

// escaper writes escaped text to a terminal.
type escaper struct {
	terminal io.Writer
	mu       struct {
		sync.Mutex
		// partial is the incomplete character with which the last write has ended. A buffered writer may split any character.
		partial string
	}
}

// Write implements io.Writer.
func (e *escaper) Write(p []byte) (int, error) {
	if _, err := io.WriteString(e.terminal, escape(e.wholeCharacters(p))); err != nil {
		return 0, err
	}
	return len(p), nil
}

// wholeCharacters returns the text that can be written now, and keeps an incomplete last character for the next write.
func (e *escaper) wholeCharacters(p []byte) string {
	e.mu.Lock()
	defer e.mu.Unlock()
	text := e.mu.partial + string(p)
	end := max(len(text)-utf8.UTFMax+1, 0)
	for end < len(text) && utf8.FullRuneInString(text[end:]) {
		end++
	}
	e.mu.partial = text[end:]
	return text[:end]
}

// escape replaces control characters, and bytes that are not UTF-8, by the escapes of Go. DEL and the characters above it get the form
// \u009b. Encoders of JSON leave only those in a document, so the document keeps its meaning.
func escape(text string) string {
	var out strings.Builder
	for text != "" {
		r, size := utf8.DecodeRuneInString(text)
		invalid := r == utf8.RuneError && size == 1
		switch {
		case invalid || (isControl(r) && r < deleteKey):
			out.WriteString(strings.Trim(strconv.Quote(text[:size]), `"`))
		case isControl(r):
			fmt.Fprintf(&out, `\u%04x`, r)
		default:
			out.WriteString(text[:size])
		}
		text = text[size:]
	}
	return out.String()
}

// isControl reports whether a character controls a terminal, or reorders the text after it. Newlines and tabs lay out the output itself.
// The marks of direction are a normal part of Arabic and Hebrew text, and reorder no more than a letter does.
func isControl(r rune) bool {
	switch r {
	case '\n', '\t', '\u061c', '\u200e', '\u200f':
		return false
	}
	return unicode.IsControl(r) || unicode.Is(unicode.Bidi_Control, r)
}
