package cli_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// fill has node1 say that its disk is full, and the orchestrators repeat it. more may alter the topology.
func fill(f *clitest.Cluster, more func(*topologyv1.Topology)) {
	const full = "refuses new values because its disk is almost full (%d MiB are free, 60 are needed): free space"
	change := func(s *adminv1.NodeStatus) {
		if s.GetName() == "node1" {
			s.Reason = fmt.Sprintf(full, 31)
			s.Limitations = []*adminv1.Limitation{{Kind: adminv1.Limitation_KIND_STORES_NO_VALUES, Reason: fmt.Sprintf(full, 30)}}
		}
	}
	f.AlterStatus(change)
	clitest.Alter(f, func(r *adminv1.GetClusterStatusResponse) error {
		for _, n := range r.GetNodes() {
			change(n.GetStatus())
		}
		r.GetNodes()[0].GetHealth().Reason = fmt.Sprintf(full, 31)
		if more != nil {
			more(r.GetTopology())
		}
		return nil
	})
}

// A disk that is full costs a replica for writes: with another one dead, W=2 of N=3 is not met.
func TestHealthWithFullDisks(t *testing.T) {
	slow.Test(t)
	clitest.Simulate(t, sim.Config{Nodes: 3}, testHealthWithFullDisks)
}

func testHealthWithFullDisks(t *testing.T, f *clitest.Cluster) {
	fill(f, nil)
	full := "node node1 refuses new values because its disk is almost full (30 MiB are free, 60 are needed): free space\n"
	r := f.Run("health").Want(t, 0, "degraded\n"+full, "all 8 vnodes meet W=2 and R=2 of N=3, with 2 live slots at least")
	if strings.Count(r.Stdout, "refuses new values") != 1 {
		t.Errorf("it says twice that the disk is full: %s", r.Stdout)
	}
	f.Crash("node2", sim.Kill)
	r = f.Run("health").Want(t, 4, "unavailable\nnode node2 is down: nobody listens at "+f.Endpoints()[1]+"\n"+full, "kvctl: namespace default: 8 of 8 vnodes cannot be written with W=2 of N=3")
	if strings.Contains(r.Stderr, "cannot be read") {
		t.Errorf("reads work: %s", r.Stderr)
	}
	f.Run("cluster", "status").Want(t, 0, "health       unavailable", "\nnamespace default: 8 of 8 vnodes cannot be written with W=2 of N=3; reads succeed, except of keys whose replicas differ\n")
	d := clitest.Decode(t, f.Run("health", "-o", "json").Want(t, 4).Stdout)
	if l := d["limitations"].([]any); len(l) != 1 || l[0].(map[string]any)["node"] != "node1" || l[0].(map[string]any)["kind"] != "stores_no_values" {
		t.Errorf("limitations %v", l)
	}
	// Every place that shows nodes shows it.
	for _, args := range [][]string{{"node", "ls"}, {"node", "status"}, {"node", "status", "node1"}, {"cluster", "status"}, {"top", "--once", "--interval", "100ms"}} {
		f.Run(args...).Want(t, 0, "refuses new values because its disk is almost full (3")
	}
}

// Nodes that do not reach each other are named, though every key can be read and written.
func TestHealthWithNodesApart(t *testing.T) {
	slow.Test(t)
	clitest.Simulate(t, sim.Config{Nodes: 5}, testHealthWithNodesApart)
}

func testHealthWithNodesApart(t *testing.T, f *clitest.Cluster) {
	f.AlterStatus(func(s *adminv1.NodeStatus) {
		switch s.GetName() {
		case "node1":
			s.Unreachable = []uint64{3}
		case "node2":
			s.Connecting = []uint64{3}
		}
	})
	f.Run("health").Want(t, 0, "degraded\nnode node3 has no connection to node1, node2\n", "all 8 vnodes meet")
	d := clitest.Decode(t, f.Run("health", "-o", "json").Want(t, 0).Stdout)
	if apart := d["disconnected"].([]any); len(apart) != 1 || apart[0].(map[string]any)["node"] != "node3" || len(apart[0].(map[string]any)["from"].([]any)) != 2 {
		t.Errorf("disconnected %v", apart)
	}
}

// A cluster that other machines reach without TLS is as healthy as others, but people are told.
func TestHealthWithoutTLS(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testHealthWithoutTLS)
}

func testHealthWithoutTLS(t *testing.T, f *clitest.Cluster) {
	if r := f.Run("health").Want(t, 0); strings.Contains(r.Stdout, "TLS") {
		t.Errorf("it warns about a cluster on one machine: %s", r.Stdout)
	}
	f.AlterStatus(func(s *adminv1.NodeStatus) { s.Access = &adminv1.AccessStatus{PlainText: s.GetName() != "node2"} })
	f.Run("health").Want(t, 0, "ok\n", "\nother machines can connect without TLS to node1, node3: set tls.cert")
	if d := clitest.Decode(t, f.Run("health", "-o", "json").Want(t, 0).Stdout); fmt.Sprint(d["plain_text"]) != "[node1 node3]" {
		t.Errorf("plain_text %v", d["plain_text"])
	}
}

// A user whose programs will soon not get in is named once, with the certificate or token that ends first.
func TestHealthNamesExpiringLogins(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testHealthNamesExpiringLogins)
}

func testHealthNamesExpiringLogins(t *testing.T, f *clitest.Cluster) {
	end := uint64(time.Date(2040, 1, 2, 3, 4, 5, 0, time.UTC).UnixMilli())
	f.AlterStatus(func(s *adminv1.NodeStatus) {
		switch s.GetName() {
		case "node1":
			s.Expiring = []*adminv1.ExpiringLogin{{User: "shop", By: "token", ExpiresMs: end}}
		case "node2":
			s.Expiring = []*adminv1.ExpiringLogin{{User: "shop", By: "token", ExpiresMs: end + 9e6}, {User: "bob", By: "certificate", ExpiresMs: end - 9e6}}
		}
	})
	r := f.Run("health").Want(t, 0, "ok\n", "\na token of user shop expires at 2040-01-0", "kvctl user token add shop\n", "kvctl tls issue client bob\n")
	if n := strings.Count(r.Stdout, "user shop"); n != 1 {
		t.Errorf("shop has %d lines: %s", n, r.Stdout)
	}
	if d := clitest.Decode(t, f.Run("health", "-o", "json").Want(t, 0).Stdout); fmt.Sprint(d["expiring_logins"]) != "[map[by:certificate expires_at:2040-01-02T00:34:05Z user:bob] map[by:token expires_at:2040-01-02T03:04:05Z user:shop]]" {
		t.Errorf("expiring_logins %v", d["expiring_logins"])
	}
}

// Nodes beyond the founding ones hold nothing until somebody gives them data.
func TestHealthNamesSpareNodes(t *testing.T) {
	slow.Test(t)
	clitest.Simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, f *clitest.Cluster) {
		f.Spare("node4", "z2")
		f.Run("health").Want(t, 0, "nodes without data: node4; to change that: kvctl ring apply --add node4\n")
	})
}

func TestHealthNamesFewZones(t *testing.T) {
	slow.Test(t)
	clitest.Simulate(t, sim.Config{Nodes: 4}, func(t *testing.T, f *clitest.Cluster) {
		f.Stop("node1")
		f.Rezone("node1", "z2")
		f.Start("node1")
		time.Sleep(20 * time.Second)
		f.Run("health").Want(t, 0, "namespace default: 4 of 8 vnodes have their replicas in fewer zones than possible: kvctl ring plan shows the moves that correct this")
	})
}

// A cluster with a namespace for each customer has thousands that are alike: they share a line,
// and those that are not alike are named.
func TestHealthSumsUpNamespaces(t *testing.T) {
	slow.Test(t)
	clitest.Simulate(t, sim.Config{Nodes: 3}, testHealthSumsUpNamespaces)
}

func testHealthSumsUpNamespaces(t *testing.T, f *clitest.Cluster) {
	more := func(top *topologyv1.Topology) {
		first := top.GetNamespaces()[0]
		for i := range 10_000 {
			ns := proto.CloneOf(first)
			ns.Id, ns.Name = uint32(i+2), fmt.Sprintf("customer%d", i+1)
			if i == 4321 || i == 8765 {
				ns.WriteQuorum = "all"
			}
			top.Namespaces = append(top.Namespaces, ns)
		}
	}
	clitest.Alter(f, func(r *adminv1.GetClusterStatusResponse) error {
		more(r.GetTopology())
		return nil
	})
	r := f.Run("health").Want(t, 0, "ok\n9,999 namespaces (default, customer1, customer2, ...): all 8 vnodes meet W=2 and R=2 of N=3, with 3 live slots at least\n"+
		"namespaces customer4322, customer8766: all 8 vnodes meet W=3 and R=2 of N=3, with 3 live slots at least\n")
	if lines := strings.Count(r.Stdout, "\n"); lines > 6 {
		t.Errorf("%d lines", lines)
	}
	fill(f, more)
	f.Run("health").Want(t, 4, "kvctl: namespaces customer4322, customer8766: 8 of 8 vnodes cannot be written with W=3 of N=3; reads succeed, except of keys whose replicas differ")
}

func TestHealth(t *testing.T) {
	slow.Test(t)
	clitest.Simulate(t, sim.Config{Nodes: 5}, testHealth)
}

func testHealth(t *testing.T, f *clitest.Cluster) {
	f.Golden("health-ok", f.Run("health").Want(t, 0).Stdout)
	f.Run("namespace", "create", "careful", "--n", "5", "--w", "4", "--r", "all").Want(t, 0)
	time.Sleep(20 * time.Second) // the additional replicas are complete
	f.Crash("node2", sim.Kill)
	time.Sleep(20 * time.Second)
	f.Crash("orch1", sim.Kill)
	r := f.Run("health").Want(t, 4)
	f.Golden("health-unavailable", r.Stdout+r.Stderr)
	f.Run("namespace", "set", "default", "--w", "all").Want(t, 4) // no orchestrator
	f.Start("orch1")
	f.Start("node2")
	time.Sleep(20 * time.Second)
	f.Run("namespace", "set", "careful", "--r", "2", "--wait").Want(t, 0)
	f.Crash("node2", sim.Kill)
	time.Sleep(20 * time.Second)
	f.Crash("orch1", sim.Kill)
	f.Run("health").Want(t, 4, "degraded", "no orchestrator answers") // every key is served, and nothing can be changed
	f.Start("orch1")
	time.Sleep(20 * time.Second)
	f.Golden("health-degraded", f.Run("health").Want(t, 0).Stdout)
	f.Golden("health-degraded-json", f.Run("health", "-o", "json").Want(t, 0).Stdout)

	// A node that nobody called unhealthy yet, but that has gone.
	f.Crash("node5", sim.Kill)
	f.Run("health").Want(t, 4, "node node5 is down: nobody listens at "+f.Endpoints()[4], "namespace careful: 8 of 8 vnodes cannot be written with W=4 of N=5")
	// One that is there, and takes part in no quorum.
	f.Start("node2")
	time.Sleep(20 * time.Second)
	f.AlterStatus(func(s *adminv1.NodeStatus) {
		if s.GetName() == "node2" {
			s.State, s.Reason = adminv1.NodeStatus_STATE_LOST_TAIL, "its log lost its tail"
		}
	})
	f.Run("health").Want(t, 4, "node node2 is down: lost tail: its log lost its tail")
}

// TestHealthNamesWrongClocks: a node that has stopped for its clock is named, and one
// that only may be wrong.
func TestHealthNamesWrongClocks(t *testing.T) {
	slow.Test(t)
	clitest.Simulate(t, sim.Config{Nodes: 5}, testHealthNamesWrongClocks)
}

func testHealthNamesWrongClocks(t *testing.T, f *clitest.Cluster) {
	off := func(ok bool) {
		f.AlterStatus(func(s *adminv1.NodeStatus) {
			if s.GetName() == "node2" {
				s.ClockOk, s.ClockProblem = ok, "its clock is off by 10m0s against 2 of its peers"
			}
		})
	}
	off(true)
	f.Run("health").Want(t, 0, "ok\nnode node2 warns: its clock is off by 10m0s")
	off(false)
	f.Run("health").Want(t, 0, "degraded\nnode node2 has stopped coordinating: its clock is off by 10m0s")
	f.Run("cluster", "status").Want(t, 0, "\nnode2 has stopped coordinating: its clock is off by 10m0s")
	f.Run("node", "status", "node2").Want(t, 0, "\nnode2 has stopped coordinating: its clock is off by 10m0s")
	d := clitest.Decode(t, f.Run("health", "-o", "json").Want(t, 0).Stdout)
	if off := d["clocks_off"].([]any); len(off) != 1 || off[0].(map[string]any)["coordinates"] != false || off[0].(map[string]any)["node"] != "node2" {
		t.Errorf("document %v", d)
	}
}
