package lua

// statement is a node of the tree that is run.
type statement interface {
	run(*Thread) outcome
}

// outcome says how a program continues after a statement.
type outcome int

const (
	proceed outcome = iota
	leaveLoop
	// After leaveFunction the results are on the stack, from Thread.results on. After tailCall a function and its arguments are.
	leaveFunction
	tailCall
)

// afterLoop returns the outcome of a loop whose body has left it.
func (o outcome) afterLoop() outcome {
	if o == leaveLoop {
		return proceed
	}
	return o
}

type block []statement

func (b block) run(t *Thread) outcome {
	t.Step(1 + len(b))
	for _, s := range b {
		if how := s.run(t); how != proceed {
			return how
		}
	}
	return proceed
}

func (e *call) run(t *Thread) outcome {
	e.eval(t)
	return proceed
}

type declaration struct {
	variables []*variable
	values    []expression
}

func (s *declaration) run(t *Thread) outcome {
	at := len(t.stack)
	t.pushList(s.values)
	t.declareAll(s.variables, at)
	return proceed
}

// declareAll moves the values from a position of the stack on into new variables.
func (t *Thread) declareAll(variables []*variable, at int) {
	t.adjust(at + len(variables))
	for i, v := range variables {
		t.declare(v, t.stack[at+i])
	}
	t.stack = t.stack[:at]
}

// assignment evaluates the tables and keys of its targets, then the values, and then assigns from right to left.
type assignment struct {
	targets, values []expression
	line            int
}

// snapshot is a local variable that is read at once, because the same statement assigns to it.
type snapshot struct{ expression }

func (s *assignment) run(t *Thread) outcome {
	at := len(t.stack)
	for _, target := range s.targets {
		if e, ok := target.(*index); ok {
			t.push(e.object.eval(t))
			t.push(e.key.eval(t))
		}
	}
	values := len(t.stack)
	t.pushList(s.values)
	t.adjust(values + len(s.targets))
	t.frame.line = s.line
	for i, operands := len(s.targets)-1, values; i >= 0; i-- {
		switch value := t.stack[values+i]; e := s.targets[i].(type) {
		case *variable:
			if slot := &t.stack[t.frame.base+e.slot]; e.captured {
				*(*slot).(*Value) = value
			} else {
				*slot = value
			}
		case *upvalue:
			*t.frame.upvalues[e.index] = value
		case *global:
			t.setIndex(t.Globals, e.name, value, nil)
		case *index:
			operands -= 2
			t.setIndex(t.current(e.object, operands), t.current(e.key, operands+1), value, e.object)
		}
	}
	t.stack = t.stack[:at]
	return proceed
}

// current returns the value of an operand that was pushed at a position. As in evalPair, a local variable is read only now.
func (t *Thread) current(e expression, at int) Value {
	if v, ok := e.(*variable); ok {
		return v.eval(t)
	}
	return t.stack[at]
}

// conditional has one more block than conditions if it has an else.
type conditional struct {
	conditions []expression
	blocks     []block
}

func (s *conditional) run(t *Thread) outcome {
	for i, b := range s.blocks {
		if i == len(s.conditions) || Truth(s.conditions[i].eval(t)) {
			return b.run(t)
		}
	}
	return proceed
}

// loop has the condition of a while loop or that of a repeat loop.
type loop struct {
	while, until expression
	body         block
}

func (s *loop) run(t *Thread) outcome {
	for s.while == nil || Truth(s.while.eval(t)) {
		if how := s.body.run(t); how != proceed {
			return how.afterLoop()
		}
		if s.until != nil && Truth(s.until.eval(t)) {
			break
		}
	}
	return proceed
}

type numericFor struct {
	variable *variable
	// bounds are the initial value, the limit and the step.
	bounds [3]expression
	body   block
	line   int
}

func (s *numericFor) run(t *Thread) outcome {
	i, limit, step := s.evalBounds(t)
	// Lua subtracts the step and adds it again, which can round the initial value.
	for i = i - step + step; step > 0 && i <= limit || !(step > 0) && i >= limit; i += step {
		t.declare(s.variable, i)
		if how := s.body.run(t); how != proceed {
			return how.afterLoop()
		}
	}
	return proceed
}

func (s *numericFor) evalBounds(t *Thread) (initial, limit, step float64) {
	values := [3]Value{s.bounds[0].eval(t), s.bounds[1].eval(t), s.bounds[2].eval(t)}
	t.frame.line = s.line
	number := func(v Value, what string) float64 {
		n, ok := t.ToNumber(v)
		if !ok {
			t.fail("'for' %s must be a number", what)
		}
		return n
	}
	return number(values[0], "initial value"), number(values[1], "limit"), number(values[2], "step")
}

type genericFor struct {
	variables []*variable
	values    []expression
	body      block
	line      int
}

// generator is what errors call the function of a generic for.
var generator = &variable{name: "(for generator)"}

func (s *genericFor) run(t *Thread) outcome {
	at := len(t.stack)
	t.pushList(s.values)
	t.adjust(at + 3)
	state := [3]Value(t.stack[at:])
	t.stack = t.stack[:at]
	for {
		t.pushAll(state[:])
		t.frame.line = s.line
		t.callable(at, nil) // its error has no name for the value
		t.callNested(at, generator)
		if len(t.stack) == at || t.stack[at] == nil {
			t.stack = t.stack[:at]
			return proceed
		}
		state[2] = t.stack[at]
		t.declareAll(s.variables, at)
		if how := s.body.run(t); how != proceed {
			return how.afterLoop()
		}
	}
}

type breakStatement struct{}

func (breakStatement) run(*Thread) outcome { return leaveLoop }

type returnStatement []expression

func (s returnStatement) run(t *Thread) outcome {
	at := len(t.stack)
	t.pushList(s)
	t.results = at
	return leaveFunction
}

// returnCall returns the results of a call. A function of Lua replaces the running one, so a chain of such calls can have any length.
type returnCall struct{ call *call }

func (s returnCall) run(t *Thread) outcome {
	at, how := s.call.prepare(t), tailCall
	if t.callable(at, s.call.callee).native != nil {
		t.call(at, s.call.callee)
		how = leaveFunction
	}
	t.results = at
	return how
}
