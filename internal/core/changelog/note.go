package changelog

import (
	"encoding/binary"
	"errors"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/assert"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/varint"
)

// Write is a change of a key as clients see it.
type Write struct {
	// At is when it was made. For a change of an expiry that is later than Version.Time.
	At        hlc.Timestamp
	Version   record.Version
	Kind      record.Kind
	ExpiresAt int64
	Value     []byte
	// Found says that an earlier round made the write, of which it is not known that a majority has accepted it.
	Found bool
	// Averted, unless it is 0, is the expiry of the value that the write has replaced. It is no later than At, and yet the value has not
	// expired, because the write's transaction had locked it in time.
	Averted int64
}

// WriteOf returns the write that a record shows.
func WriteOf(rec record.Record) Write {
	return Write{At: rec.Written().Latest(), Version: rec.Written(), Kind: rec.Kind, ExpiresAt: rec.ExpiresAt, Value: rec.Payload}
}

// ShownBy reports whether a record shows the write.
func (w Write) ShownBy(rec record.Record) bool {
	return w.Version == rec.Written() && w.Kind == rec.Kind && w.ExpiresAt == rec.ExpiresAt
}

// Dot names a round or a write of a key. Its time alone does not: two nodes may propose at the same one. Incarnation is 0 in the notes of
// formats 3 and 4, which have only times.
type Dot struct {
	Time        hlc.Timestamp
	Incarnation uint64
}

func dotOf(v record.Version) Dot { return Dot{v.Time, v.Incarnation} }

// Names reports whether a dot may be that of a version.
func (d Dot) Names(v record.Version) bool { return d == dotOf(v) || d == Dot{Time: v.Time} }

// Note is what the record of a Paxos round does not show: a round may make several writes, or none.
type Note struct {
	// After begins with the ballot of the record that the round has found, and the version of its write. It ends with those of the last
	// record that was known to be decided. If the round is decided, all in it have taken effect.
	After  []Dot
	Writes []Write
	// inRecord says that the value of the last write is that of the record, and is not repeated.
	inRecord bool
	// deltas is set by Compress.
	deltas bool
}

// NoteAfter begins the note of a round that has found a decided record.
func NoteAfter(found record.Record) Note {
	return Note{After: []Dot{dotOf(found.Version), dotOf(found.Written())}}
}

// Carry begins the note of a round that has found a record which may be undecided. The rows that led to it may all be in logs that a
// reader lacks, so the note repeats that of the record (rule 13). If that is nil, because no log has it, only the last write is known.
// REQUIRES: found has its value.
func Carry(found record.Record, note []byte) Note {
	writes, after := (&Row{Record: found, Note: note}).Writes()
	for i := range writes {
		writes[i].Found = true
	}
	if mutant.On("feed-carries-one-write") {
		writes = writes[max(len(writes)-1, 0):]
	}
	if after == nil || mutant.On("feed-carries-no-proof") {
		after = NoteAfter(found).After
	}
	return Note{After: append(dotsOf(found), after[len(after)-2:]...), Writes: writes}
}

// With completes a note by the writes of its round, and the record that the round proposes.
func (n Note) With(writes []Write, next record.Record) Note {
	n.Writes = slices.Concat(n.Writes, writes)
	if assert.On {
		for i := 1; i < len(n.Writes); i++ {
			assert.That(n.Writes[i-1].At < n.Writes[i].At, "a note has each write once, in order", n.Writes[i-1].At, n.Writes[i].At)
		}
	}
	if last := len(n.Writes) - 1; last >= 0 && n.Writes[last].ShownBy(next) {
		n.Writes[last].Value, n.inRecord = nil, true
	}
	return n
}

// writeBytes is about the size of an encoded write without its value.
const writeBytes = 32

// OverwrittenBytes returns the size of all writes but the last, whose value is in the record.
func (n Note) OverwrittenBytes() (size int) {
	for _, w := range n.Writes[:max(len(n.Writes)-1, 0)] {
		size += writeBytes + len(w.Value)
	}
	return size
}

// dotsOf returns the ballot of a record, and the versions of its write and of the requests that it knows to have led to it.
func dotsOf(rec record.Record) []Dot {
	dots := NoteAfter(rec).After
	if rec.Ledger != nil {
		for r := range rec.Ledger.Requests.All() {
			dots = append(dots, dotOf(r.Version))
		}
	}
	return dots
}

func (n *Note) hasValues() bool {
	return slices.ContainsFunc(n.Writes, func(w Write) bool { return len(w.Value) > 0 })
}

// Writes returns the writes of a row, in their order, and Note.After.
func (r *Row) Writes() (writes []Write, after []Dot) {
	if r.Note == nil {
		if r.Record.Written().IsZero() {
			return nil, nil
		}
		return []Write{WriteOf(r.Record)}, nil
	}
	n, _ := decodeNote(r.Note) // Decode has checked it
	if n.inRecord {
		n.Writes[len(n.Writes)-1].Value = r.Record.Payload
	}
	for i := len(n.Writes) - 2; i >= 0 && n.deltas; i-- {
		n.Writes[i].Value = patch(n.Writes[i].Value, n.Writes[i+1].Value)
	}
	return n.Writes, n.After
}

// A note is encoded as uvarints, but for its first byte:
//
//	flags(1) count after...   then for each write: at time incarnation averts*32+kind*2+found expiry [averted] length value
//
// With noteDots, the first half of after has the times of the dots, and the second their incarnations. Older readers take those
// for times, too, at which nothing was written.
const noteInRecord, noteDeltas, noteDots = 1, 2, 4

// writeAverts is set beside the kind of a write that has Averted.
const writeAverts = 32

// Encode returns the encoding of a note.
func (n Note) Encode() []byte {
	b := binary.AppendUvarint(append(make([]byte, 0, 64), flag(n.inRecord, noteInRecord)|flag(n.deltas, noteDeltas)|noteDots), uint64(2*len(n.After)))
	for _, d := range n.After {
		b = binary.AppendUvarint(b, uint64(d.Time))
	}
	for _, d := range n.After {
		b = binary.AppendUvarint(b, d.Incarnation)
	}
	for _, w := range n.Writes {
		kind := uint64(w.Kind)<<1 | uint64(flag(w.Found, 1)|flag(w.Averted != 0, writeAverts))
		for _, v := range [...]uint64{uint64(w.At), uint64(w.Version.Time), w.Version.Incarnation, kind, uint64(w.ExpiresAt)} {
			b = binary.AppendUvarint(b, v)
		}
		if w.Averted != 0 {
			b = binary.AppendUvarint(b, uint64(w.Averted))
		}
		b = varint.AppendBytes(b, w.Value)
	}
	return b
}

var errBadNote = errors.New("bad note")

func decodeNote(b []byte) (n Note, _ error) {
	if len(b) == 0 {
		return n, errBadNote
	}
	in := varint.Reader{Rest: b[1:]}
	count, dots := in.Number(), b[0]&noteDots != 0
	if dots {
		count /= 2
	}
	for ; count > 0 && !in.Bad; count-- {
		n.After = append(n.After, Dot{Time: hlc.Timestamp(in.Number())})
	}
	for i := 0; dots && i < len(n.After); i++ {
		n.After[i].Incarnation = in.Number()
	}
	for len(in.Rest) > 0 {
		w := Write{At: hlc.Timestamp(in.Number()), Version: record.Version{Time: hlc.Timestamp(in.Number()), Incarnation: in.Number()}}
		kind := in.Number()
		w.Kind, w.Found, w.ExpiresAt = record.Kind(kind&^writeAverts>>1), kind&1 != 0, int64(in.Number())
		if kind&writeAverts != 0 {
			w.Averted = int64(in.Number())
		}
		w.Value = in.Bytes()
		n.Writes = append(n.Writes, w)
	}
	if n.inRecord, n.deltas = b[0]&noteInRecord != 0, b[0]&noteDeltas != 0; in.Bad || len(n.After) < 2 || n.inRecord && len(n.Writes) == 0 {
		return Note{}, errBadNote
	}
	return n, nil
}
