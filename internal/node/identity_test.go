package node

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// fakeControl is an orchestrator that answers with an error, or breaks the
// connection when it has none.
type fakeControl struct {
	adminv1.UnimplementedControlServiceServer
	err    error
	server *grpc.Server
	calls  atomic.Int32
}

func (f *fakeControl) CreateNamespace(ctx context.Context, _ *adminv1.CreateNamespaceRequest) (*adminv1.CreateNamespaceResponse, error) {
	return nil, f.fail(ctx)
}

func (f *fakeControl) GrantLease(ctx context.Context, _ *adminv1.GrantLeaseRequest) (*adminv1.GrantLeaseResponse, error) {
	return nil, f.fail(ctx)
}

func (f *fakeControl) fail(ctx context.Context) error {
	f.calls.Add(1)
	if f.err == nil {
		go f.server.Stop()
		<-ctx.Done()
	}
	return f.err
}

// leaderAt returns a client that asks orchestrators at some addresses.
func leaderAt(addresses ...string) adminv1.ControlServiceClient {
	return adminv1.NewControlServiceClient(leaderConn{dial: rpc.Transport{Dial: rpc.NetDialer}, addresses: func() []string { return addresses }})
}

func (f *fakeControl) serve(t *testing.T) (address string) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	f.server = grpc.NewServer()
	adminv1.RegisterControlServiceServer(f.server, f)
	go f.server.Serve(l)
	t.Cleanup(f.server.Stop)
	return l.Addr().String()
}

// A change goes to another orchestrator only when the one before certainly did
// nothing; what can be repeated always does.
func TestUnansweredChange(t *testing.T) {
	for _, tc := range []struct {
		name   string
		first  error
		again  bool // the request may be repeated
		reason string
		asked  int32
	}{
		{"change, outcome unknown", kverror.Errorf(codes.Unavailable, kverror.ReasonOutcomeUnknown, "x"), false, kverror.ReasonOutcomeUnknown, 0},
		{"change, broken connection", nil, false, kverror.ReasonOutcomeUnknown, 0},
		{"change, no leader", kverror.Errorf(codes.Unavailable, kverror.ReasonNoLeader, "x"), false, kverror.ReasonNoLeader, 1},
		{"change, refused", kverror.Errorf(codes.AlreadyExists, "NAMESPACE_EXISTS", "x"), false, "NAMESPACE_EXISTS", 0},
		{"repeatable, outcome unknown", kverror.Errorf(codes.Unavailable, kverror.ReasonOutcomeUnknown, "x"), true, kverror.ReasonNoLeader, 1},
		{"repeatable, broken connection", nil, true, kverror.ReasonNoLeader, 1},
	} {
		t.Run(tc.name, func(t *testing.T) {
			gone, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			gone.Close()
			first, second := &fakeControl{err: tc.first}, &fakeControl{err: kverror.Errorf(codes.Unavailable, kverror.ReasonNoLeader, "no leader")}
			// Nobody listens at the first address, so nothing is ever sent there.
			leader := leaderAt(gone.Addr().String(), first.serve(t), second.serve(t))
			if tc.again {
				_, err = leader.GrantLease(t.Context(), &adminv1.GrantLeaseRequest{})
			} else {
				_, err = leader.CreateNamespace(t.Context(), &adminv1.CreateNamespaceRequest{})
			}
			if e := kverror.AsError(err); e == nil || e.Reason != tc.reason || first.calls.Load() != 1 || second.calls.Load() != tc.asked {
				t.Errorf("error %v, asked %d and %d times; want %s, 1 and %d", e, first.calls.Load(), second.calls.Load(), tc.reason, tc.asked)
			}
		})
	}
}

// Orchestrators that accept connections and say nothing, as paused ones do, are not
// waited for one by one.
func TestSilentOrchestrators(t *testing.T) {
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	answers := &fakeControl{err: kverror.Errorf(codes.AlreadyExists, "NAMESPACE_EXISTS", "x")}
	began := time.Now()
	leader := leaderAt(silent.Addr().String(), silent.Addr().String(), silent.Addr().String(), answers.serve(t))
	_, err = leader.GrantLease(t.Context(), &adminv1.GrantLeaseRequest{})
	if kverror.AsError(err).Reason != "NAMESPACE_EXISTS" || time.Since(began) > orchestratorTimeout {
		t.Errorf("%v after %v", err, time.Since(began))
	}
}
