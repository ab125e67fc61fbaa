package storage

import (
	"sync/atomic"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
)

// Overtaken is a write whose key had a later record on disk before the write arrived. The join has kept that record.
//
// Two clients may write a key one after the other through coordinators whose clocks differ. If the second write has the
// earlier time, it would be acknowledged and lost. Its coordinator learns that from Commit.Overtaken, and writes again with a
// later version. Records that are visible and not yet on disk do not count: nobody can have been told of them, so that their
// writes and this one are concurrent. This keeps most writes of a busy key out of it.
type Overtaken struct {
	// Index is that of the write.
	Index int
	// By is the time of the later record, or a later time.
	By hlc.Timestamp
}

// Overtaken returns the first-hand and linked writes that were overtaken.
func (c *Commit) Overtaken() []Overtaken { return c.overtaken }

// syncedTimes has, for each group of keys, the latest time of a record that is on disk, apart from those up to the floor of
// the stripe. Most writes are later than both, so that nothing has to be read.
type syncedTimes [slots]atomic.Uint64

func (s *syncedTimes) raise(slot int, t hlc.Timestamp) {
	for {
		if old := s[slot].Load(); uint64(t) <= old || s[slot].CompareAndSwap(old, uint64(t)) {
			return
		}
	}
}

// overtakenBy returns the time of a key's record on disk if that is later than a write, and otherwise 0.
// REQUIRES: the latch of the key is held, and the write was not added to the batch yet.
func (s *Store) overtakenBy(c *Commit, k storeKey, w *Write) hlc.Timestamp {
	st := s.latches.at(k)
	synced := max(hlc.Timestamp(st.synced[k.slot()].Load()), st.mu.floor)
	if w.Decoded.Version.Time > synced {
		return 0
	}
	if s.Quarantines.Covers(w.Place()) {
		return synced // the key's record may be among those that were lost
	}
	e := entry{}
	if s.latches.cacheable(k.bytes) {
		e = st.known(k.bytes)
	}
	if !e.exact {
		var err error
		if e.version, err = s.storedBefore(c, k, w); err != nil {
			return synced
		}
	}
	if e.version.Compare(w.Decoded.Version) <= 0 || w.Site != 0 && e.version.Site() != w.Site {
		return 0
	}
	return e.version.Time
}
