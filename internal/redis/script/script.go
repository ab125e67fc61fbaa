// Package script runs the Lua scripts and functions of Redis clients as Redis 8 does, within limits of time and memory, and keeps scripts by their
// hashes. It knows nothing of records: its caller executes the commands of a script. The language is in package lua. See DESIGN.md.
package script

import (
	"context"
	"crypto/sha1"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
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

// Script is a compiled script, or a function of a library.
type Script struct {
	// Hash is the name of a function.
	Hash string
	// HasFlags is set if it begins with #!lua. Then it declares that it writes, unless NoWrites is set.
	HasFlags, NoWrites bool
	// A script has a program, and a function has a callback.
	program  *lua.Program
	callback *lua.Function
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

// splitShebang returns the words of a line that begins with #!.
func splitShebang(line string) ([]string, error) {
	return shlex.Split(strings.NewReplacer("#", `\#`, `\`, `\\`).Replace(line)) // unlike in a shell, these two are ordinary characters
}

func (s *Script) readFlags(line string) error {
	words, err := splitShebang(line)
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
		for name := range strings.SplitSeq(flags, ",") {
			flag := flagNamed(name)
			if flag == 0 && flags != "" {
				return fmt.Errorf("ERR Unexpected flag in script shebang: %s", name)
			}
			s.NoWrites = s.NoWrites || flag == NoWrites
		}
	}
	return nil
}

// Call is what a script is run with.
type Call struct {
	Namespace string
	Versions  Versions
	// Command is the whole command, of which Keys and Args are parts.
	Command, Keys, Args [][]byte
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
	began time.Time
	// cancel ends the script, and timer calls it after MaxTime.
	cancel context.CancelCauseFunc
	timer  *time.Timer
	// function is the name of the function that runs, and loading the library that registers its functions. A script has neither.
	function string
	loading  *Library
}

func runOf(t *lua.Thread) *run { return t.Host.(*run) }

// ErrTime is the error at Call.MaxTime.
var ErrTime = errors.New("the script has not ended in time")

// argumentBytes is what the tables KEYS and ARGV are charged for an element, at most. It does not count for Call.MaxBytes.
const argumentBytes = 48

// Run runs a script, and returns its reply. That is an error of Redis if the script has failed; as in Redis, what it has done until
// then counts. Run returns an error if the script had to be ended, so that nothing of it may count: ErrTime, ErrKilled, lua.ErrMemory,
// or that of ctx or of a command.
func (c *Cache) Run(ctx context.Context, s *Script, call Call) (reply []byte, err error) {
	r := &run{Call: call}
	if s.callback != nil {
		r.function = s.Hash
	}
	err = c.inThread(ctx, r, call.MaxBytes+argumentBytes*(len(call.Keys)+len(call.Args)), func(t *lua.Thread) {
		t.Environment = environmentsFor(call.Versions).calls
		var result lua.Value
		w := replyWriter{Buffer: lua.Buffer{Thread: t}, run: r}
		failure := t.Protect(func() { result = lua.Args{Values: s.start(t, list(t, call.Keys), list(t, call.Args))}.At(1) })
		r.timer.Stop() // MaxBytes bounds the rest
		if failure != nil {
			w.failure(failure, s.Hash)
		} else {
			w.value(result, 0)
		}
		reply = w.Bytes
	})
	return reply, err
}

// start calls a function with its keys and arguments, or a script with them as global variables.
func (s *Script) start(t *lua.Thread, keys, args *lua.Table) []lua.Value {
	if s.callback != nil {
		return t.Call(t.Copy(s.callback), keys, args)
	}
	t.Globals = t.Globals.Clone()
	t.Set(t.Globals, "_G", t.Globals)
	t.Set(t.Globals, "KEYS", keys)
	t.Set(t.Globals, "ARGV", args)
	t.Globals.Freeze()
	return t.Call(s.program.Function())
}

// inThread waits for a place, and calls f with a thread that may allocate so many bytes.
func (c *Cache) inThread(ctx context.Context, r *run, memoryBytes int, f func(*lua.Thread)) error {
	var place fairqueue.Ticket[string]
	if !c.running.Acquire(&place, r.Namespace, 1, ctx.Done()) {
		return ctx.Err()
	}
	defer c.running.Leave(&place)
	ctx, r.cancel = context.WithCancelCause(ctx)
	defer r.cancel(nil)
	r.began, r.json = time.Now(), defaultJSONSettings
	r.timer = time.AfterFunc(r.MaxTime, func() { r.cancel(ErrTime) })
	defer r.timer.Stop()
	defer c.enroll(r)()
	err := lua.Run(ctx, memoryBytes, func(t *lua.Thread) {
		if c.BeginTask != nil {
			task := c.BeginTask()
			defer task.End()
			t.Yield = func() { task.Step(checkBytes) }
		}
		t.Host = r
		f(t)
	})
	if name, ok := errors.AsType[lua.MissingError](err); ok {
		return fmt.Errorf("the script calls %s, which Kvasir does not have: nothing was written", string(name))
	}
	return err
}

func list(t *lua.Thread, words [][]byte) *lua.Table {
	table := t.NewTable(0, 0)
	for i, w := range words {
		t.SetElement(table, i+1, string(w))
	}
	return table
}
