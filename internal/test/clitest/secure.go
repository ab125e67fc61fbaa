package clitest

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/control/orchestrator"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// Secure starts a node and an orchestrator with TLS on this machine, and returns the address of the node. The simulated network
// knows its users without TLS, so tests of certificates and tokens need this cluster. It only logs what a user may not do.
func Secure(t *testing.T, files secure.TLSFiles) (endpoint string) {
	t.Helper()
	dir, a := t.TempDir(), loopback.Addresses(t, 7)
	fatal := func(err error) { t.Error(err) }
	oc := orchestrator.Defaults()
	oc.Name, oc.DataDir = "orch1", dir+"/orch1"
	oc.Listen, oc.AdminListen, oc.GossipListen, oc.RaftListen = a[0], a[1], a[2], a[3]
	oc.Peers = []orchestrator.Peer{{Name: "orch1", Address: a[0], AdminAddress: a[1], GossipAddress: a[2], RaftAddress: a[3]}}
	oc.Bootstrap.FoundingNodes, oc.Bootstrap.Vnodes, oc.Bootstrap.Access = 1, 8, "warn"
	oc.ElectionTimeout = 100 * time.Millisecond
	oc.Logger, oc.Fatal, oc.TLS = slog.New(slog.DiscardHandler), fatal, files
	o, err := orchestrator.Start(oc)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(o.Stop)
	nc := node.Defaults()
	nc.Name, nc.DataDir, nc.Orchestrators = "node1", dir+"/node1", []string{a[0]}
	nc.Listen, nc.AdminListen, nc.GossipListen = a[4], a[5], a[6]
	nc.Logger, nc.Fatal, nc.TLS = slog.New(slog.DiscardHandler), fatal, files
	n, err := node.Start(context.Background(), nc)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(n.Stop)
	return a[4]
}

// TopologyAt returns the topology of a node with TLS.
func TopologyAt(t *testing.T, endpoint string, files secure.TLSFiles) *topology.Topology {
	t.Helper()
	security, err := files.Open(slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	cc, err := rpc.Transport{Dial: rpc.NetDialer, Security: security}.NewConn(endpoint)
	if err != nil {
		t.Fatal(err)
	}
	defer cc.Close()
	return topologyOf(t, cc)
}
