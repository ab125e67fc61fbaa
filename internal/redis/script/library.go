package script

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/redis/script/lua"
)

// This file loads libraries of functions. The text of a library runs once at each node, and leaves a closure for each function. Every call
// runs a copy of its closure. Otherwise calls could not run side by side, and a call that is repeated after a conflict would find the
// variables that its first try has changed.

const (
	// MaxLibraryBytes is how long a library may be.
	MaxLibraryBytes = 512 << 10
	// maxLoadBytes is how much memory a library may allocate while it is loaded.
	maxLoadBytes = 16 << 20
)

// Flags is a set of the flags of a function or script.
type Flags uint8

// flagNames has the flags in the order of their bits. Only the first has an effect: the others are for states that a node is never in.
var flagNames = []string{"no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"}

// NoWrites is the flag no-writes.
const NoWrites Flags = 1

// flagNamed returns 0 for an unknown name.
func flagNamed(name string) Flags {
	if i := slices.Index(flagNames, name); i >= 0 {
		return 1 << i
	}
	return 0
}

// Names returns the names of the flags.
func (f Flags) Names() (names []string) {
	for i, name := range flagNames {
		if f&(1<<i) != 0 {
			names = append(names, name)
		}
	}
	return names
}

// Function is what a library says about one of its functions.
type Function struct {
	Name string
	// Description is nil if there is none.
	Description *string
	Flags       Flags
}

// Library is a loaded library.
type Library struct {
	Name string
	// Functions are in the order of their registration.
	Functions []Function
	// Scripts has the functions by their names in lower case, for Cache.Run.
	Scripts map[string]*Script
	// Bytes is about how much memory the library takes.
	Bytes int
}

// LibraryError is why a text is no library. It is a reply of Redis.
type LibraryError string

// Error implements error.
func (e LibraryError) Error() string { return string(e) }

func libraryError(format string, args ...any) error {
	return LibraryError("ERR " + fmt.Sprintf(format, args...))
}

const badName = "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long"

func isName(name string) bool {
	return name != "" && strings.Trim(name, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_") == ""
}

// LibraryName returns the name in the first line of a library. The error is a LibraryError.
func LibraryName(text string) (string, error) {
	if len(text) > MaxLibraryBytes {
		return "", libraryError("the library has %d bytes, and the limit is %d KiB: split it into several libraries", len(text), MaxLibraryBytes>>10)
	}
	if !strings.HasPrefix(text, "#!") {
		return "", libraryError("Missing library metadata")
	}
	line, _, found := strings.Cut(lua.CString(text), "\n")
	words, err := splitShebang(line)
	if !found || err != nil {
		return "", libraryError("Invalid library metadata")
	}
	const option = "name="
	for i, word := range words[1:] {
		if !strings.HasPrefix(strings.ToLower(word), option) {
			return "", libraryError("Invalid metadata value given: %s", word)
		}
		if i > 0 {
			return "", libraryError("Invalid metadata value, name argument was given multiple times")
		}
	}
	if len(words) == 1 {
		return "", libraryError("Library name was not given")
	}
	name, engine := words[1][len(option):], words[0][len("#!"):]
	switch {
	case !isName(name):
		return "", libraryError(badName)
	case !strings.EqualFold(engine, "lua"):
		return "", libraryError("Engine '%s' not found", engine)
	}
	return name, nil
}

// LoadLibrary compiles a library, and lets it register its functions. Of call, it uses Namespace, Versions and MaxTime. The error is a
// LibraryError, or that of ctx.
func (c *Cache) LoadLibrary(ctx context.Context, text string, call Call) (*Library, error) {
	name, err := LibraryName(text)
	if err != nil {
		return nil, err
	}
	c.compiling.Lock()
	program, err := lua.Compile("user_function", text[strings.IndexByte(text, '\n'):]) // the lines keep their numbers
	c.compiling.Unlock()
	if err != nil {
		return nil, libraryError("Error compiling function: %s", err)
	}
	library := &Library{Name: name, Scripts: map[string]*Script{}}
	var failure string
	err = c.inThread(ctx, &run{Call: call, loading: library}, maxLoadBytes, func(t *lua.Thread) {
		t.Environment = environmentsFor(call.Versions).loads
		if raised := t.Protect(func() { t.Call(program.Function()) }); raised != nil {
			failure = messageOf(t, raised)
		}
		library.Bytes = program.Bytes + maxLoadBytes - t.Left()
	})
	switch {
	case errors.Is(err, ErrTime):
		failure = "ERR FUNCTION LOAD timeout"
	case errors.Is(err, lua.ErrMemory):
		failure = fmt.Sprintf("ERR the library allocates more than %d MiB while it is loaded", maxLoadBytes>>20)
	case err != nil && ctx.Err() != nil:
		return nil, err
	case err != nil:
		failure = "ERR " + err.Error()
	}
	switch {
	case failure != "":
		return nil, libraryError("Error registering functions: %s", failure)
	case len(library.Functions) == 0:
		return nil, libraryError("No functions registered")
	}
	return library, nil
}

// registration is the arguments of redis.register_function.
type registration struct {
	name, description *string
	flags             Flags
	callback          *lua.Function
}

func registerFunction(a lua.Args) []lua.Value {
	library := runOf(a.Thread).loading
	if library == nil {
		raise(a, "ERR redis.register_function can only be called on FUNCTION LOAD command")
	}
	var r registration
	switch len(a.Values) {
	case 1:
		r.readNamed(a)
	case 2:
		r.name = textArgument(a, a.At(1), "first argument to redis.register_function must be a string")
		r.callback = functionArgument(a, a.At(2), "second argument to redis.register_function must be a function")
	default:
		raise(a, "ERR wrong number of arguments to redis.register_function")
	}
	a.Charge(2*len(*r.name) + textBytes)
	if !isName(*r.name) {
		raise(a, "ERR "+badName)
	}
	key := strings.ToLower(*r.name) // FCALL ignores the case
	if library.Scripts[key] != nil {
		raise(a, "ERR Function already exists in the library")
	}
	library.Functions = append(library.Functions, Function{Name: *r.name, Description: r.description, Flags: r.flags})
	library.Scripts[key] = &Script{Hash: *r.name, HasFlags: true, NoWrites: r.flags&NoWrites != 0, callback: r.callback}
	return nil
}

func (r *registration) readNamed(a lua.Args) {
	table, ok := a.At(1).(*lua.Table)
	if !ok {
		raise(a, "ERR calling redis.register_function with a single argument is only applicable to Lua table (representing named arguments).")
	}
	for key, value := range a.Pairs(table) {
		switch strings.ToLower(*textArgument(a, key, "named argument key given to redis.register_function is not a string")) {
		case "function_name":
			r.name = textArgument(a, value, "function_name argument given to redis.register_function must be a string")
		case "description":
			r.description = textArgument(a, value, "description argument given to redis.register_function must be a string")
			a.Charge(len(*r.description)) // it is stored for each function, although many may share the string
		case "callback":
			r.callback = functionArgument(a, value, "callback argument given to redis.register_function must be a function")
		case "flags":
			r.flags = flagsArgument(a, value)
		default:
			raise(a, "ERR unknown argument given to redis.register_function")
		}
	}
	if r.name == nil {
		raise(a, "ERR redis.register_function must get a function name argument")
	}
	if r.callback == nil {
		raise(a, "ERR redis.register_function must get a callback argument")
	}
}

func textArgument(a lua.Args, v lua.Value, otherwise string) *string {
	text, ok := lua.ToText(v)
	if !ok {
		raise(a, "ERR "+otherwise)
	}
	return &text
}

func functionArgument(a lua.Args, v lua.Value, otherwise string) *lua.Function {
	f, ok := v.(*lua.Function)
	if !ok {
		raise(a, "ERR "+otherwise)
	}
	return f
}

func flagsArgument(a lua.Args, v lua.Value) (flags Flags) {
	table, ok := v.(*lua.Table)
	if !ok {
		raise(a, "ERR flags argument to redis.register_function must be a table representing function flags")
	}
	for i := range a.SequenceLength(table) {
		name, _ := lua.ToText(a.Element(table, i+1))
		flag := flagNamed(strings.ToLower(name))
		if flag == 0 {
			raise(a, "ERR unknown flag given")
		}
		flags |= flag
	}
	return flags
}
