package orchestrator

import (
	"context"
	"log/slog"
	"net"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"google.golang.org/grpc"

	"github.com/kvasirdb/kvasir/internal/control/raftgroup"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// dyingLeader breaks the connection under a request.
type dyingLeader struct {
	adminv1.UnimplementedControlServiceServer
	server *grpc.Server
}

func (d *dyingLeader) CreateNamespace(ctx context.Context, _ *adminv1.CreateNamespaceRequest) (*adminv1.CreateNamespaceResponse, error) {
	go d.server.Stop()
	<-ctx.Done()
	return nil, ctx.Err()
}

func (d *dyingLeader) GrantLease(ctx context.Context, _ *adminv1.GrantLeaseRequest) (*adminv1.GrantLeaseResponse, error) {
	_, err := d.CreateNamespace(ctx, nil)
	return nil, err
}

// A leader that dies may have made the change it was sent.
func TestForwardToDyingLeader(t *testing.T) {
	for _, tc := range []struct {
		name    string
		serves  bool
		method  string
		request any
		want    string
	}{
		{"change, sent", true, adminv1.ControlService_CreateNamespace_FullMethodName, &adminv1.CreateNamespaceRequest{}, kverror.ReasonOutcomeUnknown},
		{"repeatable, sent", true, adminv1.ControlService_GrantLease_FullMethodName, &adminv1.GrantLeaseRequest{}, kverror.ReasonNoLeader},
		{"change, not sent", false, adminv1.ControlService_CreateNamespace_FullMethodName, &adminv1.CreateNamespaceRequest{}, kverror.ReasonNoLeader},
	} {
		t.Run(tc.name, func(t *testing.T) {
			l, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			leader := &dyingLeader{server: grpc.NewServer()}
			adminv1.RegisterControlServiceServer(leader.server, leader)
			defer leader.server.Stop()
			if tc.serves {
				go leader.server.Serve(l)
			} else {
				l.Close()
			}
			err = rpc.Transport{Dial: rpc.NetDialer}.AskOrchestrator(t.Context(), l.Addr().String(), tc.method, tc.request, rpc.ControlResponse(tc.method))
			if e := kverror.AsError(err); e == nil || e.Reason != tc.want {
				t.Errorf("error %v, want %s", e, tc.want)
			}
		})
	}
}

func TestConsensusErrors(t *testing.T) {
	for err, want := range map[error]string{
		raftgroup.ErrNotLeader:      kverror.ReasonNoLeader,
		raftgroup.ErrLeadershipLost: kverror.ReasonOutcomeUnknown,
		raftgroup.ErrTimeout:        kverror.ReasonOutcomeUnknown,
		raftgroup.ErrClosed:         kverror.ReasonOutcomeUnknown,
	} {
		if e := kverror.AsError(consensusError(err)); e.Reason != want {
			t.Errorf("%v becomes %s, want %s", err, e.Reason, want)
		}
	}
}

// leadingAlone returns an orchestrator that leads itself.
func leadingAlone(t *testing.T) *Orchestrator {
	t.Helper()
	streams, err := raftgroup.NewTCPStreamLayer("127.0.0.1:0", "")
	if err != nil {
		t.Fatal(err)
	}
	servers := []raftgroup.Server{{Name: "a", Address: streams.Addr().String()}}
	o := &Orchestrator{machine: new(machine)}
	if o.raft, err = raftgroup.Open(raftgroup.Config{Name: "a", Servers: servers, FS: vfs.NewMem(), Dir: "raft", Streams: streams}, new(machine)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { o.raft.Close() })
	<-o.raft.LeaderChanges()
	o.leading.Store(o.raft.Status().Term)
	return o
}

// What was known in an earlier term does not count: leadership may have been lost
// and won again.
func TestLeadsInOneTerm(t *testing.T) {
	o := leadingAlone(t)
	term := o.raft.Status().Term
	for known, want := range map[uint64]bool{0: false, term - 1: false, term: true} {
		if o.leading.Store(known); o.leads() != want {
			t.Errorf("in term %d with a barrier in term %d: leads %v", term, known, !want)
		}
	}
}

// What may still be agreed on is found out about before anything else is decided: it could be
// decided twice.
func TestAnUnknownOutcomeIsFoundOut(t *testing.T) {
	o := leadingAlone(t)
	o.cfg = testConfig(1)
	o.cfg.Logger, o.cfg.Seams.WallClock = slog.New(slog.DiscardHandler), func() int64 { return 1 }
	o.health = newProbes(o)
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if o.step(ended); o.leads() {
		t.Error("after a proposal that nobody waited for, it goes on deciding")
	}
	o.takeOver(t.Context())
	if !o.leads() {
		t.Error("it does not go on after it has found out")
	}
}
