package redis

import (
	"maps"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/redis/engine"
)

// command is an entry of the table of commands.
type command struct {
	name string
	// arity is how many words the command has, with its name. Below zero, it is how many it has at least.
	arity int
	// first and last are the positions of its keys, and step is the distance between two. A last below zero counts from the
	// end. first is 0 if there are none.
	first, last, step int
	// writes says that it may change its keys, reaches that it needs the cluster, and open that it works before the login.
	writes, reaches, open bool
	// channels says that it uses the channels of the namespace.
	channels bool
	run      func(*call)
	// data is set for the commands of package datatype.
	data *engine.Command
}

// The table is made from these.
func reads(name string, arity, first, last, step int, run func(*call)) *command {
	return &command{name: name, arity: arity, first: first, last: last, step: step, reaches: true, run: run}
}

func changes(name string, arity, first, last, step int, run func(*call)) *command {
	c := reads(name, arity, first, last, step, run)
	c.writes = true
	return c
}

func session(name string, arity int, run func(*call)) *command {
	return &command{name: name, arity: arity, run: run}
}

func messages(name string, arity int, run func(*call)) *command {
	return &command{name: name, arity: arity, channels: true, run: run}
}

func greets(name string, arity int, run func(*call)) *command {
	return &command{name: name, arity: arity, open: true, run: run}
}

// table has the commands by their names.
type table map[string]*command

func newTable() table {
	t := table{}
	for _, c := range []*command{
		reads("get", 2, 1, 1, 1, get),
		reads("mget", -2, 1, -1, 1, mget),
		reads("strlen", 2, 1, 1, 1, strlen),
		reads("getrange", 4, 1, 1, 1, getrange),
		reads("substr", 4, 1, 1, 1, getrange),
		reads("touch", -2, 1, -1, 1, exists),
		reads("exists", -2, 1, -1, 1, exists),
		reads("type", 2, 1, 1, 1, typeOf),
		reads("ttl", 2, 1, 1, 1, ttl),
		reads("pttl", 2, 1, 1, 1, ttl),
		reads("expiretime", 2, 1, 1, 1, ttl),
		reads("pexpiretime", 2, 1, 1, 1, ttl),

		changes("set", -3, 1, 1, 1, set),
		changes("setnx", 3, 1, 1, 1, setnx),
		changes("setex", 4, 1, 1, 1, setex),
		changes("psetex", 4, 1, 1, 1, setex),
		changes("getset", 3, 1, 1, 1, getset),
		changes("getdel", 2, 1, 1, 1, getdel),
		changes("getex", -2, 1, 1, 1, getex),
		changes("mset", -3, 1, -1, 2, mset),
		changes("msetnx", -3, 1, -1, 2, msetnx),
		changes("del", -2, 1, -1, 1, del),
		changes("unlink", -2, 1, -1, 1, del),
		changes("delifeq", 3, 1, 1, 1, delifeq),
		changes("incr", 2, 1, 1, 1, incr),
		changes("decr", 2, 1, 1, 1, incr),
		changes("incrby", 3, 1, 1, 1, incr),
		changes("decrby", 3, 1, 1, 1, incr),
		changes("incrbyfloat", 3, 1, 1, 1, incrbyfloat),
		changes("append", 3, 1, 1, 1, appendTo),
		changes("expire", -3, 1, 1, 1, expire),
		changes("pexpire", -3, 1, 1, 1, expire),
		changes("expireat", -3, 1, 1, 1, expire),
		changes("pexpireat", -3, 1, 1, 1, expire),
		changes("persist", 2, 1, 1, 1, persist),

		reads("scan", -2, 0, 0, 0, scan),
		reads("keys", 2, 0, 0, 0, keys),
		reads("dbsize", 1, 0, 0, 0, dbsize),
		reads("randomkey", 1, 0, 0, 0, randomkey),
		changes("flushdb", -1, 0, 0, 0, flushdb),
		changes("flushall", -1, 0, 0, 0, flushdb),
		reads("watch", -2, 0, 0, 0, watchKeys),
		changes("eval", -3, 0, 0, 0, eval),
		changes("evalsha", -3, 0, 0, 0, eval),
		reads("eval_ro", -3, 0, 0, 0, eval),
		reads("evalsha_ro", -3, 0, 0, 0, eval),
		reads("wait", 3, 0, 0, 0, wait),

		messages("publish", 3, publish),
		messages("pubsub", -2, pubsubCommand),
		messages("subscribe", -2, subscribe),
		messages("psubscribe", -2, subscribe),
		session("unsubscribe", -1, unsubscribe),
		session("punsubscribe", -1, unsubscribe),

		greets("auth", -2, auth),
		greets("hello", -1, hello),
		greets("quit", -1, quit),
		greets("reset", 1, reset),
		session("select", 2, selectNamespace),
		session("multi", 1, multi),
		session("exec", 1, exec),
		session("discard", 1, discard),
		session("unwatch", 1, unwatch),
		session("script", -2, scriptCommand),
		session("time", 1, now),
		session("ping", -1, ping),
		session("echo", 2, echo),
		session("client", -2, clientCommand),
		session("command", -1, describe),
		session("info", -1, info),
		session("config", -2, config),
		session("debug", -2, debug),
	} {
		t[c.name] = c
	}
	for _, cmd := range engine.Commands() {
		t[cmd.Name] = datatypeCommand(cmd)
	}
	return t
}

// missing says of commands that people know what Kvasir does not have.
var missing = missingCommands()

func missingCommands() map[string]string {
	out := map[string]string{}
	for what, names := range map[string]string{
		"functions":      "fcall fcall_ro function",
		"shard channels": "ssubscribe sunsubscribe spublish",
		"HyperLogLogs":   "pfadd pfcount pfmerge",
		"positions":      "geoadd geodist geohash geopos georadius geosearch",
	} {
		for _, name := range strings.Fields(names) {
			out[name] = what
		}
	}
	return out
}

// find returns the entry for a command, or nil.
func (t table) find(args [][]byte) *command {
	var lower [32]byte
	name := args[0]
	if len(name) > len(lower) {
		return nil
	}
	for i, b := range name {
		if 'A' <= b && b <= 'Z' {
			b += 'a' - 'A'
		}
		lower[i] = b
	}
	return t[string(lower[:len(name)])]
}

// alone reports whether the command, which is nil if it is unknown, must not run beside others.
func (c *command) alone(args [][]byte) bool { return c == nil || !c.namesKeys() || c.awaits(args) }

// namesKeys reports whether the command is about keys that it names, and is no script.
func (c *command) namesKeys() bool { return c.first > 0 || c.data != nil }

// takesAnyType reports whether a command outside package datatype may read a key that has a collection.
func (c *command) takesAnyType() bool {
	return slices.Contains([]string{"exists", "touch", "type", "mget", "persist", "ttl", "pttl"}, c.name) || strings.Contains(c.name, "expire")
}

// blocks reports whether the command waits for long on purpose. Earlier replies must not wait for it.
func (c *command) blocks() bool { return c != nil && (c.name == "wait" || c.name == "debug") }

// runsAtOnce reports whether the command is executed between MULTI and EXEC, and not kept for the latter.
func (c *command) runsAtOnce() bool {
	return slices.Contains([]string{"multi", "exec", "discard", "watch", "quit", "reset"}, c.name)
}

func (c *command) isScript() bool { return strings.HasPrefix(c.name, "eval") }

func (c *command) subscribes() bool { return strings.HasSuffix(c.name, "subscribe") }

// publishes reports whether the command, which is nil if it is unknown, is PUBLISH.
func (c *command) publishes() bool { return c != nil && c.name == "publish" }

// forListeners reports whether the command works in RESP2 while there are subscriptions.
func (c *command) forListeners() bool {
	return c.subscribes() || c.name == "ping" || c.name == "quit" || c.name == "reset"
}

// outsideOnly says why the command cannot be part of a transaction, or returns "".
func (c *command) outsideOnly() string {
	switch {
	case c.name == "select":
		return "all its keys must be in one namespace, so send SELECT before MULTI"
	case c.blocks(), c.open, c.subscribes():
		return "send it before MULTI or after EXEC"
	case c.reaches && !c.namesKeys() && !c.isScript():
		return "it does not name its keys"
	}
	return ""
}

// forScripts reports whether scripts may use the command.
func (c *command) forScripts() bool {
	return c.namesKeys() || slices.Contains([]string{"time", "ping", "echo", "publish", "pubsub"}, c.name)
}

// onlyWrites reports whether the command mostly needs nothing of what its keys hold.
func (c *command) onlyWrites() bool {
	return slices.Contains([]string{"set", "setex", "psetex", "mset"}, c.name)
}

// showsOld reports whether the command answers with a value and changes the record. It cannot run again if there is no room
// for the value, so it does not run beside others like it.
func (c *command) showsOld(args [][]byte) bool {
	switch c.name {
	case "getex", "getdel", "getset":
		return true
	case "set":
		return slices.ContainsFunc(args[3:], func(a []byte) bool { return strings.EqualFold(string(a), "get") })
	}
	return false
}

// edits reports whether the command replaces a value that it has read, which call.edit begins again under contention.
func (c *command) edits(args [][]byte) bool {
	return c.name == "incrbyfloat" || c.name == "delifeq" || c.name != "getex" && c.showsOld(args)
}

// form returns the name and the arity of the command, or of its subcommand. The arity of an unknown subcommand is 0.
func (c *command) form(args [][]byte) (name string, arity int) {
	if c.data == nil || c.data.Subcommands == nil || len(args) < 2 {
		return c.name, c.arity
	}
	sub := strings.ToLower(string(args[1]))
	return c.name + "|" + sub, c.data.Subcommands[sub]
}

func (c *command) lacksSubcommand(args [][]byte) bool {
	_, arity := c.form(args)
	return arity == 0
}

// fits reports whether the number of words is right.
func (c *command) fits(args [][]byte) bool {
	_, arity := c.form(args)
	return len(args) == arity || arity < 0 && len(args) >= -arity
}

// keys returns the keys in a command.
// REQUIRES: fits.
func (c *command) keys(args [][]byte) (keys [][]byte) {
	if c.data != nil {
		return c.data.Keys(args)
	}
	if c.first == 0 {
		if c.isScript() {
			keys, _ = scriptKeys(args) // if they are wrong, the script does not run
		}
		return keys
	}
	last := c.last
	if last < 0 {
		last += len(args)
	}
	for i := c.first; i <= last; i += c.step {
		keys = append(keys, args[i])
	}
	return keys
}

// describe answers COMMAND, which clients ask to find the keys in commands, and redis-cli to help people who type.
func describe(c *call) {
	names := slices.Sorted(maps.Keys(c.commands))
	what := "all"
	if len(c.args) > 1 {
		what = strings.ToLower(string(c.args[1]))
	}
	switch {
	case what == "all" && len(c.args) == 1, what == "info" && len(c.args) == 2:
		c.array(len(names))
		for _, name := range names {
			c.describe(c.commands[name])
		}
	case what == "info":
		c.array(len(c.args) - 2)
		for _, name := range c.args[2:] {
			if def := c.commands.find([][]byte{name}); def != nil {
				c.describe(def)
			} else {
				c.nullArray()
			}
		}
	case what == "count" && len(c.args) == 2:
		c.number(int64(len(names)))
	case what == "list" && len(c.args) == 2:
		c.array(len(names))
		for _, name := range names {
			c.text(name)
		}
	case what == "docs":
		c.pairs(0)
	default:
		c.refuse(unknownSubcommand(c.args))
	}
}

func (c *call) describe(def *command) {
	c.array(10)
	c.text(def.name)
	c.number(int64(def.arity))
	flags := []string{"readonly"}
	if def.writes {
		flags = []string{"write"}
	}
	if def.channels || def.subscribes() {
		flags = []string{"pubsub"}
	}
	if def.open {
		flags = append(flags, "no_auth")
	}
	c.set(len(flags))
	for _, f := range flags {
		c.status(f)
	}
	c.number(int64(def.first))
	c.number(int64(def.last))
	c.number(int64(def.step))
	for range 4 { // categories, tips, key specifications and subcommands
		c.set(0)
	}
}
