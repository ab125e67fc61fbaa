// Package workbook reads the sheets of Excel workbooks.
package workbook

import (
	"encoding/csv"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/xuri/excelize/v2"

	"github.com/kvasirdb/kvasir/internal/bulk/rows"
)

// memory is how many bytes of a sheet are kept in memory. Larger ones are unpacked into temporary files.
const memory = 16 << 20

// options write dates as programs read them, and numbers as their cells show them.
var options = excelize.Options{
	ShortDatePattern: "yyyy-mm-dd", LongDatePattern: "yyyy-mm-dd", LongTimePattern: "hh:mm:ss", UnzipXMLSizeLimit: memory,
}

// WriteCSV writes a sheet as CSV, each cell as the text that it shows. Without the name of a sheet, it is the only one with rows. If
// there are several, the error is an AmbiguousError.
func WriteCSV(out io.Writer, in io.Reader, sheet string) (err error) {
	book, err := excelize.OpenReader(in, options)
	if err != nil {
		return fmt.Errorf("cannot read the Excel workbook: %w", err)
	}
	defer book.Close()
	if sheet, err = choose(book, sheet); err != nil || sheet == "" {
		return err
	}
	all, err := book.Rows(sheet)
	if err != nil {
		return fmt.Errorf("cannot read sheet %s: %w", sheet, err)
	}
	defer all.Close()
	w := csv.NewWriter(out)
	for line := 1; all.Next(); line++ {
		cells, err := all.Columns(options)
		if err != nil {
			return fmt.Errorf("cannot read row %d of sheet %s: %w", line, sheet, err)
		}
		if len(cells) == 0 {
			cells = []string{""} // so that rows keep their numbers
		}
		if err := w.Write(cells); err != nil {
			return err
		}
	}
	if err := all.Error(); err != nil {
		return fmt.Errorf("cannot read sheet %s: %w", sheet, err)
	}
	w.Flush()
	return w.Error()
}

// choose returns the sheet to read, or "" if none has rows.
func choose(book *excelize.File, wanted string) (string, error) {
	names := book.GetSheetList()
	if wanted != "" {
		i := slices.IndexFunc(names, func(name string) bool { return strings.EqualFold(name, wanted) })
		if i < 0 {
			return "", rows.Ambiguous("there is no sheet %q: the workbook has %s", wanted, strings.Join(names, ", "))
		}
		return names[i], nil
	}
	var filled []string
	for _, name := range names {
		all, err := book.Rows(name)
		if err != nil {
			continue // it has no cells, such as one with a chart
		}
		if all.Next() {
			filled = append(filled, name)
		}
		all.Close()
	}
	switch len(filled) {
	case 0:
		return "", nil
	case 1:
		return filled[0], nil
	}
	return "", rows.Ambiguous("the workbook has several sheets with rows: choose one of %s with --sheet", strings.Join(filled, ", "))
}
