package lua

import (
	"cmp"
	"math"
)

// precedence says how tightly each binary operator binds to its left and to its right.
var precedence = map[string][2]int{
	"or": {1, 1}, "and": {2, 2}, "<": {3, 3}, "<=": {3, 3}, ">": {3, 3}, ">=": {3, 3}, "==": {3, 3}, "~=": {3, 3},
	"..": {5, 4}, "+": {6, 6}, "-": {6, 6}, "*": {7, 7}, "/": {7, 7}, "%": {7, 7}, "^": {10, 9},
}

const unaryPrecedence = 8

// use is called where Lua's compiler emits the code for an expression, which programs can notice in two ways. An access reports its
// errors for the line that the compiler has reached by then. And a function has one constant for both 0 and -0, whichever came first.
func (p *parser) use(e expression) expression {
	switch e := e.(type) {
	case *global:
		e.line = cmp.Or(e.line, p.lastLine)
	case *index:
		e.line = cmp.Or(e.line, p.lastLine)
	case *constant:
		if e.value == 0.0 {
			p.zero = cmp.Or(p.zero, e.value)
			e.value = p.zero
		}
	}
	return e
}

// useAsTest is use for an expression of which only the truth counts. That needs no constant.
func (p *parser) useAsTest(e expression) expression {
	if _, ok := e.(*constant); ok {
		return e
	}
	return p.use(e)
}

func (p *parser) useLast(list []expression) []expression {
	if len(list) > 0 {
		p.use(list[len(list)-1])
	}
	return list
}

func (p *parser) condition() expression { return p.useAsTest(p.expression()) }

// list parses expressions with commas between them. The caller uses the last one.
func (p *parser) list() []expression {
	list := []expression{p.expression()}
	for p.accept(",") {
		p.useLast(list)
		if p.pending++; len(p.locals)+p.pending+1 >= maxRegisters {
			p.syntaxError("function or expression too complex")
		}
		list = append(list, p.expression())
	}
	p.pending -= len(list) - 1
	return list
}

func (p *parser) expression() expression { return p.operand(0) }

// operand parses an expression up to the first operator that binds no tighter than limit.
func (p *parser) operand(limit int) (e expression) {
	defer p.nest()()
	if op := p.token.kind; p.accept("not") || p.accept("-") || p.accept("#") {
		e = p.unary(op, p.operand(unaryPrecedence))
	} else {
		e = p.simple()
	}
	for op := p.token.kind; precedence[op][0] > limit; op = p.token.kind {
		p.advance()
		e = p.binary(op, e)
		p.height++
	}
	return e
}

func numeral(e expression) (n float64, ok bool) {
	if c, isConstant := e.(*constant); isConstant {
		n, ok = c.value.(float64)
	}
	return n, ok
}

func (p *parser) unary(op string, e expression) expression {
	switch op {
	case "not":
		if c, ok := e.(*constant); ok {
			return &constant{!Truth(c.value)}
		}
		return &not{p.use(e)}
	case "#":
		return &length{p.use(e), p.lastLine}
	}
	if n, ok := numeral(e); ok {
		return &constant{-n}
	}
	return &arithmetic{op: negation, left: p.use(e), line: p.lastLine}
}

// binary parses the right operand of an operator.
func (p *parser) binary(op string, left expression) expression {
	right := func() expression { return p.operand(precedence[op][1]) }
	switch op {
	case "and", "or":
		if c, ok := left.(*constant); ok && Truth(c.value) == (op == "and") {
			return p.single(right())
		}
		return &logical{op == "or", p.use(left), p.use(right())}
	case "..":
		operands := []expression{p.use(left), p.use(right())}
		if rest, ok := operands[1].(*concatenation); ok {
			return &concatenation{append(operands[:1], rest.operands...), rest.line}
		}
		return &concatenation{operands, p.lastLine}
	case "<", "<=", ">", ">=", "==", "~=":
		e := &comparison{op: op, left: p.use(left), right: p.use(right())}
		e.line = p.lastLine
		return e
	}
	e := &arithmetic{op: op[0], left: p.useAsTest(left), right: right()}
	a, okA := numeral(e.left)
	if b, okB := numeral(e.right); okA && okB && (b != 0 || op != "/" && op != "%") {
		if n := calculate(e.op, a, b); !math.IsNaN(n) {
			return &constant{n}
		}
	}
	p.use(e.right)
	p.use(e.left)
	e.line = p.lastLine
	return e
}

// single returns an expression that has only the first value of another.
func (p *parser) single(e expression) expression {
	if _, ok := e.(multiple); ok {
		return firstValue{e}
	}
	return p.useAsTest(e)
}

func (p *parser) simple() expression {
	switch value := p.token.value; {
	case p.accept(numberToken), p.accept(stringToken), p.accept("nil"):
		return &constant{value}
	case p.accept("true"):
		return &constant{true}
	case p.accept("false"):
		return &constant{false}
	case p.token.kind == "...":
		if !p.vararg {
			p.syntaxError("cannot use '...' outside a vararg function")
		}
		p.advance()
		p.arg = nil
		return varargs{}
	case p.token.kind == "{":
		return p.constructor()
	case p.accept("function"):
		return p.function(false, p.line)
	}
	e, _ := p.suffixed()
	return e
}

func (p *parser) variableNamed(name string) expression {
	if e, _ := p.resolve(p.scope, name); e != nil {
		return e
	}
	return &global{name: name}
}

// suffixed parses a name or parentheses, and the accesses and calls behind that.
func (p *parser) suffixed() (e expression, assignable bool) {
	switch line := p.line; {
	case p.token.kind == nameToken:
		e, assignable = p.variableNamed(p.name()), true
	case p.accept("("):
		e = p.expression()
		p.expectClosing(")", "(", line)
		e = p.single(e)
	default:
		p.syntaxError("unexpected symbol")
	}
	for {
		switch p.token.kind {
		case ".":
			e, assignable = p.field(e), true
		case "[":
			e, assignable = &index{object: p.use(e), key: p.use(p.bracketed())}, true
		case ":":
			p.advance()
			m := &method{name: p.name(), object: p.use(e)}
			m.line = p.lastLine
			e, assignable = p.call(m, 2), false
		case "(", "{", stringToken:
			e, assignable = p.call(p.use(e), 1), false
		default:
			return e, assignable
		}
		p.height += 2
	}
}

// field parses a point or colon and a name.
func (p *parser) field(object expression) expression {
	p.use(object)
	p.advance()
	return &index{object: object, key: &constant{p.name()}}
}

func (p *parser) bracketed() expression {
	p.advance()
	e := p.useAsTest(p.expression())
	p.expect("]")
	return e
}

// call parses the arguments of a callee that takes so many registers in Lua.
func (p *parser) call(callee expression, registers int) expression {
	e := &call{callee: callee, line: p.line}
	p.pending += registers
	switch p.token.kind {
	case "(":
		if p.line != p.lastLine {
			p.syntaxError("ambiguous syntax (function call x new statement)")
		}
		if p.advance(); p.token.kind != ")" {
			e.args = p.list()
		}
		p.expectClosing(")", "(", e.line)
	case "{", stringToken:
		e.args = []expression{p.simple()}
	default:
		p.syntaxError("function arguments expected")
	}
	p.pending -= registers
	p.useLast(e.args)
	return e
}

func (p *parser) constructor() expression {
	e, line := &constructor{}, p.line
	p.advance()
	var element expression // the last field, if it is an element
	for more := true; more && p.token.kind != "}"; more = p.accept(",") || p.accept(";") {
		p.use(element)
		var f field
		if p.token.kind == "[" {
			f.key = p.bracketed()
		} else if p.token.kind == nameToken && p.peek().kind == "=" {
			f.key = &constant{p.name()}
		}
		if f.key == nil {
			f.value = p.expression()
			element, e.elements = f.value, e.elements+1
		} else {
			p.expect("=")
			p.use(f.key)
			f.value = p.use(p.expression())
			element, e.entries, f.line = nil, e.entries+1, p.lastLine
		}
		e.fields = append(e.fields, f)
	}
	p.expectClosing("}", "{", line)
	if _, ok := p.use(element).(multiple); ok {
		e.elements--
	}
	e.elements, e.entries = roundSize(e.elements), roundSize(e.entries)
	p.height += 2
	return e
}

// roundSize rounds up to four significant bits, since Lua's instruction for a new table has no more.
func roundSize(n int) int {
	shift := 0
	for ; n >= 16; shift++ {
		n = (n + 1) / 2
	}
	return n << shift
}
