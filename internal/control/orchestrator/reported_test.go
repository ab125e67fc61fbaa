package orchestrator

import (
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

func TestReportedOperations(t *testing.T) {
	const running, paused, aborting, done = topologyv1.Operation_STATE_RUNNING, topologyv1.Operation_STATE_PAUSED, topologyv1.Operation_STATE_ABORTING, topologyv1.Operation_STATE_DONE
	now := time.UnixMilli(1772366400000)
	report := func(r *reported, id uint64, state, want topologyv1.Operation_State) {
		t.Helper()
		got, err := r.report(&adminv1.ObservedOperation{Operation: &topologyv1.Operation{Id: id, Kind: "backup", State: state}}, now)
		if err != nil || got != want {
			t.Errorf("reported as %s, operation %d should be %s, want %s: %v", state, id, got, want, err)
		}
	}
	steer := func(r *reported, id uint64, state topologyv1.Operation_State, reason string) {
		t.Helper()
		op, err := r.steer(id, state, now)
		if got := kverror.AsError(err); (got != nil || reason != "") && (got == nil || got.Reason != reason) || err == nil && op.GetState() != state {
			t.Errorf("steered to %s, operation %d is %v: %v", state, id, op, err)
		}
	}
	listed := func(r *reported, want int) {
		t.Helper()
		if got := r.list(now); len(got) != want {
			t.Errorf("%d operations are listed, want %d: %v", len(got), want, got)
		}
	}
	var r, next reported
	report(&r, 100_001, running, running)
	report(&r, 100_002, running, running)
	steer(&r, 100_001, paused, "")
	report(&r, 100_001, running, paused) // the client has not heard of it yet
	report(&next, 100_001, paused, paused)
	steer(&next, 100_001, running, "")
	report(&next, 100_001, paused, running)
	steer(&r, 100_001, aborting, "")
	steer(&r, 100_001, running, "OPERATION_STATE")
	report(&r, 100_001, paused, aborting)
	if op, err := r.steer(100_003, paused, now); op != nil || err != nil {
		t.Errorf("an operation that nobody reported is %v, %v", op, err)
	}
	report(&r, 100_002, done, done)
	steer(&r, 100_002, paused, "OPERATION_STATE")
	listed(&r, 2)
	now = now.Add(reportedFor + time.Second)
	listed(&r, 1) // the client of the other one has died
	now = now.Add(endedFor)
	listed(&r, 0)
}
