package engine

func addHashes() {
	const reads, adds = Collections, Collections | Writes
	add("hset hmset", -4, one, adds, hset)
	add("hsetnx", 4, one, adds, hsetnx)
	add("hstrlen", 3, one, reads, hstrlen)
	add("hgetall hkeys hvals", 2, one, reads, hgetall)
	add("hincrby", 4, one, adds, hincrby)
	add("hincrbyfloat", 4, one, adds, hincrbyfloat)

	add("hexpire hpexpire hexpireat hpexpireat", -6, one, adds, hexpire)
	add("httl hpttl hexpiretime hpexpiretime", -5, one, reads, httl)
	add("hpersist", -5, one, adds, hpersist)
	add("hsetex", -6, one, adds, hsetex)
	add("hgetex", -5, one, adds, hgetex)
	add("hgetdel", -5, one, adds|Frees, hgetdel)

	add("hshiftexpiry", 6, one, adds, hshiftexpiry)
	add("hreplace", -4, one, adds, hreplace)
	add("himport", -2, none, Collections|Connection|NoScript, bySession).subcommands = map[string]int{"prepare": -4, "set": -5, "discard": 3, "discardall": 2}
}
