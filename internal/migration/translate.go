package migration

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/redis/rdb"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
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

// translate returns what a namespace has to run for a command of a primary. The position of the shard follows the SELECTs.
func (f *follower) translate(ctx context.Context, shard int, args [][]byte) ([][]string, error) {
	at, name := &f.at.Shards[shard], strings.ToLower(string(args[0]))
	switch name {
	case "select":
		at.Database = int(numberOf(string(args[len(args)-1])))
		return nil, nil
	case "ping", "replconf", "multi", "exec", "publish", "spublish", "script":
		return nil, nil
	case "function":
		return f.translateFunction(ctx, textsOf(args))
	case "swapdb":
		if !slices.ContainsFunc(args[1:], func(number []byte) bool { return f.from.wants(int(numberOf(string(number)))) }) {
			return nil, nil
		}
		return nil, beginAgain("Redis has run SWAPDB")
	case "restore-asking", "trimslots", "sflush", "cluster":
		if name == "cluster" && len(args) > 1 && isWord(args[1], "setslot", "failover") { // these move no keys, and the layout shows their effect
			return nil, nil
		}
		return nil, beginAgain("Redis has run " + strings.ToUpper(name))
	case "move", "copy":
		return f.betweenDatabases(shard, name, textsOf(args))
	}
	if !f.from.wants(at.Database) {
		return nil, nil
	}
	if cmd := engine.Find(args); cmd != nil && cmd.Has(engine.Script) {
		return nil, impassable{errors.New("scripts come instead of their effects: set lua-replicate-commands of Redis to yes")}
	}
	var commands [][]string
	for _, args := range f.rewrite(name, args) {
		words, err := f.withStoredKeys(shard, args)
		if err != nil {
			return nil, err
		}
		if words != nil && slices.Contains([]string{"hexpire", "hpexpire", "hexpireat", "hpexpireat"}, words[0]) {
			if words, err = f.adaptHexpire(ctx, words); err != nil {
				return nil, err
			}
		}
		if words != nil {
			commands = append(commands, f.adapt(at.Database, words)...)
		}
	}
	return commands, nil
}

// ask returns the reply of the namespace after the commands so far, which it applies for that.
func (f *follower) ask(ctx context.Context, c command) (reply any, _ error) {
	if err := f.apply(ctx); err != nil {
		return nil, err
	}
	err := f.insist(ctx, func() error {
		replies, err := f.to.run(ctx, []command{c})
		reply = replies[0]
		return err
	})
	return reply, err
}

// omit leaves something out, and counts it in the checkpoint.
func (f *follower) omit(one omission) error { return f.leaveOut(&f.at.LeftOut, one) }

// withStoredKeys returns a command with the keys of the namespace, or nil if it is not applied.
func (f *follower) withStoredKeys(shard int, args [][]byte) ([]string, error) {
	words, cmd := textsOf(args), engine.Find(args)
	words[0] = strings.ToLower(words[0])
	if cmd == nil || !cmd.NamesKeys() || !cmd.Fits(args) {
		return nil, f.omit(commandOmission(words[min(1, len(words)-1)], fmt.Sprintf("Kvasir lacks the command %.40s", strings.ToUpper(words[0]))))
	}
	keys, number := cmd.Keys(args), f.at.Shards[shard].Database
	switch {
	case len(keys) == 0:
		return words, nil
	case !f.owns(shard, string(keys[0])):
		return nil, nil
	case isDeletion(words):
		return f.deletion(number, words[1:]), nil
	case slices.ContainsFunc(args, func(word []byte) bool { return len(word) > maxValueBytes }) && words[0] != "restore":
		return nil, f.omit(commandOmission(string(keys[0]), tooLarge))
	}
	for i, next := 1, 0; i < len(args) && next < len(keys); i++ {
		if &args[i][:1][0] == &keys[next][:1][0] { // a value may be equal to a key
			stored, err := f.keyOf(number, words[i])
			if err != nil {
				return nil, f.omit(commandOmission(words[i], err.Error()))
			}
			words[i] = stored
			next++
		}
	}
	return words, nil
}

const tooLarge = "it has a string of more than 16 MiB, which no cluster accepts"

func isDeletion(words []string) bool { return words[0] == "del" || words[0] == "unlink" }

// deletion returns the command that deletes some keys, or nil. A key that has no place in the namespace is not there.
func (f *follower) deletion(number int, keys []string) []string {
	words := []string{"del"}
	for _, key := range keys {
		if stored, err := f.keyOf(number, key); err == nil {
			words = append(words, stored)
		}
	}
	if len(words) == 1 {
		return nil
	}
	return words
}

// keyOf returns the key of the namespace for one of Redis, or why there is none.
func (f *follower) keyOf(number int, key string) (string, error) {
	stored, err := f.from.stored(number, key)
	if err == nil && len(stored) > topology.MaxKeyBytes {
		return "", errLongKey
	}
	return stored, err
}

var errLongKey = fmt.Errorf("it has more than %d bytes: rename it", topology.MaxKeyBytes)

// betweenDatabases translates MOVE and COPY.
func (f *follower) betweenDatabases(shard int, name string, words []string) ([][]string, error) {
	if len(words) < 3 {
		return nil, errProtocol
	}
	source := f.at.Shards[shard].Database
	target, destination := source, words[2]
	if name == "move" {
		target, destination = int(numberOf(words[2])), words[1]
	} else if i := indexOfOption(words, 3, "db"); i >= 0 {
		target = int(numberOf(words[i+1]))
	}
	from, fromErr := f.keyOf(source, words[1])
	to, toErr := f.keyOf(target, destination)
	switch has, gets := f.from.wants(source), f.from.wants(target); {
	case !f.owns(shard, words[1]):
		return nil, nil
	case !has && gets:
		return nil, beginAgain("a key has come from another database")
	case has && !gets && name == "move" && fromErr == nil:
		return [][]string{{"del", from}}, nil
	case !gets:
		return nil, nil
	case fromErr != nil || toErr != nil:
		return nil, f.omit(commandOmission(words[1], cmp.Or(fromErr, toErr).Error()))
	case name == "move":
		return f.adapt(target, []string{"rename", from, to}), nil
	}
	return f.adapt(target, []string{"copy", from, to, "replace"}), nil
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
func (f *follower) adapt(number int, words []string) [][]string {
	key := words[1]
	switch name := words[0]; name {
	case "setex", "psetex":
		words = []string{"set", key, words[3], "pxat", f.expiry(key, words[2], name[0] == 's', true)}
	case "set":
		words = f.adaptSet(words)
	case "expire", "pexpire", "expireat", "pexpireat":
		words = []string{"pexpireat", key, f.expiry(key, words[2], name[0] == 'e', !strings.HasSuffix(name, "at"))}
	case "hsetex":
		words = f.adaptHsetex(words)
	case "restore":
		words[3] = f.adaptPayload(key, words[3])
		if absolute := slices.ContainsFunc(words[4:], func(word string) bool { return strings.EqualFold(word, "absttl") }); words[2] != "0" {
			words = []string{name, key, f.expiry(key, words[2], false, !absolute), words[3], "absttl", "replace"}
		}
	case "del":
		f.expiries.forget(words[1:])
	case "rename", "renamenx", "copy":
		f.expiries.copied(key, words[2])
	case "sort":
		for i := 2; i+1 < len(words); i++ {
			if option := strings.ToLower(words[i]); option == "by" || option == "get" || option == "store" {
				if i++; option != "store" && strings.Contains(words[i], "*") {
					words[i], _ = f.from.stored(number, words[i]) // the command's keys are in the same database
				}
			}
		}
	}
	return [][]string{words}
}

// adaptSet drops the conditions of a SET, which have held. An unknown option stays, so that Kvasir refuses the command.
func (f *follower) adaptSet(words []string) []string {
	set := slices.Clone(words[:3])
	for rest := words[3:]; len(rest) > 0; rest = rest[1:] {
		switch option := strings.ToLower(rest[0]); {
		case option == "nx", option == "xx", option == "get":
		case len(rest) > 1 && slices.Contains([]string{"ifeq", "ifne", "ifdeq", "ifdne"}, option):
			rest = rest[1:]
		case len(rest) > 1 && slices.Contains([]string{"ex", "px", "exat", "pxat"}, option):
			set = append(set, "pxat", f.expiry(words[1], rest[1], option[0] == 'e', len(option) == 2))
			rest = rest[1:]
		default:
			set = append(set, option)
		}
	}
	return set
}

// expiry returns the time that is stored for the argument of a command.
func (f *follower) expiry(key, word string, seconds, relative bool) string {
	return f.storedExpiry(key, f.timeOf(word, seconds, relative))
}

// timeOf returns the argument of a command in milliseconds since 1970. Redis 6 passes relative times on.
func (f *follower) timeOf(word string, seconds, relative bool) int64 {
	at := min(numberOf(word), 1<<52)
	if seconds {
		at *= 1000
	}
	if relative {
		at += f.arrived.UnixMilli()
	}
	return at
}

// storedExpiry returns the word for an expiry of Redis. One that could be mistaken for a deferred one, in the 65th century, is postponed.
func (f *follower) storedExpiry(key string, at int64) string {
	if isDeferred(at) {
		at = lastExpiry
	}
	return strconv.FormatInt(f.expiries.stored(key, at), 10)
}

// load returns the commands for a piece of a snapshot.
func (f *follower) load(p rdb.Piece) (commands [][]string, _ error) {
	if !f.from.wants(p.Database) {
		return nil, nil
	}
	key, err := f.keyOf(p.Database, p.Key)
	switch {
	case err != nil && p.More: // the last piece counts the key
		return nil, nil
	case err != nil:
		return nil, f.omit(keyOmission(p.Key, err.Error()))
	case p.Lacks != "":
		err = f.omit(keyOmission(p.Key, p.Lacks))
	}
	switch {
	case err != nil || p.Type == "":
		return nil, err
	case p.Type == "string":
		commands = [][]string{{"set", key, string(p.Value)}}
	default:
		commands, err = dump.Commands(key, p.Type, topology.Convert(p.Members, func(words []string) dump.Member { return words }))
		commands = topology.Convert(commands, f.to.fit)
		for _, words := range commands {
			if words[0] == "hpexpireat" {
				words[2] = f.fieldExpiry(key, numberOf(words[2]))
			}
		}
	}
	if err != nil {
		return nil, permanent{fmt.Errorf("key %.100q: %w", p.Key, err)}
	} else if p.More {
		return commands, nil
	}
	if f.status.Keys++; p.ExpiresAt == 0 {
		return commands, nil
	}
	at := f.storedExpiry(key, p.ExpiresAt)
	if p.Type == "string" {
		return [][]string{append(commands[0], "pxat", at)}, nil
	}
	return append(commands, []string{"pexpireat", key, at}), nil
}
