// Package changelog is the pure part of change data capture: the rows of the logs that replicas keep for watches, and the writes that a
// reader may conclude from them. Package storage keeps the rows, and package feed reads them: see internal/node/feed/DESIGN.md.
package changelog

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"math/bits"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/varint"
)

const (
	// The closed timestamp of a log, and so the watermark of a watch, trails the present by UsualLag while writes arrive quickly, and by
	// up to MaxLag otherwise. A write that takes longer to arrive was abandoned by its coordinator, or gets a new version.
	UsualLag, MaxLag = 500 * time.Millisecond, 5 * time.Second
	// MaxRound is how much older than its ballot the first change of a Paxos round may be. Rows stand at the ballot.
	MaxRound = 100 * time.Millisecond
	// LookBack is how much earlier than its position a reader of a conditional namespace begins, to learn of the locks that were held
	// there. Each lock of a committed transaction has a row that is at most that much older than the transaction.
	LookBack = 10 * time.Second
	// MinDeadAge is for how long a record is dead at least before garbage collection removes it, by any clock.
	MinDeadAge = 15 * time.Second
)

// Before returns the time that is some duration before another one, or 0.
func Before(t hlc.Timestamp, d time.Duration) hlc.Timestamp {
	return t - min(t, hlc.At(d.Milliseconds()))
}

// Row says that a replica has stored a record.
type Row struct {
	Vnode uint32
	Key   []byte
	// Time is where the row stands in the log: at Record.Version.Latest(), unless it is Late.
	Time hlc.Timestamp
	// Late says that the record came when its time was at or near the closed timestamp. The row then stands at the time of its arrival.
	Late bool
	// Restored says that the record came from a backup.
	Restored bool
	// Slots has a bit for each slot that is known to have stored the record. Need of them are a majority. A slot that is moving sets
	// none, because one of its two nodes does not speak for it.
	Slots uint16
	Need  uint8
	// Record has neither requests nor fields. WithoutValue says that its payload was left out, and those in Note.
	Record       record.Record
	WithoutValue bool
	// Lock is the version of a transaction lock that will write the key, or 0.
	Lock hlc.Timestamp
	// LocksPartition says that the key is the lock of a whole partition. Its writes then stand for those of other keys in the same round.
	LocksPartition bool
	// Note is the encoded Note of a Paxos round, or nil.
	Note []byte
	// Trace says that the row is no write: see NewTrace. Doubtful and ByMembers are set only with it.
	Trace bool
	// Doubtful says that a trace does not count as a vote of the log that has it. A copy has the votes of its originals in Slots.
	Doubtful bool
	// ByMembers says that the value ends with its last member, and not by an expiry of its key.
	ByMembers bool
}

// NewTrace returns the row that says that a replica had a value until its expiry. It stands at that time, and has no payload.
// REQUIRES: rec is a value that expires.
func NewTrace(vnode uint32, key []byte, rec record.Record) Row {
	return Row{
		Vnode: vnode, Key: key, Time: hlc.At(rec.ExpiresAt), Trace: true, WithoutValue: true,
		Record:   record.Record{Kind: record.Value, Version: rec.Written(), ExpiresAt: rec.ExpiresAt},
		Doubtful: rec.Locked(), // its transaction may have committed long ago
	}
}

// Votes returns the slots that had the value of a trace until its expiry, if the log of some slot has the trace.
func (r *Row) Votes(slot int) uint16 {
	if r.Doubtful {
		return r.Slots
	}
	return 1 << slot
}

// IsTrace reports whether the content of a row is that of a trace.
func IsTrace(content []byte) bool { return len(content) > 1 && content[1]&flagTrace != 0 }

// NewRow returns the row of a record that has come in time.
func NewRow(vnode uint32, key []byte, rec record.Record, note []byte) Row {
	r := Row{Vnode: vnode, Key: key, Time: rec.Version.Latest(), Record: rec, Note: note}
	if rec.Ledger == nil {
		return r
	}
	if l := rec.Lock(); l != nil && l.Kind != 0 {
		r.Lock = l.Version.Time
	}
	r.Record.Ledger, r.Record.Fields = &record.Ledger{Written: rec.Ledger.Written}, nil
	if len(note) > 0 && note[0]&noteInRecord == 0 {
		r.Record.Payload = nil // the round has not written it
	}
	return r
}

// OnMajority reports whether a majority has stored the record.
func (r *Row) OnMajority() bool { return r.Holders() >= max(1, int(r.Need)) }

// CarriesLock reports whether the row has a lock that is too old to be of its own round.
func (r *Row) CarriesLock() bool { return r.Lock != 0 && r.Lock < Before(r.Time, MaxRound) }

// Holders returns how many slots are known to have stored the record.
func (r *Row) Holders() int { return bits.OnesCount16(r.Slots) }

// ID distinguishes the rows of one key and time.
func (r *Row) ID() uint64 {
	v := r.Record.Version
	if r.Trace {
		v.Incarnation = ^v.Incarnation
	}
	return v.Incarnation ^ bits.RotateLeft64(uint64(v.Time), 13) ^ bits.RotateLeft64(uint64(r.Record.ExpiresAt), 29) ^ bits.RotateLeft64(uint64(v.Changed), 47)
}

// Merge adds what the same row says in another log.
func (r *Row) Merge(other *Row) {
	slots, need := r.Slots|other.Slots, max(r.Need, other.Need)
	if r.Note == nil && other.Note != nil || r.WithoutValue && !other.WithoutValue && (r.Note == nil) == (other.Note == nil) {
		*r = *other
	}
	r.Slots, r.Need = slots, need
}

// DropValues leaves the values out.
func (r *Row) DropValues() {
	r.Record.Payload, r.WithoutValue = nil, true
	if n, err := decodeNote(r.Note); err == nil && n.hasValues() {
		for i := range n.Writes {
			n.Writes[i].Value = nil
		}
		r.Note = n.Encode()
	}
}

// SizeBytes returns about how much memory a row takes.
func (r *Row) SizeBytes() int { return 256 + len(r.Key) + len(r.Record.Payload) + len(r.Note) }

// Compare orders rows by time, and those of one time by version.
func Compare(a, b *Row) int {
	return cmp.Or(cmp.Compare(a.Time, b.Time), record.CompareHeaders(a.Record, b.Record))
}

// The content of a row is all but its vnode, key and time. Format 1:
//
//	format(1) flags(1) slots(2) need(1) lock(uvarint) length of the note(uvarint) note record
const (
	format = 1

	flagLate           = 1
	flagRestored       = 2
	flagWithoutValue   = 4
	flagLocksPartition = 8
	flagTrace          = 16
	flagDoubtful       = 32
	flagByMembers      = 64
)

// ErrCorrupt marks bytes that are no row.
var ErrCorrupt = errors.New("corrupt row of a log")

// AppendContent appends the encoded content of a row to dst.
func (r *Row) AppendContent(dst []byte) []byte {
	flags := flag(r.Late, flagLate) | flag(r.Restored, flagRestored) | flag(r.WithoutValue, flagWithoutValue) | flag(r.LocksPartition, flagLocksPartition)
	flags |= flag(r.Trace, flagTrace) | flag(r.Doubtful, flagDoubtful) | flag(r.ByMembers, flagByMembers)
	dst = append(binary.BigEndian.AppendUint16(append(dst, format, flags), r.Slots), r.Need)
	return record.Append(varint.AppendBytes(binary.AppendUvarint(dst, uint64(r.Lock)), r.Note), r.Record)
}

// Clone returns a copy that does not alias the arguments of Decode.
func (r *Row) Clone() *Row {
	own := *r
	own.Key, own.Note = bytes.Clone(r.Key), bytes.Clone(r.Note)
	own.Record.Payload = bytes.Clone(r.Record.Payload)
	return &own
}

// Decode returns the row that has some content. It aliases its arguments. The error is ErrCorrupt.
func Decode(vnode uint32, at hlc.Timestamp, key, content []byte) (*Row, error) {
	if len(content) < 5 || content[0] != format {
		return nil, fmt.Errorf("%w: key %q", ErrCorrupt, key)
	}
	flags, in := content[1], varint.Reader{Rest: content[5:]}
	r := &Row{
		Vnode: vnode, Time: at, Key: key, Slots: binary.BigEndian.Uint16(content[2:]), Need: content[4],
		Late: flags&flagLate != 0, Restored: flags&flagRestored != 0, WithoutValue: flags&flagWithoutValue != 0, LocksPartition: flags&flagLocksPartition != 0,
		Trace: flags&flagTrace != 0, Doubtful: flags&flagDoubtful != 0, ByMembers: flags&flagByMembers != 0,
		Lock: hlc.Timestamp(in.Number()), Note: in.Bytes(),
	}
	var err error
	if r.Record, err = record.Decode(in.Rest); err == nil && r.Note != nil {
		_, err = decodeNote(r.Note)
	}
	if err != nil {
		return nil, fmt.Errorf("%w: key %q: %w", ErrCorrupt, key, err)
	}
	return r, nil
}

func flag(set bool, bit byte) byte {
	if set {
		return bit
	}
	return 0
}

// MadeAt reports whether the content of a row is that of a put or delete at one of some sites.
func MadeAt(content, sites []byte) bool {
	in := varint.Reader{Rest: content[min(5, len(content)):]}
	in.Number()
	in.Bytes()
	rec, err := record.Decode(in.Rest)
	return err == nil && rec.Version.Changed == 0 && slices.Contains(sites, rec.Version.Site())
}
