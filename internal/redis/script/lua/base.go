package lua

import (
	"math"
	"strconv"
	"strings"
)

// Field is a name with its value, or with a native function.
type Field struct {
	Name  string
	Value Value
}

// SetFields sets fields in their order, which decides that of pairs. It returns the table.
func (t *Thread) SetFields(table *Table, fields ...Field) *Table {
	for _, f := range fields {
		if native, ok := f.Value.(func(Args) []Value); ok {
			f.Value = NewFunction(native)
		}
		t.Set(table, f.Name, f.Value)
	}
	return table
}

// Record returns a new table with fields.
func (t *Thread) Record(fields ...Field) *Table { return t.SetFields(t.NewTable(0, 0), fields...) }

// Library returns a frozen table with fields.
func (t *Thread) Library(fields ...Field) *Table {
	return t.SetFields(t.NewTable(0, len(fields)), fields...).Freeze()
}

// Standard returns an environment with the basic functions, string, table and math. All but its table of global variables is frozen.
// It has nothing that loads code, reaches outside the thread, or shows the garbage collector.
func (t *Thread) Standard() Environment {
	text := t.Library(stringLibrary...)
	return Environment{StringMeta: t.Library(Field{"__index", text}), Globals: t.Record([]Field{
		{"assert", assert}, {"error", raise}, {"getmetatable", getMetatable}, {"next", next}, {"pcall", Pcall}, {"rawequal", rawEqual},
		{"rawget", rawGet}, {"rawset", rawSet}, {"select", selectValues}, {"setmetatable", setMetatable}, {"tonumber", toNumber},
		{"tostring", toString}, {"type", typeOf}, {"unpack", unpack}, {"xpcall", xpcall}, {"_VERSION", "Lua 5.1"},
		{"ipairs", traversal(nextElement, 0.0)}, {"pairs", traversal(next, nil)},
		{"table", t.Library(tableLibrary...)}, {"string", text}, {"math", t.Library(mathLibrary...)},
	}...)}
}

func assert(a Args) []Value {
	if Truth(a.Any(1)) {
		return a.Values
	}
	if a.At(2) == nil {
		a.Errorf("assertion failed!")
	}
	a.Errorf("%s", CString(a.Text(2)))
	return nil
}

func raise(a Args) []Value {
	level := a.OptionalInt(2, 1)
	if message, ok := ToText(a.At(1)); ok && level > 0 {
		a.raiseAt(level, message)
	}
	a.Raise(a.At(1))
	return nil
}

// Pcall is Lua's function pcall.
func Pcall(a Args) []Value {
	results, failure := a.protectedCall(a.Any(1), a.Values[1:]...)
	if failure != nil {
		return Results(false, failure.Value)
	}
	return append(Results(true), results...)
}

func (t *Thread) protectedCall(f Value, args ...Value) (results []Value, failure *Error) {
	failure = t.Protect(func() { results = t.Call(f, args...) })
	return results, failure
}

func xpcall(a Args) []Value {
	handler := a.Any(2)
	results, failure := a.protectedCall(a.At(1))
	if failure == nil {
		return append(Results(true), results...)
	}
	if _, ok := handler.(*Function); ok {
		for range maxNesting { // the handler also gets its own errors
			if results, failure = a.protectedCall(handler, failure.Value); failure == nil {
				return Results(false, Args{Values: results}.At(1))
			}
		}
	}
	return Results(false, "error in error handling")
}

func getMetatable(a Args) []Value {
	meta := a.metatable(a.Any(1))
	if meta == nil {
		return Results(nil)
	}
	if shown := a.Get(meta, "__metatable"); shown != nil {
		return Results(shown)
	}
	return Results(meta)
}

func setMetatable(a Args) []Value {
	table := a.table(1)
	meta, ok := a.At(2).(*Table)
	a.Check(ok || len(a.Values) > 1 && a.At(2) == nil, 2, "nil or table expected")
	if a.metamethod(table, "__metatable") != nil {
		a.Errorf("cannot change a protected metatable")
	}
	a.SetMetatable(table, meta)
	return a.Values[:1]
}

func next(a Args) []Value {
	if key, value := a.Next(a.table(1), a.At(2)); key != nil {
		return Results(key, value)
	}
	return Results(nil)
}

func nextElement(a Args) []Value {
	i := int(int32(a.Int(2) + 1))
	if v := a.Element(a.table(1), i); v != nil {
		return Results(float64(i), v)
	}
	return nil
}

// traversal returns pairs or ipairs.
func traversal(step Native, start Value) func(Args) []Value {
	f := NewFunction(step)
	return func(a Args) []Value { return Results(f, a.table(1), start) }
}

func rawEqual(a Args) []Value { return Results(a.RawEqual(a.Any(1), a.Any(2))) }
func rawGet(a Args) []Value   { return Results(a.Get(a.table(1), a.Any(2))) }
func typeOf(a Args) []Value   { return Results(TypeName(a.Any(1))) }

func rawSet(a Args) []Value {
	a.Set(a.table(1), a.Any(2), a.Any(3))
	return a.Values[:1]
}

func selectValues(a Args) []Value {
	if s, ok := a.At(1).(string); ok && strings.HasPrefix(s, "#") {
		return Results(float64(len(a.Values) - 1))
	}
	i := a.Int(1)
	if i < 0 {
		i += len(a.Values)
	}
	a.Check(i >= 1, 1, "index out of range")
	return a.Values[min(i, len(a.Values)):]
}

func unpack(a Args) []Value {
	table := a.table(1)
	first, last := a.OptionalInt(2, 1), a.OptionalInt(3, a.Length(table))
	if last-first+1+len(a.Values) > maxNativeValues {
		a.Errorf("too many results to unpack")
	}
	values := make([]Value, max(last-first+1, 0))
	for i := range values {
		values[i] = a.Element(table, first+i)
	}
	return values
}

func toString(a Args) []Value {
	v := a.Any(1)
	if method := a.metamethod(v, "__tostring"); method != nil {
		return Results(a.callOne(method, v))
	}
	s := ToString(v)
	if _, ok := v.(string); !ok {
		a.Charge(len(s))
	}
	return Results(s)
}

func toNumber(a Args) []Value {
	var n float64
	var ok bool
	if base := a.OptionalInt(2, 10); base == 10 {
		n, ok = a.ToNumber(a.Any(1))
	} else {
		s := a.Text(1)
		a.Check(base >= 2 && base <= 36, 2, "base out of range")
		a.Scan(len(s))
		n, ok = parseUnsigned(strings.Trim(CString(s), spaces), base)
	}
	if !ok {
		return Results(nil)
	}
	return Results(n)
}

// parseUnsigned reads a whole string as strtoul of C does: a minus wraps around, and what is too large is the greatest number.
func parseUnsigned(s string, base int) (float64, bool) {
	negative := at(s, 0) == '-'
	if negative || at(s, 0) == '+' {
		s = s[1:]
	}
	hasPrefix := func(letter byte) bool { return at(s, 0) == '0' && at(s, 1)|0x20 == letter }
	if (base == 16 && hasPrefix('x')) || (base == 2 && hasPrefix('b')) {
		s = s[2:]
	}
	isDigitOfBase := func(c byte) bool { return isDigit(c) && int(c-'0') < base || isLetter(c) && int(c|0x20-'a')+10 < base }
	if s == "" || skip(s, 0, isDigitOfBase) < len(s) {
		return 0, false
	}
	n, err := strconv.ParseUint(s, base, 64)
	if err != nil {
		return math.MaxUint64, true
	}
	if negative {
		n = -n
	}
	return float64(n), true
}
