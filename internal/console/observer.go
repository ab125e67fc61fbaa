package console

import (
	"cmp"
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/view"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

const (
	// lingering is how long connections and answers are kept after the last look.
	lingering = 30 * time.Second
	// maxAsked bounds the nodes that are asked each second, and those that are asked at once. nodeTimeout is how long each may take.
	maxAsked    = 16
	nodeTimeout = 700 * time.Millisecond
	// maxChanges is how much of the history is kept.
	maxChanges = 1000
)

// observer has a session while somebody looks.
type observer struct {
	cfg *Config
	mu  struct {
		sync.Mutex
		session *session
		end     *time.Timer
	}
}

// session asks the cluster for all viewers. Nobody may change its answers.
type session struct {
	connections *connections
	state       source[*state]
	topology    source[*topology.Topology]
	changes     source[[]*topologyv1.Change]
	operations  source[*adminv1.ListOperationsResponse]
	capacity    source[*adminv1.GetCapacityResponse]
	load        source[loadHistory]
	usage       source[*usage]
	slow        source[[]view.SlowRequest]
	// electing is since when the orchestrators have been found without a leader, or zero. Only rounds of state use it.
	electing time.Time
}

// state is the cluster with its health.
type state struct {
	*view.Cluster
	health view.HealthDoc
}

// observe returns the session, and keeps it for a while.
func (o *observer) observe() *session {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.mu.session != nil && o.mu.end.Stop() {
		o.mu.end.Reset(lingering)
		return o.mu.session
	}
	s := o.newSession()
	o.mu.session, o.mu.end = s, time.AfterFunc(lingering, func() {
		s.connections.close()
		o.mu.Lock()
		defer o.mu.Unlock()
		if o.mu.session == s {
			o.mu.session, o.mu.end = nil, nil
		}
	})
	return s
}

func (o *observer) newSession() *session {
	s := &session{connections: newConnections(o.cfg.Transport, o.cfg.Endpoints)}
	control := adminv1.NewControlServiceClient(s.connections)
	s.state.every, s.state.ask = tick, s.askState
	s.topology.every, s.topology.ask = tick, func(ctx context.Context) (*topology.Topology, error) {
		resp, err := topologyv1.NewTopologyServiceClient(s.connections).GetTopology(ctx, &topologyv1.GetTopologyRequest{})
		if err != nil {
			return nil, err
		}
		return topology.FromProto(resp.GetTopology())
	}
	s.changes.every, s.changes.ask = 3*tick, changesAsker(control)
	s.operations.every, s.operations.ask = 3*tick, func(ctx context.Context) (*adminv1.ListOperationsResponse, error) {
		return control.ListOperations(ctx, &adminv1.ListOperationsRequest{})
	}
	s.capacity.every, s.capacity.ask = 5*tick, func(ctx context.Context) (*adminv1.GetCapacityResponse, error) {
		return control.GetCapacity(ctx, &adminv1.GetCapacityRequest{})
	}
	s.load.every, s.load.ask = sampleEvery, func(ctx context.Context) (loadHistory, error) { return askLoad(ctx, control) }
	s.usage.every, s.usage.slowFactor, s.usage.ask = 10*tick, 10, s.askUsage
	s.slow.every, s.slow.slowFactor, s.slow.ask = 5*tick, 10, s.askSlow
	return s
}

func (s *session) askState(ctx context.Context) (*state, error) {
	resp, err := adminv1.NewControlServiceClient(s.connections).GetClusterStatus(ctx, &adminv1.GetClusterStatusRequest{})
	if err != nil && kverror.AsError(err).Reason == kverror.ReasonNoLeader {
		resp, err = s.askAnyNode(ctx, err)
	}
	if err != nil {
		return nil, err
	}
	v, err := view.ClusterOf(resp)
	if err != nil {
		return nil, err
	}
	s.connections.keepOnly(v.Topology)
	s.askNodes(ctx, v)
	now := &state{v, v.Assess()}
	// kvctl health waits for the end of an election. Until then, it would be wrong to advise a recovery.
	if !v.Electing() {
		s.electing = time.Time{}
	} else if s.electing = cmp.Or(s.electing, time.Now()); time.Since(s.electing) < view.ElectionTime {
		now.health.ControlProblems = []string{"wait a few seconds: the orchestrators are electing a leader"}
	}
	return now, nil
}

// askAnyNode asks nodes for the state, because an orchestrator without a leader does not answer, and they do. If none does, the
// error stays.
func (s *session) askAnyNode(ctx context.Context, leaderless error) (resp *adminv1.GetClusterStatusResponse, _ error) {
	t, err := s.topology.get(ctx)
	if err != nil {
		return nil, leaderless
	}
	for _, i := range rand.Perm(len(t.Nodes)) { // not the same dead one first each time
		if s.connections.with(t.Nodes[i].Address, func(cc *grpc.ClientConn) (err error) {
			ctx, cancel := context.WithTimeout(rpc.MeantFor(ctx, t.ClusterID), endpointTimeout)
			defer cancel()
			resp, err = adminv1.NewControlServiceClient(cc).GetClusterStatus(ctx, &adminv1.GetClusterStatusRequest{})
			return err
		}) == nil {
			return resp, nil
		}
	}
	return nil, leaderless
}

// changesAsker returns a function that returns the history, oldest first. It fetches all of it only if the newest change is new.
func changesAsker(control adminv1.ControlServiceClient) func(context.Context) ([]*topologyv1.Change, error) {
	var known []*topologyv1.Change
	return func(ctx context.Context) ([]*topologyv1.Change, error) {
		resp, err := control.ListChanges(ctx, &adminv1.ListChangesRequest{Limit: 1})
		if err != nil {
			return nil, err
		}
		if !slices.EqualFunc(resp.GetChanges(), view.Newest(known, 1), func(a, b *topologyv1.Change) bool {
			return a.GetNumber() == b.GetNumber() && a.GetAtMs() == b.GetAtMs()
		}) {
			resp, err = control.ListChanges(ctx, &adminv1.ListChangesRequest{Limit: maxChanges})
			known = resp.GetChanges()
		}
		return known, err
	}
}

// askNodes asks nodes directly, as kvctl health does, because the orchestrators check them only now and then. Of many nodes, it asks
// those that seem to be in trouble and have not been found unhealthy yet.
func (s *session) askNodes(ctx context.Context, v *view.Cluster) {
	nodes := v.All()
	if len(nodes) > maxAsked {
		unreached := map[uint64]bool{}
		for _, n := range nodes {
			for _, other := range n.Status.GetUnreachable() {
				unreached[other] = true
			}
		}
		nodes = v.Pick(func(n *view.Node) bool {
			failed := len(n.Checks) > 0 && !n.Checks[len(n.Checks)-1].GetPassed()
			return n.Down() == "" && (failed || n.Gossip == "dead" || unreached[n.Incarnation])
		})
	}
	inParallel(ctx, v.Topology, min(len(nodes), maxAsked), nodeTimeout, func(ctx context.Context, i int) {
		n := nodes[i]
		if s.connections.with(n.Address, func(cc *grpc.ClientConn) error {
			status, err := view.AskStatus(ctx, cc)
			n.SetStatus(status)
			return err
		}) != nil {
			n.Probe(ctx, s.connections.transport.Dial)
		}
	})
}

// inParallel calls ask for 0 to count-1, with a context for a call to one node of a cluster.
func inParallel(ctx context.Context, t *topology.Topology, count int, timeout time.Duration, ask func(ctx context.Context, i int)) {
	var calls errgroup.Group
	calls.SetLimit(maxAsked)
	for i := range count {
		calls.Go(func() error {
			ctx, cancel := context.WithTimeout(rpc.MeantFor(ctx, t.ClusterID), timeout)
			defer cancel()
			ask(ctx, i)
			return nil
		})
	}
	_ = calls.Wait() // they return no errors
}
