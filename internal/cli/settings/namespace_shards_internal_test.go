package settings

import (
	"strings"
	"testing"
)

func TestNumberOfShards(t *testing.T) {
	const gib = 1 << 30
	for _, test := range []struct {
		need shardNeed
		want int
		why  string
	}{
		{shardNeed{nodes: 1}, 6, "has 1 node, and each node still gets a shard when it has grown to 6"},
		{shardNeed{nodes: 3, sizeBytes: 48 * gib}, 6, "grown to 6"},
		{shardNeed{nodes: 12}, 24, "grown to 24"},
		{shardNeed{nodes: 3, maxNodes: 10}, 12, "scales up to 10"},
		{shardNeed{nodes: 3, maxNodes: 100}, 12, "when it has 12"},
		{shardNeed{nodes: 6, maxNodes: 6}, 6, "scales up to 6"},
		{shardNeed{nodes: 3, sizeBytes: 100 * gib}, 15, "at most 8.0 GiB"},
		{shardNeed{nodes: 200}, 256, "the most"},
		{shardNeed{nodes: 3, present: 4}, 6, "grown to 6"},
		{shardNeed{nodes: 3, present: 8}, 8, "has these already"},
	} {
		test.need.vnodes, test.need.limitBytes = 1024, 32*gib
		if got, why := test.need.choose(); got != test.want || !strings.Contains(why, test.why) {
			t.Errorf("%+v: %d shards, because %s; want %d, and %q", test.need, got, why, test.want, test.why)
		}
	}
}
