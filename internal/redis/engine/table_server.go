package engine

func addServer() {
	add("eval evalsha", -3, countedLater, Script|NoScript|Writes, eval)
	add("eval_ro evalsha_ro", -3, countedLater, Script|NoScript, eval)

	add("fcall", -3, countedLater, Script|Libraries|NoScript|Writes, fcall)
	add("fcall_ro", -3, countedLater, Script|Libraries|NoScript, fcall)
	function := add("function", -2, none, Libraries|Cluster|NoScript|Writes, functionCommand)
	function.subcommands = map[string]int{"load": -3, "restore": -3, "delete": 3, "flush": -2, "list": -2, "dump": 2, "stats": 2, "kill": 2}
	function.vary = traitsOfFunction

	const local = Plain | Direct
	add("ping", -1, none, local|Listens, ping)
	add("echo", 2, none, local, echo)
	add("time", 1, none, local, serverTime)
	add("publish spublish", 3, none, local|Channels|Publishes, publish)

	const session = Plain | Connection | NoScript
	add("pubsub", -2, none, session&^NoScript|Channels, bySession)
	add("subscribe psubscribe ssubscribe", -2, none, session|Channels|Listens|NoMulti, bySession)
	add("unsubscribe punsubscribe sunsubscribe", -1, none, session|Listens|NoMulti, bySession)
	add("auth", -2, none, session|NoAuth|NoMulti, bySession)
	add("hello", -1, none, session|NoAuth|NoMulti, bySession)
	add("quit", -1, none, session|NoAuth|Listens|Immediate, bySession)
	add("reset", 1, none, session|NoAuth|Listens|Immediate, bySession)
	add("multi exec discard", 1, none, session|Immediate, bySession)
	add("watch", -2, none, session|Cluster|Immediate, bySession)
	add("unwatch", 1, none, session, bySession)
	add("select", 2, none, session|NoMulti, bySession)
	add("debug", -2, none, session|Sleeps|NoMulti, bySession)
	add("info", -1, none, session, bySession)
	add("monitor", 1, none, session|Cluster|NoMulti, bySession)

	container := func(name string, arity int, subcommands map[string]int) *Command {
		cmd := add(name, arity, none, session, bySession)
		cmd.subcommands = subcommands
		return cmd
	}
	container("acl", -2, map[string]int{"whoami": 2, "users": 2, "genpass": -2, "cat": -2})
	container("client", -2, map[string]int{
		"id": 2, "getname": 2, "setname": 3, "setinfo": 4, "capa": -3, "no-evict": 3, "no-touch": 3, "reply": 3, "info": 2, "list": -2, "kill": -3,
		"unblock": -3, "unpause": 2, "tracking": -3, "caching": 3, "getredir": 2, "trackinginfo": 2,
	}).vary = traitsOfClient
	container("command", -1, map[string]int{"info": -2, "count": 2, "list": -2, "getkeys": -3, "getkeysandflags": -3})
	container("commandlog", -2, map[string]int{"get": 4, "len": 3, "reset": 3})
	container("config", -2, map[string]int{"get": -3, "set": -4, "resetstat": 2, "rewrite": 2})
	container("latency", -2, map[string]int{"latest": 2, "history": 3, "reset": -2, "histogram": -2})
	container("script", -2, map[string]int{"load": 3, "exists": -3, "flush": -2, "show": 3, "kill": 2})
	container("slowlog", -2, map[string]int{"get": -2, "len": 2, "reset": 2})

	add("lastsave", 1, none, local, lastSave)
	add("save", 1, none, local|NoScript, save)
	add("bgsave", -1, none, local|NoScript, backgroundSave)
	add("module", -2, none, local|NoScript, listModules).subcommands = map[string]int{"list": 2}

	memory := add("memory", -2, second, Plain, memoryCommand)
	memory.subcommands = map[string]int{"usage": -3, "stats": 2, "purge": 2, "malloc-stats": 2}
	memory.vary = traitsOfMemory
	add("object", -2, second, Plain, object).subcommands = map[string]int{"encoding": 3, "refcount": 3, "idletime": 3, "freq": 3}
}

// traitsOfClient keeps CLIENT REPLY out of transactions, whose replies are one array.
func traitsOfClient(traits Traits, args [][]byte) Traits {
	if subcommand(args) == "reply" && !is(args[2], "on") {
		return traits | NoMulti
	}
	return traits
}
