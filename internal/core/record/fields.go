package record

import (
	"encoding/binary"
	"fmt"
	"iter"
)

// Fields are the optional parts of a Record, in the order of their numbers. Software keeps those that it does not know, and joins and
// copies them with the rest. So a new one needs no new format, only a number and a case in checkField. Numbers are never reused. A write
// makes a new record, without the fields of the previous one, unless it copies them.
//
// A record with fields has format 2.
type Fields []byte

const (
	// The fields of transactions: see package txn.
	fieldLock          = 1
	fieldCommitRecords = 2
	// fieldReplies has the Replies of the requests in the ledger.
	fieldReplies = 3
	// The fields of partitions: see partition.go.
	fieldOpenHead = 4
	fieldOrigin   = 5
	// fieldBase is for Record.Base.
	fieldBase = 6
	// fieldLeftOut is for Record.LeftOut.
	fieldLeftOut = 7
)

// checkField returns an error if the content of a known field cannot be decoded.
func checkField(number uint64, content []byte) error {
	ok := true
	switch number {
	case fieldLock:
		_, ok = decodeLock(content)
	case fieldCommitRecords:
		in := reader{b: content}
		for len(in.b) > 0 {
			in.commitRecord()
		}
		ok = len(content) > 0 && !in.bad
	case fieldOrigin:
		_, ok = originOf(content, 0)
	case fieldLeftOut:
		in := reader{b: content}
		for len(in.b) > 0 {
			in.key()
		}
		ok = len(content) > 0 && !in.bad
	case fieldBase:
		in := reader{b: content}
		ok = in.uvarint() > 0 && len(in.b) == 0
	}
	if !ok {
		return fmt.Errorf("%w: bad field %d", ErrCorrupt, number)
	}
	return nil
}

// All returns the fields, as numbers and contents.
func (f Fields) All() iter.Seq2[uint64, []byte] {
	return func(yield func(uint64, []byte) bool) {
		for b := []byte(f); len(b) > 0; {
			number, content, rest, ok := nextField(b)
			if !ok || !yield(number, content) {
				return
			}
			b = rest
		}
	}
}

// Get returns the content of a field, or nil if there is none.
func (f Fields) Get(number uint64) []byte {
	for n, content := range f.All() {
		if n == number {
			return content
		}
	}
	return nil
}

// With returns the fields with another content of one, or without that if the content is nil. The fields themselves do not
// change.
func (f Fields) With(number uint64, content []byte) Fields {
	if content == nil && f.Get(number) == nil {
		return f
	}
	out := make(Fields, 0, len(f)+len(content)+binary.MaxVarintLen64)
	put := func(n uint64, c []byte) {
		out = append(binary.AppendUvarint(binary.AppendUvarint(out, n), uint64(len(c))), c...)
	}
	for n, c := range f.All() {
		if content != nil && n > number {
			put(number, content)
			content = nil
		}
		if n != number {
			put(n, c)
		}
	}
	if content != nil {
		put(number, content)
	}
	if len(out) == 0 {
		return nil
	}
	return out
}

// nextField splits the first field off. The encoding of one is its number, which is not 0, and its length as uvarints, then its
// content.
func nextField(b []byte) (number uint64, content, rest []byte, ok bool) {
	number, b, ok = uvarint(b)
	if !ok || number == 0 {
		return 0, nil, nil, false
	}
	size, b, ok := uvarint(b)
	if !ok || size > uint64(len(b)) {
		return 0, nil, nil, false
	}
	return number, b[:size:size], b[size:], true
}

// appendFields encodes fields with their length.
func appendFields(dst []byte, f Fields) []byte {
	return append(binary.AppendUvarint(dst, uint64(len(f))), f...)
}

var errBadFields = fmt.Errorf("%w: bad fields", ErrCorrupt)

// decodeFields returns the fields, and what follows them.
func decodeFields(b []byte) (Fields, []byte, error) {
	size, b, ok := uvarint(b)
	if !ok || size == 0 || size > uint64(len(b)) {
		return nil, nil, errBadFields
	}
	f, last := Fields(b[:size:size]), uint64(0)
	for rest := []byte(f); len(rest) > 0; {
		number, content, after, ok := nextField(rest)
		if !ok || number <= last {
			return nil, nil, errBadFields
		}
		if err := checkField(number, content); err != nil {
			return nil, nil, err
		}
		last, rest = number, after
	}
	return f, b[size:], nil
}
