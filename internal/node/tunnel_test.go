package node_test

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"path/filepath"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/control/orchestrator"
	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// The processes advertise names that only they resolve, as containers do. A client that reaches one
// node gets reports of another one, and answers of the orchestrator.
func TestClientOutsideOfTheNetwork(t *testing.T) {
	a := loopback.Addresses(t, 10)
	names := map[string]string{"orch1:7390": a[0], "node1:7400": a[4], "report1:7400": a[7]}
	dialler := func(names map[string]string) rpc.Dialer {
		return func(ctx context.Context, address string) (net.Conn, error) {
			host, _, _ := net.SplitHostPort(address)
			if at, ok := names[address]; ok {
				address = at
			} else if net.ParseIP(host) == nil {
				return nil, &net.DNSError{Err: "no such host", Name: host, IsNotFound: true}
			}
			return rpc.NetDialer(ctx, address)
		}
	}
	logger, fatal := slog.New(slog.DiscardHandler), func(err error) { t.Error(err) }

	o := orchestrator.Defaults()
	o.Name, o.DataDir, o.Logger, o.Fatal, o.Seams.Dial = "orch1", filepath.Join(t.TempDir(), "orch1"), logger, fatal, dialler(names)
	o.Listen, o.AdminListen, o.GossipListen, o.RaftListen = a[0], a[1], a[2], a[3]
	o.Peers = []orchestrator.Peer{{Name: "orch1", Address: "orch1:7390", AdminAddress: a[1], GossipAddress: a[2], RaftAddress: a[3]}}
	o.Bootstrap.FoundingNodes, o.Bootstrap.Vnodes, o.ElectionTimeout = 1, 16, 200*time.Millisecond
	orch, err := orchestrator.Start(o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(orch.Stop)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	nodes := map[string]*node.Node{}
	for i, name := range []string{"node1", "report1"} {
		n := node.Defaults()
		n.Name, n.DataDir, n.Logger, n.Fatal, n.Seams.Dial = name, filepath.Join(t.TempDir(), name), logger, fatal, dialler(names)
		n.Listen, n.AdminListen, n.GossipListen, n.Advertise = a[4+3*i], a[5+3*i], a[6+3*i], name+":7400"
		n.Orchestrators = []string{"orch1:7390"}
		if name == "report1" {
			n.Role = "reporting"
		}
		running, err := node.Start(ctx, n)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(running.Stop)
		nodes[name] = running
	}

	outside := rpc.Transport{Dial: dialler(nil)}
	c, err := client.New(ctx, []string{a[4]}, client.WithDialer(dialler(nil)))
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	eventually(ctx, t, "put", func() error {
		_, err := c.Put(ctx, []byte("k"), []byte("v"))
		return err
	})
	cc, err := outside.NewConn(a[4])
	if err != nil {
		t.Fatal(err)
	}
	defer cc.Close()
	policy := topologyv1.ReportingPolicy_REPORTING_POLICY_DEGRADE
	if _, err := adminv1.NewControlServiceClient(cc).UpdateNamespace(ctx, &adminv1.UpdateNamespaceRequest{Name: "default", Settings: &adminv1.NamespaceSettings{ReportingPolicy: &policy}}); err != nil {
		t.Fatal(err)
	}
	eventually(ctx, t, "a report", func() error {
		groups, _, err := c.ReportGroups(ctx, client.Report{}, nil, []string{"count"})
		if err == nil && groups[0].Measures[0].Count != 1 {
			t.Errorf("the report counts %d records, want 1", groups[0].Measures[0].Count)
		}
		return err
	})

	ways := outside.Through([]string{a[4]}).Transport()
	for address, want := range map[string]string{"orch1:7390": "orch1", "node1:7400": "node1", "report1:7400": "report1"} {
		if name, err := processAt(ctx, ways, address); err != nil || name != want {
			t.Errorf("%s is %q, %v; want %s", address, name, err, want)
		}
	}
	// Nobody is led out of the cluster.
	if _, err := processAt(ctx, ways, "elsewhere:7400"); kverror.AsError(err).Message != `no process of the cluster has the address "elsewhere:7400"` {
		t.Errorf("an address that no process has: %v", err)
	}
	nodes["report1"].Stop()
	eventually(ctx, t, "node1 says that report1 is gone", func() error {
		_, err := processAt(ctx, ways, "report1:7400")
		if kverror.AsError(err).Message == "node report1 does not answer node node1" {
			return nil
		}
		return cmp.Or(err, errors.New("it answers"))
	})
}

func processAt(ctx context.Context, transport rpc.Transport, address string) (string, error) {
	cc, err := transport.NewConn(address)
	if err != nil {
		return "", err
	}
	defer cc.Close()
	resp, err := adminv1.NewProcessServiceClient(cc).GetProcess(ctx, &adminv1.GetProcessRequest{})
	return resp.GetName(), err
}
