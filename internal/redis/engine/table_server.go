package engine

func addServer() {
	add("eval evalsha", -3, countedLater, Script|NoScript|Writes, eval)
	add("eval_ro evalsha_ro", -3, countedLater, Script|NoScript, eval)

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
	add("script client config slowlog", -2, none, session, bySession)
	add("command info", -1, none, session, bySession)

	add("memory", -2, second, Plain, memoryUsage).subcommands = map[string]int{"usage": -3}
	add("object", -2, second, Plain, object).subcommands = map[string]int{"encoding": 3, "refcount": 3, "idletime": 3, "freq": 3}
}
