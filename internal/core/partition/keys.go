package partition

import (
	"bytes"
	"encoding/binary"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// Where a rule groups keys, those that begin with eight bytes 0xFF are reserved. They sort after all keys of users.
//
//	reserved 'h' partition key            the head
//	reserved 'r' time(8) partition key    a page of the ledger
const (
	reserved     = "\xff\xff\xff\xff\xff\xff\xff\xff"
	headPrefix   = reserved + "h"
	ledgerPrefix = reserved + "r"
)

// HeadKey returns the key of a partition's head.
func HeadKey(partition []byte) []byte { return append([]byte(headPrefix), partition...) }

func ledgerPageKey(partition []byte, latest hlc.Timestamp) []byte {
	return append(binary.BigEndian.AppendUint64([]byte(ledgerPrefix), uint64(latest)), partition...)
}

func ofReserved(key []byte) []byte {
	skip := len(headPrefix)
	if bytes.HasPrefix(key, []byte(ledgerPrefix)) {
		skip += 8
	}
	return key[min(skip, len(key)):]
}

// Reserves reports whether users can neither read nor write a key.
func (r Rule) Reserves(key []byte) bool { return r.Groups() && bytes.HasPrefix(key, []byte(reserved)) }

// IsHead reports whether a key is that of a head.
func (r Rule) IsHead(key []byte) bool { return r.Groups() && bytes.HasPrefix(key, []byte(headPrefix)) }

// UserEnd returns the end of a range, lowered so that the range has no reserved keys. An empty end means no end.
func (r Rule) UserEnd(end []byte) []byte {
	if r.Groups() && (len(end) == 0 || string(end) > reserved) {
		return []byte(reserved)
	}
	return end
}

// HeadRange returns a range with the heads of all partitions that have keys in [start, end).
func (r Rule) HeadRange(start, end []byte) (lower, upper []byte) {
	if r.kind != byPrefix || len(end) == 0 {
		return HeadKey(nil), record.PrefixEnd(HeadKey(nil))
	}
	first, _ := r.Of(start)
	return HeadKey(first), HeadKey(end)
}
