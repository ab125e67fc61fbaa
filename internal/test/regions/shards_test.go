package regions

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

// shardedRing has more vnodes than a test has shards, so that theirs are not evenly spaced.
const shardedRing = 8

// scanned returns the keys of a scan in its order.
func (c *cluster) scanned(r client.Range, options ...client.CallOption) (keys []string) {
	c.t.Helper()
	for rec, err := range c.client.Scan(c.t.Context(), r, options...) {
		if err != nil {
			c.t.Fatal(err)
		}
		keys = append(keys, string(rec.Key))
	}
	return keys
}

func TestScansOfShards(t *testing.T) {
	single(t, sim.Config{Nodes: 5, Vnodes: shardedRing}, func(t *testing.T, c *cluster) {
		c.openBank("--redis --partition shards:5")
		all := slices.Sorted(maps.Keys(c.records(inBank)))
		if len(all) != wideAccounts {
			t.Fatalf("a scan has %d keys", len(all))
		}
		for _, options := range [][]client.CallOption{{inBank}, {inBank, client.NoSnapshot()}} {
			for _, s := range []struct {
				keys client.Range
				want []string
			}{
				{client.Range{}, all},
				{client.Range{Prefix: []byte("account01"), KeysOnly: true}, all[100:200]},
				{client.Range{Start: wideAccount(7), End: wideAccount(1100)}, all[7:1100]},
				{client.Range{Prefix: wideAccount(8)}, all[8:9]},
			} {
				forwards, backwards := c.scanned(s.keys, options...), c.scanned(s.keys, append(options, client.Reverse())...)
				slices.Reverse(backwards)
				if !slices.Equal(forwards, s.want) || !slices.Equal(backwards, s.want) {
					t.Errorf("%+v has %d keys, and %d in reverse, want %d in order", s.keys, len(forwards), len(backwards), len(s.want))
				}
			}
			if last := c.scanned(client.Range{Limit: 2}, append(options, client.Reverse())...); !slices.Equal(last, []string{all[wideAccounts-1], all[wideAccounts-2]}) {
				t.Errorf("the last keys are %q", last)
			}
		}
	})
}

func TestShardsAreEvicted(t *testing.T) {
	slow.Long(t)
	single(t, sim.Config{Nodes: 5, Vnodes: shardedRing}, func(t *testing.T, c *cluster) {
		const oldBytes, newBytes, limit = 1000, 200, manyKeys * 1100
		c.do(fmt.Sprint("namespace set default --redis --partition shards:4 --when-full evict --max-bytes ", limit))
		c.fillKeys("old", oldBytes)
		time.Sleep(3 * time.Second)
		c.fillKeys("new", newBytes)
		time.Sleep(3 * time.Second)
		older, newer := c.scanned(client.Range{Prefix: []byte("old")}), c.scanned(client.Range{Prefix: []byte("new")})
		if len(newer) != manyKeys || len(older)*oldBytes+len(newer)*newBytes > limit {
			t.Errorf("%d old keys and %d new ones are left", len(older), len(newer))
		}
	})
}

// Clients of all protocols write during the conversion. The hash with an expiring field has a timer, which has to follow it.
func TestConversionsOfShards(t *testing.T) {
	slow.Long(t)
	slowScan := func(cfg *node.Config) { cfg.MoveBytesPerSecond = 64 << 10 }
	for _, kinds := range [][2]kind{
		{{true, "shards:4"}, {true, "shards:3"}},
		{{true, "none"}, {true, "shards:4"}},
		{{true, "shards:4"}, {true, "none"}},
		{{true, "tag"}, {true, "shards:4"}},
		{{true, "shards:4"}, {true, "tag"}},
		{{false, "key"}, {true, "shards:4"}},
	} {
		from, to := kinds[0], kinds[1]
		t.Run(fmt.Sprintf("%s to %s", from, to), func(t *testing.T) {
			single(t, sim.Config{Vnodes: shardedRing, Node: slowScan}, func(t *testing.T, c *cluster) {
				c.do("namespace create n " + from.flags())
				w := startWriters(c, "n", from.conditional, from.hasCollections())
				defer w.stop()
				if from.hasCollections() {
					w.expireFields()
				}
				c.Net.SetLatency(func(string, string) (base, jitter time.Duration) { return 5 * time.Millisecond, 10 * time.Millisecond })
				c.do("namespace set n --observe 1s "+to.flags(), "n-before")
				time.Sleep(time.Second)
				w.stop()
				w.check()
			})
		})
	}
}

// expireFields writes hashes whose only fields expire in a minute. Only their timers make the sweeper delete the keys.
func (w *writers) expireFields() {
	do, hashes := w.redis("node1"), client.Range{Prefix: []byte("expiring")}
	const count = 8
	for i := range count {
		w.must(do("HSET", fmt.Sprint("expiring", i), "field", "1"))
		w.must(do("HEXPIRE", fmt.Sprint("expiring", i), "60", "FIELDS", "1", "field"))
	}
	due := time.Now().Add(time.Minute)
	w.checks = append(w.checks, func() {
		before := w.c.scanned(hashes, w.in)
		time.Sleep(time.Until(due) + 2*time.Second)
		if after := w.c.scanned(hashes, w.in); len(before) != count || len(after) > 0 {
			w.c.t.Errorf("the hashes are %q before their fields expire, and %q afterwards", before, after)
		}
	})
}
