package display

import (
	"fmt"
	"io"
	"strings"

	"github.com/rivo/uniseg"
)

// Table lays out rows in columns that are as wide as their widest cell.
type Table struct {
	header []string
	right  []bool
	Rows   [][]string
}

// NewTable takes the titles of the columns. One that begins with > is aligned to the right.
func NewTable(titles ...string) *Table {
	t := &Table{}
	for _, title := range titles {
		name, right := strings.CutPrefix(title, ">")
		t.header = append(t.header, name)
		t.right = append(t.right, right)
	}
	return t
}

// Add adds a row. Cells that are missing at its end are not known, and become -.
func (t *Table) Add(cells ...any) {
	row := make([]string, len(t.header))
	for i := range row {
		row[i] = "-"
		if i < len(cells) {
			row[i] = fmt.Sprint(cells[i])
		}
	}
	t.Rows = append(t.Rows, row)
}

// Columns returns the titles, and which columns are aligned to the right.
func (t *Table) Columns() (titles []string, right []bool) { return t.header, t.right }

func (t *Table) Write(w io.Writer) {
	widths := make([]int, len(t.header))
	all := append([][]string{t.header}, t.Rows...)
	for _, row := range all {
		for i, cell := range row {
			widths[i] = max(widths[i], uniseg.StringWidth(cell))
		}
	}
	for _, row := range all {
		cells := make([]string, len(row))
		for i, cell := range row {
			cells[i] = padded(cell, widths[i], t.right[i])
		}
		if s := strings.TrimRight(strings.Join(cells, "  "), " "); s != "" {
			fmt.Fprintln(w, s)
		}
	}
}

// WriteBelow writes an empty line and the table, or nothing if the table has no rows.
func (t *Table) WriteBelow(w io.Writer) {
	if len(t.Rows) > 0 {
		fmt.Fprintln(w)
		t.Write(w)
	}
}

// Lines writes each text on a line.
func Lines(w io.Writer, texts []string) {
	for _, text := range texts {
		fmt.Fprintln(w, text)
	}
}

// Paragraph writes an empty line and the given ones, or nothing if there are none.
func Paragraph(w io.Writer, lines []string) {
	if len(lines) > 0 {
		fmt.Fprintf(w, "\n%s\n", strings.Join(lines, "\n"))
	}
}

// Fields writes names and values, a pair on each line.
func Fields(w io.Writer, pairs ...string) {
	width := 0
	for i := 0; i < len(pairs); i += 2 {
		width = max(width, uniseg.StringWidth(pairs[i]))
	}
	for i := 0; i+1 < len(pairs); i += 2 {
		fmt.Fprintln(w, strings.TrimRight(padded(pairs[i], width, false)+"  "+pairs[i+1], " "))
	}
}

// padded fills a text up with spaces to a width in columns of a terminal.
func padded(s string, width int, alignRight bool) string {
	pad := strings.Repeat(" ", max(0, width-uniseg.StringWidth(s)))
	if alignRight {
		return pad + s
	}
	return s + pad
}
