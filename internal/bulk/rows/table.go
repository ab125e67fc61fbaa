package rows

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"
)

// ValueForm is how the cells of a row, without the key and the time of expiry, become the value.
type ValueForm uint8

const (
	// AsText uses the text of the only cell. Several cells are joined as with AsRow.
	AsText ValueForm = iota
	// AsRow makes a row of the cells.
	AsRow
	// AsJSON makes a JSON object of texts, with the names of the header row.
	AsJSON
	// AsJSONNumbers does the same, but columns that contain only numbers become numbers.
	AsJSONNumbers
)

// ParseValueForm reads row, json or json-numbers.
func ParseValueForm(s string) (ValueForm, error) {
	switch s {
	case "row":
		return AsRow, nil
	case "json":
		return AsJSON, nil
	case "json-numbers":
		return AsJSONNumbers, nil
	}
	return 0, errors.New("want row, json or json-numbers")
}

// Columns says what the columns of a table contain.
type Columns struct {
	// Key, Value and Expires are numbers of columns, from 1. If Value is 0, all other columns make up the value, as
	// Form says. If Expires is 0, the table does not say when records expire.
	Key, Value, Expires int
	Form                ValueForm
	// Names are the names in the header row, if there is one.
	Names []string
	// Numbers are for AsJSONNumbers.
	Numbers *Numbers
}

// Table reads the records of a table.
type Table struct {
	cells   *cellReader
	columns Columns
	style   Style
	// joined is how several cells are written as one value.
	joined Dialect
}

// NewTable returns a reader of the records of a table, which begins after the header row. Rows larger than maxRowBytes
// are refused.
func NewTable(in *bufio.Reader, format Format, style Style, columns Columns, maxRowBytes int) *Table {
	t := &Table{cells: newCellReader(in, style.Dialect, maxRowBytes), columns: columns, style: style}
	t.cells.line = style.LinesBefore
	t.joined = Dialect{Separator: ',', Quotes: true}
	if format == TSV {
		t.joined = Dialect{Separator: '\t', Quotes: style.Quotes}
	}
	return t
}

// Next implements Source.
func (t *Table) Next() (Row, error) {
	c, err := t.cells.next()
	if err != nil {
		return Row{}, err
	}
	out := Row{Line: c.line, Err: c.err}
	if out.Err == nil {
		out.Record, out.Err = t.record(c)
	}
	if out.Err != nil {
		out.Record = Record{}
	}
	return out, nil
}

// quotesFlag names the flag for cells in quotes if the table has tabs, where quotes are part of the text unless it is clear that they
// are not.
func (t *Table) quotesFlag() string {
	if t.style.Quotes {
		return ""
	}
	return ", and use --quotes on"
}

// record converts a row to a record.
func (t *Table) record(c *cells) (rec Record, err error) {
	if !t.style.Bytes && !utf8.Valid(c.text) {
		return rec, errNotUTF8
	}
	if n := c.len(); t.style.Guessed && n < t.style.Width && hasLooseQuote(c.at(0), c.at(n-1)) {
		return rec, errors.New("a cell in quotes seems to have a line break: import the file again with --quotes on, or with --quotes off if the quote is part of the text")
	}
	if t.style.Guessed && t.columns.Names == nil && c.escaped() {
		return rec, errors.New(escapedCell)
	}
	c.unmark()
	n := c.len()
	for t.style.Width > 0 && n > t.style.Width && len(c.at(n-1)) == 0 {
		n--
	}
	if t.columns.Key > n {
		return rec, fmt.Errorf("the row has %d columns, but the key is in column %d", n, t.columns.Key)
	}
	if rec.Key = bytes.Clone(c.at(t.columns.Key - 1)); len(rec.Key) == 0 {
		return rec, errEmptyKey
	}
	if i := t.columns.Expires; i > 0 && i <= n && len(c.at(i-1)) > 0 {
		if err = rec.setExpiry(string(c.at(i - 1))); err != nil {
			return rec, err
		}
	}
	if i := t.columns.Value; i > 0 {
		if i <= n {
			rec.Value = bytes.Clone(c.at(i - 1))
		}
		return rec, nil
	}
	if n > t.style.Width && t.gainsColumns(n) {
		return rec, fmt.Errorf("column %d was empty in the first rows, whose values are the text of one cell: import the file again with --value-as row to keep all columns, or with --value-column to choose one", n)
	}
	rec.Value, err = t.value(c, n)
	return rec, err
}

// gainsColumns reports whether a row of n cells fills a column that was empty for Examine. Its value would be a row of
// several cells, while those of earlier rows are the text of one cell.
func (t *Table) gainsColumns(n int) bool {
	return t.columns.Form == AsText && n <= t.style.Width+t.style.EmptyColumns && t.valueCells(t.style.Width) == 1 && t.valueCells(n) > 1
}

// valueCells returns how many of the first n cells are part of the value.
func (t *Table) valueCells(n int) int {
	several := 0
	for i := range n {
		if t.columns.Uses(i) {
			several++
		}
	}
	return several
}

// value returns the value that the first n cells make up.
func (t *Table) value(c *cells, n int) ([]byte, error) {
	if t.columns.Form == AsJSON || t.columns.Form == AsJSONNumbers {
		return t.object(c, n)
	}
	// Whether the value is a single cell depends on the table, not on a row with too few cells.
	isText := t.columns.Form == AsText && t.valueCells(max(n, t.style.Width)) == 1
	if t.columns.Form == AsText && !isText && t.valueCells(t.style.Width) == 1 && !slices.Contains(c.inQuotes[:n], true) {
		return t.textWithSeparators(c, n), nil
	}
	out := make([]byte, 0, len(c.text)+n)
	first := true
	for i := range n {
		switch {
		case !t.columns.Uses(i):
			continue
		case isText:
			return append(out, c.at(i)...), nil
		case !first:
			out = append(out, t.joined.Separator)
		}
		first = false
		out = t.joined.appendCell(out, c.at(i), false)
	}
	return out, nil
}

// textWithSeparators returns the value of a row with too many cells, in a table whose value is a single cell: a text
// with commas and without quotes. It is returned as it is in the file.
func (t *Table) textWithSeparators(c *cells, n int) []byte {
	separator := []byte{t.style.Separator}
	if t.style.SkipSpaces {
		separator = append(separator, ' ')
	}
	var parts [][]byte
	for i := range n {
		if t.columns.Uses(i) {
			parts = append(parts, c.at(i))
		}
	}
	return bytes.Join(parts, separator)
}

// object makes a JSON object of the cells. Cells that are missing in a short row are empty.
func (t *Table) object(c *cells, n int) ([]byte, error) {
	if n > len(t.columns.Names) {
		return nil, fmt.Errorf("the row has %d columns, but the header row only names %d: put quotes around a cell that contains a separator%s", n, len(t.columns.Names), t.quotesFlag())
	}
	out := []byte{'{'}
	for i, name := range t.columns.Names {
		if !t.columns.Uses(i) {
			continue
		}
		if len(out) > 1 {
			out = append(out, ',')
		}
		var cell []byte
		if i < n {
			cell = c.at(i)
		}
		out = append(appendString(out, name), ':')
		numbers := t.columns.Numbers
		switch {
		case numbers == nil || !numbers.In[i] || len(cell) == 0:
			out = appendString(out, string(cell))
		case isFigure(cell, numbers.Decimal):
			out = numbers.append(out, cell)
		default:
			return nil, errNoNumber(name, cell)
		}
	}
	return append(out, '}'), nil
}

// Uses reports whether a column, from 0, is part of the value.
func (c *Columns) Uses(column int) bool { return column+1 != c.Key && column+1 != c.Expires }

// Column finds a column by its name in the header row, or by its number. Upper and lower case and spaces around a name
// only matter if another column differs in nothing else.
func (names Header) Column(wanted string) (int, error) {
	exact := func(name string) bool { return name == wanted }
	loose := func(name string) bool { return strings.EqualFold(strings.TrimSpace(name), strings.TrimSpace(wanted)) }
	for _, same := range []func(string) bool{exact, loose} {
		i := slices.IndexFunc(names, same)
		if i < 0 {
			continue
		}
		if slices.ContainsFunc(names[i+1:], same) {
			return 0, fmt.Errorf("several columns are named %q: give the column's number", wanted)
		}
		return i + 1, nil
	}
	n, err := strconv.Atoi(wanted)
	switch {
	case names == nil && (err != nil || n < 1):
		return 0, errors.New("want a column's number, from 1, or its name together with --header")
	case names != nil && (err != nil || n < 1 || n > len(names)):
		return 0, fmt.Errorf("there is no column %q: want 1 to %d or one of %s", wanted, len(names), strings.Join(names, ", "))
	}
	return n, nil
}

// Header is the names in a header row, or nil if there is none.
type Header []string

// ReadHeader reads a header row in CSV or TSV, and returns the separator as well. A CSV header without commas may be
// separated by semicolons: spreadsheets write it like that in countries with a decimal comma.
func ReadHeader(row string, format Format) (names Header, separator byte, err error) {
	row = strings.TrimPrefix(row, string(bom))
	if format == TSV {
		names, err = readHeader(row, Dialect{Separator: '\t'})
		return names, '\t', err
	}
	names, err = readHeader(row, Dialect{Separator: ',', Quotes: true})
	if err == nil && len(names) == 1 {
		if others, err := readHeader(row, Dialect{Separator: ';', Quotes: true}); err == nil && len(others) > 1 {
			return others, ';', nil
		}
	}
	return names, ',', err
}

func readHeader(row string, d Dialect) (Header, error) {
	c, err := newCellReader(bufio.NewReader(strings.NewReader(row)), d, len(row)+1).next()
	if err != nil {
		return nil, errors.New("the header row is empty")
	}
	return c.header(), c.err
}

func (c *cells) header() Header {
	c.unmark()
	var out Header
	for i := range c.len() {
		out = append(out, string(c.at(i)))
	}
	return out
}
