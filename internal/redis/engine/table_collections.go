package engine

func addCollections() {
	const reads, adds, removes = Collections, Collections | Writes, Collections | Writes | Frees
	add("hlen scard zcard llen xlen", 2, one, reads, length)
	add("hexists sismember", 3, one, reads, contains)
	add("hdel srem zrem", -3, one, removes, remove)
	add("hscan sscan zscan", -3, one, reads, scanMembers)
	add("hrandfield srandmember zrandmember", -2, one, reads, sample)
	add("hget zscore", 3, one, reads, lookUp)
	add("hmget zmscore", -3, one, reads, lookUpEach)

	add("sadd", -3, one, adds, sadd)
	add("smembers", 2, one, reads, smembers)
	add("smismember", -3, one, reads, smismember)
	add("spop", -2, one, removes, spop)
	add("smove", 4, two, removes, smove)
	add("sinter sunion sdiff", -2, rest, reads, combineSets)
	add("sinterstore sunionstore sdiffstore", -3, rest, adds, combineSets)
	add("sintercard sunioncard sdiffcard", -3, counted, reads, countCombination)

	add("lpush rpush lpushx rpushx", -3, one, adds, push)
	add("lpop rpop", -2, one, removes, pop)
	add("blpop brpop", -3, butLast, removes|Blocks, blockingPop)
	add("lmpop zmpop", -4, counted, removes, multiPop)
	add("blmpop bzmpop", -5, countedLater, removes|Blocks, multiPop)
	add("rpoplpush", 3, two, removes, lmove)
	add("brpoplpush", 4, two, removes|Blocks, lmove)
	add("lmove", 5, two, removes, lmove)
	add("blmove", 6, two, removes|Blocks, lmove)
	add("lmovem", -5, two, removes, lmovem)
	add("blmovem", -6, two, removes|Blocks, lmovem)
	add("lindex", 3, one, reads, lindex)
	add("lrange", 4, one, reads, lrange)
	add("lpos", -3, one, reads, lpos)
	add("lset", 4, one, adds, lset)
	add("linsert", 5, one, adds, linsert)
	add("lrem", 4, one, removes, lrem)
	add("ltrim", 4, one, removes, ltrim)

	add("zadd", -4, one, adds, zadd)
	add("zincrby", 4, one, adds, zadd)
	add("zrank zrevrank", -3, one, reads, zrank)
	add("zcount zlexcount", 4, one, reads, zcount)
	add("zrange zrevrange zrangebyscore zrevrangebyscore zrangebylex zrevrangebylex", -4, one, reads, zrange)
	add("zrangestore", -5, two, adds, zrange)
	add("zremrangebyrank zremrangebyscore zremrangebylex", 4, one, removes, zremrange)
	add("zpopmin zpopmax", -2, one, removes, zpop)
	add("bzpopmin bzpopmax", -3, butLast, removes|Blocks, blockingZpop)
	add("zinter zunion zdiff zintercard", -3, counted, reads, combineSortedSets)
	add("zinterstore zunionstore zdiffstore", -4, oneAndCounted, adds, combineSortedSets)

	add("sort", -2, oneAndStored, adds, sortElements).vary = traitsOfStore
	add("sort_ro", -2, one, reads, sortElements)

	add("geoadd", -5, one, adds, geoadd)
	add("geopos geohash", -2, one, reads, geopos)
	add("geodist", -4, one, reads, geodist)
	add("geosearch", -7, one, reads, geosearch)
	add("geosearchstore", -8, two, adds, geosearch)
	add("georadius", -6, oneAndStored, adds, geosearch).vary = traitsOfStore
	add("georadiusbymember", -5, oneAndStored, adds, geosearch).vary = traitsOfStore
	add("georadius_ro", -6, one, reads, geosearch)
	add("georadiusbymember_ro", -5, one, reads, geosearch)

	add("xadd", -5, one, adds, xadd)
	add("xtrim", -4, one, removes, xtrim)
	add("xdel", -3, one, removes, xdel)
	add("xdelex", -5, one, removes, xdelex)
	add("xcfgset", -2, one, adds, xcfgset)
	add("xidmprecord", -5, one, adds, xidmprecord)
	add("xsetid", -3, one, adds, xsetid)
	add("xrange xrevrange", -4, one, reads, xrange)
	add("xread", -4, streams, reads|Blocks, xread)
	add("xreadgroup", -7, streams, removes|Blocks, xread)
	add("xgroup", -2, second, adds, xgroup).subcommands = map[string]int{"create": -5, "setid": -5, "destroy": 4, "createconsumer": 5, "delconsumer": 5}
	add("xack", -4, one, removes, xack)
	add("xackdel", -6, one, removes, xackdel)
	add("xnack", -7, one, removes, xnack)
	add("xpending", -3, one, reads, xpending)
	add("xclaim", -6, one, removes, xclaim)
	add("xautoclaim", -6, one, removes, xautoclaim)
	add("xinfo", -2, second, reads, xinfo).subcommands = map[string]int{"stream": -3, "groups": 3, "consumers": 4}
}
