package redis_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// pages returns how many pages a namespace has.
func (c *cluster) pages(t *testing.T, namespace string) (n int) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute) // tests with large values run in the same process
	defer cancel()
	for _, err := range c.Scan(ctx, client.Range{Prefix: partition.PagePrefix(nil), KeysOnly: true}, client.Namespace(namespace), clientopt.Raw()) {
		if n++; err != nil {
			t.Fatal(err)
		}
	}
	return n
}

// fill adds members of 100 bytes, which begin with the numbers below n.
func (c *talk) fill(command, key string, n int) {
	c.t.Helper()
	args := []string{command, key}
	for i := range n {
		args = append(args, fmt.Sprintf("%-100d", i))
	}
	c.want(fmt.Sprintf(":%d\r\n", n), args...)
}

func (c *talk) says(text string, args ...string) {
	c.t.Helper()
	if got := c.do(args...); !strings.Contains(got, text) {
		c.t.Errorf("%.40q is answered with %.200q, want %q", args[:min(len(args), 5)], got, text)
	}
}

func until(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for end := time.Now().Add(time.Minute); !holds(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("waited in vain until %s", what)
		}
	}
}

func (c *talk) awaitBlocked(t *testing.T, n int) {
	t.Helper()
	until(t, fmt.Sprint(n, " clients are blocked"), func() bool { return strings.Contains(c.do("info"), fmt.Sprintf("blocked_clients:%d\r", n)) })
}

func (c *cluster) dialTo(t *testing.T, node int, namespace string) *talk {
	r := dial(t, c.gateways[node])
	r.want("+OK\r\n", "select", namespace)
	return r
}

func TestBlockingPops(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	for _, rule := range []string{"none", "tag"} {
		nodes, worker := c.partitioned(t, rule), c.dialTo(t, 1, rule)
		worker.want("+OK\r\n", "xgroup", "create", "u", "g", "0", "mkstream")
		for _, tc := range [][3]string{
			{"brpop a b 0", "lpush b job", "[b job]"}, {"blmove a c left left 0", "lpush a job", "job"}, {"blmpop 0 2 a b left", "rename c b", "[b [job]]"},
			{"bzpopmin y z 0", "zadd z 1 job", "[z job 1]"}, {"xread block 0 streams s t $ $", "xadd t 1 f v", "[[t [[1-0 [f v]]]]]"},
			{"xreadgroup group g ann block 0 streams u >", "set u v", "WRONGTYPE Operation against a key holding the wrong kind of value"},
		} {
			worker.send(resp.Encode(strings.Fields(tc[0])...))
			nodes[1].awaitBlocked(t, 1)
			worker.send(resp.Encode("ping"))
			nodes[2].do(strings.Fields(tc[1])...)
			if got := fmt.Sprint(dump.Parse([]byte(worker.read()))); got != tc[2] || worker.read() != "+PONG\r\n" {
				t.Errorf("%s: %q gets %s", rule, tc, got)
			}
		}
		worker.want("*-1\r\n", "blpop", "a", "0.01")
		worker.send(resp.Encode("blpop", "a", "0"))
		nodes[1].awaitBlocked(t, 1)
		worker.Close()
		nodes[1].awaitBlocked(t, 0)
		nodes[0].want(":1\r\n", "lpush", "a", "job")
		nodes[0].want("$3\r\njob\r\n", "lpop", "a")
	}
}

func TestEachWorkerGetsAnotherJob(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	nodes, workers, jobs := c.partitioned(t, "none"), make([]*talk, 30), map[string]bool{}
	for i := range workers {
		workers[i] = c.dialTo(t, i%3, "none")
		workers[i].send(resp.Encode("blpop", "q", "0"))
	}
	nodes[2].awaitBlocked(t, 10)
	nodes[0].fill("rpush", "q", 31)
	for _, w := range workers {
		jobs[w.read()] = true
	}
	if nodes[1].want(":1\r\n", "llen", "q"); len(jobs) != 30 {
		t.Errorf("30 workers have %d jobs", len(jobs))
	}
}

func TestTheSpaceOfCollectionsComesBack(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	r, long := c.partitioned(t, "tag")[0], strings.Repeat("k", topology.MaxKeyBytes)
	r.fill("sadd", "{a}old", 500)
	r.want("+OK\r\n", "rename", "{a}old", "{a}new")
	kept := c.pages(t, "tag")
	r.fill("rpush", "popped", 500)
	if r.do("lpop", "popped", "500"); c.pages(t, "tag") != kept || kept < 10 {
		t.Errorf("a set has %d pages, and %d with a list that was emptied", kept, c.pages(t, "tag"))
	}
	for _, end := range [][]string{{"del", "{a}"}, {"pexpire", "b", "1"}, {"set", "c", "v"}, {"ltrim", "d", "7", "7"}, {"del", long}} {
		r.fill("rpush", end[1], 12_000)
		r.do(end...)
	}
	until(t, "pages are swept", func() bool { return c.pages(t, "tag") == kept })
	r.says("*500\r\n", "smembers", "{a}new")
	r.says("\n7 ", "lpop", "d")
}

func TestScansAndSamplesOfALargeSet(t *testing.T) {
	t.Parallel()
	r, seen := startCluster(t, 1).partitioned(t, "none")[0], map[any]int{}
	list := func(args ...string) []any { return dump.Parse([]byte(r.do(args...))).([]any) }
	r.fill("sadd", "s", 1000)
	for cursor := "00"; cursor != "0"; r.do("sadd", "s", cursor) {
		page := list("sscan", "s", cursor, "count", "50", "match", "* ")
		for _, member := range page[1].([]any) {
			seen[member]++
		}
		cursor = page[0].(string)
	}
	if counts := slices.Collect(maps.Values(seen)); len(seen) != 1000 || slices.Max(counts) > 1 {
		t.Errorf("the scan has found %d members, up to %d times", len(seen), slices.Max(counts))
	}
	r.fill("sadd", "t", 1000)
	r.says("*2000\r\n", "srandmember", "t", "-2000")
	for _, member := range append(list("spop", "t", "700"), list("smembers", "t")...) {
		delete(seen, member)
	}
	if r.want(":300\r\n", "scard", "t"); len(seen) > 0 {
		t.Errorf("%d members were neither popped nor left", len(seen))
	}
}

func TestLimitsOfCollections(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := startCluster(t, 1)
	r, large := c.partitioned(t, "tag")[0], strings.Repeat("x", 1<<20)
	c.dialTo(t, 0, "1").says("--redis", "hset", "h", "f", "v")
	r.says("max_value_bytes", "rpush", "{q}", large+"x")
	for range 34 {
		r.do("rpush", "{q}", large)
	}
	r.says("*34\r\n", "lrange", "{q}", "0", "-1")
	r.says("*68\r\n", "sort", "{q}", "by", "nothing", "get", "#", "get", "#") // more than the replies of all other commands may have
	c.set(t, map[string]string{topology.KeyMaxCommandBytes: "33MiB", topology.KeyMaxCommandTime: "1s"})
	r.becomes(topology.KeyMaxCommandBytes, "lrange", "{q}", "0", "-1")
	r.says("$1048576", "lpop", "{q}")
	r.fill("sadd", "{s}", 5000)
	r.says("give the keys one {tag}", "rename", "{s}", "elsewhere")
	r.want(":5000\r\n", "sintercard", "1", "{s}")
	r.says("*5000\r\n", "sunion", "{s}", "elsewhere")
	r.send(slices.Concat(resp.Encode("rpush", "{q}", "a"), resp.Encode("lrange", "{q}", "0", "-1"), resp.Encode("rpush", "{q}", "b")))
	if got := r.read() + r.read()[:4] + r.read(); got != ":34\r\n-ERR:35\r\n" {
		t.Errorf("a pipeline of which one command is refused: %q", got)
	}
	r.fill("rpush", "list", 10_000)
	r.says(topology.KeyMaxCommandTime, "eval", "redis.call('del', '{list}') while true do redis.call('lpos', KEYS[1], 'missing') end", "1", "list")
	r.do("multi")
	for i := range 300 {
		r.do("hset", fmt.Sprint("{q}", i), "f", "v")
	}
	r.says("*300\r\n", "exec")
}

func TestOtherDoorsSeeNoPages(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c, ctx, in, key := startCluster(t, 1), t.Context(), client.Namespace("none"), []byte("q")
	r, events := c.partitioned(t, "none")[0], c.dialTo(t, 0, "none")
	if _, err := c.control.UpdateNamespace(ctx, &adminv1.UpdateNamespaceRequest{Name: "none", Settings: &adminv1.NamespaceSettings{FeedMs: new(uint64(3600_000))}}); err != nil {
		t.Fatal(err)
	}
	until(t, "there is a feed", func() bool { return events.do("psubscribe", "__keyspace@*")[0] != '-' })
	var changes []string
	pushed := false
	for change, err := range c.Watch(ctx, client.Range{}, in, client.InOrder()) {
		if !pushed {
			r.fill("rpush", "q", 500)
			r.do("lpop", "q")
		}
		if pushed = true; change.Kind == client.Stored {
			changes = append(changes, fmt.Sprintf("%s %.20s", change.Key, change.Value))
		}
		if err != nil || len(changes) == 2 {
			break
		}
	}
	if got := events.read() + events.read(); fmt.Sprint(changes) != "[q (list of 500) q (list of 499)]" || !strings.Contains(got, "rpush") || !strings.HasSuffix(got, "lpop\r\n") {
		t.Errorf("a watch gets %q, and a subscriber %q", changes, got)
	}
	if records, _, err := c.ScanPage(ctx, client.Range{}, nil, in); len(records) != 1 || string(records[0].Value) != "(list of 499)" {
		t.Errorf("a scan gets %d records, %v", len(records), err)
	}
	r.want("*2\r\n$1\r\n0\r\n*1\r\n$1\r\nq\r\n", "scan", "0", "type", "list")
	_, get := c.Get(ctx, key, in)
	_, getAll := c.GetAll(ctx, [][]byte{key}, in)
	_, appended := c.Append(ctx, key, key, in)
	if !dump.IsWrongType(get) || !dump.IsWrongType(getAll) || !dump.IsWrongType(appended) {
		t.Errorf("%v; %v; %v", get, getAll, appended)
	}
	_, err := c.Update(ctx, []byte("late"), func([]byte) ([]byte, error) { r.do("sadd", "late", "m"); return key, nil }, in)
	if r.do("del", "late"); !dump.IsWrongType(err) {
		t.Errorf("an update of a key that becomes a set meanwhile: %v", err)
	}
	stored, _, _ := c.ScanPage(ctx, client.Range{}, nil, in, clientopt.Raw())
	for text, args := range map[string][]string{"mark collections": {"set", "forged", string(stored[0].Value)}, "reserved": {"set", string(stored[2].Key), "v"}} {
		r.says(text, args...)
		r.says(text, append([]string{"eval", "return redis.call(unpack(ARGV))", "0"}, args...)...)
	}
	if _, err := c.Redis(ctx, client.RedisCall{Key: key, Commands: [][]string{{"del", "q"}}}, in); !errors.Is(err, client.ErrInvalidArgument) {
		t.Errorf("a call that may only read deletes a key: %v", err)
	}
	if _, err := c.Commit(ctx, []client.Operation{{Key: stored[2].Key, Delete: true}}, in, clientopt.Raw()); err != nil {
		t.Fatal(err)
	}
	r.says("is damaged", "lrange", "q", "0", "-1")
	r.want(":1\r\n", "del", "q")
}

func TestAFullPartitionCanBeWorkedOff(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := startCluster(t, 1)
	r := c.partitioned(t, "none")[0]
	r.fill("rpush", "q", 15_000)
	if _, err := c.control.UpdateSettings(t.Context(), &adminv1.UpdateSettingsRequest{Values: map[string]string{"max_partition_bytes": "1MiB"}}); err != nil {
		t.Fatal(err)
	}
	until(t, "pushes are refused", func() bool { return strings.HasPrefix(r.do("rpush", "q", "job"), "-OOM") })
	r.says("\n0 ", "lmove", "q", "taken", "left", "right")
	r.says("\n1 ", "lpop", "q")
}

func TestAMirrorFollowsCollectionsInAFeedWithoutValues(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := startCluster(t, 1)
	settings := &adminv1.NamespaceSettings{Conditional: new(true), Partition: new("none"), FeedMs: new(uint64(3600_000)), FeedValues: new(false)}
	if _, err := c.control.CreateNamespace(t.Context(), &adminv1.CreateNamespaceRequest{Name: "keys", Settings: settings}); err != nil {
		t.Fatal(err)
	}
	r := dial(t, c.gateways[0])
	r.becomes("+OK\r\n", "select", "keys")
	m, err := c.Mirror(t.Context(), client.Range{}, client.Namespace("keys"), client.NoSnapshot())
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	r.fill("sadd", "s", 2)
	until(t, "the mirror has the label", func() bool {
		rec, _ := m.Get([]byte("s"))
		return string(rec.Value) == "(set of 2)" && rec.Type == "set"
	})
}

func TestSizesAndEncodings(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	r := c.partitioned(t, "none")[0]
	r.fill("sadd", "large", 5000)
	r.plays("sadd small a = 1", "object encoding small = inline", "object encoding large = btree", "object encoding absent = <nil>", "memory usage absent samples 0 = <nil>")
	r.says("does not track", "object", "idletime", "small")
	if size, _ := strconv.Atoi(strings.Trim(r.do("memory", "usage", "large"), ":\r\n")); size < 500_000 || size > 600_000 {
		t.Errorf("5,000 members of 100 bytes are said to take %d", size)
	}
	dial(t, c.gateways[0]).plays("set k 12345 = OK", "memory usage k = 54", "object encoding k = raw", "object refcount k = 1")
}
