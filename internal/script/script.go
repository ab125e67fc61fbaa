// Package script runs the Lua scripts of clients of Redis, within limits of time and memory, and without access to files or the
// system. It knows nothing of records: its caller executes the commands of a script.
//
// The interpreter, gopher-lua, has no limit of memory. So everything that allocates is charged to a budget first: guard.go rewrites
// the script for that, and library.go wraps the functions that it may call. The same places correct what the interpreter does
// differently from Lua 5.1.
package script

import (
	"bytes"
	"context"
	"crypto/sha1"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	lua "github.com/yuin/gopher-lua"
	"github.com/yuin/gopher-lua/parse"
)

// The limits.
const (
	// MaxBytes is how long a script may be.
	MaxBytes = 128 << 10
	// MaxTime is how long it may run, and MaxMemory how much it may allocate in all.
	MaxTime   = 2 * time.Second
	MaxMemory = 32 << 20
	// mostRunning is how many scripts run at once.
	mostRunning = 4
	// keptBytes is how much text of scripts is kept. Clients send a script again that was dropped.
	keptBytes = 4 << 20
)

// HashLen is the length of a hash in hexadecimal digits.
const HashLen = 2 * sha1.Size

// name is what errors call a script.
const name = "user_script"

// Script is a compiled script.
type Script struct {
	Hash  string
	code  *lua.FunctionProto
	bytes int
}

// Engine keeps scripts by their hashes, and runs them. It is safe for concurrent use.
type Engine struct {
	running chan struct{}
	mu      struct {
		sync.Mutex
		scripts map[string]*Script
		bytes   int
	}
}

// NewEngine returns an engine without scripts.
func NewEngine() *Engine {
	e := &Engine{running: make(chan struct{}, mostRunning)}
	e.Flush()
	return e
}

// Flush drops all scripts.
func (e *Engine) Flush() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.mu.scripts, e.mu.bytes = map[string]*Script{}, 0
}

// Find returns the script with a hash, or nil.
func (e *Engine) Find(hash string) *Script {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.mu.scripts[strings.ToLower(hash)]
}

func hashOf(text []byte) string {
	sum := sha1.Sum(text)
	return hex.EncodeToString(sum[:])
}

// Load compiles a script and keeps it. The text of the error is a reply of Redis.
func (e *Engine) Load(text []byte) (*Script, error) {
	if len(text) > MaxBytes {
		return nil, fmt.Errorf("ERR the script has %d bytes: the limit is %d KiB", len(text), MaxBytes>>10)
	}
	s := &Script{Hash: hashOf(text), bytes: len(text) + 256}
	if known := e.Find(s.Hash); known != nil {
		return known, nil
	}
	var err error
	if s.code, err = compile(text); err != nil {
		return nil, fmt.Errorf("ERR Error compiling script (new function): %s", strings.Join(strings.Fields(err.Error()), " "))
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	for hash, other := range e.mu.scripts { // any ones
		if e.mu.bytes+s.bytes <= keptBytes {
			break
		}
		delete(e.mu.scripts, hash)
		e.mu.bytes -= other.bytes
	}
	if e.mu.scripts[s.Hash] == nil {
		e.mu.scripts[s.Hash], e.mu.bytes = s, e.mu.bytes+s.bytes
	}
	return s, nil
}

func compile(text []byte) (_ *lua.FunctionProto, err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%s: %v", name, p)
		}
	}()
	if bytes.HasPrefix(text, []byte("#!lua")) { // its flags are about replicas of Redis
		text = append([]byte("-- "), text...)
	}
	body, err := parse.Parse(bytes.NewReader(text), name)
	if err != nil {
		return nil, err
	}
	return lua.Compile(guarded(body), name)
}

// Call is what a script is run with.
type Call struct {
	Keys, Args [][]byte
	// Three is set if the reply has version 3 of the protocol.
	Three bool
	// Do executes a command, and returns its reply in version 2. An error ends the script, which cannot catch it.
	Do func(args [][]byte) ([]byte, error)
}

// Errors of scripts that were ended.
var (
	errTime   = fmt.Errorf("the script has not ended within %s: nothing was written", MaxTime)
	errMemory = fmt.Errorf("the script has allocated more than %d MiB: nothing was written", MaxMemory>>20)
)

// Run runs a script, and returns its reply. That is an error of Redis if the script has failed; as in Redis, what it has done until
// then counts. Run returns an error if the script had to be ended, so that nothing of it may count.
func (e *Engine) Run(ctx context.Context, s *Script, call Call) (reply []byte, err error) {
	select {
	case e.running <- struct{}{}:
		defer func() { <-e.running }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	ctx, cancel := context.WithTimeoutCause(ctx, MaxTime, errTime)
	defer cancel()
	ctx, end := context.WithCancelCause(ctx)
	defer end(nil)
	r := &run{Call: call, end: end, left: MaxMemory, LState: lua.NewState(lua.Options{
		SkipOpenLibs: true, CallStackSize: 200, MinimizeStackMemory: true, RegistrySize: 256, RegistryMaxSize: 1 << 16, RegistryGrowStep: 1024,
	})}
	defer r.Close()
	r.openLibrary()
	r.SetContext(ctx)
	defer func() {
		if p := recover(); p != nil { // the interpreter does not catch all, such as a second overflow of its stack
			reply, err = nil, fmt.Errorf("the script was ended: %.200s: nothing was written", strings.Join(strings.Fields(fmt.Sprint(p)), " "))
		}
	}()
	line := 0
	r.Push(r.NewFunction(func(*lua.LState) int {
		r.Push(r.NewFunctionFromProto(s.code))
		r.LState.Call(r.pushGuards(), 1)
		r.LState.Call(0, 1)
		reply = r.appendReply(nil, r.Get(-1), 0)
		return 0
	}))
	err = r.PCall(0, 0, r.NewFunction(func(*lua.LState) int {
		line = r.line()
		return 1
	}))
	if ctx.Err() != nil && (err != nil || context.Cause(ctx) != errTime) {
		return nil, context.Cause(ctx)
	}
	if failure, ok := errors.AsType[*lua.ApiError](err); ok {
		return appendLine(nil, '-', fmt.Sprintf("%s script: %s, on @%s:%d.", errorText(failure.Object), s.Hash, name, line)), nil
	}
	return reply, err
}

// run is a script that runs.
type run struct {
	*lua.LState
	Call Call
	end  context.CancelCauseFunc
	// left is how many bytes it may still allocate.
	left float64
	// protected is how many calls of pcall are under way.
	protected int
}

// abort ends the script. If it catches the error, its next instruction fails again.
func (r *run) abort(why error) {
	r.end(why)
	r.RaiseError("%s", why)
}

// charge takes bytes from the budget. They are no integer, since products of a script's numbers must not overflow.
func (r *run) charge(bytes float64) {
	if r.left -= max(bytes, 0); !(r.left >= 0) {
		r.abort(errMemory)
	}
}

// line returns the line of the script that is running.
func (r *run) line() int {
	for level := 0; ; level++ {
		frame, ok := r.GetStack(level)
		if !ok {
			return 1
		}
		if _, err := r.GetInfo("l", frame, lua.LNil); err == nil && frame.CurrentLine > 0 {
			return frame.CurrentLine
		}
	}
}

// errorText returns what a script has raised as an error of Redis.
func errorText(raised lua.LValue) string {
	text := "ERR " + toText(raised)
	if t, ok := raised.(*lua.LTable); ok {
		text = "ERR unknown error"
		if s, ok := t.RawGetString("err").(lua.LString); ok {
			text = string(s)
		}
	}
	return text[:min(len(text), 4<<10)]
}
