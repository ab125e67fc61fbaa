package sim_test

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

func nodeStatus(t *testing.T, w *sim.World, name string) *adminv1.NodeStatus {
	t.Helper()
	resp, err := adminv1.NewStatusServiceClient(w.Conn(name)).GetNodeStatus(context.Background(), &adminv1.GetNodeStatusRequest{})
	if err != nil {
		t.Fatal(err)
	}
	return resp.GetStatus()
}

// A node returns with an old copy of its data directory, which lacks a write that node1 and node2 have acknowledged. It
// does not vote, whichever process starts with it, and is filled again once the others are back.
func TestOldCopyDoesNotVote(t *testing.T) {
	for name, test := range map[string]struct {
		running bool     // the copy is made while the node runs
		with    []string // processes that start together with the old copy
	}{
		"copied while it was stopped":              {with: []string{"node3"}},
		"copied while it ran":                      {running: true, with: []string{"node3"}},
		"copied while it ran, with orchestrator":   {running: true, with: []string{"orch1", "node3"}},
		"copied while it ran, with all the others": {running: true, with: []string{"orch1", "node1", "node3"}},
	} {
		t.Run(name, func(t *testing.T) {
			world(t, sim.Config{Seed: 31, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
				c := w.Client(client.WithTimeout(2 * time.Second))
				defer c.Close()
				put(t, c, "k", "old", client.W("all"))
				old := incarnation(t, w, "node2")
				image := w.CopyDisk("node2")
				if !test.running {
					w.Stop("node2")
					image = w.CopyDisk("node2")
					w.Start("node2")
				}
				time.Sleep(time.Second)
				w.Crash("node3", sim.Kill)
				put(t, c, "k", "new")
				time.Sleep(time.Second)
				for _, name := range []string{"orch1", "node1", "node2"} {
					w.Crash(name, sim.Kill)
				}
				w.SetDisk("node2", image)
				for _, name := range append(test.with, "node2") {
					w.Start(name)
				}
				started := map[string]bool{"node2": true}
				for _, name := range test.with {
					started[name] = true
				}
				if v, err := c.Get(context.Background(), []byte("k")); err == nil && string(v.Value) != "new" {
					t.Errorf("read %q after %q was acknowledged", v.Value, "new")
				}
				for _, name := range []string{"orch1", "node1"} {
					if !started[name] {
						w.Start(name)
					}
				}
				replaced(t, w, "node2", old, time.Minute)
				want(t, c, "k", "new")
				want(t, c, "k", "new", client.FromReplica("node2"))
			})
		})
	}
}

// Without orchestrators, nodes learn from each other that their directories are not old copies.
func TestNodesVouchForEachOther(t *testing.T) {
	world(t, sim.Config{Seed: 32, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		c := w.Client()
		defer c.Close()
		put(t, c, "k", "1")
		all := []string{"node1", "node2", "node3"}
		w.Crash("orch1", sim.Kill)
		for _, name := range all { // at once
			w.Crash(name, sim.PowerCut)
		}
		for _, name := range all {
			w.Start(name)
		}
		want(t, c, "k", "1")
		put(t, c, "k", "2")
		time.Sleep(time.Second)
		w.Crash("node2", sim.Kill)
		w.Crash("node3", sim.Kill)
		w.Start("node3") // node1 has run all the time
		want(t, c, "k", "2")
	})
}

// A node waits if no process that answers can know its last write, and names the processes that do.
func TestNodeWaitsForWitnesses(t *testing.T) {
	world(t, sim.Config{Seed: 33, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		c := w.Client()
		defer c.Close()
		put(t, c, "k", "1")
		w.Crash("node3", sim.Kill)
		put(t, c, "k", "2")
		time.Sleep(time.Second)
		for _, name := range []string{"orch1", "node1", "node2"} {
			w.Crash(name, sim.Kill)
		}
		w.Start("node2")
		w.Start("node3")
		time.Sleep(2 * time.Second)
		if s := nodeStatus(t, w, "node2"); s.GetState() != adminv1.NodeStatus_STATE_STARTING || !strings.Contains(s.GetReason(), "waits for an orchestrator, or for node1:") {
			t.Errorf("node2 is %s: %s", s.GetState(), s.GetReason())
		}
		w.Start("orch1")
		want(t, c, "k", "2")
	})
}

// The directory of a node is copied while the node holds no vnodes, so the topology in the copy names no other replicas.
// The node does not serve with the copy, whether or not it was given vnodes after that.
func TestOldCopyWithoutVnodes(t *testing.T) {
	for name, test := range map[string]struct {
		given bool // the node gets vnodes after the copy was made
		alone bool // no other process runs when the node comes back
	}{
		"it still holds none":                 {},
		"it still holds none, and is alone":   {alone: true},
		"it was given some":                   {given: true},
		"it was given some, and is alone now": {given: true, alone: true},
	} {
		t.Run(name, func(t *testing.T) {
			world(t, sim.Config{Seed: 34, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
				w.AddNode("node4", "z1")
				w.Start("node4")
				time.Sleep(5 * time.Second)
				image := w.CopyDisk("node4")
				if test.given {
					giveSlots(t, w, "node4")
				}
				c := w.ClientOf("node4")
				defer c.Close()
				put(t, c, "k", "v")
				time.Sleep(2 * time.Second)
				w.Crash("orch1", sim.Kill)
				w.Crash("node4", sim.Kill)
				others := []string{"node1", "node2", "node3"}
				if test.alone {
					for _, name := range others {
						w.Crash(name, sim.Kill)
					}
				}
				w.SetDisk("node4", image)
				w.Start("node4")
				if test.alone {
					time.Sleep(3 * time.Second)
					if s := nodeStatus(t, w, "node4"); s.GetState() != adminv1.NodeStatus_STATE_STARTING || !strings.Contains(s.GetReason(), "waits for an orchestrator, or for ") {
						t.Errorf("node4 is %s while it is alone: %s", s.GetState(), s.GetReason())
					}
					for _, name := range others {
						w.Start(name)
					}
					time.Sleep(3 * time.Second)
				}
				if s := nodeStatus(t, w, "node4"); s.GetState() != adminv1.NodeStatus_STATE_OLD_COPY {
					t.Errorf("node4 is %s: %s", s.GetState(), s.GetReason())
				}
			})
		})
	}
}

// The directory of node1 is copied just before node4 and node5 take the place of the other replicas. Those know nothing of
// what node1 wrote later, so their answers are not enough.
func TestOldCopyFromBeforeAMove(t *testing.T) {
	world(t, sim.Config{Seed: 35, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		for _, name := range []string{"node4", "node5"} {
			w.AddNode(name, "z1")
			w.Start(name)
		}
		time.Sleep(5 * time.Second)
		ctl := w.Control("node1")
		top := agreedTopology(t, ctl)
		id := func(name string) uint64 { return top.Resolve(name).Incarnation }
		successors := map[uint64]uint64{id("node2"): id("node4"), id("node3"): id("node5")}
		var moves []*topologyv1.Move
		for v := range top.Ring {
			for i, s := range top.Ring[v].Slots {
				if to := successors[s.Node]; to != 0 {
					moves = append(moves, &topologyv1.Move{Vnode: uint32(v), Slot: uint32(i), From: s.Node, To: to})
				}
			}
		}
		_, err := ctl.StartOperation(timeout(t, 5*time.Second), &adminv1.StartOperationRequest{Epoch: top.Epoch, Operation: &topologyv1.Operation{Kind: "apply", Title: "test", Moves: moves}})
		if err != nil {
			t.Fatal(err)
		}
		image := w.CopyDisk("node1")
		for end := time.Now().Add(time.Minute); ; time.Sleep(20 * time.Millisecond) {
			resp, err := topologyv1.NewTopologyServiceClient(w.Conn("node1")).GetTopology(timeout(t, time.Second), &topologyv1.GetTopologyRequest{})
			if err != nil {
				t.Fatal(err)
			}
			now, err := topology.FromProto(resp.GetTopology())
			if err != nil {
				t.Fatal(err)
			}
			if slices.Equal(now.Witnesses(id("node1")), []uint64{id("node4"), id("node5")}) {
				break
			}
			if time.Now().After(end) {
				t.Fatal("the operation does not end")
			}
			image = w.CopyDisk("node1")
		}
		c := w.Client(client.WithTimeout(2 * time.Second))
		defer c.Close()
		put(t, c, "k", "v", client.W("all"))
		time.Sleep(2 * time.Second)
		for _, name := range []string{"orch1", "node1", "node4", "node5"} {
			w.Crash(name, sim.Kill)
		}
		w.SetDisk("node1", image)
		w.Start("node1")
		time.Sleep(3 * time.Second)
		if s := nodeStatus(t, w, "node1"); s.GetState() == adminv1.NodeStatus_STATE_SERVING {
			t.Errorf("node1 serves, although only nodes answer that do not know what it wrote last")
		}
		w.Start("node4")
		time.Sleep(3 * time.Second)
		if s := nodeStatus(t, w, "node1"); s.GetState() != adminv1.NodeStatus_STATE_OLD_COPY {
			t.Errorf("node1 is %s: %s", s.GetState(), s.GetReason())
		}
	})
}

// node1 and node2 acknowledge a write. Then node4 takes the place of node2 while node1 is down, so it has never heard of node1.
// node3 has not heard of that write either.
func TestOldCopyBesideANewcomer(t *testing.T) {
	world(t, sim.Config{Seed: 36, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		c, ctl := w.Client(), w.Control("orch1")
		defer c.Close()
		put(t, c, "k", "1", client.W("all"))
		time.Sleep(2 * time.Second)
		w.Crash("node3", sim.Kill)
		time.Sleep(5 * time.Second)
		image := w.CopyDisk("node1")
		put(t, c, "k", "2")
		time.Sleep(2 * time.Second)
		w.Crash("node1", sim.Kill)
		w.Start("node3")
		w.AddNode("node4", "z1")
		w.Start("node4")
		time.Sleep(5 * time.Second)
		top := agreedTopology(t, ctl)
		from, to := top.Resolve("node2").Incarnation, top.Resolve("node4").Incarnation
		var moves []*topologyv1.Move
		for v := range top.Ring {
			for i, s := range top.Ring[v].Slots {
				if s.Node == from {
					moves = append(moves, &topologyv1.Move{Vnode: uint32(v), Slot: uint32(i), From: from, To: to})
				}
			}
		}
		_, err := ctl.StartOperation(timeout(t, 5*time.Second), &adminv1.StartOperationRequest{Epoch: top.Epoch, Operation: &topologyv1.Operation{Kind: "apply", Title: "test", Moves: moves}})
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * time.Minute)
		if agreedTopology(t, ctl).HasDataOn(from) {
			t.Fatal("node2 still has vnodes")
		}
		w.Crash("orch1", sim.Kill)
		w.Crash("node2", sim.Kill)
		w.SetDisk("node1", image)
		w.Start("node1")
		time.Sleep(3 * time.Second)
		if s := nodeStatus(t, w, "node1"); s.GetState() != adminv1.NodeStatus_STATE_STARTING || !strings.Contains(s.GetReason(), "waits for an orchestrator: ") {
			t.Errorf("node1 is %s: %s", s.GetState(), s.GetReason())
		}
		w.Start("orch1")
		time.Sleep(time.Minute)
		want(t, c, "k", "2", client.R("all"))
	})
}

// recordingWitness keeps the requests that it gets, and confirms nothing.
type recordingWitness struct {
	adminv1.UnimplementedPositionServiceServer
	mu       sync.Mutex
	requests []*adminv1.CompareRequest
}

func (w *recordingWitness) Compare(_ context.Context, r *adminv1.CompareRequest) (*adminv1.CompareResponse, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.requests = append(w.requests, r)
	return &adminv1.CompareResponse{}, nil
}

// A node names its start already in the questions before it votes, so a witness can relate them to the reports that follow.
func TestQuestionsNameTheStart(t *testing.T) {
	world(t, sim.Config{Seed: 36, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		node2 := incarnation(t, w, "node2")
		w.Crash("node2", sim.Kill)
		w.Crash("orch1", sim.Kill)
		l, err := w.Net.Listen(w.Host("orch1") + ":7390")
		if err != nil {
			t.Fatal(err)
		}
		server, witness := rpc.Transport{}.NewServer(), &recordingWitness{}
		adminv1.RegisterPositionServiceServer(server, witness)
		go server.Serve(l)
		defer server.Stop()
		w.Start("node2")
		time.Sleep(5 * time.Second)

		witness.mu.Lock()
		defer witness.mu.Unlock()
		got := slices.DeleteFunc(witness.requests, func(r *adminv1.CompareRequest) bool { return r.GetIncarnation() != node2 })
		witness.requests = nil
		if len(got) < 2 {
			t.Fatalf("the witness got only %v", got)
		}
		question, report := got[0], got[len(got)-1]
		if question.GetNow() != nil || report.GetNow() == nil || question.GetBootId() != report.GetNow().GetBootId() {
			t.Errorf("the question is %v, and the report %v", question, report)
		}
	})
}
