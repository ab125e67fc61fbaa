package partition

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// Row is a key of a partition with its encoded record.
type Row struct {
	Key, Record []byte
	// Note is an encoded changelog.Note. Only a row that its head has written can have one.
	Note []byte
}

// Time returns that of the row's version: in a head, the ballot that wrote it; in a store, the ballot that it was flushed from.
func (r Row) Time() hlc.Timestamp { return record.TimeOf(r.Record) }

// Decode returns the record with the ballot that wrote it.
func (r Row) Decode() (record.Record, error) {
	rec, err := record.Decode(r.Record)
	if err != nil {
		return rec, fmt.Errorf("row %q: %w", r.Key, err)
	}
	return rec.Unstamped(), nil
}

// Append appends the encoding of a row: key, record and note, each after its length as a uvarint.
func (r Row) Append(dst []byte) []byte {
	for _, part := range [...][]byte{r.Key, r.Record, r.Note} {
		dst = append(binary.AppendUvarint(dst, uint64(len(part))), part...)
	}
	return dst
}

// Rows are in the order of their keys. Encoded one after the other, they are the payload of a head.
type Rows []Row

// Encode returns the encoding of rows.
func (rows Rows) Encode() []byte {
	b := make([]byte, 0, rows.BytesAfter(0))
	for _, r := range rows {
		b = r.Append(b)
	}
	return b
}

// DecodeRows parses encoded rows, which alias b. The error is record.ErrCorrupt.
func DecodeRows(b []byte) (Rows, error) {
	count := 0
	for rest := b; len(rest) > 0 || count%3 != 0; count++ {
		size, n := binary.Uvarint(rest)
		if n <= 0 || size > uint64(len(rest)-n) {
			return nil, fmt.Errorf("%w: bad rows of a partition", record.ErrCorrupt)
		}
		rest = rest[n+int(size):]
	}
	next := func() (part []byte) {
		size, n := binary.Uvarint(b)
		if b = b[n:]; size > 0 {
			part, b = b[:size:size], b[size:]
		}
		return part
	}
	rows := make(Rows, count/3)
	for i := range rows {
		rows[i] = Row{next(), next(), next()}
	}
	return rows, nil
}

// Find returns the row of a key.
func (rows Rows) Find(key []byte) (Row, bool) {
	if i, ok := slices.BinarySearchFunc(rows, key, func(r Row, key []byte) int { return bytes.Compare(r.Key, key) }); ok {
		return rows[i], true
	}
	return Row{}, false
}

// Record returns the record of a key. Its kind is 0 if there is none.
func (rows Rows) Record(key []byte) (record.Record, error) {
	if row, ok := rows.Find(key); ok {
		return row.Decode()
	}
	return record.Record{}, nil
}

// BytesAfter returns about the encoded size of the rows that are later than a time.
func (rows Rows) BytesAfter(t hlc.Timestamp) (size int) {
	for _, r := range rows {
		if r.Time() > t {
			size += len(r.Key) + len(r.Record) + len(r.Note) + 8
		}
	}
	return size
}

// Stamped returns the rows of a head that are later than a time, as they are stored (rule 6).
func (rows Rows) Stamped(head record.Version, after hlc.Timestamp) (out Rows, _ error) {
	for _, r := range rows {
		if r.Time() <= after {
			continue
		}
		if r.Time() != head.Time {
			rec, err := r.Decode()
			if err != nil {
				return nil, err
			}
			r.Record = record.Encode(rec.Stamped(head))
		}
		out = append(out, r)
	}
	return out, nil
}

// merge returns the rows of a and b. Of two with one key it keeps that of b if replaces says so.
func merge(a, b Rows, replaces func(a, b Row) bool) Rows {
	if len(b) == 0 {
		return a
	}
	out := make(Rows, 0, len(a)+len(b))
	for len(a) > 0 && len(b) > 0 {
		order := bytes.Compare(a[0].Key, b[0].Key)
		if order > 0 || order == 0 && replaces(a[0], b[0]) {
			out = append(out, b[0])
		} else {
			out = append(out, a[0])
		}
		if order <= 0 {
			a = a[1:]
		}
		if order >= 0 {
			b = b[1:]
		}
	}
	return append(append(out, a...), b...)
}

// With returns the rows and another one.
func (rows Rows) With(row Row) Rows { return merge(rows, Rows{row}, always) }

func always(_, _ Row) bool { return true }

// LogRows returns what a replica adds to its log of changes when it accepts a head: a row for each key that the head has written, as if
// that key had had the round (rule 12).
func LogRows(vnode uint32, head record.Record) ([]changelog.Row, error) {
	return SelectLogRows(vnode, head, func([]byte) bool { return true })
}

// SelectLogRows is LogRows for some keys. It does not decode the other rows.
func SelectLogRows(vnode uint32, head record.Record, selects func(key []byte) bool) (out []changelog.Row, _ error) {
	rows, err := DecodeRows(head.Payload)
	for _, r := range rows {
		if r.Time() != head.Version.Time || isLedgerPage(r.Key) || isSegment(r.Key) || !selects(r.Key) {
			continue
		}
		rec, err := r.Decode()
		if err != nil {
			return nil, err
		}
		row := changelog.NewRow(vnode, r.Key, rec, r.Note)
		if IsHolderKey(r.Key) {
			logHolder(&row, rec)
		}
		out = append(out, row)
	}
	return out, err
}
