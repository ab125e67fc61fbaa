package script

import (
	"fmt"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"

	lua "github.com/yuin/gopher-lua"
)

// allowed are the functions of Lua that scripts have, by their tables. The others reach files, print, or run code without guards.
var allowed = map[string][]string{
	"_G":     strings.Fields("assert error getmetatable ipairs next pairs pcall rawequal rawget rawset select setmetatable tonumber tostring type unpack xpcall"),
	"string": strings.Fields("byte char find format gmatch gsub len lower match rep reverse sub upper"),
	"table":  strings.Fields("concat getn insert maxn remove sort"),
}

// openLibrary gives the script its global variables.
func (r *run) openLibrary() {
	for _, open := range []lua.LGFunction{lua.OpenBase, lua.OpenString, lua.OpenTable, lua.OpenMath} {
		r.Push(r.NewFunction(open))
		r.LState.Call(0, 0)
	}
	own := r.replacements()
	for library, names := range allowed {
		t := r.GetGlobal(library).(*lua.LTable)
		t.ForEach(func(name, value lua.LValue) {
			f, ok := value.(*lua.LFunction)
			switch {
			case ok && slices.Contains(names, name.String()):
				r.wrap(f, own[library+"."+name.String()])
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
func (r *run) wrap(f *lua.LFunction, before func() lua.LValue) {
	inner := f.GFunction
	f.GFunction = func(*lua.LState) int {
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

// replacements are for functions that can allocate far more than their arguments have, or that differ from those of Redis.
func (r *run) replacements() map[string]func() lua.LValue {
	only := func(check func()) func() lua.LValue { return func() lua.LValue { check(); return nil } }
	return map[string]func() lua.LValue{
		"_G.rawset":     only(func() { r.chargeEntry(r.Get(1), r.Get(2)) }),
		"_G.tonumber":   r.toNumber,
		"_G.tostring":   r.numberAsText,
		"string.find":   only(r.checkFind),
		"string.match":  only(r.checkPattern),
		"string.gmatch": only(func() { r.checkPattern(); r.charge(float64(len(r.CheckString(1))) * entryBytes) }),
		"string.gsub":   only(r.checkReplacement),
		"string.rep":    only(func() { r.charge(float64(len(r.CheckString(1))) * float64(r.CheckNumber(2))) }),
		"string.format": r.format,
		"string.lower":  func() lua.LValue { return shiftCase(r.CheckString(1), 'A', 'a') },
		"string.upper":  func() lua.LValue { return shiftCase(r.CheckString(1), 'a', 'A') },
		"table.concat":  r.concatTable,
		"table.insert": only(func() {
			if r.charge(valueBytes); r.GetTop() > 2 {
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
	if s, ok := r.Get(1).(lua.LString); ok && r.GetTop() == 1 && !strings.Contains(string(s), "_") {
		if n, err := strconv.ParseFloat(strings.TrimSpace(string(s)), 64); err == nil {
			return lua.LNumber(n)
		}
	}
	return nil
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

// A match cannot be interrupted. So patterns are refused for texts on which they could take longer than a script may run.
const (
	maxMatchedBytes = 64 << 10
	maxMatchSteps   = 1e8
)

// repetition matches what a pattern escapes, sets, and the signs that repeat something.
var repetition = regexp.MustCompile(`(?s)%b..|%.|\[\^?\]?(%.|[^\]%])*\]|[-*+?]`)

func (r *run) checkFind() {
	if !r.ToBool(4) { // else it is no pattern
		r.checkPattern()
	}
}

func (r *run) checkPattern() {
	text, pattern := r.CheckString(1), r.CheckString(2)
	n, steps, free := float64(len(text)), float64(len(pattern)), 0.0
	anywhere := func() { free++; steps *= (n + free) / free } // the ways to divide the text among so many parts
	if !strings.HasPrefix(pattern, "^") {
		anywhere()
	}
	for _, part := range repetition.FindAllString(pattern[:min(len(pattern), maxMatchedBytes)], -1) {
		switch {
		case part == "?":
			steps *= 2
		case len(part) == 1, strings.HasPrefix(part, "%b"):
			anywhere()
		}
	}
	if max(len(text), len(pattern)) > maxMatchedBytes || steps > maxMatchSteps {
		r.abort(fmt.Errorf("the pattern %.60q could take too long for a text of %d bytes: begin it with ^, or use fewer repetitions; nothing was written", pattern, len(text)))
	}
}

// checkReplacement charges for the longest result that gsub can have.
func (r *run) checkReplacement() {
	r.checkPattern()
	n := float64(len(r.CheckString(1)) + 1)
	switch with := r.Get(3).(type) {
	case lua.LString:
		r.charge(n * float64(len(with)))
	case *lua.LTable, *lua.LFunction:
		r.Replace(3, r.function(func() lua.LValue {
			if _, ok := with.(*lua.LFunction); ok {
				r.Insert(with, 1)
				r.LState.Call(r.GetTop()-1, 1)
			} else {
				r.Push(r.GetTable(with, r.Get(1)))
			}
			r.charge(float64(len(lua.LVAsString(r.Get(-1)))))
			return r.Get(-1)
		}))
	}
}
