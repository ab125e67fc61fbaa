package engine

import (
	"slices"
	"strings"
)

// Command is a row of the table.
type Command struct {
	Name string
	// Arity is how many words the command has, with its name. Below zero, it is how many it has at least.
	Arity int
	KeySpec
	Traits
	// subcommands, unless it is nil, has their arities.
	subcommands map[string]int
	hasHelp     bool
	// vary, unless it is nil, returns the traits with some arguments.
	vary func(Traits, [][]byte) Traits
	run  func(*call) any
}

// Traits is a set of properties of commands.
type Traits uint32

// What a command does to keys.
const (
	// Writes: it may change them.
	Writes Traits = 1 << iota
	// Frees: it removes or moves, and so is served on a full disk, too.
	Frees
	// Blind: it mostly needs nothing of what they hold.
	Blind
	// Collections: it needs a namespace that can have them.
	Collections
	// Blocks: it may wait for them.
	Blocks
	// AllKeys: it uses keys that it does not name.
	AllKeys
	// Counts: a Keyspace serves it without a scan. Flushes: it deletes all keys of a database.
	Counts
	Flushes
	// Script: it runs one, or a function. Libraries: it uses the libraries of functions, which are no keys.
	Script
	Libraries

	// Plain: it needs no conditional namespace.
	Plain
	// Direct: single requests can serve it if it has at most one key. KeyByKey: in a plain namespace also if it has more, but then not atomically.
	Direct
	KeyByKey
	// Edits: it replaces a value that it has read, so as single requests it begins again under contention.
	Edits
	// ShowsOld: it replies with a value that it changes. So it cannot run again if there is no room for the reply.
	ShowsOld

	// Connection: the Session serves it. Cluster: it needs the cluster although it names no keys.
	Connection
	Cluster
	// Channels: it uses those of the namespace. Publishes: it sends a message.
	Channels
	Publishes
	// NoAuth: it works before the login. Listens: it works in RESP2 while there are subscriptions.
	NoAuth
	Listens
	// Sleeps: it waits for long on purpose.
	Sleeps
	// Immediate: after MULTI it runs at once. NoMulti: it is refused there. NoScript: it is refused in scripts.
	Immediate
	NoMulti
	NoScript
)

// Has reports whether the set has one of some traits.
func (t Traits) Has(one Traits) bool { return t&one != 0 }

// TraitsOf returns the traits of the command with some arguments. They are empty if it is nil, or if the arguments do not fit.
func (cmd *Command) TraitsOf(args [][]byte) Traits {
	switch {
	case cmd == nil || !cmd.Fits(args):
		return 0
	case cmd.AsksForHelp(args):
		return Plain | Direct
	case cmd.vary != nil:
		return cmd.vary(cmd.Traits, args)
	}
	return cmd.Traits
}

// Form returns the name and the arity of the command, or of its subcommand. The arity of an unknown subcommand is 0.
func (cmd *Command) Form(args [][]byte) (name string, arity int) {
	if cmd.subcommands == nil || len(args) < 2 {
		return cmd.Name, cmd.Arity
	}
	return cmd.Name + "|" + subcommand(args), cmd.subcommands[subcommand(args)]
}

// LacksSubcommand reports whether the second word should be a subcommand, and is none.
func (cmd *Command) LacksSubcommand(args [][]byte) bool {
	_, arity := cmd.Form(args)
	return arity == 0
}

// Fits reports whether the number of words is right.
func (cmd *Command) Fits(args [][]byte) bool {
	_, arity := cmd.Form(args)
	return len(args) == arity || arity < 0 && len(args) >= -arity
}

// KeySpec says where the keys of a command are.
type KeySpec struct {
	// First and Last are positions, or 0. A Last below zero counts from the end. Step is the distance between two keys.
	First, Last, Step int
	// countAt, unless it is 0, is the position of the number of further keys, which follow it.
	countAt int
	// streams is set if the keys follow the word STREAMS.
	streams bool
	// stores is set if the option STORE or STOREDIST may name one.
	stores bool
}

// NamesKeys reports whether the command is about keys that it names, and is no script.
func (cmd *Command) NamesKeys() bool { return cmd.KeySpec != KeySpec{} && !cmd.Has(Script) }

// Movable reports whether First, Last and Step may miss keys.
func (s KeySpec) Movable() bool { return s.countAt > 0 || s.streams || s.stores }

// Keys returns the keys in a command. A command whose keys cannot be told refuses to run.
// REQUIRES: the arguments fit.
func (s KeySpec) Keys(args [][]byte) (keys [][]byte) {
	switch last := (s.Last + len(args)) % len(args); {
	case s.Step == 1 && s.First <= last:
		keys = args[s.First : last+1 : last+1]
	case s.Step > 1 && s.First > 0:
		for i := s.First; i <= last; i += s.Step {
			keys = append(keys, args[i])
		}
	}
	if s.countAt > 0 {
		step, following := max(s.Step, 1), args[s.countAt+1:]
		if n, _ := Integer(args[s.countAt]); n > 0 && n <= int64(len(following)/step) {
			for i := range int(n) {
				keys = append(keys, following[i*step])
			}
		}
	}
	if s.stores {
		keys = append(keys, targets(args)...)
	}
	for w := words(args[1:]); s.streams && len(w) > 0; {
		switch {
		case w.has("streams", 0):
			return slices.Clip(w[:len(w)/2])
		case w.has("group", 2):
			w = w[2:]
		default:
			w.next()
		}
	}
	return keys
}

// targets returns the word after the last STORE or STOREDIST, if there is one.
func targets(args [][]byte) (keys [][]byte) {
	for i := 2; i+1 < len(args); i++ {
		if is(args[i], "store") || is(args[i], "storedist") {
			keys, i = args[i+1:i+2], i+1
		}
	}
	return keys
}

// traitsOfStore returns those of a command that writes only with the option STORE.
func traitsOfStore(traits Traits, args [][]byte) Traits {
	if targets(args) == nil {
		return traits &^ Writes
	}
	return traits
}

// Awaited returns the keys that a command with the trait Blocks may wait for, and whether they are streams.
func (cmd *Command) Awaited(args [][]byte) (keys [][]byte, streams bool) {
	if cmd.Last == 2 { // a move waits for its source
		return args[1:2], false
	}
	return cmd.Keys(args), cmd.streams
}

// Rivals names the waiters that compete with a blocked command for the same elements, of whom only one can be served by each. It is "" for
// XREAD, which takes nothing away.
func (cmd *Command) Rivals(args [][]byte) string {
	switch {
	case strings.HasPrefix(cmd.Name, "bz"):
		return "sorted set"
	case !cmd.streams:
		return "list"
	}
	if at := slices.IndexFunc(args[:len(args)-1], func(word []byte) bool { return is(word, "group") }); at >= 0 && cmd.Name == "xreadgroup" {
		return "group " + string(args[at+1])
	}
	return ""
}

// PopFrom returns a blocking pop of several keys for only one of them, and nil for other commands.
func (cmd *Command) PopFrom(args [][]byte, key []byte) [][]byte {
	switch keys, all := cmd.Awaited(args); {
	case all || len(keys) < 2:
		return nil
	case cmd.countAt > 0:
		return slices.Concat(args[:cmd.countAt], [][]byte{[]byte("1"), key}, args[cmd.countAt+1+len(keys):])
	}
	return [][]byte{args[0], key, args[len(args)-1]}
}

// words are the arguments that are left to parse.
type words [][]byte

func is(word []byte, name string) bool {
	return len(word) == len(name) && strings.EqualFold(string(word), name)
}

// has takes the next word if it is an option that is followed by some arguments.
func (w *words) has(option string, arguments int) bool {
	if len(*w) <= arguments || !is((*w)[0], option) {
		return false
	}
	*w = (*w)[1:]
	return true
}

// flag is has for an option without arguments, which it notes.
func (w *words) flag(option string, set *bool) bool {
	given := w.has(option, 0)
	*set = *set || given
	return given
}

func (w *words) next() []byte {
	require(len(*w) > 0, ErrSyntax)
	word := (*w)[0]
	*w = (*w)[1:]
	return word
}

// choice returns the index of a word among some names.
func choice(word []byte, names ...string) int {
	i := slices.IndexFunc(names, func(name string) bool { return is(word, name) })
	require(i >= 0, ErrSyntax)
	return i
}
