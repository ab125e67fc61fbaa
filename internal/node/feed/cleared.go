package feed

import (
	"bytes"
	"context"
	"errors"
	"slices"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// Range tombstones delete keys that the log does not name. Kvasir's own tools ask for that change as it is. Every other consumer already
// knows one way to learn that keys are gone: a new list. So its watch stops at the range tombstones, and sends one (rule 21).

// errCleared ends the following of a watch that has met range tombstones.
var errCleared = errors.New("the keys of the watch were cleared")

// isClearing reports whether a change is one of range tombstones.
func (w *watch) isClearing(c *change) bool { return w.heads && partition.IsTombstonesKey(c.Key) }

// addClearing adds a change of range tombstones, or makes the next flush of the watch fail with errCleared.
func (w *watch) addClearing(c *change) {
	switch {
	case w.req.GetRangeTombstones():
		w.changes = append(w.changes, c.Change)
	case w.clears(c) && !mutant.On("watch-ignores-clearing"):
		w.cleared = c
	}
}

// clears reports whether a change of range tombstones may delete keys of the watch. An unordered watch may have skipped earlier ones.
func (w *watch) clears(c *change) bool {
	all := partition.DecodeRangeTombstones(c.Value)
	return len(all) == 0 || slices.ContainsFunc(all.RangesSince(min(all.Latest(), w.watermark)), func(r partition.KeyRange) bool {
		return bytes.Compare(w.keys.start, r.End) < 0 && (len(w.keys.end) == 0 || bytes.Compare(r.Start, w.keys.end) < 0)
	})
}

// listAfterClearing continues a watch that has met range tombstones.
func (w *watch) listAfterClearing(ctx context.Context) error {
	c := w.cleared
	if w.req.GetNoList() {
		return kverror.Errorf(codes.FailedPrecondition, kverror.ReasonTokenTooOld,
			"FLUSHDB or FLUSHALL has deleted many keys of namespace %s at %s, and the log does not name them. Without --no-list, all present records are sent first", w.namespace, w.timeText(c.at))
	}
	w.cleared, w.listedClearing = nil, c
	return w.sendSnapshot(ctx, "flushed")
}

// passClearing moves the position of a list past the range tombstones that have caused it. The list has all earlier writes, since a partition
// decides them in order, and a flush locks all shards. From an earlier position, the watch would put deleted keys back, and then need another
// list. The range tombstones of the other shards stand at the same time, so they are passed, too.
func (w *watch) passClearing() {
	if c := w.listedClearing; c != nil {
		w.watermark = max(w.watermark, c.at)
		w.listedClearing = nil
	}
}

// rewindClearing takes range tombstones from before the end of a watch into account.
func (changed *rewound) rewindClearing(c *change) {
	all := partition.DecodeRangeTombstones(c.Value)
	for key := range changed.byKey {
		if all.At([]byte(key)) == all.Latest() {
			changed.remember(key, deletionAt(c.version))
		}
	}
}

func deletionAt(version record.Version) *change {
	return &change{Change: &kvv1.Change{Deleted: true}, version: version}
}
