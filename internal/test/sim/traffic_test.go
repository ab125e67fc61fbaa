package sim_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/node/peers"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	"github.com/kvasirdb/kvasir/internal/test/sim/replay"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// traffic counts what nodes send. A frame is a write to a connection, and so a system call.
type traffic struct{ calls, frames, bytes atomic.Int64 }

// cost is the traffic of all nodes for one request.
type cost struct{ calls, frames, bytes float64 }

type countedConn struct {
	net.Conn
	of *traffic
}

func (c countedConn) Write(b []byte) (int, error) {
	c.of.frames.Add(1)
	c.of.bytes.Add(int64(len(b)))
	return c.Conn.Write(b)
}

type countedListener struct {
	net.Listener
	of *traffic
}

func (l countedListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return countedConn{conn, l.of}, nil
}

func (tr *traffic) countAt(n *node.Config) {
	listen, dial := n.Seams.Listen, n.Seams.Dial
	n.Seams.Listen = func(address string) (net.Listener, error) {
		l, err := listen(address)
		if err != nil {
			return nil, err
		}
		return countedListener{l, tr}, nil
	}
	n.Seams.Dial = func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := dial(ctx, address)
		if err != nil {
			return nil, err
		}
		return countedConn{conn, tr}, nil
	}
	n.Seams.Intercept = func(send peers.Send) peers.Send {
		return func(to uint64, call *replicav1.Call, deadline time.Time, done func(*replicav1.Reply, error)) error {
			tr.calls.Add(1)
			return send(to, call, deadline, done)
		}
	}
}

// withTraffic runs a test with the scheduler of the simulation, so that the counts are the same in each run.
func withTraffic(t *testing.T, cfg sim.Config, test func(*testing.T, *sim.World, *traffic)) {
	tr := &traffic{}
	cfg.Node = tr.countAt
	replay.Run(t, func(t *testing.T) {
		worldInThisProcess(t, cfg, func(t *testing.T, w *sim.World) { test(t, w, tr) })
	})
}

// measure has some callers make 1,500 requests in all.
func (tr *traffic) measure(t *testing.T, callers int, request func(caller int, random *rand.Rand) error) cost {
	each := 1500 / callers
	tr.calls.Store(0)
	tr.frames.Store(0)
	tr.bytes.Store(0)
	var running sync.WaitGroup
	for caller := range callers {
		running.Go(func() {
			random := rand.New(rand.NewPCG(uint64(callers), uint64(caller)))
			for range each {
				if err := request(caller, random); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	running.Wait()
	perRequest := func(n *atomic.Int64) float64 { return float64(n.Load()) / float64(each*callers) }
	return cost{perRequest(&tr.calls), perRequest(&tr.frames), perRequest(&tr.bytes)}
}

func wantAtMost(t *testing.T, what string, got, most cost) {
	t.Helper()
	t.Logf("%s: %+.2f", what, got)
	if got.calls == 0 || got.calls > most.calls || got.frames > most.frames || got.bytes > most.bytes {
		t.Errorf("%s costs %.2f calls, %.2f frames and %.0f bytes, want at most %+v", what, got.calls, got.frames, got.bytes, most)
	}
}

// A round calls the two other replicas, so a command has at most half as many rounds as calls.
func TestTrafficOfARedisWrite(t *testing.T) {
	withTraffic(t, sim.Config{Seed: 1, Nodes: 3, Orchestrators: 1, Redis: true}, func(t *testing.T, w *sim.World, tr *traffic) {
		if _, err := create(w.Control("node1"), "app", sim.OnePartition()); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Second)
		proposer := proposerOf(t, w, "k")
		var conns []*resp.Conn
		for range 50 {
			conn := connectToApp(t, w, proposer)
			defer conn.Close()
			conns = append(conns, conn)
		}
		for _, load := range []struct {
			command      string
			alone, fifty cost
		}{
			{"set key:# VALUE", cost{3.1, 7.5, 6200}, cost{0.15, 1.35, 2800}},
			{"lpush list VALUE", cost{2.1, 5.5, 10_500}, cost{0.15, 1.35, 3200}},
			{"zadd zset # member:#", cost{2.1, 5.5, 9200}, cost{0.15, 1.35, 4900}},
		} {
			request := func(caller int, random *rand.Rand) error {
				number := fmt.Sprintf("%012d", random.IntN(100_000))
				command := strings.NewReplacer("#", number, "VALUE", strings.Repeat("v", 500)).Replace(load.command)
				reply, err := conns[caller].Do(strings.Fields(command)...)
				if err == nil && strings.HasPrefix(reply, "-") {
					err = fmt.Errorf("%s: %s", load.command, reply)
				}
				return err
			}
			wantAtMost(t, load.command+", one client", tr.measure(t, 1, request), load.alone)
			wantAtMost(t, load.command+", 50 clients", tr.measure(t, 50, request), load.fifty)
		}
	})
}

// A get asks one other replica in a cluster of any size. With more nodes, fewer gets share a frame.
func TestTrafficOfAGet(t *testing.T) {
	for nodes, most := range map[int]cost{3: {1.05, 0.4, 230}, 12: {1.05, 0.6, 230}} {
		t.Run(fmt.Sprint(nodes, " nodes"), func(t *testing.T) {
			withTraffic(t, sim.Config{Seed: 1, Nodes: nodes, Zones: 3, Vnodes: 64, Orchestrators: 1}, func(t *testing.T, w *sim.World, tr *traffic) {
				const keys = 200
				c := w.Client()
				defer c.Close()
				for i := range keys {
					put(t, c, fmt.Sprint("key", i), strings.Repeat("v", 100))
				}
				wantAtMost(t, "a get", tr.measure(t, 32*nodes, func(_ int, random *rand.Rand) error {
					_, err := c.Get(t.Context(), fmt.Append(nil, "key", random.IntN(keys)))
					return err
				}), most)
			})
		})
	}
}
