package cutover

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// The orchestrators know only the moment that a standby had when its role last changed, and a recovery makes them forget that, too. While
// the primary is lost, no copier runs that could report a later one. So the moment of a promotion is read from the redo log (rule 20).

// redoLogTimeout bounds the read of a redo log at one node.
const redoLogTimeout = time.Second

// Moment returns up to when a standby has the writes of its primary, or 0 if it is not known ever to have had all of them.
func (r *Runner) Moment(ctx context.Context, s *clusterstate.State, ns *topology.Namespace) (uint64, error) {
	stored := noted(s.Pair(ns.Name).GetMoment())
	// Without a term, no copier has written the namespace since it became a standby. A redo log would be one of an earlier pair or role.
	if ns.CopierTerm == 0 || mutant.On("moment-not-read-from-log") {
		return stored, nil
	}
	head, err := r.readRedoLog(ctx, s.Topology, ns)
	if err != nil {
		return 0, kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady,
			"the point in time of standby %s cannot be read: %s; see kvctl health, and try again", ns.Name, kverror.AsError(err).Message)
	}
	return max(stored, topology.MomentOf(head.GetCheckpoint())), nil
}

// noted returns the moment that a pair has stored. A 1 was stored for a moment that was not known.
func noted(moment uint64) uint64 {
	if moment == 1 {
		return 0
	}
	return moment
}

// readRedoLog returns the head of a standby's redo log, which is empty if no copier has opened the log yet.
func (r *Runner) readRedoLog(ctx context.Context, t *topology.Topology, ns *topology.Namespace) (*adminv1.RedoLog, error) {
	conns := r.newNodeConns()
	defer conns.close()
	request := &kvv1.GetRequest{Namespace: topology.LinksNamespace, Key: topology.RedoLogKey(ns.ID), Epoch: t.Epoch}
	nodes := slices.DeleteFunc(slices.Clone(t.Members()), func(n *topology.Node) bool { return !r.cfg.Healthy(n.Incarnation) })
	failure := errors.New("no node is healthy")
	for _, n := range nodes[:min(len(nodes), 2)] { // the other cluster waits only peerTimeout for the answer
		conn, err := conns.to(n)
		if err != nil {
			return nil, err
		}
		short, cancel := context.WithTimeout(ctx, redoLogTimeout)
		got, err := kvv1.NewKVServiceClient(conn).Get(short, request)
		cancel()
		if err == nil {
			head := &adminv1.RedoLog{}
			return head, proto.Unmarshal(got.GetValue(), head)
		}
		failure = fmt.Errorf("%s: %s", n.Name, kverror.AsError(err).Message)
	}
	return nil, failure
}
