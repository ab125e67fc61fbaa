// Package clitest runs kvctl in tests, against real nodes and orchestrators: usually those of Simulate, in virtual time. Alter and Intercept
// put a proxy between kvctl and the cluster, which implements no service itself. Only tests import this package.
package clitest

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"os/signal"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// Cluster is a simulated cluster, and runs kvctl against it.
type Cluster struct {
	*sim.World
	t        *testing.T
	realTime bool
	// dial opens the connections of kvctl, whose user is sim.Operator.
	dial func(*cli.App)
	// proxied is set while those connections go through proxies, which call the hooks.
	proxied bool
	hooks   hooks
	// proxies counts the proxies, and stop has what ends them.
	proxies  int
	stop     []func()
	restarts restarts
}

// Simulate runs a test in virtual time with a cluster that has formed its ring, in zones z1 to z3. The network takes no time, and each command
// begins with a new second, so that outputs are the same in each run. Like any synctest bubble, the test has no subtests.
func Simulate(t *testing.T, cfg sim.Config, test func(t *testing.T, c *Cluster)) {
	t.Helper()
	startSignalHandling()
	// The Parquet library keeps its compressors in a sync.Pool, and their channels belong to the bubble that made them: to use one
	// in a later test is a fatal error. Two collections empty the pools.
	defer runtime.GC()
	defer runtime.GC()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, cfg)
		defer c.Close()
		defer c.finish()
		time.Sleep(time.Until(time.Now().Truncate(time.Minute).Add(time.Minute)))
		test(t, c)
	})
}

// startSignalHandling makes package signal start its goroutines outside of any bubble. They never end, and commands such as bench would start them.
var startSignalHandling = sync.OnceFunc(func() {
	_, stop := signal.NotifyContext(context.Background(), syscall.SIGHUP)
	stop()
})

// InRealTime starts the cluster of Simulate in real time, which takes seconds. It is for tests in which time must pass while kvctl runs
// another program: virtual time stands still meanwhile.
func InRealTime(t *testing.T, cfg sim.Config) *Cluster {
	t.Helper()
	c := newCluster(t, cfg)
	c.realTime = true
	t.Cleanup(func() {
		c.finish()
		c.StopAll()
	})
	for deadline := time.Now().Add(time.Minute); c.Run("health").Code != 0; time.Sleep(50 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the cluster does not serve within a minute")
		}
	}
	return c
}

func newCluster(t *testing.T, cfg sim.Config) *Cluster {
	t.Helper()
	if cfg.Backups == nil {
		cfg.Backups = func(_, name string) (backup.Target, error) { return nil, fmt.Errorf("nodes do not reach %s", name) }
	}
	cfg.Seed, cfg.Orchestrators, cfg.Zones, cfg.Vnodes = 1, max(cfg.Orchestrators, 1), 3, 8
	c := &Cluster{t: t}
	c.allowRestarts(&cfg)
	c.World = sim.New(t, cfg)
	c.dial = As(c.World, sim.Operator)
	c.SetLatency(0)
	return c
}

// finish waits for restarts that are under way, and stops the proxies.
func (c *Cluster) finish() {
	c.restarts.running.Wait()
	for _, stop := range c.stop {
		stop()
	}
}

// SetLatency sets how long each message takes. Without latency, virtual time stands still while kvctl sends one request after the other.
func (c *Cluster) SetLatency(d time.Duration) {
	c.Net.SetLatency(func(string, string) (base, jitter time.Duration) { return d, 0 })
}

// As makes kvctl a client of a user.
func As(w *sim.World, user string) func(*cli.App) {
	dial := w.Dialer(user)
	return func(a *cli.App) { a.Dial = dial }
}

// Run runs kvctl against the cluster.
func (c *Cluster) Run(args ...string) Ran {
	c.t.Helper()
	return c.RunWith(func(*cli.App) {}, args...)
}

// RunWith is Run in surroundings that change has changed.
func (c *Cluster) RunWith(change func(*cli.App), args ...string) Ran {
	c.t.Helper()
	return c.RunIn(context.Background(), change, args...)
}

// RunIn is RunWith under a context.
func (c *Cluster) RunIn(ctx context.Context, change func(*cli.App), args ...string) Ran {
	c.t.Helper()
	if !c.realTime {
		time.Sleep(time.Until(time.Now().Truncate(time.Second).Add(time.Second)))
	}
	return RunIn(ctx, c.t, func(a *cli.App) {
		a.Getenv = c.Getenv
		c.dial(a)
		change(a)
	}, args...)
}

var instant = regexp.MustCompile(`2000-01-01T[0-9:.]+Z`)

// Golden is Golden for an output of the cluster. The control loops of a cluster do not always take the same time, and each
// cluster has an ID of its own, so both are replaced.
func (c *Cluster) Golden(name, got string) {
	c.t.Helper()
	Golden(c.t, name, strings.ReplaceAll(instant.ReplaceAllString(got, "2000-01-01T00:00:00Z"), c.Topology().ClusterID, "simulated"))
}

// Spare starts another node, which has no slots.
func (c *Cluster) Spare(name, zone string) {
	c.t.Helper()
	c.AddNode(name, zone)
	c.Start(name)
	time.Sleep(5 * time.Second) // the orchestrators have found it healthy
}

// Begun returns the operation that was begun last.
func (c *Cluster) Begun() *topologyv1.Operation {
	c.t.Helper()
	resp, err := c.Control("node1").ListOperations(context.Background(), &adminv1.ListOperationsRequest{})
	if err != nil || len(resp.GetOperations()) == 0 {
		c.t.Fatalf("operations %v, %v", resp, err)
	}
	return slices.MaxFunc(resp.GetOperations(), func(a, b *adminv1.ObservedOperation) int {
		return cmp.Compare(a.GetOperation().GetId(), b.GetOperation().GetId())
	}).GetOperation()
}

// Topology returns the topology that the first node has.
func (c *Cluster) Topology() *topology.Topology {
	c.t.Helper()
	return topologyOf(c.t, c.Conn("node1"))
}

func topologyOf(t *testing.T, cc *grpc.ClientConn) *topology.Topology {
	t.Helper()
	resp, err := topologyv1.NewTopologyServiceClient(cc).GetTopology(context.Background(), &topologyv1.GetTopologyRequest{})
	if err != nil {
		t.Fatal(err)
	}
	top, err := topology.FromProto(resp.GetTopology())
	if err != nil {
		t.Fatal(err)
	}
	return top
}

// Getenv is the environment of a user of the cluster.
func (c *Cluster) Getenv(name string) string {
	if name == "KVCTL_ENDPOINTS" {
		return strings.Join(c.Endpoints(), ",")
	}
	return ""
}

// Keys returns the keys that a scan lists.
func (c *Cluster) Keys(args ...string) string {
	c.t.Helper()
	return strings.Join(strings.Fields(c.Run(append([]string{"scan", "--keys-only"}, args...)...).Want(c.t, 0).Stdout), " ")
}

// PutAll stores a value for each key.
func (c *Cluster) PutAll(keys ...string) {
	c.t.Helper()
	for _, k := range keys {
		c.Run("put", k, "v").Want(c.t, 0)
	}
}

// Dial opens a connection as kvctl would now.
func (c *Cluster) Dial(ctx context.Context, address string) (net.Conn, error) {
	var a cli.App
	c.dial(&a)
	return a.Dial(ctx, address)
}
