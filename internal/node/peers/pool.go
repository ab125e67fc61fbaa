package peers

import (
	"context"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
)

// This file opens and closes links. A node always has those to its neighbours (topology.Neighbours). Any other one opens at its first use,
// and closes when it is idle. So what a node spends on links and pings depends on its work, and not on the size of the cluster.

// peer is another node.
type peer struct {
	// link is nil while there is none. It changes under Links.mu.
	link atomic.Pointer[replicaLink]
	// used is set if the link was used since Trim last looked, and unary counts the calls of a conn that are under way.
	used  atomic.Bool
	unary atomic.Int32
	// toldOfClients is when a call to it last carried has_clients, in nanoseconds since 1970.
	toldOfClients atomic.Int64

	// Links.mu guards the rest. called is set once the node has opened a link to this one.
	node              *topology.Node
	neighbour, called bool
	// moved is a newer address that the node has reported while the topology had another one.
	moved struct{ from, to string }
}

func (e *peer) address() string {
	if e.moved.from == e.node.Address && e.moved.to != "" {
		return e.moved.to
	}
	return e.node.Address
}

func (p *Links) peer(node uint64) *peer { return (*p.peers.Load())[node] }

// open yields the links that exist.
func (p *Links) open(yield func(uint64, *replicaLink) bool) {
	for node, e := range *p.peers.Load() {
		if l := e.link.Load(); l != nil && !yield(node, l) {
			return
		}
	}
}

// Update opens links to new neighbours, and closes those to nodes that were removed or have another address. It
// must be called before the node serves.
func (p *Links) Update(t *topology.Topology) {
	neighbours := t.Neighbours(p.cfg.Self)
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.topology == nil {
		p.mu.began, p.mu.trimmed, p.mu.strangers = time.Now(), time.Now(), map[uint64]bool{}
	}
	p.mu.topology = t
	old, next := *p.peers.Load(), make(map[uint64]*peer, len(t.Nodes))
	for i := range t.Nodes {
		n := &t.Nodes[i]
		if n.Incarnation == p.cfg.Self {
			continue
		}
		e := old[n.Incarnation]
		if e == nil {
			e = &peer{}
		}
		e.node, next[n.Incarnation] = n, e
		_, e.neighbour = slices.BinarySearch(neighbours, n.Incarnation)
		if p.mu.strangers[n.Incarnation] {
			delete(p.mu.strangers, n.Incarnation)
			e.called = true
		}
		p.follow(e)
	}
	p.peers.Store(&next)
	for node, e := range old {
		if l := e.link.Load(); next[node] == nil && l != nil {
			p.mu.closing.Go(l.Close)
		}
	}
}

// follow opens the link to a peer if there must be one, and replaces one that leads to an old address.
// REQUIRES: p.mu is held.
func (p *Links) follow(e *peer) {
	switch l := e.link.Load(); {
	case p.mu.closed:
	case l == nil && e.neighbour:
		e.link.Store(p.connect(e))
	case l != nil && l.Address() != e.address():
		e.link.Store(p.connect(e))
		p.mu.closing.Go(l.Close)
	}
}

// Link returns the link to a node, which it opens if there is none. It accepts calls at once. The result is nil if the topology does not
// have the node.
func (p *Links) Link(node uint64) *replicaLink {
	e := p.peer(node)
	if e == nil {
		return nil
	}
	if !e.used.Load() {
		e.used.Store(true)
	}
	if l := e.link.Load(); l != nil {
		return l
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if e.link.Load() == nil && !p.mu.closed && p.peer(node) == e {
		e.link.Store(p.connect(e))
	}
	return e.link.Load()
}

// idleAfter is for how long a link stays at least after its last use.
const idleAfter = time.Minute

// Trim closes the links that are idle. It is to be called often. A link that is down stays, or requests would try its node again.
func (p *Links) Trim() {
	p.mu.Lock()
	due := p.mu.topology != nil && time.Since(p.mu.trimmed) >= idleAfter
	if due {
		p.mu.trimmed = time.Now()
	}
	p.mu.Unlock()
	if !due {
		return
	}
	for node, e := range *p.peers.Load() {
		p.mu.Lock()
		if l := e.link.Load(); l != nil && l.Up() && !e.used.Swap(false) && e.unary.Load() == 0 && !e.neighbour {
			p.replace(node, l, nil)
		}
		p.mu.Unlock()
	}
}

// Reconnect replaces each link with a new one, and closes the present one once its calls have ended, so that none of them fails. It
// reports whether all links that are up have been replaced.
func (p *Links) Reconnect(ctx context.Context) bool {
	all := true
	for node, old := range p.open {
		e := p.peer(node)
		if e == nil || !old.Up() {
			continue // it connects with the present certificate when the node is back
		}
		p.mu.Lock()
		next := p.connect(e)
		p.mu.Unlock()
		chans.Await(ctx, next.Ready())
		p.mu.Lock()
		replaced := next.Up() && p.replace(node, old, next)
		p.mu.Unlock()
		if !replaced {
			next.Close()
			all = false
		}
	}
	return all
}

// drainTimeout bounds how long the calls of a replaced link may take.
const drainTimeout = 10 * time.Second

// replace puts a link, or nil, in the place of another one, unless that is no longer in use.
// REQUIRES: p.mu is held.
func (p *Links) replace(node uint64, old, next *replicaLink) bool {
	if e := p.peer(node); p.mu.closed || e == nil || !e.link.CompareAndSwap(old, next) {
		return false
	}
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

// maxStrangers bounds how many callers are remembered until the topology has them.
const maxStrangers = 1024

// noteCaller notes that a node has opened a link to this one. So it is running, and a link to it that is down connects at
// once. It does so at the address that the caller reports, because the topology may still have an old one.
func (p *Links) noteCaller(md metadata.MD) {
	node, err := strconv.ParseUint(first(md, mdFrom), 10, 64)
	if err != nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	e := p.peer(node)
	if e == nil {
		if len(p.mu.strangers) == maxStrangers {
			clear(p.mu.strangers)
		}
		p.mu.strangers[node] = true
		return
	}
	e.called = true
	l := e.link.Load()
	if address := first(md, mdAddress); (l == nil || !l.Up()) && address != "" {
		e.moved.from, e.moved.to = e.node.Address, address
	}
	if p.follow(e); l != nil {
		l.Retry()
	}
}

// inboundTimeout is how long after its start a node waits until the others have connected to it. After that it
// reports that it is ready anyway, since the network from them to it may be cut.
const inboundTimeout = 10 * time.Second

// Settled reports whether the node has tried the links to those with which it shares vnodes, and those that answer have connected to this one
// as well. Until then their requests do not use it, so no other node may be restarted yet.
func (p *Links) Settled() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.topology == nil {
		return true
	}
	for _, node := range p.mu.topology.Observers(p.cfg.Self) {
		e := p.peer(node)
		if e == nil || e.link.Load() == nil {
			continue
		}
		if l := e.link.Load(); !chans.IsClosed(l.Ready()) || l.Up() && !e.called && time.Since(p.mu.began) < inboundTimeout {
			return false
		}
	}
	return true
}

// Reachable yields the nodes that may answer, with their connections. Those that are used stay open for a while.
func (p *Links) Reachable(yield func(uint64, grpc.ClientConnInterface) bool) {
	for node := range *p.peers.Load() {
		if p.MayAnswer(node) && !yield(node, p.Conn(node)) {
			return
		}
	}
}

// Conn returns a connection for unary calls to a node. They wait until the link has been tried.
func (p *Links) Conn(node uint64) grpc.ClientConnInterface { return conn{p, node} }

type conn struct {
	links *Links
	node  uint64
}

func (c conn) await(ctx context.Context) (*grpc.ClientConn, error) {
	if l := c.links.Link(c.node); l != nil {
		chans.Await(ctx, l.Ready())
		if cc := l.Conn(); cc != nil && l.Up() {
			return cc, nil
		}
	}
	return nil, errNoLink(c.node)
}

// Invoke implements grpc.ClientConnInterface.
func (c conn) Invoke(ctx context.Context, method string, request, response any, opts ...grpc.CallOption) error {
	if e := c.links.peer(c.node); e != nil {
		e.unary.Add(1)
		defer e.unary.Add(-1)
	}
	cc, err := c.await(ctx)
	if err != nil {
		return err
	}
	return cc.Invoke(ctx, method, request, response, opts...)
}

// NewStream implements grpc.ClientConnInterface. A stream does not keep the link open.
func (c conn) NewStream(ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	cc, err := c.await(ctx)
	if err != nil {
		return nil, err
	}
	return cc.NewStream(ctx, desc, method, opts...)
}
