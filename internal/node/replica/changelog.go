package replica

import (
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// This file writes and reads the log of changes. The numbers of rules are those of internal/node/feed/DESIGN.md.

// addRows gives a write its rows if the namespace has a log, or refuses it because of the closed timestamp (rules 2 and 4).
// REQUIRES: between BeginApply and End.
func (f *frame) addRows(w *storage.Write, ns *topology.Namespace, op *replicav1.Apply) (err error) {
	if !ns.Feed.On() || op.GetFilling() || w.NoBallot { // the rows of a partition are logged with their head
		return nil
	}
	slots := f.topology.Slots(w.Vnode, ns.Wide())
	slot := slices.IndexFunc(slots, func(s quorum.Slot) bool { return s.Write[0] == f.cfg.Self || s.Write[1] == f.cfg.Self })
	if slot < 0 {
		return nil // a copy for reports
	}
	// In a conditional namespace only decided records are repaired, of which a majority has rows. But with earlier releases, the two
	// nodes of a slot copy everything from each other, and that may decide it.
	if ns.Conditional && op.GetSource() == replicav1.Source_SOURCE_REPAIR && slots[slot].Write[1] == 0 {
		return nil
	}
	w.IfNew = op.GetSource() != replicav1.Source_SOURCE_FIRST_HAND
	switch {
	case !ns.Partition.IsHead(w.Key):
		w.Rows = []changelog.Row{changelog.NewRow(w.Vnode, w.Key, w.Decoded, op.GetNote())}
	case mutant.On("head-not-logged"):
	case w.Decoded.IsOpenHead() && !w.IfNew && !ns.Feed.KeysOnly && f.cfg.Store.Logs.Of(ns.ID).KeepsRounds():
		w.Rows, w.IsRound = []changelog.Row{changelog.NewRow(w.Vnode, w.Key, w.Decoded, nil)}, true
	default: // its rows may be late, or lack their values
		w.Rows, err = partition.LogRows(w.Vnode, w.Decoded)
	}
	for i := 0; i < len(w.Rows) && err == nil; i++ {
		row := &w.Rows[i]
		row.Need, row.Restored = uint8(quorum.Majority.Need(ns.N)), op.GetRestored()
		if s := slots[slot]; s.Read == f.cfg.Self && s.Write[1] == 0 && slot < ns.N && !(ns.Conditional && ns.AlsoN != 0) {
			row.Slots = 1 << slot
		}
		err = f.placeRow(w, row)
		// A reader takes the value of a late row from the current record, unless that has expired and was collected. Leaving it out
		// halves what a replica writes while it catches up with hints or a link.
		if ns.Feed.KeysOnly || row.Late && !ns.Conditional && row.Record.ExpiresAt == 0 {
			row.DropValues()
		}
	}
	return err
}

// placeRow checks the time of a row against the closed timestamp, and moves a late row to the present.
func (f *frame) placeRow(w *storage.Write, row *changelog.Row) error {
	log := f.cfg.Store.Logs.Of(w.Namespace)
	closed, arrived := log.Closed(), hlc.At(f.cfg.Clock.Now())
	isRecent := row.Time > changelog.Before(arrived, changelog.MaxLag) && !row.Restored
	if log != nil && (isRecent || !w.IfNew) {
		log.Delays.Note(row.Time, arrived)
	}
	switch {
	case !w.IfNew && row.Time > closed:
		return nil
	case !w.IfNew && !mutant.On("feed-refuse"):
		f.refusedClosed.Add(1)
		e := kverror.Errorf(codes.Aborted, kverror.ReasonBelowPromise, "%s has delivered all writes up to %s to watches, and this one has %s",
			f.topology.NodeName(f.cfg.Self), closed, row.Time)
		e.Promise = uint64(closed)
		return e
	case row.Time > closed && isRecent:
		return nil
	case mutant.On("feed-late"):
		w.Rows, w.IsRound = nil, false
		return nil
	}
	now, err := f.cfg.Clock.Tick()
	row.Time, row.Late = max(now, closed+1), true
	return err
}

// RefusedClosed returns how many calls were refused because a log was closed.
func (r *Replica) RefusedClosed() uint64 { return r.refusedClosed.Load() }

// Log returns the log of a namespace that has a feed. It begins once writes without a row can no longer come, even after a crash.
func (r *Replica) Log(ns *topology.Namespace) (*storage.Log, error) {
	log := r.cfg.Store.Logs.Open(ns.ID)
	if ns.HasHeads() && r.cfg.Fence.Topology().Version >= topology.VersionRoundEntries {
		if err := log.KeepRounds(); err != nil {
			return nil, err
		}
	}
	switch {
	case log.Since() == ns.Feed.Since:
		return log, nil
	case ns.Feed.FromCreation:
		return log, log.Begin(ns.Feed.Since, 0)
	case r.cfg.Applied() < ns.Feed.Since:
		return nil, kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "%s has not begun the log of namespace %s yet", r.cfg.Fence.Topology().NodeName(r.cfg.Self), ns.Name)
	}
	return log, log.Begin(ns.Feed.Since, r.cfg.Clock.Last())
}

// maxChangesWait bounds how long a call waits for rows.
const maxChangesWait = time.Second

func awaitsRows(c *replicav1.Call) bool { return c.GetChanges().GetWaitMs() > 0 }

// serveAwaiting is serve for a frame with calls that wait for rows. They pin no topology meanwhile, since moves would wait for them.
func (f *frame) serveAwaiting(ctx context.Context, calls []*replicav1.Call) {
	var waiting sync.WaitGroup
	calls = slices.DeleteFunc(calls, func(c *replicav1.Call) bool {
		if !awaitsRows(c) {
			return false
		}
		own := frame{Replica: f.Replica, sender: f.sender, arrived: f.arrived, reply: f.reply}
		f.cfg.Pool.GoFor(&waiting, func() {
			if op := c.GetChanges(); f.cfg.Store.Logs.Of(op.GetNamespace()) != nil {
				short, cancel := context.WithTimeout(ctx, min(time.Duration(op.GetWaitMs())*time.Millisecond, maxChangesWait))
				f.cfg.Store.Logs.Open(op.GetNamespace()).Await(short, op.GetCursor())
				cancel()
			}
			own.serve(ctx, []*replicav1.Call{c})
		})
		return true
	})
	if len(calls) > 0 {
		f.serve(ctx, calls)
	}
	waiting.Wait()
}

// changes advances the closed timestamp of a namespace's log, and then reads the log.
func (f *frame) changes(c *replicav1.Call, op *replicav1.Changes) (*replicav1.Reply, error) {
	for _, v := range op.GetVnodes() {
		if err := f.check(c, op.GetNamespace(), v, toRead); err != nil {
			return nil, err
		}
	}
	ns := f.topology.NamespaceByID(op.GetNamespace())
	if ns == nil || !ns.Feed.On() {
		return nil, f.refuse(kverror.ReasonStaleEpoch, "the namespace has no feed in epoch %s", topology.EpochString(f.topology.Epoch))
	}
	log, err := f.cfg.Store.Logs.Open(ns.ID), error(nil)
	if len(op.GetVnodes()) > 0 || op.GetClose() != 0 { // a Paxos round that asks for a note must not wait for the log to begin
		if log, err = f.Log(ns); err != nil {
			return nil, err
		}
	}
	if op.GetKeepTraces() && f.topology.Version >= topology.VersionExpiries { // earlier releases would take them for writes
		if err := log.KeepTraces(); err != nil {
			return nil, err
		}
	}
	now := hlc.At(f.cfg.Clock.Now())
	leastLag := log.Delays.LeastLag(now)
	if ns.Cutover >= topology.Closing {
		leastLag = changelog.UsualLag / 4
	}
	closed := min(hlc.Timestamp(op.GetClose()), max(changelog.Before(now, leastLag), log.Closed()))
	if err := log.Close(closed); err != nil {
		return nil, err
	}
	res := &replicav1.ChangesResult{Closed: uint64(closed), KeepsTraces: log.KeepsTraces()}
	rows, err := readRows(log, ns, op, res)
	if err != nil {
		return nil, err
	}
	if sites := op.GetSkippedSites(); len(sites) > 0 {
		rows = slices.DeleteFunc(rows, func(r storage.Row) bool { return changelog.MadeAt(r.Content, sites) })
	}
	out := make([]replicav1.Row, len(rows))
	res.Rows = make([]*replicav1.Row, len(rows))
	for i, r := range rows {
		out[i] = replicav1.Row{Vnode: r.Vnode, Time: uint64(r.Time), Key: r.Key, Content: r.Content}
		res.Rows[i] = &out[i]
	}
	return &replicav1.Reply{Result: &replicav1.Reply_Changes{Changes: res}}, nil
}

// readRows returns the rows that a call asks for, and sets the cut, the beginnings and the cursor of its result.
func readRows(log *storage.Log, ns *topology.Namespace, op *replicav1.Changes, res *replicav1.ChangesResult) (rows []storage.Row, err error) {
	if len(op.GetProbes()) > 0 {
		for _, p := range op.GetProbes() {
			found, err := log.Probe(p.GetVnode(), hlc.Timestamp(p.GetTime()), p.GetKey())
			if rows = append(rows, found...); err != nil {
				return nil, err
			}
		}
		return rows, nil
	}
	q := storage.RowQuery{
		Vnodes: op.GetVnodes(), Start: op.GetStart(), End: op.GetEnd(), Keys: op.GetKeys(), After: hlc.Timestamp(op.GetAfter()), Until: hlc.Timestamp(op.GetUntil()),
		Locks: ns.HasHeads(), KeysOnly: op.GetKeysOnly(), LimitBytes: atMost(int(op.GetLimitBytes()), maxScanBytes),
	}
	if others := op.GetOtherVnodes(); len(others) > 0 {
		q.Vnodes = slices.Compact(slices.Sorted(slices.Values(slices.Concat(q.Vnodes, others))))
	}
	if q.Until == 0 {
		q.Until = hlc.Max
	}
	switch op.GetRows() {
	case replicav1.Changes_ROWS_STORED:
		rows, res.NextKey, err = log.Expiring(q)
		return rows, err
	case replicav1.Changes_ROWS_TRACES:
		q.Traces, q.NoWrites = true, true
	case replicav1.Changes_ROWS_WRITES_AND_TRACES:
		q.Traces = true
	}
	if op.GetCursor() != 0 {
		if rows, res.Cursor, err = log.Recent(op.GetCursor(), q); err != nil || res.Cursor != 0 {
			return rows, err
		}
	}
	if op.GetFollow() {
		res.Cursor = log.Follow()
	}
	rows, cut, err := log.Read(q)
	res.Cut = uint64(cut)
	// After the read, since rows may have been trimmed meanwhile.
	res.Begins = topology.Convert(op.GetVnodes(), func(v uint32) uint64 { return uint64(log.Begins(v)) })
	return rows, err
}
