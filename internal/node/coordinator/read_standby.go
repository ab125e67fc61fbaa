package coordinator

import (
	"context"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/snapshot"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// ReadWhole has a function read a namespace so that it sees whole transactions, even if that is a standby. The function has to read the
// snapshot with the timestamp that it is given, or the present records if that is 0. It may be called again, and the last call counts.
// See rule 10 of internal/core/snapshot/DESIGN.md.
func (c *Coordinator) ReadWhole(ctx context.Context, ns *topology.Namespace, read func(snapshot uint64) error) error {
	if !ns.HasStandbyView() {
		return read(0)
	}
	return c.readWhole(c.ownGoroutine(ctx), ns, read)
}

// standbyPause is how long a reader waits for the copier's next snapshot, and standbyPauses how often.
const standbyPause, standbyPauses = 100 * time.Millisecond, 10

func (c *Coordinator) readWhole(r *run, ns *topology.Namespace, read func(snapshot uint64) error) error {
	if !ns.HasStandbyView() || mutant.On("standby-read-torn") {
		return read(0)
	}
	view, version, err := c.standbyView(r, ns)
	for pauses := 0; err == nil; {
		switch {
		case !view.Applying:
			failure, before := read(0), version
			view, version, err = c.standbyView(r, ns)
			if err == nil && version == before {
				return failure
			}
			continue
		case view.Snapshot != 0:
			if err := read(uint64(view.Snapshot)); reasonOf(err) != kverror.ReasonSnapshotGone {
				return err
			}
		}
		pauses++
		if pauses > standbyPauses {
			return kverror.Errorf(codes.Unavailable, kverror.ReasonNoSnapshot,
				"standby %s is applying changes, and has no snapshot from before them: try again, or see kvctl standby ls", ns.Name)
		}
		r.sleep(standbyPause)
		view, version, err = c.standbyView(r, ns)
	}
	return err
}

func (c *Coordinator) standbyView(r *run, ns *topology.Namespace) (snapshot.StandbyView, record.Version, error) {
	links := c.cfg.Fence.Topology().Namespace(topology.LinksNamespace)
	if links == nil { // no copier has begun
		return snapshot.StandbyView{}, record.Version{}, nil
	}
	d, err := c.readAfterPush(r, links, snapshot.StandbyViewKey(ns.ID))
	if err != nil {
		return snapshot.StandbyView{}, record.Version{}, err
	}
	view, err := snapshot.DecodeStandbyView(d.record.Payload)
	return view, d.record.Written(), err
}
