package lua

import "slices"

// Native is a function in Go. It returns its results, which may be some of its arguments.
type Native func(Args) []Value

// Function is a function of Lua or a native one.
type Function struct {
	native   Native
	proto    *prototype
	upvalues []*Value
	// usesItsThread is set for a native function that works only in the thread that has made it.
	usesItsThread bool
}

// NewFunction returns a native function as a value.
func NewFunction(f Native) *Function { return &Function{native: f} }

// prototype is the code of a function.
type prototype struct {
	chunk      string
	parameters []*variable
	vararg     bool
	// arg is set if the function gets its further arguments in a table of that name, as one does that does not use "...".
	arg      *variable
	captures []capture
	body     block
	// slots is how many local variables it has at once, and height how many levels its tree has.
	slots, height int
}

// variable is a local variable. If a closure captures it, its slot has a *Value, which each run of its declaration allocates.
type variable struct {
	name     string
	slot     int
	captured bool
}

// capture says where a closure finds an upvalue: in a variable of the enclosing function, or else among the upvalues of that.
type capture struct {
	local   *variable
	upvalue int
}

// frame is a call under way.
type frame struct {
	// proto is nil for a native function.
	proto    *prototype
	upvalues []*Value
	// base is where its slots begin on the stack.
	base    int
	varargs []Value
	// line is set before anything that can fail or call.
	line int
	// callee is the expression by which it was called, or nil. Errors take the name of the function from it.
	callee expression
	// tailCalls is how many calls it has replaced.
	tailCalls int
}

func (t *Thread) declare(v *variable, value Value) {
	if v.captured {
		cell := value
		value = &cell
	}
	t.stack[t.frame.base+v.slot] = value
}

// Call calls a value and returns its results. They are valid until the thread is used again.
func (t *Thread) Call(f Value, args ...Value) []Value {
	at := len(t.stack)
	t.push(f)
	t.pushAll(args)
	t.callNested(at, nil)
	results := t.stack[at:]
	t.stack = t.stack[:at]
	return results
}

// callOne calls a value and returns its first result.
func (t *Thread) callOne(f Value, args ...Value) Value {
	if results := t.Call(f, args...); len(results) > 0 {
		return results[0]
	}
	return nil
}

// callNested is call for metamethods, iterators and native functions.
func (t *Thread) callNested(at int, callee expression) {
	if t.nesting++; t.nesting >= maxNesting {
		t.fail("C stack overflow")
	}
	t.call(at, callee)
	t.nesting--
}

// call calls the value at a position of the stack with the values above it, and replaces them all with the results.
func (t *Thread) call(at int, callee expression) {
	fn, caller := t.callable(at, callee), t.frame
	f := t.pushFrame()
	f.callee = callee
	if fn.native != nil {
		t.callNative(at, fn.native)
	}
	for fn.native == nil {
		bytes := callBytes + fn.proto.height*nodeBytes
		t.Descend(bytes)
		t.enter(at, fn)
		how := fn.proto.body.run(t)
		t.Ascend(bytes)
		if how == proceed {
			t.results = len(t.stack)
		}
		t.stack = t.stack[:at+copy(t.stack[at:], t.stack[t.results:])]
		if how != tailCall {
			break
		}
		fn = t.stack[at].(*Function)
		f.tailCalls++
	}
	t.depth, t.frame = t.depth-1, caller
}

func (t *Thread) pushFrame() *frame {
	if t.depth+1 == maxCalls {
		t.fail("stack overflow")
	}
	if t.depth == len(t.frames) {
		t.Charge(2 * entryBytes)
		t.frames = append(t.frames, &frame{})
	}
	t.frame = t.frames[t.depth]
	t.frame.proto, t.frame.tailCalls = nil, 0
	t.depth++
	return t.frame
}

func (t *Thread) callNative(at int, f Native) {
	t.Step(1)
	results := f(Args{t, t.stack[at+1:]})
	t.stack = t.stack[:at]
	t.pushAll(results)
}

// callable returns the function at a position of the stack. It puts the metamethod of any other value in front of that.
func (t *Thread) callable(at int, callee expression) *Function {
	v := t.stack[at]
	if fn, ok := v.(*Function); ok {
		return fn
	}
	fn, ok := t.metamethod(v, "__call").(*Function)
	if !ok {
		t.wrongType("call", v, callee)
	}
	t.push(nil)
	t.stack = slices.Insert(t.stack[:len(t.stack)-1], at, Value(fn))
	return fn
}

// enter turns the arguments above a position of the stack into the variables of a function.
func (t *Thread) enter(at int, fn *Function) {
	f, p := t.frame, fn.proto
	f.proto, f.upvalues, f.base, f.varargs = p, fn.upvalues, at+1, nil
	if named := f.base + len(p.parameters); p.vararg && len(t.stack) > named {
		f.base, f.varargs = len(t.stack), t.stack[named:]
		t.pushAll(t.stack[at+1 : named])
	}
	t.adjust(f.base + p.slots)
	for _, v := range p.parameters {
		if v.captured {
			t.declare(v, t.stack[f.base+v.slot])
		}
	}
	if p.arg != nil {
		arg := t.NewTable(len(f.varargs), 1)
		copy(arg.array, f.varargs)
		t.Set(arg, "n", float64(len(f.varargs)))
		t.declare(p.arg, arg)
	}
}
