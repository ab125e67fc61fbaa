package script

import (
	"fmt"
	"math"
	"regexp"
	"slices"
	"sort"
	"strconv"
	"strings"

	lua "github.com/yuin/gopher-lua"
)

// allowed are the functions of Lua that scripts have, by their tables. The others reach files, print, or run code without guards.
var allowed = map[string][]string{
	"_G":     strings.Fields("assert error getmetatable ipairs next pairs pcall rawequal rawget rawset select setmetatable tonumber tostring type unpack xpcall"),
	"string": strings.Fields("byte char find format gmatch gsub len lower match rep reverse sub upper"),
	"table":  strings.Fields("concat getn insert maxn remove sort"),
	"math":   strings.Fields("abs acos asin atan atan2 ceil cos cosh deg exp floor fmod frexp ldexp log log10 max min mod modf pow rad random randomseed sin sinh sqrt tan tanh"),
}

// numeric says which arguments of functions are numbers, from one position to another. Lua also takes texts for them, as those of
// ARGV are, and the interpreter does not. All arguments in math are numbers.
var numeric = map[string][2]int{
	"_G.select": {1, 1}, "_G.unpack": {2, 3}, "_G.tonumber": {2, 2}, "table.concat": {3, 4}, "table.remove": {2, 2},
	"string.byte": {2, 3}, "string.char": {1, math.MaxInt}, "string.find": {3, 3}, "string.gsub": {4, 4}, "string.match": {3, 3}, "string.rep": {2, 2}, "string.sub": {2, 3},
}

// openLibrary gives the script its global variables.
func (r *run) openLibrary() {
	for _, open := range []lua.LGFunction{lua.OpenBase, lua.OpenString, lua.OpenTable, lua.OpenMath} {
		r.Push(r.NewFunction(open))
		r.LState.Call(0, 0)
	}
	before := r.preparations()
	own := map[string]lua.LGFunction{"_G.pcall": r.pcall, "_G.xpcall": r.xpcall, "string.gsub": r.gsub, "table.sort": r.sortTable}
	for library, names := range allowed {
		t := r.GetGlobal(library).(*lua.LTable)
		t.ForEach(func(name, value lua.LValue) {
			f, ok := value.(*lua.LFunction)
			switch {
			case ok && slices.Contains(names, name.String()):
				whole := library + "." + name.String()
				if own[whole] != nil {
					f.GFunction = own[whole]
				}
				r.wrap(f, whole, before[whole])
			case ok:
				t.RawSet(name, lua.LNil)
			}
		})
	}
	globals := r.G.Global
	globals.RawSetString("KEYS", r.list(r.Call.Keys))
	globals.RawSetString("ARGV", r.list(r.Call.Args))
	globals.RawSetString("redis", r.redis())
	globals.RawSetString("cjson", r.table(map[string]func() lua.LValue{"encode": r.encodeJSON, "decode": r.decodeJSON}))
	r.GetGlobal("cjson").(*lua.LTable).RawSetString("null", null)
	globals.Metatable = r.table(map[string]func() lua.LValue{
		"__index": func() lua.LValue {
			return r.raise("Script attempted to access nonexistent global variable '%s'", r.Get(2))
		},
		"__newindex": func() lua.LValue { return r.raise("Attempt to modify a readonly table") },
	})
}

func (r *run) raise(format string, args ...any) lua.LValue {
	r.RaiseError(format, args...)
	return nil
}

func (r *run) function(f func() lua.LValue) *lua.LFunction {
	return r.NewFunction(func(*lua.LState) int {
		r.Push(f())
		return 1
	})
}

func (r *run) table(functions map[string]func() lua.LValue) *lua.LTable {
	t := r.CreateTable(0, len(functions))
	for name, f := range functions {
		t.RawSetString(name, r.function(f))
	}
	return t
}

func (r *run) list(words [][]byte) *lua.LTable {
	t := r.CreateTable(len(words), 0)
	for _, w := range words {
		t.Append(lua.LString(w))
	}
	return t
}

// wrap has a function charge for the texts that it returns. before, unless it is nil, is called first: it charges for more than
// that, or returns the result instead.
func (r *run) wrap(f *lua.LFunction, name string, before func() lua.LValue) {
	inner, numbers := f.GFunction, numeric[name]
	if strings.HasPrefix(name, "math.") {
		numbers = [2]int{1, math.MaxInt}
	}
	f.GFunction = func(*lua.LState) int {
		for i := max(numbers[0], 1); i <= min(numbers[1], r.GetTop()); i++ {
			r.Replace(i, asNumber(r.Get(i)))
		}
		results := 0
		if before != nil {
			if v := before(); v != nil {
				r.Push(v)
				results = 1
			}
		}
		if results == 0 {
			results = inner(r.LState)
		}
		if results == 0 && name == "string.match" { // the interpreter forgets to return nil
			r.Push(lua.LNil)
			return 1
		}
		for i := range results {
			switch v := r.Get(-1 - i).(type) {
			case lua.LString:
				r.charge(float64(len(v)))
			case *lua.LUserData:
				r.charge(functionBytes)
			}
		}
		return results
	}
}

// preparations are for functions that can allocate far more than their arguments have, or that differ from those of Redis.
func (r *run) preparations() map[string]func() lua.LValue {
	only := func(check func()) func() lua.LValue { return func() lua.LValue { check(); return nil } }
	return map[string]func() lua.LValue{
		"_G.rawset":     only(func() { r.chargeEntry(r.Get(1), r.Get(2)) }),
		"_G.tonumber":   r.toNumber,
		"_G.tostring":   r.numberAsText,
		"string.find":   only(r.checkFind),
		"string.match":  only(r.checkPattern),
		"string.gmatch": only(func() { r.checkPattern(); r.charge(float64(len(r.CheckString(1))) * entryBytes) }),
		"string.byte": only(func() {
			if r.GetTop() == 1 {
				r.Push(lua.LNumber(1))
			}
		}),
		"table.remove": only(func() {
			if r.GetTop() == 1 { // the interpreter would take an element that was set to nil for the last one
				r.Push(lua.LNumber(r.CheckTable(1).Len()))
			}
		}),
		"string.rep":    only(func() { r.charge(float64(len(r.CheckString(1))) * float64(r.CheckNumber(2))) }),
		"string.format": r.format,
		"string.lower":  func() lua.LValue { return shiftCase(r.CheckString(1), 'A', 'a') },
		"string.upper":  func() lua.LValue { return shiftCase(r.CheckString(1), 'a', 'A') },
		"table.concat":  r.concatTable,
		"table.insert": only(func() {
			if r.charge(valueBytes); r.GetTop() > 2 {
				r.Replace(2, asNumber(r.Get(2)))
				r.chargeEntry(r.Get(1), lua.LNumber(r.CheckInt(2)))
			}
		}),
	}
}

// toText is tostring without metamethods.
func toText(v lua.LValue) string {
	if n, ok := v.(lua.LNumber); ok {
		return numberText(float64(n), 14)
	}
	return v.String()
}

// numberText writes a number as %g of C does.
func numberText(n float64, digits int) string {
	if math.IsInf(n, 0) || math.IsNaN(n) {
		return strings.ToLower(strings.TrimPrefix(fmt.Sprint(n), "+"))
	}
	return strconv.FormatFloat(n, 'g', digits, 64)
}

func (r *run) numberAsText() lua.LValue {
	if n, ok := r.Get(1).(lua.LNumber); ok {
		return lua.LString(toText(n))
	}
	return nil
}

func (r *run) toNumber() lua.LValue {
	if n, ok := asNumber(r.Get(1)).(lua.LNumber); ok && r.GetTop() == 1 {
		return n
	}
	return nil
}

// asNumber returns the number that a text in decimal digits stands for, and anything else as it is. The interpreter would take
// "010" for octal.
func asNumber(v lua.LValue) lua.LValue {
	if s, ok := v.(lua.LString); ok && len(s) < 1<<10 && !strings.Contains(string(s), "_") {
		if n, err := strconv.ParseFloat(strings.TrimSpace(string(s)), 64); err == nil {
			return lua.LNumber(n)
		}
	}
	return v
}

// shiftCase changes the 26 letters from one on. Other bytes stay, whether they are UTF-8 or not.
func shiftCase(s string, from, to byte) lua.LValue {
	b := []byte(s)
	for i, c := range b {
		if c-from < 26 {
			b[i] = c - from + to
		}
	}
	return lua.LString(b)
}

var directive = regexp.MustCompile(`(?s)%[-+ #0]{0,5}\d{0,2}(\.\d{0,2})?.?`)

func (r *run) format() lua.LValue {
	arg := 1
	return lua.LString(directive.ReplaceAllStringFunc(r.CheckString(1), func(d string) (text string) {
		if d == "%%" {
			return "%"
		}
		arg++
		flags, verb := d[:len(d)-1], d[len(d)-1]
		switch verb {
		case 'd', 'i', 'u':
			text = fmt.Sprintf(flags+"d", int64(r.CheckNumber(arg)))
		case 'o', 'x', 'X':
			text = fmt.Sprintf(d, uint64(int64(r.CheckNumber(arg))))
		case 'c':
			text = string([]byte{byte(r.CheckNumber(arg))})
		case 'e', 'E', 'f', 'g', 'G':
			if !strings.Contains(flags, ".") {
				flags += ".6"
			}
			text = fmt.Sprintf(flags+string(verb), float64(r.CheckNumber(arg)))
		case 's', 'q':
			r.CheckString(arg)
			text = fmt.Sprintf(d, toText(r.Get(arg)))
		default:
			r.RaiseError("invalid option '%s' to 'format'", d)
		}
		r.charge(float64(len(text)))
		return text
	}))
}

func (r *run) concatTable() lua.LValue {
	t, between := r.CheckTable(1), r.OptString(2, "")
	var out strings.Builder
	for i, last := r.OptInt(3, 1), r.OptInt(4, t.Len()); i <= last; i++ {
		v := t.RawGetInt(i)
		if !lua.LVCanConvToString(v) {
			r.RaiseError("invalid value (%s) at index %d in table for 'concat'", v.Type(), i)
		}
		r.charge(float64(len(toText(v)) + len(between)))
		if out.WriteString(toText(v)); i < last {
			out.WriteString(between)
		}
	}
	return lua.LString(out.String())
}

// sortTable sorts up to the length of a table. It can be interrupted, which the interpreter's own cannot.
func (r *run) sortTable(*lua.LState) int {
	t, less := r.CheckTable(1), r.OptFunction(2, nil)
	items := make([]lua.LValue, t.Len())
	for i := range items {
		items[i] = t.RawGetInt(i + 1)
	}
	sort.Slice(items, func(i, j int) bool {
		if err := r.Context().Err(); err != nil {
			r.RaiseError("%s", err)
		}
		if less == nil {
			return r.LessThan(items[i], items[j])
		}
		_ = r.CallByParam(lua.P{Fn: less, NRet: 1}, items[i], items[j]) // it raises its errors
		defer r.Pop(1)
		return r.ToBool(-1)
	})
	for i, v := range items {
		t.RawSetInt(i+1, v)
	}
	return 0
}
