package engine

func addReplication() {
	const session = Plain | Connection | NoScript
	add("role", 1, none, session, bySession)
	add("wait", 3, none, session|Cluster|Sleeps|NoMulti, bySession)
	add("waitaof", 4, none, session|Cluster|Sleeps|NoMulti, bySession)
	add("sentinel", -2, none, session, bySession)
}
