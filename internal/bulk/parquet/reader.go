package parquet

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/big"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/parquet-go/parquet-go"
	"github.com/parquet-go/parquet-go/format"
	"github.com/shopspring/decimal"

	"github.com/kvasirdb/kvasir/internal/bulk/rows"
)

// Columns says which columns of a file make up a record, by name or by number from 1. By default, Key is the
// column key, Value the column value or, if there is none, a JSON object of all other columns, and Expires the
// column expires if it contains times.
type Columns struct {
	Key, Value, Expires string
	// Zone is the time zone of expiries that come without one. May be nil.
	Zone *time.Location
}

// Reader reads the records of a file, which may come from another program.
type Reader struct {
	rows    *parquet.GenericReader[any]
	columns []column
	buffer  []parquet.Row
	left    []parquet.Row // read and not yet returned
	row     int
	plain   bool // see plainValues

	key, value, expires int // columns, from 0; value and expires may be -1
	zone                *time.Location
}

// column is a column without others inside.
type column struct {
	name string
	kind parquet.Kind
	// logical says what the values mean. It is nil if they only are what their kind says.
	logical format.LogicalTypeValue
}

const rowsAtOnce = 64

// NewReader returns a reader of the records of a file.
func NewReader(in io.ReaderAt, size int64, c Columns) (_ *Reader, err error) {
	defer damaged(&err)
	file, err := parquet.OpenFile(in, size)
	if err != nil {
		return nil, fmt.Errorf("cannot read the parquet file: %w", err)
	}
	r := &Reader{value: -1, expires: -1, zone: c.Zone, buffer: make([]parquet.Row, rowsAtOnce)}
	_, r.plain = file.Lookup(plainValues)
	var names rows.Header
	for _, f := range file.Schema().Fields() {
		if !f.Leaf() || f.Repeated() {
			return nil, fmt.Errorf("column %s contains lists or groups, which kvctl cannot read: write the file again without it, or as JSON lines", f.Name())
		}
		names = append(names, f.Name())
		c := column{name: f.Name(), kind: f.Type().Kind()}
		if l := f.Type().LogicalType(); l != nil {
			c.logical = l.Value
		}
		r.columns = append(r.columns, c)
	}
	if c.Key == "" && !slices.Contains(names, "key") {
		return nil, rows.Ambiguous("the file has no column \"key\": give the column of the key with --key-column (the file has %s)", strings.Join(names, ", "))
	}
	find := func(wanted, initial string) (int, error) {
		if wanted == "" && !slices.Contains(names, initial) {
			return -1, nil
		}
		n, err := names.Column(cmp.Or(wanted, initial))
		return n - 1, err
	}
	if r.key, err = find(c.Key, "key"); err != nil {
		return nil, fmt.Errorf("--key-column: %w", err)
	}
	if r.value, err = find(c.Value, "value"); err != nil {
		return nil, fmt.Errorf("--value-column: %w", err)
	}
	if r.expires, err = find(c.Expires, "expires"); err != nil {
		return nil, fmt.Errorf("--expires-column: %w", err)
	}
	if r.expires >= 0 && !r.columns[r.expires].isTime() {
		if c.Expires != "" {
			return nil, rows.Ambiguous("--expires-column: column %s does not contain times", names[r.expires])
		}
		r.expires = -1
	}
	if r.expires >= 0 && r.columns[r.expires].isLocal() && c.Zone == nil {
		return nil, rows.Ambiguous("column %s, with the time at which records expire, does not say in which time zone: give it with --time-zone, such as UTC, +02:00 or Europe/Berlin", names[r.expires])
	}
	r.rows = parquet.NewGenericReader[any](file, file.Schema())
	return r, nil
}

// damaged replaces a panic by an error, because the library panics on some damaged files.
func damaged(err *error) {
	if p := recover(); p != nil {
		*err = fmt.Errorf("the parquet file is damaged, or kvctl cannot read its kind: %v", p)
	}
}

// Next implements rows.Source.
func (r *Reader) Next() (_ rows.Row, err error) {
	defer damaged(&err)
	if len(r.left) == 0 {
		n, err := r.rows.ReadRows(r.buffer)
		if n == 0 {
			if errors.Is(err, io.EOF) {
				return rows.Row{}, io.EOF
			}
			return rows.Row{}, fmt.Errorf("cannot read row %d of the parquet file: %w", r.row+1, err)
		}
		r.left = r.buffer[:n]
	}
	row := r.left[0]
	r.left = r.left[1:]
	r.row++
	out := rows.Row{Line: r.row}
	out.Record, out.Err = r.record(row)
	return out, nil
}

// Close ends the reader.
func (r *Reader) Close() (err error) {
	defer damaged(&err)
	return r.rows.Close()
}

func (r *Reader) record(row parquet.Row) (rec rows.Record, err error) {
	if len(row) != len(r.columns) {
		return rec, fmt.Errorf("the row has %d columns instead of %d", len(row), len(r.columns))
	}
	if rec.Key = r.columns[r.key].text(row[r.key]); len(rec.Key) == 0 {
		return rows.Record{}, errors.New("the key is empty")
	}
	if r.expires >= 0 {
		if rec.Never = row[r.expires].IsNull(); !rec.Never {
			rec.ExpiresAt = r.columns[r.expires].time(row[r.expires])
			if at := rec.ExpiresAt; r.columns[r.expires].isLocal() {
				rec.ExpiresAt = time.Date(at.Year(), at.Month(), at.Day(), at.Hour(), at.Minute(), at.Second(), at.Nanosecond(), r.zone)
			}
		}
	}
	if r.value >= 0 {
		rec.Value, rec.Plain = r.columns[r.value].text(row[r.value]), r.plain
		return rec, nil
	}
	object := map[string]json.RawMessage{}
	for i, c := range r.columns {
		if i != r.key {
			object[c.name] = c.json(row[i])
		}
	}
	rec.Value, err = json.Marshal(object)
	return rec, err
}

// text returns a cell as text for people.
func (c column) text(v parquet.Value) []byte {
	if v.IsNull() {
		return nil
	}
	if c.isLocal() {
		return []byte(c.time(v).Format("2006-01-02T15:04:05.999999999"))
	}
	if c.isTime() {
		return []byte(c.time(v).Format(time.RFC3339Nano))
	}
	switch l := c.logical.(type) {
	case *format.TimeType:
		return []byte(time.Unix(0, 0).UTC().Add(time.Duration(wholeNumber(v)) * l.Unit.Value.Duration()).Format("15:04:05.999999999"))
	case *format.IntType:
		if !l.IsSigned && v.Kind() == parquet.Int64 {
			return strconv.AppendUint(nil, uint64(v.Int64()), 10)
		}
		if !l.IsSigned {
			return strconv.AppendUint(nil, uint64(uint32(v.Int32())), 10)
		}
	case *format.DateType:
		return []byte(time.Unix(int64(v.Int32())*86400, 0).UTC().Format(time.DateOnly))
	case *format.DecimalType:
		return []byte(decimalText(v, max(0, l.Scale)))
	case *format.UUIDType:
		b := v.ByteArray()
		return fmt.Appendf(nil, "%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:])
	}
	if c.kind == parquet.ByteArray || c.kind == parquet.FixedLenByteArray {
		return slices.Clone(v.ByteArray())
	}
	return []byte(v.String())
}

// json returns a cell as JSON: a number or a boolean unchanged, anything else as text.
func (c column) json(v parquet.Value) json.RawMessage {
	if v.IsNull() {
		return json.RawMessage("null")
	}
	text := c.text(v)
	_, isJSON := c.logical.(*format.JsonType)
	_, isDecimal := c.logical.(*format.DecimalType)
	isBytes := c.kind == parquet.ByteArray || c.kind == parquet.FixedLenByteArray
	if (isJSON || isDecimal || !isBytes) && json.Valid(text) {
		return text
	}
	var out []byte
	if utf8.Valid(text) {
		out, _ = json.Marshal(string(text))
	} else {
		out, _ = json.Marshal(text) // in base64
	}
	return out
}

// isTime reports whether a column contains times. INT96 has no other use: Spark, Hive and Impala wrote times like that
// for years.
func (c column) isTime() bool {
	_, ok := c.logical.(*format.TimestampType)
	return ok || c.kind == parquet.Int96
}

// isLocal reports whether a column contains times of an unknown time zone. pandas writes them unless it is told a zone.
func (c column) isLocal() bool {
	t, ok := c.logical.(*format.TimestampType)
	return ok && !t.IsAdjustedToUTC
}

// time returns a time in UTC, or what a clock showed as if it had been UTC.
func (c column) time(v parquet.Value) time.Time {
	if c.kind == parquet.Int96 { // nanoseconds of the day, and the Julian day
		const julianDayOf1970 = 2_440_588
		n := v.Int96()
		return time.Unix((int64(n[2])-julianDayOf1970)*86400, int64(n[1])<<32|int64(n[0])).UTC()
	}
	unit := time.Nanosecond
	if t, ok := c.logical.(*format.TimestampType); ok && t.Unit.Value != nil {
		unit = t.Unit.Value.Duration()
	}
	perSecond := int64(time.Second / unit)
	return time.Unix(v.Int64()/perSecond, v.Int64()%perSecond*int64(unit)).UTC()
}

// wholeNumber returns an integer of 32 or 64 bits.
func wholeNumber(v parquet.Value) int64 {
	if v.Kind() == parquet.Int32 {
		return int64(v.Int32())
	}
	return v.Int64()
}

// decimalText writes a whole number with a point before its last digits.
func decimalText(v parquet.Value, scale int32) string {
	if v.Kind() == parquet.Int32 || v.Kind() == parquet.Int64 {
		return decimal.New(wholeNumber(v), -scale).StringFixed(scale)
	}
	b := v.ByteArray() // two's complement, big-endian
	n := new(big.Int).SetBytes(b)
	if len(b) > 0 && b[0] > 0x7f {
		n.Sub(n, new(big.Int).Lsh(big.NewInt(1), uint(8*len(b))))
	}
	return decimal.NewFromBigInt(n, -scale).StringFixed(scale)
}
