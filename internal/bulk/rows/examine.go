package rows

import (
	"bufio"
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
)

// Style is how a table is written, as far as its beginning shows.
type Style struct {
	Dialect
	// Width is the number of columns that most rows have, without empty ones at the end. Empty cells after them are
	// left out.
	Width int
	// EmptyColumns is the number of empty columns at the end. Later rows may fill them.
	EmptyColumns int
	// Bytes is set if cells may contain any bytes.
	Bytes bool
	// LinesBefore is the number of lines before the first row.
	LinesBefore int
	// Guessed is set if the table has tabs, and its beginning gave no reason to think that cells are in quotes.
	Guessed bool
	// Notes are remarks for the user.
	Notes []string
}

// Asked is what the user says about a table. Everything else is detected.
type Asked struct {
	Format    Format // TSV or CSV
	Separator byte
	// Quotes is "on", "off" or empty.
	Quotes string
	Header bool
	// NoHeader is set if the user says that there is no header row.
	NoHeader  bool
	SkipLines int
	// FirstIsRow is set if the first line is a row, even if it looks like a title.
	FirstIsRow bool
	Bytes      bool
	// Spreadsheet is set for a file that only spreadsheets write: UTF-16 with tabs.
	Spreadsheet bool
	// Again opens the input once more, because some questions need all of it. It is nil for a stream.
	Again func() (*bufio.Reader, error)
	// Decimal is the character before the decimals of numbers, or 0.
	Decimal byte
	// Live is set if more input may come later, so that Examine waits for two lines only.
	Live bool
}

// AmbiguousError is the error of a file that can be read in several ways, or that contains no table. It names the flag
// that decides.
type AmbiguousError struct{ text string }

func (e AmbiguousError) Error() string { return e.text }

// Ambiguous returns an AmbiguousError.
func Ambiguous(format string, args ...any) error { return AmbiguousError{fmt.Sprintf(format, args...)} }

// ErrNoHeader is returned if the input ends before the header row.
var ErrNoHeader = errors.New("the input is empty and has no header row, which --header requires: check the program that wrote it")

var (
	bom   = []byte("\ufeff")
	fence = []byte("```")
)

// separators are the separators that files in the format CSV have in practice.
var separators = []byte{',', ';', '\t', '|'}

var separatorNames = map[byte]string{',': "a comma", ';': "a semicolon", '\t': "a tab", '|': "a vertical bar", ' ': "a space", '=': "an equals sign", ':': "a colon"}

// ParseSeparator reads a single character, or tab.
func ParseSeparator(s string) (byte, error) {
	switch {
	case s == "tab" || s == `\t`:
		return '\t', nil
	case len(s) == 1 && s[0] != '"' && s[0] != '\n' && s[0] != '\r':
		return s[0], nil
	}
	return 0, errors.New("want one character, such as ; or |, or tab")
}

// SeparatorName returns the name of a separator, for messages.
func SeparatorName(b byte) string {
	if name, ok := separatorNames[b]; ok {
		return name
	}
	return fmt.Sprintf("%q", b)
}

// Examine detects how a table is written. It also reads what is before the first row: lines to skip, and the header
// row.
func Examine(in *bufio.Reader, a Asked) (Style, Header, error) {
	s := Style{Bytes: a.Bytes}
	for ; s.LinesBefore < a.SkipLines; s.LinesBefore++ {
		if _, err := readLine(in); err != nil {
			break
		}
	}
	head, whole, err := peek(in, a.Live)
	if err != nil {
		return s, nil, err
	}
	if bytes.HasPrefix(head, fence) {
		return s, nil, Ambiguous(fenced)
	}
	if line := drawnLine(head); line > 0 && !a.FirstIsRow {
		return s, nil, Ambiguous("line %d only draws a line, so the table was written for people to read: export it as csv, for example with psql --csv or mysql --batch (--skip-lines 0 reads the line as a row)", s.LinesBefore+line)
	}
	if sep, ok := sepLine(head); ok && a.Format == CSV {
		a.Separator = cmp.Or(a.Separator, sep)
		s.LinesBefore++
		line, _ := readLine(in)
		head = head[min(len(line), len(head)):]
	}
	if s.Dialect, err = dialectOf(head, whole, a, s.LinesBefore); err != nil {
		return s, nil, err
	}
	s.Guessed = a.Format == TSV && a.Quotes == "" && !s.Quotes
	s.FirstOnly = a.Separator != 0 && survey(head, whole, Dialect{}).assignment() == a.Separator
	found := survey(head, whole, s.Dialect)
	if s.Quotes {
		without := s.Dialect
		without.SkipSpaces = true
		if skipped := survey(head, whole, without); found.spaced(skipped) {
			s.Dialect, found = without, skipped
		}
	}
	if sep := found.assignment(); sep != 0 && a.Separator == 0 {
		return s, nil, Ambiguous("every line has %s and no other separator: use --separator '%c' if it separates key and value, or --separator tab if each line is a key", SeparatorName(sep), sep)
	}
	if !a.FirstIsRow {
		if err := found.titled(a.Header, s.LinesBefore); err != nil {
			return s, nil, err
		}
	}
	if !a.Header && !a.NoHeader && !a.FirstIsRow && (found.namesKeyAndValue() || found.unnamed()) {
		line, key := s.LinesBefore+found.rows[0].line, string(found.rows[0].at(0))
		switch {
		case found.namesKeyAndValue():
			a.Header = true
			s.Notes = append(s.Notes, fmt.Sprintf("line %d is taken as the header row: use --header=false to store it as a record", line))
		case found.width > 2, key == "key": // so kvctl export begins the columns of JSON objects
			return s, nil, Ambiguous("line %d seems to name the columns: use --header if it does, or --header=false to store it as a record", line)
		default: // exports have two columns, and their first record may look like a header by chance
			s.Notes = append(s.Notes, fmt.Sprintf("line %d looks like a header row, but is stored as a record: if it names the columns, delete the key %q, and use --header", line, key))
		}
	}
	s.Width, s.EmptyColumns = found.width-found.empty, found.empty
	s.Notes = append(s.Notes, found.notes(s.LinesBefore)...)
	if !a.Header {
		return s, nil, nil
	}
	r := newCellReader(in, s.Dialect, len(head)+1<<20)
	r.line = s.LinesBefore
	row, err := r.next()
	switch {
	case errors.Is(err, io.EOF):
		return s, nil, ErrNoHeader
	case err != nil:
		return s, nil, err
	case row.err != nil:
		return s, nil, fmt.Errorf("header row: %w", row.err)
	}
	s.LinesBefore = r.line
	if r.afterReturn { // skip the line feed of its CRLF
		if next, err := in.Peek(1); err == nil && next[0] == '\n' {
			_, _ = in.Discard(1)
		}
	}
	names := row.header()
	for i := range names {
		names[i] = strings.TrimSpace(names[i])
	}
	for len(names) > s.Width && strings.TrimSpace(names[len(names)-1]) == "" {
		names = names[:len(names)-1]
	}
	return s, names, nil
}

// readAgain opens the input once more, skips some lines, and calls add for each row that is not refused.
func (a Asked) readAgain(lines int, d Dialect, maxRowBytes int, add func(*cells)) error {
	in, err := a.Again()
	if err != nil {
		return err
	}
	for range lines {
		if _, err := readLine(in); err != nil {
			break // the end, or what the next read returns, too
		}
	}
	for r := newCellReader(in, d, maxRowBytes); ; {
		switch row, err := r.next(); {
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
			return err
		case row.err == nil:
			add(row)
		}
	}
}

// peek returns the beginning of the input, and whether that is the whole input.
func peek(in *bufio.Reader, live bool) (head []byte, whole bool, err error) {
	for n := 1; ; n = in.Buffered() + 1 {
		if n > in.Size() {
			head, _ = in.Peek(in.Size())
			return head, false, nil
		}
		_, err := in.Peek(n)
		head, _ = in.Peek(in.Buffered())
		switch {
		case errors.Is(err, io.EOF):
			return head, true, nil
		case err != nil:
			return nil, false, err
		case live && bytes.Count(head, []byte{'\n'}) > 1:
			return head, false, nil
		}
	}
}

// readLine reads up to and including the next line break.
func readLine(in *bufio.Reader) ([]byte, error) {
	var out []byte
	for {
		b, err := in.ReadByte()
		if err != nil {
			return out, err
		}
		if out = append(out, b); b == '\n' {
			return out, nil
		}
		if b == '\r' {
			if next, err := in.Peek(1); err != nil || next[0] != '\n' {
				return out, nil
			}
		}
	}
}

// sepLine returns the separator of a line such as sep=; which programs write for Excel.
func sepLine(head []byte) (byte, bool) {
	if len(head) < 6 || !strings.EqualFold(string(head[:4]), "sep=") || head[5] != '\r' && head[5] != '\n' {
		return 0, false
	}
	return head[4], true
}

// drawnLine returns the number of the first line that only draws a line, or 0. Databases draw such tables on terminals
// (---+---), and Markdown has them (|---|---|). The line is above or below the names of the columns.
func drawnLine(head []byte) int {
	const strokes = "-─═"
	for i, line := range bytes.SplitN(head, []byte{'\n'}, 4) {
		line = bytes.TrimSpace(line)
		isLong := slices.ContainsFunc([]string{"--", "──", "══"}, func(s string) bool { return bytes.Contains(line, []byte(s)) })
		isDrawn := len(bytes.Trim(line, strokes+"+|: │┌┬┐├┼┤└┴┘╭╮╰╯║╔╦╗╠╬╣╚╩╝╞╪╡")) == 0
		if i < 3 && isLong && isDrawn && len(bytes.Trim(line, strokes)) > 0 {
			return i + 1
		}
	}
	return 0
}

// dialectOf detects the separator, and whether cells are in quotes.
func dialectOf(head []byte, whole bool, a Asked, linesBefore int) (Dialect, error) {
	d := Dialect{Separator: a.Separator, Quotes: a.Format == CSV}
	if d.Separator == 0 && a.Format == TSV {
		d.Separator = '\t'
		if found := survey(head, whole, d); found.width == 1 {
			for _, sep := range separators {
				other := survey(head, whole, Dialect{Separator: sep, Quotes: true})
				if len(other.rows) > 1 && other.fit == 1 {
					return d, Ambiguous("no row has a tab: the columns seem to be separated by %s, so use --format csv, or --separator tab if each row is a key", SeparatorName(sep))
				}
			}
		}
	}
	switch {
	case a.Quotes != "":
		d.Quotes = a.Quotes == "on"
	case a.Format == TSV:
		found := survey(head, whole, d)
		if !a.Spreadsheet && !a.Header && slices.ContainsFunc(found.rows, func(c cells) bool { return c.escaped() }) {
			return d, Ambiguous(escapedCell)
		}
		d.Quotes = a.Spreadsheet || found.quotedTabs(bytes.Contains(head, []byte("\r\n")))
		if !d.Quotes && d.Separator == '\t' {
			var err error
			if d.Quotes, err = a.encloses(head, whole, found.width, linesBefore); err != nil {
				return d, err
			}
		}
	}
	if d.Separator != 0 {
		return d, nil
	}
	var err error
	d.Separator, err = separatorOf(head, whole)
	return d, err
}

// separatorOf returns the separator with which most rows have the same number of columns. It prefers a comma, unless
// all keys would then contain another candidate: in a table with semicolons, each row may also contain a comma
// (1;Rome;12,50).
func separatorOf(head []byte, whole bool) (byte, error) {
	best, found := byte(','), survey(head, whole, Dialect{Separator: ',', Quotes: true})
	for _, sep := range separators[1:] {
		other := survey(head, whole, Dialect{Separator: sep, Quotes: true})
		inKeys := found.fit > 0 && found.column(0, func(c *cells, i int) bool { return bytes.IndexByte(c.at(i), sep) >= 0 })
		switch {
		case other.fit > found.fit, other.fit == found.fit && inKeys && other.width > found.width:
			best, found = sep, other
		case other.fit == found.fit && inKeys && other.width == found.width:
			return 0, Ambiguous("the columns may be separated by %s or by %s: choose with --separator '%c' or --separator '%c'",
				SeparatorName(best), SeparatorName(sep), best, sep)
		}
	}
	return best, nil
}
