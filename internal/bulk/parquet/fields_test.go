package parquet_test

import (
	"bytes"
	"fmt"
	"io"
	"strings"
	"testing"

	library "github.com/parquet-go/parquet-go"

	"github.com/kvasirdb/kvasir/internal/bulk/parquet"
)

func withFields(t *testing.T, values ...string) (*bytes.Reader, *parquet.Fields) {
	fields := &parquet.Fields{}
	var rows []parquet.Row
	for i, value := range values {
		fields.See([]byte(value))
		rows = append(rows, parquet.Row{Key: fmt.Append(nil, i), Value: []byte(value)})
	}
	return bytes.NewReader(write(t, parquet.Config{Fields: fields}, rows)), fields
}

// cells returns the cells of a column as texts.
func cells(t *testing.T, file *bytes.Reader, column string) (texts []string) {
	r, err := parquet.NewReader(file, file.Size(), parquet.Columns{Value: column})
	if err != nil {
		t.Fatal(err)
	}
	for {
		row, err := r.Next()
		if err == io.EOF {
			return texts
		}
		if err != nil || row.Err != nil {
			t.Fatal(err, row.Err)
		}
		texts = append(texts, string(row.Record.Value))
	}
}

func schemaOf(t *testing.T, file *bytes.Reader) *library.Schema {
	opened, err := library.OpenFile(file, file.Size())
	if err != nil {
		t.Fatal(err)
	}
	return opened.Schema()
}

func TestTypesOfFields(t *testing.T) {
	for _, tc := range []struct{ values, column, cells string }{
		{`true|null|false`, "boolean f", "true||false"},
		{`1|-9223372036854775808`, "int64 f (INT(64,true))", "1|-9223372036854775808"},
		{`1|-0.25|1e3|12.5`, "f (DECIMAL(38,2))", "1.00|-0.25|1000.00|12.50"},
		{`9223372036854775808|-1`, "f (DECIMAL(38,0))", "9223372036854775808|-1"},
		{`1e30|1e-30`, "f (JSON)", "1e30|1e-30"},
		{`1e999999999`, "f (JSON)", "1e999999999"},
		{`"1969-12-31"|"2026-01-31"`, "f (DATE)", "1969-12-31|2026-01-31"},
		{`"2026-01-31T12:00:00.5+01:00"`, "f (TIMESTAMP(isAdjustedToUTC=true,unit=MICROS))", "2026-01-31T11:00:00.5Z"},
		{`"2026-01-31T12:00:00.123456789Z"`, "f (STRING)", "2026-01-31T12:00:00.123456789Z"},
		{`"2026-01-31"|"a\u00e9"`, "f (STRING)", "2026-01-31|aé"},
		{`1|"1"`, "f (JSON)", `1|"1"`},
		{`{"a":[1]}`, "f (JSON)", `{"a":[1]}`},
		{`null`, "f (STRING)", ""},
	} {
		var values []string
		for value := range strings.SplitSeq(tc.values, "|") {
			values = append(values, `{"f": `+value+`}`)
		}
		file, _ := withFields(t, values...)
		if schema := schemaOf(t, file).String(); !strings.Contains(schema, tc.column+";") {
			t.Errorf("%s: want %s in %s", tc.values, tc.column, schema)
		}
		if got := strings.Join(cells(t, file, "f"), "|"); got != tc.cells {
			t.Errorf("%s: the cells are %s, want %s", tc.values, got, tc.cells)
		}
	}
}

func TestNamesOfFields(t *testing.T) {
	values := []string{`{"z": 1, "key": "k", "Z": 2, "": 3}`, `no object`, `{"a,b": 4, "z": 5}`}
	file, _ := withFields(t, values...)
	if got := fmt.Sprint(schemaOf(t, file).Columns()); got != "[[key] [value] [written] [expires] [z] [key_2] [Z_2] [_2] [a,b]]" {
		t.Errorf("the columns are %s", got)
	}
	for column, want := range map[string]string{"z": "1||5", "Z_2": "2||", "": strings.Join(values, "|")} {
		if got := strings.Join(cells(t, file, column), "|"); got != want {
			t.Errorf("column %q has %s, want %s", column, got, want)
		}
	}
}

func TestTooManyFields(t *testing.T) {
	var values []string
	for i := range parquet.MaxFields + 1 {
		values = append(values, fmt.Sprintf(`{"user%d": true}`, i))
	}
	file, fields := withFields(t, values...)
	if n := len(schemaOf(t, file).Columns()); n != 4+parquet.MaxFields || !fields.TooMany {
		t.Errorf("%d columns, too many: %t", n, fields.TooMany)
	}
}
