package census

import (
	"github.com/cespare/xxhash/v2"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// Row is what a census needs to know of a stored record. The zero value stands for no record.
type Row struct {
	Key  []byte
	Time hlc.Timestamp
	// HasValue is false for a tombstone.
	HasValue bool
	// ExpiresAt is in milliseconds since 1970, or 0 for never.
	ExpiresAt int64
}

// RowOf returns the row of a record, whose kind is 0 if there is none.
func RowOf(key []byte, rec *record.Record) Row {
	if rec.Kind == 0 {
		return Row{}
	}
	return Row{Key: key, Time: rec.Version.Time, HasValue: rec.Kind == record.Value, ExpiresAt: rec.ExpiresAt}
}

func (r Row) exists() bool { return r.Key != nil }

// TickMillis is how long a tally may still count a key that has expired. Redis, too, removes expired keys ten times a second.
const TickMillis = 100

// tickOf returns the first tick at which a value with an expiry no longer counts.
func tickOf(expiresAt int64) int64 { return (expiresAt + TickMillis - 1) / TickMillis }

// IsCountedAt reports whether a tally at a time, in milliseconds since 1970, counts the row.
func (r Row) IsCountedAt(nowMillis int64) bool {
	return r.HasValue && (r.ExpiresAt == 0 || tickOf(r.ExpiresAt) > nowMillis/TickMillis)
}

// Tally describes a set of keys. Tallies of disjoint sets add up.
type Tally struct {
	Keys, Expiring int64
	// ExpirySum is the sum of the expiries, in seconds since 1970.
	ExpirySum int64
	// Digest is equal for equal sets of keys with equal expiries.
	Digest uint64
}

// Tally returns that of a row with a value.
func (r Row) Tally() Tally {
	t := Tally{Keys: 1, Digest: xxhash.Sum64(r.Key) * uint64(2*r.ExpiresAt+1)}
	if r.ExpiresAt != 0 {
		t.Expiring = 1
		t.ExpirySum = (r.ExpiresAt + 500) / 1000
	}
	return t
}

// Add adds another tally, or with the sign -1 subtracts it.
func (t *Tally) Add(sign int64, other Tally) {
	t.Keys += sign * other.Keys
	t.Expiring += sign * other.Expiring
	t.ExpirySum += sign * other.ExpirySum
	t.Digest += uint64(sign) * other.Digest
}

// SectionTally is the tally of a section, with its first key.
type SectionTally struct {
	Start []byte
	Tally
}
