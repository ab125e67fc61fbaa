package client

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/resolver"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/topowatch"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// Client is a connection to a cluster. It is safe for concurrent use.
type Client struct {
	cfg       config
	transport rpc.Transport
	endpoints []string
	// router lead to nodes whose addresses cannot be reached from here. Only reports need them, because any node that can
	// be reached accepts requests for all keys.
	router *rpc.Router
	// view is what the client knows about the cluster.
	view atomic.Pointer[view]
	// topologies keeps the view up to date.
	topologies topowatch.Watcher
	// links holds a *link for each address. It is changed with mu held, and read without.
	links sync.Map
	// avoided holds addresses that are to be asked last, with the time until which this holds.
	avoided sync.Map
	// runs counts the runs of calls that have begun; see inRuns.
	runs atomic.Uint64
	// lastTimestamp is the greatest timestamp that any reply had. Each new write gets a greater one.
	lastTimestamp atomic.Uint64
	budget        retryBudget
	// idleAttempts holds values of *hedgedAttempt.
	idleAttempts sync.Pool
	// overflowGets admits the gets that take a link because the own node had no room for their values.
	overflowGets *semaphore.Weighted
	run          context.Context // ends with Close
	cancel       context.CancelFunc
	stopped      sync.WaitGroup
	mu           struct {
		sync.Mutex
		refreshing bool // a refresh is under way
		closed     bool
	}
}

// view is a topology with the health of its nodes.
type view struct {
	topology *topology.Topology
	// unhealthy has the nodes that are down or slow. They are asked last.
	unhealthy map[uint64]bool
}

// openTimeout bounds New when its context has no deadline.
const openTimeout = 5 * time.Second

// New connects to the cluster that the endpoints, each host:port, belong to. One endpoint that answers is enough. New
// tries until ctx ends. If ctx has no deadline, New tries for 5 s after the name of an endpoint was looked up.
func New(ctx context.Context, endpoints []string, opts ...Option) (*Client, error) {
	cfg := config{Timeout: 5 * time.Second, RetryWindow: time.Second, Wall: func() int64 { return time.Now().UnixMilli() }}
	for _, o := range opts {
		o(&cfg)
	}
	if len(endpoints) == 0 {
		return nil, fmt.Errorf("%w: no endpoints given", ErrNoCluster)
	}
	for _, e := range endpoints {
		if err := rpc.CheckAddress(e, true); err != nil {
			return nil, fmt.Errorf("%w: endpoint %w", ErrInvalidArgument, err)
		}
	}
	if cfg.Dial == nil {
		cfg.Dial = rpc.NetDialer
		resolver.Await(ctx, endpoints)
	}
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, openTimeout)
		defer cancel()
	}
	security, err := securityOf(&cfg)
	if err != nil {
		return nil, err
	}
	c := &Client{cfg: cfg, transport: rpc.Transport{Dial: cfg.Dial, Security: security, Login: cfg.Login}, endpoints: slices.Clone(endpoints)}
	c.router = c.transport.Through(c.endpoints)
	c.topologies.Transport = c.transport
	c.budget.fill()
	c.overflowGets = semaphore.NewWeighted(maxOverflowGets)
	t, err := c.firstTopology(ctx)
	if err == nil {
		err = c.findRegion(ctx, t)
	}
	if err != nil {
		return nil, err
	}
	c.view.Store(&view{topology: t})
	c.topologies.ClusterID = t.ClusterID
	if cfg.Reader != nil {
		cfg.Reader.GetEach = c.getEach
	}
	c.run, c.cancel = context.WithCancel(context.Background())
	c.stopped.Go(func() { c.watchTopology(c.run) })
	return c, nil
}

// Close closes the client and waits until its goroutines have ended. Calls that are under way fail.
func (c *Client) Close() error {
	c.mu.Lock()
	if c.mu.closed {
		c.mu.Unlock()
		return nil
	}
	c.mu.closed = true
	links := c.removeLinks(func(string) bool { return true })
	c.mu.Unlock()
	c.cancel()
	for _, l := range links {
		l.Close()
	}
	c.stopped.Wait()
	return nil
}

// now returns the time by which the client decides when values expire. Tests can advance it.
func (c *Client) now() time.Time { return time.UnixMilli(c.cfg.Wall()) }

// endpointRetryDelay is how long after a failure New asks an endpoint again.
const endpointRetryDelay = 100 * time.Millisecond

// firstTopology asks all endpoints at once, and each one again after it has failed, until one answers. An endpoint that
// refuses this client is believed once all others have failed, too. If all are wrong ports, it does not ask again.
func (c *Client) firstTopology(ctx context.Context) (*topology.Topology, error) {
	type answer struct {
		from int // an endpoint
		t    *topology.Topology
		err  error
	}
	running, cancel := context.WithCancel(ctx)
	defer cancel()
	answers := make(chan answer, len(c.endpoints))
	ask := func(i int, pause time.Duration) {
		select {
		case <-running.Done():
		case <-time.After(pause):
		}
		t, err := c.topologies.Fetch(running, c.endpoints[i], &topology.Topology{})
		answers <- answer{i, t, err}
	}
	for i := range c.endpoints {
		go ask(i, 0)
	}
	var found *topology.Topology
	var refusal error
	causes := make([]string, len(c.endpoints)) // why each one does not answer
	wrongPort := make([]bool, len(c.endpoints))
	for asked := len(c.endpoints); asked > 0; {
		a := <-answers
		if a.err == nil {
			if found == nil || a.t.Epoch > found.Epoch {
				found = a.t
			}
			cancel() // the others are not needed
		} else {
			e := kverror.AsError(a.err)
			if e.Refused() {
				refusal = publicError(e, c.endpoints[a.from], false)
			}
			// The error of a whole attempt says more than the end of the last one.
			if causes[a.from] == "" || ctx.Err() == nil {
				causes[a.from] = connectFailure(c.endpoints[a.from], e)
			}
			wrongPort[a.from] = e.WrongPort
			if refusal != nil && !slices.Contains(causes, "") || !slices.Contains(wrongPort, false) {
				cancel()
			}
		}
		if running.Err() != nil {
			asked--
		} else {
			go ask(a.from, endpointRetryDelay)
		}
	}
	switch {
	case found != nil:
		return found, nil
	case refusal != nil:
		return nil, refusal
	}
	return nil, fmt.Errorf("%w answers: %s", ErrNoCluster, strings.Join(causes, "; "))
}

// connectFailure returns why an endpoint gave no topology, as a sentence that names the endpoint.
func connectFailure(endpoint string, e *kverror.Error) string {
	switch {
	case e.Unconnected:
		return e.Message
	case e.Code == codes.DeadlineExceeded:
		return kverror.NoAnswer(endpoint).Error()
	}
	return endpoint + ": " + e.Message
}

// watchTopology watches the topology, at one node after the other, until ctx ends.
func (c *Client) watchTopology(ctx context.Context) {
	first := rand.IntN(1 << 16) // not all clients at the same node
	c.topologies.Run(ctx, func() []string { return c.watchable(first) }, func() *topology.Topology { return c.view.Load().topology },
		func(_ context.Context, u topowatch.Update) error { return c.applyUpdate(u.Topology, u.Health) }, func(string, error) {})
}

// watchable returns the addresses to watch the topology at: first the healthy nodes of its region, in a circle that begins at number
// first, then the endpoints, then the other nodes.
func (c *Client) watchable(first int) []string {
	return c.addressesOf(first, func(*topology.Node) bool { return true })
}

// addressesOf is watchable for some of the nodes.
func (c *Client) addressesOf(first int, wanted func(*topology.Node) bool) []string {
	v := c.view.Load()
	var healthy, other []string
	for i := range v.topology.Nodes {
		switch n := &v.topology.Nodes[i]; {
		case !wanted(n):
		case v.unhealthy[n.Incarnation] || c.isFar(v.topology, n.Region):
			other = append(other, n.Address)
		default:
			healthy = append(healthy, n.Address)
		}
	}
	first %= max(1, len(healthy))
	return slices.Concat(healthy[first:], healthy[:first], c.endpoints, other)
}

// errCutOff: a watched node reaches too few others to know their health.
var errCutOff = errors.New("the node reaches less than half of the data nodes")

// applyUpdate applies what a watched node has sent. If the node calls half of the data nodes or more unhealthy, it is probably
// cut off from them. Its opinion is then ignored, because it would lead every request to that very node.
func (c *Client) applyUpdate(t *topology.Topology, health map[uint64]*topologyv1.NodeHealth) error {
	unhealthy := map[uint64]bool{}
	serving, down := 0, 0
	for _, h := range health {
		bad := h.GetState() == topologyv1.NodeHealth_STATE_UNHEALTHY
		if bad || h.GetSlow() {
			unhealthy[h.GetIncarnation()] = true
		}
		if n := t.Node(h.GetIncarnation()); n != nil && n.Role == topology.Data {
			serving++
			if bad {
				down++
			}
		}
	}
	if serving > 2 && 2*down >= serving {
		c.advance(t, nil)
		return errCutOff
	}
	c.advance(t, unhealthy)
	return nil
}

// advance updates the view. A nil argument leaves that part as it is, and so does an older topology.
func (c *Client) advance(t *topology.Topology, unhealthy map[uint64]bool) {
	for {
		old := c.view.Load()
		next := *old
		if unhealthy != nil {
			next.unhealthy = unhealthy
		}
		if t != nil && t.Epoch > old.topology.Epoch {
			next.topology = t
		}
		if !c.view.CompareAndSwap(old, &next) {
			continue
		}
		if next.topology != old.topology {
			c.dropLinks()
		}
		return
	}
}

// removeLinks removes the links of some addresses, and returns them to be closed.
// REQUIRES: c.mu is held.
func (c *Client) removeLinks(matches func(address string) bool) (removed []*link) {
	for address, l := range c.links.Range {
		if matches(address.(string)) {
			removed = append(removed, l.(*link))
			c.links.Delete(address)
			c.avoided.Delete(address)
		}
	}
	return removed
}

// dropLinks closes links to addresses that no node has any longer.
func (c *Client) dropLinks() {
	c.mu.Lock()
	t := c.view.Load().topology
	stale := c.removeLinks(func(address string) bool {
		return !slices.Contains(c.endpoints, address) && !slices.ContainsFunc(t.Nodes, func(n topology.Node) bool { return n.Address == address })
	})
	c.mu.Unlock()
	for _, l := range stale {
		l.Close()
	}
}

// refreshTimeout leaves enough time for a new connection to a node that is far away.
const refreshTimeout = 5 * time.Second

// refresh fetches the topology from an address in the background, after a reply has shown that the node has a newer one.
// Many replies show this at the same time, so only one request is made at once.
func (c *Client) refresh(address string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.closed || c.mu.refreshing {
		return
	}
	c.mu.refreshing = true
	c.stopped.Go(func() {
		ctx, cancel := context.WithTimeout(c.run, refreshTimeout)
		defer cancel()
		if t, err := c.topologies.Fetch(ctx, address, c.view.Load().topology); err == nil {
			c.advance(t, nil)
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		c.mu.refreshing = false
	})
}

// link returns the link to an address. It makes one if there is none.
func (c *Client) link(address string) (*link, error) {
	if l := c.known(address); l != nil {
		return l, nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.closed {
		return nil, ErrClosed
	}
	l := c.known(address)
	if l == nil {
		l = &link{turn: rand.Uint32()}
		l.Link = rpc.NewLink(rpc.LinkConfig{
			Transport: c.transport, Address: address, Peer: "node", WallClock: c.cfg.Wall,
			PingInterval: 500 * time.Millisecond, StallAfter: time.Second, StartWithin: rpc.StartWithin, Greeted: c.greeted,
			Proxied: !slices.ContainsFunc(c.view.Load().topology.Nodes, func(n topology.Node) bool { return n.Address == address }),
			Clock:   func(wallMillis int64) { l.clock.Store(&nodeClock{wallMillis, time.Now()}) },
		}, rpc.KV)
		c.links.Store(address, l)
	}
	return l, nil
}

// greeted refuses a node of another cluster, which may have taken over the address.
func (c *Client) greeted(md metadata.MD) error {
	want := c.view.Load().topology.ClusterID
	if got := md.Get(rpc.MDCluster); len(got) > 0 && got[0] != want {
		return kverror.Errorf(codes.FailedPrecondition, kverror.ReasonWrongPeer, "it now belongs to cluster %s, not %s", got[0], want)
	}
	return nil
}

// known returns the link to an address, or nil.
func (c *Client) known(address string) *link {
	if l, ok := c.links.Load(address); ok {
		return l.(*link)
	}
	return nil
}

// unimplemented reports whether an error came from a process that serves no keys, such as an orchestrator.
func unimplemented(err error) bool {
	return kverror.AsError(err).Code == codes.Unimplemented || errors.Is(err, grpc.ErrServerStopped)
}
