package sim_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/harness/await"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// awaitOrchestrators waits until all orchestrators vote and follow a leader, and node1 lists exactly these, at their present hosts.
func awaitOrchestrators(t *testing.T, w *sim.World, names ...string) {
	t.Helper()
	var want []string
	for _, name := range names {
		want = append(want, name+" "+w.Host(name)+":7390")
	}
	node1 := w.Conn("node1")
	await.Until(t, fmt.Sprint("the orchestrators are ", want), func() bool {
		time.Sleep(200 * time.Millisecond)
		s, _ := adminv1.NewControlServiceClient(node1).GetClusterStatus(timeout(t, 3*time.Second), &adminv1.GetClusterStatusRequest{})
		own, _ := topologyv1.NewTopologyServiceClient(node1).GetTopology(timeout(t, time.Second), &topologyv1.GetTopologyRequest{})
		var got []string
		for _, o := range own.GetTopology().GetOrchestrators() {
			got = append(got, o.GetName()+" "+o.GetAddress())
		}
		unready := slices.ContainsFunc(s.GetOrchestrators(), func(o *adminv1.ObservedOrchestrator) bool { return o.GetJoining() || o.GetStatus().GetLeader() == "" })
		return s.GetControlPlaneAvailable() && !unready && slices.Equal(got, want)
	})
}

// One orchestrator becomes three others. One of these then moves while another is down, and one loses its directory. The nodes are
// configured only with the first one.
func TestOrchestratorsAreReplacedAndMoved(t *testing.T) {
	world(t, sim.Config{Seed: 1, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		c := w.Client()
		defer c.Close()
		put(t, c, "k", "v")
		control := w.Control("node1")
		cluster := status(t, control).GetTopology().GetClusterId()
		names := []string{"orch1"}
		for _, name := range []string{"orch2", "orch3", "orch4"} {
			w.AddJoiner(name)
			w.Start(name)
			request := &adminv1.AddOrchestratorRequest{ClusterId: cluster, Address: w.Host(name) + ":7390", Replaces: "orch1"}
			if _, err := control.AddOrchestrator(timeout(t, 5*time.Second), request); err != nil {
				t.Fatal(err)
			}
			names = append(names, name)
			awaitOrchestrators(t, w, names...)
		}
		await.Until(t, "orch1 is removed", func() bool {
			_, err := control.RemoveOrchestrator(timeout(t, 5*time.Second), &adminv1.RemoveOrchestratorRequest{ClusterId: cluster, Name: "orch1"})
			return err == nil
		})
		awaitOrchestrators(t, w, names[1:]...)
		w.Stop("orch1")

		w.Crash("orch2", sim.Kill)
		w.Stop("orch3")
		w.MoveOrchestrator("orch3", "10.0.9.3")
		w.Start("orch3")
		await.Until(t, "two orchestrators change the cluster", func() bool {
			time.Sleep(200 * time.Millisecond)
			_, err := control.UpdateNamespace(timeout(t, 3*time.Second), &adminv1.UpdateNamespaceRequest{Name: "default", Settings: &adminv1.NamespaceSettings{RepairChance: new(0.5)}})
			return err == nil
		})
		w.Start("orch2")
		awaitOrchestrators(t, w, names[1:]...)

		w.Crash("orch4", sim.Kill)
		w.Wipe("orch4")
		w.Start("orch4")
		w.Stop("node1")
		w.Start("node1")
		awaitOrchestrators(t, w, names[1:]...)
		want(t, c, "k", "v")
	})
}
