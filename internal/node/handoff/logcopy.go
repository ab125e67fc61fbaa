package handoff

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// copyLogs gives a vnode that is filled the rows of its sources' logs of changes. Otherwise no log would have the writes of the
// evening once all machines have been replaced in a night. It comes after the records, so that none of these lacks its row.
func (f *Filler) copyLogs(ctx context.Context, t *topology.Topology, j job, ns *topology.Namespace, sources []uint64) error {
	if !ns.Feed.On() || j.slot < 0 {
		return nil
	}
	log, err := f.cfg.Log(ns)
	if err != nil {
		return err
	}
	var begins hlc.Timestamp
	switch {
	case !j.old && len(sources) < f.sourcesWanted(j, ns): // replicas were declared lost
		begins = f.cfg.Now()
	case j.Keep:
		begins = log.Begins(j.Vnode)
	}
	for _, source := range sources {
		theirs, err := f.copyLog(ctx, t, j, storage.Place{Namespace: ns.ID, Vnode: j.Vnode}, source, log)
		if err != nil {
			return fmt.Errorf("copy the log of %s: %w", t.NodeName(source), err)
		}
		begins = max(begins, theirs)
	}
	return log.Copied(j.Vnode, begins)
}

// logCopyAhead is how far beyond this node's clock the rows of a source usually reach at most.
const logCopyAhead = time.Second

// copyLog copies the rows that one source has now, and returns after when these are all.
//
// It must not follow the end of the log, which clients may extend faster than it copies. So it stops at a time just ahead of the present.
// The source has rows beyond that time only if a clock is wrong. They are copied first, before the present reaches them.
func (f *Filler) copyLog(ctx context.Context, t *topology.Topology, j job, place storage.Place, source uint64, into *storage.Log) (begins hlc.Timestamp, _ error) {
	end := hlc.At(f.cfg.Now().Millis() + logCopyAhead.Milliseconds())
	if mutant.On("log-copy-chases-its-end") {
		end = hlc.Max - 1
	}
	laterBegins, err := f.copyRows(ctx, t, j, place, source, into, end, hlc.Max)
	if err != nil {
		return 0, err
	}
	begins, err = f.copyRows(ctx, t, j, place, source, into, 0, end)
	return max(begins, laterBegins), err
}

// copyRows copies the rows of one source with times in (after, until], and returns after when the source has all rows.
func (f *Filler) copyRows(ctx context.Context, t *topology.Topology, j job, place storage.Place, source uint64, into *storage.Log, after, until hlc.Timestamp) (begins hlc.Timestamp, _ error) {
	sourceSlot := slices.IndexFunc(t.Ring[j.Vnode].Slots, func(s topology.Slot) bool { return s.Node == source || s.Incoming == source })
	for !f.cfg.Store.Disk.Short() { // else the space is for records
		reply, err := f.call(ctx, source, &replicav1.Call{Epoch: t.Epoch, Operation: &replicav1.Call_Changes{Changes: &replicav1.Changes{
			Namespace: place.Namespace, Vnodes: []uint32{place.Vnode}, After: uint64(after), Until: uint64(until), LimitBytes: batchBytes,
			Rows: replicav1.Changes_ROWS_WRITES_AND_TRACES,
		}}})
		if reply.GetChanges().GetKeepsTraces() {
			err = into.KeepTraces()
		}
		if err == nil {
			err = f.storeRows(ctx, j, sourceSlot, into, reply.GetChanges().GetRows())
		}
		if err != nil {
			return 0, err
		}
		for _, b := range reply.GetChanges().GetBegins() {
			begins = max(begins, hlc.Timestamp(b))
		}
		if after = hlc.Timestamp(reply.GetChanges().GetCut()); after == 0 {
			return begins, nil
		}
	}
	return f.cfg.Now(), nil
}

func (f *Filler) storeRows(ctx context.Context, j job, sourceSlot int, log *storage.Log, page []*replicav1.Row) (err error) {
	if len(page) == 0 || mutant.On("feed-copy") {
		return nil
	}
	rows, size := make([]*changelog.Row, len(page)), 0
	for i, r := range page {
		if rows[i], err = changelog.Decode(r.GetVnode(), hlc.Timestamp(r.GetTime()), r.GetKey(), r.GetContent()); err != nil {
			return err
		}
		if rows[i].Trace {
			rows[i].Slots = rows[i].Votes(sourceSlot)
		}
		size += len(r.GetKey()) + len(r.GetContent())
	}
	if err := f.waitToStore(ctx, j, size); err != nil {
		return err
	}
	return log.Add(rows)
}
