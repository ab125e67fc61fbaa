// Package roster asks the nodes for their Redis ports and clients: for CLIENT LIST, CLIENT KILL, and clients in Sentinel mode. It keeps
// nothing, and checks no rights.
package roster

import (
	"context"
	"iter"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// Config is the configuration of a roster. All fields are required.
type Config struct {
	Cluster     string
	Incarnation uint64
	// Peers yields the other nodes that answer at the moment, by their incarnations.
	Peers iter.Seq2[uint64, grpc.ClientConnInterface]
}

// Roster is safe for concurrent use.
type Roster struct {
	adminv1.UnimplementedRosterServiceServer
	cfg   Config
	local atomic.Pointer[func(*Request) *Port]
}

// The messages of the service.
type (
	Request = adminv1.DescribePortRequest
	Port    = adminv1.DescribePortResponse
	Client  = adminv1.RedisClient
)

// New returns a roster.
func New(cfg Config) *Roster { return &Roster{cfg: cfg} }

// Self returns the incarnation of this node.
func (r *Roster) Self() uint64 { return r.cfg.Incarnation }

// Serve sets what answers for the port of this node.
func (r *Roster) Serve(local func(*Request) *Port) { r.local.Store(&local) }

// DescribePort implements adminv1.RosterServiceServer.
func (r *Roster) DescribePort(_ context.Context, request *Request) (*Port, error) {
	if local := r.local.Load(); local != nil {
		return (*local)(request), nil
	}
	return &Port{}, nil
}

// Ask asks this node, and those of the others that are wanted. It returns the answers by incarnation, and whether a node has not answered
// before ctx has ended. A node that cannot be reached is left out.
func (r *Roster) Ask(ctx context.Context, request *Request, wanted func(node uint64) bool) (ports map[uint64]*Port, late bool) {
	ports = map[uint64]*Port{}
	ports[r.Self()], _ = r.DescribePort(ctx, request)
	var mu sync.Mutex
	var calls sync.WaitGroup
	for node, conn := range r.cfg.Peers {
		if !wanted(node) {
			continue
		}
		calls.Go(func() {
			port, err := adminv1.NewRosterServiceClient(conn).DescribePort(rpc.MeantFor(ctx, r.cfg.Cluster), request)
			mu.Lock()
			defer mu.Unlock()
			switch code := status.Code(err); {
			case err == nil:
				ports[node] = port
			case code != codes.Unavailable:
				late = true
			}
		})
	}
	calls.Wait()
	return ports, late
}
