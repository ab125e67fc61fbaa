package sim_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/space"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	"github.com/kvasirdb/kvasir/internal/test/sim/replay"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

const (
	// On such a disk, a node refuses writes below 1.6 MiB of free space, and has a reserve of 5.2 MiB.
	tightDiskBytes = 32 << 20
	// The namespace has 16 MiB. So each of four nodes holds 12 MiB, and gets 4 MiB when another one is replaced.
	tightRecords, tightValueBytes = 512, 32 << 10
)

// tightCluster is four nodes with data, and a client that writes all the time.
type tightCluster struct {
	*sim.World
	t      *testing.T
	client *client.Client
	writes int
}

func tightWorld(t *testing.T, test func(c *tightCluster)) {
	cfg := sim.Config{Seed: 1, Nodes: 4, Orchestrators: 1, DiskBytes: tightDiskBytes, Node: func(n *node.Config) {
		n.MoveBytesPerSecond = 512 << 10
	}}
	replay.IfPossible(t, func(t *testing.T) {
		worldInThisProcess(t, cfg, func(t *testing.T, w *sim.World) {
			c := &tightCluster{World: w, t: t, client: w.Client()}
			defer c.client.Close()
			set(t, w, map[string]string{"replace_after": "10s"})
			for i := range tightRecords {
				put(t, c.client, fmt.Sprint("row/", i), tightValue(i), client.W("all"))
				time.Sleep(20 * time.Millisecond)
			}
			c.serve(10 * time.Second)
			test(c)
			for i := range tightRecords {
				want(t, c.client, fmt.Sprint("row/", i), tightValue(i))
			}
			for i := range c.writes {
				want(t, c.client, fmt.Sprint("live/", i), "x")
			}
		})
	})
}

// tightValue returns a value that does not compress.
func tightValue(i int) string {
	value := make([]byte, tightValueBytes)
	rand.NewChaCha8([32]byte{byte(i), byte(i >> 8)}).Read(value)
	return string(value)
}

// write makes a write that must succeed. No node may refuse writes, even if the others form a quorum without it.
func (c *tightCluster) write() {
	c.t.Helper()
	put(c.t, c.client, fmt.Sprint("live/", c.writes), "x")
	c.writes++
	for _, n := range status(c.t, c.Control("orch1")).GetNodes() {
		if a := topology.AvailabilityOf(nil, n.GetStatus()); a.Has(adminv1.Limitation_KIND_STORES_NO_VALUES) {
			c.t.Fatalf("%s %s", n.GetStatus().GetName(), n.GetStatus().GetReason())
		}
	}
}

func (c *tightCluster) serve(d time.Duration) {
	c.t.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(time.Second) {
		c.write()
	}
}

// serveUntil writes until a condition holds.
func (c *tightCluster) serveUntil(what string, holds func() bool) {
	c.t.Helper()
	for range 300 {
		c.write()
		if holds() {
			return
		}
		time.Sleep(500 * time.Millisecond)
	}
	c.t.Fatalf("not within 150 s: %s\n%s%v", what, healthText(c.t, c.World), c.operations())
}

func (c *tightCluster) awaitInHealth(text string) {
	c.t.Helper()
	c.serveUntil("health says "+text, func() bool { return strings.Contains(healthText(c.t, c.World), text) })
}

func (c *tightCluster) disk(name string) space.Disk {
	return space.DiskOf(nodeStatus(c.t, c.World, name))
}

// leave has other programs take all of some disks but the reserve and some bytes.
func (c *tightCluster) leave(bytes int64, names ...string) {
	for _, name := range names {
		c.Crowd(name, int64(c.disk(name).Reserve)+bytes)
	}
}

func (c *tightCluster) operations() []*topologyv1.Operation {
	resp, err := c.Control("orch1").ListOperations(context.Background(), &adminv1.ListOperationsRequest{})
	if err != nil {
		c.t.Fatal(err)
	}
	return topology.Convert(resp.GetOperations(), (*adminv1.ObservedOperation).GetOperation)
}

func (c *tightCluster) awaitAbort() {
	c.t.Helper()
	c.serveUntil("the operation is aborted", func() bool {
		return clusterstate.OperationState(c.operations()[0].GetState()) == clusterstate.Aborted
	})
}

func (c *tightCluster) topology() *topology.Topology { return agreedTopology(c.t, c.Control("orch1")) }

func (c *tightCluster) moving() bool {
	return slices.ContainsFunc(c.topology().Ring, func(v topology.Vnode) bool { return v.Moving() >= 0 })
}

// The other nodes have no space for a dead node's replicas. They continue without them, until a spare comes that is large enough.
func TestAReplacementWaitsForDiskSpace(t *testing.T) {
	tightWorld(t, func(c *tightCluster) {
		if health := healthText(c.t, c.World); strings.Contains(health, "disk space") {
			c.t.Fatalf("with roomy disks: %s", health)
		}
		c.leave(2<<20, "node1", "node2", "node3")
		c.awaitInHealth("its replicas will not fit on the other nodes")
		c.Stop("node4")
		c.serve(25 * time.Second)
		c.AddNode("node5", "z1")
		c.Resize("node5", tightDiskBytes/4)
		c.Start("node5")
		c.serve(10 * time.Second)
		if begun := c.operations(); len(begun) > 0 {
			c.t.Fatalf("moves have begun that do not fit: %v", begun)
		}
		c.awaitInHealth("node4 is dead, and the other nodes have too little disk space for its replicas: add a node")
		c.AddNode("node6", "z1")
		c.Start("node6")
		c.serveUntil("node4 is replaced", func() bool { return c.topology().Resolve("node4") == nil })
		if title := c.operations()[0].GetTitle(); !strings.HasPrefix(title, "node6 takes the place of node4") {
			c.t.Errorf("the operation is %q", title)
		}
	})
}

// Other programs take the space that a replacement has counted on. The moves pause, their abort ends, and the space is free again
// once the node has returned.
func TestAnAbortEndsOnFullDisks(t *testing.T) {
	tightWorld(t, func(c *tightCluster) {
		survivors := []string{"node1", "node2", "node3"}
		c.Stop("node4")
		c.serveUntil("the replacement begins", c.moving)
		c.leave(256<<10, survivors...)
		c.awaitInHealth("moves to node1 are paused")
		c.Start("node4")
		c.awaitAbort()
		c.serveUntil("all slots are stable", func() bool { return !c.moving() })
		// The moves that were completed stay. The others have left nothing behind.
		top := c.topology()
		for _, name := range survivors {
			held := c.recordBytes(name)
			c.serveUntil(name+" has freed the space", func() bool { return c.tableBytes(name) < held+held/32 })
		}
		if top.SlotCounts(3)[4] == 0 {
			c.t.Error("node4 has no slots")
		}
	})
}

// tableBytes returns the size of a node's files with records. Its write-ahead logs keep their size.
func (c *tightCluster) tableBytes(name string) (sum uint64) {
	disk := c.Disk(name)
	for _, dir := range []string{"data", "data/incoming"} {
		files, _ := disk.List(dir) // the second one exists only after a move
		for _, file := range files {
			info, err := disk.Stat(disk.PathJoin(dir, file))
			if err == nil && strings.HasSuffix(file, ".sst") {
				sum += uint64(info.Size())
			}
		}
	}
	return sum
}

// recordBytes returns the size of the records in a node's slots.
func (c *tightCluster) recordBytes(name string) (sum uint64) {
	use, err := adminv1.NewStatusServiceClient(c.Conn(name)).GetNodeUse(context.Background(), &adminv1.GetNodeUseRequest{})
	if err != nil {
		c.t.Fatal(err)
	}
	for _, v := range use.GetVnodes() {
		sum += v.GetBytes()
	}
	return sum
}

// A greater N is refused, and a conversion and a restore stop, before clients are refused. The conversion then frees its space.
func TestCopiesLeaveTheReserve(t *testing.T) {
	tightWorld(t, func(c *tightCluster) {
		ctx, control := context.Background(), c.Control("orch1")
		c.leave(3<<20, "node2")
		c.serve(3 * time.Second)
		_, err := control.UpdateNamespace(ctx, &adminv1.UpdateNamespaceRequest{Name: "default", Settings: &adminv1.NamespaceSettings{N: new(uint32(4))}})
		wantReason(c.t, err, codes.FailedPrecondition, space.Reason)

		if _, err := create(control, "restored", nil); err != nil {
			c.t.Fatal(err)
		}
		before := c.tableBytes("node2")
		if _, err := control.ConvertNamespace(ctx, &adminv1.ConvertNamespaceRequest{Name: "default", Conditional: true}); err != nil {
			c.t.Fatal(err)
		}
		c.serveUntil("node2 is low on space", func() bool { return c.disk("node2").LowFor > 10*time.Second })
		record := client.Record{Key: []byte("k"), Value: []byte("v"), Version: put(c.t, c.client, "k", "v").Version}
		err = c.client.Restore(ctx, []client.Record{record}, client.Namespace("restored"))
		if err == nil || !strings.Contains(err.Error(), "not enough disk space: node2") {
			c.t.Errorf("a restore: %v", err)
		}
		c.awaitAbort()
		c.serveUntil("node2 has freed the space", func() bool { return c.tableBytes("node2") < before+1<<20 })
	})
}
