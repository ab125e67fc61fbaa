package migration

import (
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// This file has the commands that a primary sends in another form than the namespace needs.

func isWord(word []byte, names ...string) bool {
	return slices.ContainsFunc(names, func(name string) bool { return strings.EqualFold(string(word), name) })
}

// rewrite returns what Kvasir runs for a command, which is mostly the command itself.
func (f *follower) rewrite(name string, args [][]byte) [][][]byte {
	switch {
	case len(args) < 4:
	case name == "msetex":
		return rewriteMsetex(args)
	case name == "xadd", name == "xtrim":
		return [][][]byte{f.rewriteTrimming(args)}
	}
	return [][][]byte{args}
}

// rewriteMsetex makes a SET for each key of MSETEX COUNT KEY VALUE… [options of SET], because expiries are deferred key by key.
func rewriteMsetex(args [][]byte) [][][]byte {
	count := numberOf(string(args[1]))
	if count < 1 || count > int64(len(args)-2)/2 {
		return [][][]byte{args}
	}
	end := 2 + 2*count
	return topology.Convert(slices.Collect(slices.Chunk(args[2:end], 2)), func(pair [][]byte) [][]byte {
		return slices.Concat([][]byte{[]byte("set")}, pair, args[end:])
	})
}

// trimsFurther is the warning for ACKED. Redis stops at the end of a block of entries, even if the stream is still too long.
const trimsFurther = "streams are trimmed with ACKED: Kvasir may remove more of the entries that all groups have acknowledged than Redis does, and kvctl compare then names these streams"

// rewriteTrimming removes the option LIMIT from XADD or XTRIM. The primary has made the trimming exact, and left that in.
func (f *follower) rewriteTrimming(args [][]byte) [][]byte {
	for i := 2; i < len(args); {
		switch word, last := args[i], i+1 == len(args); {
		case isWord(word, "limit") && !last:
			args = slices.Concat(args[:i], args[i+2:])
		case isWord(word, "acked"):
			f.warnOnce("acked", trimsFurther)
			i++
		case isWord(word, "nomkstream", "keepref", "delref"):
			i++
		case isWord(word, "idmp"), isWord(word, "maxlen", "minid") && !last && isWord(args[i+1], "=", "~"):
			i += 3
		case isWord(word, "idmpauto", "maxlen", "minid"):
			i += 2
		default: // the entry begins
			return args
		}
	}
	return args
}
