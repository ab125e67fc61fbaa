// Package lua interprets Lua 5.1 with the results, the order of tables and the error messages of the interpreter in Redis 8 on
// x86-64. It ends a program that takes too much memory, and counts steps so that it notices the deadline in any loop.
// It does no I/O, has no coroutines, and knows no commands of Redis.
//
// The parser builds a tree whose nodes evaluate themselves. Errors are panics, which Protect and Run recover from. See ../DESIGN.md.
package lua

import (
	"context"
	"errors"
	"fmt"
)

// ErrMemory means that a program has used up its memory.
var ErrMemory = errors.New("out of memory")

// About how many bytes things take. Numbers and the headers of strings are garbage unless something holds them, so the holder is
// charged for them.
const (
	slotBytes     = 24
	entryBytes    = 64
	tableBytes    = 80
	functionBytes = 48
	upvalueBytes  = 40
	// callBytes is what a call takes of Go's stack, and nodeBytes what each level of a function's tree takes.
	callBytes = 512
	nodeBytes = 128
)

const (
	// stepsPerCheck is how many steps a thread takes before it checks its context again.
	stepsPerCheck = 256
	// bytesPerStep is how many bytes are copied, compared or hashed in a step.
	bytesPerStep = 64
)

// The limits of Lua. Programs can catch the errors for exceeding them.
const (
	maxCalls = 20000
	// maxNesting bounds the calls that Go code makes within each other, and the levels of syntax.
	maxNesting = 200
	// maxNativeValues bounds the arguments and results of a native function together.
	maxNativeValues = 8000
)

// Environment is what a program runs in.
type Environment struct {
	Globals *Table
	// StringMeta is the metatable of strings.
	StringMeta *Table
}

// Thread is a run of a program. It is not safe for concurrent use, but threads can share programs and frozen tables.
type Thread struct {
	Environment
	// Host is for the native functions of the caller.
	Host any
	// Yield, unless it is nil, is called every few microseconds.
	Yield func()
	ctx   context.Context
	// steps is how many steps are left until the next check, and memory how many bytes may still be allocated.
	steps, memory int
	// stack has the local variables of all calls, and above those of each call the values that it is collecting.
	stack []Value
	// frames[:depth] are the calls under way, and frame is the last of them. The rest are kept for later calls.
	frames []*frame
	depth  int
	frame  *frame
	// nesting counts the calls that Go code has made.
	nesting int
	// goStack is how many bytes of Go's stack are in use, and mostGoStack how many have been charged.
	goStack, mostGoStack int
	// results is where on the stack the values of the last return statement begin.
	results int
	random  random
}

// ended is the panic that ends a thread. Programs cannot catch it.
type ended struct{ why error }

// Run calls f with a new thread that may allocate so many bytes in all. It returns why the thread was ended, if it was: the cause of
// ctx, ErrMemory, or the argument of Abort. An error that f does not catch with Protect is returned, too.
func Run(ctx context.Context, memory int, f func(*Thread)) error {
	t := &Thread{ctx: ctx, memory: memory, frame: &frame{}}
	done := make(chan error)
	go func() { // a goroutine of its own, so that a deep stack is freed at once
		defer func() {
			switch p := recover().(type) {
			case nil:
				done <- nil
			case ended:
				done <- p.why
			case *Error:
				done <- fmt.Errorf("the script was ended: %.200s", ToString(p.Value))
			default:
				done <- fmt.Errorf("the interpreter has failed: %.200v", p)
			}
		}()
		f(t)
	}()
	return <-done
}

// Abort ends the thread.
func (t *Thread) Abort(why error) { panic(ended{why}) }

// Step counts work. Every loop whose length a program can choose must call it or Charge.
func (t *Thread) Step(n int) {
	if t.steps -= n; t.steps < 0 {
		t.check()
	}
}

func (t *Thread) check() {
	if t.steps = stepsPerCheck; t.ctx.Err() != nil {
		t.Abort(context.Cause(t.ctx))
	}
	if t.Yield != nil {
		t.Yield()
	}
}

// Scan counts the work of reading so many bytes.
func (t *Thread) Scan(bytes int) { t.Step(1 + bytes/bytesPerStep) }

// Charge counts bytes that are about to be allocated.
func (t *Thread) Charge(bytes int) {
	if t.memory -= bytes; t.memory < 0 {
		t.Abort(ErrMemory)
	}
	t.Scan(bytes)
}

// Refund undoes Charge for bytes that are garbage now.
func (t *Thread) Refund(bytes int) { t.memory += bytes }

// Left returns how many bytes may still be allocated.
func (t *Thread) Left() int { return t.memory }

// Descend counts bytes of Go's stack until Ascend returns them. Only the greatest depth is charged.
func (t *Thread) Descend(bytes int) {
	if t.goStack += bytes; t.goStack > t.mostGoStack {
		t.Charge(t.goStack - t.mostGoStack)
		t.mostGoStack = t.goStack
	}
}

// Ascend undoes Descend.
func (t *Thread) Ascend(bytes int) { t.goStack -= bytes }

func (t *Thread) push(v Value) {
	n := len(t.stack)
	t.setTop(n + 1)
	t.stack[n] = v
}

func (t *Thread) pushAll(values []Value) {
	n := len(t.stack)
	t.Step(len(values))
	t.setTop(n + len(values))
	copy(t.stack[n:], values)
}

// setTop sets the length of the stack. New slots have any values.
func (t *Thread) setTop(n int) {
	if n > cap(t.stack) {
		t.growStack(n)
	}
	t.stack = t.stack[:n]
}

func (t *Thread) growStack(n int) {
	size := max(n, 2*cap(t.stack), 32)
	t.Charge(size * slotBytes) // all of it, because calls under way may hold on to the old stack
	t.stack = append(make([]Value, 0, size), t.stack...)
}

// adjust cuts the stack to a length, or fills it with nil.
func (t *Thread) adjust(n int) {
	had := len(t.stack)
	if t.setTop(n); had < n {
		clear(t.stack[had:])
	}
}

// Error is an error that a program has raised.
type Error struct {
	Value Value
	// Source and Line say where, in the words of Lua's debug library: in the running function, or in its caller if it is native.
	Source string
	Line   int
}

// Raise raises a value as an error.
func (t *Thread) Raise(v Value) {
	e := &Error{Value: v, Source: "=[C]", Line: -1}
	f := t.level(0)
	if f != nil && f.proto == nil {
		f = t.level(1)
	}
	if f != nil && f.proto != nil {
		e.Source, e.Line = "@"+f.proto.chunk, f.line
	}
	panic(e)
}

// Errorf raises the error of a native function. It begins with the line of the caller.
func (t *Thread) Errorf(format string, args ...any) { t.raiseAt(1, fmt.Sprintf(format, args...)) }

// fail raises the error of an operation. It begins with the running line.
func (t *Thread) fail(format string, args ...any) { t.raiseAt(0, fmt.Sprintf(format, args...)) }

func (t *Thread) raiseAt(level int, message string) {
	if f := t.level(level); f != nil && f.proto != nil {
		message = fmt.Sprintf("%s:%d: %s", f.proto.chunk, f.line, message)
	}
	t.Charge(len(message))
	t.Raise(message)
}

// level returns the call that is so many levels above the running one. It returns nil if a tail call has replaced that.
func (t *Thread) level(n int) *frame {
	for i := t.depth - 1; i >= 0 && n >= 0; i-- {
		if t.Step(1); n == 0 {
			return t.frames[i]
		}
		n -= 1 + t.frames[i].tailCalls
	}
	return nil
}

// Protect calls f, and returns the error that it has raised, or nil.
func (t *Thread) Protect(f func()) (failure *Error) {
	top, depth, frame, nesting, goStack := len(t.stack), t.depth, t.frame, t.nesting, t.goStack
	var other any
	func() {
		defer func() {
			other = recover()
			failure, _ = other.(*Error)
		}()
		f()
	}()
	if failure == nil && other != nil {
		panic(other) // not in the deferred function, where Go would unwind the whole stack again for each level
	}
	t.stack, t.depth, t.frame, t.nesting, t.goStack = t.stack[:top], depth, frame, nesting, goStack
	return failure
}
