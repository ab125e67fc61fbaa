package lua

import (
	"fmt"
	"slices"
)

// The limits of Lua for a function.
const (
	maxLocals    = 200
	maxUpvalues  = 60
	maxRegisters = 250
)

// Program is a compiled text. Threads can share it.
type Program struct {
	main *prototype
	// Bytes is about how much memory it takes.
	Bytes int
}

// tokenBytes is about how much of the tree a token makes, at most.
const tokenBytes = 64

// Compile parses a text, which errors call chunk. The error is a SyntaxError.
func Compile(chunk, text string) (program *Program, err error) {
	defer func() {
		switch p := recover().(type) {
		case nil:
		case SyntaxError:
			err = p
		default:
			panic(p)
		}
	}()
	p := &parser{lexer: lexer{chunk: chunk, source: text, line: 1}}
	p.scope = &scope{prototype: &prototype{chunk: chunk, vararg: true}}
	p.advance()
	p.body = p.statements()
	p.check(endToken)
	return &Program{main: p.prototype, Bytes: 2*len(text) + p.tokens*tokenBytes}, nil
}

// Function returns the program as a function.
func (p *Program) Function() *Function { return &Function{proto: p.main} }

// parser parses by recursive descent. This file has the statements.
type parser struct {
	lexer
	*scope
	levels int
}

// scope is a function that is being parsed.
type scope struct {
	*prototype
	outer *scope
	// definedAt is its first line, or 0 for the main function.
	definedAt int
	// locals are the variables that are visible, and upvalues those that its captures lead to.
	locals, upvalues []*variable
	loops            int
	// pending is how many values of lists wait for the rest.
	pending int
	// zero is its first constant that is 0 or -0: see parser.use.
	zero Value
}

func (p *parser) syntaxError(message string) { p.failNear(message, p.token.text) }

func (p *parser) checkLimit(s *scope, n, limit int, what string) {
	if n > limit && s.definedAt == 0 {
		p.fail(fmt.Sprintf("main function has more than %d %s", limit, what))
	} else if n > limit {
		p.fail(fmt.Sprintf("function at line %d has more than %d %s", s.definedAt, limit, what))
	}
}

func (p *parser) accept(kind string) bool {
	found := p.token.kind == kind
	if found {
		p.advance()
	}
	return found
}

func (p *parser) check(kind string) {
	if p.token.kind != kind {
		p.syntaxError(fmt.Sprintf("'%s' expected", kind))
	}
}

func (p *parser) expect(kind string) {
	p.check(kind)
	p.advance()
}

// expectClosing expects what closes something that was opened at a line.
func (p *parser) expectClosing(kind, opening string, line int) {
	if p.token.kind != kind && line != p.line {
		p.syntaxError(fmt.Sprintf("'%s' expected (to close '%s' at line %d)", kind, opening, line))
	}
	p.expect(kind)
}

func (p *parser) name() string {
	name := p.token.text
	p.expect(nameToken)
	return name
}

// nest begins a level of the syntax. The function that it returns ends that, and keeps the height of the tree up to date.
func (p *parser) nest() (end func()) {
	if p.levels++; p.levels > maxNesting {
		p.fail("chunk has too many syntax levels")
	}
	s, beside := p.scope, p.height
	s.height = 0
	return func() { p.levels, s.height = p.levels-1, max(beside, s.height+1) }
}

// newVariable adds a variable to those of a declaration. They are not visible yet.
func (p *parser) newVariable(declared []*variable, name string) []*variable {
	slot := len(p.locals) + len(declared)
	p.checkLimit(p.scope, slot+1, maxLocals, "local variables")
	p.slots = max(p.slots, slot+1)
	return append(declared, &variable{name: name, slot: slot})
}

// resolve returns the variable with a name as an expression of a function, and the variable itself. Both are nil for a global one.
func (p *parser) resolve(s *scope, name string) (expression, *variable) {
	if s == nil {
		return nil, nil
	}
	for _, v := range slices.Backward(s.locals) {
		if v.name == name {
			return v, v
		}
	}
	outer, v := p.resolve(s.outer, name)
	if v == nil {
		return nil, nil
	}
	i := slices.Index(s.upvalues, v)
	if i < 0 {
		i, v.captured = len(s.upvalues), true
		p.checkLimit(s, i+1, maxUpvalues, "upvalues")
		c := capture{local: v}
		if u, ok := outer.(*upvalue); ok {
			c = capture{upvalue: u.index}
		}
		s.upvalues, s.captures = append(s.upvalues, v), append(s.captures, c)
	}
	return &upvalue{name, i}, v
}

func (p *parser) atEndOfBlock() bool {
	return slices.Contains([]string{"else", "elseif", "end", "until", endToken}, p.token.kind)
}

// statements parses a block, and leaves its variables visible.
func (p *parser) statements() (b block) {
	defer p.nest()()
	for last := false; !last && !p.atEndOfBlock(); p.accept(";") {
		last = p.token.kind == "return" || p.token.kind == "break"
		b = append(b, p.statement())
	}
	p.height++ // for the statement
	return b
}

// block parses a block that begins with some variables.
func (p *parser) block(variables ...*variable) block {
	visible := len(p.locals)
	p.locals = append(p.locals, variables...)
	b := p.statements()
	p.locals = p.locals[:visible]
	return b
}

func (p *parser) loopBody(variables ...*variable) block {
	p.loops++
	b := p.block(variables...)
	p.loops--
	return b
}

func (p *parser) statement() statement {
	line := p.line
	switch {
	case p.accept("if"):
		return p.conditional(line)
	case p.accept("while"):
		s := &loop{while: p.condition()}
		p.expect("do")
		s.body = p.loopBody()
		p.expectClosing("end", "while", line)
		return s
	case p.accept("do"):
		b := p.block()
		p.expectClosing("end", "do", line)
		return b
	case p.accept("for"):
		s := p.forLoop()
		p.expectClosing("end", "for", line)
		return s
	case p.accept("repeat"):
		return p.repeatLoop(line)
	case p.accept("function"):
		return p.functionStatement(line)
	case p.accept("local"):
		return p.declaration()
	case p.accept("return"):
		return p.returnStatement()
	case p.accept("break"):
		if p.loops == 0 {
			p.syntaxError("no loop to break")
		}
		return breakStatement{}
	}
	e, assignable := p.suffixed()
	if c, ok := e.(*call); ok {
		return c
	}
	return p.assignment(e, assignable)
}

func (p *parser) conditional(line int) statement {
	s := &conditional{}
	for more := true; more; more = p.accept("elseif") {
		s.conditions = append(s.conditions, p.condition())
		p.expect("then")
		s.blocks = append(s.blocks, p.block())
	}
	if p.accept("else") {
		s.blocks = append(s.blocks, p.block())
	}
	p.expectClosing("end", "if", line)
	return s
}

func (p *parser) repeatLoop(line int) statement {
	visible := len(p.locals)
	p.loops++
	s := &loop{body: p.statements()}
	p.loops--
	p.expectClosing("until", "repeat", line)
	s.until = p.condition()
	p.locals = p.locals[:visible]
	return s
}

func (p *parser) forLoop() statement {
	const hidden = 3 // Lua keeps the state of a loop in variables, which count for its limit
	name := p.name()
	if !slices.Contains([]string{"=", ",", "in"}, p.token.kind) {
		p.syntaxError("'=' or 'in' expected")
	}
	var variables []*variable
	for range hidden {
		variables = p.newVariable(variables, "")
	}
	variables = p.newVariable(variables, name)
	if p.accept("=") {
		s := &numericFor{variable: variables[hidden], bounds: [3]expression{p.use(p.expression()), nil, &constant{1.0}}}
		p.expect(",")
		if s.bounds[1] = p.use(p.expression()); p.accept(",") {
			s.bounds[2] = p.use(p.expression())
		}
		p.expect("do")
		s.line = p.lastLine
		s.body = p.loopBody(variables...)
		return s
	}
	for p.accept(",") {
		variables = p.newVariable(variables, p.name())
	}
	p.expect("in")
	s := &genericFor{variables: variables[hidden:], line: p.line}
	s.values = p.useLast(p.list())
	p.expect("do")
	s.body = p.loopBody(variables...)
	return s
}

func (p *parser) functionStatement(line int) statement {
	defer p.nest()()
	target, isMethod := p.variableNamed(p.name()), false
	for !isMethod && (p.token.kind == "." || p.token.kind == ":") {
		isMethod = p.token.kind == ":"
		target = p.field(target)
		p.height++
	}
	return &assignment{targets: []expression{target}, values: []expression{p.function(isMethod, line)}, line: line}
}

func (p *parser) declaration() statement {
	s := &declaration{}
	if p.accept("function") { // it sees itself
		s.variables = p.newVariable(nil, p.name())
		p.locals = append(p.locals, s.variables...)
		return block{s, &assignment{targets: []expression{s.variables[0]}, values: []expression{p.function(false, p.line)}}}
	}
	for more := true; more; more = p.accept(",") {
		s.variables = p.newVariable(s.variables, p.name())
	}
	if p.accept("=") {
		s.values = p.useLast(p.list())
	}
	p.locals = append(p.locals, s.variables...)
	return s
}

func (p *parser) returnStatement() statement {
	if p.atEndOfBlock() || p.token.kind == ";" {
		return returnStatement(nil)
	}
	values := p.useLast(p.list())
	if c, ok := values[0].(*call); ok && len(values) == 1 {
		return returnCall{c}
	}
	return returnStatement(values)
}

func (p *parser) assignment(target expression, assignable bool) statement {
	s := &assignment{}
	for {
		if !assignable {
			p.syntaxError("syntax error")
		}
		if s.targets = append(s.targets, target); !p.accept(",") {
			break
		}
		target, assignable = p.suffixed()
		p.checkLimit(p.scope, len(s.targets), maxNesting-p.levels, "variables in assignment")
		for _, earlier := range s.targets {
			if e, ok := earlier.(*index); ok && e.object == target {
				e.object = snapshot{target}
			}
			if e, ok := earlier.(*index); ok && e.key == target {
				e.key = snapshot{target}
			}
		}
	}
	p.expect("=")
	s.values = p.useLast(p.list())
	s.line = p.lastLine
	return s
}

// function parses the parameters and the body of a function that begins at a line.
func (p *parser) function(isMethod bool, line int) expression {
	s := &scope{prototype: &prototype{chunk: p.lexer.chunk}, outer: p.scope, definedAt: line}
	p.scope = s
	p.expect("(")
	if isMethod {
		s.parameters = p.newVariable(nil, "self")
	}
	for more := p.token.kind != ")"; more; more = !s.vararg && p.accept(",") {
		if s.vararg = p.accept("..."); s.vararg {
			break
		}
		if p.token.kind != nameToken {
			p.syntaxError("<name> or '...' expected")
		}
		s.parameters = p.newVariable(s.parameters, p.name())
	}
	s.locals = slices.Clone(s.parameters)
	var arg []*variable
	if s.vararg {
		arg = p.newVariable(nil, "arg")
		s.arg = arg[0]
	}
	p.expect(")")
	if s.body = p.block(arg...); s.vararg && s.arg == nil { // it uses "...", so arg is nil
		s.body = slices.Insert(s.body, 0, statement(&declaration{variables: arg}))
	}
	p.expectClosing("end", "function", line)
	p.scope = s.outer
	return s.prototype
}
