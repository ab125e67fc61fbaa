package rows

import (
	"bytes"
	"regexp"
	"slices"
	"strings"
)

// textMark is put before a cell that a spreadsheet would run as a formula, and is removed from a cell that is read. The apostrophe
// makes the cell text. The invisible word joiner after it shows that an export added the apostrophe: files of other programs have
// cells such as '+49 too, and those must not change. A mark in each cell, unlike one at the top of the file, survives head, sort
// and split, and the export need not know its later rows.
var textMark = []byte("'\u2060")

// negativeNumber matches the cells that begin with a minus sign and are no formula.
var negativeNumber = regexp.MustCompile(`^-\d+([.,]\d+)*([eE][+-]?\d+)?$`)

// isFormula reports whether a spreadsheet could run a cell. Some spreadsheets skip white space before a formula. They also remove
// the quotes around a cell of TSV, which writes the quotes of a text as they are.
func isFormula(cell []byte, format Format) bool {
	skipped := " \t\r\n"
	if format == TSV {
		skipped += `"`
	}
	text := bytes.TrimLeft(cell, skipped)
	if len(text) == 0 || strings.IndexByte("=+-@", text[0]) < 0 {
		return false
	}
	return !negativeNumber.Match(cell)
}

// needsMark reports whether a cell is written with textMark. A text that begins with the mark gets a second one, because reading removes one.
func (s *Spreadsheet) needsMark(cell []byte) bool {
	return bytes.HasPrefix(cell, textMark) || (!s.Verbatim && isFormula(cell, s.Format))
}

// mark puts textMark before the cells that need it, and reports whether any did.
func (s *Spreadsheet) mark(row [][]byte) (marked bool) {
	for i, cell := range row {
		if s.needsMark(cell) {
			row[i] = slices.Concat(textMark, cell)
			marked = true
		}
	}
	return marked
}

// MarkHeader returns a header row that the user has given, with the names in it. It is unchanged unless a name needs textMark.
func (s *Spreadsheet) MarkHeader(row string, names Header) string {
	if slices.ContainsFunc(names, func(name string) bool { return s.needsMark([]byte(name)) }) {
		return s.rowOfNames(names)
	}
	return row
}

// unmark removes textMark from the beginning of each cell.
func (c *cells) unmark() {
	if !bytes.Contains(c.text, textMark) {
		return
	}
	text, start := c.text[:0], 0
	for i, end := range c.ends {
		text = append(text, bytes.TrimPrefix(c.text[start:end], textMark)...)
		c.ends[i], start = len(text), end
	}
	c.text = text
}
