package backups

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"os"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// ownOperation is a backup or restore that this kvctl carries out. It tells the orchestrators' leader about its progress
// every second, so that kvctl operation ls shows it, and hears from the leader when it should pause or abort. Without a
// leader it continues as before.
type ownOperation struct {
	id          uint64
	kind, title string
	bar         *terminal.Progress
	sent        *atomic.Int64
	leader      adminv1.ControlServiceClient
	// paused is nil while the operation is running. The channel is closed at the end of the pause.
	paused  atomic.Pointer[chan struct{}]
	ctx     context.Context // of the operation
	cancel  context.CancelCauseFunc
	stop    chan struct{}
	stopped chan struct{}
}

// errAborted is why the context of an operation ends that somebody aborted.
var errAborted = errors.New("aborted with kvctl operation abort")

const reportEvery = time.Second

// beginOperation starts the reports. end must be called. The operation must use its ctx.
func beginOperation(ctx context.Context, cluster *connect.Connection, kind, title string, bar *terminal.Progress, sent *atomic.Int64) *ownOperation {
	if host, err := os.Hostname(); err == nil {
		title += ", by kvctl on " + host
	}
	o := &ownOperation{
		id: clusterstate.NewBackupID(), kind: kind, title: title, bar: bar, sent: sent, leader: cluster.Leader(),
		stop: make(chan struct{}), stopped: make(chan struct{}),
	}
	o.ctx, o.cancel = context.WithCancelCause(ctx)
	go o.run()
	return o
}

func (o *ownOperation) run() {
	defer close(o.stopped)
	tick := time.NewTicker(reportEvery)
	defer tick.Stop()
	for {
		state := clusterstate.Running
		if o.paused.Load() != nil {
			state = clusterstate.Paused
		}
		wanted, err := o.report(o.ctx, state)
		switch {
		case err != nil && kverror.AsError(err).Code == codes.PermissionDenied:
			return // the user may not operate the cluster
		case err == nil:
			o.follow(wanted)
		}
		select {
		case <-o.stop:
			return
		case <-tick.C:
		}
	}
}

// follow does what people want.
func (o *ownOperation) follow(wanted clusterstate.OperationState) {
	paused := o.paused.Load()
	switch {
	case wanted == clusterstate.Aborting:
		o.cancel(errAborted)
	case wanted == clusterstate.Paused && paused == nil:
		c := make(chan struct{})
		o.paused.Store(&c)
		o.bar.Say(fmt.Sprintf("paused: kvctl operation resume %d continues", o.id))
	case wanted == clusterstate.Running && paused != nil:
		o.paused.Store(nil)
		close(*paused)
		o.bar.Say("continues")
	}
}

func (o *ownOperation) report(ctx context.Context, state clusterstate.OperationState) (wanted clusterstate.OperationState, _ error) {
	ctx, cancel := context.WithTimeout(ctx, 5*reportEvery)
	defer cancel()
	op := &topologyv1.Operation{
		Id: o.id, Kind: o.kind, Title: o.title, State: topologyv1.Operation_State(state),
		StartedMs: uint64(o.bar.Start.UnixMilli()), MovedRecords: uint64(o.bar.Rows.Load()), MovedBytes: uint64(o.bar.Bytes.Load()),
	}
	if state.Ended() {
		op.EndedMs = uint64(time.Now().UnixMilli())
	}
	resp, err := o.leader.ReportOperation(ctx, &adminv1.ReportOperationRequest{Operation: &adminv1.ObservedOperation{
		Operation: op, TotalBytes: uint64(o.bar.Total), SentBytes: uint64(o.sent.Load()),
	}})
	return clusterstate.OperationState(resp.GetState()), err
}

// end ends the reports. err is the error of the operation. If that was interrupted, the result is errAborted or context.Canceled.
func (o *ownOperation) end(err error) error {
	close(o.stop)
	<-o.stopped
	state := clusterstate.Done
	if err != nil {
		state = clusterstate.Aborted
		err = cmp.Or(context.Cause(o.ctx), err)
	}
	o.cancel(nil)
	_, _ = o.report(context.Background(), state) // otherwise the leader forgets the operation in a few seconds
	return err
}

// records returns a source whose records are counted, and which waits while the operation is paused.
func (o *ownOperation) records(source backup.Source) backup.Source {
	return func(ctx context.Context, namespace string) iter.Seq2[backup.Record, error] {
		return func(yield func(backup.Record, error) bool) {
			for rec, err := range source(ctx, namespace) {
				if paused := o.paused.Load(); paused != nil {
					select {
					case <-*paused:
					case <-ctx.Done():
						yield(backup.Record{}, ctx.Err())
						return
					}
				}
				o.bar.Rows.Add(1)
				o.bar.Bytes.Add(int64(len(rec.Key) + len(rec.Value)))
				if !yield(rec, err) {
					return
				}
			}
		}
	}
}
