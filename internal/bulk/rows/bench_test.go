package rows_test

import (
	"bufio"
	"bytes"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/bulk/rows"
)

// BenchmarkRead and BenchmarkWrite bound what an import and an export can reach.
func BenchmarkRead(b *testing.B) {
	text := strings.Repeat("some words of text ", 10)
	for _, c := range []struct {
		format rows.Format
		row    string
	}{
		{rows.TSV, "package-name\t1.2.3-4\t" + text + "\n"},
		{rows.CSV, "package-name,\"" + text + "\"\n"},
		{rows.JSONL, `{"key":"package-name","value":"` + text + "\"}\n"},
	} {
		b.Run(string(c.format), func(b *testing.B) {
			in := bytes.Repeat([]byte(c.row), 1000)
			b.SetBytes(int64(len(in)))
			b.ReportAllocs()
			for b.Loop() {
				r := bufio.NewReaderSize(bytes.NewReader(in), 1<<20)
				source, err := rows.OpenObjects(r, rows.Fields{}, 1<<20, false)
				if c.format != rows.JSONL {
					source = rows.NewTable(r, c.format, rows.Style{Dialect: rows.Dialect{Separator: c.row[12], Quotes: c.format == rows.CSV}}, rows.Columns{Key: 1}, 1<<20)
				}
				if err != nil {
					b.Fatal(err)
				}
				if got, err := all(source); err != nil || len(got) != 1000 {
					b.Fatal(len(got), err)
				}
			}
		})
	}
}

func BenchmarkReadForeign(b *testing.B) {
	item := []byte(`{"Item":{"id":{"S":"package-name"},"size":{"N":"4711"},"text":{"S":"` + strings.Repeat("some words of text ", 10) + "\"}}}\n")
	in := bytes.Repeat(item, 1000)
	b.SetBytes(int64(len(in)))
	b.ReportAllocs()
	for b.Loop() {
		f := rows.ForeignFields{Fields: rows.Fields{Key: "id"}}
		if got, err := all(rows.NewForeign(bytes.NewReader(in), rows.DynamoDB, f, 1<<20)); err != nil || len(got) != 1000 {
			b.Fatal(len(got), err)
		}
	}
}

func BenchmarkWrite(b *testing.B) {
	rec := rows.Record{Key: []byte("package-name"), Value: []byte(strings.Repeat("some words of text ", 10))}
	for _, format := range []rows.Format{rows.TSV, rows.CSV, rows.JSONL} {
		sheet := rows.Spreadsheet{Format: format, KeyColumn: 1}
		b.Run(string(format), func(b *testing.B) {
			b.SetBytes(int64(len(rec.Key) + len(rec.Value)))
			b.ReportAllocs()
			var dst []byte
			var err error
			for b.Loop() {
				if format == rows.JSONL {
					dst, err = rows.AppendJSON(dst[:0], rec)
				} else {
					dst, err = sheet.Append(dst[:0], rec)
				}
				if err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
