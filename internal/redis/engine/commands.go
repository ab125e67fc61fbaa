package engine

import (
	"slices"
	"strings"
)

// Command describes a command.
type Command struct {
	Name string
	// Arity is how many words the command has, with its name. Below zero, it is how many it has at least.
	Arity int
	// Subcommands, unless it is nil, has their arities.
	Subcommands map[string]int
	KeySpec
	Effect Effect
	// Strings says that the command also works in a namespace that cannot have collections.
	Strings bool
	run     func(*call) any
}

// Effect says what a command may do to its keys.
type Effect uint8

// The effects. A command that Removes is served on a full disk, too.
const (
	Reads Effect = iota
	Removes
	Adds
)

// KeySpec says where the keys of a command are.
type KeySpec struct {
	// First and Last are positions, or 0. A Last below zero counts from the end.
	First, Last int
	// countAt, unless it is 0, is the position of the number of further keys, which follow it.
	countAt int
	// streams is set if the keys follow the word STREAMS.
	streams bool
}

// Keys returns the keys in a command. A command whose keys cannot be told refuses to run.
func (s KeySpec) Keys(args [][]byte) (keys [][]byte) {
	if last := (s.Last + len(args)) % len(args); s.First > 0 && s.First <= last {
		keys = args[s.First : last+1 : last+1]
	}
	if s.countAt > 0 {
		if n, _ := Integer(args[s.countAt]); n > 0 && n < int64(len(args)-s.countAt) {
			keys = append(keys, args[s.countAt+1:][:n]...)
		}
	}
	for w := words(args[1:]); s.streams && len(w) > 0; {
		switch {
		case w.has("streams", 0):
			return slices.Clip(w[:len(w)/2])
		case w.has("group", 2):
			w = w[2:]
		default:
			w.next()
		}
	}
	return keys
}

// Awaited returns the keys that the command may wait for, and whether one change can serve all who wait.
func (cmd *Command) Awaited(args [][]byte) (keys [][]byte, all bool) {
	switch cmd.Name {
	case "blmove", "brpoplpush":
		return args[1:2], false
	case "blpop", "brpop", "blmpop", "bzpopmin", "bzpopmax", "bzmpop", "xread", "xreadgroup":
		return cmd.Keys(args), cmd.streams
	}
	return nil, false
}

// PopFrom returns a blocking pop of several keys for only one of them, and nil for other commands.
func (cmd *Command) PopFrom(args [][]byte, key []byte) [][]byte {
	switch keys, all := cmd.Awaited(args); {
	case all || len(keys) < 2:
		return nil
	case cmd.countAt > 0:
		return slices.Concat(args[:cmd.countAt], [][]byte{[]byte("1"), key}, args[cmd.countAt+1+len(keys):])
	}
	return [][]byte{args[0], key, args[len(args)-1]}
}

// words are the arguments that are left to parse.
type words [][]byte

func is(word []byte, name string) bool {
	return len(word) == len(name) && strings.EqualFold(string(word), name)
}

// has takes the next word if it is an option that is followed by some arguments.
func (w *words) has(option string, arguments int) bool {
	if len(*w) <= arguments || !is((*w)[0], option) {
		return false
	}
	*w = (*w)[1:]
	return true
}

func (w *words) next() []byte {
	require(len(*w) > 0, ErrSyntax)
	word := (*w)[0]
	*w = (*w)[1:]
	return word
}

// choice returns the index of a word among some names.
func choice(word []byte, names ...string) int {
	i := slices.IndexFunc(names, func(name string) bool { return is(word, name) })
	require(i >= 0, ErrSyntax)
	return i
}

// Commands returns all commands.
func Commands() (all []*Command) {
	one, two, rest, butLast := KeySpec{First: 1, Last: 1}, KeySpec{First: 1, Last: 2}, KeySpec{First: 1, Last: -1}, KeySpec{First: 1, Last: -2}
	second, counted, countedLater := KeySpec{First: 2, Last: 2}, KeySpec{countAt: 1}, KeySpec{countAt: 2}
	add := func(names string, arity int, keys KeySpec, effect Effect, run func(*call) any) {
		for name := range strings.FieldsSeq(names) {
			all = append(all, &Command{Name: name, Arity: arity, KeySpec: keys, Effect: effect, run: run})
		}
	}
	add("rename renamenx", 3, two, Adds, rename)
	add("copy", -3, two, Adds, copyKey)
	add("setrange", 4, one, Adds, setrange)
	add("getbit", 3, one, Reads, getbit)
	add("setbit", 4, one, Adds, setbit)
	add("bitcount", -2, one, Reads, bitcount)
	add("bitpos", -3, one, Reads, bitpos)
	add("bitop", -4, KeySpec{First: 2, Last: -1}, Adds, bitop)
	add("bitfield", -2, one, Adds, bitfield)
	add("bitfield_ro", -2, one, Reads, bitfield)
	for _, cmd := range all {
		cmd.Strings = true
	}

	add("hlen scard zcard llen xlen", 2, one, Reads, length)
	add("hexists sismember", 3, one, Reads, contains)
	add("hdel srem zrem", -3, one, Removes, remove)
	add("hscan sscan zscan", -3, one, Reads, scan)
	add("hrandfield srandmember zrandmember", -2, one, Reads, sample)
	add("hget zscore", 3, one, Reads, lookUp)
	add("hmget zmscore", -3, one, Reads, lookUpEach)

	add("hset hmset", -4, one, Adds, hset)
	add("hsetnx", 4, one, Adds, hsetnx)
	add("hstrlen", 3, one, Reads, hstrlen)
	add("hgetall hkeys hvals", 2, one, Reads, hgetall)
	add("hincrby", 4, one, Adds, hincrby)
	add("hincrbyfloat", 4, one, Adds, hincrbyfloat)

	add("sadd", -3, one, Adds, sadd)
	add("smembers", 2, one, Reads, smembers)
	add("smismember", -3, one, Reads, smismember)
	add("spop", -2, one, Removes, spop)
	add("smove", 4, two, Removes, smove)
	add("sinter sunion sdiff", -2, rest, Reads, combineSets)
	add("sinterstore sunionstore sdiffstore", -3, rest, Adds, combineSets)
	add("sintercard", -3, counted, Reads, sintercard)

	add("lpush rpush lpushx rpushx", -3, one, Adds, push)
	add("lpop rpop", -2, one, Removes, pop)
	add("blpop brpop", -3, butLast, Removes, blockingPop)
	add("lmpop zmpop", -4, counted, Removes, multiPop)
	add("blmpop bzmpop", -5, countedLater, Removes, multiPop)
	add("rpoplpush", 3, two, Removes, lmove)
	add("brpoplpush", 4, two, Removes, lmove)
	add("lmove", 5, two, Removes, lmove)
	add("blmove", 6, two, Removes, lmove)
	add("lindex", 3, one, Reads, lindex)
	add("lrange", 4, one, Reads, lrange)
	add("lpos", -3, one, Reads, lpos)
	add("lset", 4, one, Adds, lset)
	add("linsert", 5, one, Adds, linsert)
	add("lrem", 4, one, Removes, lrem)
	add("ltrim", 4, one, Removes, ltrim)

	add("zadd", -4, one, Adds, zadd)
	add("zincrby", 4, one, Adds, zadd)
	add("zrank zrevrank", 3, one, Reads, zrank)
	add("zcount zlexcount", 4, one, Reads, zcount)
	add("zrange zrevrange zrangebyscore zrevrangebyscore zrangebylex zrevrangebylex", -4, one, Reads, zrange)
	add("zrangestore", -5, two, Adds, zrange)
	add("zremrangebyrank zremrangebyscore zremrangebylex", 4, one, Removes, zremrange)
	add("zpopmin zpopmax", -2, one, Removes, zpop)
	add("bzpopmin bzpopmax", -3, butLast, Removes, blockingZpop)
	add("zinter zunion zdiff zintercard", -3, counted, Reads, combineSortedSets)
	add("zinterstore zunionstore zdiffstore", -4, KeySpec{First: 1, Last: 1, countAt: 2}, Adds, combineSortedSets)

	add("xadd", -5, one, Adds, xadd)
	add("xtrim", -4, one, Removes, xtrim)
	add("xdel", -3, one, Removes, xdel)
	add("xsetid", -3, one, Adds, xsetid)
	add("xrange xrevrange", -4, one, Reads, xrange)
	add("xread", -4, KeySpec{streams: true}, Reads, xread)
	add("xreadgroup", -7, KeySpec{streams: true}, Removes, xread)
	add("xgroup", -2, second, Adds, xgroup)
	all[len(all)-1].Subcommands = map[string]int{"create": -5, "setid": -5, "destroy": 4, "createconsumer": 5, "delconsumer": 5}
	add("xack", -4, one, Removes, xack)
	add("xpending", -3, one, Reads, xpending)
	add("xclaim", -6, one, Removes, xclaim)
	add("xautoclaim", -6, one, Removes, xautoclaim)
	add("xinfo", -2, second, Reads, xinfo)
	all[len(all)-1].Subcommands = map[string]int{"stream": -3, "groups": 3, "consumers": 4}
	return all
}
