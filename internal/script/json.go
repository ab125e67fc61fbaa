package script

import (
	"encoding/json"
	"fmt"
	"math"
	"strings"

	"github.com/tidwall/gjson"
	lua "github.com/yuin/gopher-lua"
)

// nullValue is the type of cjson.null. Unlike nil it can be an element of a table.
type nullValue struct{}

func (nullValue) String() string       { return "userdata: (nil)" }
func (nullValue) Type() lua.LValueType { return lua.LTUserData }

var null lua.LValue = nullValue{}

func (r *run) decodeJSON() lua.LValue {
	text := r.CheckString(1)
	r.charge(float64(2 * len(text)))
	if !json.Valid([]byte(text)) { // it bounds the depth, too
		return r.raise("the text is no valid JSON")
	}
	return r.fromJSON(gjson.Parse(text), 0)
}

func (r *run) fromJSON(v gjson.Result, depth int) lua.LValue {
	switch v.Type {
	case gjson.String:
		return lua.LString(v.Str)
	case gjson.Number:
		return lua.LNumber(v.Num)
	case gjson.True, gjson.False:
		return lua.LBool(v.Bool())
	case gjson.Null:
		return null
	}
	if depth == maxNesting {
		return r.raise("Found too many nested data structures")
	}
	r.charge(tableBytes)
	t := r.CreateTable(0, 0)
	v.ForEach(func(key, item gjson.Result) bool {
		if r.charge(entryBytes); v.IsArray() {
			t.Append(r.fromJSON(item, depth+1))
		} else {
			t.RawSetString(key.Str, r.fromJSON(item, depth+1))
		}
		return true
	})
	return t
}

func (r *run) encodeJSON() lua.LValue { return lua.LString(r.appendJSON(nil, r.CheckAny(1), 0)) }

func (r *run) appendJSON(b []byte, v lua.LValue, depth int) []byte {
	r.charge(valueBytes)
	switch v := v.(type) {
	case lua.LString:
		r.charge(float64(len(v)))
		return appendJSONText(b, string(v))
	case lua.LNumber:
		if math.IsInf(float64(v), 0) || math.IsNaN(float64(v)) {
			r.raise("Cannot serialise number: must not be NaN or Inf")
		}
		return append(b, toText(v)...)
	case lua.LBool:
		return append(b, v.String()...)
	case *lua.LNilType, nullValue:
		return append(b, "null"...)
	case *lua.LTable:
		if depth == maxNesting {
			r.raise("Cannot serialise, excessive nesting")
		}
		return r.appendJSONTable(b, v, depth+1)
	}
	r.raise("Cannot serialise %s: type not supported", v.Type())
	return nil
}

// appendJSONTable appends an array if all keys are positions, and an object otherwise.
func (r *run) appendJSONTable(b []byte, t *lua.LTable, depth int) []byte {
	var keys []lua.LValue
	n := t.MaxN()
	isArray := n > 0
	for key, _ := t.Next(lua.LNil); key != lua.LNil; key, _ = t.Next(key) {
		at, ok := key.(lua.LNumber)
		keys, isArray = append(keys, key), isArray && ok && at >= 1 && int(at) <= n && at == lua.LNumber(int(at))
	}
	if isArray {
		for i := range n {
			b = r.appendJSON(append(b, "[,"[min(i, 1)]), t.RawGetInt(i+1), depth)
		}
		return append(b, ']')
	}
	b = append(b, '{')
	for i, key := range keys {
		if !lua.LVCanConvToString(key) {
			r.raise("Cannot serialise %s: table key must be a number or string", key.Type())
		}
		if i > 0 {
			b = append(b, ',')
		}
		b = r.appendJSON(append(r.appendJSON(b, lua.LString(toText(key)), depth), ':'), t.RawGet(key), depth)
	}
	return append(b, '}')
}

// appendJSONText escapes what cjson does. Bytes that are no UTF-8 stay, which they would not with package json.
func appendJSONText(b []byte, text string) []byte {
	b = append(b, '"')
	for _, c := range []byte(text) {
		if i := strings.IndexByte("\"\\/\b\f\n\r\t", c); i >= 0 {
			b = append(b, '\\', `"\/bfnrt`[i])
		} else if c < ' ' || c == 0x7f {
			b = fmt.Appendf(b, `\u%04x`, c)
		} else {
			b = append(b, c)
		}
	}
	return append(b, '"')
}
