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
//	reserved 'l' partition key                     the Lock of a large program
//	reserved 'm' partition key                     the Holder of a transaction's lock
//	reserved 'r' time(8) partition key             a page of the ledger
//	reserved 's' log(8) number(4) partition key    a segment of a Log
//	reserved 't' partition key                     the RangeTombstones
const (
	reserved         = "\xff\xff\xff\xff\xff\xff\xff\xff"
	pagePrefix       = reserved + "c"
	headPrefix       = reserved + "h"
	lockPrefix       = reserved + "l"
	holderPrefix     = reserved + "m"
	ledgerPrefix     = reserved + "r"
	segmentPrefix    = reserved + "s"
	tombstonesPrefix = reserved + "t"
)

// HeadKey returns the key of a partition's head.
func HeadKey(partition []byte) []byte { return append([]byte(headPrefix), partition...) }

// OfHead is the inverse of HeadKey.
func OfHead(head []byte) []byte { return ofReserved(head) }

// LockKey returns the key of the Lock of the partition with a head.
func LockKey(head []byte) []byte { return append([]byte(lockPrefix), OfHead(head)...) }

// IsLock reports whether a key of a namespace with heads is that of a Lock.
func IsLock(key []byte) bool { return bytes.HasPrefix(key, []byte(lockPrefix)) }

// HolderKey returns the key of the Holder of the partition with a head.
func HolderKey(head []byte) []byte { return append([]byte(holderPrefix), OfHead(head)...) }

// IsHolderKey reports whether a key of a namespace with heads is that of a Holder.
func IsHolderKey(key []byte) bool { return bytes.HasPrefix(key, []byte(holderPrefix)) }

// IsAnyLock reports whether a key of a namespace with heads is that of a Lock or a Holder.
func IsAnyLock(key []byte) bool { return IsLock(key) || IsHolderKey(key) }

// CoordinatorKey stands in the place of a head for the programs that use several partitions. Nothing is stored under it. Its partition is
// that of HeadKey(nil), whose proposer coordinates them.
var CoordinatorKey = []byte(reserved + "x")

// TombstonesKey returns the key of the RangeTombstones of the partition with a head.
func TombstonesKey(head []byte) []byte { return append([]byte(tombstonesPrefix), OfHead(head)...) }

// IsTombstonesKey reports whether a key of a namespace with heads is that of RangeTombstones.
func IsTombstonesKey(key []byte) bool { return bytes.HasPrefix(key, []byte(tombstonesPrefix)) }

// SegmentKey returns the key of a segment of a Log.
func SegmentKey(head []byte, log uint64, number int) []byte {
	return append(binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64([]byte(segmentPrefix), log), uint32(number)), OfHead(head)...)
}

func isSegment(key []byte) bool { return bytes.HasPrefix(key, []byte(segmentPrefix)) }

// ExpiringLogs is the least identifier of the logs whose segments expire. Somebody has to delete the others.
const ExpiringLogs = 1 << 63

// SegmentRange returns a range with the segments of all partitions that do not expire.
func SegmentRange() (start, end []byte) { return []byte(segmentPrefix), []byte(segmentPrefix + "\x80") }

func ledgerPageKey(partition []byte, latest hlc.Timestamp) []byte {
	return append(binary.BigEndian.AppendUint64([]byte(ledgerPrefix), uint64(latest)), partition...)
}

func isLedgerPage(key []byte) bool { return bytes.HasPrefix(key, []byte(ledgerPrefix)) }

func ofReserved(key []byte) []byte {
	skip := len(headPrefix)
	if isLedgerPage(key) {
		skip += 8
	} else if isSegment(key) {
		skip += 12
	} else if IsPage(key) {
		skip = PageKeyBytes
	}
	return key[min(skip, len(key)):]
}

// Reserves reports whether users can neither read nor write a key.
func (r Rule) Reserves(key []byte) bool { return r.Groups() && IsReserved(key) }

// IsReserved is Reserves for a caller that does not know the rule.
func IsReserved(key []byte) bool { return bytes.HasPrefix(key, []byte(reserved)) }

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
	hasPages := len(end) == 0 || string(end) > reserved // those of all partitions follow the keys of users
	if r.kind != byPrefix || hasPages {
		return HeadKey(nil), record.PrefixEnd(HeadKey(nil))
	}
	first, _ := r.Of(start)
	return HeadKey(first), HeadKey(end)
}
