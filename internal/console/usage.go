package console

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/present/view"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// usageTimeout is how long a node may take to count what it holds.
const usageTimeout = 2 * time.Second

// usage is what the data nodes hold and do.
type usage struct {
	at time.Time
	// sizes are by the ID of the namespace, and watches by its name.
	sizes   map[uint32]view.NamespaceSize
	watches map[string]int
	hotKeys []*adminv1.GetHotKeysResponse
	// requests are what each node reports of each namespace.
	requests []*adminv1.NamespaceUse
	// silent are the nodes that did not answer, of so many.
	silent []string
	nodes  int
}

func (s *session) askUsage(ctx context.Context) (*usage, error) {
	now, err := s.state.get(ctx)
	if err != nil {
		return nil, err
	}
	u := &usage{at: time.Now(), watches: map[string]int{}, nodes: now.Topology.DataNodes()}
	nodes := now.Pick(func(n *view.Node) bool { return n.Role == topology.Data && n.Down() == "" })
	u.silent = now.NamesOf(func(n *view.Node) bool { return n.Role == topology.Data && n.Down() != "" })
	var uses []*adminv1.GetNodeUseResponse
	var mu sync.Mutex
	inParallel(ctx, now.Topology, len(nodes), usageTimeout, func(ctx context.Context, i int) {
		var of nodeUsage
		err := s.connections.with(nodes[i].Address, func(cc *grpc.ClientConn) error { return of.ask(ctx, cc) })
		mu.Lock()
		defer mu.Unlock()
		if err != nil {
			u.silent = append(u.silent, nodes[i].Name)
			return
		}
		uses = append(uses, of.use)
		for _, w := range of.watches.GetWatches() {
			u.watches[cmp.Or(w.GetRequest().GetNamespace(), topology.DefaultNamespace)]++
		}
		u.hotKeys, u.requests = append(u.hotKeys, of.hotKeys), append(u.requests, of.requests.GetNamespaces()...)
	})
	u.sizes = view.SizesOf(uses, u.requests)
	slices.SortFunc(u.silent, display.CompareNames)
	return u, nil
}

type nodeUsage struct {
	use      *adminv1.GetNodeUseResponse
	hotKeys  *adminv1.GetHotKeysResponse
	watches  *kvv1.ListWatchesResponse
	requests *adminv1.GetNamespaceUseResponse
}

func (u *nodeUsage) ask(ctx context.Context, cc *grpc.ClientConn) (err error) {
	node := adminv1.NewStatusServiceClient(cc)
	if u.use, err = node.GetNodeUse(ctx, &adminv1.GetNodeUseRequest{}); err != nil {
		return err
	}
	if u.hotKeys, err = node.GetHotKeys(ctx, &adminv1.GetHotKeysRequest{}); err != nil {
		return err
	}
	if u.requests, err = adminv1.NewUsageServiceClient(cc).GetNamespaceUse(ctx, &adminv1.GetNamespaceUseRequest{}); err != nil {
		return err
	}
	u.watches, err = kvv1.NewFeedServiceClient(cc).ListWatches(ctx, &kvv1.ListWatchesRequest{})
	return err
}

// slowFor is how far the page Now looks back for slow requests.
const slowFor = time.Minute

// askSlow asks the nodes that have reported trouble for their slow requests. One that does not answer is left out.
func (s *session) askSlow(ctx context.Context) (requests []view.SlowRequest, _ error) {
	now, err := s.state.get(ctx)
	if err != nil {
		return nil, err
	}
	nodes := now.Pick(func(n *view.Node) bool { return n.Down() == "" && len(n.Status.GetTroubled()) > 0 })
	var mu sync.Mutex
	inParallel(ctx, now.Topology, len(nodes), usageTimeout, func(ctx context.Context, i int) {
		_ = s.connections.with(nodes[i].Address, func(cc *grpc.ClientConn) error {
			log, err := adminv1.NewUsageServiceClient(cc).GetSlowRequests(ctx, &adminv1.GetSlowRequestsRequest{})
			mu.Lock()
			defer mu.Unlock()
			requests = append(requests, view.SlowRequestsOf(nodes[i].Name, log, slowFor)...)
			return err
		})
	})
	return requests, nil
}
