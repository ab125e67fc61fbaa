package rows

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// Numbers says which columns of a table contain numbers, and how these are written. A column either contains numbers only, or
// texts only, so that a report sees all of its values.
type Numbers struct {
	// Decimal is the character before the decimals, a point or a comma. The other one may separate thousands.
	Decimal byte
	// In says of each column, from 0, whether it contains numbers.
	In []bool
	// Notes say why columns that seem to contain numbers stay text.
	Notes []string
}

// maxDigits is how many digits a number may have before its decimals. Longer ones are codes, and many programs cannot calculate with
// them.
const maxDigits = 15

// isFigure reports whether a text is a number with a given character before the decimals. Codes, such as 0123, +49 or 2E3, are not.
func isFigure(text []byte, decimal byte) bool {
	group := byte('.' + ',' - decimal)
	if len(text) > 0 && text[0] == '-' {
		text = text[1:]
	}
	digits, sinceGroup, grouped := 0, 0, false
	for i, b := range text {
		switch {
		case b >= '0' && b <= '9':
			digits++
			sinceGroup++
		case b == group:
			if sinceGroup == 0 || sinceGroup > 3 || grouped && sinceGroup != 3 {
				return false
			}
			grouped, sinceGroup = true, 0
		case b == decimal:
			if sinceGroup == 0 || grouped && sinceGroup != 3 {
				return false
			}
			for _, b := range text[i+1:] {
				if b < '0' || b > '9' {
					return false
				}
			}
			return i+1 < len(text) && digits <= maxDigits && (text[0] != '0' || i == 1)
		default:
			return false
		}
	}
	return digits > 0 && digits <= maxDigits && (!grouped || sinceGroup == 3) && (text[0] != '0' || len(text) == 1)
}

// append appends a number as JSON writes it.
func (n *Numbers) append(dst, text []byte) []byte {
	for _, b := range text {
		switch {
		case b == n.Decimal:
			dst = append(dst, '.')
		case b != '.' && b != ',':
			dst = append(dst, b)
		}
	}
	return dst
}

// figures is what is known of a column.
type figures struct {
	filled bool
	// isPoint and isComma are set while all cells are numbers with that character before the decimals.
	isPoint, isComma bool
	// point and comma are cells that are only numbers with that character, unsure one that is a number with both, but not the same.
	point, comma, unsure string
	// notPoint and notComma are the first cells that are no numbers with that character.
	notPoint, notComma cellAt
	// sampled counts the first filled cells, and numeric those of them that people would call numbers.
	sampled, numeric int
}

// cellAt is the beginning of a cell, with its line.
type cellAt struct {
	text string
	line int
}

// looksNumeric matches numbers in the forms that isFigure accepts and in those that it does not: 1.25E+01, +5, .5, 1 234, $3, 12 %.
var looksNumeric = regexp.MustCompile(`^[\pZ\p{Sc}(+−-]*[.,]?\pN[\pN．\pZ.,'’]*([eE][+-]?\d+)?[\pZ\p{Sc}%)-]*$`)

// shownCellBytes is how much of a cell a note shows.
const shownCellBytes = 40

func (f *figures) add(text []byte, line int) {
	if len(text) == 0 {
		return
	}
	if f.sampled < sampleRows {
		if f.sampled++; looksNumeric.Match(text) {
			f.numeric++
		}
	}
	if !f.isPoint && !f.isComma {
		return
	}
	f.filled = true
	p, c := isFigure(text, '.'), isFigure(text, ',')
	if f.isPoint && !p {
		f.notPoint = cellAt{string(text[:min(len(text), shownCellBytes)]), line}
	}
	if f.isComma && !c {
		f.notComma = cellAt{string(text[:min(len(text), shownCellBytes)]), line}
	}
	f.isPoint, f.isComma = f.isPoint && p, f.isComma && c
	example := &f.unsure
	switch {
	case p && !c:
		example = &f.point
	case c && !p:
		example = &f.comma
	case !p || !slices.ContainsFunc(text, func(b byte) bool { return b == '.' || b == ',' }):
		return
	}
	if *example == "" {
		*example = string(text)
	}
}

// FindNumbers returns which columns of a table contain numbers. It reads the input again, so that cannot be a stream. An
// AmbiguousError names the flag that decides.
func (s Style) FindNumbers(a Asked, c Columns, maxRowBytes int) (*Numbers, error) {
	columns := make([]figures, len(c.Names))
	for i := range columns {
		columns[i].isPoint, columns[i].isComma = c.Uses(i), c.Uses(i)
	}
	err := a.readAgain(s.LinesBefore, s.Dialect, maxRowBytes, func(row *cells) {
		row.unmark()
		for i := range min(row.len(), len(columns)) {
			columns[i].add(row.at(i), s.LinesBefore+row.line)
		}
	})
	if err != nil {
		return nil, err
	}
	decimal := a.Decimal
	if decimal == 0 {
		if decimal, err = s.decimalOf(columns, c.Names); err != nil {
			return nil, err
		}
	}
	n := &Numbers{Decimal: decimal}
	for i, f := range columns {
		other := f.notPoint
		if decimal == ',' {
			other = f.notComma
		}
		n.In = append(n.In, f.filled && other.line == 0)
		// In a column with 12,5 and then 1 234,75, the second cell is the cause: without it, the comma would have been detected.
		if decimal == '.' && f.notComma.line > other.line && !isFigure([]byte(f.notComma.text), '.') {
			other = f.notComma
		}
		if other.line > 0 && 2*f.numeric >= f.sampled {
			n.Notes = append(n.Notes, fmt.Sprintf("column %s stays text, because line %d has %q: only numbers such as -12%c5 are converted, "+
				"without an exponent, a unit or a zero in front, and with up to %d digits before the decimals", c.Names[i], other.line, other.text, decimal, maxDigits))
		}
	}
	return n, nil
}

// decimalOf returns the character before the decimals in all columns together.
func (s Style) decimalOf(columns []figures, names Header) (byte, error) {
	const flags = "use --decimal , or --decimal ."
	point, comma, unsure := -1, -1, -1
	for i, f := range columns {
		switch {
		case f.isPoint && !f.isComma:
			point = i
		case f.isComma && !f.isPoint:
			comma = i
		case f.isPoint && f.unsure != "":
			unsure = i
		}
	}
	switch {
	case point >= 0 && comma >= 0:
		return 0, Ambiguous("column %s has numbers such as %s, and column %s such as %s: %s", names[comma], columns[comma].comma, names[point], columns[point].point, flags)
	case comma >= 0:
		return ',', nil
	case point < 0 && unsure >= 0 && (s.Separator != ',' || strings.Contains(columns[unsure].unsure, ",")):
		return 0, Ambiguous("%s in column %s can be a number with thousands or with decimals: %s", columns[unsure].unsure, names[unsure], flags)
	}
	return '.', nil // programs write it in tables with commas
}

// Describe names the columns with numbers.
func (n *Numbers) Describe(names Header) string {
	var in []string
	for i, is := range n.In {
		if is {
			in = append(in, names[i])
		}
	}
	if len(in) == 0 {
		return "no column contains only numbers"
	}
	return "numbers in " + strings.Join(in, ", ")
}

// errNoNumber is the error of a cell in a column that had only numbers when it was looked at.
func errNoNumber(name string, text []byte) error {
	return fmt.Errorf("column %s had only numbers, and now has %q: the file was changed while it was imported", name, text)
}
