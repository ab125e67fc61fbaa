package lua

// expression is a node of the tree that has a value.
type expression interface {
	eval(*Thread) Value
}

// multiple is an expression that has all its values at the end of a list: a call, or "...".
type multiple interface {
	pushAll(*Thread)
}

// pushList pushes the values of a list of expressions.
func (t *Thread) pushList(list []expression) {
	for i, e := range list {
		if m, ok := e.(multiple); ok && i == len(list)-1 {
			m.pushAll(t)
		} else {
			t.push(e.eval(t))
		}
	}
}

// evalPair evaluates two operands. Lua reads a local variable only when it applies the operator, so in a + f() it sees what f has
// assigned to a.
func (t *Thread) evalPair(left, right expression) (a, b Value) {
	if v, ok := left.(*variable); ok {
		b = right.eval(t)
		return v.eval(t), b
	}
	a = left.eval(t)
	return a, right.eval(t)
}

// describe returns what errors call an expression. The kind is "" if it has no name.
func describe(e expression) (kind, name string) {
	switch e := e.(type) {
	case *variable:
		return "local", e.name
	case snapshot:
		return describe(e.expression)
	case *upvalue:
		return "upvalue", e.name
	case *global:
		return "global", e.name.(string)
	case *method:
		return "method", e.name.(string)
	case *index:
		if c, ok := e.key.(*constant); ok {
			if s, ok := c.value.(string); ok {
				return "field", CString(s)
			}
		}
		return "field", "?"
	}
	return "", "?"
}

type constant struct{ value Value }

func (e *constant) eval(*Thread) Value { return e.value }

func (v *variable) eval(t *Thread) Value {
	value := t.stack[t.frame.base+v.slot]
	if v.captured {
		return *value.(*Value)
	}
	return value
}

type upvalue struct {
	name  string
	index int
}

func (e *upvalue) eval(t *Thread) Value { return *t.frame.upvalues[e.index] }

type global struct {
	name Value
	line int
}

func (e *global) eval(t *Thread) Value {
	t.frame.line = e.line
	return t.index(t.Globals, e.name, nil)
}

type index struct {
	object, key expression
	line        int
}

func (e *index) eval(t *Thread) Value {
	object, key := t.evalPair(e.object, e.key)
	t.frame.line = e.line
	return t.index(object, key, e.object)
}

type varargs struct{}

func (varargs) eval(t *Thread) Value {
	if len(t.frame.varargs) == 0 {
		return nil
	}
	return t.frame.varargs[0]
}

func (varargs) pushAll(t *Thread) { t.pushAll(t.frame.varargs) }

// firstValue is a multiple in parentheses.
type firstValue struct{ expression }

// method is what object:name(…) calls.
type method struct {
	object expression
	name   Value
	line   int
}

// eval pushes the method and returns the object, which becomes the first argument.
func (e *method) eval(t *Thread) Value {
	object := e.object.eval(t)
	t.frame.line = e.line
	t.push(t.index(object, e.name, e.object))
	return object
}

type call struct {
	callee expression
	args   []expression
	line   int
}

// prepare pushes the function and its arguments, and returns where they begin.
func (e *call) prepare(t *Thread) int {
	at := len(t.stack)
	t.push(e.callee.eval(t))
	t.pushList(e.args)
	t.frame.line = e.line
	return at
}

func (e *call) pushAll(t *Thread) { t.call(e.prepare(t), e.callee) }

func (e *call) eval(t *Thread) (first Value) {
	at := e.prepare(t)
	if t.call(at, e.callee); len(t.stack) > at {
		first = t.stack[at]
	}
	t.stack = t.stack[:at]
	return first
}

func (p *prototype) eval(t *Thread) Value {
	t.Charge(functionBytes + len(p.captures)*upvalueBytes)
	fn := &Function{proto: p, upvalues: make([]*Value, len(p.captures))}
	for i, c := range p.captures {
		if c.local != nil {
			fn.upvalues[i] = t.stack[t.frame.base+c.local.slot].(*Value)
		} else {
			fn.upvalues[i] = t.frame.upvalues[c.upvalue]
		}
	}
	return fn
}

// arithmetic has no right operand if it is a negation.
type arithmetic struct {
	op          byte
	left, right expression
	line        int
}

func (e *arithmetic) eval(t *Thread) Value {
	var a, b Value
	if t.Step(1); e.right == nil {
		a = e.left.eval(t)
		b = a
	} else {
		a, b = t.evalPair(e.left, e.right)
	}
	if x, ok := a.(float64); ok {
		if y, ok := b.(float64); ok {
			return calculate(e.op, x, y)
		}
	}
	t.frame.line = e.line
	return t.arithmetic(e.op, a, b, e.left, e.right)
}

type comparison struct {
	op          string
	left, right expression
	line        int
}

func (e *comparison) eval(t *Thread) Value {
	a, b := t.evalPair(e.left, e.right)
	t.frame.line = e.line
	switch e.op[0] {
	case '<':
		return t.less(a, b, len(e.op) == 2)
	case '>':
		return t.less(b, a, len(e.op) == 2)
	}
	return t.equal(a, b) == (e.op[0] == '=')
}

// logical is "or", or else "and".
type logical struct {
	or          bool
	left, right expression
}

func (e *logical) eval(t *Thread) Value {
	if v := e.left.eval(t); Truth(v) == e.or {
		return v
	}
	return e.right.eval(t)
}

type not struct{ operand expression }

func (e *not) eval(t *Thread) Value { return !Truth(e.operand.eval(t)) }

type length struct {
	operand expression
	line    int
}

func (e *length) eval(t *Thread) Value {
	switch v := e.operand.eval(t).(type) {
	case string:
		return float64(len(v))
	case *Table:
		return float64(t.Length(v))
	default:
		t.frame.line = e.line
		t.wrongType("get length of", v, e.operand)
		return nil
	}
}

type concatenation struct {
	operands []expression
	line     int
}

func (e *concatenation) eval(t *Thread) Value {
	at := len(t.stack)
	for _, operand := range e.operands {
		t.push(operand.eval(t))
	}
	t.frame.line = e.line
	return t.concatenate(at, e.operands)
}

// constructor makes a table. The sizes that it begins with and the order in which it fills the table decide the layout.
type constructor struct {
	fields            []field
	elements, entries int
}

// field has no key if it is an element of the list.
type field struct {
	key, value expression
	line       int
}

// elementsPerBatch is how many elements a constructor evaluates before it stores them.
const elementsPerBatch = 50

func (e *constructor) eval(t *Thread) Value {
	table, at, stored := t.NewTable(e.elements, e.entries), len(t.stack), 0
	for i := range e.fields {
		f := &e.fields[i]
		if len(t.stack)-at == elementsPerBatch {
			stored = t.storeElements(table, at, stored)
		}
		if m, ok := f.value.(multiple); ok && f.key == nil && i == len(e.fields)-1 {
			m.pushAll(t)
		} else if f.key == nil {
			t.push(f.value.eval(t))
		} else {
			key, value := t.evalPair(f.key, f.value)
			t.frame.line = f.line
			t.Set(table, key, value)
		}
	}
	if len(t.stack) > at {
		t.storeElements(table, at, stored)
	}
	return table
}

// storeElements moves the values from a position of the stack on behind the elements that are stored, and returns how many those are then.
func (t *Thread) storeElements(table *Table, at, stored int) int {
	all := stored + len(t.stack) - at
	if all > len(table.array) {
		t.resize(table, all, len(table.entries))
	}
	copy(table.array[stored:], t.stack[at:])
	t.stack = t.stack[:at]
	return all
}
