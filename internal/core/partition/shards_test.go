package partition_test

import (
	"fmt"
	"testing"

	"pgregory.net/rapid"

	"github.com/kvasirdb/kvasir/internal/core/partition"
)

// The numbers are from the specification of Redis Cluster, its tutorial, and the page of CLUSTER KEYSLOT.
func TestKeySlotIsThatOfRedis(t *testing.T) {
	for key, want := range map[string]int{
		"123456789": 0x31C3, "": 0, "foo": 12182, "hello": 866, "somekey": 11058, "foo{hash_tag}": 2515, "bar{hash_tag}": 2515,
	} {
		if got := partition.KeySlot([]byte(key)); got != want {
			t.Errorf("key %q has slot %d, want %d", key, got, want)
		}
	}
	for key, hashed := range map[string]string{
		"{user1000}.following": "user1000", "{user1000}.followers": "user1000", "foo{{bar}}zap": "{bar", "foo{bar}{zap}": "bar", "a}b{c}": "c",
		"foo{}{bar}": "foo{}{bar}", "{}foo": "{}foo", "foo{bar": "foo{bar",
	} {
		if got, want := partition.KeySlot([]byte(key)), bitwiseCRC(hashed)%partition.Slots; got != want {
			t.Errorf("key %q has slot %d, want %d, which is that of %q", key, got, want, hashed)
		}
	}
}

// bitwiseCRC is CRC-16/XMODEM by its definition.
func bitwiseCRC(text string) (crc int) {
	for _, b := range []byte(text) {
		crc ^= int(b) << 8
		for range 8 {
			if crc <<= 1; crc > 0xFFFF {
				crc ^= 0x11021
			}
		}
	}
	return crc
}

func TestShardsDivideTheSlotsEvenly(t *testing.T) {
	for count := 1; count <= partition.MaxShards; count++ {
		rule, err := partition.Sharded(count)
		if parsed, _ := partition.Parse(rule.String()); err != nil || parsed != rule || len(rule.Heads()) != count {
			t.Fatalf("%d shards: rule %s with %d heads, parsed as %s: %v", count, rule, len(rule.Heads()), parsed, err)
		}
		next := 0
		for shard, head := range rule.Heads() {
			first, last := rule.SlotsOf(shard)
			extra := last + 1 - first - partition.Slots/count
			if first != next || extra < 0 || extra > 1 || rule.ShardOfSlot(first) != shard || rule.ShardOfSlot(last) != shard || rule.ShardOf(head) != shard {
				t.Fatalf("shard %d of %d has the slots %d to %d, and its head is in shard %d", shard, count, first, last, rule.ShardOf(head))
			}
			next = last + 1
		}
		if next != partition.Slots {
			t.Fatalf("%d shards have %d slots", count, next)
		}
	}
	for _, text := range []string{"0", "-1", "257", "", "eight", "1.5"} {
		if rule, err := partition.ParseShards(text); err == nil {
			t.Errorf("%q is parsed as %s", text, rule)
		}
	}
}

// A key is in the shard of its slot, in every numbered database, and together with the head of its partition.
func TestShardOfAKey(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		rule, _ := partition.Sharded(rapid.IntRange(2, partition.MaxShards).Draw(t, "shards"))
		key := []byte(rapid.StringMatching(`[a-c0-9{}:]{0,8}`).Draw(t, "key"))
		shard := rule.ShardOf(key)
		if first, last := rule.SlotsOf(shard); partition.KeySlot(key) < first || partition.KeySlot(key) > last {
			t.Fatalf("slot %d is in shard %d, which has %d to %d", partition.KeySlot(key), shard, first, last)
		}
		stored := fmt.Appendf(nil, "__db@%d__:%s", rapid.IntRange(1, 15).Draw(t, "database"), key)
		p, shared := rule.Of(stored)
		if !shared || rule.ShardOf(stored) != shard || rule.ShardOf(partition.HeadKey(p)) != shard {
			t.Fatalf("%q is in shard %d with the partition key %q, want shard %d", stored, rule.ShardOf(stored), p, shard)
		}
	})
}
