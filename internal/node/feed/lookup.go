package feed

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// queryLogs calls some nodes and waits for their rows. It records failures, and how far each log was read, in the sources. It skips nodes
// that are unresponsive to the reader, since every key would wait for them.
func (r *reader) queryLogs(ctx context.Context, from *sources, call func(*source) *replicav1.Changes) (rows rowSet) {
	now := time.Now()
	waits := map[*source]func(context.Context) (*replicav1.Reply, error){}
	for _, s := range from.byNode {
		if own := r.byNode[s.node]; len(s.vnodes) == 0 || !r.cfg.Peers.Alive(s.node) || own != nil && !own.responsive(r.drainedAt) {
			s.failure = errDown
			continue
		}
		op := call(s)
		op.Namespace, op.Vnodes, op.LimitBytes, op.SkippedSites = r.namespace.ID, s.vnodes, pageBytes, r.keys.skippedSites
		waits[s] = replica.Send(r.cfg.Peers, s.node, &replicav1.Call{Epoch: r.topology.Epoch, Operation: &replicav1.Call_Changes{Changes: op}}, now.Add(logCallTimeout))
	}
	for s, wait := range waits {
		reply, err := wait(ctx)
		res := reply.GetChanges()
		if err == nil {
			err = rows.add(res.GetRows(), 0)
		}
		s.failure, s.begins, s.unread, s.closed = err, res.GetBegins(), hlc.Timestamp(res.GetCut()), hlc.Timestamp(res.GetClosed())
	}
	return rows
}

// page reads a page of enough logs of each vnode, among those that begin by some time. It has all their rows up to the time that it
// returns.
func (r *reader) page(ctx context.Context, from *sources, op *replicav1.Changes, beginBy hlc.Timestamp, enough func(quorum.Set) bool) (rowSet, hlc.Timestamp, error) {
	rows := r.queryLogs(ctx, from, func(*source) *replicav1.Changes { return proto.CloneOf(op) })
	to := hlc.Timestamp(op.GetUntil())
	for _, slots := range from.slots {
		var failures error
		var read quorum.Set
		for i, slot := range slots {
			switch s := slot.reader; {
			case s == nil || slot.begins() > beginBy:
			case s.failure != nil:
				failures = errors.Join(failures, fmt.Errorf("%s: %w", r.topology.NodeName(s.node), s.failure))
			case s.closed < hlc.Timestamp(op.GetClose()):
				failures = errSlowClock
			default:
				read, to = read|1<<i, min(to, cmp.Or(s.unread, to))
			}
		}
		if !enough(read) {
			return rows, 0, fmt.Errorf("only %d of the %d logs of a vnode can be read: %v", read.Len(), len(slots), failures)
		}
	}
	return rows, to, nil
}

// probe returns the rows that the live logs have of the keys of some writes, each at a time.
func (r *reader) probe(ctx context.Context, writes []changelog.Effect, timeOf func(changelog.Effect) hlc.Timestamp) (rowSet, error) {
	var vnodes []uint32
	for _, e := range writes {
		vnodes = append(vnodes, e.Row.Vnode)
	}
	slices.Sort(vnodes)
	rows := r.queryLogs(ctx, newSources(r.topology, r.namespace, slices.Compact(vnodes)), func(s *source) *replicav1.Changes {
		op := &replicav1.Changes{}
		for _, e := range writes {
			if _, own := slices.BinarySearch(s.vnodes, e.Row.Vnode); own {
				op.Probes = append(op.Probes, &replicav1.Probe{Vnode: e.Row.Vnode, Time: uint64(timeOf(e)), Key: e.Row.Key})
			}
		}
		return op
	})
	return rows, ctx.Err()
}
