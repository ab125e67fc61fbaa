package engine

func addStrings() {
	const reads, stores, changes = Plain | Direct, Plain | Direct | Writes | Blind, Direct | Writes
	add("get", 2, one, reads, get)
	add("mget", -2, rest, reads|KeyByKey, mget)
	add("strlen", 2, one, reads, strlen)
	add("getrange substr", 4, one, reads, getrange)
	add("set", -3, one, stores, set).vary = traitsOfSet
	add("setex psetex", 4, one, stores, setex)
	add("mset", -3, everyOther, stores|KeyByKey, mset)
	add("msetex", -4, KeySpec{countAt: 1, Step: 2}, stores|KeyByKey, msetex).vary = traitsOfMsetex
	add("setnx", 3, one, changes, setnx)
	add("msetnx", -3, everyOther, Writes, msetnx).vary = traitsOfMsetnx
	add("getset", 3, one, changes|Edits|ShowsOld, getset)
	add("getdel", 2, one, changes|Edits|ShowsOld, getdel)
	add("getex", -2, one, changes|ShowsOld, getex).vary = traitsOfGetex
	add("delifeq", 3, one, changes|Edits, delifeq)
	add("delex", -2, one, changes|Plain|Frees, delex).vary = traitsOfDelex
	add("digest", 2, one, reads, digest)
	add("lcs", -3, two, Plain, lcs)
	add("append", 3, one, changes, appendTo)
	add("setrange", 4, one, Writes, setrange)
	add("incr decr", 2, one, changes, incr)
	add("incrby decrby", 3, one, changes, incr)
	add("incrbyfloat", 3, one, changes|Edits, incrbyfloat)
	add("increx", -2, one, changes|Edits, increx)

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
}
