package lua

import (
	"math"
	"strings"
)

// The operators take the expressions of their operands only to name them in errors. These may be nil.

// maxMetaChain is how many tables an access may pass through by __index or __newindex.
const maxMetaChain = 100

func (t *Thread) metatable(v Value) *Table {
	switch v := v.(type) {
	case *Table:
		return v.meta
	case string:
		return t.StringMeta
	}
	return nil
}

func (t *Thread) metamethod(v Value, event Value) Value {
	if meta := t.metatable(v); meta != nil {
		return t.Get(meta, event)
	}
	return nil
}

// eitherMetamethod returns the metamethod of the first operand that has one.
func (t *Thread) eitherMetamethod(a, b, event Value) Value {
	if method := t.metamethod(a, event); method != nil {
		return method
	}
	return t.metamethod(b, event)
}

// commonMetamethod returns a metamethod if both operands have the same one.
func (t *Thread) commonMetamethod(a, b, event Value) Value {
	if method := t.metamethod(a, event); t.RawEqual(method, t.metamethod(b, event)) {
		return method
	}
	return nil
}

func (t *Thread) wrongType(action string, v Value, from expression) {
	if kind, name := describe(from); kind != "" {
		t.fail("attempt to %s %s '%s' (a %s value)", action, kind, name, TypeName(v))
	}
	t.fail("attempt to %s a %s value", action, TypeName(v))
}

// Index returns the value of a key, with metamethods.
func (t *Thread) Index(object, key Value) Value { return t.index(object, key, nil) }

func (t *Thread) index(object, key Value, from expression) Value {
	for range maxMetaChain {
		table, isTable := object.(*Table)
		if isTable {
			if v := t.Get(table, key); v != nil || table.meta == nil {
				return v
			}
		}
		switch method := t.metamethod(object, "__index").(type) {
		case nil:
			if !isTable {
				t.wrongType("index", object, from)
			}
			return nil
		case *Function:
			return t.callOne(method, object, key)
		default:
			object, from = method, nil
		}
	}
	t.fail("loop in gettable")
	return nil
}

func (t *Thread) setIndex(object, key, value Value, from expression) {
	for range maxMetaChain {
		method := t.metamethod(object, "__newindex")
		if table, ok := object.(*Table); ok {
			if place := t.place(table, key); *place != nil || method == nil {
				*place = value
				return
			}
		}
		switch method.(type) {
		case nil:
			t.wrongType("index", object, from)
		case *Function:
			t.Call(method, object, key, value)
			return
		}
		object, from = method, nil
	}
	t.fail("loop in settable")
}

// negativeNaN is what x86-64 makes of an invalid operation. Programs see its sign: tostring(0/0) is "-nan".
var negativeNaN = math.Copysign(math.NaN(), -1)

// withNaN returns the result of an operation, with the sign of x86-64 if it is not a number.
func withNaN(result, a, b float64) float64 {
	switch {
	case !math.IsNaN(result):
		return result
	case math.IsNaN(a):
		return a
	case math.IsNaN(b):
		return b
	}
	return negativeNaN
}

// negation stands for the unary minus among the signs of arithmetic.
const negation = 'u'

var arithmeticEvents = map[byte]Value{'+': "__add", '-': "__sub", '*': "__mul", '/': "__div", '%': "__mod", '^': "__pow", negation: "__unm"}

func calculate(op byte, a, b float64) float64 {
	var result float64
	switch op {
	case '+':
		result = a + b
	case '-':
		result = a - b
	case '*':
		result = a * b
	case '/':
		result = a / b
	case '%':
		result = a - float64(math.Floor(a/b)*b) // the conversion forbids a fused multiplication
	case '^':
		return pow(a, b)
	default:
		return -a
	}
	return withNaN(result, a, b)
}

// arithmetic is for operands that are not both numbers.
func (t *Thread) arithmetic(op byte, a, b Value, left, right expression) Value {
	x, okA := t.ToNumber(a)
	y, okB := t.ToNumber(b)
	if okA && okB {
		return calculate(op, x, y)
	}
	method := t.eitherMetamethod(a, b, arithmeticEvents[op])
	if method == nil && okA {
		t.wrongType("perform arithmetic on", b, right)
	} else if method == nil {
		t.wrongType("perform arithmetic on", a, left)
	}
	return t.callOne(method, a, b)
}

// RawEqual compares without metamethods.
func (t *Thread) RawEqual(a, b Value) bool {
	if s, ok := a.(string); ok {
		t.Scan(len(s))
	}
	return a == b
}

func (t *Thread) equal(a, b Value) bool {
	x, isTable := a.(*Table)
	if y, ok := b.(*Table); ok && isTable && x != y {
		method := t.commonMetamethod(a, b, "__eq")
		return method != nil && Truth(t.callOne(method, a, b))
	}
	return t.RawEqual(a, b)
}

// less is < or, with orEqual, <=. Strings are in the order of their bytes.
func (t *Thread) less(a, b Value, orEqual bool) bool {
	switch x := a.(type) {
	case float64:
		if y, ok := b.(float64); ok {
			return x < y || orEqual && x == y
		}
	case string:
		if y, ok := b.(string); ok {
			t.Scan(len(x))
			return x < y || orEqual && x == y
		}
	}
	if TypeName(a) != TypeName(b) {
		t.fail("attempt to compare %s with %s", TypeName(a), TypeName(b))
	}
	if method := t.commonMetamethod(a, b, "__le"); orEqual && method != nil {
		return Truth(t.callOne(method, a, b))
	}
	method := t.commonMetamethod(a, b, "__lt")
	if method == nil {
		t.fail("attempt to compare two %s values", TypeName(a))
	}
	if orEqual {
		return !Truth(t.callOne(method, b, a))
	}
	return Truth(t.callOne(method, a, b))
}

func isText(v Value) bool {
	switch v.(type) {
	case string, float64:
		return true
	}
	return false
}

// concatenate joins the values from a position of the stack on, from the right, and removes them.
func (t *Thread) concatenate(at int, operands []expression) Value {
	for last := len(t.stack) - 1; last > at; last = len(t.stack) - 1 {
		first, a, b := last-1, t.stack[last-1], t.stack[last]
		var joined Value
		if isText(a) && isText(b) {
			for first > at && isText(t.stack[first-1]) {
				first--
			}
			joined = t.join(t.stack[first:])
		} else if method := t.eitherMetamethod(a, b, "__concat"); method != nil {
			joined = t.callOne(method, a, b)
		} else if isText(a) {
			t.wrongType("concatenate", b, operands[last-at])
		} else {
			t.wrongType("concatenate", a, operands[first-at])
		}
		t.stack = append(t.stack[:first], joined)
	}
	result := t.stack[at]
	t.stack = t.stack[:at]
	return result
}

func (t *Thread) join(values []Value) string {
	parts := make([]string, 0, 8)
	for _, v := range values {
		s, _ := ToText(v)
		t.Charge(len(s))
		parts = append(parts, s)
	}
	return strings.Join(parts, "")
}
