package partition

import (
	"bytes"
	"encoding/binary"

	"github.com/cespare/xxhash/v2"

	"github.com/kvasirdb/kvasir/internal/core/record"
)

// A timer asks for work on a Compound at some time. It is a page that no value owns, and its value is the key of the Compound. The timers
// of a vnode are in the order of their times, so finding those that are due takes one seek.
//
//	ID      timerMark(6) time(6)
//	number  a hash of the key

// timerMark is not all zeros, which is the ID of the notes that keyspace events watch.
const timerMark = "\x00\x00\x00\x00\x00\x01"

const timerPrefix = pagePrefix + timerMark

// LastTimerMillis is the latest time of a timer, in the year 10889.
const LastTimerMillis = 1<<48 - 1

// TimersFrom returns the least key of the timers that are due at a time or later.
// REQUIRES: 0 <= millis <= LastTimerMillis.
func TimersFrom(millis int64) []byte {
	return append([]byte(timerPrefix), binary.BigEndian.AppendUint64(nil, uint64(millis))[2:]...)
}

// TimersEnd returns the end of the range of all timers.
func TimersEnd() []byte { return record.PrefixEnd([]byte(timerPrefix)) }

// TimerKey returns the key of the timer of a key for a time.
func (r Rule) TimerKey(owner []byte, millis int64) []byte {
	return r.PageKey(owner, TimersFrom(millis)[len(pagePrefix):], xxhash.Sum64(owner))
}

// IsTimer reports whether a key of a namespace with heads is that of a timer.
func IsTimer(key []byte) bool { return IsPage(key) && bytes.HasPrefix(key, []byte(timerPrefix)) }

// TimerMillis returns when a timer is due.
// REQUIRES: IsTimer.
func TimerMillis(key []byte) int64 {
	return int64(binary.BigEndian.Uint64(key[len(timerPrefix)-2:]) & LastTimerMillis)
}
