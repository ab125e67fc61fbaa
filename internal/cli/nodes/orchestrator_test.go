package nodes_test

import (
	"slices"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/control/orchestrator"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

// startJoiner starts a new orchestrator, and returns its address.
func startJoiner(f *clitest.Cluster, name string) string {
	f.AddJoiner(name)
	f.Start(name)
	return f.Host(name) + ":7390"
}

func TestOneOrchestratorBecomesThree(t *testing.T) {
	join := false
	configure := func(c *orchestrator.Config) { c.Join = c.Join || join }
	clitest.Simulate(t, sim.Config{Nodes: 1, Orchestrator: configure}, func(t *testing.T, f *clitest.Cluster) {
		second, third := startJoiner(f, "orch2"), startJoiner(f, "orch3")
		f.Run("orchestrator", "remove", "orch1", "--yes").Want(t, 1, "only orchestrator")
		f.Run("orchestrator", "add", second).Want(t, 1, "orch1 lists only itself", "join_existing: true")
		join = true
		f.Stop("orch1")
		f.Start("orch1")
		f.Run("orchestrator", "add", second).Want(t, 0, "orch2 was added", "no more failures than 1")
		f.Run("orchestrator", "add", second).Want(t, 0, "Orchestrators: orch1, orch2\n")
		f.Run("orchestrator", "add", third).Want(t, 0, "Orchestrators: orch1, orch2, orch3")
		f.Crash("orch1", sim.Kill)
		time.Sleep(5 * time.Second)
		f.Run("namespace", "create", "later").Want(t, 0)
		f.Run("orchestrator", "ls").Want(t, 0, "does not answer", "leader", third)
	})
}

func TestOrchestratorChangesAreRefused(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1, Orchestrators: 3}, func(t *testing.T, f *clitest.Cluster) {
		f.AddOrchestrator("stranger")
		f.Start("stranger")
		fourth := startJoiner(f, "orch4")
		f.Run("orchestrator", "add", "kv4").Want(t, 2, "gRPC address")
		f.Run("orchestrator", "add", f.Host("orch4")+":1").Want(t, 1, "no orchestrator answers")
		f.Run("orchestrator", "add", f.Host("stranger")+":7390").Want(t, 1, "is not empty")
		f.Run("orchestrator", "replace", "orch7", fourth, "--yes").Want(t, 3, `no orchestrator "orch7"`)
		f.Run("orchestrator", "replace", "orch1", f.Host("orch1")+":7390", "--yes").Want(t, 1, "another name")
		f.Crash("orch3", sim.Kill)
		time.Sleep(5 * time.Second)
		f.Run("orchestrator", "remove", "orch1", "--yes").Want(t, 1, "no majority", "start or remove orch3")
		f.Run("orchestrator", "replace", "orch3", fourth, "--yes").Want(t, 0, "Orchestrators: orch1, orch2, orch4")
	})
}

func TestOrchestratorsStayDuringAnUpgrade(t *testing.T) {
	i := install(topology.MinVersion)
	clitest.Simulate(t, i.config(), func(t *testing.T, f *clitest.Cluster) {
		i.restart(f, topology.MaxVersion, orchestratorNames...)
		fourth := startJoiner(f, "orch4")
		f.Run("orchestrator", "add", fourth).Want(t, 1, "needs cluster version 11", "finish the upgrade")
		f.Run("orchestrator", "remove", "orch1", "--yes").Want(t, 1, "needs cluster version 11")
		i.restart(f, topology.MaxVersion, "node1", "node2", "node3")
		i.restart(f, topology.MinVersion, "orch4")
		f.Run("orchestrator", "add", fourth).Want(t, 1, "orch4 supports versions up to 10")
	})
}

// A context that names only the first orchestrator follows its replacement, also if somebody else has replaced it.
func TestContextLearnsTheOrchestrators(t *testing.T) {
	config := t.TempDir()
	inContext := func(a *cli.App) { a.ConfigDir, a.Getenv = config, func(string) string { return "" } }
	clitest.Simulate(t, sim.Config{Nodes: 1, Orchestrators: 3}, func(t *testing.T, f *clitest.Cluster) {
		clitest.SaveContext(t, config, "production", connect.Context{Endpoints: []string{f.Host("orch1") + ":7390"}})
		f.RunWith(inContext, "orchestrator", "ls").Want(t, 0)
		f.Run("orchestrator", "replace", "orch1", startJoiner(f, "orch4"), "--yes").Want(t, 0, "orch4 has replaced orch1")
		time.Sleep(5 * time.Second)
		f.RunWith(inContext, "namespace", "create", "later").Want(t, 0) // orch1 still runs, and knows nothing of it
		f.RunWith(inContext, "namespace", "show", "later").Want(t, 0)
		f.Stop("orch1")
		f.RunWith(inContext, "orchestrator", "replace", "orch2", startJoiner(f, "orch5"), "--yes").Want(t, 0)
		all, err := connect.ConfigDir(config).LoadContexts()
		if err != nil {
			t.Fatal(err)
		}
		got := all.ByName["production"].Endpoints
		if !slices.Contains(got, f.Host("orch5")+":7390") || slices.Contains(got, f.Host("orch2")+":7390") {
			t.Errorf("the context has the endpoints %v", got)
		}
	})
}
