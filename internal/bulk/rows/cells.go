package rows

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
)

// Dialect is how rows are written.
type Dialect struct {
	// Separator separates the cells.
	Separator byte
	// Quotes is set if cells may be in quotes; two quotes inside then stand for one. Otherwise a quote is a character
	// like any other.
	Quotes bool
	// SkipSpaces leaves out the spaces after a separator.
	SkipSpaces bool
	// FirstOnly makes separators after the first one part of the text, as in URL=http://x/?y=1.
	FirstOnly bool
}

// cells are the contents of a row.
type cells struct {
	text []byte // of all cells, one after the other
	ends []int  // where each cell ends in text
	// inQuotes says for each cell whether it was in quotes.
	inQuotes []bool
	line     int // where the row begins, from 1
	last     int // and where it ends
	// err says why the row is refused.
	err error
}

func (c *cells) len() int { return len(c.ends) }

func (c *cells) at(i int) []byte {
	if i == 0 {
		return c.text[:c.ends[0]]
	}
	return c.text[c.ends[i-1]:c.ends[i]]
}

// filled returns the number of cells that are not empty.
func (c *cells) filled() int {
	n := 0
	for i := range c.ends {
		if !isBlank(c.at(i)) || c.inQuotes[i] {
			n++
		}
	}
	return n
}

func isBlank(text []byte) bool { return len(bytes.TrimLeft(text, " ")) == 0 }

// cellState is what comes before a byte of a row.
type cellState uint8

const (
	cellStart cellState = iota
	plain
	quoted
	// quoteSeen follows a quote inside a quoted cell: it ends the cell, or is the first of two that stand for one.
	quoteSeen
	// broken rows are skipped up to the next line break.
	broken
)

// cellReader reads the rows of a table, and keeps only one in memory.
type cellReader struct {
	in      *bufio.Reader
	dialect Dialect
	max     int // bytes of a row
	// line counts the line breaks so far. afterReturn is set if the last byte was a carriage return: a line feed after
	// it belongs to the same line break.
	line        int
	afterReturn bool
	row         cells
}

func newCellReader(in *bufio.Reader, d Dialect, maxRowBytes int) *cellReader {
	return &cellReader{in: in, dialect: d, max: maxRowBytes}
}

// next returns the next row that is not empty, io.EOF after the last one, or another error of the input. The row is
// valid until the next call. LF, CRLF and CR end a row, unless they are in quotes. A refused row ends in the same way,
// so that no part of it is read as another row.
func (r *cellReader) next() (*cells, error) {
	for {
		if err := r.read(); err != nil {
			return nil, err
		}
		if r.row.err != nil || r.row.filled() > 0 {
			return &r.row, nil
		}
	}
}

func (r *cellReader) read() error {
	c := &r.row
	c.text, c.ends, c.inQuotes, c.err = c.text[:0], c.ends[:0], c.inQuotes[:0], nil
	c.line = r.line + 1
	state, inQuotes := cellStart, false
	for size := 0; ; size++ {
		if (state == plain || state == quoted) && !r.afterReturn {
			size += r.keepOrdinary(state, size)
		}
		b, err := r.in.ReadByte()
		if err == io.EOF {
			if size == 0 {
				return io.EOF
			}
			r.end(state, inQuotes, size)
			return nil
		}
		if err != nil {
			return fmt.Errorf("cannot read line %d: %w", r.line+1, err)
		}
		if b == '\n' && r.afterReturn {
			r.afterReturn = false
			if size == 0 {
				size-- // it belongs to the previous line
				continue
			}
			if size < r.max {
				c.text = append(c.text, b) // inside quotes
			}
			continue
		}
		r.afterReturn = b == '\r'
		if b == '\n' || b == '\r' {
			r.line++
			if state != quoted {
				r.end(state, inQuotes, size)
				return nil
			}
		}
		keep := false
		switch {
		case state == broken:
		case state == quoted:
			if keep = b != '"'; !keep {
				state = quoteSeen
			}
		case b == r.dialect.Separator && (!r.dialect.FirstOnly || len(c.ends) == 0):
			c.ends, c.inQuotes = append(c.ends, len(c.text)), append(c.inQuotes, inQuotes)
			state, inQuotes = cellStart, false
		case state == quoteSeen:
			if keep = b == '"'; keep {
				state = quoted
			} else {
				state = broken
			}
		case state == cellStart && b == '"' && r.dialect.Quotes:
			state, inQuotes = quoted, true
		case state == cellStart && b == ' ' && r.dialect.SkipSpaces && len(c.ends) > 0:
		default:
			keep, state = true, plain
		}
		if keep && size < r.max {
			c.text = append(c.text, b)
		}
	}
}

// keepOrdinary adds the next bytes to the row as far as they leave the state as it is, and returns their number. size is that of the row
// so far. Reading them one by one would take most of the time of an import.
func (r *cellReader) keepOrdinary(state cellState, size int) int {
	const window = 256 // bounds the search for a byte that does not come
	ahead, _ := r.in.Peek(min(r.in.Buffered(), window))
	ends := r.dialect.Separator
	if state == quoted {
		ends = '"'
	}
	for _, special := range [...]byte{ends, '\n', '\r'} {
		if i := bytes.IndexByte(ahead, special); i >= 0 {
			ahead = ahead[:i]
		}
	}
	r.row.text = append(r.row.text, ahead[:min(len(ahead), max(0, r.max-size))]...)
	_, _ = r.in.Discard(len(ahead)) // they are in the buffer
	return len(ahead)
}

// end completes a row, and decides whether it is refused.
func (r *cellReader) end(state cellState, inQuotes bool, size int) {
	c := &r.row
	c.last = max(r.line, c.line)
	switch {
	case state == quoted && r.line >= c.line:
		c.err = fmt.Errorf("malformed row: a cell in quotes begins here and does not end, so everything up to line %d is refused", r.line)
	case state == quoted || state == broken:
		c.err = errMalformed
	case size > r.max:
		c.err = fmt.Errorf("the row has %d bytes: the limit is %d", size, r.max)
	}
	c.ends, c.inQuotes = append(c.ends, len(c.text)), append(c.inQuotes, inQuotes)
}

// appendCell appends a cell, in quotes if necessary.
func (d Dialect) appendCell(dst, text []byte, always bool) []byte {
	if !d.Quotes || !always && !d.needsQuotes(text) {
		return append(dst, text...)
	}
	dst = append(dst, '"')
	for _, b := range text {
		if b == '"' {
			dst = append(dst, '"')
		}
		dst = append(dst, b)
	}
	return append(dst, '"')
}

func (d Dialect) needsQuotes(text []byte) bool {
	for _, b := range text {
		if b == d.Separator || b == '"' || b == '\n' || b == '\r' {
			return true
		}
	}
	return false
}
