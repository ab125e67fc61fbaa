package feed_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/node/coordinator"
)

const clearProgram = "clear"

// interpret runs clearProgram, which deletes all keys by range tombstones. Any other program is one of takeSlowly.
func interpret(ctx context.Context, namespace string, program []byte, tx *coordinator.Tx) (caspaxos.Verdict, []byte) {
	if string(program) != clearProgram {
		return takeSlowly(ctx, namespace, program, tx)
	}
	if cleared, err := tx.Clear([]partition.KeyRange{{Start: []byte("a"), End: []byte("z")}}); !cleared || err != nil {
		return caspaxos.Declined, nil
	}
	return caspaxos.Applied, []byte("ok")
}

func (c *cluster) clear() {
	c.Helper()
	reply, _, err := c.nodes[serving].coordinator.Run(c.Context(), c.state.Topology.Namespace("default"), nil, []byte(clearProgram), 1, false)
	if err != nil || string(reply) != "ok" {
		c.Fatalf("the clearing has replied %q: %v", reply, err)
	}
}

// Only one of the logs that a watch reaches has a write, and a flush has removed the record that would prove it.
func TestAFlushRefutesNoWrite(t *testing.T) {
	for name, afterwards := range map[string]func(*cluster){
		"absent":        func(*cluster) {},
		"written again": func(c *cluster) { c.put("k", "2") },
		"flushed twice": func(c *cluster) { c.put("k", "2"); time.Sleep(settle); c.clear() },
	} {
		t.Run(name, func(t *testing.T) {
			withRule(t, "none", func(c *cluster) {
				c.cut(3)
				c.put("k", "1")
				time.Sleep(settle)
				c.put("other", "1") // the head no longer has k, so the flush does not delete that by name
				c.clear()
				c.cut()
				afterwards(c)
				time.Sleep(settle)
				c.cut(1)
				request := c.all()
				request.RangeTombstones = true
				if told := c.told(request); !strings.HasPrefix(told, "k=1 other=1 ") {
					c.Errorf("told %q, which does not begin with the writes before the flush", told)
				}
			})
		})
	}
}
