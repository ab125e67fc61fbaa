package redis

import (
	"bytes"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/redis/glob"
)

// describe answers COMMAND, which clients ask to find the keys in commands, and redis-cli to help people who type.
func describe(c *call) any {
	all, what := c.commands(), "info"
	if len(c.args) > 1 {
		what = strings.ToLower(string(c.args[1]))
	}
	switch {
	case what == "info" && len(c.args) <= 2:
		return topology.Convert(all, c.describeCommand)
	case what == "info":
		return topology.Convert(c.args[2:], func(name []byte) any { return c.describeCommand(c.command([][]byte{name})) })
	case what == "count":
		return len(all)
	case what == "list":
		return listCommands(all, c.args[2:])
	}
	return keysOf(c.args[2:], what == "getkeysandflags")
}

func listCommands(all []*engine.Command, options [][]byte) any {
	if len(options) == 0 {
		return commandNames(all, func(*engine.Command) bool { return true })
	}
	if len(options) != 3 || !strings.EqualFold(string(options[0]), "filterby") {
		return errSyntax
	}
	switch strings.ToLower(string(options[1])) {
	case "module":
		return []any{}
	case "aclcat":
		return commandsIn(options[2])
	case "pattern":
		like := bytes.ToLower(options[2])
		return commandNames(all, func(def *engine.Command) bool { return glob.Matches(like, []byte(def.Name)) })
	}
	return errSyntax
}

func commandNames(all []*engine.Command, wanted func(*engine.Command) bool) (names []any) {
	for _, def := range all {
		if wanted(def) {
			names = append(names, def.Name)
		}
	}
	return names
}

// category is one of the ACL categories of Redis.
type category struct {
	name string
	has  func(*engine.Command) bool
}

// categories are those that follow from the traits of commands.
var categories = []category{
	{"read", func(def *engine.Command) bool { return usesKeys(def) && !def.Has(engine.Writes) }},
	{"write", func(def *engine.Command) bool { return usesKeys(def) && def.Has(engine.Writes) }},
	{"blocking", func(def *engine.Command) bool { return def.Has(engine.Blocks) }},
	{"pubsub", isPubsub},
	{"scripting", func(def *engine.Command) bool { return def.Has(engine.Script|engine.Libraries) || def.Name == "script" }},
}

func usesKeys(def *engine.Command) bool { return def.NamesKeys() || def.Has(engine.AllKeys) }

func isPubsub(def *engine.Command) bool {
	return def.Has(engine.Channels) || def.Has(engine.Listens) && def.Has(engine.NoMulti)
}

// commandsIn returns the names of the commands in a category.
func commandsIn(name []byte) any {
	i := slices.IndexFunc(categories, func(in category) bool { return strings.EqualFold(in.name, string(name)) })
	if i < 0 {
		return engine.Errorf("ERR Unknown category '%.128s': ACL CAT lists those that Kvasir has", name)
	}
	return commandNames(engine.Commands(), categories[i].has)
}

func keysOf(args [][]byte, withFlags bool) any {
	switch def := engine.Find(args); {
	case def == nil:
		return engine.Error("ERR Invalid command specified")
	case !def.NamesKeys() && !def.Has(engine.Script):
		return engine.Error("ERR The command has no key arguments")
	case !def.Fits(args):
		return engine.Error("ERR Invalid number of arguments specified for command")
	case withFlags:
		flags := keyFlags(def.TraitsOf(args))
		return topology.Convert(def.Keys(args), func(key []byte) any { return []any{key, flags} })
	default:
		return def.Keys(args)
	}
}

// keyFlags returns the most that a command may do to any of its keys. The table does not tell the keys of a command apart.
func keyFlags(traits engine.Traits) engine.Flags {
	if traits.Has(engine.Writes) {
		return engine.Flags{"RW", "access", "update"}
	}
	return engine.Flags{"RO", "access"}
}

func (c *conn) describeCommand(def *engine.Command) any {
	if def == nil {
		return engine.NullArray{}
	}
	flags, none := engine.Flags{"readonly"}, engine.Flags{}
	if def.Has(engine.Writes) {
		flags[0] = "write"
	} else if isPubsub(def) {
		flags[0] = "pubsub"
	}
	if def.Movable() {
		flags = append(flags, "movablekeys")
	}
	if def.Has(engine.NoAuth) {
		flags = append(flags, "no_auth")
	}
	tips := none
	if c.atClusterPort() {
		tips = clusterTips[def.Name]
	}
	return []any{def.Name, def.Arity, flags, def.First, def.Last, def.Step, none, tips, none, none} // categories, tips, key specifications, subcommands
}
