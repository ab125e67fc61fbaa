package copier

import (
	"context"
	"errors"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/snapshot"
	snapshots "github.com/kvasirdb/kvasir/internal/node/snapshot"
)

const (
	// viewInterval is how long readers get the same snapshot, and how long a standby has to be unchanged before they need none.
	viewInterval = 500 * time.Millisecond
	// abandonedKeep is how long the snapshot from before a batch is kept if the copier ends within that batch.
	abandonedKeep = time.Hour
)

// standbyView tells the readers of a standby where they find whole transactions: see rule 10 of internal/core/snapshot/DESIGN.md. Like
// the head of the redo log it changes by compare-and-swap, so that an earlier copier cannot overwrite it.
type standbyView struct {
	*copier
	// published is what the view says. version is that of its record.
	published snapshot.StandbyView
	version   client.Version
	// takenAt is when the last attempt at a snapshot has ended.
	takenAt time.Time
	// appliedAt is when the last batch was complete. It is zero within a batch.
	appliedAt time.Time
}

// isNeeded reports whether the standby can have snapshots. Otherwise the view stays absent.
func (v *standbyView) isNeeded() bool { return v.Topology().CheckSnapshots(v.target) == nil }

// open takes the view over from earlier copiers.
func (v *standbyView) open(ctx context.Context) error {
	if !v.isNeeded() {
		return nil
	}
	stored, err := v.own.Get(ctx, snapshot.StandbyViewKey(v.target.ID), inLinks)
	if err == nil {
		v.version = stored.Receipt.Version
		v.published, err = snapshot.DecodeStandbyView(stored.Value)
	}
	if err != nil && !errors.Is(err, client.ErrNotFound) {
		return err
	}
	return v.publish(ctx, v.published)
}

func (v *standbyView) publish(ctx context.Context, view snapshot.StandbyView) (err error) {
	v.version, err = v.swap(ctx, snapshot.StandbyViewKey(v.target.ID), v.version, view.Encode())
	v.published = view
	return err
}

// beginBatch is called before the records change.
func (v *standbyView) beginBatch(ctx context.Context) error {
	v.appliedAt = time.Time{}
	isCurrent := v.published.Applying && time.Since(v.takenAt) < viewInterval
	if !v.isNeeded() || isCurrent {
		return nil
	}
	next := snapshot.StandbyView{Applying: true, Snapshot: v.published.Snapshot}
	// The snapshot is not released, and so lasts for some seconds, or while it is read. Without one the standby has to follow all the same.
	if taken, _, err := v.Snapshots.Take(ctx, v.target, snapshots.AllVnodes); err == nil {
		next.Snapshot = taken.Timestamp
	}
	v.takenAt = time.Now()
	return v.publish(ctx, next)
}

func (v *standbyView) endBatch() { v.appliedAt = time.Now() }

// restDue returns a channel that is ready when rest is to be called, or nil. The view may be nil.
func (v *standbyView) restDue() <-chan time.Time {
	if v == nil || !v.published.Applying {
		return nil
	}
	return time.After(time.Until(v.appliedAt.Add(viewInterval)))
}

// rest lets readers read the records as they are.
// REQUIRES: the batch of the redo log is applied.
func (v *standbyView) rest(ctx context.Context) error {
	if !v.published.Applying {
		return nil
	}
	return v.publish(ctx, snapshot.StandbyView{})
}

// close keeps the standby readable until the next copier begins, which may take long while the orchestrators have no leader.
func (v *standbyView) close(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), viewInterval)
	defer cancel()
	switch {
	case !v.published.Applying:
	case v.appliedAt.IsZero():
		_, _ = v.Snapshots.Keep(ctx, v.target, v.published.Snapshot, abandonedKeep) // otherwise readers are refused until then
	default:
		_ = v.rest(ctx) // likewise
	}
}
