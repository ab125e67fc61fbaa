// Package record implements last write wins: it defines what is stored for a key, its encoding, and the join that merges two records of a
// key into the one with the greater version. This is the LWW-Register of Shapiro et al. ("A comprehensive study of Convergent and
// Commutative Replicated Data Types", 2011), ordered by a hybrid logical clock. The package does no I/O and reads no clock.
package record

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
)

// Version orders the records of a key: by timestamp, then by the incarnation of the node that coordinated the write. No two writes share
// both.
//
// A change of a value's expiry keeps both, and adds the time of the change. So it supersedes the record that it was made from, and every
// write that supersedes that record supersedes the change, too. With a timestamp of its own, the change would replace a value that
// another client has written since the record was read.
type Version struct {
	Time        hlc.Timestamp
	Incarnation uint64
	// Changed is when the expiry was last changed, in milliseconds since 1970; 0 means never. Two changes in one millisecond share a
	// version, and the later expiry wins, as between all records of equal versions.
	Changed int64
}

// Compare returns -1, 0 or +1 as v is lower than, equal to or greater than o.
func (v Version) Compare(o Version) int {
	if c := cmp.Compare(v.Time, o.Time); c != 0 {
		return c
	}
	if mutant.On("reversed-tie") {
		return cmp.Compare(o.Incarnation, v.Incarnation)
	}
	return cmp.Or(cmp.Compare(v.Incarnation, o.Incarnation), cmp.Compare(v.Changed, o.Changed))
}

// Latest returns the time of the latest operation that the version records: the write, or the
// last change of its expiry.
func (v Version) Latest() hlc.Timestamp { return max(v.Time, hlc.At(v.Changed)) }

// IsZero reports whether v is the version of no write.
func (v Version) IsZero() bool { return v == Version{} }

// String writes a version as timestamp@incarnation, or timestamp@incarnation/changed.
func (v Version) String() string {
	if v.Changed == 0 {
		return fmt.Sprintf("%s@%d", v.Time, v.Incarnation)
	}
	return fmt.Sprintf("%s@%d/%d", v.Time, v.Incarnation, v.Changed)
}

// Kind says whether a record holds a value or marks a deletion.
type Kind uint8

// The kinds of records. Their numbers are part of the format.
const (
	Value     Kind = 1
	Tombstone Kind = 2
)

// String names a kind.
func (k Kind) String() string {
	switch k {
	case Value:
		return "value"
	case Tombstone:
		return "tombstone"
	}
	return fmt.Sprintf("kind(%d)", uint8(k))
}

// Record is the stored state of a key.
type Record struct {
	Version Version
	Kind    Kind
	// ExpiresAt is the first millisecond since 1970 at which a value is no longer
	// served; 0 means never. Tombstones do not expire.
	ExpiresAt int64
	// Ledger is set in conditional namespaces, and nil in all others.
	Ledger *Ledger
	// Fields are all else that is known of it; most records have none.
	Fields Fields
	// Payload is the value's bytes. A decoded record's payload aliases the input.
	Payload []byte
}

// IsLive reports whether a reader whose clock stands at nowMillis is served the
// record: a value that has not expired. It does not expire while a transaction has locked it.
func (r Record) IsLive(nowMillis int64) bool {
	return r.Kind == Value && (r.ExpiresAt == 0 || nowMillis < r.ExpiresAt || r.Locked() || mutant.On("expired-served"))
}

// Expiring returns the record with another expiry, as changed at a time, in milliseconds since
// 1970. It reports false for numbers that the encoding has no room for: from the year 2248
// on, or after the first 16 million nodes of a cluster.
func (r Record) Expiring(expiresAt, changed int64) (Record, bool) {
	r.ExpiresAt, r.Version.Changed = expiresAt, changed
	return r, changed < 1<<millisBits && expiresAt < neverBits && r.Version.Incarnation&changedMask == 0
}

// Header returns the record without its payload.
func (r Record) Header() Record {
	r.Payload = nil
	return r
}

// Compare orders the records of one key; the join keeps the greater. A greater version wins. Between equal versions a tombstone wins,
// then the later expiry (never is the latest), then the greater bytes of ledger, fields and payload.
func Compare(a, b Record) int {
	if c := CompareHeaders(a, b); c != 0 {
		return c
	}
	if c := compareLedgers(a, b); c != 0 {
		return c
	}
	if c := bytes.Compare(a.Fields, b.Fields); c != 0 {
		return c
	}
	return bytes.Compare(a.Payload, b.Payload)
}

// CompareHeaders is Compare without ledgers, fields and payloads.
func CompareHeaders(a, b Record) int {
	if c := a.Version.Compare(b.Version); c != 0 {
		return c
	}
	if c := cmp.Compare(a.Kind, b.Kind); c != 0 {
		return c
	}
	// Subtracting 1 makes "never" the greatest unsigned number.
	return cmp.Compare(uint64(a.ExpiresAt)-1, uint64(b.ExpiresAt)-1)
}

// Encoding, format 1:
//
//	byte 0     format, 0x01
//	byte 1     kind in the low 4 bits; 0x10 set when an expiry follows, 0x20 when a ledger does
//	bytes 2-9  timestamp, big-endian
//	uvarint    incarnation
//	uvarint    expiry in milliseconds, when flagged
//	           ledger, when flagged: see ledger.go
//	rest       payload; empty for a tombstone
//
// Format 2 has fields and their length before the payload: see fields.go. Records without any have format 1.
//
// Every record has exactly one encoding, so equal records are equal bytes.
//
// A record whose expiry was changed has the time of the change in bits of the incarnation and
// of the expiry that are 0 otherwise:
//
//	incarnation  generation(16) changed, high bits(24) number(24)
//	expiry       0, 1, changed, low bits(19) expiry(43), of which all are set for never
const (
	format1     = 0x01
	format2     = 0x02
	kindMask    = 0x0f
	flagExpiry  = 0x10
	flagLedger  = 0x20
	fixedHeader = 10

	numberBits  = 24
	highBits    = 24
	changedMask = (1<<highBits - 1) << numberBits
	lowBits     = 19
	millisBits  = highBits + lowBits // of a time in milliseconds
	neverBits   = 1<<millisBits - 1
	flagChanged = 1 << 62 // in the expiry
)

// pack returns the incarnation and the expiry as they are encoded; an expiry of 0 is left out.
func (r Record) pack() (incarnation, expiry uint64) {
	changed := uint64(r.Version.Changed)
	if changed == 0 {
		return r.Version.Incarnation, uint64(r.ExpiresAt)
	}
	expiry = neverBits
	if r.ExpiresAt != 0 {
		expiry = uint64(r.ExpiresAt)
	}
	return r.Version.Incarnation | changed>>lowBits<<numberBits, flagChanged | changed&(1<<lowBits-1)<<millisBits | expiry
}

// unpack takes the time of a change out of the incarnation and the expiry, and reports whether
// pack writes them like that.
func (r *Record) unpack() bool {
	if r.ExpiresAt&flagChanged == 0 {
		return true
	}
	inc, expiry := r.Version.Incarnation, uint64(r.ExpiresAt)
	r.Version.Changed = int64(inc&changedMask>>numberBits<<lowBits | expiry>>millisBits&(1<<lowBits-1))
	r.Version.Incarnation = inc &^ changedMask
	if r.ExpiresAt = int64(expiry & neverBits); r.ExpiresAt == neverBits {
		r.ExpiresAt = 0
	} else if r.ExpiresAt == 0 {
		return false
	}
	return r.Version.Changed != 0
}

// DeadAt returns from which GC certificate on a record may be removed: a tombstone's version, or for a
// value that expires the later of version and expiry. It reports false for values that last, and for records
// that a transaction still needs.
func (r Record) DeadAt() (hlc.Timestamp, bool) {
	switch {
	case len(r.Fields) > 0 && r.NeedsCleanup() && !mutant.On("lock-collected"):
		return 0, false
	case r.Kind == Tombstone:
		return r.Version.Time, true
	case r.ExpiresAt != 0:
		return max(r.Version.Time, hlc.At(r.ExpiresAt)), true
	}
	return 0, false
}

// ErrCorrupt marks bytes that are not a record.
var ErrCorrupt = errors.New("corrupt record")

// ErrNewerFormat marks a record written by newer software.
var ErrNewerFormat = errors.New("record format is newer than this software")

// MaxHeaderLen is the greatest length of an encoded record without its ledger, fields and payload.
const MaxHeaderLen = fixedHeader + 2*binary.MaxVarintLen64

// Append appends the encoding of r to dst.
// REQUIRES: r is a Value with ExpiresAt >= 0, or a Tombstone with neither expiry
// nor payload. A change of the expiry was made by Expiring.
func Append(dst []byte, r Record) []byte {
	incarnation, expiry := r.pack()
	kind := byte(r.Kind)
	if expiry != 0 {
		kind |= flagExpiry
	}
	if r.Ledger != nil {
		kind |= flagLedger
	}
	format := byte(format1)
	if len(r.Fields) > 0 {
		format = format2
	}
	dst = append(dst, format, kind)
	dst = binary.BigEndian.AppendUint64(dst, uint64(r.Version.Time))
	dst = binary.AppendUvarint(dst, incarnation)
	if expiry != 0 {
		dst = binary.AppendUvarint(dst, expiry)
	}
	if r.Ledger != nil {
		dst = appendLedger(dst, r.Ledger, r.Version)
	}
	if format == format2 {
		dst = appendFields(dst, r.Fields)
	}
	return append(dst, r.Payload...)
}

// Encode returns the encoding of r; see Append.
func Encode(r Record) []byte {
	size := MaxHeaderLen + len(r.Payload) + len(r.Fields) + binary.MaxVarintLen32
	if r.Ledger != nil {
		size += MaxHeaderLen + len(r.Ledger.Requests)
	}
	return Append(make([]byte, 0, size), r)
}

// Decode parses an encoded record. The payload aliases b. Errors are ErrCorrupt
// or ErrNewerFormat.
func Decode(b []byte) (Record, error) {
	if len(b) == 0 {
		return Record{}, fmt.Errorf("%w: empty", ErrCorrupt)
	}
	if b[0] != format1 && b[0] != format2 {
		if b[0] > format2 {
			return Record{}, fmt.Errorf("%w: format %d", ErrNewerFormat, b[0])
		}
		return Record{}, fmt.Errorf("%w: format %d", ErrCorrupt, b[0])
	}
	if len(b) < fixedHeader+1 {
		return Record{}, fmt.Errorf("%w: %d bytes", ErrCorrupt, len(b))
	}
	r := Record{Kind: Kind(b[1] & kindMask)}
	r.Version.Time = hlc.Timestamp(binary.BigEndian.Uint64(b[2:]))
	rest := b[fixedHeader:]
	var ok bool
	if r.Version.Incarnation, rest, ok = uvarint(rest); !ok {
		return Record{}, fmt.Errorf("%w: bad incarnation", ErrCorrupt)
	}
	flags := b[1] &^ kindMask
	switch flags &^ flagLedger {
	case 0:
	case flagExpiry:
		var at uint64
		if at, rest, ok = uvarint(rest); !ok || at == 0 || int64(at) < 0 {
			return Record{}, fmt.Errorf("%w: bad expiry", ErrCorrupt)
		}
		r.ExpiresAt = int64(at)
		if !r.unpack() {
			return Record{}, fmt.Errorf("%w: bad change of the expiry", ErrCorrupt)
		}
	default:
		return Record{}, fmt.Errorf("%w: unknown flags %#x", ErrCorrupt, flags)
	}
	if flags&flagLedger != 0 {
		var err error
		if r.Ledger, rest, err = decodeLedger(rest, r.Version); err != nil {
			return Record{}, err
		}
	}
	if b[0] == format2 {
		var err error
		if r.Fields, rest, err = decodeFields(rest); err != nil {
			return Record{}, err
		}
	}
	switch {
	case r.Kind == Value:
		r.Payload = rest
	case r.Kind != Tombstone:
		return Record{}, fmt.Errorf("%w: unknown %s", ErrCorrupt, r.Kind)
	case len(rest) != 0 || b[1]&flagExpiry != 0:
		return Record{}, fmt.Errorf("%w: tombstone with a payload or expiry", ErrCorrupt)
	}
	return r, nil
}

// uvarint reads a minimally encoded varint.
func uvarint(b []byte) (v uint64, rest []byte, ok bool) {
	v, n := binary.Uvarint(b)
	if n <= 0 || (n > 1 && b[n-1] == 0) {
		return 0, nil, false
	}
	return v, b[n:], true
}

// Join returns the greater of two encoded records of one key, which is one of
// its arguments.
//
// Invariant JoinInAnyOrder: Join is commutative, associative and idempotent.
func Join(a, b []byte) ([]byte, error) {
	ra, err := Decode(a)
	if err != nil {
		return nil, err
	}
	rb, err := Decode(b)
	if err != nil {
		return nil, err
	}
	if Compare(ra, rb) >= 0 {
		return a, nil
	}
	return b, nil
}

// MaxTTL is the longest time to live. A later expiry has to be given as a moment.
const MaxTTL = 100 * 365 * 24 * time.Hour

// NeverExpires is the ttl_ms of a value that is stored for ever, even if the namespace has a default.
const NeverExpires = math.MaxUint64

// KeepsExpiry is the ttl_ms of a put that leaves the expiry of the key as it is. Only conditional namespaces support it.
const KeepsExpiry = math.MaxUint64 - 1
