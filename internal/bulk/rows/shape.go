package rows

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"

	"github.com/tidwall/gjson"
)

// ShapeOf returns how to write records as the columns that they were imported from, given the first values. A JSON object has a column
// for each field, and the names are to be written first. The columns of a row are separated by commas, or by tabs if they were
// and no cell needs quotes.
func ShapeOf(values [][]byte) Spreadsheet {
	s := Spreadsheet{Format: CSV, KeyColumn: 1}
	if len(values) == 0 {
		return s
	}
	if names := fieldsOf(values); names != nil {
		s.Spread, s.Columns, s.Names = true, len(names), slices.Insert(names, 0, "key")
		return s
	}
	for _, s.Tabs = range []bool{true, false} {
		s.Columns = s.columnsOf(values[0])
		if s.Columns > 1 && !slices.ContainsFunc(values, func(v []byte) bool { return s.columnsOf(v) != s.Columns }) {
			s.Spread = true
			if s.Tabs && !slices.ContainsFunc(values, func(v []byte) bool { return quotedCells(v) != nil }) {
				s.Format = TSV
			}
			return s
		}
	}
	s.Columns = 0
	return s
}

// FromTabs reports whether values were imported from a table with tabs: most of them have one.
func FromTabs(values [][]byte) bool {
	with := 0
	for _, v := range values {
		if bytes.IndexByte(v, '\t') >= 0 && !isObject(v) {
			with++
		}
	}
	return 2*with > len(values)
}

// columnsOf returns how many columns a value has, or 0 if it is not written as the others are.
func (s *Spreadsheet) columnsOf(value []byte) int {
	switch {
	case len(s.Names) > 0 && isObject(value):
		return s.Columns
	case len(s.Names) > 0:
		return 0
	case s.Format == TSV:
		return 1 + bytes.Count(value, []byte{'\t'})
	case s.Tabs:
		return len(tabCells(value))
	}
	return max(1, len(importedCells(value, ',')))
}

// fieldsOf returns the names of all fields in the order in which they appear, or nil if a value is no JSON object.
func fieldsOf(values [][]byte) (names Header) {
	seen := map[string]bool{}
	for _, v := range values {
		if !isObject(v) {
			return nil
		}
		gjson.ParseBytes(v).ForEach(func(name, _ gjson.Result) bool {
			if !seen[name.Str] {
				seen[name.Str] = true
				names = append(names, name.Str)
			}
			return true
		})
	}
	return names
}

func isObject(v []byte) bool { return bytes.HasPrefix(v, []byte{'{'}) && gjson.ValidBytes(v) }

// importedCells returns the cells of a value, or nil if it is no row that an import has written with that separator.
func importedCells(value []byte, separator byte) (all [][]byte) {
	d, again := Dialect{Separator: separator, Quotes: true}, make([]byte, 0, len(value))
	all, err := oneRow(value, d)
	for i, cell := range all {
		if i > 0 {
			again = append(again, separator)
		}
		again = d.appendCell(again, cell, false)
	}
	if err != nil || !bytes.Equal(again, value) {
		return nil
	}
	return all
}

// quotedCells returns the cells of a row with tabs if an import has put any of them in quotes, or nil.
func quotedCells(value []byte) [][]byte {
	if bytes.IndexByte(value, '"') < 0 {
		return nil
	}
	return importedCells(value, '\t')
}

// tabCells returns the cells of a row with tabs.
func tabCells(value []byte) [][]byte {
	if all := quotedCells(value); all != nil {
		return all
	}
	return bytes.Split(value, []byte{'\t'})
}

// objectCells returns the fields of a JSON object in the order of the columns, without that of the key.
func (s *Spreadsheet) objectCells(value []byte) (cells [][]byte, err error) {
	cells = make([][]byte, len(s.Names)-1)
	gjson.ParseBytes(value).ForEach(func(name, v gjson.Result) bool {
		column := -1
		for i, n := range s.Names {
			if i+1 != s.KeyColumn && n == name.Str {
				column = i
				break
			}
		}
		switch {
		case column < 0:
			err = fmt.Errorf("the value has a field %q, and the header has no column for it: name the columns with --header, or use jsonl", name.Str)
			return false
		case column >= s.KeyColumn:
			column--
		}
		if cells[column] = []byte(v.Raw); v.Type == gjson.String {
			cells[column] = []byte(v.Str)
		} else if v.Type == gjson.Null {
			cells[column] = nil
		}
		return true
	})
	return cells, err
}

// HeaderRow returns the row with the names of the columns.
func (s *Spreadsheet) HeaderRow() string { return s.rowOfNames(s.Names) }

func (s *Spreadsheet) rowOfNames(header Header) string {
	d := Dialect{Separator: cmp.Or(s.Separator, ','), Quotes: s.Format == CSV}
	var names [][]byte
	for _, name := range header {
		names = append(names, []byte(name))
	}
	s.mark(names)
	var out []byte
	for i, name := range names {
		if i > 0 {
			out = append(out, d.Separator)
		}
		out = d.appendCell(out, name, len(bytes.TrimSpace(name)) != len(name))
	}
	return string(out)
}
