package rpc

import (
	"context"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// Process serves adminv1.ProcessService for the process that it runs in.
type Process struct {
	adminv1.UnimplementedProcessServiceServer
	// Name is the name of the process, Software its version, and RunID a random number that the process
	// drew when it started.
	Name, Software, RunID string
	Started               time.Time
	// Ready returns why the process does not serve, or nil.
	Ready func() error
	// BeginRestart begins the restart and returns, or returns why this process cannot restart. Nil if the
	// process can never restart itself.
	BeginRestart func(context.Context, topology.Version) error
	// Topology returns the one that the process has. It is called only while the process is ready.
	Topology func() *topology.Topology
}

// GetProcess describes the process.
func (p Process) GetProcess(context.Context, *adminv1.GetProcessRequest) (*adminv1.GetProcessResponse, error) {
	resp := &adminv1.GetProcessResponse{
		Name: p.Name, RunId: p.RunID, UptimeMs: uint64(time.Since(p.Started).Milliseconds()), Software: p.Software,
	}
	if err := p.Ready(); err != nil {
		resp.NotReady = err.Error()
	}
	return resp, nil
}

// Restart begins a restart. It refuses while the process does not serve: a person should find out first
// what is wrong.
func (p Process) Restart(ctx context.Context, r *adminv1.RestartRequest) (*adminv1.RestartResponse, error) {
	refuse := func(reason, format string, args ...any) error {
		return kverror.Errorf(codes.FailedPrecondition, reason, format, args...)
	}
	if p.BeginRestart == nil {
		return nil, kverror.Errorf(codes.Unimplemented, kverror.ReasonCannotRestart, "%s cannot restart by itself", p.Name)
	}
	if r.GetRunId() != p.RunID {
		return nil, refuse(kverror.ReasonOtherRun, "%s has been restarted meanwhile", p.Name)
	}
	if err := p.Ready(); err != nil {
		return nil, refuse(kverror.ReasonNotReady, "%s does not serve: %s", p.Name, err)
	}
	if err := p.BeginRestart(ctx, p.Topology().Version); err != nil {
		return nil, refuse(kverror.ReasonCannotRestart, "%s keeps running, because it could not start again: %s", p.Name, err)
	}
	return &adminv1.RestartResponse{}, nil
}
