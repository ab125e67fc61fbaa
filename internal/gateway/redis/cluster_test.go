package redis_test

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/control/orchestrator"
	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// cluster is one of this process, with the conditional namespace 1.
type cluster struct {
	// doors are the ports for clients of Redis.
	gateways []string
	// clusterPorts are those for clients of Redis Cluster.
	clusterPorts []string
	nodes        []*node.Node
	control      adminv1.ControlServiceClient
	// status is that of the first node.
	status adminv1.StatusServiceClient
	admins []string
	*client.Client
}

func startCluster(t testing.TB, nodes int, change ...func(*orchestrator.Config)) *cluster {
	t.Helper()
	return startClusterWith(t, nodes, 0, change...)
}

// startClusterWith is startCluster for nodes that know how much memory they may use.
func startClusterWith(t testing.TB, nodes int, memoryBytes uint64, change ...func(*orchestrator.Config)) *cluster {
	t.Helper()
	a := loopback.Addresses(t, 4+5*nodes)
	logger := slog.New(slog.DiscardHandler)
	orch := orchestrator.Defaults()
	orch.Name, orch.DataDir = "orch1", filepath.Join(t.TempDir(), "orch1")
	orch.Peers = []orchestrator.Peer{{Name: "orch1", Address: a[0], AdminAddress: a[1], GossipAddress: a[2], RaftAddress: a[3]}}
	orch.Listen, orch.AdminListen, orch.GossipListen, orch.RaftListen = a[0], a[1], a[2], a[3]
	orch.Bootstrap.FoundingNodes, orch.Bootstrap.Vnodes, orch.ElectionTimeout = nodes, 16, 100*time.Millisecond
	orch.Logger, orch.Fatal = logger, func(err error) { t.Error(err) }
	orch.Bootstrap.Settings.Database0, orch.Bootstrap.Settings.RedisValueBytes = "", 0 // most tests begin with a plain database 0
	for _, f := range change {
		f(&orch)
	}
	o, err := orchestrator.Start(orch)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(o.Stop)
	c := &cluster{}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var endpoints []string
	for i := range nodes {
		cfg, at := node.DefaultsFor(memoryBytes), a[4+5*i:]
		cfg.Name = fmt.Sprint("node", i+1)
		cfg.DataDir, cfg.Orchestrators = filepath.Join(t.TempDir(), cfg.Name), []string{a[0]}
		cfg.Listen, cfg.AdminListen, cfg.GossipListen, cfg.RedisListen, cfg.RedisClusterListen = at[0], at[1], at[2], at[3], at[4]
		cfg.Logger, cfg.Fatal, cfg.DrainTimeout = logger, func(err error) { t.Error(err) }, 2*time.Second
		cfg.Seams.NoneIsSlow = true
		n, err := node.Start(ctx, cfg)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(n.Stop)
		c.admins, c.clusterPorts = append(c.admins, at[1]), append(c.clusterPorts, at[4])
		c.nodes, c.gateways, endpoints = append(c.nodes, n), append(c.gateways, at[3]), append(endpoints, at[0])
	}
	conn, err := grpc.NewClient(endpoints[0], grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	c.control = adminv1.NewControlServiceClient(conn)
	c.status = adminv1.NewStatusServiceClient(conn)
	c.namespace(ctx, t, "1", true)
	if c.Client, err = client.New(ctx, endpoints); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	for _, gateway := range c.gateways { // each has a client of its own, which may connect later than ours
		r := dial(t, gateway)
		for strings.HasPrefix(r.do("dbsize"), "-LOADING") && ctx.Err() == nil {
			time.Sleep(10 * time.Millisecond)
		}
		r.Close()
	}
	return c
}

// namespace creates a namespace once the cluster is ready for it.
func (c *cluster) namespace(ctx context.Context, t testing.TB, name string, conditional bool) {
	t.Helper()
	n := uint32(len(c.nodes))
	for {
		_, err := c.control.CreateNamespace(ctx, &adminv1.CreateNamespaceRequest{Name: name, Settings: &adminv1.NamespaceSettings{N: &n, Conditional: &conditional}})
		if err == nil {
			return
		}
		select {
		case <-ctx.Done():
			t.Fatalf("create namespace %s: %v", name, err)
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// talk is a connection that ends the test if it breaks.
type talk struct {
	t testing.TB
	*resp.Conn
}

func dial(t testing.TB, address string) *talk {
	t.Helper()
	conn, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return &talk{t, resp.New(conn)}
}

// do sends a command and returns the reply.
func (c *talk) do(args ...string) string {
	c.t.Helper()
	c.send(resp.Encode(args...))
	return c.read()
}

func (c *talk) send(b []byte) {
	c.t.Helper()
	if err := c.Send(b); err != nil {
		c.t.Fatalf("send %.100q: %v", b, err)
	}
}

func (c *talk) read() string {
	c.t.Helper()
	reply, err := c.Receive()
	if err != nil {
		c.t.Fatalf("after %.100q: %v", reply, err)
	}
	return reply
}

// want fails unless a command has a reply.
func (c *talk) want(reply string, args ...string) {
	c.t.Helper()
	if got := c.do(args...); got != reply {
		c.t.Errorf("%.100q is answered with %.300q, want %.300q", args, got, reply)
	}
}

// becomes repeats a command until it has a reply, or one with a text, because the node gets new settings a moment later.
func (c *talk) becomes(reply string, args ...string) {
	c.t.Helper()
	for end := time.Now().Add(20 * time.Second); ; time.Sleep(10 * time.Millisecond) {
		got := c.do(args...)
		if got == reply || !strings.HasSuffix(reply, "\r\n") && strings.Contains(got, reply) {
			return
		}
		if time.Now().After(end) {
			c.t.Fatalf("%.100q is answered with %.300q, want %.300q", args, got, reply)
		}
	}
}

// set changes settings, which the nodes get a moment later.
func (c *cluster) set(t testing.TB, values map[string]string) {
	t.Helper()
	if _, err := c.control.UpdateSettings(t.Context(), &adminv1.UpdateSettingsRequest{Values: values}); err != nil {
		t.Fatal(err)
	}
}
