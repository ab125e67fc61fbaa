package migration

import (
	"context"
	"crypto/sha256"
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/hyperloglog"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
)

// entry is what a key has in a store.
type entry struct {
	in  store
	key string
	// kind is as TYPE names it. length counts the bytes of a string, or the members.
	kind   string
	length int
	// expiresAt is in milliseconds since 1970 by this machine's clock, or 0 for never.
	expiresAt int64
	// value and members are set by fill. A collection that is not small has no members here.
	value   string
	members []dump.Member
	// fieldsMayExpire is set by fill, too.
	fieldsMayExpire bool
	// refused is why the key cannot be read, unless it is "".
	refused dump.Refusal
	// excluded is set if it is refused because no namespace can have it.
	excluded bool
}

func (e *entry) exclude(why string) { e.refused, e.excluded = dump.Refusal(why), true }

const absent = "none"

// errChanged is the refusal of a key that has changed its type or size between two commands.
const errChanged = dump.Refusal("it has changed while it was read")

// reads has the commands for the length and for the whole of each type.
var reads = map[string][2]string{
	"string": {"strlen", "get"}, "list": {"llen", "lrange 0 -1"}, "set": {"scard", "smembers"}, "hash": {"hlen", "hgetall"},
	"zset": {"zcard", "zrange 0 -1 withscores"}, "stream": {"xlen"},
}

// ask runs a command for each entry that has one, and passes on the replies that are no errors.
func ask(ctx context.Context, entries []*entry, line func(*entry) string, note func(*entry, any)) error {
	var asked []*entry
	var commands []command
	for _, e := range entries {
		if words := strings.Fields(line(e)); len(words) > 0 && e.refused == "" {
			asked, commands = append(asked, e), append(commands, commandFor(e.in, e.key, words[0], words[1:]...))
		}
	}
	if len(asked) == 0 {
		return nil
	}
	replies, err := asked[0].in.run(ctx, commands)
	for i := 0; i < len(asked) && err == nil; i++ {
		switch refusal, is := replies[i].(dump.Refusal); {
		case is && strings.HasPrefix(string(refusal), "WRONGTYPE"):
			asked[i].refused = errChanged
		case is:
			asked[i].refused = refusal
		default:
			note(asked[i], replies[i])
		}
	}
	return err
}

// kinds returns entries that have only their kinds.
func kinds(ctx context.Context, s store, keys []string) (entries []*entry, _ error) {
	for _, key := range keys {
		entries = append(entries, &entry{in: s, key: key})
	}
	return entries, ask(ctx, entries, func(*entry) string { return "type" }, func(e *entry, reply any) {
		if e.kind, _ = reply.(string); e.kind != absent && reads[e.kind][0] == "" {
			e.exclude("it has the type " + e.kind + ", which Kvasir lacks")
		} else if e.kind != absent && len(e.key) > topology.MaxKeyBytes {
			e.exclude(errLongKey.Error())
		}
	})
}

// describe returns entries that lack their values and members.
func describe(ctx context.Context, s store, keys []string) ([]*entry, error) {
	entries, err := kinds(ctx, s, keys)
	if err != nil {
		return nil, err
	}
	present := slices.DeleteFunc(slices.Clone(entries), func(e *entry) bool { return e.kind == absent })
	if err := ask(ctx, present, func(*entry) string { return "pttl" }, func(e *entry, reply any) {
		now := time.Now().UnixMilli()
		if left, has := reply.(int64); !has || left == -2 {
			e.kind = absent
		} else if left >= 0 {
			e.expiresAt = now + min(left, lastExpiry-now)
		}
		if _, own := s.(Namespace); own && isDeferred(e.expiresAt) {
			if e.expiresAt -= deferral; e.expiresAt <= now {
				e.kind, e.expiresAt = absent, 0
			}
		}
	}); err != nil {
		return nil, err
	}
	return entries, ask(ctx, present, func(e *entry) string { return reads[e.kind][0] }, func(e *entry, reply any) {
		n, _ := reply.(int64)
		e.length = int(n)
		if e.kind == "string" && e.length > maxValueBytes {
			e.exclude(tooLarge)
		}
	})
}

// A small collection is read by one command. A portion of entries is held at a time, in which a member counts as memberBytes.
const (
	smallMembers = 200
	portionBytes = 4 << 20
	memberBytes  = 512
)

func (e *entry) isSmall() bool {
	return e.kind == "string" || e.length <= smallMembers && reads[e.kind][1] != ""
}

func (e *entry) cost() int {
	if e.kind == "string" {
		return e.length
	}
	return min(e.length, smallMembers) * memberBytes
}

// portions yields the bounds of the portions of some lists of entries for the same keys.
func portions(lists ...[]*entry) iter.Seq2[int, int] {
	return func(yield func(from, to int) bool) {
		from, size := 0, 0
		for i := range lists[0] {
			for _, list := range lists {
				size += list[i].cost()
			}
			if size >= portionBytes || i+1 == len(lists[0]) {
				if !yield(from, i+1) {
					return
				}
				for _, list := range lists {
					for _, e := range list[from : i+1] {
						e.value, e.members = "", nil
					}
				}
				from, size = i+1, 0
			}
		}
	}
}

// fill reads the strings and the small collections of a portion.
func fill(ctx context.Context, entries []*entry) error {
	err := ask(ctx, entries, func(e *entry) string {
		if !e.isSmall() {
			return ""
		}
		return reads[e.kind][1]
	}, func(e *entry, reply any) {
		if e.kind != "string" {
			e.members = dump.MembersOf(e.kind, reply)
		}
		var has bool
		if e.value, has = reply.(string); !has && len(e.members) == 0 {
			e.kind, e.expiresAt = absent, 0
		}
	})
	if err != nil {
		return err
	}
	return fillFieldExpiries(ctx, entries)
}

// pieces yields the members of a collection. A dump.Refusal concerns only this key.
// REQUIRES: it was filled.
func (e *entry) pieces(ctx context.Context) iter.Seq2[[]dump.Member, error] {
	return func(yield func([]dump.Member, error) bool) {
		if e.isSmall() {
			yield(e.withRealExpiries(e.members), nil)
			return
		}
		for members, err := range e.dumpKey(ctx).Pieces(false) {
			if !yield(e.withRealExpiries(members), err) {
				return
			}
		}
	}
}

func (e *entry) dumpKey(ctx context.Context) dump.Key {
	return dump.Key{Name: e.in.spell(e.key), Type: e.kind, FieldsMayExpire: e.fieldsMayExpire, Do: func(words ...string) (any, error) {
		replies, err := e.in.run(ctx, []command{{e.key, words}})
		if err != nil {
			return nil, err
		} else if refusal, is := replies[0].(dump.Refusal); is {
			return nil, refusal
		}
		return replies[0], nil
	}}
}

// digest returns what is equal for equal contents. It leaves out what the stores keep in different ways: the order of unordered members, the
// encoding of a HyperLogLog, and a stream's idle consumers, times and counts. Redis does not tell even its own replicas how a read of
// pending entries changes these.
// REQUIRES: it was filled.
func (e *entry) digest(ctx context.Context) (string, error) {
	if e.kind == "string" || e.kind == absent {
		var sketch hyperloglog.Sketch
		if strings.HasPrefix(e.value, "HYLL") && sketch.Merge([]byte(e.value)) == nil {
			return string(sketch.Encode()), nil
		}
		return e.value, nil
	}
	var sum [sha256.Size]byte
	rank := 0
	for members, err := range e.pieces(ctx) {
		if err != nil {
			return "", err
		}
		for _, m := range members {
			if e.kind == "stream" && m[0] == "consumer" { // pending entries name theirs
				continue
			}
			carry := 0
			for i, b := range sha256.Sum256(fmt.Appendf(nil, "%d %q", rank, essence(e.kind, m))) {
				carry += int(sum[i]) + int(b)
				sum[i], carry = byte(carry), carry>>8
			}
			if e.kind == "list" {
				rank++
			}
		}
	}
	return string(sum[:]), nil
}

func essence(kind string, m dump.Member) []string {
	switch {
	case kind == "zset":
		score, _ := strconv.ParseFloat(m[1], 64)
		return []string{m[0], fmt.Sprint(score + 0)} // which turns -0 into 0
	case kind != "stream":
	case m[0] == "history":
		return m[:2]
	case m[0] == "group":
		return m[:3]
	case m[0] == "pending":
		return m[:4]
	}
	return m
}
