package rows

import (
	"bufio"
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"
)

// Spreadsheet writes records as rows of a table.
type Spreadsheet struct {
	Format    Format // TSV or CSV
	KeyColumn int    // from 1
	// Separator separates the cells of CSV. Default ','.
	Separator byte
	// Spread writes a value that is itself a row as its columns. TSV always does. Tabs says that tabs separate them in
	// the value, and not commas.
	Spread, Tabs bool
	// Columns is how many columns each value has. Others are refused. 0: any number.
	Columns int
	// Names are those of all columns. With them, Spread also writes the fields of JSON objects as columns.
	Names Header
	// Expires adds a last column with the time at which a record expires.
	Expires bool
	// Verbatim writes cells that a spreadsheet would run as formulas without textMark.
	Verbatim bool
	// Marked counts the records that were written with textMark.
	Marked int64
	// open is set if the last row of TSV ends with a cell that begins with a quote and does not end with one.
	open bool
	// escaped is set if a row of TSV could be taken for a line of kvctl scan with escapes.
	escaped bool
	// widest is the number of columns of the widest row of TSV, and narrowestLoose that of the narrowest one with a loose quote, or 0.
	widest, narrowestLoose int
}

// Append appends the row of a record to dst, without a line break. If reading the row would not return the same record,
// it returns an error and dst unchanged. See also NeedsQuotesOff.
func (s *Spreadsheet) Append(dst []byte, rec Record) ([]byte, error) {
	if len(rec.Key) == 0 {
		return dst, errEmptyKey
	}
	if s.Columns > 0 && s.columnsOf(rec.Value) != s.Columns {
		return dst, fmt.Errorf("the value does not have the same %d columns as the first ones: export with --format jsonl", s.Columns)
	}
	var values [][]byte
	switch {
	case s.Format == TSV:
		if why := notTSV(rec); why != nil {
			return dst, why
		}
		values = bytes.Split(rec.Value, []byte{'\t'})
	case s.Spread && len(s.Names) > 1 && isObject(rec.Value):
		var err error
		if values, err = s.objectCells(rec.Value); err != nil {
			return dst, err
		}
	case s.Spread && s.Tabs:
		values = tabCells(rec.Value)
	case s.Spread:
		var err error
		if values, err = oneRow(rec.Value, Dialect{Separator: ',', Quotes: true}); err != nil {
			return dst, err
		}
	default:
		values = [][]byte{rec.Value}
	}
	if len(values) < s.KeyColumn-1 {
		return dst, fmt.Errorf("the value has %d columns, too few to make the key column %d", len(values), s.KeyColumn)
	}
	row, d := slices.Insert(values, s.KeyColumn-1, rec.Key), Dialect{Separator: '\t'}
	marked := s.mark(row)
	if s.Format == CSV {
		d = Dialect{Separator: cmp.Or(s.Separator, ','), Quotes: true}
	} else if !s.admitTSV(row) {
		return dst, errNotTSV
	}
	if marked {
		s.Marked++
	}
	for i, cell := range row {
		if i > 0 {
			dst = append(dst, d.Separator)
		}
		dst = d.appendCell(dst, cell, s.Format == CSV && looksOdd(cell))
	}
	if s.Expires {
		dst = append(dst, d.Separator)
		switch {
		case rec.Never:
			dst = append(dst, never...)
		case !rec.ExpiresAt.IsZero():
			dst = appendTime(dst, rec.ExpiresAt)
		}
	}
	return dst, nil
}

// looksOdd reports whether a cell needs quotes although it contains no separator, because Examine or other programs
// could misunderstand it.
func looksOdd(cell []byte) bool {
	if len(cell) == 0 {
		return false
	}
	first, last := cell[0], cell[len(cell)-1]
	return first == ' ' || last == ' ' || first == '#' || first == 0xef || bytes.ContainsAny(cell, ",;\t|`=")
}

var errNotTSV = errors.New("reading the record from tsv would change it: write it as csv or jsonl")

// admitTSV notes the next row of the file. It reports false instead if quotes in its cells would be taken for those around a cell with
// a tab or a line break: see enclosing.
func (s *Spreadsheet) admitTSV(cells [][]byte) bool {
	odd, begins := 0, false
	for _, c := range cells {
		if oddQuotes(c) {
			odd++
			begins = begins || c[0] == '"'
		}
	}
	if odd > 0 && s.open || odd > 1 && begins {
		return false
	}
	n := len(cells)
	s.escaped = s.escaped || n == 2 && slices.ContainsFunc(cells, isEscaped)
	s.open, s.widest = begins, max(s.widest, n)
	if hasLooseQuote(cells[0], cells[n-1]) {
		s.narrowestLoose = min(cmp.Or(s.narrowestLoose, n), n)
	}
	return true
}

// NeedsQuotesOff reports whether an import may refuse some of the rows so far, unless it is told that quotes are part of the text. A
// short row with a loose quote looks just like a piece of a row with a line break. Append cannot refuse it, because only later rows
// may make it short.
func (s *Spreadsheet) NeedsQuotesOff() bool {
	return s.escaped || s.narrowestLoose > 0 && s.narrowestLoose < s.widest
}

// notTSV returns why TSV cannot represent a record, or nil.
func notTSV(rec Record) error {
	switch {
	case bytes.IndexByte(rec.Key, '\t') >= 0:
		return errors.New("the key contains a tab: write it as csv or jsonl")
	case bytes.ContainsAny(rec.Key, "\r\n"):
		return errors.New("the key contains a line break: write it as csv or jsonl")
	case bytes.ContainsAny(rec.Value, "\r\n"):
		return errors.New("the value contains a line break: write it as csv or jsonl")
	case bytes.HasSuffix(rec.Value, []byte{'\t'}) || isQuoted(rec.Key) || isBlank(rec.Key) || bytes.HasPrefix(rec.Key, bom) || bytes.HasPrefix(rec.Key, fence) ||
		slices.ContainsFunc(bytes.Split(rec.Value, []byte{'\t'}), hasDoubledQuotes):
		return errNotTSV
	}
	return nil
}

// oneRow returns the cells of a value that is a row. It ignores line breaks at the end, because earlier
// versions of kvctl import kept the carriage return of a row there.
func oneRow(value []byte, d Dialect) (all [][]byte, _ error) {
	r := newCellReader(bufio.NewReader(bytes.NewReader(value)), d, len(value)+1)
	if err := r.read(); err != nil {
		return [][]byte{nil}, nil // an empty value is one empty cell
	}
	first := r.row
	first.text = bytes.Clone(first.text)
	for i := range first.len() {
		all = append(all, first.at(i))
	}
	if first.err == nil {
		if _, err := r.next(); err == nil {
			first.err = errors.New("the value has several lines, so it is not a row of columns: export it without --value-as row")
		}
	}
	if first.err != nil && bytes.HasPrefix(value, []byte{'{'}) { // kvctl import --value-as json makes them
		first.err = errors.New("the value is a JSON object and not a row of columns: export it as one column, with --value-as text")
	}
	return all, first.err
}
