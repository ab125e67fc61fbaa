package redis_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// exec sends commands as a transaction, and returns the first error, or else the reply to EXEC.
func (c *talk) exec(commands ...[]string) (reply string) {
	c.t.Helper()
	all := resp.Encode("multi")
	for _, args := range commands {
		all = append(all, resp.Encode(args...)...)
	}
	c.send(append(all, resp.Encode("exec")...))
	for range len(commands) + 2 {
		next := c.read()
		if !strings.HasPrefix(reply, "-") {
			reply = next
		}
	}
	return reply
}

func TestWatchOfManyKeys(t *testing.T) {
	slow.Long(t)
	t.Parallel()
	c := startCluster(t, 3)
	for _, rule := range []string{"none", "tag"} {
		nodes := c.partitioned(t, rule)
		for i, tc := range []struct {
			name                string
			keys, perCall       int
			keyBytes, valueSize int
		}{
			{"one more than a transaction over partitions has", 101, 101, 5, 1},
			{"thousands in one call", 2001, 2001, 5, 1},
			{"thousands in many calls", 2001, 1, 5, 1},
			{"more than a round has", 12_000, 5000, 5, 1},
			{"long keys", 50, 50, 4000, 1},
			{"large values", 6, 6, 5, 1 << 20},
		} {
			t.Run(rule+"/"+tc.name, func(t *testing.T) {
				r, other := c.dialTo(t, 0, rule), nodes[1]
				keys := numbered(fmt.Sprintf("{%d}%%0%dd", i, tc.keyBytes), tc.keys)
				absent, last := keys[0], keys[len(keys)-1]
				other.store(keys[1:], strings.Repeat("v", tc.valueSize))
				watch := func() {
					for chunk := range slices.Chunk(keys, tc.perCall) {
						if reply := r.do(command("watch", chunk)...); reply != "+OK\r\n" {
							t.Fatalf("WATCH is answered with %q", reply)
						}
					}
				}
				watch()
				if reply := r.exec([]string{"exists", last}); reply != "*1\r\n:1\r\n" {
					t.Errorf("a transaction that only reads is answered with %q", reply)
				}
				for _, changed := range []string{absent, last} {
					watch()
					other.want("+OK\r\n", "set", changed, "changed")
					r.want("+OK\r\n", "watch", changed) // the first WATCH counts
					if reply := r.exec(command("del", keys)); reply != "*-1\r\n" {
						t.Errorf("after a change of %.20s, EXEC is answered with %q", changed, reply)
					}
				}
				watch()
				if reply := r.exec(command("del", keys)); reply != fmt.Sprintf("*1\r\n:%d\r\n", tc.keys) {
					t.Errorf("without a change, EXEC is answered with %q", reply)
				}
			})
		}
	}
}

func TestWatchAcrossPartitions(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	keys, write := numbered("k%d", 101), []string{"set", "k0", "v"}
	conditional, tag := c.dialTo(t, 0, "1"), c.partitioned(t, "tag")[0]
	conditional.want("+OK\r\n", command("watch", keys[:100])...)
	conditional.says("WATCH can have at most 100 keys", "watch", keys[100])
	conditional.want("+OK\r\n", "watch", keys[99])
	tag.want("+OK\r\n", command("watch", keys[:100])...)
	for _, r := range []*talk{conditional, tag} {
		if reply := r.exec(write); reply != "*1\r\n+OK\r\n" {
			t.Errorf("with 100 watched keys, EXEC is answered with %q", reply)
		}
	}
	tag.want("+OK\r\n", command("watch", keys)...)
	if reply := tag.exec(write); !strings.Contains(reply, "at most 100 keys, unless they share a partition") {
		t.Errorf("with 101 watched keys, EXEC is answered with %q", reply)
	}
}

// Each way to end a transaction must give the memory of its watches back, or the next WATCH would be refused.
func TestMemoryOfWatches(t *testing.T) {
	slow.Test(t) // and not parallel: its allocations would stall the nodes of other tests
	c := startCluster(t, 1)
	c.set(t, map[string]string{topology.KeyMaxCommandBytes: "24MiB"})
	r := c.partitioned(t, "none")[0]
	keys := numbered("%04000d", 3600)
	watch := func() {
		for chunk := range slices.Chunk(keys[:2800], 700) { // 11 MiB, of the 12 that a transaction may have
			r.want("+OK\r\n", command("watch", chunk)...)
		}
	}
	watch()
	r.says(topology.KeyMaxCommandBytes, command("watch", keys[2800:])...)
	r.want("+OK\r\n", "unwatch")
	for _, end := range [][]string{{"multi", "discard"}, {"multi", "exec"}, {"reset"}} {
		watch()
		for _, name := range end {
			r.do(name)
		}
	}
	r = c.dialTo(t, 0, "none")
	watch()
	if held := c.metric(t, "kvasir_request_memory_bytes"); held < 11<<20 {
		t.Errorf("the budget counts %d bytes for 11 MiB of watches", held)
	}
}
