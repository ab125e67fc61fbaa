package record

import (
	"encoding/binary"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
)

// This file has what the heads and rows of package partition add to records.

// WithRows returns the head of a partition with other encoded rows. Without any, it is a tombstone.
func (r Record) WithRows(rows []byte) Record {
	if len(rows) == 0 {
		r.Kind, r.Payload, r.Fields = Tombstone, nil, r.Fields.With(fieldOpenHead, nil)
	} else {
		r.Kind, r.Payload, r.Fields = Value, rows, r.Fields.With(fieldOpenHead, []byte{})
	}
	return r
}

// IsOpenHead reports whether the record is a head with rows.
func (r Record) IsOpenHead() bool { return r.Fields.Get(fieldOpenHead) != nil }

// LeftOut returns the keys of the rows that a head does not carry although they were not flushed, because they are stored in the commit that
// accepts it. They are in order, and alias the record. The field has each after its length as a uvarint.
func (r Record) LeftOut() (keys [][]byte) {
	for in := (reader{b: r.Fields.Get(fieldLeftOut)}); len(in.b) > 0; {
		keys = append(keys, in.key())
	}
	return keys
}

// WithLeftOut returns a head with another result of LeftOut.
func (r Record) WithLeftOut(keys [][]byte) Record {
	var content []byte
	for _, key := range keys {
		content = appendKey(content, key)
	}
	r.Fields = r.Fields.With(fieldLeftOut, content)
	return r
}

// Stamped returns a row as it is stored, with the ballot of the head that it is taken from as its version. A field keeps its origin, the
// ballot that wrote it, as two uvarints: the difference of the times, and the incarnation.
func (r Record) Stamped(head Version) Record {
	if r.Version != head {
		origin := binary.AppendUvarint(binary.AppendUvarint(make([]byte, 0, 16), uint64(head.Time-r.Version.Time)), r.Version.Incarnation)
		r.Version, r.Fields = head, r.Fields.With(fieldOrigin, origin)
	}
	return r
}

// Unstamped is the inverse of Stamped.
func (r Record) Unstamped() Record {
	if content := r.Fields.Get(fieldOrigin); content != nil {
		r.Version, _ = originOf(content, r.Version.Time) // Decode has checked it
		r.Fields = r.Fields.With(fieldOrigin, nil)
	}
	return r
}

func originOf(content []byte, stamp hlc.Timestamp) (_ Version, ok bool) {
	in := reader{b: content}
	v := Version{Time: stamp - hlc.Timestamp(in.uvarint()), Incarnation: in.uvarint()}
	return v, !in.bad && len(in.b) == 0
}

// TimeOf returns the time of an encoded record's version, or 0 if the bytes are too few for a record.
func TimeOf(encoded []byte) hlc.Timestamp {
	if len(encoded) <= fixedHeader {
		return 0
	}
	return hlc.Timestamp(binary.BigEndian.Uint64(encoded[2:]))
}

// Lasts reports whether an encoded record is a value that does not expire.
func Lasts(encoded []byte) bool {
	return len(encoded) > fixedHeader && Kind(encoded[1]&^flagLedger) == Value
}
