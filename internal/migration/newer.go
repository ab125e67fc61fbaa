package migration

import (
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/rdb"
)

// Kvasir has the commands of Redis 7.0. This file expresses those of later servers by them. A server replicates a command only if its
// conditions have held, so options such as NX are dropped.

// rewritten is what Kvasir runs for a command.
type rewritten struct {
	commands [][][]byte
	// lacks, unless it is "", says which part of the effect the commands leave out.
	lacks string
	// unsupported, unless it is "", names what an application has sent and cannot send to Kvasir.
	unsupported string
	// withGroups, unless it is nil, applies instead if the key is a stream that has consumer groups.
	withGroups *rewritten
}

func only(args ...[]byte) [][][]byte { return [][][]byte{args} }

func isWord(word []byte, names ...string) bool {
	return slices.ContainsFunc(names, func(name string) bool { return strings.EqualFold(string(word), name) })
}

// rewrite returns the command itself unless it is a newer one, in a form that is known here.
func rewrite(name string, args [][]byte) rewritten {
	switch {
	case len(args) < 4:
	case name == "hsetex":
		return rewriteHsetex(args)
	case name == "hgetdel" && isWord(args[2], "fields") && len(args) > 4:
		return rewritten{commands: only(slices.Concat([][]byte{[]byte("hdel"), args[1]}, args[4:])...), unsupported: "HGETDEL"}
	case name == "hpexpireat", name == "hexpireat", name == "hpexpire", name == "hexpire":
		return rewritten{lacks: rdb.FieldsExpire}
	case name == "hpersist": // no field expires in Kvasir
		return rewritten{unsupported: "HPERSIST"}
	case name == "msetex":
		return rewriteMsetex(args)
	case name == "xadd", name == "xtrim":
		return rewriteTrimming(name, args)
	}
	return rewritten{commands: only(args...)}
}

// rewriteHsetex serves HSETEX KEY [options] FIELDS COUNT FIELD VALUE… [options]. Redis 8 sends it for each HINCRBYFLOAT, too.
func rewriteHsetex(args [][]byte) (r rewritten) {
	hset := [][]byte{[]byte("hset"), args[1]}
	for rest := args[2:]; len(rest) > 0; {
		switch word, count := rest[0], countAt(rest, 1); {
		case isWord(word, "nx", "xx", "fnx", "fxx", "keepttl"):
			rest = rest[1:]
		case isWord(word, "ex", "px", "exat", "pxat") && len(rest) > 1:
			r.lacks, rest = rdb.FieldsExpire, rest[2:]
		case isWord(word, "fields") && count > 0:
			hset, rest = append(hset, rest[2:2+2*count]...), rest[2+2*count:]
		default:
			return rewritten{commands: only(args...)}
		}
	}
	r.commands = only(hset...)
	return r
}

// countAt returns the number at an index if so many pairs of words follow it, and otherwise 0.
func countAt(args [][]byte, i int) int {
	if i >= len(args) {
		return 0
	}
	count := numberOf(string(args[i]))
	if count < 0 || count > int64(len(args)-i-1)/2 {
		return 0
	}
	return int(count)
}

// rewriteMsetex serves MSETEX COUNT KEY VALUE… [options of SET].
func rewriteMsetex(args [][]byte) rewritten {
	end := 2 + 2*countAt(args, 1)
	if end == 2 {
		return rewritten{commands: only(args...)}
	}
	return rewritten{unsupported: "MSETEX", commands: topology.Convert(slices.Collect(slices.Chunk(args[2:end], 2)), func(pair [][]byte) [][]byte {
		return slices.Concat([][]byte{[]byte("set")}, pair, args[end:])
	})}
}

// trimsByGroups is what a stream with consumer groups lacks after ACKED or DELREF. Without groups, these options make no difference. With
// groups, what ACKED deletes depends on how Redis has packed the entries, so it cannot be repeated.
const trimsByGroups = "a stream with consumer groups is trimmed with ACKED or DELREF, which Kvasir does not support"

// rewriteTrimming serves XADD and XTRIM. It also removes LIMIT: the primary has made the trimming exact, and left that in.
func rewriteTrimming(name string, args [][]byte) (r rewritten) {
	var trimming, others [][]byte
	rest, byGroups := args[2:], false
	for len(rest) > 0 {
		size := 1
		switch word := rest[0]; {
		case isWord(word, "nomkstream"):
			others = append(others, word)
		case isWord(word, "maxlen", "minid") && len(rest) > 2 && isWord(rest[1], "=", "~"):
			size, trimming = 3, rest[:3]
		case isWord(word, "maxlen", "minid") && len(rest) > 1:
			size, trimming = 2, rest[:2]
		case isWord(word, "limit") && len(rest) > 1:
			size = 2
		case isWord(word, "keepref", "acked", "delref"):
			r.unsupported = strings.ToUpper(name) + " with " + strings.ToUpper(string(word))
			byGroups = !isWord(word, "keepref")
		case isWord(word, "idmpauto") && len(rest) > 1:
			size, r.lacks = 2, rdb.RemembersProducers
		case isWord(word, "idmp") && len(rest) > 2:
			size, r.lacks = 3, rdb.RemembersProducers
		default: // the entry begins
			size, others = len(rest), append(others, rest...)
		}
		rest = rest[size:]
	}
	r.commands = only(slices.Concat(args[:2], trimming, others)...)
	if byGroups && trimming != nil {
		r.withGroups = &rewritten{lacks: trimsByGroups}
		if name == "xadd" {
			r.withGroups.commands = only(slices.Concat(args[:2], others)...)
		}
	}
	return r
}

// Scratch keys belong to no database, and exist only within a batch.
const (
	scratchAny     = checkpointKey + ":any"
	scratchSeveral = checkpointKey + ":several"
	scratchBoth    = checkpointKey + ":both"
)

// composeBitop returns the commands for an operation of Redis 8.2, with stored keys, or nil for other operations. BITOP fills shorter
// strings up with zeros, so the result has the length of the longest source, as in Redis.
func composeBitop(words []string) (commands [][]string) {
	bitop := func(operation, to string, from ...string) {
		commands = append(commands, append([]string{"bitop", operation, to}, from...))
	}
	target, sources := words[2], words[3:]
	first, others := sources[0], sources[1:]
	switch strings.ToLower(words[1]) {
	case "diff": // in the first source, and in no other
		bitop("or", scratchAny, others...)
		bitop("and", scratchBoth, scratchAny, first)
		bitop("xor", target, scratchBoth, first)
	case "diff1": // in another source, and not in the first
		bitop("or", scratchAny, others...)
		bitop("and", scratchBoth, scratchAny, first)
		bitop("xor", target, scratchBoth, scratchAny)
	case "andor": // in the first source, and in another
		bitop("or", scratchAny, others...)
		bitop("and", target, scratchAny, first)
	case "one": // in exactly one source
		for _, source := range sources {
			bitop("and", scratchBoth, scratchAny, source)
			bitop("or", scratchSeveral, scratchSeveral, scratchBoth)
			bitop("or", scratchAny, scratchAny, source)
		}
		bitop("xor", target, scratchAny, scratchSeveral)
	default:
		return nil
	}
	return append(commands, []string{"del", scratchAny, scratchSeveral, scratchBoth})
}
