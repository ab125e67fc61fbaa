package cluster

import (
	"iter"
	"math/bits"

	"github.com/kvasirdb/kvasir/internal/core/partition"
)

// Slots is a set of hash slots. The zero value is empty.
type Slots [partition.Slots / 64]uint64

// Has reports whether the set has a slot.
func (s *Slots) Has(slot int) bool { return s[slot/64]&(1<<(slot%64)) != 0 }

// HasKey reports whether the set has the slot of a stored key.
func (s *Slots) HasKey(stored []byte) bool { return s.Has(partition.SlotOf(stored)) }

// Count returns how many slots the set has.
func (s *Slots) Count() (n int) {
	for _, word := range s {
		n += bits.OnesCount64(word)
	}
	return n
}

// IsAll reports whether the set has every slot.
func (s *Slots) IsAll() bool { return s.Count() == partition.Slots }

// Shards returns the shards that begin with a slot of the set. While a conversion changes the shards, a set can have part of a shard. Each
// shard then still belongs to exactly one of the sets of a map.
// REQUIRES: rule.IsKeyspace().
func (s *Slots) Shards(rule partition.Rule) (shards []int) {
	for shard := range max(rule.Shards(), 1) {
		if first, _ := rule.SlotsOf(shard); s.Has(first) {
			shards = append(shards, shard)
		}
	}
	return shards
}

func (s *Slots) add(slot int) { s[slot/64] |= 1 << (slot % 64) }

func (s *Slots) addRange(first, last int) {
	for slot := first; slot <= last; slot++ {
		s.add(slot)
	}
}

func (s *Slots) addAll(other *Slots) {
	for i, word := range other {
		s[i] |= word
	}
}

// runs yields the first and the last slot of each run of adjacent slots.
func (s *Slots) runs() iter.Seq2[int, int] {
	return func(yield func(first, last int) bool) {
		for slot := 0; slot < partition.Slots; slot++ {
			first := slot
			for slot < partition.Slots && s.Has(slot) {
				slot++
			}
			if slot > first && !yield(first, slot-1) {
				return
			}
		}
	}
}
