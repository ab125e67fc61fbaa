package parquet

import (
	"encoding/json"
	"fmt"
	"math/big"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/parquet-go/parquet-go"
	"github.com/shopspring/decimal"
	"github.com/tidwall/gjson"
)

// MaxFields is how many fields get columns. Objects that are used as maps would have any number.
const MaxFields = 1000

// Fields are the fields of JSON objects, each with the narrowest type that represents all of its values exactly. The zero value has none.
type Fields struct {
	fields []*field
	byName map[string]int
	// TooMany is set if further fields have got no column.
	TooMany bool
}

type field struct {
	// column is the name of the field, unless another column has that.
	column string
	kind   fieldKind
	// wholeDigits and scale are the most digits that a number has had before and after its point.
	wholeDigits, scale int
}

type fieldKind uint8

const (
	onlyNull fieldKind = iota
	boolean
	integer
	exactNumber
	date
	instant
	text
	// anyJSON is for arrays, objects, numbers that fit no decimal, and fields whose values have several types.
	anyJSON
)

// Decimals have the greatest precision that most programs read.
const (
	decimalDigits = 38
	decimalBytes  = 16
)

func (fs *Fields) all() []*field {
	if fs == nil {
		return nil
	}
	return fs.fields
}

// IsObject reports whether a value has fields.
func IsObject(value []byte) bool {
	return strings.HasPrefix(strings.TrimSpace(string(value[:min(len(value), 64)])), "{") && json.Valid(value) && utf8.Valid(value)
}

func eachField(value []byte, visit func(name string, v gjson.Result)) {
	if IsObject(value) {
		gjson.ParseBytes(value).ForEach(func(name, v gjson.Result) bool {
			visit(name.Str, v)
			return true
		})
	}
}

// See notes the fields of a value.
func (fs *Fields) See(value []byte) {
	eachField(value, func(name string, v gjson.Result) {
		at, known := fs.byName[name]
		if !known && len(fs.fields) == MaxFields {
			fs.TooMany = true
			return
		}
		if !known {
			at = fs.add(strings.Clone(name))
		}
		fs.fields[at].see(v)
	})
}

// add gives a field a column. Many programs do not tell upper from lower case in the names of columns.
func (fs *Fields) add(name string) (at int) {
	column := name
	isTaken := func(other string) bool { return strings.EqualFold(other, column) }
	for n := 2; column == "" || slices.ContainsFunc(recordColumns, isTaken) || slices.ContainsFunc(fs.fields, func(f *field) bool { return isTaken(f.column) }); n++ {
		column = fmt.Sprintf("%s_%d", name, n)
	}
	if fs.byName == nil {
		fs.byName = map[string]int{}
	}
	fs.byName[name] = len(fs.fields)
	fs.fields = append(fs.fields, &field{column: column})
	return len(fs.fields) - 1
}

// see widens the type of a field until it has a value.
func (f *field) see(v gjson.Result) {
	kind := anyJSON
	switch v.Type {
	case gjson.Null:
		return
	case gjson.True, gjson.False:
		kind = boolean
	case gjson.Number:
		kind = f.seeNumber(v.Raw)
	case gjson.String:
		kind = kindOfString(v.Str)
	}
	narrower, wider := min(f.kind, kind), max(f.kind, kind)
	switch {
	case narrower == onlyNull, narrower == wider, narrower == integer && wider == exactNumber:
		f.kind = wider
	case narrower >= date && wider <= text:
		f.kind = text
	default:
		f.kind = anyJSON
	}
	if f.wholeDigits+f.scale > decimalDigits {
		f.kind = anyJSON
	}
}

func (f *field) seeNumber(raw string) fieldKind {
	if _, err := strconv.ParseInt(raw, 10, 64); err == nil {
		f.wholeDigits = max(f.wholeDigits, len(strings.TrimPrefix(raw, "-")))
		return integer
	}
	if len(raw) > 2*decimalDigits {
		return anyJSON
	}
	d, err := decimal.NewFromString(raw)
	if err != nil {
		return anyJSON
	}
	f.wholeDigits = max(f.wholeDigits, d.NumDigits()+int(d.Exponent()))
	f.scale = max(f.scale, -int(d.Exponent()))
	return exactNumber
}

func kindOfString(s string) fieldKind {
	if len(s) < len(time.DateOnly) || s[4] != '-' { // most strings; parsing them would allocate an error
		return text
	}
	if at, err := time.Parse(time.RFC3339, s); err == nil && at.Nanosecond()%1000 == 0 {
		return instant
	}
	if _, err := time.Parse(time.DateOnly, s); err == nil {
		return date
	}
	return text
}

func (f *field) node() parquet.Node {
	switch f.kind {
	case boolean:
		return parquet.Leaf(parquet.BooleanType)
	case integer:
		return parquet.Int(64)
	case exactNumber:
		return parquet.Decimal(f.scale, decimalDigits, parquet.FixedLenByteArrayType(decimalBytes))
	case date:
		return parquet.Date()
	case instant:
		return parquet.Timestamp(parquet.Microsecond)
	case anyJSON:
		return parquet.JSON()
	}
	return parquet.String()
}

// cell converts a value that the field has seen, and which is not null.
func (f *field) cell(v gjson.Result) parquet.Value {
	switch f.kind {
	case boolean:
		return parquet.BooleanValue(v.Bool())
	case integer:
		return parquet.Int64Value(v.Int())
	case exactNumber:
		unscaled := decimal.RequireFromString(v.Raw).Shift(int32(f.scale)).BigInt()
		twosComplement := unscaled.Mod(unscaled, new(big.Int).Lsh(big.NewInt(1), 8*decimalBytes))
		return parquet.FixedLenByteArrayValue(twosComplement.FillBytes(make([]byte, decimalBytes)))
	case date:
		day, _ := time.Parse(time.DateOnly, v.Str)
		return parquet.Int32Value(int32(day.Unix() / 86400))
	case instant:
		return parquet.Int64Value(v.Time().UnixMicro())
	case text:
		return parquet.ByteArrayValue([]byte(v.Str))
	}
	return parquet.ByteArrayValue([]byte(v.Raw))
}

// appendCells appends a cell for each field. It is null if the value lacks the field.
func (fs *Fields) appendCells(row parquet.Row, value []byte) parquet.Row {
	first := len(row)
	for i := range fs.all() {
		row = append(row, parquet.NullValue().Level(0, 0, first+i))
	}
	if len(row) == first {
		return row
	}
	eachField(value, func(name string, v gjson.Result) {
		if at, has := fs.byName[name]; has && v.Type != gjson.Null {
			row[first+at] = fs.fields[at].cell(v).Level(0, optionalPresent, first+at)
		}
	})
	return row
}
