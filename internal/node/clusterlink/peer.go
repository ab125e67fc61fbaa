package clusterlink

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/keepalive"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/topowatch"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// peer is a connection to a node of a linked cluster. After a failure it leads to the next node. One goroutine connects and hangs up.
type peer struct {
	line
	link *topology.Link
	turn int
	conn *grpc.ClientConn
}

// path is one way to a process of the peer.
type path struct {
	transport rpc.Transport
	address   string
	// advertised is set for an address of the peer's own network. Here it may lead nowhere, or to any cluster, including this one.
	advertised bool
}

// connect learns the nodes of the peer from an endpoint, and connects to the next one, or else to that endpoint. last may be nil.
func (p *peer) connect(ctx context.Context, last *replicav1.LinkReport) error {
	if p.conn != nil {
		return nil
	}
	transport, endpoints := p.transport(), strings.Split(p.link.Route.Endpoints, ",")
	var paths []path
	for i := range endpoints {
		paths = append(paths, path{transport, endpoints[(p.turn+i)%len(endpoints)], false})
	}
	for _, address := range last.GetAddresses() {
		if !slices.Contains(endpoints, address) {
			paths = append(paths, path{transport, address, true})
		}
	}
	seed := race(ctx, p, paths, func(ctx context.Context, conn *grpc.ClientConn) (*topology.Topology, error) {
		return topowatch.Watcher{}.FetchOver(ctx, conn, "", &topology.Topology{})
	})
	if seed.err != nil {
		return seed.err
	}
	seed.conn.Close()
	paths = []path{seed.path}
	if nodes := seed.reply.Members(); len(nodes) > 0 {
		// The tunnel is for an endpoint that serves no links, such as a reporting node.
		address := nodes[p.turn%len(nodes)].Address
		paths = []path{{transport, address, true}, seed.path, {transport.Through(endpoints).Transport(), address, true}}
	}
	node := race(ctx, p, paths, p.getReport)
	p.conn = node.conn
	return node.err
}

func (p *peer) transport() rpc.Transport {
	t := rpc.ToPeer(p.dial, p.link.Route.Authority, p.link.Route.Token)
	t.HandshakeTimeout = maxSilence
	return t
}

// open returns a connection on which only the peer accepts calls (rule 11). A check of the first call would not do: gRPC reconnects by
// itself, and the address may lead elsewhere by then.
func (p *peer) open(to path) (*grpc.ClientConn, error) {
	return to.transport.NewConn(to.address, grpc.WithPerRPCCredentials(meantFor(p.link.Peer)),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: math.MaxInt64})) // never: see line
}

// meantFor is rpc.MeantFor for all calls of a connection.
type meantFor string

func (m meantFor) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return map[string]string{rpc.MDCluster: string(m)}, nil
}

func (meantFor) RequireTransportSecurity() bool { return false }

func (p *peer) getReport(ctx context.Context, conn *grpc.ClientConn) (*replicav1.LinkReport, error) {
	resp, err := replicav1.NewClusterLinkServiceClient(conn).GetReport(ctx, &replicav1.GetReportRequest{Namespace: p.link.Namespace, Link: p.link.ID})
	if r := resp.GetReport(); err == nil && r.GetClusterId() != p.link.Peer {
		return nil, kverror.Errorf(codes.FailedPrecondition, kverror.ReasonWrongPeer, "the report is not from cluster %s", p.link.Peer)
	}
	return resp.GetReport(), err
}

// hangUp must be called after an error, and at the end.
func (p *peer) hangUp() {
	if p.conn != nil {
		p.conn.Close()
	}
	p.conn, p.turn = nil, p.turn+1
}

// pathDelay is how long a path is tried before the next one is tried as well.
const pathDelay = 250 * time.Millisecond

// pathResult has either a connection and a reply, or an error.
type pathResult[T any] struct {
	path
	conn  *grpc.ClientConn
	reply T
	err   error
}

// race makes a call on one path after the other, and returns the first success, or else the failure that says most.
func race[T any](ctx context.Context, p *peer, paths []path, call func(context.Context, *grpc.ClientConn) (T, error)) pathResult[T] {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan pathResult[T])
	for i, to := range paths {
		go func() {
			r := pathResult[T]{path: to, err: context.Canceled}
			if sleep(ctx, time.Duration(i)*pathDelay) {
				r.conn, r.err = p.open(to)
			}
			if r.err == nil {
				r.err = p.await(ctx, func(ctx context.Context) (err error) {
					r.reply, err = call(ctx, r.conn)
					return err
				})
			}
			results <- r
		}()
	}
	var best pathResult[T]
	for i := range paths {
		r := <-results
		if r.err == nil {
			cancel()
		}
		better := i == 0 || r.rank(r.err) > best.rank(best.err)
		if r.conn != nil && (r.err != nil || !better) {
			r.conn.Close()
			r.conn = nil
		}
		if better {
			best = r
		}
	}
	return best
}

// rank orders the outcomes of paths by how much they say about the peer.
func (to path) rank(err error) int {
	if err == nil {
		return 5
	}
	switch e := kverror.AsError(err); {
	case e.Reason == kverror.ReasonLinked:
		return 4
	case to.advertised:
		return 1
	case e.Code == codes.Unimplemented: // the endpoint may be an orchestrator
		return 0
	case unanswered(e):
		return 2
	}
	return 3
}

// unanswered reports whether an error is for lack of an answer. gRPC keeps only the text of a failed handshake, and a balancer without
// servers ends that early.
func unanswered(e *kverror.Error) bool {
	if e.Handshake || e.WrongPort {
		return strings.Contains(e.Message, kverror.Silence("")) || strings.Contains(e.Message, "ended the connection")
	}
	return e.Unconnected || e.Code == codes.DeadlineExceeded
}

// explain says what an error of the peer means, and what to do. cut is set if there was no answer.
func (p *peer) explain(err error) (problem string, cut bool) {
	switch e, l := kverror.AsError(err), p.link; {
	case e.Refused():
		return fmt.Sprintf("%s refuses the link's user (%s): run kvctl link add again, which renews its permission and its token", l.Name, e.Message), false
	case e.Reason == kverror.ReasonWrongPeer:
		return fmt.Sprintf("another cluster answers at the endpoints of %s (%s). If they lead elsewhere from here, correct its context, and run "+
			"kvctl link add again. If %[1]s was emptied or restored%[3]s", l.Name, l.Route.Endpoints, resetAdvice(l)), false
	case e.Reason == kverror.ReasonLinked:
		return fmt.Sprintf("in %s, %s%s", l.Name, e.Message, resetAdvice(l)), false
	case e.Code == codes.Unimplemented:
		return fmt.Sprintf("no node answers at the endpoints of %s (%s): put addresses of its nodes into its context, and run kvctl link add again", l.Name, l.Route.Endpoints), false
	case unanswered(e) && e.Unconnected && !strings.Contains(e.Message, kverror.Silence("")):
		return fmt.Sprintf("%s does not answer at %s: %s", l.Name, l.Route.Endpoints, e.Message), true
	case unanswered(e):
		return fmt.Sprintf("%s does not answer at %s", l.Name, l.Route.Endpoints), true
	default:
		return fmt.Sprintf("in %s: %s", l.Name, e.Message), false
	}
}
