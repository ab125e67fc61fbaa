package engine

func addKeys() {
	const reads, changes = Plain | Direct, Direct | Writes
	add("exists touch", -2, rest, reads|KeyByKey, exists)
	add("type", 2, one, reads, typeOf)
	add("del unlink", -2, rest, changes|Frees|Plain|KeyByKey, del)
	add("rename renamenx", 3, two, Writes, rename)
	add("copy", -3, two, Writes, copyKey)
	add("move", 3, one, Writes, move)
	add("dump", 2, one, 0, dump)
	add("restore", -4, one, Writes, restore)
	add("checkpoint", 4, one, Writes|NoScript, checkpoint)
	add("ttl pttl expiretime pexpiretime", 2, one, reads, ttl)
	add("expire pexpire expireat pexpireat", -3, one, changes, expire)
	add("persist", 2, one, changes, persist)

	const scans = reads | Cluster | AllKeys
	add("scan", -2, none, scans, scan)
	add("keys", 2, none, scans, keys)
	add("dbsize", 1, none, scans|Counts, dbsize)
	add("randomkey", 1, none, scans|Counts, randomkey)
	add("flushdb flushall", -1, none, Plain|Cluster|AllKeys|Writes|Frees|Flushes, flush)
	add("swapdb", 3, none, Cluster|AllKeys|Writes, swapdb)
}
