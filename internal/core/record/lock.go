package record

import (
	"encoding/binary"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
)

// Transaction identifies a transaction.
type Transaction struct {
	// ID and Contents are hashes of its identifier and of all its operations.
	ID       uint64
	Contents uint32
	// Since is below all ballots of all its attempts.
	Since hlc.Timestamp
}

// Lock is a transaction lock, also called a write intent. The record keeps its old value until the lock is resolved.
type Lock struct {
	Transaction
	// Age is the priority for wound-wait: the transaction with the lower timestamp is older, and goes first.
	Age hlc.Timestamp
	// Version is that at which the key was locked. Number is the result of the operation, if it has one.
	Version Version
	Number  int64
	// Primary is the transaction's primary key. The lock of the primary key itself has Secondaries, all other keys, instead.
	Primary     []byte
	Secondaries [][]byte
	// Kind, ExpiresAt and Payload are what the key becomes. Kind is 0 if the key only has a condition.
	Kind      Kind
	ExpiresAt int64
	Payload   []byte
}

// YoungerThan reports whether the lock's transaction is younger than a write with this age and identifier, which may then abort it.
func (l *Lock) YoungerThan(age hlc.Timestamp, id uint64) bool {
	return age < l.Age || age == l.Age && id < l.ID
}

// Resolved returns the record after its lock has been replaced by the new value. written is the version that clients see.
func (l *Lock) Resolved(r Record, written Version) Record {
	r.Fields = r.Fields.With(fieldLock, nil)
	if l.Kind == 0 {
		return r
	}
	ledger := *r.Ledger
	ledger.Written = written
	r.Kind, r.ExpiresAt, r.Payload, r.Ledger = l.Kind, l.ExpiresAt, l.Payload, &ledger
	return r
}

// CommitRecord, kept at the primary key, says that a transaction has committed. It stays until no secondary key is locked.
type CommitRecord struct {
	Transaction
	// Version is that of all writes of the transaction, Number as in Lock.
	Version     Version
	Number      int64
	Secondaries [][]byte
}

// Locked reports whether a transaction has locked the key.
func (r Record) Locked() bool { return len(r.Fields) > 0 && r.Fields.Get(fieldLock) != nil }

// CommitRecordBytes returns the encoded size of the commit records.
func (r Record) CommitRecordBytes() int { return len(r.Fields.Get(fieldCommitRecords)) }

// NeedsCleanup reports whether a coordinator has left something to clean up: a lock, an open head, or a commit record that keeps a dead
// record from being garbage collected.
func (r Record) NeedsCleanup() bool {
	return r.Locked() || r.IsOpenHead() || r.CommitRecordBytes() > 0 && (r.Kind == Tombstone || r.ExpiresAt != 0)
}

// Lock returns the lock of the key, or nil. It aliases the record.
func (r Record) Lock() *Lock {
	b := r.Fields.Get(fieldLock)
	if b == nil {
		return nil
	}
	l, _ := decodeLock(b) // Decode has checked it
	return &l
}

// CommitRecords returns the commit records of the key, the oldest first. They alias the record.
func (r Record) CommitRecords() (commits []CommitRecord) {
	for in := (reader{b: r.Fields.Get(fieldCommitRecords)}); len(in.b) > 0; {
		commits = append(commits, in.commitRecord())
	}
	return commits
}

// Both are encoded from these parts, with all fixed numbers big-endian:
//
//	transaction  ID(8) contents(4) since(8)
//	version      timestamp(8) incarnation(uvarint)
//	key          length(uvarint) bytes
//	commit       transaction version number(8) count(uvarint) keys
//	lock         as a commit, then age(8) primary(key, may be empty) kind(1) expiry(uvarint) payload

// WithLock returns the record with another lock, or without one if that is nil.
func (r Record) WithLock(l *Lock) Record {
	var b []byte
	if l != nil {
		b = appendCommitRecord(make([]byte, 0, 96+len(l.Primary)+len(l.Payload)), CommitRecord{l.Transaction, l.Version, l.Number, l.Secondaries})
		b = appendKey(binary.BigEndian.AppendUint64(b, uint64(l.Age)), l.Primary)
		b = append(binary.AppendUvarint(append(b, byte(l.Kind)), uint64(l.ExpiresAt)), l.Payload...)
	}
	r.Fields = r.Fields.With(fieldLock, b)
	return r
}

// WithCommitRecords returns the record with other commit records.
func (r Record) WithCommitRecords(commits []CommitRecord) Record {
	var b []byte
	for _, m := range commits {
		b = appendCommitRecord(b, m)
	}
	r.Fields = r.Fields.With(fieldCommitRecords, b)
	return r
}

func appendCommitRecord(b []byte, m CommitRecord) []byte {
	b = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(b, m.ID), m.Contents)
	b = binary.BigEndian.AppendUint64(b, uint64(m.Since))
	b = binary.AppendUvarint(binary.BigEndian.AppendUint64(b, uint64(m.Version.Time)), m.Version.Incarnation)
	b = binary.AppendUvarint(binary.BigEndian.AppendUint64(b, uint64(m.Number)), uint64(len(m.Secondaries)))
	for _, key := range m.Secondaries {
		b = appendKey(b, key)
	}
	return b
}

func appendKey(b, key []byte) []byte {
	return append(binary.AppendUvarint(b, uint64(len(key))), key...)
}

func decodeLock(b []byte) (_ Lock, ok bool) {
	in := reader{b: b}
	m := in.commitRecord()
	l := Lock{Transaction: m.Transaction, Version: m.Version, Number: m.Number, Secondaries: m.Secondaries}
	l.Age, l.Primary = hlc.Timestamp(in.fixed(8)), in.key()
	l.Kind, l.ExpiresAt = Kind(in.fixed(1)), int64(in.uvarint())
	l.Payload = in.b
	return l, !in.bad && l.ExpiresAt >= 0 && (l.Kind == Value || l.Kind <= Tombstone && l.ExpiresAt == 0 && len(l.Payload) == 0)
}

// reader takes the parts of a field off its content. Once something is missing, bad is set and all parts are zero.
type reader struct {
	b   []byte
	bad bool
}

func (r *reader) take(n uint64) (part []byte) {
	if n > uint64(len(r.b)) {
		r.b, r.bad = nil, true
	} else if n > 0 {
		part, r.b = r.b[:n:n], r.b[n:]
	}
	return part
}

func (r *reader) fixed(bytes uint64) (n uint64) {
	for _, b := range r.take(bytes) {
		n = n<<8 | uint64(b)
	}
	return n
}

func (r *reader) uvarint() uint64 {
	n, rest, ok := uvarint(r.b)
	r.b, r.bad = rest, r.bad || !ok
	return n
}

func (r *reader) key() []byte { return r.take(r.uvarint()) }

func (r *reader) commitRecord() (m CommitRecord) {
	m.ID, m.Contents, m.Since = r.fixed(8), uint32(r.fixed(4)), hlc.Timestamp(r.fixed(8))
	m.Version.Time, m.Version.Incarnation, m.Number = hlc.Timestamp(r.fixed(8)), r.uvarint(), int64(r.fixed(8))
	for n := r.uvarint(); n > 0 && !r.bad; n-- {
		m.Secondaries = append(m.Secondaries, r.key())
	}
	return m
}
