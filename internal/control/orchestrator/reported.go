package orchestrator

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// reported are the backups and restores that clients run. Only the leader has them, and only in memory: the clients
// tell the next leader. The zero value is ready for use.
type reported struct {
	mu struct {
		sync.Mutex
		operations map[uint64]reportedOperation
	}
}

type reportedOperation struct {
	// observed is what the client has reported last, with the state that people want. It is never changed, only replaced.
	observed *adminv1.ObservedOperation
	until    time.Time
}

const (
	// An operation is forgotten if its client has not reported for reportedFor, because the client has died.
	reportedFor = 10 * time.Second
	// One that has ended is shown for endedFor.
	endedFor    = 10 * time.Minute
	maxReported = 1000
)

func (s controlService) ReportOperation(_ context.Context, r *adminv1.ReportOperationRequest) (*adminv1.ReportOperationResponse, error) {
	op := r.GetOperation().GetOperation()
	if id := op.GetId(); id < clusterstate.MinBackupID || id > clusterstate.MaxBackupID || !clusterstate.IsBackup(op.GetKind()) {
		return nil, kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "operation %d of kind %q cannot be reported: want a backup or a restore, and a number from %d to %d", id, op.GetKind(), clusterstate.MinBackupID, clusterstate.MaxBackupID)
	}
	state, err := s.o.reported.report(r.GetOperation(), time.Now())
	return &adminv1.ReportOperationResponse{State: state}, err
}

// report notes the progress of an operation, and returns the state that people want.
func (r *reported) report(o *adminv1.ObservedOperation, now time.Time) (topologyv1.Operation_State, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.forget(now)
	id, ended := o.GetOperation().GetId(), clusterstate.OperationState(o.GetOperation().GetState()).Ended()
	known, ok := r.mu.operations[id]
	if !ok && len(r.mu.operations) >= maxReported {
		return 0, kverror.Errorf(codes.ResourceExhausted, "TOO_MANY_OPERATIONS", "more than %d backups and restores are under way", maxReported)
	}
	until := now.Add(reportedFor)
	if ended {
		until = now.Add(endedFor)
	} else if ok {
		o = withState(o, known.observed.GetOperation().GetState())
	}
	if r.mu.operations == nil {
		r.mu.operations = map[uint64]reportedOperation{}
	}
	r.mu.operations[id] = reportedOperation{o, until}
	return o.GetOperation().GetState(), nil
}

// steer notes what people want an operation to do. It returns nil if there is none with this number.
func (r *reported) steer(id uint64, state topologyv1.Operation_State, now time.Time) (*topologyv1.Operation, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.forget(now)
	known, ok := r.mu.operations[id]
	if !ok {
		return nil, nil
	}
	was := clusterstate.OperationState(known.observed.GetOperation().GetState())
	next := clusterstate.OperationState(state)
	if was != next && (was.Ended() || was == clusterstate.Aborting) {
		return nil, kverror.Errorf(codes.FailedPrecondition, "OPERATION_STATE", "operation %d is %s and cannot become %s", id, was, next).With("operation", id).With("state", was)
	}
	known.observed = withState(known.observed, state)
	r.mu.operations[id] = known
	return known.observed.GetOperation(), nil
}

// list returns all operations, the oldest first.
func (r *reported) list(now time.Time) (out []*adminv1.ObservedOperation) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.forget(now)
	for _, o := range r.mu.operations {
		out = append(out, o.observed)
	}
	slices.SortFunc(out, func(a, b *adminv1.ObservedOperation) int {
		return cmp.Or(cmp.Compare(a.GetOperation().GetStartedMs(), b.GetOperation().GetStartedMs()), cmp.Compare(a.GetOperation().GetId(), b.GetOperation().GetId()))
	})
	return out
}

// forget removes what has ended, or whose client has died. REQUIRES: r.mu is held.
func (r *reported) forget(now time.Time) {
	maps.DeleteFunc(r.mu.operations, func(_ uint64, o reportedOperation) bool { return now.After(o.until) })
}

func withState(o *adminv1.ObservedOperation, state topologyv1.Operation_State) *adminv1.ObservedOperation {
	o = proto.CloneOf(o)
	o.Operation.State = state
	return o
}
