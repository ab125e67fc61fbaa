package released

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
)

// This file has the sources of TestCopies, and reads them without the code that copies them.

// A source is a kind of namespace. Its keys are VALUE/lasting and VALUE/expiring, for each kind of value that it holds.
type source struct {
	name, flags string
	// A lookalike is a text that looks like the label of a collection. Few sources have one, or its refusal would hide a missing one.
	collections, lookalike bool
}

var sources = []source{
	{name: "ordinary"},
	{name: "ordinary-ttl", flags: "--ttl 7d"},
	{name: "ordinary-prefix", flags: "--partition prefix:/:1", lookalike: true},
	{name: "conditional", flags: "--conditional"},
	{name: "redis-strings", flags: "--redis", lookalike: true},
	{name: "redis", flags: "--redis", collections: true},
	{name: "redis-tag", flags: "--redis --partition tag", collections: true},
	{name: "redis-prefix-ttl", flags: "--redis --partition prefix:/:1 --ttl 7d", collections: true},
}

var plainValues = map[string]string{
	"text":      "Grüße, and 007",
	"lines":     " a\t\"b\"\nc ",
	"binary":    "\x00\xff\xfe\r\n",
	"empty":     "",
	"large":     strings.Repeat("0123456789", 30_000),
	"counter":   "41",
	"lookalike": "(hash of 2)",
}

// collections has the commands that add a member and that read all. K is the key, I the number of the member and M its text.
var collections = map[string]struct{ add, read string }{
	"hash":   {"hset K M I", "hgetall K"},
	"set":    {"sadd K M", "smembers K"},
	"list":   {"rpush K M", "lrange K 0 -1"},
	"zset":   {"zadd K I.5 M", "zrange K 0 -1 withscores"},
	"stream": {"xadd K I-1 field M", "xrange K - +; xinfo groups K; xpending K workers"},
}

func redisCommands(lines, key string, i int) (all [][]string) {
	words := strings.NewReplacer("K", key, "I", strconv.Itoa(i), "M", fmt.Sprintf("%040d\xff", i))
	for line := range strings.SplitSeq(words.Replace(lines), "; ") {
		all = append(all, strings.Fields(line))
	}
	return all
}

// farExpiry is the same in every run, so that the files in testdata/copies.tar.xz have the values of today's sources.
var farExpiry = time.Date(2100, time.January, 1, 0, 0, 0, 0, time.UTC)

func (s source) fill(t *testing.T, c *client.Client) {
	ctx, in := t.Context(), client.Namespace(s.name)
	must := func(reply any, err error) {
		t.Helper()
		if b, _ := reply.([]byte); err != nil || strings.Contains(string(b), "\n-") {
			t.Fatalf("%s: %v %.200q", s.name, err, b)
		}
	}
	for suffix, expiry := range map[string]client.CallOption{"/lasting": client.TTL(client.Never), "/expiring": client.ExpiresAt(farExpiry)} {
		for name, value := range plainValues {
			if name == "lookalike" && !s.lookalike {
				continue
			}
			must(c.Put(ctx, []byte(name+suffix), []byte(value), in, expiry))
		}
		if !strings.HasPrefix(s.name, "ordinary") {
			must(c.Increment(ctx, []byte("counter"+suffix), 1, in))
		}
		must(c.Put(ctx, []byte("deleted"+suffix), nil, in))
		must(c.Delete(ctx, []byte("deleted"+suffix), in))
		if !s.collections {
			continue
		}
		for kind, of := range collections {
			for size, members := range map[string]int{"small": 2, "paged": 600} {
				key := "collection-" + kind + "-" + size + suffix
				call := client.RedisCall{Key: []byte(key), Writes: true}
				for i := range members {
					call.Commands = append(call.Commands, redisCommands(of.add, key, i)...)
				}
				if kind == "stream" {
					call.Commands = append(call.Commands, redisCommands("xgroup create K workers 0; xreadgroup group workers ann count 1 streams K >", key, 0)...)
				}
				must(c.Redis(ctx, call, in))
				must(c.SetTTL(ctx, call.Key, client.Never, in, expiry))
			}
		}
	}
}

// content is what a key holds.
type content struct {
	value     string
	expiresAt time.Time
}

// contents reads a namespace. One that does not exist has no keys.
func contents(t *testing.T, c *client.Client, namespace string) map[string]content {
	t.Helper()
	all, in := map[string]content{}, client.Namespace(namespace)
	for rec, err := range c.Scan(t.Context(), client.Range{}, in) {
		if errors.Is(err, client.ErrNamespaceNotFound) {
			break
		} else if err != nil {
			t.Fatal(err)
		}
		key, value := string(rec.Key), string(rec.Value)
		if name := strings.Split(key, "-"); name[0] == "collection" {
			reply, err := c.Redis(t.Context(), client.RedisCall{Key: rec.Key, Commands: redisCommands(collections[name[1]].read, key, 0)}, in)
			if value = string(reply); err != nil {
				t.Errorf("%s has %.40q, and no members: %v", key, rec.Value, err)
			} else if name[1] == "hash" || name[1] == "set" { // they have no order
				value = strings.Join(slices.Sorted(strings.SplitSeq(value, "$41\r\n")), "")
			}
		}
		all[key] = content{fmt.Sprintf("%.40q (%.6x)", value, sha256.Sum256([]byte(value))), rec.ExpiresAt}
	}
	return all
}
