package orchestrator

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// growing is a cluster whose nodes do at once what they are told. Spares join by themselves.
type growing struct {
	t   *testing.T
	cfg *Config
	s   *clusterstate.State
	// older is the state of an orchestrator that does not know NChoice, and applies the same commands.
	older *clusterstate.State
	// olderLeads is set while such an orchestrator leads. It lets no namespace grow.
	olderLeads bool
	now        time.Duration
	// stuck is set while no new replica is filled. lost and full are nodes that are long dead, or short of disk space.
	stuck      bool
	lost, full []uint64
}

func newGrowing(t *testing.T, founders int) *growing {
	cfg := testConfig(1)
	cfg.Bootstrap.FoundingNodes, cfg.Bootstrap.Vnodes, cfg.Bootstrap.Settings.Join = founders, 8, topology.JoinAuto
	g := &growing{t: t, cfg: &cfg, now: 1000 * time.Hour}
	g.run()
	g.add(founders)
	return g
}

func (g *growing) view() view {
	o := everywhere(g.s, g.lost...)
	o.now, o.lost = g.now, g.lost
	if g.s != nil {
		t := g.s.Topology
		for _, n := range t.Nodes {
			o.fillings[n.Incarnation] = filled(t, n.Incarnation, true)
			for _, ns := range t.Namespaces {
				for v := 0; v < len(t.Ring) && ns.AlsoN != 0 && !g.stuck; v++ {
					o.fillings[n.Incarnation] = append(o.fillings[n.Incarnation], &adminv1.Filling{Vnode: uint32(v), NamespaceId: ns.ID, AssignedEpoch: ns.Since, Complete: true})
				}
			}
		}
	}
	v := o.view()
	status := v.status
	v.status = func(inc uint64) *adminv1.NodeStatus {
		st := status(inc)
		st.DiskUsedBytes, st.DiskAvailableBytes, st.DiskReserveBytes = 10<<30, 90<<30, 2<<30
		if slices.Contains(g.full, inc) {
			st.DiskAvailableBytes = 1500 << 20
		}
		return st
	}
	return v
}

func withoutNChoice(cmd *topologyv1.Command) *topologyv1.Command {
	cmd = proto.CloneOf(cmd)
	for _, m := range cmd.GetMutations() {
		for _, ns := range []*topologyv1.Namespace{m.GetCreateNamespace().GetNamespace(), m.GetUpdateNamespace().GetNamespace()} {
			if ns != nil {
				ns.NChoice = 0
			}
		}
	}
	return cmd
}

// apply applies a command in both versions, which must agree on everything but NChoice.
func (g *growing) apply(cmd *topologyv1.Command, _ []string, err error) {
	g.t.Helper()
	if err != nil {
		g.t.Fatal(err)
	}
	if cmd.Change != nil {
		cmd.Change.AtMs = uint64(g.now.Milliseconds())
	}
	if g.olderLeads {
		cmd = withoutNChoice(cmd)
	}
	if g.s, _, err = g.s.Apply(cmd); err != nil {
		g.t.Fatal(err)
	}
	if g.older, _, err = g.older.Apply(withoutNChoice(cmd)); err != nil {
		g.t.Fatal(err)
	}
	same := func(a, b topology.Namespace) bool {
		a.NChoice = topology.NUnrecorded
		return a == b
	}
	if a, b := g.s.Topology, g.older.Topology; a.Epoch != b.Epoch || !slices.EqualFunc(a.Namespaces, b.Namespaces, same) {
		g.t.Fatalf("after %q, epoch %d has %v, but an older orchestrator has %v in epoch %d", cmd.GetChange().GetWhat(), a.Epoch, a.Namespaces, b.Namespaces, b.Epoch)
	}
}

// run lets the leader decide until it has nothing more to do.
func (g *growing) run() {
	g.t.Helper()
	for range 5000 {
		cmd, err := decide(g.s, g.cfg, g.view(), "c1")
		grows := strings.HasPrefix(cmd.GetChange().GetWhat(), "grows with") || strings.HasPrefix(cmd.GetChange().GetWhat(), "N stays")
		if (cmd == nil && err == nil) || (grows && g.olderLeads) {
			return
		}
		g.apply(cmd, nil, err)
	}
	g.t.Fatal("the leader does not come to rest")
}

func (g *growing) wait(d time.Duration) {
	g.t.Helper()
	g.now += d
	g.run()
}

func (g *growing) add(nodes int) {
	g.t.Helper()
	for range nodes {
		name := fmt.Sprint("n", len(g.s.Topology.Nodes)+1)
		g.s, g.older = registerNode(g.t, g.s, name, "z"), registerNode(g.t, g.older, name, "z")
	}
	g.run()
}

func (g *growing) create(name string, set topology.NamespaceSettings) {
	g.t.Helper()
	g.apply(createNamespace(g.s, name, set))
}

func (g *growing) set(name string, set topology.NamespaceSettings) {
	g.t.Helper()
	g.apply(updateNamespace(g.s.Topology, name, set, false))
	g.run()
}

// want checks the N of all namespaces, and that no operation is left.
func (g *growing) want(text string) {
	g.t.Helper()
	got := topology.Convert(g.s.Topology.Namespaces, func(ns topology.Namespace) string { return fmt.Sprint(ns.Name, "=", ns.Wide()) })
	if strings.Join(got, " ") != text || g.s.Active() != nil {
		g.t.Fatalf("the namespaces are %v, want %s; the operation is %v", got, text, g.s.Active())
	}
}

func (g *growing) wantObstacle(text string) {
	g.t.Helper()
	if got := g.s.Condition(clusterstate.ConditionReplicas); !strings.Contains(got, text) || (got == "") != (text == "") {
		g.t.Fatalf("the condition is %q, want %q", got, text)
	}
}

func TestNamespacesGrowUnlessTheirNWasChosen(t *testing.T) {
	g := newGrowing(t, 1)
	g.create("redis", topology.NamespaceSettings{Conditional: new(true), Partition: new("none")})
	g.create("cache", topology.NamespaceSettings{N: new(1)})
	g.create("later", topology.NamespaceSettings{})
	g.set("later", topology.NamespaceSettings{N: new(1)})
	g.add(1)
	g.want("default=2 redis=2 cache=1 later=1")
	g.add(3)
	g.want("default=3 redis=3 cache=1 later=1")
	g.set("cache", topology.NamespaceSettings{AutomaticN: true})
	g.set("default", topology.NamespaceSettings{N: new(2)})
	g.set("redis", topology.NamespaceSettings{N: new(5)})
	g.wait(24 * time.Hour)
	g.want("default=2 redis=5 cache=3 later=1")
	g.set("redis", topology.NamespaceSettings{AutomaticN: true})
	g.want("default=2 redis=3 cache=3 later=1")
}

// Older clients would compute other checksums.
func TestAClusterFoundedWithThreeNodesRecordsNoChoice(t *testing.T) {
	g := newGrowing(t, 3)
	g.create("cache", topology.NamespaceSettings{N: new(1)})
	g.create("orders", topology.NamespaceSettings{N: new(3)})
	g.set("default", topology.NamespaceSettings{N: new(2)})
	g.wait(24 * time.Hour)
	g.want("default=2 cache=1 orders=3")
	if g.s.Topology.Contradicts(g.older.Topology.Check()) {
		t.Errorf("an older orchestrator has another checksum of %v", g.s.Topology.Namespaces)
	}
}

func TestHundredsOfNamespacesGrow(t *testing.T) {
	g := newGrowing(t, 1)
	for i := range 200 {
		g.create(fmt.Sprint("app", i), topology.NamespaceSettings{})
	}
	g.add(2)
	if i := slices.IndexFunc(g.s.Topology.Namespaces, func(ns topology.Namespace) bool { return ns.N != 3 }); i >= 0 {
		t.Errorf("%+v has not grown", g.s.Topology.Namespaces[i])
	}
}

func TestGrowthAfterAnUpgrade(t *testing.T) {
	g := newGrowing(t, 1)
	g.olderLeads = true
	g.create("early", topology.NamespaceSettings{})
	g.create("swapped", topology.NamespaceSettings{})
	g.add(2)
	g.create("cache", topology.NamespaceSettings{N: new(1)})
	g.create("other", topology.NamespaceSettings{N: new(1)})
	swap, err := renameNamespace(g.s.Topology, "swapped", "other", true)
	g.apply(swap, nil, err)
	g.create("lowered", topology.NamespaceSettings{})
	g.set("lowered", topology.NamespaceSettings{N: new(2)})
	g.want("default=1 early=1 other=1 cache=1 swapped=1 lowered=2")
	g.olderLeads = false
	g.run()
	g.want("default=3 early=3 other=3 cache=1 swapped=3 lowered=2")

	// The choice outlasts the history, and the commands of an older leader.
	g.olderLeads = true
	g.set("cache", topology.NamespaceSettings{Hints: new(true)})
	g.set("cache", topology.NamespaceSettings{Hints: new(false)})
	g.olderLeads = false
	g.add(1)
	g.want("default=3 early=3 other=3 cache=1 swapped=3 lowered=2")
}

func TestGrowthKeepsReadsAsStrongAsTheyAre(t *testing.T) {
	for _, c := range []struct {
		founders           int
		w, r, wantW, wantR string
	}{
		{1, "1", "1", "quorum", "quorum"},
		{1, "50%", "50%", "quorum", "quorum"},
		{1, "all", "quorum", "all", "quorum"},
		{2, "2", "1", "quorum", "quorum"},
		{2, "2", "2", "2", "2"},
		{2, "1", "1", "1", "1"}, // they were eventual
	} {
		g := newGrowing(t, c.founders)
		g.create("app", topology.NamespaceSettings{W: &c.w, R: &c.r})
		g.add(3 - c.founders)
		g.want("default=3 app=3")
		w, _ := quorum.Parse(c.wantW)
		r, _ := quorum.Parse(c.wantR)
		if ns := g.s.Topology.Namespace("app"); ns.W != w || ns.R != r {
			t.Errorf("%+v: W=%s R=%s", c, ns.W, ns.R)
		}
	}
}

func TestAnAbortedGrowthIsRepeatedAfterAnHour(t *testing.T) {
	g := newGrowing(t, 1)
	g.create("app", topology.NamespaceSettings{})
	g.stuck = true
	g.add(2)
	g.apply(abortGrowth(g.s.Topology, g.s.Active(), ""), nil, nil) // as a person does
	g.stuck = false
	g.run()
	g.wait(59 * time.Minute)
	g.want("default=1 app=1")
	g.wantObstacle("was aborted")
	g.wait(time.Minute)
	g.want("default=3 app=3")
	g.wantObstacle("")
}

func TestGrowthStopsBeforeADiskIsFull(t *testing.T) {
	g := newGrowing(t, 1)
	g.create("small", topology.NamespaceSettings{})
	g.stuck = true
	g.add(2)
	g.full = []uint64{2}
	g.run()
	g.wait(time.Minute)
	g.want("default=1 small=1")
	g.wantObstacle("n2 has too little free disk space")
	g.full, g.stuck = nil, false // the abort has freed the space
	g.wait(time.Minute)
	g.want("default=1 small=3")
	g.wantObstacle("namespace default gets no more replicas for an hour")
	g.wait(time.Hour)
	g.want("default=3 small=3")
}

func TestADeadNodeIsReplacedBeforeAGrowth(t *testing.T) {
	g := newGrowing(t, 2)
	g.stuck = true
	g.add(2)
	if op := g.s.Active(); op == nil || !op.IsGrowth() {
		t.Fatalf("the operation is %v", op)
	}
	g.lost = []uint64{4}
	g.run()
	g.want("default=2")
	if g.s.Topology.Node(4) != nil {
		t.Error("the dead node has not been replaced")
	}
	g.stuck = false
	g.wait(growthPause)
	g.want("default=3")
}
