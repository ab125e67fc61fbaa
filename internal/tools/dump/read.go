package dump

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// batchMembers is how many members are read at one moment, unless they are too large for that.
const batchMembers = 10_000

// reader reads a key.
type reader struct {
	Key
	count int
	yield func([]Member, error) bool
	ended bool
}

// Pieces yields the members in small portions, none of which is empty. Of a hash or set that changes meanwhile, it yields those that stay
// at least once. So it does for a sorted set, unless that is wanted by rank. What is read by rank fails if the ranks shift.
func (k Key) Pieces(byRank bool) iter.Seq2[[]Member, error] {
	return func(yield func([]Member, error) bool) {
		switch r := (&reader{Key: k, count: batchMembers, yield: yield}); {
		case k.Type == "list":
			r.byRank("lrange")
		case k.Type == "zset" && byRank:
			r.byRank("zrange", "withscores")
		case widths[k.Type] > 0:
			r.scan()
		case k.Type == "stream":
			r.stream()
		case k.Type != "none":
			r.fail(Refusal("the type " + k.Type + " is not a collection that Kvasir has"))
		}
	}
}

// Row is a piece with its place in the collection.
type Row struct {
	Members []Member
	// Offset is the number of members before it.
	Offset int
	// More is set unless the collection is known to end with it.
	More bool
}

// Rows is Pieces for files, whose rows may get lost or be reordered.
func (k Key) Rows(byRank bool) iter.Seq2[Row, error] {
	return func(yield func(Row, error) bool) {
		var held Row
		for members, err := range k.Pieces(byRank) {
			if held.More = true; held.Members != nil && !yield(held, nil) {
				return
			}
			if err != nil {
				yield(Row{}, err)
				return
			}
			held = Row{Members: members, Offset: held.Offset + len(held.Members)}
		}
		if held.Members != nil {
			yield(held, nil)
		}
	}
}

var lengths = map[string]string{"list": "llen", "set": "scard", "hash": "hlen", "zset": "zcard", "stream": "xlen"}

// Len returns the number of members, or of a stream's entries. It is 0 unless the key has a collection.
func (k Key) Len() (int, error) {
	if lengths[k.Type] == "" {
		return 0, nil
	}
	reply, err := k.Do(lengths[k.Type], k.Name)
	n, _ := reply.(int64)
	return int(n), err
}

// Highest returns the members of a sorted set with the highest scores, at most n.
func (k Key) Highest(n int) ([]Member, error) {
	reply, err := k.Do("zrevrange", k.Name, "0", strconv.Itoa(n-1), "withscores")
	if err != nil {
		return nil, err
	}
	return MembersOf(k.Type, reply), nil
}

// SizeBytes returns about how much a key of a cluster takes on one replica, with all its members.
func SizeBytes(ctx context.Context, c *client.Client, namespace string, name []byte) (int64, error) {
	replies, err := run(ctx, c, namespace, client.RedisCall{Key: name, Commands: [][]string{{"memory", "usage", string(name)}}})
	if len(replies) == 0 {
		return 0, err
	}
	size, _ := replies[0].(int64)
	return size, err
}

func (r *reader) fail(err error) {
	if !r.ended {
		r.yield(nil, err)
	}
	r.ended = true
}

func (r *reader) emit(members ...Member) {
	for piece := range pieces(members) {
		r.ended = r.ended || !r.yield(piece, nil)
	}
}

// batch runs a command for r.count members, or for fewer if those are refused. Once the reader has ended, it returns nothing.
func (r *reader) batch(command func(count string) []string) []any {
	for ; !r.ended; r.count /= 10 {
		reply, err := r.Do(command(strconv.Itoa(r.count))...)
		if err == nil {
			return list(reply)
		}
		if r.count == 1 || !errors.Is(err, client.ErrInvalidArgument) {
			r.fail(err)
		}
	}
	return nil
}

// MembersOf returns the members in a reply about a list, set, hash or sorted set.
func MembersOf(kind string, reply any) []Member {
	return slices.Collect(slices.Chunk(words(reply), widths[kind]))
}

const shifted = " has changed while it was read, so only its beginning is there: pause the applications that use it, and try again"

// HasShifted reports whether the members were refused because their ranks have changed.
func HasShifted(r Refusal) bool { return strings.HasSuffix(string(r), shifted) }

func (r *reader) scan() {
	for cursor := "0"; ; {
		reply := r.batch(func(count string) []string { return []string{r.Type[:1] + "scan", r.Name, cursor, "count", count} })
		if len(reply) != 2 {
			return
		}
		members := MembersOf(r.Type, reply[1])
		if r.Type == "hash" {
			r.emitFields(members)
		} else {
			r.emit(members...)
		}
		if cursor = text(reply[0]); cursor == "0" {
			return
		}
	}
}

// byRank reads batches that overlap by one member.
func (r *reader) byRank(command string, options ...string) {
	var next Member
	for from := 0; ; from += r.count {
		members := MembersOf(r.Type, r.batch(func(string) []string {
			return append([]string{command, r.Name, strconv.Itoa(from), strconv.Itoa(from + r.count)}, options...)
		}))
		if next != nil && (len(members) == 0 || !slices.Equal(members[0], next)) {
			r.fail(Refusal("the " + r.Type + shifted))
		}
		if r.emit(members[:min(len(members), r.count)]...); len(members) <= r.count {
			return
		}
		next = members[r.count]
	}
}

// byID reads items that begin with an ID, up to a last one.
func (r *reader) byID(command func(from, count string) []string, convert func(item Member) Member) {
	for from := "-"; ; {
		items := topology.Convert(r.batch(func(count string) []string { return command(from, count) }), words)
		if r.emit(topology.Convert(items, convert)...); len(items) < max(r.count, 1) {
			return
		}
		if from = nextID(items[len(items)-1][0]); from == "0-0" {
			return
		}
	}
}

// nextID returns the least ID after one, or 0-0 after the greatest. Redis 6.0 has no ranges that exclude their start.
func nextID(id string) string {
	var millis, sequence uint64
	_, _ = fmt.Sscanf(id, "%d-%d", &millis, &sequence) // a server has written it
	if sequence++; sequence == 0 {
		millis++
	}
	return fmt.Sprintf("%d-%d", millis, sequence)
}

func (r *reader) info(what string, group ...string) []any {
	return r.batch(func(string) []string { return append([]string{"xinfo", what, r.Name}, group...) })
}

// Field returns a field of a reply such as that of XINFO, or "".
func Field(reply any, name string) string {
	for pair := range slices.Chunk(list(reply), 2) {
		if text(pair[0]) == name {
			return text(pair[len(pair)-1])
		}
	}
	return ""
}

// stream reads the positions of the groups first. So an entry that is delivered meanwhile is delivered again, and not lost.
func (r *reader) stream() {
	groups, info := r.info("groups"), r.info("stream")
	last := Field(info, "last-generated-id")
	r.byID(func(from, count string) []string { return []string{"xrange", r.Name, from, last, "count", count} }, slices.Clip)
	r.emit(Member{"history", last, cmp.Or(Field(info, "entries-added"), Field(info, "length")), cmp.Or(Field(info, "max-deleted-entry-id"), "0-0")})
	for _, g := range groups {
		name := Field(g, "name")
		r.emit(Member{"group", name, Field(g, "last-delivered-id"), cmp.Or(Field(g, "entries-read"), "-1")})
		r.emit(topology.Convert(r.info("consumers", name), func(c any) Member { return Member{"consumer", name, Field(c, "name")} })...)
		r.byID(func(from, count string) []string { return []string{"xpending", r.Name, name, from, last, count} }, func(p Member) Member {
			idle, _ := strconv.ParseInt(p[2], 10, 64)
			if p[1] == "" && idle == -1 {
				return Member{"released", name, p[0], p[3]}
			}
			return Member{"pending", name, p[1], p[0], fmt.Sprint(time.Now().UnixMilli() - idle), p[3]}
		})
	}
	const usual = "100"
	if seconds, messages := cmp.Or(Field(info, "idmp-duration"), usual), cmp.Or(Field(info, "idmp-maxsize"), usual); seconds != usual || messages != usual {
		r.emit(Member{"idmp", seconds, messages})
	}
}
