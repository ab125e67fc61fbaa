package engine

func addHashes() {
	const reads, adds = Collections, Collections | Writes
	add("hset hmset", -4, one, adds, hset)
	add("hsetnx", 4, one, adds, hsetnx)
	add("hstrlen", 3, one, reads, hstrlen)
	add("hgetall hkeys hvals", 2, one, reads, hgetall)
	add("hincrby", 4, one, adds, hincrby)
	add("hincrbyfloat", 4, one, adds, hincrbyfloat)
}
