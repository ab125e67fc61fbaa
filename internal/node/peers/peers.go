// Package peers is a node's connection pool and failure detector: it keeps one link to each other node, and decides from the links,
// gossip and the orchestrators' reports which nodes are alive.
package peers

import (
	"context"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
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
	// mdKnowsChanges is set if the node that answers supports records whose expiry was changed.
	mdKnowsChanges = "kvasir-knows-changes"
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
	// Intercept, unless it is nil, wraps the sending of calls to other nodes.
	Intercept func(Send) Send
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
	// links is replaced as a whole and never changed, so that reading it needs no lock.
	links atomic.Pointer[map[uint64]*replicaLink]
	// reports are replaced as a whole, like links.
	reports atomic.Pointer[selfReports]
	// olderNodes are the nodes of older versions, which do not support changed expiries, as keys. A node is
	// checked when a link to it opens.
	olderNodes sync.Map
	mu         struct {
		sync.Mutex
		closed   bool
		closing  sync.WaitGroup
		topology *topology.Topology
		// began is when the first topology came, and callers are the nodes that have opened a link to this
		// one since.
		began   time.Time
		callers map[uint64]bool
		// moves holds nodes that have reported a newer address than the topology has.
		moves map[uint64]move
	}
}

// move is a change of a node's address that the topology does not have yet.
type move struct{ from, to string }

// selfReports are what the nodes that gossip calls alive say about themselves, this one included.
type selfReports struct {
	states map[uint64]adminv1.NodeStatus_State
	// full are the nodes whose disks have no room for new values, or nil.
	full map[uint64]bool
}

// GossipName returns the name of a node in gossip.
func GossipName(incarnation uint64) string { return gossipPrefix + strconv.FormatUint(incarnation, 10) }

const gossipPrefix = "n"

// New returns an empty set of links. Close must be called.
func New(cfg Config) *Links {
	p := &Links{cfg: cfg, ownReads: rpc.NewLoop(rpc.Replica, cfg.Pool, cfg.Handle), ownCalls: rpc.NewLoop(rpc.Replica, cfg.Pool, cfg.Handle)}
	p.links.Store(&map[uint64]*replicaLink{})
	if p.send = p.sendByLink; cfg.Intercept != nil {
		p.send = cfg.Intercept(p.send)
	}
	return p
}

// Update opens links to new nodes, and closes those to nodes that were removed or have another address. It
// must be called before the node serves.
func (p *Links) Update(t *topology.Topology) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.topology == nil {
		p.mu.began, p.mu.callers, p.mu.moves = time.Now(), map[uint64]bool{}, map[uint64]move{}
	}
	p.mu.topology = t
	p.connectAll()
}

// connectAll opens a link to each node of the topology, at its newest known address.
// REQUIRES: p.mu is held.
func (p *Links) connectAll() {
	if p.mu.closed {
		return
	}
	t, old := p.mu.topology, *p.links.Load()
	next := make(map[uint64]*replicaLink, len(t.Nodes))
	for i := range t.Nodes {
		n := &t.Nodes[i]
		if n.Incarnation == p.cfg.Self {
			continue
		}
		address := n.Address
		if m, ok := p.mu.moves[n.Incarnation]; ok && m.from == address {
			address = m.to
		}
		if l := old[n.Incarnation]; l != nil && l.Address() == address {
			next[n.Incarnation] = l
			continue
		}
		next[n.Incarnation] = p.connect(n, address)
	}
	p.links.Store(&next)
	for inc, l := range old {
		if next[inc] != l {
			p.mu.closing.Go(l.Close)
		}
	}
}

// drainTimeout bounds how long the calls of a replaced link may take.
const drainTimeout = 10 * time.Second

// Reconnect makes a new link to each node, and closes the present one once its calls have ended, so that none of them fails. It
// reports whether all links that are up have been replaced.
func (p *Links) Reconnect(ctx context.Context) bool {
	p.mu.Lock()
	t := p.mu.topology
	p.mu.Unlock()
	all := true
	for inc, old := range *p.links.Load() {
		n := t.Node(inc)
		if n == nil || !old.Up() {
			continue // it connects with the present certificate when the node is back
		}
		next := p.connect(n, old.Address())
		chans.Await(ctx, next.Ready())
		if !next.Up() || !p.replace(inc, old, next) {
			next.Close()
			all = false
		}
	}
	return all
}

// replace puts a link in the place of another one, unless that is no longer in use.
func (p *Links) replace(inc uint64, old, next *replicaLink) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.closed || p.Link(inc) != old {
		return false
	}
	links := maps.Clone(*p.links.Load())
	links[inc] = next
	p.links.Store(&links)
	p.mu.closing.Go(func() {
		for end := time.Now().Add(drainTimeout); time.Now().Before(end); {
			time.Sleep(50 * time.Millisecond) // somebody may still be about to use the link
			if old.Pending() == 0 {
				break
			}
		}
		old.Close()
	})
	return true
}

// maxOffsetTrip is the longest round trip with which the offset of a clock is measured.
const maxOffsetTrip = 100 * time.Millisecond

func (p *Links) connect(n *topology.Node, address string) *replicaLink {
	cfg := p.cfg.Link
	cfg.Address = address
	cfg.Peer = n.Name
	target := n.Incarnation
	cfg.Metadata = func() metadata.MD {
		return metadata.Pairs(rpc.MDCluster, p.cfg.Cluster, mdTarget, strconv.FormatUint(target, 10),
			mdFrom, strconv.FormatUint(p.cfg.Self, 10), mdAddress, p.cfg.Address)
	}
	cfg.Greeted = func(md metadata.MD) error {
		if who := first(md, rpc.MDIncarnation); who != strconv.FormatUint(target, 10) {
			return kverror.Errorf(codes.FailedPrecondition, kverror.ReasonWrongPeer, "#%s answers in place of #%d", who, target)
		}
		if first(md, mdKnowsChanges) == "" {
			p.olderNodes.Store(target, true)
		} else {
			p.olderNodes.Delete(target)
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
	return first(md, mdAddress), metadata.Pairs(rpc.MDIncarnation, strconv.FormatUint(p.cfg.Self, 10), mdKnowsChanges, "yes"), nil
}

// noteCaller notes that a node has opened a link to this one. So it is running, and this node connects to it at
// once. It does so at the address that the caller reports, because the topology may still have an old one.
func (p *Links) noteCaller(md metadata.MD) {
	inc, err := strconv.ParseUint(first(md, mdFrom), 10, 64)
	if err != nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.callers[inc] = true
	l := p.Link(inc)
	if l == nil || l.Up() {
		return
	}
	if n, address := p.mu.topology.Node(inc), first(md, mdAddress); n != nil && address != "" && address != l.Address() {
		p.mu.moves[inc] = move{n.Address, address}
		p.connectAll()
		return
	}
	l.Retry()
}

// inboundTimeout is how long after its start a node waits until the others have connected to it. After that it
// reports that it is ready anyway, since the network from them to it may be cut.
const inboundTimeout = 10 * time.Second

// Settled reports whether the node has tried every link, and the nodes that answer have connected to this one
// as well. Until then their requests do not use it, so no other node may be restarted yet.
func (p *Links) Settled() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	for inc, l := range *p.links.Load() {
		if !chans.IsClosed(l.Ready()) {
			return false
		}
		if l.Up() && !p.mu.callers[inc] && time.Since(p.mu.began) < inboundTimeout {
			return false
		}
	}
	return true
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

// Alive reports whether a node is expected to answer.
func (p *Links) Alive(node uint64) bool { return p.DownReason(node) == "" }

// DownReason returns why a node is not alive, or "".
func (p *Links) DownReason(node uint64) string {
	if node == p.cfg.Self {
		return ""
	}
	l := p.Link(node)
	switch {
	case l == nil:
		return "is not in the topology"
	case !l.Up():
		return "does not answer"
	}
	if state, gossips := p.reportedState(node); gossips {
		switch state {
		case adminv1.NodeStatus_STATE_LOST_TAIL, adminv1.NodeStatus_STATE_OLD_COPY, adminv1.NodeStatus_STATE_REMOVED, adminv1.NodeStatus_STATE_STOPPING, adminv1.NodeStatus_STATE_STALLED:
			// The state "starting" is ignored, because it may be out of date.
			return "says that it is " + topology.StateText(state)
		}
		return ""
	}
	if h := p.cfg.Health(node); h.GetState() == topologyv1.NodeHealth_STATE_UNHEALTHY {
		return h.GetReason()
	}
	return ""
}

// Applied asks a node for the newest epoch that it has applied: it is on disk, and no request runs under an
// older one.
func (p *Links) Applied(ctx context.Context, node uint64) (uint64, error) {
	l := p.Link(node)
	if l == nil || l.Conn() == nil {
		return 0, errNoLink(node)
	}
	resp, err := adminv1.NewStatusServiceClient(l.Conn()).GetNodeStatus(ctx, &adminv1.GetNodeStatusRequest{})
	if err != nil {
		return 0, err
	}
	if got := resp.GetStatus().GetIncarnation(); got != node {
		return 0, kverror.Errorf(codes.FailedPrecondition, kverror.ReasonWrongPeer, "#%d answers in place of #%d", got, node)
	}
	return resp.GetStatus().GetEpoch(), nil
}

// reportedState returns the state that a node reports by gossip, if gossip calls it alive.
func (p *Links) reportedState(node uint64) (adminv1.NodeStatus_State, bool) {
	r := p.reports.Load()
	if r == nil {
		return 0, false
	}
	state, ok := r.states[node]
	return state, ok
}

// Serves reports whether a node is alive and reports that it serves.
func (p *Links) Serves(node uint64) bool {
	state, ok := p.reportedState(node)
	return ok && state == adminv1.NodeStatus_STATE_SERVING && p.Alive(node)
}

// Full returns the nodes whose disks have no room for new values, or nil.
func (p *Links) Full() map[uint64]bool {
	if r := p.reports.Load(); r != nil {
		return r.full
	}
	return nil
}

// WatchGossip keeps the reports up to date until ctx ends.
func (p *Links) WatchGossip(ctx context.Context) {
	for g := p.Gossip.Load(); ; {
		p.reports.Store(reportsOf(g.Members()))
		if !chans.Await(ctx, g.Changed()) {
			return
		}
	}
}

func reportsOf(members []gossip.Member) *selfReports {
	r := &selfReports{states: make(map[uint64]adminv1.NodeStatus_State, len(members))}
	for _, m := range members {
		digits, isNode := strings.CutPrefix(m.Name, gossipPrefix)
		incarnation, err := strconv.ParseUint(digits, 10, 64)
		if !m.Alive || !isNode || err != nil {
			continue
		}
		r.states[incarnation] = adminv1.NodeStatus_State(m.Meta.State)
		if m.Meta.Full {
			if r.full == nil {
				r.full = map[uint64]bool{}
			}
			r.full[incarnation] = true
		}
	}
	return r
}

// Older returns the nodes that answer and do not support changed expiries. A node that is down is left out
// until it is back. If its version is older, it then ignores the expiries that were changed meanwhile, until
// it is upgraded.
func (p *Links) Older() (nodes []uint64) {
	for n := range p.olderNodes.Range {
		if l := p.Link(n.(uint64)); l != nil && l.Up() {
			nodes = append(nodes, n.(uint64))
		}
	}
	slices.Sort(nodes)
	return nodes
}

// Link returns the link to a node, or nil.
func (p *Links) Link(node uint64) *replicaLink { return (*p.links.Load())[node] }

// Reachable yields the nodes that answer on their links, with their connections.
func (p *Links) Reachable(yield func(uint64, grpc.ClientConnInterface) bool) {
	for inc, l := range *p.links.Load() {
		if conn := l.Conn(); conn != nil && l.Up() && !yield(inc, conn) {
			return
		}
	}
}

// Unreachable returns the nodes that do not answer on their links, except for links that have not been tried
// yet. A link needs both directions of the network, so both ends notice a cut in either direction within
// StallAfter and PingInterval. The opinions of other processes are ignored, because orchestrators use the
// result as independent evidence.
func (p *Links) Unreachable() []uint64 {
	return p.linked(func(l *replicaLink) bool { return chans.IsClosed(l.Ready()) && !l.Up() })
}

// Connecting returns the nodes whose links are new and have not been tried yet.
func (p *Links) Connecting() []uint64 {
	return p.linked(func(l *replicaLink) bool { return !chans.IsClosed(l.Ready()) })
}

// linked returns the nodes whose links meet a condition, in order.
func (p *Links) linked(meets func(*replicaLink) bool) (nodes []uint64) {
	for inc, l := range *p.links.Load() {
		if meets(l) {
			nodes = append(nodes, inc)
		}
	}
	slices.Sort(nodes)
	return nodes
}

// GossipState returns what gossip says about a node: alive, dead or unknown.
func (p *Links) GossipState(node uint64) string {
	if g := p.Gossip.Load(); g != nil {
		switch alive, known := g.Alive(GossipName(node)); {
		case alive:
			return "alive"
		case known:
			return "dead"
		}
	}
	return "unknown"
}

// Pending returns how many calls wait for replies, on all links.
func (p *Links) Pending() (n int) {
	for l := range maps.Values(*p.links.Load()) {
		n += l.Pending()
	}
	return n
}

// Close closes all links and waits until their goroutines have ended.
func (p *Links) Close() {
	p.mu.Lock()
	p.mu.closed = true
	for l := range maps.Values(*p.links.Load()) {
		p.mu.closing.Go(l.Close)
	}
	p.mu.Unlock()
	p.mu.closing.Wait()
	p.ownReads.Close()
	p.ownCalls.Close()
}
