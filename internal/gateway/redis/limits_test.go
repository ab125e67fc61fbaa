package redis_test

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/harness/await"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// This file tests the table of limits in docs/use/redis.md. The limits that only long runs would reach are tested in package engine, and
// that of a partition in TestAFullPartitionCanBeWorkedOff.

// refusals returns how many commands the first node has refused because of a limit.
func (c *cluster) refusals(t testing.TB, limit string) int {
	t.Helper()
	return c.metric(t, `kvasir_redis_refusals_total{limit="`+limit+`"}`)
}

// metric returns the value of a series of the first node.
func (c *cluster) metric(t testing.TB, series string) int {
	t.Helper()
	answer, err := http.Get("http://" + c.admins[0] + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer answer.Body.Close()
	page, err := io.ReadAll(answer.Body)
	found := regexp.MustCompile(`(?m)^` + regexp.QuoteMeta(series) + ` (\S+)`).FindSubmatch(page)
	if err != nil || found == nil {
		t.Fatalf("the metrics have no %s: %v", series, err)
	}
	n, _ := strconv.ParseFloat(string(found[1]), 64)
	return int(n)
}

// refuses checks that the reply to some commands names a cause, and that the node counts the refusal for a limit. Several commands are
// sent as a transaction.
func (c *cluster) refuses(r *talk, limit, cause string, commands ...[]string) {
	r.t.Helper()
	before := c.refusals(r.t, limit)
	var reply string
	if len(commands) == 1 {
		reply = r.do(commands[0]...)
	} else {
		reply = r.exec(commands...)
	}
	if reply[0] != '-' || !strings.Contains(reply, cause) {
		r.t.Errorf("%.30q is answered with %.300q, want an error with %q", commands[0][:2], reply, cause)
	} else if c.refusals(r.t, limit) != before+1 {
		r.t.Errorf("%q is not counted for the limit %s", reply, limit)
	}
}

// serves checks that a transaction is executed.
func (c *talk) serves(commands ...[]string) {
	c.t.Helper()
	if reply := c.exec(commands...); !strings.HasPrefix(reply, fmt.Sprintf("*%d\r\n", len(commands))) || strings.Contains(reply, "\n-") {
		c.t.Errorf("a transaction that begins with %.30q is answered with %.300q", commands[0][:2], reply)
	}
}

// forKeys returns a command for each key.
func forKeys(name string, keys []string, rest ...string) [][]string {
	return topology.Convert(keys, func(key string) []string { return append([]string{name, key}, rest...) })
}

func TestLimitsOfKeysAndValues(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := startCluster(t, 1)
	key, value := strings.Repeat("k", 4<<10), strings.Repeat("v", 1<<20)
	kinds := c.everyKind(t)
	for _, r := range kinds {
		r.want("+OK\r\n", "set", key, value)
		r.want(":1048576\r\n", "strlen", key)
		c.refuses(r, "other", "key has 4097 bytes: want 1 to 4096", []string{"set", key + "k", "v"})
		c.refuses(r, "max_value_bytes", "max_value_bytes", []string{"set", "k", value + "v"})
	}
	for _, r := range []*talk{kinds["conditional"], kinds["none"]} {
		c.refuses(r, "max_value_bytes", "max_value_bytes", []string{"append", key, "v"})
		c.refuses(r, "max_value_bytes", "max_value_bytes", []string{"setrange", key, "1048576", "v"})
		c.refuses(r, "max_value_bytes", "max_value_bytes", []string{"set", "a", "v"}, []string{"set", "b", value + "v"})
		r.want(":0\r\n", "exists", "a")
	}
	r := kinds["none"]
	r.want(":1\r\n", "del", key)
	r.want(":1\r\n", "hset", key, value, value)
	r.want(":1\r\n", "sadd", "s", value)
	c.refuses(r, "other", "key has 4097 bytes: want 1 to 4096", []string{"sadd", key + "k", "m"})
	for _, args := range [][]string{{"hset", "h", value + "v", "v"}, {"hset", "h", "f", value + "v"}, {"sadd", "s", value + "v"}} {
		c.refuses(r, "max_value_bytes", "max_value_bytes", args)
	}
}

func TestLimitOfKeysInANumberedDatabase(t *testing.T) {
	t.Parallel()
	c := redisServer(t, 1)
	r, key := dial(t, c.gateways[0]), strings.Repeat("k", 4<<10-10)
	r.want("+OK\r\n", "select", "10")
	r.want("+OK\r\n", "set", key, "v")
	c.refuses(r, "other", "want 1 to 4096", []string{"set", key + "k", "v"})
}

func TestLimitsOfTimeWithinAPartition(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := startCluster(t, 1)
	r := c.partitioned(t, "none")[0]
	// The script runs for longer than a round, and longer than it may compute without calling a command.
	r.want(":1\r\n", "eval", "local ends = redis.call('time')[1] + 4 while redis.call('time')[1] + 0 < ends do end return 1", "0")
	c.refuses(r, topology.KeyMaxScriptTime, topology.KeyMaxScriptTime, []string{"eval", "redis.call('set', 'k', 1) while true do end", "0"})
	c.set(t, map[string]string{topology.KeyMaxCommandTime: "1s", "slow_request": "1h"})
	r.becomes("3600000000", "config", "get", "slowlog-log-slower-than")
	c.refuses(r, topology.KeyMaxCommandTime, topology.KeyMaxCommandTime, []string{"eval", "while true do redis.call('incr', 'k') end", "0"})
	r.want(":0\r\n", "exists", "k")
}

// Reads of strings first try a transaction, which is cheaper than a round. Its limits must not apply to them.
func TestLimitsOfReadsWithinAPartition(t *testing.T) {
	slow.Test(t) // and not parallel: its allocations would stall the nodes of other tests
	c := startCluster(t, 1)
	r, keys, value := c.partitioned(t, "tag")[0], numbered("{p}%d", 101), strings.Repeat("v", 1<<20)
	r.store(keys[:34], value)
	r.serves(forKeys("strlen", keys[:5])...)
	r.serves(forKeys("exists", numbered("{p}%04000d", 5))...)
	for _, read := range [][]string{keys[:34], slices.Repeat(keys[:1], 34)} {
		r.send(resp.Encode(command("mget", read)...))
		r.wantLong(string(resp.Encode(slices.Repeat([]string{value}, 34)...)))
	}
	c.set(t, map[string]string{topology.KeyMaxCommandBytes: "33MiB", "slow_request": "1h"})
	r.becomes("3600000000", "config", "get", "slowlog-log-slower-than")
	c.refuses(r, topology.KeyMaxCommandBytes, topology.KeyMaxCommandBytes, command("mget", keys[:34]))
	c.refuses(r, "other", "key has 4097 bytes", []string{"get", "{p}" + strings.Repeat("k", 4094)}, []string{"get", "{p}"})

	// Only the node of the client can serve CLIENT, and a round does not check the right to publish.
	small := numbered("{q}%d", 101)
	r.serves(append(forKeys("set", small[:100], "v"), []string{"client", "id"})...)
	c.refuses(r, "other", "send such commands separately", append(forKeys("set", small, "v"), []string{"client", "id"})...)
	c.refuses(r, "other", "send such commands separately", append(forKeys("strlen", keys[:5]), []string{"publish", "c", "m"})...)
}

func TestLimitsOfMemoryWithinAPartition(t *testing.T) {
	slow.Test(t) // and not parallel: its allocations would stall the nodes of other tests
	const limit = topology.KeyMaxCommandBytes
	c := startCluster(t, 1)
	c.set(t, map[string]string{limit: "48MiB", "max_batch_bytes": "1MiB"})
	r, value := c.partitioned(t, "none")[0], strings.Repeat("v", 1<<20)
	push := func(mebibytes int) []string {
		return append([]string{"rpush", "q"}, slices.Repeat([]string{value}, mebibytes)...)
	}
	r.want(":11\r\n", push(11)...)
	c.refuses(r, limit, limit, push(12)) // with its name and key, that is just more than a quarter
	c.refuses(r, limit, limit, append(push(11), slices.Repeat([]string{value[:1000]}, 1050)...))
	r.serves(push(11), push(11), push(1))
	c.refuses(r, limit, limit, push(11), push(11), push(3))
	r.want(":45\r\n", push(11)...)
	r.send(resp.Encode("lrange", "q", "0", "-1"))
	r.wantLong(string(resp.Encode(push(45)[2:]...)))
	r.want(":49\r\n", push(4)...)
	c.refuses(r, limit, limit, []string{"lrange", "q", "0", "-1"})
	r.want(fmt.Sprintf(":%d\r\n", 47<<20), "eval", "return #string.rep('x', 47 * 2^20)", "0")
	c.refuses(r, limit, limit, []string{"eval", "return #string.rep('x', 49 * 2^20)", "0"})
	c.refuses(r, limit, limit, []string{"eval", "for i = 1, 49 do redis.call('set', 'k'..i, ARGV[1]) end", "0", value})
	r.want(":0\r\n", "exists", "k1")
}

// A client that sends far more than the node keeps for it, and reads nothing, is disconnected. The limit is the same for all namespaces.
func TestLimitOfUnreadPipelines(t *testing.T) {
	slow.Test(t) // and not parallel: its allocations would stall the nodes of other tests
	const limit = topology.KeyMaxCommandBytes
	c := startCluster(t, 1)
	c.set(t, map[string]string{limit: "16MiB"})
	r, text := c.partitioned(t, "none")[0], strings.Repeat("x", 1000)
	pipeline := bytes.Repeat(resp.Encode("echo", text), 15_000)
	r.send(pipeline)
	r.wantLong(strings.Repeat("$1000\r\n"+text+"\r\n", 15_000))
	if err := r.Send(bytes.Repeat(pipeline, 8)); err == nil {
		t.Error("the node keeps a pipeline of 120 MB")
	}
	await.Until(t, "the refusal is counted", func() bool { return c.refusals(t, limit) == 1 })
}

func TestLimitsAcrossPartitions(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := startCluster(t, 1)
	keys, longKeys, value := numbered("k%d", 101), numbered("%04096d", 5), strings.Repeat("v", 1<<20-10)
	tag := c.partitioned(t, "tag")[0]
	kinds := []*talk{c.dialTo(t, 0, "1"), tag}
	for _, r := range kinds {
		r.serves(forKeys("set", keys[:100], "v")...)
		c.refuses(r, "other", "at most 100 keys", forKeys("set", keys, "v")...)
		r.want(":100\r\n", append([]string{"eval", "return #KEYS", "100"}, keys[:100]...)...)
		c.refuses(r, "other", "at most 100 keys", append([]string{"eval", "return #KEYS", "101"}, keys...))
		r.serves(forKeys("set", longKeys[:4], "v")...)
		c.refuses(r, "other", "16 KiB", forKeys("set", longKeys, "v")...)
		r.serves(forKeys("set", keys[:4], value)...)
		c.refuses(r, "other", "4 MiB", forKeys("set", keys[:5], value)...)
		allocate := func(mebibytes int) []string {
			return []string{"eval", "return #string.rep('x', ARGV[1] * 2^20)", "2", "a", "b", fmt.Sprint(mebibytes)}
		}
		r.want(fmt.Sprintf(":%d\r\n", 31<<20), allocate(31)...)
		c.refuses(r, "other", "more than 32 MiB of memory", allocate(33))
	}
	c.refuses(kinds[0], "other", "WATCH can have at most 100 keys", command("watch", keys))
	c.refuses(kinds[0], "max_value_bytes", "max_batch_bytes", []string{"echo", strings.Repeat("v", 40<<20)})
	tag.fill("sadd", "small", 500)
	tag.want("+OK\r\n", "rename", "small", "elsewhere")
	tag.fill("sadd", "large", 5000)
	c.refuses(tag, "other", "write 90 pages", []string{"rename", "large", "elsewhere"})

	c.set(t, map[string]string{topology.KeyMaxScriptTime: "10ms"})
	for _, r := range kinds {
		r.becomes("10ms", "eval", "while true do end", "2", "a", "b")
		c.refuses(r, topology.KeyMaxScriptTime, topology.KeyMaxScriptTime, []string{"eval", "while true do end", "2", "a", "b"})
		c.refuses(r, topology.KeyMaxScriptTime, topology.KeyMaxScriptTime, []string{"eval", "while true do redis.call('get', KEYS[1]) end", "2", "a", "b"})
	}
}

func TestLimitOfSamples(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := startCluster(t, 1)
	r := c.partitioned(t, "none")[0]
	r.plays("sadd s m = 1", "hset h f v = 1", "zadd z 1 m = 1")
	r.send(resp.Encode("srandmember", "s", "-1000000"))
	r.wantLong("*1000000\r\n" + strings.Repeat("$1\r\nm\r\n", 1_000_000))
	for name, key := range map[string]string{"srandmember": "s", "hrandfield": "h", "zrandmember": "z"} {
		c.refuses(r, "other", "at most 1,000,000 members", []string{name, key, "-1000001"})
	}
}

func TestLimitOfArguments(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	for words, want := range map[int]string{1 << 22: "expected '$'", 1<<22 + 1: "at most 4194304 arguments"} {
		r := dial(t, c.gateways[0])
		r.send(fmt.Appendf(nil, "*%d\r\nx", words))
		if reply := r.read(); !strings.Contains(reply, want) {
			t.Errorf("a command of %d words is answered with %q, want %q", words, reply, want)
		}
	}
}

func TestLimitsWithTheLargestValues(t *testing.T) {
	slow.Test(t) // and not parallel: its allocations would stall the nodes of other tests
	c := startCluster(t, 1)
	c.set(t, map[string]string{"max_value_bytes": "16MiB"})
	kinds, value := c.everyKind(t), strings.Repeat("v", 16<<20)
	for _, r := range kinds {
		r.want("+OK\r\n", "set", "k", value)
		c.refuses(r, "other", "no cluster stores values above 16MiB", []string{"set", "k", value + "v"})
	}
	r := kinds["tag"]
	r.want(fmt.Sprintf(":%d\r\n", 47<<20), "eval", "return #string.rep('x', 47 * 2^20)", "2", "a", "b")
	c.refuses(r, "other", "more than 48 MiB of memory", []string{"eval", "return #string.rep('x', 49 * 2^20)", "2", "a", "b"})
}
