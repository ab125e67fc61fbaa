package console_test

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/console"
	"github.com/kvasirdb/kvasir/internal/control/placement"
	"github.com/kvasirdb/kvasir/internal/core/capacity"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// large answers for a cluster that is too large to run here. It is the only process, and has the address of all nodes.
type large struct {
	adminv1.UnimplementedControlServiceServer
	adminv1.UnimplementedStatusServiceServer
	adminv1.UnimplementedUsageServiceServer
	kvv1.UnimplementedFeedServiceServer
	t    *topology.Topology
	down []uint64
}

// serveLarge returns the address of a console for a cluster in three zones, of which some nodes are down.
func serveLarge(t *testing.T, nodes, vnodes int, down ...uint64) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	top := &topology.Topology{ClusterID: "large", Epoch: 7, Vnodes: uint32(vnodes), FoundingNodes: nodes, Settings: topology.DefaultSettings()}
	top.Settings.AutoScalingGroup = topology.DefaultGroup()
	for i := range nodes {
		top.Nodes = append(top.Nodes, topology.Node{
			Incarnation: uint64(i + 1), Name: fmt.Sprint("node", i+1), Zone: fmt.Sprint("z", i%3+1), Role: topology.Data, Address: l.Addr().String(), DataID: fmt.Sprint(i),
		})
	}
	top.Namespaces = top.FoundingNamespaces(3)
	top.Namespaces[0].ID = topology.FoundingNamespaceID
	slots, err := placement.Widen(nil, vnodes, topology.Convert(top.Nodes, func(n topology.Node) placement.Node { return placement.NodeOf(&n) }), 3)
	for _, of := range slots {
		top.Ring = append(top.Ring, topology.Vnode{ChangedEpoch: 1, Slots: topology.Convert(of, func(n uint64) topology.Slot {
			return topology.Slot{Node: n, Phase: topology.Stable}
		})})
	}
	if err == nil {
		err = top.Finish()
	}
	if err != nil {
		t.Fatal(err)
	}
	server := rpc.Transport{}.NewServer()
	adminv1.RegisterControlServiceServer(server, &large{t: top, down: down})
	adminv1.RegisterStatusServiceServer(server, &large{t: top})
	adminv1.RegisterUsageServiceServer(server, &large{t: top})
	kvv1.RegisterFeedServiceServer(server, &large{t: top})
	go func() { _ = server.Serve(l) }()
	pages := httptest.NewServer(console.New(console.Config{
		Name: "node1", Endpoints: []string{l.Addr().String()}, Transport: rpc.Transport{Dial: rpc.NetDialer},
		Viewer: func(*http.Request) console.Viewer { return everybody{} },
	}))
	t.Cleanup(func() {
		pages.CloseClientConnections()
		pages.Close()
		server.Stop()
	})
	return pages.URL + "/"
}

func (c *large) GetClusterStatus(context.Context, *adminv1.GetClusterStatusRequest) (*adminv1.GetClusterStatusResponse, error) {
	resp := &adminv1.GetClusterStatusResponse{Topology: c.t.Proto(), ControlPlaneAvailable: true}
	for i, state := range []string{"leader", "follower", "follower"} {
		resp.Orchestrators = append(resp.Orchestrators, &adminv1.ObservedOrchestrator{Name: fmt.Sprint("orch", i+1), Reachable: true, Status: &adminv1.OrchestratorStatus{RaftState: state}})
	}
	for _, n := range c.t.Nodes {
		health, some := &topologyv1.NodeHealth{Incarnation: n.Incarnation, State: topologyv1.NodeHealth_STATE_HEALTHY}, n.Incarnation*7%11
		if slices.Contains(c.down, n.Incarnation) {
			health.State, health.Reason, health.SinceMs = topologyv1.NodeHealth_STATE_UNHEALTHY, "3 checks failed", uint64(time.Now().Add(-4*time.Minute).UnixMilli())
		}
		resp.Nodes = append(resp.Nodes, &adminv1.ObservedNode{Health: health, AgeMs: 21_000, Status: &adminv1.NodeStatus{
			Incarnation: n.Incarnation, State: adminv1.NodeStatus_STATE_SERVING, CpuUtilization: 0.4 + float64(some)/100, DiskUsedBytes: 55 + some, DiskAvailableBytes: 45,
			Get: &adminv1.OperationStats{PerSecond: float64(8000 + 30*some), P99Us: 3000 + 100*some},
		}})
	}
	return resp, nil
}

func (c *large) GetCapacity(context.Context, *adminv1.GetCapacityRequest) (*adminv1.GetCapacityResponse, error) {
	nodes := uint32(len(c.t.Nodes))
	hour := &adminv1.LoadHistory{}
	for age := 359; age >= 0; age-- {
		s := &adminv1.LoadSample{AgeMs: uint64(age * 10_000)}
		for _, n := range c.t.Nodes {
			if age > 24 || !slices.Contains(c.down, n.Incarnation) {
				s.Nodes, s.Operations = append(s.Nodes, n.Incarnation), append(s.Operations, float32(8000-10*age+age*int(n.Incarnation)%7*100))
			}
		}
		hour.Samples = append(hour.Samples, s)
	}
	return &adminv1.GetCapacityResponse{
		LoadHistory: hour, Settings: c.t.Settings.Proto(), Provisioner: "docker", LookedMs: 1, Desired: nodes, Why: "all loads are near their targets",
		Signals: []*adminv1.CapacitySignal{
			{Name: capacity.CPU, Mean: 0.45, Peak: 0.5, PeakNode: 3, Target: 0.5, Wants: nodes - 6, Enough: nodes},
			{Name: capacity.Disk, Mean: 0.57, Peak: 0.59, PeakNode: 3, Target: 0.6, Wants: nodes - 3, Enough: nodes},
		},
	}, nil
}

func (c *large) ListChanges(context.Context, *adminv1.ListChangesRequest) (*adminv1.ListChangesResponse, error) {
	return &adminv1.ListChangesResponse{Changes: []*topologyv1.Change{
		{Number: 1, AtMs: 1_790_000_000_000, Subject: "capacity", What: "the mean CPU is above its target: 2 nodes are added"},
	}}, nil
}

func (c *large) ListOperations(context.Context, *adminv1.ListOperationsRequest) (*adminv1.ListOperationsResponse, error) {
	return &adminv1.ListOperationsResponse{}, nil
}

func (c *large) GetNodeUse(context.Context, *adminv1.GetNodeUseRequest) (*adminv1.GetNodeUseResponse, error) {
	return &adminv1.GetNodeUseResponse{Vnodes: []*adminv1.VnodeUse{{NamespaceId: c.t.Namespaces[0].ID, Bytes: 41 << 30, Records: 38_000_000, Keys: 38_000_000}}}, nil
}

func (c *large) GetHotKeys(context.Context, *adminv1.GetHotKeysRequest) (*adminv1.GetHotKeysResponse, error) {
	return &adminv1.GetHotKeysResponse{}, nil
}

func (c *large) GetNamespaceUse(context.Context, *adminv1.GetNamespaceUseRequest) (*adminv1.GetNamespaceUseResponse, error) {
	return &adminv1.GetNamespaceUseResponse{}, nil
}

func (c *large) ListWatches(context.Context, *kvv1.ListWatchesRequest) (*kvv1.ListWatchesResponse, error) {
	return &kvv1.ListWatchesResponse{}, nil
}

func TestHundredsOfNodes(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	base := serveLarge(t, 300, 4096, 17, 42, 200, 250)
	for path, wanted := range map[string][]string{
		"":           {"4 nodes are down", "12 of 300 nodes", "node250 z1 down: unhealthy", "from the orchestrators' last check, up to 21 s ago", "unless node17 returns within", "that are down, node42 has "},
		"?all":       {"node299", "Last hour"},
		"ring":       {"4096 vnodes", "Only 256 vnodes are drawn", "node300"},
		"capacity":   {"has 300 data nodes, and wants 300", "60 min ago"},
		"namespaces": {"default", "41.0 GiB"},
	} {
		html := untilShown(t, http.DefaultClient, base+path, wanted...)
		if len(html) > 200<<10 {
			t.Errorf("page %q has %d bytes", path, len(html))
		}
	}
	// Two zones off: no vnode has a quorum, and each sector of the picture says so.
	if html := untilShown(t, http.DefaultClient, base+"ring?zone=z1&zone=z2", "all keys have too few working replicas"); dashesOf(html, "failing") != 256 {
		t.Errorf("%d sectors are marked, want 256", dashesOf(html, "failing"))
	}
}
