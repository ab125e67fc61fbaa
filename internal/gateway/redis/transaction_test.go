package redis_test

import (
	"fmt"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// Client libraries send a whole transaction at once. If it is refused, no command of it is executed, and the connection works
// afterwards. What Redis has, too, is compared with it in like_redis_test.go.
func TestRefusedTransactionsChangeNothing(t *testing.T) {
	t.Parallel()
	r := dial(t, startCluster(t, 1).gateways[0])
	r.want("+OK\r\n", "select", "1")
	r.want("+OK\r\n", "mset", "ann", "100", "bob", "0")
	const queued, aborted, outside = "+QUEUED", "-EXECABORT ", "cannot be part of a transaction"
	many := "mset"
	for i := range 100 {
		many += fmt.Sprintf("|k%d|1", i)
	}
	for _, c := range []struct {
		name, commands string
		replies        []string // what each contains
	}{
		{"discarded", "MULTI;set|ann|0;DISCARD", []string{"+OK", queued, "+OK"}},
		{"commands without keys", "multi;set|ann|0;select|0;flushdb;wait|1|0;exec", []string{"+OK", queued, "one namespace", outside, outside, aborted}},
		{"an ordinary namespace", "select|0;multi;set|ann|0;exec;eval|return 1|1|ann;watch|ann;select|1", []string{"+OK", "+OK", "kvctl namespace set", aborted, "kvctl namespace set", "kvctl namespace set", "+OK"}},
		{"two namespaces", "watch|ann;select|0;multi;exec;select|1", []string{"+OK", "+OK", "+OK", "one namespace", "+OK"}},
		{"too many keys", "multi;set|ann|0;" + many + ";exec", []string{"+OK", queued, "at most 100 keys", aborted}},
		{"too long a value", "multi;set|ann|0;set|bob|" + strings.Repeat("x", 1<<20+1) + ";exec", []string{"+OK", queued, queued, `because of: key "bob": value has`}},
		{"reset", "multi;set|ann|0;reset;select|1", []string{"+OK", queued, "+RESET", "+OK"}},
		{"a key that a script does not name", "eval|redis.call('set', 'ann', 0) redis.pcall('set', 'bob', 100)|1|ann", []string{`key "bob", which is not among its KEYS`}},
		{"a script that takes all memory", "multi;set|bob|1;eval|redis.call('set', 'ann', 0) return string.rep('x', 1e10)|1|ann;exec", []string{"+OK", queued, queued, "more than 32 MiB"}},
		{"a script that needs lists", "eval|redis.call('set', 'ann', 0) redis.call('lpush', 'ann', 1)|1|ann", []string{"no lists"}},
	} {
		var all []byte
		for command := range strings.SplitSeq(c.commands, ";") {
			all = append(all, resp.Encode(strings.Split(command, "|")...)...)
		}
		r.send(all)
		for i, want := range c.replies {
			if reply := r.read(); !strings.Contains(reply, want) {
				t.Errorf("%s: command %d is answered with %q, want %s", c.name, i+1, reply, want)
			}
		}
		r.want("*2\r\n$3\r\n100\r\n$1\r\n0\r\n", "mget", "ann", "bob")
	}
}

// Clients of all nodes change two keys in every way that is one step. No MGET sees them differ, and no change is lost.
func TestStepsAreAtomic(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := startCluster(t, 3)
	const each = 15
	ways := []func(r *talk){
		func(r *talk) {
			r.send(append(append(append(resp.Encode("multi"), resp.Encode("incr", "a")...), resp.Encode("incr", "b")...), resp.Encode("exec")...))
			if reply := r.read() + r.read() + r.read() + r.read(); !strings.Contains(reply, "*2\r\n:") {
				t.Errorf("MULTI: %q", reply)
			}
		},
		func(r *talk) {
			r.want(":0\r\n", "eval", "return redis.call('incr', KEYS[1]) - redis.call('incr', KEYS[2])", "2", "b", "a")
		},
		func(r *talk) {
			for reply := "*-1\r\n"; reply == "*-1\r\n"; reply = r.do("exec") {
				r.want("+OK\r\n", "watch", "a")
				n, _ := strconv.Atoi(strings.Split(r.do("get", "a"), "\r\n")[1])
				r.want("+OK\r\n", "multi")
				r.want("+QUEUED\r\n", "mset", "a", fmt.Sprint(n+1), "b", fmt.Sprint(n+1))
			}
		},
		func(r *talk) { r.want("+OK\r\n", "mset", "x", "all", "y", "all") },
		func(r *talk) {
			if reply := r.do("del", "y", "x"); reply != ":0\r\n" && reply != ":2\r\n" {
				t.Errorf("DEL: %q", reply)
			}
		},
		func(r *talk) { r.do("msetnx", "x", "nx", "y", "nx") },
	}
	var clients sync.WaitGroup
	for i, way := range ways {
		r := dial(t, c.gateways[i%3])
		r.want("+OK\r\n", "select", "1")
		clients.Go(func() {
			for range each {
				way(r)
				for _, keys := range [][]string{{"mget", "a", "b"}, {"mget", "x", "y"}} {
					if values := strings.TrimPrefix(r.do(keys...), "*2\r\n"); values[:len(values)/2] != values[len(values)/2:] {
						t.Errorf("%v: %q", keys, values)
					}
				}
			}
		})
	}
	clients.Wait()
	if v, err := c.Get(t.Context(), []byte("b"), client.Namespace("1")); string(v.Value) != fmt.Sprint(3*each) {
		t.Errorf("b is %q, %v", v.Value, err)
	}
}
