package engine

import (
	"maps"
	"slices"
	"strings"
)

// table has the commands by their names. It is set once, by init: the commands of scripts look into it.
var table = map[string]*Command{}

// Commands returns all commands, in the order of their names.
func Commands() []*Command {
	return slices.SortedFunc(maps.Values(table), func(a, b *Command) int { return strings.Compare(a.Name, b.Name) })
}

// Find returns the row for a command, or nil.
func Find(args [][]byte) *Command {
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
	return table[string(lower[:len(name)])]
}

// Missing returns what Kvasir lacks for a command that people know, or "".
func Missing(name []byte) string {
	if is(name, "fcall") || is(name, "fcall_ro") || is(name, "function") {
		return "functions"
	}
	return ""
}

// Where commands have their keys.
var (
	none          = KeySpec{}
	one           = KeySpec{First: 1, Last: 1, Step: 1}
	two           = KeySpec{First: 1, Last: 2, Step: 1}
	second        = KeySpec{First: 2, Last: 2, Step: 1}
	rest          = KeySpec{First: 1, Last: -1, Step: 1}
	fromSecond    = KeySpec{First: 2, Last: -1, Step: 1}
	butLast       = KeySpec{First: 1, Last: -2, Step: 1}
	everyOther    = KeySpec{First: 1, Last: -1, Step: 2}
	counted       = KeySpec{countAt: 1}
	countedLater  = KeySpec{countAt: 2}
	oneAndCounted = KeySpec{First: 1, Last: 1, Step: 1, countAt: 2}
	streams       = KeySpec{streams: true}
	oneAndStored  = KeySpec{First: 1, Last: 1, Step: 1, stores: true}
)

// add adds a row for each of some names, and returns the last one.
func add(names string, arity int, keys KeySpec, traits Traits, run func(*call) any) (last *Command) {
	for name := range strings.FieldsSeq(names) {
		last = &Command{Name: name, Arity: arity, KeySpec: keys, Traits: traits, run: run}
		table[name] = last
	}
	return last
}

func init() {
	addStrings()
	addCollections()
	addOthers()
}

func addStrings() {
	const reads, stores, changes = Plain | Direct, Plain | Direct | Writes | Blind, Direct | Writes
	add("get", 2, one, reads, get)
	add("mget", -2, rest, reads|KeyByKey, mget)
	add("strlen", 2, one, reads, strlen)
	add("getrange substr", 4, one, reads, getrange)
	add("set", -3, one, stores, set).vary = traitsOfSet
	add("setex psetex", 4, one, stores, setex)
	add("mset", -3, everyOther, stores|KeyByKey, mset)
	add("setnx", 3, one, changes, setnx)
	add("msetnx", -3, everyOther, Writes, msetnx).vary = traitsOfMsetnx
	add("getset", 3, one, changes|Edits|ShowsOld, getset)
	add("getdel", 2, one, changes|Edits|ShowsOld, getdel)
	add("getex", -2, one, changes|ShowsOld, getex).vary = traitsOfGetex
	add("delifeq", 3, one, changes|Edits, delifeq)
	add("append", 3, one, changes, appendTo)
	add("setrange", 4, one, Writes, setrange)
	add("incr decr", 2, one, changes, incr)
	add("incrby decrby", 3, one, changes, incr)
	add("incrbyfloat", 3, one, changes|Edits, incrbyfloat)

	add("getbit", 3, one, 0, getbit)
	add("setbit", 4, one, Writes, setbit)
	add("bitcount", -2, one, 0, bitcount)
	add("bitpos", -3, one, 0, bitpos)
	add("bitop", -4, fromSecond, Writes, bitop)
	add("bitfield", -2, one, Writes, bitfield)
	add("bitfield_ro", -2, one, 0, bitfield)

	add("pfadd", -2, one, Writes, pfadd)
	add("pfcount", -2, rest, 0, pfcount)
	add("pfmerge", -2, rest, Writes, pfmerge)

	add("memory", -2, second, Plain, memoryUsage).subcommands = map[string]int{"usage": -3}
	add("object", -2, second, Plain, object).subcommands = map[string]int{"encoding": 3, "refcount": 3, "idletime": 3, "freq": 3}
	add("exists touch", -2, rest, reads|KeyByKey, exists)
	add("type", 2, one, reads, typeOf)
	add("del unlink", -2, rest, changes|Frees|Plain|KeyByKey, del)
	add("rename renamenx", 3, two, Writes, rename)
	add("copy", -3, two, Writes, copyKey)
	add("dump", 2, one, 0, dump)
	add("restore", -4, one, Writes, restore)
	add("checkpoint", 4, one, Writes|NoScript, checkpoint)
	add("ttl pttl expiretime pexpiretime", 2, one, reads, ttl)
	add("expire pexpire expireat pexpireat", -3, one, changes, expire)
	add("persist", 2, one, changes, persist)

	const scans = reads | Cluster | AllKeys
	add("scan", -2, none, scans, scan)
	add("keys", 2, none, scans, keys)
	add("dbsize", 1, none, scans, dbsize)
	add("randomkey", 1, none, scans, randomkey)
}

func addCollections() {
	const reads, adds, removes = Collections, Collections | Writes, Collections | Writes | Frees
	add("hlen scard zcard llen xlen", 2, one, reads, length)
	add("hexists sismember", 3, one, reads, contains)
	add("hdel srem zrem", -3, one, removes, remove)
	add("hscan sscan zscan", -3, one, reads, scanMembers)
	add("hrandfield srandmember zrandmember", -2, one, reads, sample)
	add("hget zscore", 3, one, reads, lookUp)
	add("hmget zmscore", -3, one, reads, lookUpEach)

	add("hset hmset", -4, one, adds, hset)
	add("hsetnx", 4, one, adds, hsetnx)
	add("hstrlen", 3, one, reads, hstrlen)
	add("hgetall hkeys hvals", 2, one, reads, hgetall)
	add("hincrby", 4, one, adds, hincrby)
	add("hincrbyfloat", 4, one, adds, hincrbyfloat)

	add("sadd", -3, one, adds, sadd)
	add("smembers", 2, one, reads, smembers)
	add("smismember", -3, one, reads, smismember)
	add("spop", -2, one, removes, spop)
	add("smove", 4, two, removes, smove)
	add("sinter sunion sdiff", -2, rest, reads, combineSets)
	add("sinterstore sunionstore sdiffstore", -3, rest, adds, combineSets)
	add("sintercard", -3, counted, reads, sintercard)

	add("lpush rpush lpushx rpushx", -3, one, adds, push)
	add("lpop rpop", -2, one, removes, pop)
	add("blpop brpop", -3, butLast, removes|Blocks, blockingPop)
	add("lmpop zmpop", -4, counted, removes, multiPop)
	add("blmpop bzmpop", -5, countedLater, removes|Blocks, multiPop)
	add("rpoplpush", 3, two, removes, lmove)
	add("brpoplpush", 4, two, removes|Blocks, lmove)
	add("lmove", 5, two, removes, lmove)
	add("blmove", 6, two, removes|Blocks, lmove)
	add("lindex", 3, one, reads, lindex)
	add("lrange", 4, one, reads, lrange)
	add("lpos", -3, one, reads, lpos)
	add("lset", 4, one, adds, lset)
	add("linsert", 5, one, adds, linsert)
	add("lrem", 4, one, removes, lrem)
	add("ltrim", 4, one, removes, ltrim)

	add("zadd", -4, one, adds, zadd)
	add("zincrby", 4, one, adds, zadd)
	add("zrank zrevrank", 3, one, reads, zrank)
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
	add("xsetid", -3, one, adds, xsetid)
	add("xrange xrevrange", -4, one, reads, xrange)
	add("xread", -4, streams, reads|Blocks, xread)
	add("xreadgroup", -7, streams, removes|Blocks, xread)
	add("xgroup", -2, second, adds, xgroup).subcommands = map[string]int{"create": -5, "setid": -5, "destroy": 4, "createconsumer": 5, "delconsumer": 5}
	add("xack", -4, one, removes, xack)
	add("xpending", -3, one, reads, xpending)
	add("xclaim", -6, one, removes, xclaim)
	add("xautoclaim", -6, one, removes, xautoclaim)
	add("xinfo", -2, second, reads, xinfo).subcommands = map[string]int{"stream": -3, "groups": 3, "consumers": 4}
}

func addOthers() {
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
	add("unwatch role", 1, none, session, bySession)
	add("select", 2, none, session|NoMulti, bySession)
	add("flushdb flushall", -1, none, session|Cluster|AllKeys|Writes, bySession)
	add("wait", 3, none, session|Cluster|Sleeps|NoMulti, bySession)
	add("debug", -2, none, session|Sleeps|NoMulti, bySession)
	add("script client config sentinel slowlog", -2, none, session, bySession)
	add("command info", -1, none, session, bySession)
}
