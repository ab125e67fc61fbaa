package redis_test

import (
	"fmt"
	"strings"
	"testing"

	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// partitioned creates a conditional namespace that is named after its rule, and returns a connection to it at each node.
func (c *cluster) partitioned(t *testing.T, rule string) (all []*talk) {
	t.Helper()
	return c.partitionedAs(t, strings.ReplaceAll(rule, ":", ""), rule)
}

// partitionedAs is partitioned with a name.
func (c *cluster) partitionedAs(t *testing.T, name, rule string) (all []*talk) {
	t.Helper()
	settings := &adminv1.NamespaceSettings{Conditional: new(true), Partition: &rule}
	if _, err := c.control.CreateNamespace(t.Context(), &adminv1.CreateNamespaceRequest{Name: name, Settings: settings}); err != nil {
		t.Fatal(err)
	}
	for i, gateway := range c.gateways {
		all = append(all, dial(t, gateway))
		all[i].becomes("+OK\r\n", "select", name)
		all[i].becomes("$-1\r\n", "get", "k")
	}
	return all
}

func TestProgramsOfAPartition(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	nodes, listener := c.partitioned(t, "tag"), dial(t, c.gateways[0])
	listener.want("+OK\r\n", "select", "tag")
	listener.do("subscribe", "c")
	for _, r := range nodes {
		r.becomes("*2\r\n$1\r\nc\r\n:1\r\n", "pubsub", "numsub", "c")
	}
	for i, r := range nodes {
		n := fmt.Sprint(i + 1)
		r.want(":1\r\n", "eval", "local n = redis.call('incr', KEYS[1]) redis.call('set', '{p}'..n, n) return redis.call('publish', 'c', n)", "1", "{p}")
		if got := listener.read(); !strings.HasSuffix(got, "\r\n"+n+"\r\n") {
			t.Errorf("message %s is %q", n, got)
		}
		r.want(":2\r\n", "wait", "2", "0")
		r.want("$1\r\n"+n+"\r\n", "eval_ro", "return redis.call('get', '{p}'..redis.call('get', KEYS[1]))", "1", "{p}")
		for text, want := range map[string]string{
			"redis.pcall('get', '{q}')": "not among its KEYS",
			"for i = 1, 9 do redis.call('set', '{p}'..i, string.rep('x', 1000000)) end redis.call('get', '{q}')": "not among its KEYS",
			"redis.pcall('set', '{p}1', string.rep('x', 2000000))":                                               "the limit is 1048576",
			"redis.pcall('del', string.rep('\\255', 8)..'hp')":                                                   "reserved",
		} {
			if got := r.do("eval", "redis.call('del', KEYS[1]) "+text, "1", "{p}"); !strings.Contains(got, want) {
				t.Errorf("%s: %q, want %q", text, got, want)
			}
		}
	}
	nodes[0].want("*3\r\n$1\r\n3\r\n$1\r\n1\r\n$-1\r\n", "mget", "{p}", "{p}1", "{p}4")
	nodes[1].want(":4\r\n", "dbsize")
	c.partitioned(t, "none")[2].want(":2\r\n", "eval", "return redis.call('incr', 'a') + redis.call('incr', 'b')", "0")
}

// A reply that no record should keep makes a script run again as a transaction.
func TestALargeReplyWritesOnce(t *testing.T) {
	t.Parallel()
	r := startCluster(t, 1).partitioned(t, "tag")[0]
	for _, key := range []string{"alone", "{p}"} {
		if got := r.do("eval", "redis.call('incr', KEYS[1]) return string.rep('x', 2000000)", "1", key); !strings.HasPrefix(got, "$2000000\r\n") {
			t.Errorf("%s: %.80q", key, got)
		}
		r.want("$1\r\n1\r\n", "get", key)
	}
}
