package workbook_test

import (
	"bytes"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/xuri/excelize/v2"

	"github.com/kvasirdb/kvasir/internal/bulk/rows"
	"github.com/kvasirdb/kvasir/internal/bulk/workbook"
)

// book returns a workbook with cells of every kind.
func book(t *testing.T, sheets ...string) []byte {
	t.Helper()
	f := excelize.NewFile()
	defer f.Close()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	date, err := f.NewStyle(&excelize.Style{NumFmt: 14})
	check(err)
	money := "#,##0.00"
	price, err := f.NewStyle(&excelize.Style{CustomNumFmt: &money})
	check(err)
	for _, sheet := range sheets {
		_, err := f.NewSheet(sheet)
		check(err)
		check(f.SetSheetRow(sheet, "A1", &[]any{"id", "name", "born", "ean", "price", "ratio", "member"}))
		check(f.SetSheetRow(sheet, "A2", &[]any{"a", "Zoë\n\"Z\", M.", time.Date(1990, 2, 3, 0, 0, 0, 0, time.UTC), 4006381333931, 1234.5, 0.1, true}))
		check(f.SetCellStyle(sheet, "C2", "C2", date))
		check(f.SetCellStyle(sheet, "E2", "E2", price))
	}
	var out bytes.Buffer
	_, err = f.WriteTo(&out)
	check(err)
	return out.Bytes()
}

func TestWriteCSV(t *testing.T) {
	const want = "id,name,born,ean,price,ratio,member\na,\"Zoë\n\"\"Z\"\", M.\",1990-02-03,4006381333931,\"1,234.50\",0.1,TRUE\n"
	var out strings.Builder
	if err := workbook.WriteCSV(&out, bytes.NewReader(book(t, "people")), ""); err != nil || out.String() != want {
		t.Errorf("got %q, %v; want %q", out.String(), err, want)
	}
	out.Reset()
	two := book(t, "people", "others")
	var doubt rows.AmbiguousError
	if err := workbook.WriteCSV(&out, bytes.NewReader(two), ""); !errors.As(err, &doubt) || !strings.Contains(err.Error(), "people, others with --sheet") {
		t.Errorf("with two sheets: %v", err)
	}
	if err := workbook.WriteCSV(&out, bytes.NewReader(two), "Others"); err != nil || out.String() != want {
		t.Errorf("the second sheet is %q, %v", out.String(), err)
	}
	if err := workbook.WriteCSV(&out, bytes.NewReader(two), "x"); !errors.As(err, &doubt) {
		t.Errorf("a sheet that does not exist: %v", err)
	}
	if err := workbook.WriteCSV(&out, bytes.NewReader(two[:len(two)/2]), ""); err == nil || !strings.Contains(err.Error(), "cannot read the Excel workbook") {
		t.Errorf("half a workbook: %v", err)
	}
}
