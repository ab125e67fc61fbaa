package rows

import (
	"bufio"
	"bytes"
	"fmt"
	"regexp"
	"strings"
)

// sampleRows is the number of rows that Examine reads.
const sampleRows = 1000

// sample is the beginning of a table, read in one dialect.
type sample struct {
	rows []cells
	// cut is set if another row has begun after them.
	cut bool
	// width is the number of columns that most rows have. fit is the share of these rows, and 0 if width is 1.
	width int
	fit   float64
	// empty is the number of columns at the end that are empty in all rows.
	empty int
}

// survey reads the beginning of a table. Unless whole is set, the last row is incomplete and left out.
func survey(head []byte, whole bool, d Dialect) sample {
	s := sample{}
	r := newCellReader(bufio.NewReaderSize(bytes.NewReader(head), 16), d, len(head)+1)
	for len(s.rows) <= sampleRows {
		c, err := r.next()
		if err != nil {
			break
		}
		s.rows = append(s.rows, cells{bytes.Clone(c.text), append([]int(nil), c.ends...), append([]bool(nil), c.inQuotes...), c.line, c.last, c.err})
	}
	if n := len(s.rows); n > 1 && (!whole || n > sampleRows) {
		s.rows, s.cut = s.rows[:n-1], true
	}
	rowsOf := map[int]int{}
	for i := range s.rows {
		rowsOf[s.rows[i].len()]++
	}
	for width, n := range rowsOf {
		if n > rowsOf[s.width] || n == rowsOf[s.width] && width > s.width {
			s.width = width
		}
	}
	if s.width > 1 {
		s.fit = float64(rowsOf[s.width]) / float64(len(s.rows))
	}
	for len(s.rows) > 1 && s.empty < s.width && s.column(s.width-1-s.empty, func(c *cells, i int) bool { return len(c.at(i)) == 0 && !c.inQuotes[i] }) {
		s.empty++
	}
	return s
}

// column reports whether a condition is true for all cells of a column.
func (s sample) column(i int, is func(*cells, int) bool) bool {
	for r := range s.rows {
		if c := &s.rows[r]; i < c.len() && !is(c, i) {
			return false
		}
	}
	return true
}

// count returns for how many cells after the first column a condition is true.
func (s sample) count(is func(*cells, int) bool) int {
	n := 0
	for r := range s.rows {
		for i := 1; i < s.rows[r].len(); i++ {
			if is(&s.rows[r], i) {
				n++
			}
		}
	}
	return n
}

// spaced reports whether the spaces after separators do not belong to the cells. skipped is the same sample without
// these spaces. A text with commas may also contain a space and a quote (He said, "hi"). So they only count if a whole
// column has them, or if more rows have the same width without the spaces.
func (s sample) spaced(skipped sample) bool {
	bare := func(c *cells, i int) bool { return !c.inQuotes[i] && len(c.at(i)) > 0 }
	begins := func(with string) func(*cells, int) bool {
		return func(c *cells, i int) bool { return bare(c, i) && bytes.HasPrefix(c.at(i), []byte(with)) }
	}
	if s.count(begins(` "`)) > 0 {
		if skipped.fit > s.fit {
			return true
		}
		for i := 1; i < s.width; i++ {
			if s.column(i, begins(` "`)) {
				return true
			}
		}
	}
	n := s.count(bare)
	return n > 1 && len(s.rows) > 1 && n == s.count(begins(" "))
}

// quotedTabs reports whether the cells of a table with tabs are in quotes, as spreadsheets write them. Quotes may also
// be part of a text, such as a JSON string. They are not if all cells have them, if some cells have doubled quotes
// inside, or if some contain a comma and rows end as on Windows.
func (s sample) quotedTabs(windows bool) bool {
	all, cellsWith := true, 0
	for r := range s.rows {
		c := &s.rows[r]
		for i := range c.len() {
			text := c.at(i)
			if !isQuoted(text) {
				all = all && len(text) == 0
				continue
			}
			cellsWith++
			if hasDoubledQuotes(text) || windows && bytes.IndexByte(text, ',') >= 0 {
				return true
			}
		}
	}
	return all && cellsWith > 0 && s.width > 1
}

func isQuoted(text []byte) bool {
	return len(text) > 1 && text[0] == '"' && text[len(text)-1] == '"'
}

// hasDoubledQuotes reports whether a text in quotes has quotes inside, each of them doubled.
func hasDoubledQuotes(text []byte) bool {
	if !isQuoted(text) {
		return false
	}
	inner := text[1 : len(text)-1]
	doubled := bytes.Count(inner, []byte(`""`))
	return doubled > 0 && bytes.Count(inner, []byte{'"'}) == 2*doubled
}

// titled returns an error if there seems to be a title or a comment above the table.
func (s sample) titled(header bool, linesBefore int) error {
	width := s.width - s.empty
	if len(s.rows) < 2 || width < 2 {
		return nil
	}
	first := &s.rows[0]
	filled := first.filled()
	above := filled == 1 && s.rows[1].line > first.last+1 || // an empty row follows
		first.len() == 1 && bytes.HasPrefix(first.text, []byte{'#'})
	if below := (sample{rows: s.rows[1:], width: s.width, empty: s.empty}); filled == 1 && below.namesKeyAndValue() {
		above = true
	}
	if header {
		above = above || len(first.at(0)) > 0 && filled*2 <= width
	}
	if !above {
		return nil
	}
	skip := first.line
	for i := range s.rows {
		if s.rows[i].filled()*2 > width {
			skip = s.rows[i].line - 1
			break
		}
	}
	return Ambiguous("line %d fills %d of %d columns, so it seems to be a title or a comment above the table: delete it, or skip it with --skip-lines %d (--skip-lines 0 reads it as a row)",
		linesBefore+first.line, filled, width, linesBefore+max(skip, first.line))
}

// notes returns remarks about what the user may not expect.
func (s sample) notes(linesBefore int) (out []string) {
	if s.width == 1 {
		out = append(out, "the rows have only one column, so the values are empty: if a character separates keys and values, give it with --separator")
	}
	if line := s.lineWith(func(text []byte) bool { return string(text) == `\N` }); line > 0 {
		out = append(out, fmt.Sprintf(`line %d contains \N, which PostgreSQL and MySQL write for NULL: it is stored as text, and so are escapes such as \n and \\; to avoid that, export the table as csv`, linesBefore+line))
	}
	if line := s.lineWith(shortenedNumber.Match); line > 0 {
		out = append(out, fmt.Sprintf("line %d contains a number such as 4.00638E+12, where a spreadsheet has left out digits: if it is a code, format its column as text, enter the code again and save the file", linesBefore+line))
	}
	return out
}

// shortenedNumber matches how spreadsheets write whole numbers of 12 digits and more.
var shortenedNumber = regexp.MustCompile(`^[1-9]([.,][0-9]{1,5})?E\+(1[1-9]|2[0-9])$`)

// lineWith returns the first line with a cell without quotes for which a condition is true, or 0.
func (s sample) lineWith(is func(text []byte) bool) int {
	for r := range s.rows {
		c := &s.rows[r]
		for i := range c.len() {
			if !c.inQuotes[i] && is(c.at(i)) {
				return c.line
			}
		}
	}
	return 0
}

// assignment returns the character that separates keys and values in a file with lines such as KEY=value or
// key: value, or 0.
func (s sample) assignment() byte {
	if s.width != 1 {
		return 0
	}
	for _, mark := range []string{"=", ": "} {
		with, without := 0, 0
		for r := range s.rows {
			switch cell := s.rows[r].at(0); {
			case bytes.HasPrefix(cell, []byte{'#'}): // a comment
			case !s.rows[r].inQuotes[0] && bytes.Contains(cell, []byte(mark)):
				with++
			default:
				without++
			}
		}
		if with > 1 && without == 0 {
			return mark[0]
		}
	}
	return 0
}

// unnamed reports whether the first row seems to be a header row: its first name is a common one, or a column contains
// numbers in all other rows.
func (s sample) unnamed() bool {
	if len(s.rows) < 2 && !s.cut || s.rows[0].filled() < s.width || s.width < 2 {
		return false
	}
	switch strings.ToLower(string(s.rows[0].at(0))) {
	case "id", "key", "name", "email":
		return true
	}
	isFigure := func(text []byte) bool {
		return len(bytes.Trim(text, "0123456789.,-:/ ")) == 0 && bytes.ContainsAny(text, "0123456789")
	}
	rest := sample{rows: s.rows[1:]}
	for i := range s.width {
		if len(rest.rows) > 1 && !bytes.ContainsAny(s.rows[0].at(i), "0123456789") && rest.column(i, func(c *cells, i int) bool { return isFigure(c.at(i)) }) {
			return true
		}
	}
	return false
}

// namesKeyAndValue reports whether the table has two columns, which its first row calls key and value, in any order.
func (s sample) namesKeyAndValue() bool {
	if len(s.rows) == 0 || s.width-s.empty != 2 || s.rows[0].len() < 2 || s.rows[0].filled() != 2 {
		return false
	}
	name := func(i int) string { return strings.ToLower(string(bytes.TrimSpace(s.rows[0].at(i)))) }
	return name(0) == "key" && name(1) == "value" || name(0) == "value" && name(1) == "key"
}
