package partition

import (
	"bytes"
	"fmt"
	"strconv"
)

// A shard is a partition for a range of the hash slots of Redis Cluster. A namespace has few of them, so that many requests share each round.

const (
	// Slots is how many hash slots there are.
	Slots = 16384
	// MaxShards is the most shards that a namespace can have.
	MaxShards = 256
)

// shardKeys has the partition key of each shard, which is its number. That of shard 0 is empty, like the only partition key of None. So
// HeadKey(nil) is the first head under both rules.
var shardKeys = func() (keys [MaxShards][]byte) {
	for shard := 1; shard < MaxShards; shard++ {
		number := strconv.Itoa(shard)
		keys[shard] = []byte(number)[:len(number):len(number)]
	}
	return keys
}()

// Sharded returns the rule with so many shards. That with one shard is None.
func Sharded(count int) (Rule, error) {
	switch {
	case count < 1 || count > MaxShards:
		return Rule{}, fmt.Errorf("bad number of shards %d: want 1 to %d", count, MaxShards)
	case count == 1:
		return None, nil
	}
	return Rule{kind: bySlot, count: count}, nil
}

// ParseShards is Sharded for a number in decimal digits.
func ParseShards(text string) (Rule, error) {
	count, err := strconv.Atoi(text)
	if err != nil {
		return Rule{}, fmt.Errorf("bad number of shards %q: want 1 to %d", text, MaxShards)
	}
	return Sharded(count)
}

// Shards returns how many shards the rule has, or 0 if it has none.
func (r Rule) Shards() int {
	if r.kind != bySlot {
		return 0
	}
	return r.count
}

// IsKeyspace reports whether the rule is None or has shards. Only then can one program lock all partitions, and so scan, count and clear all keys.
func (r Rule) IsKeyspace() bool { return r.kind == byNothing || r.kind == bySlot }

// Heads returns the keys of the heads of all partitions, in the order of the shards. It returns nil unless IsKeyspace.
func (r Rule) Heads() (heads [][]byte) {
	if !r.IsKeyspace() {
		return nil
	}
	for _, key := range shardKeys[:max(r.count, 1)] {
		heads = append(heads, HeadKey(key))
	}
	return heads
}

// ShardOf returns the shard of a stored key, which may be reserved. It is 0 for a rule without shards.
func (r Rule) ShardOf(key []byte) int {
	if r.kind != bySlot {
		return 0
	}
	if !IsReserved(key) {
		return r.ShardOfSlot(SlotOf(key))
	}
	shard, _ := strconv.ParseUint(string(ofReserved(key)), 10, 8) // 0 for the empty key, and for the bound of a range
	return int(shard) % r.count
}

// ShardOfSlot returns the shard of a hash slot. It is 0 for a rule without shards.
func (r Rule) ShardOfSlot(slot int) int { return slot * r.Shards() / Slots }

// SlotsOf returns the first and the last hash slot of a shard.
// REQUIRES: IsKeyspace.
func (r Rule) SlotsOf(shard int) (first, last int) {
	count := max(r.count, 1)
	firstOf := func(shard int) int { return (shard*Slots + count - 1) / count }
	return firstOf(shard), firstOf(shard+1) - 1
}

// SlotOf returns the hash slot of a stored key. The prefix of a numbered database does not count, because clients do not know of it. This
// must never change: records are stored in the vnode of their shard.
func SlotOf(stored []byte) int { return KeySlot(withoutDatabase(stored)) }

// KeySlot returns the hash slot that Redis Cluster gives to a key: the CRC16 of the key, or of its {tag}.
func KeySlot(key []byte) int {
	if tag, _, ok := splitAtTag(key); ok {
		key = tag
	}
	var crc uint16
	for _, b := range key {
		crc = crc<<8 ^ crcTable[byte(crc>>8)^b]
	}
	return int(crc % Slots)
}

// crcTable is that of CRC-16/XMODEM, which the standard library lacks.
var crcTable = func() (table [256]uint16) {
	const polynomial = 0x1021
	for i := range table {
		crc := uint16(i) << 8
		for range 8 {
			crc = crc<<1 ^ (crc>>15)*polynomial
		}
		table[i] = crc
	}
	return table
}()

// withoutDatabase removes a prefix such as "__db@3__:", which package database puts before keys.
func withoutDatabase(stored []byte) []byte {
	rest, marked := bytes.CutPrefix(stored, []byte("__db@"))
	if !marked {
		return stored
	}
	key, isPrefix := bytes.CutPrefix(bytes.TrimLeft(rest, "0123456789"), []byte("__:"))
	if !isPrefix {
		return stored
	}
	return key
}
