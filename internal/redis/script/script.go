// Package script runs the Lua scripts of clients of Redis as Redis 7.0 does, within limits of time and memory, and keeps them by their
// hashes. It knows nothing of records: its caller executes the commands of a script. The language is in package lua. See DESIGN.md.
package script

import (
	"context"
	"crypto/sha1"
	"encoding/hex"
	"errors"
	"fmt"
	"math"
	"strings"
	"sync"
	"time"

	"github.com/google/shlex"

	"github.com/kvasirdb/kvasir/internal/core/fairqueue"
	"github.com/kvasirdb/kvasir/internal/redis/script/lua"
)

// The limits.
const (
	// MaxBytes is how long a script may be.
	MaxBytes = 128 << 10
	// mostRunning is how many scripts run at once. As many again may, if each is the only one of its namespace.
	mostRunning = 4
	// checkBytes is the work between two checks of a thread, for a Task.
	checkBytes = 1 << 10
)

// HashLen is the length of a hash in hexadecimal digits.
const HashLen = 2 * sha1.Size

func hashOf(text string) string {
	sum := sha1.Sum([]byte(text))
	return hex.EncodeToString(sum[:])
}

// Script is a compiled script.
type Script struct {
	Hash string
	// HasFlags is set if it begins with #!lua. Then it declares that it writes, unless NoWrites is set.
	HasFlags, NoWrites bool
	program            *lua.Program
}

// compile returns an error whose text is a reply of Redis.
func compile(hash, text string) (*Script, error) {
	s := &Script{Hash: hash, HasFlags: strings.HasPrefix(text, "#!")}
	if s.HasFlags {
		end := strings.IndexByte(lua.CString(text), '\n')
		if end < 0 {
			return nil, errors.New("ERR Invalid script shebang")
		}
		if err := s.readFlags(text[:end]); err != nil {
			return nil, err
		}
		text = text[end:] // the lines keep their numbers
	}
	var err error
	if s.program, err = lua.Compile("user_script", text); err != nil {
		return nil, fmt.Errorf("ERR Error compiling script (new function): %w", err)
	}
	return s, nil
}

func (s *Script) readFlags(line string) error {
	words, err := shlex.Split(strings.ReplaceAll(line, "#", `\#`)) // it begins no comment
	if err != nil {
		return errors.New("ERR Invalid engine in script shebang")
	}
	if words[0] != "#!lua" {
		return fmt.Errorf("ERR Unexpected engine in script shebang: %s", words[0])
	}
	for _, word := range words[1:] {
		flags, ok := strings.CutPrefix(word, "flags=")
		if !ok {
			return fmt.Errorf("ERR Unknown lua shebang option: %s", word)
		}
		for flag := range strings.SplitSeq(flags, ",") {
			switch flag {
			case "no-writes":
				s.NoWrites = true
			case "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys": // for states that a node is never in
			default:
				if flags != "" {
					return fmt.Errorf("ERR Unexpected flag in script shebang: %s", flag)
				}
			}
		}
	}
	return nil
}

// Call is what a script is run with.
type Call struct {
	Namespace  string
	Keys, Args [][]byte
	// Three is set if the reply has version 3 of the protocol.
	Three bool
	// MaxTime is how long it may compute between two commands, and MaxBytes how much it may allocate in all.
	MaxTime  time.Duration
	MaxBytes int
	// Allocated, unless it is nil, is set before each command to what the script has allocated.
	Allocated *int
	// Do executes a command, and returns its reply in version 2 or 3. An error ends the script, which cannot catch it.
	Do func(args [][]byte, three bool) ([]byte, error)
}

// run is the state of a script that runs.
type run struct {
	Call
	// resp3 is set after redis.setresp(3).
	resp3 bool
	json  jsonSettings
	// timer ends the script after MaxTime.
	timer *time.Timer
}

func runOf(t *lua.Thread) *run { return t.Host.(*run) }

// ErrTime is the error at Call.MaxTime.
var ErrTime = errors.New("the script has not ended in time")

// argumentBytes is what the tables KEYS and ARGV are charged for an element, at most. It does not count for Call.MaxBytes.
const argumentBytes = 48

// Run runs a script, and returns its reply. That is an error of Redis if the script has failed; as in Redis, what it has done until
// then counts. Run returns an error if the script had to be ended, so that nothing of it may count: ErrTime, lua.ErrMemory, or that of
// ctx or of a command.
func (c *Cache) Run(ctx context.Context, s *Script, call Call) (reply []byte, err error) {
	var place fairqueue.Ticket[string]
	if !c.running.Acquire(&place, call.Namespace, 1, ctx.Done()) {
		return nil, ctx.Err()
	}
	defer c.running.Leave(&place)
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	timer := time.AfterFunc(call.MaxTime, func() { cancel(ErrTime) })
	defer timer.Stop()
	err = lua.Run(ctx, call.MaxBytes+argumentBytes*(len(call.Keys)+len(call.Args)), func(t *lua.Thread) {
		if t.Environment = environment(); c.BeginTask != nil {
			task := c.BeginTask()
			defer task.End()
			t.Yield = func() { task.Step(checkBytes) }
		}
		t.Host, t.Globals = &run{Call: call, json: defaultJSONSettings, timer: timer}, t.Globals.Clone()
		t.Set(t.Globals, "_G", t.Globals)
		t.Set(t.Globals, "KEYS", list(t, call.Keys))
		t.Set(t.Globals, "ARGV", list(t, call.Args))
		t.Globals.Freeze()
		var result lua.Value
		w := replyWriter{Buffer: lua.Buffer{Thread: t}, run: runOf(t)}
		failure := t.Protect(func() { result = lua.Args{Values: t.Call(s.program.Function())}.At(1) })
		if timer.Stop(); failure != nil { // MaxBytes bounds the rest
			w.failure(failure, s.Hash)
		} else {
			w.value(result, 0)
		}
		reply = w.Bytes
	})
	if name, ok := errors.AsType[lua.MissingError](err); ok {
		return nil, fmt.Errorf("the script calls %s, which Kvasir does not have: nothing was written", string(name))
	}
	return reply, err
}

func list(t *lua.Thread, words [][]byte) *lua.Table {
	table := t.NewTable(0, 0)
	for i, w := range words {
		t.SetElement(table, i+1, string(w))
	}
	return table
}

// environment returns what all scripts share. It is frozen, as in Redis. Each script gets a copy of the global variables only.
var environment = sync.OnceValue(func() (env lua.Environment) {
	err := lua.Run(context.Background(), math.MaxInt, func(t *lua.Thread) {
		env = t.Standard()
		t.SetFields(env.Globals, []lua.Field{
			{Name: "_G", Value: false}, {Name: "KEYS", Value: false}, {Name: "ARGV", Value: false},
			{Name: "pcall", Value: pcall},
			{Name: "redis", Value: t.Library(redisLibrary...)},
			{Name: "cjson", Value: t.Library(jsonLibrary(nil)...)},
			{Name: "bit", Value: t.Library(bitLibrary...)},
			{Name: "cmsgpack", Value: t.Library(msgpackLibrary...)},
			{Name: "struct", Value: t.Library(structLibrary...)},
			{Name: "coroutine", Value: t.Library(missing("coroutine.", "create resume running status wrap yield")...)},
		}...)
		t.SetFields(env.Globals, missing("", "collectgarbage gcinfo load loadstring")...)
		t.SetMetatable(env.Globals, t.Library(lua.Field{Name: "__index", Value: unknownGlobal}))
	})
	if err != nil {
		panic(err)
	}
	return env
})

// missing returns functions that Redis has, and that end a script here.
func missing(prefix, names string) (fields []lua.Field) {
	for name := range strings.FieldsSeq(names) {
		fields = append(fields, lua.Field{Name: name, Value: lua.Missing(prefix + name)})
	}
	return fields
}

func unknownGlobal(a lua.Args) []lua.Value {
	name, ok := lua.ToText(a.At(2))
	if !ok {
		a.Errorf("Second argument to luaProtectedTableError must be a string or number")
	}
	a.Errorf("Script attempted to access nonexistent global variable '%s'", lua.CString(name))
	return nil
}

// pcall is that of Redis 7, which returns the text of an error reply in the place of its table.
func pcall(a lua.Args) []lua.Value {
	if len(a.Values) == 0 {
		return lua.Results(false, "attempt to call a boolean value")
	}
	results := lua.Pcall(a)
	if results[0] == false {
		if raised, ok := results[1].(*lua.Table); ok {
			text := a.Index(raised, "err")
			if _, ok := lua.ToText(text); ok {
				return lua.Results(false, text)
			}
			return append(results, text)
		}
	}
	return results
}
