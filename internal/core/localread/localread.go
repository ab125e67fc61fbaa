// Package localread has the rules by which the proposer of a partition answers reads from its cache, without asking a replica. It reads no
// clock, and sends no message: the coordinator reports its rounds, and passes the time in. The numbers of rules are those of DESIGN.md.
package localread

import (
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

const (
	// MaxStaleness is the bound that the manual states: a local read sees every write that was acknowledged this long before it began.
	MaxStaleness = time.Second
	// lifetime is how long a confirmation counts. It allows for a boot-time clock that runs 10% slow.
	lifetime = MaxStaleness * 9 / 10
	// expiryMargin is by how much the clocks of replicas may differ from a ballot while all are in order.
	expiryMargin = time.Second
)

// Cache has rows as the proposer's last round has left them. Row returns nil for a row that is known to be absent. It is called
// concurrently with the rounds.
type Cache interface {
	Row(key []byte) (encoded []byte, cached bool)
}

// Confirmation is a round that has succeeded. The cache then has every write that was acknowledged before that round began.
type Confirmation struct {
	Ballot hlc.Timestamp
	Epoch  uint64
	// BeganAt is on the boot-time clock, which continues while the machine is suspended.
	BeganAt time.Duration
}

// View says which reads the cache of one partition may answer. The zero value is closed, and answers none.
// Only the proposer calls Confirm, Propose and Close. The other methods are safe for concurrent use.
type View struct {
	// state is nil while the view is closed.
	state atomic.Pointer[state]
	// openings counts how often the view was opened.
	openings  uint64
	renewedAt atomic.Int64
}

// state is an open view. It never changes.
type state struct {
	Confirmation
	opening uint64
	// proposed are the rows of the head that is being accepted. Those later than Ballot are not decided yet.
	proposed partition.Rows
}

// Confirm opens the view, or keeps it open.
// REQUIRES: the cache has the rows of the round, and the partition is not locked.
func (v *View) Confirm(c Confirmation) {
	if v.state.Load() == nil {
		v.openings++
	}
	v.state.Store(&state{Confirmation: c, opening: v.openings})
}

// Propose precedes the accept of a head with some rows.
func (v *View) Propose(rows partition.Rows) {
	if s := v.state.Load(); s != nil && !mutant.On("local-read-passes-a-proposal") {
		v.state.Store(&state{s.Confirmation, s.opening, rows})
	}
}

// Close refuses all reads until the next confirmation, including those that have begun.
func (v *View) Close() { v.state.Store(nil) }

// NeedsRenewal reports whether the caller should start a round, so that reads need not wait for one when the confirmation has run out.
// It is true for one caller in each half of a lifetime.
func (v *View) NeedsRenewal(now time.Duration) bool {
	s, renewedAt := v.state.Load(), v.renewedAt.Load()
	if s == nil || now-max(s.BeganAt, time.Duration(renewedAt)) < lifetime/2 {
		return false
	}
	return v.renewedAt.CompareAndSwap(renewedAt, int64(now))
}

// Read is one command or pipeline. All its rows are those of one round.
type Read struct {
	view  *View
	cache Cache
	began *state
	// nowMillis is the time of the cluster. It is derived from the ballot, so a jump of this node's clock does not change it.
	nowMillis int64
}

// Begin begins a read at a time of the boot-time clock, or reports that the read needs a round.
func (v *View) Begin(cache Cache, epoch uint64, session *Session, now time.Duration) (_ Read, ok bool) {
	s := v.state.Load()
	switch {
	case s == nil || s.Epoch != epoch:
		return Read{}, false
	case now-s.BeganAt >= lifetime && !mutant.On("local-read-outlives-its-confirmation"):
		return Read{}, false
	case int64(s.BeganAt) < session.notBefore.Load() && !mutant.On("local-read-misses-own-write"):
		return Read{}, false
	}
	return Read{v, cache, s, s.Ballot.Millis() + (now - s.BeganAt).Milliseconds()}, true
}

// Get returns the record of a key, or reports that the read needs a round. The kind of the record is record.Value only if it is live.
func (r Read) Get(key []byte) (_ record.Record, ok bool) {
	if row, found := r.began.proposed.Find(key); found && row.Time() > r.began.Ballot {
		return record.Record{}, false
	}
	encoded, cached := r.cache.Row(key)
	if now := r.view.state.Load(); !cached || now == nil || now.opening != r.began.opening {
		return record.Record{}, false
	}
	if encoded == nil {
		return record.Record{}, true
	}
	rec, err := partition.Row{Key: key, Record: encoded}.Decode()
	isLater := rec.Version.Time > r.began.Ballot && !mutant.On("local-read-mixes-rounds")
	if err != nil || isLater || rec.Locked() || r.isAboutToExpire(rec) {
		return record.Record{}, false
	}
	if !rec.IsLive(r.nowMillis) {
		return record.Record{Version: rec.Written()}, true
	}
	return rec, true
}

// isAboutToExpire reports whether a replica could judge the expiry of a record differently (rule 6).
func (r Read) isAboutToExpire(rec record.Record) bool {
	left := rec.ExpiresAt - r.nowMillis
	return rec.ExpiresAt != 0 && max(left, -left) <= expiryMargin.Milliseconds()
}

// Session is what a connection needs to see its own writes (rule 3). It is safe for concurrent use.
type Session struct {
	// notBefore is the earliest Confirmation.BeganAt that is sure to include these writes.
	notBefore atomic.Int64
}

// Wrote notes that a write has ended by now, and that the caches of this node may lack it.
func (s *Session) Wrote(now time.Duration) {
	for old := s.notBefore.Load(); old <= int64(now); old = s.notBefore.Load() {
		s.notBefore.CompareAndSwap(old, int64(now)+1)
	}
}

// Includes reports whether a cache has the write of a key with some timestamp, or a later write.
func Includes(cache Cache, key []byte, at hlc.Timestamp) bool {
	encoded, _ := cache.Row(key)
	if encoded == nil {
		return false
	}
	rec, err := partition.Row{Key: key, Record: encoded}.Decode()
	return err == nil && rec.Written().Latest() >= at
}
