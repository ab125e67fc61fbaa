package sim_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

var twelveNodes = sim.Config{Seed: 61, Nodes: 12, Zones: 3, Vnodes: 32, Orchestrators: 1, Redis: true}

func topologyNow(t *testing.T, w *sim.World) *topology.Topology {
	t.Helper()
	top, err := topology.FromProto(status(t, w.Control("node1")).GetTopology())
	if err != nil {
		t.Fatal(err)
	}
	return top
}

// linksOf returns the nodes to which a node has links. A link has two connections, and the watch of the ports' client one.
func linksOf(w *sim.World, top *topology.Topology, name string) (nodes []uint64) {
	connected := w.Net.Connected(w.Host(name))
	for _, n := range top.Nodes {
		if n.Name != name && connected[n.Address] >= 2 {
			nodes = append(nodes, n.Incarnation)
		}
	}
	return nodes
}

// stranger returns a node that is no neighbour of another one.
func stranger(top *topology.Topology, of *topology.Node) *topology.Node {
	return &top.Nodes[slices.IndexFunc(top.Nodes, func(n topology.Node) bool {
		return n.Incarnation != of.Incarnation && !slices.Contains(top.Neighbours(of.Incarnation), n.Incarnation)
	})]
}

func wantReply(t *testing.T, c *resp.Conn, want string, command ...string) {
	t.Helper()
	if got, err := c.Do(command...); err != nil || !strings.Contains(got, want) {
		t.Fatalf("%s: %q, %v; want %q", command, got, err, want)
	}
}

func TestLinksFollowTheWork(t *testing.T) {
	world(t, twelveNodes, func(t *testing.T, w *sim.World) {
		top := topologyNow(t, w)
		wantIdle := func() {
			t.Helper()
			time.Sleep(2*time.Minute + 5*time.Second)
			for _, n := range top.Nodes {
				if got, want := linksOf(w, top, n.Name), top.Neighbours(n.Incarnation); !slices.Equal(got, want) || len(got) != 4 {
					t.Errorf("%s has links to %v, want the four of %v", n.Name, got, want)
				}
			}
		}
		c := w.Client()
		defer c.Close()
		operate(t, c, 5*time.Second)
		wantIdle()

		one := &top.Nodes[0]
		publisher, subscriber := w.Redis(one.Name), w.Redis(stranger(top, one).Name)
		defer publisher.Close()
		defer subscriber.Close()
		wantReply(t, subscriber, "subscribe", "SUBSCRIBE", "news")
		wantReply(t, publisher, "1", "PUBLISH", "news", "the first message")
		if got, err := subscriber.Receive(); !strings.Contains(got, "the first message") {
			t.Errorf("the subscriber gets %q, %v", got, err)
		}
		if got := linksOf(w, top, one.Name); len(got) != 11 {
			t.Errorf("the publisher's node has links to %v", got)
		}
		wantIdle()
	})
}

// Most nodes have no link to a node that hangs, and must not count as reaching it. They serve its keys from their first request on.
func TestANodeHangsAmongStrangers(t *testing.T) {
	world(t, twelveNodes, func(t *testing.T, w *sim.World) {
		top := topologyNow(t, w)
		time.Sleep(2*time.Minute + 5*time.Second)
		one := top.Resolve("node1")
		hung, c := stranger(top, one), w.Redis(one.Name)
		defer c.Close()
		w.Pause(hung.Name)
		for i := range 100 {
			wantReply(t, c, "OK", "SET", fmt.Sprint("k", i), "value")
			wantReply(t, c, "value", "GET", fmt.Sprint("k", i))
		}
		time.Sleep(15 * time.Second)
		wantHealth(t, w, hung.Name, wantUnhealthy, "2 of 2 nodes cannot reach it either")
		w.Resume(hung.Name)
		time.Sleep(time.Minute)
		wantHealth(t, w, hung.Name, wantHealthy)
		if got := saysUnreachable(t, w, one.Name); len(got) > 0 {
			t.Errorf("%s cannot reach %v", one.Name, got)
		}
	})
}
