package nodes_test

import (
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/control/orchestrator"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/harness/await"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

var (
	orchestratorNames = []string{"orch1", "orch2", "orch3"}
	processNames      = append([]string{"node1", "node2", "node3"}, orchestratorNames...)
)

// installed has what each process gets at its next start: the highest version of its programs, and hold_version.
type installed struct {
	versions map[string]topology.Version
	held     map[string]int
}

func install(version topology.Version) *installed {
	i := &installed{map[string]topology.Version{}, map[string]int{}}
	for _, name := range processNames {
		i.versions[name] = version
	}
	return i
}

func (i *installed) config() sim.Config {
	return sim.Config{
		Nodes: 3, Orchestrators: 3,
		Node:         func(c *node.Config) { c.Seams.Version = i.versions[c.Name] },
		Orchestrator: func(c *orchestrator.Config) { c.Seams.Version, c.HoldVersion = i.versions[c.Name], i.held[c.Name] },
	}
}

func (i *installed) restart(f *clitest.Cluster, version topology.Version, names ...string) {
	for _, name := range names {
		f.Stop(name)
		i.versions[name] = version
		f.Start(name)
		time.Sleep(5 * time.Second)
	}
}

// staysAt10 gives the leader time for many censuses.
func staysAt10(t *testing.T, f *clitest.Cluster, why string) {
	t.Helper()
	time.Sleep(time.Minute)
	f.Run("cluster", "status").Want(t, 0, "10: "+why)
}

func TestVersionRisesOnceEveryProcessAllowsIt(t *testing.T) {
	i := install(topology.MinVersion)
	clitest.Simulate(t, i.config(), func(t *testing.T, f *clitest.Cluster) {
		i.held["orch2"] = 10
		i.restart(f, topology.MaxVersion, processNames[1:]...)
		staysAt10(t, f, "node1 is not upgraded, orch2 has hold_version")
		f.Run("namespace", "set", "default", "--conditional").Want(t, 1, "a conversion needs cluster version 11", "kvctl cluster status")
		f.Run("config", "set", "redis.max_value_bytes", "2MiB").Want(t, 1, "needs cluster version 11")

		i.restart(f, topology.MaxVersion, "node1")
		staysAt10(t, f, "orch2 has hold_version")

		// A process that is down may come back with the previous release.
		f.Stop("node3")
		delete(i.held, "orch2")
		i.restart(f, topology.MaxVersion, "orch2")
		staysAt10(t, f, "node3 does not answer")

		f.Start("node3")
		await.Until(t, "the version rises", func() bool { return f.Topology().Version == topology.MaxVersion })
		f.Run("cluster", "status", "-o", "json").Want(t, 0, `"cluster_version": 11`, `"cluster_version_waits_for": []`)
		f.Run("config", "set", "redis.max_value_bytes", "2MiB").Want(t, 0)
	})
}

func TestTooNewDirectoriesAreRefused(t *testing.T) {
	i := install(topology.MaxVersion + 1)
	clitest.Simulate(t, i.config(), func(t *testing.T, f *clitest.Cluster) {
		f.Run("put", "k", "v").Want(t, 0)
		for _, name := range processNames {
			f.Stop(name)
		}
		for _, name := range []string{"node1", "orch1"} {
			i.versions[name] = topology.MaxVersion
			if err := f.TryStart(name); err == nil || !strings.Contains(err.Error(), "the cluster has version 12, and this program supports versions up to 11") {
				t.Errorf("%s: %v", name, err)
			}
			i.versions[name] = topology.MaxVersion + 1
		}
		for _, name := range processNames {
			f.Start(name)
		}
		await.Until(t, "the record is read", func() bool { return f.Run("get", "k", "-r", "all").Code == 0 })
	})
}

func TestFirstTransactionNeedsNoOrchestrator(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3, Orchestrators: 3, Redis: true}, func(t *testing.T, f *clitest.Cluster) {
		f.Run("namespace", "create", "accounts", "--conditional").Want(t, 0)
		for _, name := range orchestratorNames {
			f.Stop(name)
			defer f.Start(name)
		}
		conn := f.Redis("node1")
		for _, command := range []string{"select accounts", "mset a 1 b 2"} {
			if reply, err := conn.Do(strings.Fields(command)...); err != nil || !strings.HasPrefix(reply, "+OK") {
				t.Errorf("%s: %q, %v", command, reply, err)
			}
		}
		f.Run("get", "b", "-n", "accounts").Want(t, 0, "2")
	})
}
