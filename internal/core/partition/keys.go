package partition

import (
	"bytes"
	"encoding/binary"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// Where a rule groups keys, those that begin with eight bytes 0xFF are reserved. They sort after all keys of users.
//
//	reserved 'c' id(12) number(8) partition key    a page of a Compound
//	reserved 'h' partition key                     the head
//	reserved 'r' time(8) partition key             a page of the ledger
const (
	reserved     = "\xff\xff\xff\xff\xff\xff\xff\xff"
	pagePrefix   = reserved + "c"
	headPrefix   = reserved + "h"
	ledgerPrefix = reserved + "r"
)

// HeadKey returns the key of a partition's head.
func HeadKey(partition []byte) []byte { return append([]byte(headPrefix), partition...) }

func ledgerPageKey(partition []byte, latest hlc.Timestamp) []byte {
	return append(binary.BigEndian.AppendUint64([]byte(ledgerPrefix), uint64(latest)), partition...)
}

func isLedgerPage(key []byte) bool { return bytes.HasPrefix(key, []byte(ledgerPrefix)) }

func ofReserved(key []byte) []byte {
	skip := len(headPrefix)
	if isLedgerPage(key) {
		skip += 8
	} else if IsPage(key) {
		skip = PageKeyBytes
	}
	return key[min(skip, len(key)):]
}

// Reserves reports whether users can neither read nor write a key.
func (r Rule) Reserves(key []byte) bool { return r.Groups() && bytes.HasPrefix(key, []byte(reserved)) }

// IsHead reports whether a key is that of a head.
func (r Rule) IsHead(key []byte) bool { return r.Groups() && bytes.HasPrefix(key, []byte(headPrefix)) }

// UserEnd returns the end of a range, lowered so that the range has no reserved keys. An empty end means no end.
func (r Rule) UserEnd(end []byte) []byte { return r.lower(end, reserved) }

// RawEnd is UserEnd for a range that includes the pages of compound values.
func (r Rule) RawEnd(end []byte) []byte { return r.lower(end, headPrefix) }

func (r Rule) lower(end []byte, limit string) []byte {
	if r.Groups() && (len(end) == 0 || string(end) > limit) {
		return []byte(limit)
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
