package rows

import (
	"bytes"
	"cmp"
	"strconv"
	"strings"
	"unicode/utf8"
)

// In a table with tabs, a quote may be part of a text, or enclose a cell that contains a line break or a tab. The second shows
// when the row is read without regard to quotes: it then has too few or too many columns, and a cell on each side of the break has
// an odd number of quotes. This file finds such cells.

// enclosing finds cells in quotes among the rows of a table with tabs, which were read without regard to quotes.
type enclosing struct {
	width int // of the table
	// open is the column of the cell that begins with a quote that has not ended yet, or 0. openLine is its line, and openWidth how
	// many columns that seems to have.
	open, openLine, openWidth int
	// found is the line of the first cell with a line break or a tab, stray that of the first quote that encloses nothing. Both may be 0.
	found, stray int
}

func oddQuotes(text []byte) bool { return bytes.Count(text, []byte{'"'})%2 == 1 }

// hasLooseQuote reports whether a row with these first and last cells could continue a cell in quotes, or end within one.
func hasLooseQuote(first, last []byte) bool { return oddQuotes(first) || oddQuotes(last) }

// closing returns the first cell from some on that could end a cell in quotes, or the number of cells.
func closing(c *cells, from int) int {
	for from < c.len() && !oddQuotes(c.at(from)) {
		from++
	}
	return from
}

// add looks at the next row.
func (e *enclosing) add(c *cells) {
	n := c.len()
	if e.open > 0 {
		switch end := closing(c, 0); {
		case n == 1 && end == n:
			return // a line in the middle of the cell
		case end < n && e.open+n-1-end == e.width && (e.openWidth != e.width || n != e.width): // else they are two rows
			e.found = cmp.Or(e.found, e.openLine)
			e.open = 0
			return
		}
		e.stray = cmp.Or(e.stray, e.openLine)
		e.open = 0
	}
	for i := 0; i < n; i++ {
		if text := c.at(i); len(text) == 0 || text[0] != '"' || !oddQuotes(text) {
			continue
		}
		end := closing(c, i+1)
		if end == n {
			e.open, e.openLine, e.openWidth = i+1, c.line, n
			return
		}
		if n-(end-i) != e.width {
			e.stray = cmp.Or(e.stray, c.line)
			return
		}
		e.found = cmp.Or(e.found, c.line)
		i = end
	}
}

// decide reports whether the cells of the table are in quotes.
func (e *enclosing) decide(linesBefore int) (bool, error) {
	if e.open > 0 {
		e.stray = cmp.Or(e.stray, e.openLine)
	}
	if e.found > 0 && e.stray > 0 {
		return false, Ambiguous("the quote in line %d seems to begin a cell with a line break or a tab, and the one in line %d to be part of the text: use --quotes on or --quotes off",
			linesBefore+e.found, linesBefore+e.stray)
	}
	return e.found > 0, nil
}

// encloses reports whether the cells of a table with tabs are in quotes because some have line breaks or tabs. It reads the whole
// input if it can read it again, else what head has of it.
func (a Asked) encloses(head []byte, whole bool, width, linesBefore int) (bool, error) {
	e := enclosing{width: width}
	if a.Again == nil || whole {
		s := survey(head, whole, Dialect{Separator: '\t'})
		for i := range s.rows {
			e.add(&s.rows[i])
		}
		if !whole {
			e.open = 0 // it may end in what comes later
		}
		return e.decide(linesBefore)
	}
	if err := a.readAgain(linesBefore, Dialect{Separator: '\t'}, len(head)+1<<20, e.add); err != nil {
		return false, err
	}
	return e.decide(linesBefore)
}

const escapedCell = "a cell has quotes and backslashes, as kvctl scan prints them for people: copy records with kvctl export --format jsonl, " +
	"or import the backslashes as text with --quotes off or --quotes on"

// isEscaped reports whether kvctl scan could have printed a cell for bytes that it does not show as they are.
func isEscaped(cell []byte) bool {
	if !isQuoted(cell) || bytes.IndexByte(cell, '\\') < 0 {
		return false
	}
	text, err := strconv.Unquote(string(cell))
	return err == nil && (text[0] == '"' || !utf8.ValidString(text) || strings.ContainsFunc(text, func(r rune) bool { return !strconv.IsPrint(r) }))
}

// escaped reports whether a row could be a line of kvctl scan with such a cell.
func (c *cells) escaped() bool { return c.len() == 2 && (isEscaped(c.at(0)) || isEscaped(c.at(1))) }
