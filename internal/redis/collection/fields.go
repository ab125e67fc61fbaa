package collection

import (
	"bytes"
	"encoding/binary"
	"iter"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
)

// The fields of a hash that expire are in two trees of their own, so a hash without such fields pays nothing for them.
//
//	volatile  hash(4) name → expiry(8), sequence number, value
//	byExpiry  expiry(8) hash(4) sequence number
//
// An expired field stays in both until the sweeper removes it, and commands pass over it. The expired fields are the first ones of
// byExpiry, which counts its entries. So the length of a hash, and a random field, take O(log n) however many have expired.
const (
	volatile, byExpiry = 1, 2

	expiryBytes = 8
	// firstExpiry and lastExpiry are indexes of Collection.numbers. Both numbers are 0 if no field has an expiry.
	firstExpiry, lastExpiry = 1, 2
)

// Clock is what a Store also has to be for a hash whose fields expire.
type Clock interface {
	// NowMillis returns the time of the cluster. It must not change during a command.
	NowMillis() int64
}

// MaxExpiry is the latest time at which a field can expire, in milliseconds since 1970. It is that of Redis, in the year 4199.
const MaxExpiry = 1<<46 - 1

// HasExpiries reports whether the collection is a hash with fields that expire or have expired.
func (c *Collection) HasExpiries() bool { return c.Type == TypeHash && c.trees[byExpiry].Len > 0 }

func (c *Collection) hasExpired(at int64) bool { return at <= c.now() }

// now returns the time by which fields have expired. If the hash has ended by the clock, but its record was still found, the record
// decides. Otherwise a key would exist without a field.
func (c *Collection) now() int64 {
	now := c.space.Store.(Clock).NowMillis()
	if c.endsAt != 0 {
		return min(now, c.endsAt-1)
	}
	return now
}

// expired counts the fields that have expired and are still stored.
func (c *Collection) expired() int {
	if !c.HasExpiries() || !c.expiriesChanged && !c.hasExpired(int64(c.numbers[firstExpiry])) {
		return 0
	}
	return c.trees[byExpiry].Rank(binary.BigEndian.AppendUint64(nil, uint64(c.now()+1)))
}

// volatileLen counts the fields that will expire.
func (c *Collection) volatileLen() int {
	if mutant.On("expired-fields-counted") {
		return c.trees[byExpiry].Len
	}
	return c.trees[byExpiry].Len - c.expired()
}

// expiryOf returns the expiry in a key of byExpiry, or in a value of volatile.
func expiryOf(b []byte) int64 {
	expiry, _ := cut(b, expiryBytes)
	return int64(binary.BigEndian.Uint64(expiry) & partition.LastTimerMillis)
}

func expiryKey(m Member) []byte {
	key := binary.BigEndian.AppendUint64(make([]byte, 0, expiryBytes+hashBytes+binary.MaxVarintLen64), uint64(m.ExpiresAt))
	return binary.AppendUvarint(binary.BigEndian.AppendUint32(key, hashOf(m.Name)), m.sequence)
}

func (t Table) decodeVolatile(key, value []byte) Member {
	_, rest := cut(value, expiryBytes)
	m := t.decode(key, rest)
	m.ExpiresAt = expiryOf(value)
	return m
}

// getVolatile returns a field with an expiry, even if that has passed.
func (t Table) getVolatile(key []byte) (_ Member, stored bool) {
	if !t.HasExpiries() {
		return Member{}, false
	}
	value, stored := t.trees[volatile].Get(key)
	if !stored {
		return Member{}, false
	}
	return t.decodeVolatile(key, value), true
}

// indexed returns the field for a key of byExpiry.
func (t Table) indexed(entry []byte) Member {
	_, rest := cut(entry, expiryBytes)
	hash, _ := cut(rest, hashBytes)
	tree := &t.trees[volatile]
	for key, value := range tree.Range(tree.Rank(hash), tree.Len, false) {
		if !bytes.HasPrefix(key, hash) {
			break
		}
		if m := t.decodeVolatile(key, value); bytes.Equal(expiryKey(m), entry) {
			t.space.Hold(len(key) + len(value))
			return m
		}
	}
	Fail(ErrDamaged)
	return Member{}
}

// putField is Put for a hash.
func (t Table) putField(m Member) (added bool) {
	key := nameKey(m.Name)
	old, found := t.stored(key)
	added = !found || old.ExpiresAt != 0 && t.hasExpired(old.ExpiresAt)
	m.sequence = old.sequence
	if added {
		t.numbers[lastSequence]++
		m.sequence = t.numbers[lastSequence]
	}
	if old.ExpiresAt != 0 && m.ExpiresAt == 0 && mutant.On("overwritten-field-expires") {
		m.ExpiresAt = old.ExpiresAt
	}
	reindexes := added || old.ExpiresAt != m.ExpiresAt
	if old.ExpiresAt != 0 && reindexes {
		t.trees[byExpiry].Delete(expiryKey(old))
		t.expiriesChanged = true
	}
	tree, other, value := byName, volatile, []byte(nil)
	if m.ExpiresAt != 0 {
		tree, other, value = volatile, byName, binary.BigEndian.AppendUint64(nil, uint64(m.ExpiresAt))
	}
	if found && (old.ExpiresAt == 0) != (m.ExpiresAt == 0) {
		t.trees[other].Delete(key)
	}
	t.trees[tree].Put(key, append(binary.AppendUvarint(value, m.sequence), m.Value...))
	if m.ExpiresAt != 0 && reindexes {
		t.trees[byExpiry].Put(expiryKey(m), nil)
		t.expiriesChanged = true
	}
	return added
}

func (t Table) deleteVolatile(m Member) {
	t.trees[volatile].Delete(nameKey(m.Name))
	t.trees[byExpiry].Delete(expiryKey(m))
	t.expiriesChanged = true
}

// allVolatile yields the fields that will expire. It reads whichever tree takes fewer steps.
func (t Table) allVolatile() iter.Seq[Member] {
	return func(yield func(Member) bool) {
		expired, stored := t.expired(), t.trees[byExpiry].Len
		if expired > stored/2 {
			for entry := range t.trees[byExpiry].Range(expired, stored, false) {
				if !yield(t.indexed(entry)) {
					return
				}
			}
			return
		}
		for key, value := range t.entries(volatile, 0, stored, false) {
			m := t.decodeVolatile(key, value)
			if !t.hasExpired(m.ExpiresAt) && !yield(m) {
				return
			}
		}
	}
}

// isExpiredEntry reports whether an entry of one of the trees belongs to a field that has expired.
func (c *Collection) isExpiredEntry(tree int, key, value []byte) bool {
	switch {
	case c.Type != TypeHash || tree == byName:
		return false
	case tree == volatile:
		return c.hasExpired(expiryOf(value))
	}
	return c.hasExpired(expiryOf(key))
}

// Expiring returns up to count fields that expire in [from, to) and have not expired yet, and how many more there are.
func (t Table) Expiring(from, to int64, count int) (fields []Member, more int) {
	if !t.HasExpiries() {
		return nil, 0
	}
	rank := func(at int64) int {
		return t.trees[byExpiry].Rank(binary.BigEndian.AppendUint64(nil, uint64(max(at, t.now()+1))))
	}
	first, end := rank(from), rank(to)
	for entry := range t.trees[byExpiry].Range(first, min(end, first+min(count, end)), false) {
		fields = append(fields, t.indexed(entry))
	}
	return fields, max(end-first-len(fields), 0)
}

// maxRemovedBytes is after how many bytes of fields RemoveExpired stops.
const maxRemovedBytes = 1 << 20

// RemoveExpired removes some of the expired fields: all in O(log n) if no other field has an expiry, and otherwise up to a limit. It returns
// how many it has removed, and how many are left.
func (c *Collection) RemoveExpired(limit int) (removed, left int) {
	expired := c.expired()
	if expired > 0 && expired == c.trees[byExpiry].Len {
		c.deleteRange(volatile, 0, expired)
		c.deleteRange(byExpiry, 0, expired)
		c.expiriesChanged = true
		return expired, 0
	}
	t := Table{c}
	for size := 0; removed < min(expired, limit) && size < maxRemovedBytes; removed++ {
		entry, _ := c.trees[byExpiry].At(0)
		m := t.indexed(entry)
		t.deleteVolatile(m)
		size += len(m.Name) + len(m.Value)
	}
	return removed, expired - removed
}

// Timer returns the key of the timer that a stored collection has, or nil. That is due when the first field expires.
func (c *Collection) Timer() []byte { return c.timer }

func (c *Collection) wantedTimer() []byte {
	if !c.HasExpiries() {
		return nil
	}
	return c.space.Rule.TimerKey(c.storedKey(), int64(c.numbers[firstExpiry]&partition.LastTimerMillis))
}

// saveExpiries brings the bounds of the expiries and the timer up to date (rule 7).
func (c *Collection) saveExpiries(exists bool) {
	if c.expiriesChanged {
		tree := &c.trees[byExpiry]
		c.numbers[firstExpiry], c.numbers[lastExpiry], c.expiriesChanged = 0, 0, false
		if tree.Len > 0 {
			first, _ := tree.At(0)
			last, _ := tree.At(tree.Len - 1)
			c.numbers[firstExpiry], c.numbers[lastExpiry] = uint64(expiryOf(first)), uint64(expiryOf(last))
		}
	}
	var timer []byte
	if exists {
		timer = c.wantedTimer()
	}
	if bytes.Equal(timer, c.timer) {
		return
	}
	if c.timer != nil {
		c.space.Store.SetPage(c.timer, nil)
	}
	if timer != nil {
		c.space.Store.SetPage(timer, append([]byte{}, c.storedKey()...))
	}
	c.timer = timer
}

// lifespan returns that of a hash with expiries.
func (c *Collection) lifespan() partition.Lifespan {
	if c.trees[byName].Len > 0 {
		return partition.Lifespan{}
	}
	return partition.Lifespan{EndsAt: int64(c.numbers[lastExpiry])}
}
