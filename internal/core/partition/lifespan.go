package partition

import (
	"bytes"
	"cmp"
	"encoding/binary"
)

// Lifespan begins the body of a Compound whose members can expire. If all of them do, the value ends with the last one.
//
// Gets, scans and backups know only the expiry of a record. So the record of such a value expires at the earlier of two times: the end of
// the value, and the expiry of the key. The value keeps the key's expiry, because it counts again once a member is added that does not expire.
// Programs need not know either rule: they write a value with the expiry of its key, and Lifespans.Limit does the rest.
//
//	tag(1) flags(1) end(8) expiry of the key(8)
type Lifespan struct {
	// EndsAt is when the last member expires, by the time of the cluster. It is 0 if some member never does.
	EndsAt int64
	// KeyExpiresAt is the expiry of the key, or 0 for never. It is known only if Limited is set, which happens when the value is stored.
	KeyExpiresAt int64
	Limited      bool
	// Retimed is set if the write has changed nothing but the expiry of the key.
	Retimed bool
}

const (
	// lifespanTag is no type of a collection, so a release without lifespans refuses the value.
	lifespanTag   = 0x7f
	lifespanBytes = 18

	flagLimited, flagRetimed = 1, 2
)

// Append appends the encoding.
func (l Lifespan) Append(b []byte) []byte {
	var flags byte
	if l.Limited {
		flags |= flagLimited
	}
	if l.Retimed {
		flags |= flagRetimed
	}
	b = binary.BigEndian.AppendUint64(append(b, lifespanTag, flags), uint64(l.EndsAt))
	return binary.BigEndian.AppendUint64(b, uint64(l.KeyExpiresAt))
}

// CutLifespan splits the body of a Compound.
func CutLifespan(body []byte) (l Lifespan, rest []byte, found bool) {
	if len(body) < lifespanBytes || body[0] != lifespanTag {
		return l, body, false
	}
	l.Limited, l.Retimed = body[1]&flagLimited != 0, body[1]&flagRetimed != 0
	l.EndsAt, l.KeyExpiresAt = int64(binary.BigEndian.Uint64(body[2:])), int64(binary.BigEndian.Uint64(body[10:]))
	return l, body[lifespanBytes:], true
}

// LifespanOf returns the lifespan of any value of a namespace with heads. Most have the zero one.
func LifespanOf(value []byte) Lifespan {
	l, _, _ := CutLifespan(CompoundOf(value).Body)
	return l
}

// ExpiresAt returns the expiry of the record.
// REQUIRES: Limited.
func (l Lifespan) ExpiresAt() int64 { return min(l.EndsAt, cmp.Or(l.KeyExpiresAt, l.EndsAt)) }

// EndsByMembers reports whether the value expires with its last member, before its key would.
func (l Lifespan) EndsByMembers() bool { return l.Limited && l.ExpiresAt() != l.KeyExpiresAt }

// into returns a copy of a value that has this lifespan instead of its own.
func (l Lifespan) into(value []byte) []byte {
	at := len(value) - len(CompoundOf(value).Body)
	value = bytes.Clone(value)
	l.Append(value[:at])
	return value
}

// Lifespans implements caspaxos.Lifespans.
type Lifespans struct{}

// KeyExpiry implements caspaxos.Lifespans.
func (Lifespans) KeyExpiry(value []byte, expiresAt int64) int64 {
	if l := LifespanOf(value); l.Limited {
		return l.KeyExpiresAt
	}
	return expiresAt
}

// Limit implements caspaxos.Lifespans.
func (Lifespans) Limit(value []byte, keyExpiresAt int64) (_ []byte, expiresAt int64) {
	l := LifespanOf(value)
	copied := l.Limited && keyExpiresAt == l.ExpiresAt() // from a redo log, which has records as they are stored
	if l.EndsAt == 0 || copied {
		return value, keyExpiresAt
	}
	l.KeyExpiresAt, l.Limited = keyExpiresAt, true
	return l.into(value), l.ExpiresAt()
}

// Retimed implements caspaxos.Lifespans.
func (Lifespans) Retimed(value []byte) []byte {
	end := LifespanOf(value).EndsAt
	if end == 0 {
		return nil
	}
	return Lifespan{EndsAt: end, Retimed: true}.into(value)
}
