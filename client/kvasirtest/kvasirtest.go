//go:build unix

// Package kvasirtest runs a real Kvasir in the process of a test, so that the test needs no cluster.
//
//	func TestSessionsExpire(t *testing.T) {
//		c, clock := kvasirtest.New(t)
//		c.Put(t.Context(), []byte("session"), []byte("zoe"), client.TTL(time.Hour))
//		clock.Advance(time.Hour)
//		_, err := c.Get(t.Context(), []byte("session")) // client.ErrNotFound
//	}
//
// The cluster has one node and one orchestrator, with the code of kvnode and kvorch. Their files and their network are in memory, so tests
// can run in parallel, and leave nothing behind. Import this package only from tests: it links the whole server, which does not
// compile for Windows.
package kvasirtest

import (
	"cmp"
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/control/orchestrator"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/topowatch"
)

// Clock is the clock of a cluster and of its client. It runs like that of the machine, and can be advanced. It is safe for concurrent use.
type Clock struct{ ahead atomic.Int64 }

// Now returns the time of the cluster. Give this method to code that would call time.Now.
func (c *Clock) Now() time.Time { return time.Now().Round(0).Add(time.Duration(c.ahead.Load())) }

// Advance moves the clock forward at once. Values and locks expire, and watches learn of that. Timeouts and the deadlines of contexts still
// count real time. Advance panics if d is negative.
func (c *Clock) Advance(d time.Duration) {
	if d < 0 {
		panic("kvasirtest: the clock cannot be set back")
	}
	c.ahead.Add(int64(d))
}

func (c *Clock) millis() int64 { return c.Now().UnixMilli() }

// The addresses exist only in the network of one cluster.
const (
	orchestratorHost    = "192.0.2.1"
	nodeHost            = "192.0.2.2"
	orchestratorAddress = orchestratorHost + ":7390"
	nodeAddress         = nodeHost + ":7400"
)

// startTimeout leaves time for a machine that is overloaded with other tests.
const startTimeout = time.Minute

// New starts a new cluster, and returns a client with some options, and the clock. Like every new cluster, it has the namespaces default, of
// the kind plain, and redis, in which all features work. Client.CreateNamespace adds others. The cluster and the client end with the test.
func New(t testing.TB, opts ...client.Option) (*client.Client, *Clock) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), startTimeout)
	defer cancel()
	cl := &cluster{t: t, clock: &Clock{}, network: &network{}}
	o, err := orchestrator.Start(cl.orchestratorConfig())
	if err != nil {
		t.Fatalf("kvasirtest: start the orchestrator: %v", err)
	}
	t.Cleanup(o.Stop)
	// A node that finds no leader would pause before it asks again.
	cl.await(ctx, orchestratorAddress, func(*topology.Topology) bool { return true })
	n, err := node.Start(ctx, cl.nodeConfig())
	if err != nil {
		t.Fatalf("kvasirtest: start the node: %v", err)
	}
	t.Cleanup(n.Stop)
	cl.await(ctx, nodeAddress, (*topology.Topology).Formed)
	inMemory := func(c *clientopt.Client[client.Value]) { c.Dial, c.Wall = cl.network.dial, cl.clock.millis }
	c, err := client.New(ctx, []string{nodeAddress}, append([]client.Option{inMemory}, opts...)...)
	if err != nil {
		t.Fatalf("kvasirtest: connect: %v", err)
	}
	t.Cleanup(func() { _ = c.Close() }) // it returns no error
	return c, cl.clock
}

// cluster is what the two processes of a test share.
type cluster struct {
	t       testing.TB
	clock   *Clock
	network *network
}

func (cl *cluster) fatal(err error) { cl.t.Errorf("kvasirtest: the cluster has failed: %v", err) }

// await returns when the process at an address has a topology that is wanted.
func (cl *cluster) await(ctx context.Context, address string, isWanted func(*topology.Topology) bool) {
	cl.t.Helper()
	watcher := topowatch.Watcher{Transport: rpc.Transport{Dial: cl.network.dial}}
	for {
		t, err := watcher.Fetch(ctx, address, &topology.Topology{})
		if err == nil && isWanted(t) {
			return
		}
		if ctx.Err() != nil {
			cl.t.Fatalf("kvasirtest: the cluster has not started within %s: %v", startTimeout, cmp.Or(err, ctx.Err()))
		}
		time.Sleep(5 * time.Millisecond)
	}
}

func (cl *cluster) orchestratorConfig() orchestrator.Config {
	self := orchestrator.Peer{
		Name: "orchestrator", Address: orchestratorAddress, AdminAddress: orchestratorHost + ":7391",
		GossipAddress: orchestratorHost + ":7392", RaftAddress: orchestratorHost + ":7393",
	}
	cfg := orchestrator.Defaults()
	cfg.Name, cfg.DataDir, cfg.Peers = self.Name, "data", []orchestrator.Peer{self}
	cfg.Listen, cfg.AdminListen, cfg.GossipListen, cfg.RaftListen = self.Address, self.AdminAddress, self.GossipAddress, self.RaftAddress
	cfg.Bootstrap.FoundingNodes, cfg.Bootstrap.Vnodes = 1, 16
	cfg.ElectionTimeout = 50 * time.Millisecond // the start waits for an election
	cfg.Logger, cfg.Software, cfg.Fatal = slog.New(slog.DiscardHandler), "kvasirtest", cl.fatal
	cfg.Seams = orchestrator.Seams{
		FS: vfs.NewMem(), WallClock: cl.clock.millis,
		Listen: cl.network.listen, Dial: cl.network.dial, Gossip: newSilentGossip, Raft: cl.network.raftStreams,
	}
	return cfg
}

func (cl *cluster) nodeConfig() node.Config {
	cfg := node.Defaults()
	cfg.Name, cfg.DataDir, cfg.Orchestrators = "node", "data", []string{orchestratorAddress}
	cfg.Listen, cfg.AdminListen, cfg.GossipListen = nodeAddress, nodeHost+":7401", nodeHost+":7402"
	cfg.CacheBytes, cfg.RecordCacheBytes, cfg.MemTableBytes = 8<<20, 8<<20, 8<<20
	cfg.Logger, cfg.Software, cfg.Fatal = slog.New(slog.DiscardHandler), "kvasirtest", cl.fatal
	cfg.Seams = node.Seams{
		FS: vfs.NewMem(), WallClock: cl.clock.millis,
		Listen: cl.network.listen, Dial: cl.network.dial, Gossip: newSilentGossip,
		CPU: func() float64 { return 0 }, // the load of the process is that of the tests
	}
	return cfg
}
