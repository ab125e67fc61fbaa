package storage

import (
	"hash/maphash"
	"slices"
	"unsafe"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// headerCache holds the versions of many more records than fit into memory. All replicas of a get but one are only asked for the header,
// and on disk that costs as much as the whole record. Each stripe has one, which takes its memory from the stripe's recordCache.
//
// It is a set-associative cache, and keeps a fingerprint in place of each key. The fingerprint has 64 bits and a random seed, so one
// lookup in 2^61 matches another key. No write relies on it for more than a count.
//
// Invariant: a header in the cache is that of the record which a read with the latch held would return.
//
// REQUIRES of all methods: the stripe's latch is held.
type headerCache struct {
	seed maphash.Seed
	sets []headerSet
	used int
	// incarnations are those of the versions. A cluster has few.
	incarnations []uint64
	// generations are added to the fingerprints, by vnode, or nil if all are 0. Entries of an earlier generation match no key, and age out.
	generations *[256]uint32
}

const (
	headerWays     = 8
	headerSetBytes = int64(unsafe.Sizeof(headerSet{}))
	// positionBits is how many bits of a key's hash choose its set. They are kept, so that the cache can grow.
	positionBits = 22
	// maxIncarnations is how many can be numbered with the other bits of a uint32.
	maxIncarnations = 1 << (32 - positionBits)
)

// headerSet has the most recently used entry first. The time of an empty one is 0.
type headerSet struct {
	fingerprints [headerWays]uint64
	times        [headerWays]hlc.Timestamp
	// packed has the position in its low bits, and the index of the incarnation above them.
	packed [headerWays]uint32
}

// putFirst removes an entry, and puts one before all others.
func (s *headerSet) putFirst(removed int, fingerprint uint64, t hlc.Timestamp, packed uint32) {
	for i := removed; i > 0; i-- {
		s.fingerprints[i], s.times[i], s.packed[i] = s.fingerprints[i-1], s.times[i-1], s.packed[i-1]
	}
	s.fingerprints[0], s.times[0], s.packed[0] = fingerprint, t, packed
}

func position(k storeKey) uint32 { return uint32(k.hash >> (64 - positionBits)) }

func (c *headerCache) setOf(packed uint32) *headerSet {
	return &c.sets[uint64(packed%(1<<positionBits))*uint64(len(c.sets))>>positionBits]
}

func (c *headerCache) bytes() int64 { return int64(len(c.sets)) * headerSetBytes }

func (c *headerCache) fingerprint(k storeKey) uint64 {
	if c.generations == nil {
		return maphash.Bytes(c.seed, k.bytes)
	}
	return maphash.Bytes(c.seed, k.bytes) + uint64(c.generations[k.bytes[placeKeyLen-1]])
}

// generationSet says which generations of a headerCache end.
type generationSet [256]bool

// generationsOf returns the generations that have the headers of some ranges, and maybe others: the cache does not know its keys.
func generationsOf(ranges []keyRange) (set generationSet, all bool) {
	for _, r := range ranges {
		if p, err := decodePlace([]byte(r.lower)); err != nil || r.lower[0] != kindRecord || r.upper > rangeOf(p).upper {
			return set, true
		}
		set[r.lower[placeKeyLen-1]] = true
	}
	return set, false
}

// forget invalidates the headers of some generations, or of all.
func (c *headerCache) forget(set *generationSet, all bool) {
	if all || c.used == 0 {
		c.resize(0)
		return
	}
	if c.generations == nil {
		c.generations = new([256]uint32)
	}
	for i, ends := range set {
		if ends {
			c.generations[i]++
		}
	}
}

// find returns where a key is, or nil.
func (c *headerCache) find(k storeKey) (*headerSet, int) {
	if c.used == 0 {
		return nil, 0
	}
	s, fingerprint := c.setOf(position(k)), c.fingerprint(k)
	for i := range headerWays {
		if s.fingerprints[i] == fingerprint && s.times[i] != 0 {
			return s, i
		}
	}
	return nil, 0
}

// get returns the encoded header of a key, or nil.
func (c *headerCache) get(k storeKey) []byte {
	s, i := c.find(k)
	if s == nil {
		return nil
	}
	s.putFirst(i, s.fingerprints[i], s.times[i], s.packed[i])
	return record.Encode(record.Record{Kind: record.Value, Version: record.Version{Time: s.times[0], Incarnation: c.incarnations[s.packed[0]>>positionBits]}})
}

func (c *headerCache) remove(k storeKey) {
	if s, i := c.find(k); s != nil {
		s.times[i] = 0
		c.used--
	}
}

// set notes the record of a key, and reports whether its header is cached: that of a value with nothing but a version. The cache may grow
// to limit bytes.
func (c *headerCache) set(k storeKey, rec record.Record, limit int64) bool {
	c.remove(k)
	most := int(min(limit/headerSetBytes, 1<<positionBits))
	if most == 0 || rec.Kind != record.Value || rec.ExpiresAt != 0 || rec.Ledger != nil || len(rec.Fields) > 0 || rec.Version.Changed != 0 || rec.Version.Time == 0 {
		return false
	}
	incarnation := slices.Index(c.incarnations, rec.Version.Incarnation)
	if incarnation < 0 {
		if incarnation = len(c.incarnations); incarnation == maxIncarnations {
			return false
		}
		c.incarnations = append(c.incarnations, rec.Version.Incarnation)
	}
	// At half of the capacity, few sets have overflowed. The limit may creep, and small steps would copy much for little.
	if n := len(c.sets); c.used >= n*headerWays/2 && most > n+n/16 {
		c.resize(min(n+n/2+1, most))
	}
	c.insert(c.fingerprint(k), rec.Version.Time, position(k)|uint32(incarnation)<<positionBits)
	return true
}

func (c *headerCache) insert(fingerprint uint64, t hlc.Timestamp, packed uint32) {
	s := c.setOf(packed)
	free := slices.Index(s.times[:], 0)
	if free < 0 {
		free = headerWays - 1
	} else {
		c.used++
	}
	s.putFirst(free, fingerprint, t, packed)
}

// resize keeps the entries that fit into a number of sets.
func (c *headerCache) resize(sets int) {
	old := c.sets
	c.sets, c.used = make([]headerSet, sets), 0
	for i := 0; i < len(old) && sets > 0; i++ {
		for way, t := range slices.Backward(old[i].times[:]) {
			if t != 0 {
				c.insert(old[i].fingerprints[way], t, old[i].packed[way])
			}
		}
	}
}
