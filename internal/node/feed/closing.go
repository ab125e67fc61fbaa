package feed

import (
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// This file says how far a reader asks the logs to close, and how much of that it evaluates (rule 19).

// closing is how far closed timestamps trail the present, and the step by which they advance. All readers close the same timestamps, so
// many cost no more than one.
type closing struct{ lag, step time.Duration }

var (
	slowClosing    = closing{changelog.MaxLag, closeInterval}
	usualClosing   = closing{changelog.UsualLag, 200 * time.Millisecond}
	cutoverClosing = closing{changelog.UsualLag, 50 * time.Millisecond}
)

// at returns the latest timestamp that is closed at a time.
func (c closing) at(nowMillis int64) hlc.Timestamp {
	at := nowMillis - c.lag.Milliseconds()
	return hlc.At(at-at%c.step.Milliseconds()) - 1
}

// assuredClosed returns the latest timestamp that every log closes now, however slowly its writes arrive.
func (s *Service) assuredClosed(ns *topology.Namespace) hlc.Timestamp {
	if ns.Cutover >= topology.Closing {
		return cutoverClosing.at(s.cfg.Clock.Now())
	}
	return slowClosing.at(s.cfg.Clock.Now())
}

func (r *reader) closing() closing {
	switch {
	case r.namespace.Cutover >= topology.Closing:
		return cutoverClosing
	case r.unordered: // nobody waits for its watermark
		return slowClosing
	}
	return usualClosing
}

// wantedClosed returns the timestamp that the reader asks the logs to close now.
func (r *reader) wantedClosed() hlc.Timestamp { return r.closing().at(r.cfg.Clock.Now()) }

// untilNextClose returns how long it is until wantedClosed returns a later time.
func (r *reader) untilNextClose() time.Duration {
	c := r.closing()
	return c.step - time.Duration((r.cfg.Clock.Now()-c.lag.Milliseconds())%c.step.Milliseconds())*time.Millisecond
}

// isReadFor reports whether another call for the same closed timestamp would bring no further closed rows.
func (s *source) isReadFor(wanted hlc.Timestamp) bool {
	return s.through >= wanted || (s.wanted >= wanted && s.through >= s.closed)
}

// settledUpTo returns up to when the closed rows are to be evaluated. It stops before a recent round that may still be decided, and before
// the locks of a recent transaction. To find out their fate, the reader would have to read their keys, and that may abort a transaction
// which is merely slow.
func (r *reader) settledUpTo(closed hlc.Timestamp) hlc.Timestamp {
	assured := r.assuredClosed(r.namespace)
	if !r.namespace.Conditional || closed <= assured {
		return closed
	}
	settled := closed
	for _, rows := range r.rows.byKey {
		for _, row := range slices.Backward(rows) {
			if row.Late || row.Time > closed {
				continue
			}
			if row.OnMajority() && row.Lock == 0 {
				break
			}
			settled = min(settled, row.Time-1)
		}
	}
	return max(settled, assured)
}
