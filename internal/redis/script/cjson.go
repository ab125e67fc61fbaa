package script

import (
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/redis/script/lua"
)

// This is lua-cjson 2.1.0. No library for JSON would do: it takes NaN, hexadecimal numbers and bytes that are no UTF-8, and scripts store
// and compare what it writes.

// jsonSettings are what the functions of cjson with these names set. A switch is 0 or 1.
type jsonSettings struct {
	sparseConvert, sparseRatio, sparseSafe int
	encodeMaxDepth, decodeMaxDepth         int
	precision, keepBuffer                  int
	// markArrays is decode_array_with_array_mt.
	markArrays int
	// encodeInvalidNumbers can also be invalidAsNull.
	encodeInvalidNumbers, decodeInvalidNumbers int
}

const invalidAsNull = 2

var defaultJSONSettings = jsonSettings{sparseRatio: 2, sparseSafe: 10, encodeMaxDepth: 1000, decodeMaxDepth: 1000, precision: 14, keepBuffer: 1, decodeInvalidNumbers: 1}

// jsonLevelBytes is what a level of nesting takes of Go's stack.
const jsonLevelBytes = 1 << 10

// jsonLibrary returns the fields of cjson. Without settings of its own it uses those of the script that calls it.
func jsonLibrary(own *jsonSettings) []lua.Field {
	with := func(f func(lua.Args, *jsonSettings) []lua.Value) func(lua.Args) []lua.Value {
		return func(a lua.Args) []lua.Value {
			if own == nil {
				return f(a, &runOf(a.Thread).json)
			}
			return f(a, own)
		}
	}
	setting := func(f func(lua.Args, *jsonSettings) lua.Value) func(lua.Args) []lua.Value {
		return with(func(a lua.Args, s *jsonSettings) []lua.Value {
			a.Check(len(a.Values) <= 1, 2, "found too many arguments")
			return lua.Results(f(a, s))
		})
	}
	return []lua.Field{
		{Name: "encode", Value: with(encodeJSON)},
		{Name: "decode", Value: with(decodeJSON)},
		{Name: "decode_array_with_array_mt", Value: setting(func(a lua.Args, s *jsonSettings) lua.Value { return setSwitch(a, &s.markArrays) })},
		{Name: "encode_sparse_array", Value: with(func(a lua.Args, s *jsonSettings) []lua.Value {
			a.Check(len(a.Values) <= 3, 4, "found too many arguments")
			return lua.Results(setSwitch(a, &s.sparseConvert), setNumber(a, 2, &s.sparseRatio, 0, math.MaxInt32), setNumber(a, 3, &s.sparseSafe, 0, math.MaxInt32))
		})},
		{Name: "encode_max_depth", Value: setting(func(a lua.Args, s *jsonSettings) lua.Value {
			return setNumber(a, 1, &s.encodeMaxDepth, 1, math.MaxInt32)
		})},
		{Name: "decode_max_depth", Value: setting(func(a lua.Args, s *jsonSettings) lua.Value {
			return setNumber(a, 1, &s.decodeMaxDepth, 1, math.MaxInt32)
		})},
		{Name: "encode_number_precision", Value: setting(func(a lua.Args, s *jsonSettings) lua.Value { return setNumber(a, 1, &s.precision, 1, 14) })},
		{Name: "encode_keep_buffer", Value: setting(func(a lua.Args, s *jsonSettings) lua.Value { return setSwitch(a, &s.keepBuffer) })},
		{Name: "encode_invalid_numbers", Value: setting(func(a lua.Args, s *jsonSettings) lua.Value { return setSwitch(a, &s.encodeInvalidNumbers, "null") })},
		{Name: "decode_invalid_numbers", Value: setting(func(a lua.Args, s *jsonSettings) lua.Value { return setSwitch(a, &s.decodeInvalidNumbers) })},
		{Name: "new", Value: func(a lua.Args) []lua.Value {
			a.Charge(2 << 10) // for the functions
			return lua.Results(a.Record(jsonLibrary(new(defaultJSONSettings))...))
		}},
		{Name: "null", Value: lua.Null{}}, {Name: "_NAME", Value: "cjson"}, {Name: "_VERSION", Value: "2.1.0"},
	}
}

// setNumber changes a setting if there is an argument for it, and returns it.
func setNumber(a lua.Args, i int, setting *int, least, most int) lua.Value {
	if a.At(i) != nil {
		n := a.Int(i)
		a.Check(n >= least && n <= most, 1, fmt.Sprintf("expected integer between %d and %d", least, most))
		*setting = n
	}
	return float64(*setting)
}

// setSwitch is setNumber for a first argument that is a boolean, "off", "on" or a further word.
func setSwitch(a lua.Args, setting *int, further ...string) lua.Value {
	words := append([]string{"off", "on"}, further...)
	switch a.At(1) {
	case nil:
	case false:
		*setting = 0
	case true:
		*setting = 1
	default:
		word := lua.CString(a.Text(1))
		a.Check(slices.Contains(words, word), 1, fmt.Sprintf("invalid option '%s'", word))
		*setting = slices.Index(words, word)
	}
	if *setting > 1 {
		return words[*setting]
	}
	return *setting == 1
}

type jsonEncoder struct {
	lua.Buffer
	*jsonSettings
}

func encodeJSON(a lua.Args, s *jsonSettings) []lua.Value {
	a.Check(len(a.Values) == 1, 1, "expected 1 argument")
	e := jsonEncoder{lua.Buffer{Thread: a.Thread}, s}
	e.value(a.At(1), 0)
	return lua.Results(e.String())
}

func (e *jsonEncoder) refuse(v lua.Value, why string) {
	e.Thread.Errorf("Cannot serialise %s: %s", lua.TypeName(v), why)
}

func (e *jsonEncoder) value(v lua.Value, depth int) {
	switch v := v.(type) {
	case string:
		e.text(v)
	case float64:
		e.number(v)
	case bool:
		e.Write(lua.ToString(v))
	case nil, lua.Null:
		e.Write("null")
	case *lua.Table:
		if depth++; depth > e.encodeMaxDepth {
			e.Thread.Errorf("Cannot serialise, excessive nesting (%d)", depth)
		}
		e.Thread.Descend(jsonLevelBytes)
		if e.isMarkedArray(v) {
			e.array(v, e.Thread.Length(v), depth)
		} else if n := e.arrayLength(v); n > 0 {
			e.array(v, n, depth)
		} else {
			e.object(v, depth)
		}
		e.Thread.Ascend(jsonLevelBytes)
	default:
		e.refuse(v, "type not supported")
	}
}

func (e *jsonEncoder) number(n float64) {
	switch invalid := math.IsInf(n, 0) || math.IsNaN(n); {
	case invalid && e.encodeInvalidNumbers == 0:
		e.refuse(n, "must not be NaN or Inf")
	case invalid && e.encodeInvalidNumbers == invalidAsNull:
		e.Write("null")
	case math.IsNaN(n):
		e.Write("nan")
	default:
		e.Write(lua.FormatNumber(n, e.precision))
	}
}

// The bytes that have a short escape, and the letters for them.
const escapedBytes, escapeLetters = "\"\\/\b\f\n\r\t", `"\/bfnrt`

func (e *jsonEncoder) text(s string) {
	e.Byte('"')
	for _, c := range []byte(s) {
		if i := strings.IndexByte(escapedBytes, c); i >= 0 {
			e.Write(`\`, escapeLetters[i:i+1])
		} else if c < ' ' || c == 0x7f {
			e.Write(fmt.Sprintf(`\u%04x`, c))
		} else {
			e.Byte(c)
		}
	}
	e.Byte('"')
}

// arrayMark is the field of a metatable that makes a table an array, even if it is empty.
const arrayMark = "__is_cjson_array"

func (e *jsonEncoder) isMarkedArray(table *lua.Table) bool {
	return table.Metatable() != nil && lua.Truth(e.Thread.Index(table.Metatable(), arrayMark))
}

// arrayLength returns the greatest key if all are positions, and 0 if the table is an object.
func (e *jsonEncoder) arrayLength(table *lua.Table) int {
	greatest, keys := 0, 0
	for key := range e.Thread.Pairs(table) {
		n, _ := key.(float64)
		if n < 1 || n != math.Floor(n) {
			return 0
		}
		if keys++; n > math.MaxInt32 {
			greatest = 0 // it overflows in cjson, so only the keys behind it count
		} else {
			greatest = max(greatest, int(n))
		}
	}
	if e.sparseRatio == 0 || greatest <= keys*e.sparseRatio || greatest <= e.sparseSafe {
		return greatest
	}
	if e.sparseConvert == 0 {
		e.refuse(table, "excessively sparse array")
	}
	return 0
}

func (e *jsonEncoder) array(table *lua.Table, n, depth int) {
	e.Byte('[')
	for i := range n {
		if i > 0 {
			e.Byte(',')
		}
		e.value(e.Thread.Element(table, i+1), depth)
	}
	e.Byte(']')
}

func (e *jsonEncoder) object(table *lua.Table, depth int) {
	e.Byte('{')
	comma := ""
	for key, value := range e.Thread.Pairs(table) {
		e.Write(comma)
		switch key := key.(type) {
		case string:
			e.text(key)
		case float64:
			e.Byte('"')
			e.number(key)
			e.Byte('"')
		default:
			e.refuse(key, "table key must be a number or string")
		}
		e.Byte(':')
		e.value(value, depth)
		comma = ","
	}
	e.Byte('}')
}
