package redis

import (
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
)

// describe answers COMMAND, which clients ask to find the keys in commands, and redis-cli to help people who type.
func describe(c *call) any {
	all, what := engine.Commands(), "all"
	if len(c.args) > 1 {
		what = strings.ToLower(string(c.args[1]))
	}
	switch {
	case what == "all" && len(c.args) == 1, what == "info" && len(c.args) == 2:
		return topology.Convert(all, describeCommand)
	case what == "info":
		return topology.Convert(c.args[2:], func(name []byte) any { return describeCommand(engine.Find([][]byte{name})) })
	case what == "count" && len(c.args) == 2:
		return len(all)
	case what == "list" && len(c.args) == 2:
		return topology.Convert(all, func(def *engine.Command) any { return def.Name })
	case what == "getkeys" && len(c.args) > 2:
		return keysOf(c.args[2:])
	case what == "docs":
		return engine.Map{}
	}
	return unknownSubcommand(c.args)
}

func keysOf(args [][]byte) any {
	switch def := engine.Find(args); {
	case def == nil:
		return engine.Error("ERR Invalid command specified")
	case !def.NamesKeys() && !def.Has(engine.Script):
		return engine.Error("ERR The command has no key arguments")
	case !def.Fits(args):
		return engine.Error("ERR Invalid number of arguments specified for command")
	default:
		return def.Keys(args)
	}
}

func describeCommand(def *engine.Command) any {
	if def == nil {
		return engine.NullArray{}
	}
	flags, none := engine.Flags{"readonly"}, engine.Flags{}
	if def.Has(engine.Writes) {
		flags[0] = "write"
	} else if def.Has(engine.Channels) || def.Has(engine.Listens) && def.Has(engine.NoMulti) {
		flags[0] = "pubsub"
	}
	if def.Movable() {
		flags = append(flags, "movablekeys")
	}
	if def.Has(engine.NoAuth) {
		flags = append(flags, "no_auth")
	}
	return []any{def.Name, def.Arity, flags, def.First, def.Last, def.Step, none, none, none, none} // categories, tips, key specifications, subcommands
}
