// Package peers is a node's connection pool and failure detector: it keeps a link to each node that this one works with, and decides from
// the links, gossip and the orchestrators' reports which nodes are alive.
package peers

import (
	"cmp"
	"context"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"

	"github.com/kvasirdb/kvasir/internal/core/slowness"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/pace"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/transport/gossip"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// Metadata of links.
const (
	// mdTarget is the incarnation that the caller wants to reach, and mdFrom is its own.
	mdTarget = "kvasir-target"
	mdFrom   = "kvasir-from"
	// mdAddress is the address of the caller's server.
	mdAddress = "kvasir-address"
	// Nodes of the previous release take a peer without these for an older one. Nothing else reads them.
	mdKnowsChanges = "kvasir-knows-changes"
	mdOnDemand     = "kvasir-on-demand"
)

type replicaLink = rpc.Link[*replicav1.Call, *replicav1.Reply]

// Config is the configuration of Links.
type Config struct {
	Self             uint64
	Cluster, Address string
	Link             rpc.LinkConfig // what all links share
	Clock            *replica.Clock
	// Handle serves the calls of this node to itself, in goroutines of Pool, which may be nil.
	Handle rpc.FrameHandler[*replicav1.Call, *replicav1.Reply]
	Pool   *rpc.Pool
	// Cached answers a read of this node's own replica if it need not wait for anything. Otherwise it returns nil.
	Cached func(*replicav1.Call) *replicav1.Reply
	Health func(incarnation uint64) *topologyv1.NodeHealth // what an orchestrator reports, or nil
	// SlowChanged is called when Slow has changed for some node.
	SlowChanged func()
	// NoneIsSlow makes Slow false for each node. It is for tests whose nodes share a busy machine, and whose proposers must stay.
	NoneIsSlow bool
	// Intercept, unless it is nil, wraps the sending of calls to other nodes.
	Intercept func(Send) Send
	// Pacer is that of the node. Default: one that sees no clients.
	Pacer *pace.Pacer
}

// Send sends a call to a node; see rpc.Link.Go.
type Send func(node uint64, call *replicav1.Call, deadline time.Time, done func(*replicav1.Reply, error)) error

// Links holds the links to the other nodes, and knows which of them are alive. A node is alive if it answers
// on its link and does not report that it serves nothing. An orchestrator's opinion counts only if gossip
// does not contradict it.
type Links struct {
	cfg    Config
	send   Send
	Gossip atomic.Pointer[gossip.Gossip]
	// ownReads carries the plain reads of this node's own replica, and ownCalls all its other calls. A loop handles only so many frames
	// at once, and writes that are paced can occupy all of them.
	ownReads, ownCalls *rpc.Loop[*replicav1.Call, *replicav1.Reply]
	// peers has the other nodes of the topology. It is replaced as a whole and never changed, so that reading it needs no lock.
	peers atomic.Pointer[map[uint64]*peer]
	// reports are replaced as a whole, like peers.
	reports atomic.Pointer[selfReports]
	mu      struct {
		sync.Mutex
		closed   bool
		closing  sync.WaitGroup
		topology *topology.Topology
		// began is when the first topology came, and trimmed when idle links were last closed.
		began, trimmed time.Time
		// strangers are callers that the topology does not have yet.
		strangers map[uint64]bool
	}
}

// New returns an empty set of links. Close must be called.
func New(cfg Config) *Links {
	cfg.Pacer = cmp.Or(cfg.Pacer, new(pace.Pacer))
	p := &Links{cfg: cfg, ownReads: rpc.NewLoop(rpc.Replica, cfg.Pool, cfg.Handle), ownCalls: rpc.NewLoop(rpc.Replica, cfg.Pool, cfg.Handle)}
	p.peers.Store(&map[uint64]*peer{})
	if p.send = p.sendByLink; cfg.Intercept != nil {
		p.send = cfg.Intercept(p.send)
	}
	return p
}

// maxOffsetTrip is the longest round trip with which the offset of a clock is measured.
const maxOffsetTrip = 100 * time.Millisecond

// connect returns a new link.
// REQUIRES: p.mu is held.
func (p *Links) connect(to *peer) *replicaLink {
	cfg := p.cfg.Link
	cfg.Address, cfg.Peer, cfg.BusyPingInterval = to.address(), to.node.Name, slowness.Interval
	target := to.node.Incarnation
	cfg.Metadata = func() metadata.MD {
		return metadata.Pairs(rpc.MDCluster, p.cfg.Cluster, mdTarget, strconv.FormatUint(target, 10),
			mdFrom, strconv.FormatUint(p.cfg.Self, 10), mdAddress, p.cfg.Address, mdOnDemand, "yes")
	}
	cfg.Greeted = func(md metadata.MD) error {
		if who := first(md, rpc.MDIncarnation); who != strconv.FormatUint(target, 10) {
			return kverror.Errorf(codes.FailedPrecondition, kverror.ReasonWrongPeer, "#%s answers in place of #%d", who, target)
		}
		return nil
	}
	cfg.Offset = func(ahead, trip time.Duration) {
		if trip <= maxOffsetTrip {
			p.cfg.Clock.Observe(target, ahead)
		}
	}
	return rpc.NewLink(cfg, rpc.Replica)
}

func first(md metadata.MD, key string) string {
	if v := md.Get(key); len(v) > 0 {
		return v[0]
	}
	return ""
}

// Accept refuses a link from another cluster, or one that was meant for another node. Otherwise it returns the address of the
// caller and the metadata of the response.
func (p *Links) Accept(md metadata.MD) (address string, _ metadata.MD, _ error) {
	if c := first(md, rpc.MDCluster); c != p.cfg.Cluster {
		return "", nil, kverror.Errorf(codes.FailedPrecondition, kverror.ReasonWrongPeer, "this node belongs to cluster %s, and the caller to cluster %s", p.cfg.Cluster, c)
	}
	if t := first(md, mdTarget); t != strconv.FormatUint(p.cfg.Self, 10) {
		return "", nil, kverror.Errorf(codes.FailedPrecondition, kverror.ReasonWrongPeer, "this is #%d, and the caller expects #%s", p.cfg.Self, t)
	}
	p.noteCaller(md)
	return first(md, mdAddress), metadata.Pairs(rpc.MDIncarnation, strconv.FormatUint(p.cfg.Self, 10), mdKnowsChanges, "yes", mdOnDemand, "yes"), nil
}

// Go sends a call to a node; see rpc.Link.Go.
func (p *Links) Go(node uint64, call *replicav1.Call, deadline time.Time, done func(*replicav1.Reply, error)) error {
	if node == p.cfg.Self {
		if reply := p.cfg.Cached(call); reply != nil {
			done(reply, nil)
			return nil
		}
		if read := call.GetRead(); read != nil && read.GetNow() == 0 {
			return p.ownReads.Go(call, deadline, done)
		}
		return p.ownCalls.Go(call, deadline, done)
	}
	call.HasClients = p.tellsOfClients(node, call)
	return p.send(node, call, deadline, done)
}

func (p *Links) sendByLink(node uint64, call *replicav1.Call, deadline time.Time, done func(*replicav1.Reply, error)) error {
	l := p.Link(node)
	if l == nil {
		return errNoLink(node)
	}
	return l.Go(call, deadline, done)
}

func errNoLink(node uint64) error {
	return kverror.Errorf(codes.Unavailable, kverror.ReasonNotSent, "this node has no connection to #%d", node)
}

// Applied asks a node for the newest epoch that it has applied: it is on disk, and no request runs under an
// older one.
func (p *Links) Applied(ctx context.Context, node uint64) (uint64, error) {
	resp, err := adminv1.NewStatusServiceClient(p.Conn(node)).GetNodeStatus(ctx, &adminv1.GetNodeStatusRequest{})
	if err != nil {
		return 0, err
	}
	if got := resp.GetStatus().GetIncarnation(); got != node {
		return 0, kverror.Errorf(codes.FailedPrecondition, kverror.ReasonWrongPeer, "#%d answers in place of #%d", got, node)
	}
	return resp.GetStatus().GetEpoch(), nil
}

// Pending returns how many calls wait for replies, on all links.
func (p *Links) Pending() (n int) {
	for _, l := range p.open {
		n += l.Pending()
	}
	return n
}

// Close closes all links and waits until their goroutines have ended.
func (p *Links) Close() {
	p.mu.Lock()
	p.mu.closed = true
	for _, l := range p.open {
		p.mu.closing.Go(l.Close)
	}
	p.mu.Unlock()
	p.mu.closing.Wait()
	p.ownReads.Close()
	p.ownCalls.Close()
}
