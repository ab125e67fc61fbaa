package migration

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/dump"
	"github.com/kvasirdb/kvasir/internal/redis/database"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/redis/rdb"
)

// beginAgain is an error after which the follower needs a new snapshot.
type beginAgain string

// Error implements error.
func (b beginAgain) Error() string { return string(b) }

func textsOf(words [][]byte) []string {
	return topology.Convert(words, func(word []byte) string { return string(word) })
}

// writes reports whether a command may write.
func writes(words []string) bool {
	cmd := engine.Find([][]byte{[]byte(words[0])})
	return cmd != nil && cmd.Has(engine.Writes)
}

// translate returns what a namespace has to run for a command of a primary, or nil. The position of the shard follows the SELECTs.
func (f *follower) translate(shard int, args [][]byte) ([]string, error) {
	at, name, cmd := &f.at.Shards[shard], strings.ToLower(string(args[0])), engine.Find(args)
	switch name {
	case "select":
		at.Database = int(numberOf(string(args[len(args)-1])))
		return nil, nil
	case "ping", "replconf", "multi", "exec", "publish", "spublish", "script":
		return nil, nil
	case "function":
		f.Warn(hasFunctions)
		return nil, nil
	case "swapdb":
		if !slices.ContainsFunc(args[1:], func(number []byte) bool { return f.from.wants(int(numberOf(string(number)))) }) {
			return nil, nil
		}
		return nil, beginAgain("Redis has run SWAPDB")
	case "restore-asking", "trimslots", "sflush", "cluster":
		return nil, beginAgain("Redis has run " + strings.ToUpper(name))
	case "move", "copy":
		return f.betweenDatabases(at.Database, name, textsOf(args))
	}
	switch {
	case !f.from.wants(at.Database):
		return nil, nil
	case cmd != nil && cmd.Has(engine.Script):
		return nil, permanent{errors.New("scripts come instead of their effects: set lua-replicate-commands of Redis to yes")}
	case cmd == nil || !cmd.NamesKeys() || !cmd.Fits(args):
		return nil, f.leaveOut(fmt.Sprintf("key %.100q", args[min(1, len(args)-1)]), fmt.Sprintf("Kvasir lacks the command %.40s", strings.ToUpper(name)))
	}
	words, keys := textsOf(args), cmd.Keys(args)
	if len(keys) > 0 && !f.owns(shard, string(keys[0])) {
		return nil, nil
	}
	for i, next := 1, 0; i < len(args) && next < len(keys); i++ {
		if &args[i][:1][0] == &keys[next][:1][0] { // a value may be equal to a key
			var err error
			if words[i], err = f.keyOf(at.Database, words[i]); err != nil {
				return nil, err
			}
			next++
		}
	}
	words[0] = name
	return f.adapt(at.Database, words), nil
}

const hasFunctions = "Redis has functions (FUNCTION LOAD), which Kvasir lacks: their writes are copied, but programs have to use scripts instead"

func (f *follower) keyOf(number int, key string) (string, error) {
	stored, err := f.from.stored(number, key)
	if err == nil && len(stored) > topology.MaxKeyBytes {
		err = errLongKey
	}
	if err != nil {
		return "", permanent{fmt.Errorf("key %.100q: %w", key, err)}
	}
	return stored, nil
}

var errLongKey = fmt.Errorf("it has more than %d bytes: rename it", topology.MaxKeyBytes)

// betweenDatabases translates MOVE and COPY.
func (f *follower) betweenDatabases(source int, name string, words []string) ([]string, error) {
	if len(words) < 3 {
		return nil, errProtocol
	}
	target, destination := source, words[2]
	if name == "move" {
		target, destination = int(numberOf(words[2])), words[1]
	} else if i := indexOfOption(words, 3, "db"); i >= 0 {
		target = int(numberOf(words[i+1]))
	}
	from, fromErr := f.keyOf(source, words[1])
	to, toErr := f.keyOf(target, destination)
	switch has, gets := f.from.wants(source), f.from.wants(target); {
	case !has && gets:
		return nil, beginAgain("a key has come from another database")
	case has && !gets && name == "move":
		return []string{"del", from}, fromErr
	case !gets:
		return nil, nil
	case name == "move":
		return f.adapt(target, []string{"rename", from, to}), errors.Join(fromErr, toErr)
	}
	return f.adapt(target, []string{"copy", from, to, "replace"}), errors.Join(fromErr, toErr)
}

// indexOfOption finds the first of some options that has an argument, from a place on, or returns -1.
func indexOfOption(words []string, from int, options ...string) int {
	for i := from; i+1 < len(words); i++ {
		if slices.Contains(options, strings.ToLower(words[i])) {
			return i
		}
	}
	return -1
}

// adapt changes a command with stored keys where a replica would treat it differently from a client's.
func (f *follower) adapt(number int, words []string) []string {
	key := words[1]
	switch name := words[0]; name {
	case "setex", "psetex":
		return []string{"set", key, words[3], "pxat", f.expiry(key, words[2], name[0] == 's', true)}
	case "set":
		if i := indexOfOption(words, 3, "ex", "px", "exat", "pxat"); i >= 0 {
			option := strings.ToLower(words[i])
			return []string{"set", key, words[2], "pxat", f.expiry(key, words[i+1], option[0] == 'e', len(option) == 2)}
		} else if slices.ContainsFunc(words[3:], func(word string) bool { return strings.EqualFold(word, "keepttl") }) {
			return []string{"set", key, words[2], "keepttl"}
		}
		return words[:3] // its conditions have held
	case "expire", "pexpire", "expireat", "pexpireat":
		return []string{"pexpireat", key, f.expiry(key, words[2], name[0] == 'e', !strings.HasSuffix(name, "at"))}
	case "restore":
		if absolute := slices.ContainsFunc(words[4:], func(word string) bool { return strings.EqualFold(word, "absttl") }); words[2] != "0" {
			return []string{name, key, f.expiry(key, words[2], false, !absolute), words[3], "absttl", "replace"}
		}
	case "del", "unlink":
		f.expiries.forget(words[1:])
	case "rename", "renamenx", "copy":
		f.expiries.moved = append(f.expiries.moved, words[2])
	case "xadd", "xtrim":
		return withoutLimit(words)
	case "sort":
		for i := 2; i+1 < len(words) && f.from.Database == AllDatabases; i++ {
			if option := strings.ToLower(words[i]); option == "by" || option == "get" || option == "store" {
				if i++; option != "store" && strings.Contains(words[i], "*") {
					words[i] = string(database.Number(number).Prefix()) + words[i]
				}
			}
		}
	}
	return words
}

// expiry returns the time that is stored for the argument of a command. Redis 6 passes relative ones on.
func (f *follower) expiry(key, word string, seconds, relative bool) string {
	at := min(numberOf(word), 1<<52)
	if seconds {
		at *= 1000
	}
	if relative {
		at += time.Now().UnixMilli()
	}
	return strconv.FormatInt(f.expiries.stored(key, at), 10)
}

// withoutLimit removes the option LIMIT. The primary has made the trimming exact, and left that in.
func withoutLimit(words []string) []string {
	for i := 2; i+1 < len(words); i++ {
		switch strings.ToLower(words[i]) {
		case "nomkstream":
		case "maxlen", "minid":
			if i++; words[i] == "=" || words[i] == "~" {
				i++
			}
		case "limit":
			return slices.Delete(words, i, i+2)
		default:
			return words
		}
	}
	return words
}

// load returns the commands for a piece of a snapshot.
func (f *follower) load(p rdb.Piece) (commands [][]string, _ error) {
	if !f.from.wants(p.Database) {
		return nil, nil
	}
	key, err := f.keyOf(p.Database, p.Key)
	if err == nil && p.Lacks != "" {
		err = f.leaveOut(fmt.Sprintf("key %.100q", p.Key), p.Lacks)
	}
	switch {
	case err != nil || p.Type == "":
		return nil, err
	case p.Type == "string":
		commands = [][]string{{"set", key, string(p.Value)}}
	default:
		commands, err = dump.Commands(key, p.Type, topology.Convert(p.Members, func(words []string) dump.Member { return words }))
		commands = topology.Convert(commands, withTrimmed)
	}
	if err != nil {
		return nil, permanent{fmt.Errorf("key %.100q: %w", p.Key, err)}
	} else if p.More {
		return commands, nil
	}
	if f.status.Keys++; p.ExpiresAt == 0 {
		return commands, nil
	}
	at := strconv.FormatInt(f.expiries.stored(key, p.ExpiresAt), 10)
	if p.Type == "string" {
		return [][]string{append(commands[0], "pxat", at)}, nil
	}
	return append(commands, []string{"pexpireat", key, at}), nil
}
