package sim_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// clocks is a cluster whose clocks are set. It writes without the client library, which would choose another node.
type clocks struct {
	*testing.T
	w *sim.World
	// newest is the greatest timestamp that each node has issued. acked is what must be read.
	newest map[string]uint64
	acked  map[string]string
	puts   int
}

func clockWorld(t *testing.T, seed uint64, nodes int, test func(c *clocks)) {
	world(t, sim.Config{Seed: seed, Nodes: nodes, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		test(&clocks{T: t, w: w, newest: map[string]uint64{}, acked: map[string]string{}})
	})
}

// put writes through a node, and checks that the node's versions increase (NoReuse).
func (c *clocks) put(name string) error {
	c.Helper()
	c.puts++
	key, value := fmt.Sprint("k", c.puts%10), fmt.Sprint(c.puts)
	r, err := kvv1.NewKVServiceClient(c.w.Conn(name)).Put(timeout(c.T, 2*time.Second), &kvv1.PutRequest{Key: []byte(key), Value: []byte(value)})
	if err != nil {
		return err
	}
	ts := r.GetReceipt().GetVersion().GetTimestamp()
	if ts <= c.newest[name] {
		c.Errorf("%s issued %d after %d", name, ts, c.newest[name])
	}
	c.newest[name] = ts
	c.acked[key] = value
	return nil
}

func (c *clocks) mustPut(names ...string) {
	c.Helper()
	for _, name := range names {
		if err := c.put(name); err != nil {
			c.Fatalf("put through %s: %v", name, err)
		}
	}
}

func (c *clocks) wantStopped(name string) {
	c.Helper()
	if e := wantReason(c.T, c.put(name), codes.Unavailable, kverror.ReasonClockSkew); !e.NothingDone() {
		c.Errorf("the refusal leaves it open whether anything was done: %+v", e)
	}
}

// wantNamed fails the test unless the cluster's status names exactly this node, or none for "", and says whether it
// coordinates.
func (c *clocks) wantNamed(name string, coordinates bool) {
	c.Helper()
	for _, n := range status(c.T, c.w.Control("orch1")).GetNodes() {
		s := n.GetStatus()
		off := s.GetName() == name
		if (s.GetClockProblem() != "") != off || s.GetClockOk() != (!off || coordinates) {
			c.Errorf("%s: clock ok is %v, %q, offset %d ms of %d opinions", s.GetName(), s.GetClockOk(), s.GetClockProblem(), s.GetClockOffsetMs(), s.GetClockOpinions())
		}
	}
}

func (c *clocks) wantAll() {
	c.Helper()
	reader := c.w.Client()
	defer reader.Close()
	for k, v := range c.acked {
		want(c.T, reader, k, v)
	}
}

// A node whose clock jumps, in either direction, stops coordinating at once, and continues when its clock is right again.
// The others continue, and nothing is lost.
func TestClockJumps(t *testing.T) {
	for i, jump := range []time.Duration{10 * time.Minute, -10 * time.Minute, 400 * time.Millisecond, -400 * time.Millisecond} {
		t.Run(jump.String(), func(t *testing.T) {
			clockWorld(t, uint64(20+i), 5, func(c *clocks) {
				others := []string{"node1", "node3", "node4", "node5"}
				c.mustPut("node2")
				c.mustPut(others...)
				c.w.SetClock("node2", jump)
				c.wantStopped("node2")
				_, err := kvv1.NewKVServiceClient(c.w.Conn("node2")).Get(timeout(c.T, time.Second), &kvv1.GetRequest{Key: []byte("k1")})
				wantReason(c.T, err, codes.Unavailable, kverror.ReasonClockSkew)
				c.mustPut(others...)
				time.Sleep(3 * time.Second)
				c.wantNamed("node2", false)
				for range 20 {
					c.wantStopped("node2")
					c.mustPut(others...)
					time.Sleep(200 * time.Millisecond)
				}
				c.wantAll()
				c.w.SetClock("node2", 0)
				time.Sleep(3 * time.Second)
				c.wantNamed("", true)
				c.mustPut("node2")
				c.mustPut(others...)
				c.wantAll()
			})
		})
	}
}

// A clock that drifts is reported once it is 250 ms off.
func TestClockDrifts(t *testing.T) {
	for i, drift := range []time.Duration{10 * time.Millisecond, -10 * time.Millisecond} {
		t.Run(drift.String(), func(t *testing.T) {
			clockWorld(t, uint64(24+i), 5, func(c *clocks) {
				for step := range 40 {
					ahead := time.Duration(step) * drift
					c.w.SetClock("node2", ahead)
					time.Sleep(200 * time.Millisecond)
					c.mustPut("node1", "node3", "node4", "node5")
					switch err := c.put("node2"); {
					case ahead.Abs() <= 230*time.Millisecond && err != nil:
						c.Fatalf("%s off: %v", ahead, err)
					case ahead.Abs() >= 270*time.Millisecond:
						wantReason(c.T, err, codes.Unavailable, kverror.ReasonClockSkew)
					}
				}
				time.Sleep(3 * time.Second)
				c.wantNamed("node2", false)
				c.wantAll()
			})
		})
	}
}

// With only two peers, a node whose clock is ahead does not stop, but the status names it. All replicas refuse its
// writes, so the others can continue, and clients use other nodes.
func TestClockAheadAmongThree(t *testing.T) {
	clockWorld(t, 26, 3, func(c *clocks) {
		c.mustPut("node1", "node2", "node3")
		c.w.SetClock("node2", 10*time.Minute)
		time.Sleep(3 * time.Second)
		c.wantNamed("node2", true)
		if e := wantReason(c.T, c.put("node2"), codes.FailedPrecondition, kverror.ReasonClockSkew); !e.NothingDone() {
			c.Errorf("error %+v", e)
		}
		user := c.w.Client()
		defer user.Close()
		for i := range 100 {
			key, value := fmt.Sprint("k", i%10), fmt.Sprint("v", i)
			if _, err := user.Put(timeout(c.T, 2*time.Second), []byte(key), []byte(value)); err != nil {
				c.Fatalf("put %d: %v", i, err)
			}
			c.acked[key] = value
			time.Sleep(20 * time.Millisecond)
		}
		time.Sleep(2 * time.Minute) // repair has seen everything by then
		c.mustPut("node1", "node3")
		c.wantNamed("node2", true)
		c.wantAll()
	})
}

// A node whose clock is ten minutes behind has seen versions from its future. So it stops, however few peers it has.
func TestClockBehindAmongThree(t *testing.T) {
	clockWorld(t, 27, 3, func(c *clocks) {
		c.mustPut("node1", "node2", "node3")
		c.w.SetClock("node2", -10*time.Minute)
		time.Sleep(3 * time.Second)
		c.wantNamed("node2", false)
		c.wantStopped("node2")
		c.mustPut("node1", "node3")
		c.wantAll()
		c.w.SetClock("node2", 0)
		time.Sleep(3 * time.Second)
		c.mustPut("node1", "node2", "node3")
		c.wantNamed("", true)
		c.wantAll()
	})
}

// A node that restarts with its clock set back continues above the versions that it has issued (NoReuse): at once if the
// difference is small, otherwise when its clock gets there.
func TestRestartWithTheClockSetBack(t *testing.T) {
	for i, how := range []sim.Crash{sim.Kill, sim.PowerCut} {
		clockWorld(t, uint64(28+i), 3, func(c *clocks) {
			for range 20 {
				c.mustPut("node1", "node2", "node3")
			}
			c.w.Crash("node2", how)
			c.w.SetClock("node2", -100*time.Millisecond)
			c.w.Start("node2")
			time.Sleep(time.Second)
			for range 5 {
				c.mustPut("node2")
			}
			c.w.Crash("node2", how)
			c.w.SetClock("node2", -time.Hour)
			c.w.Start("node2")
			time.Sleep(time.Second)
			c.wantStopped("node2")
			c.mustPut("node1", "node3")
			c.w.SetClock("node2", 0)
			time.Sleep(time.Second)
			c.mustPut("node1", "node2", "node3")
			c.wantAll()
		})
	}
}

func (c *clocks) each(ahead time.Duration, names ...string) {
	for _, name := range names {
		c.w.SetClock(name, ahead)
	}
}

// All clocks are an hour ahead, and then set right. Until the orchestrators notice that, errors name the cause. Then all
// nodes write again, with versions above the earlier ones, and values live as long as they should.
func TestClocksSetBack(t *testing.T) {
	clockWorld(t, 30, 3, func(c *clocks) {
		all := []string{"node1", "node2", "node3"}
		conditional := true
		if _, err := c.w.Control("orch1").CreateNamespace(timeout(t, 5*time.Second), &adminv1.CreateNamespaceRequest{Name: "counters", Settings: &adminv1.NamespaceSettings{Conditional: &conditional}}); err != nil {
			t.Fatal(err)
		}
		c.each(time.Hour, all...)
		time.Sleep(3 * time.Second)
		c.mustPut(all...)
		c.w.Crash("node3", sim.Kill)
		c.mustPut("node1", "node2")
		seen := c.newest["node2"] // as a client remembers it
		c.each(0, all...)
		time.Sleep(3 * time.Second)
		if e := wantReason(t, c.put("node1"), codes.Unavailable, kverror.ReasonClockSkew); !strings.Contains(e.Message, "clocks of the cluster were set back") {
			t.Errorf("the error is %q", e.Message)
		}
		_, err := kvv1.NewKVServiceClient(c.w.Conn("node1")).Put(timeout(t, time.Second), &kvv1.PutRequest{Key: []byte("k1"), Value: []byte("v"), Token: seen + 1<<30})
		if e := wantReason(t, err, codes.Unavailable, kverror.ReasonClockSkew); !strings.Contains(e.Message, "clocks of the cluster were set back") {
			t.Errorf("to a client that has seen a later version the error is %q", e.Message)
		}
		time.Sleep(2 * time.Minute) // the orchestrators wait until machines that have just started may have the right time
		c.w.Start("node3")
		time.Sleep(3 * time.Second)
		c.mustPut(all...)
		c.wantNamed("", true)
		c.wantAll()

		listed, err := c.w.Control("orch1").ListSettings(timeout(t, time.Second), &adminv1.ListSettingsRequest{})
		if v := listed.GetVersions(); err != nil || !strings.Contains(v[len(v)-1].GetWhat(), "clocks were set back") {
			t.Errorf("the history of the settings is %v: %v", v, err)
		}

		user := c.w.Client()
		defer user.Close()
		began := time.Now()
		put(t, user, "short", "v", client.TTL(20*time.Second))
		got, err := user.Get(timeout(t, time.Second), []byte("short"))
		if left := got.ExpiresAt.Sub(began); err != nil || left < 19*time.Second || left > 22*time.Second {
			t.Errorf("a value with a TTL of 20 s expires after %s: %v", left, err)
		}
		time.Sleep(18 * time.Second)
		want(t, user, "short", "v")
		time.Sleep(4 * time.Second)
		want(t, user, "short", "")

		// A client that knows no version names the time of its own clock. By the cluster's time, the key has forgotten
		// the requests since then.
		for i := range 3 {
			time.Sleep(40 * time.Second)
			fresh, first := c.w.Client(), time.Now()
			for _, again := range []bool{false, true} {
				n, err := fresh.Increment(timeout(t, time.Second), []byte("n"), 1, client.Namespace("counters"), client.RequestID(fmt.Sprint("r", i), first))
				if err != nil || n.Value != int64(i+1) {
					t.Errorf("increment %d, again %t: %d, %v", i, again, n.Value, err)
				}
			}
			fresh.Close()
		}

		c.w.Crash("node1", sim.PowerCut)
		c.w.Start("node1")
		time.Sleep(3 * time.Second)
		c.mustPut(all...)
		c.wantAll()
	})
}

// A node that knows no versions from the time ahead must not acknowledge writes with lower versions.
func TestNewcomerAfterClocksWereSetBack(t *testing.T) {
	clockWorld(t, 33, 3, func(c *clocks) {
		all := []string{"node1", "node2", "node3"}
		c.each(time.Hour, all...)
		time.Sleep(3 * time.Second)
		for range 10 { // each key once
			c.mustPut("node1")
		}
		c.each(0, all...)
		time.Sleep(3 * time.Second)
		c.w.AddNode("node4", "z1")
		c.w.Start("node4")
		time.Sleep(time.Second)
		for range 10 {
			if err := c.put("node4"); kverror.AsError(err) == nil {
				t.Error("node4 acknowledges a write that is below the stored one")
			}
		}
		time.Sleep(2 * time.Minute)
		for range 10 {
			c.mustPut("node4")
		}
		c.wantAll()
	})
}

// One clock that was an hour ahead, and is set right, does not affect the others.
func TestOneClockSetBack(t *testing.T) {
	clockWorld(t, 31, 3, func(c *clocks) {
		c.w.SetClock("node2", time.Hour)
		time.Sleep(3 * time.Minute)
		c.put("node2") // is refused, but its clock has issued the version
		c.w.SetClock("node2", 0)
		time.Sleep(time.Minute)
		c.wantStopped("node2")
		c.mustPut("node1", "node3")
		if ahead := time.Until(time.UnixMilli(int64(c.newest["node1"] >> 16))); ahead > time.Second {
			t.Errorf("node1 issues versions that are %s ahead", ahead)
		}
	})
}

// If a value has expired for one client, no later client gets it, not even from a node whose clock is 400 ms behind.
func TestExpiredForAll(t *testing.T) {
	clockWorld(t, 32, 5, func(c *clocks) {
		c.w.SetClock("node1", 200*time.Millisecond)
		c.w.SetClock("node2", -200*time.Millisecond)
		time.Sleep(3 * time.Second)
		ahead, behind, other := kvv1.NewKVServiceClient(c.w.Conn("node1")), kvv1.NewKVServiceClient(c.w.Conn("node2")), kvv1.NewKVServiceClient(c.w.Conn("node3"))
		for i := range 20 {
			key := fmt.Appendf(nil, "e%d", i)
			if _, err := other.Put(timeout(t, time.Second), &kvv1.PutRequest{Key: key, Value: []byte("v"), TtlMs: 1500}); err != nil {
				t.Fatal(err)
			}
			for {
				r, err := ahead.Get(timeout(t, time.Second), &kvv1.GetRequest{Key: key})
				if err != nil {
					t.Fatal(err)
				}
				if !r.GetFound() {
					break
				}
				time.Sleep(10 * time.Millisecond)
			}
			if i%2 == 0 {
				if r, err := behind.Get(timeout(t, time.Second), &kvv1.GetRequest{Key: key}); err != nil || r.GetFound() {
					t.Errorf("%s is there again: %v, %v", key, r, err)
				}
			} else if r, err := behind.Scan(timeout(t, time.Second), &kvv1.ScanRequest{Prefix: key}); err != nil || len(r.GetRecords()) > 0 {
				t.Errorf("a scan finds %s again: %v, %v", key, r, err)
			}
		}
	})
}

// An archive runs for months with the topology of its beginning. After a gap it has to name a time in the feed, by the clocks of now.
func TestArchiveAfterClocksWereSetBack(t *testing.T) {
	clockWorld(t, 31, 3, func(c *clocks) {
		all, ctl := []string{"node1", "node2", "node3"}, c.w.Control("orch1")
		if _, err := create(ctl, "shop", &adminv1.NamespaceSettings{FeedMs: proto.Uint64(24 * 3_600_000)}); err != nil {
			c.Fatal(err)
		}
		c.each(time.Hour, all...)
		time.Sleep(3 * time.Second)
		c.mustPut(all...)
		before := agreedTopology(c.T, ctl)
		c.each(0, all...)
		time.Sleep(3 * time.Minute)
		user := c.w.Client()
		defer user.Close()
		cluster := backup.Cluster{Client: user, Topology: before, Latest: func(context.Context) (*topology.Topology, error) { return agreedTopology(c.T, ctl), nil }}
		namespaces, err := cluster.Chosen([]string{"shop"})
		if err != nil {
			c.Fatal(err)
		}
		version := put(c.T, user, "k", "v", client.Namespace("shop")).Version
		for change, err := range namespaces[0].Feed.Changes(timeout(c.T, time.Minute), backup.Mark{Time: hlc.At(hlc.Timestamp(version.Timestamp).Millis())}) {
			if err != nil {
				c.Fatal(err)
			}
			if change.Kind == client.Stored && change.Version == version {
				return
			}
		}
		c.Error("the feed has ended")
	})
}
