package nodes_test

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/rivo/uniseg"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/cli/nodes"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// rolling is a cluster whose processes are slow to recover from a restart: each says twice more that it does not serve, and
// another node then says twice that it keeps hints. The test fails if the next restart does not wait for both.
type rolling struct {
	*clitest.Cluster
	// leader is the orchestrator that leads at first, followers are the others.
	leader    string
	followers []string

	mu      sync.Mutex
	first   map[string]*adminv1.GetProcessResponse // what each process told kvctl first
	unready map[string]int                         // by process, how many more times it says so
	hints   map[string]int                         // by node, how many more times it says so
	// stuck never serves again, refuses cannot start again.
	stuck, refuses string
	onRestart      func()
}

func simulateRoll(t *testing.T, nodes, orchestrators int, test func(t *testing.T, f *rolling)) {
	t.Helper()
	clitest.Simulate(t, sim.Config{Nodes: nodes, Orchestrators: orchestrators}, func(t *testing.T, c *clitest.Cluster) {
		f := &rolling{Cluster: c, first: map[string]*adminv1.GetProcessResponse{}, unready: map[string]int{}, hints: map[string]int{}, onRestart: func() {}}
		status, err := c.Control("node1").GetClusterStatus(t.Context(), &adminv1.GetClusterStatusRequest{})
		if err != nil {
			t.Fatal(err)
		}
		for _, o := range status.GetOrchestrators() {
			if o.GetStatus().GetRaftState() == "leader" {
				f.leader = o.GetName()
			} else {
				f.followers = append(f.followers, o.GetName())
			}
		}
		slices.Sort(f.followers)
		clitest.Alter(c, f.alterProcess)
		clitest.Alter(c, f.alterHints)
		c.OnRestart(func(name string) error { return f.restart(t, name) })
		test(t, f)
	})
}

// orchestrators returns the orchestrators in the order of a roll.
func (f *rolling) orchestrators() string { return strings.Join(f.followers, " ") + " " + f.leader }

func (f *rolling) restart(t *testing.T, name string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if name == f.refuses {
		return errors.New("bad configuration")
	}
	for other, left := range f.unready {
		if left > 0 {
			t.Errorf("%s is restarted while %s does not serve", name, other)
		}
	}
	for other, left := range f.hints {
		if left > 0 {
			t.Errorf("%s is restarted while %s keeps hints", name, other)
		}
	}
	f.unready[name] = 2
	if name == "node1" {
		f.hints["node2"] = 2
	} else if strings.HasPrefix(name, "node") {
		f.hints["node1"] = 2
	}
	f.onRestart()
	return nil
}

func (f *rolling) alterProcess(p *adminv1.GetProcessResponse) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	name := p.GetName()
	if f.first[name] == nil {
		f.first[name] = p
	}
	switch {
	case p.GetRunId() == f.first[name].GetRunId():
	case name == f.stuck:
		p.NotReady = "connects to its peers"
	case p.GetNotReady() == "" && f.unready[name] > 0:
		p.NotReady = "connects to its peers"
		f.unready[name]--
	}
	return nil
}

func (f *rolling) alterHints(r *adminv1.GetNodeStatusResponse) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if s := r.GetStatus(); f.hints[s.GetName()] > 0 {
		s.Hints = append(s.Hints, &adminv1.HintBacklog{Target: s.GetIncarnation()%2 + 1, Count: uint64(f.hints[s.GetName()])})
		f.hints[s.GetName()]--
	}
	return nil
}

// orchestratorsFor returns how many orchestrators a case needs: three only if it is about one of them.
func orchestratorsFor(name string) int {
	if strings.HasPrefix(name, "an orchestrator ") {
		return 3
	}
	return 1
}

// A problem changes the status of the cluster, as kvctl gets it.
type problem func(*adminv1.GetClusterStatusResponse)

func nobodyLeads(r *adminv1.GetClusterStatusResponse) {
	for _, o := range r.GetOrchestrators() {
		o.Status.RaftState = "follower"
	}
}

func nodeAnswers(r *adminv1.GetClusterStatusResponse) { r.ControlPlaneAvailable = false }

func orch3IsSilent(r *adminv1.GetClusterStatusResponse) {
	for _, o := range r.GetOrchestrators() {
		o.Reachable = o.GetName() != "orch3"
	}
}

// Nodes first, the leading orchestrator last, each when the cluster is ready for it; and
// once more, nothing that was started since.
func TestRoll(t *testing.T) {
	slow.Test(t)
	simulateRoll(t, 3, 3, testRoll)
}

func testRoll(t *testing.T, f *rolling) {
	began := time.Now().UTC().Format(time.RFC3339)
	out := f.Run("cluster", "roll").Want(t, terminal.ExitOK, "6 of 6 restarted in ", ", now v2\n")
	order := "node1 node2 node3 " + f.orchestrators()
	f.WantRestarts(order)
	var told []string
	for line := range strings.Lines(out.Stdout) {
		if name, rest, _ := strings.Cut(line, "  "); strings.HasPrefix(rest, "serving again after ") {
			told = append(told, name)
		}
	}
	if got := strings.Join(told, " "); got != order {
		t.Errorf("told of %q", got)
	}
	f.Run("cluster", "roll", "--started-before", began).Want(t, terminal.ExitOK, "0 of 6 restarted in ", ", 6 left out")
	f.WantRestarts(order)
}

// On a terminal each process has one line, however narrow that is.
func TestRollFitsTheTerminal(t *testing.T) {
	slow.Test(t)
	for _, columns := range []int{80, 30} {
		simulateRoll(t, 3, 1, func(t *testing.T, f *rolling) {
			r := f.RunWith(func(a *cli.App) {
				a.Terminal, a.ErrTerminal, a.Size = true, true, func() (int, int) { return columns, 24 }
			}, "cluster", "roll").Want(t, 0)
			lines := strings.Split(strings.TrimSpace(r.Stdout), "\n")
			if len(lines) != 5 {
				t.Errorf("%d lines, want one for each process and the sum: %q", len(lines), lines)
			}
			for _, line := range append(lines, strings.Split(r.Stderr, terminal.ClearLine)...) {
				if uniseg.StringWidth(line) > columns {
					t.Errorf("a line of more than %d columns: %q", columns, line)
				}
			}
		})
	}
}

func TestRollSome(t *testing.T) {
	for _, tc := range []struct{ args, want string }{
		{"--nodes", "node1 node2"},
		{"--orchestrators", "ORCHESTRATORS"},
		{"orch2 node2", "node2 orch2"},
		{"#1 node1", "node1"},
	} {
		t.Run(tc.args, func(t *testing.T) {
			t.Parallel()
			simulateRoll(t, 2, 3, func(t *testing.T, f *rolling) {
				out := f.Run(append([]string{"cluster", "roll", "-o", "json"}, strings.Fields(tc.args)...)...).Want(t, terminal.ExitOK)
				want := strings.Replace(tc.want, "ORCHESTRATORS", f.orchestrators(), 1)
				f.WantRestarts(want)
				var docs []nodes.RollDoc
				if err := json.Unmarshal([]byte(out.Stdout), &docs); err != nil {
					t.Fatal(err)
				}
				var names []string
				for _, d := range docs {
					names = append(names, d.Name)
					if !d.Restarted || d.UptimeMs == 0 || d.UptimeMs != f.first[d.Name].GetUptimeMs() || d.Software != "v2" || d.DowntimeMs == 0 || (d.Role == "data") != strings.HasPrefix(d.Name, "node") {
						t.Errorf("%+v", d)
					}
				}
				if got := strings.Join(names, " "); got != want {
					t.Errorf("documents of %q", got)
				}
			})
		})
	}
}

// Where the cluster is not well nothing is restarted, and the answer says why.
func TestRollIsRefused(t *testing.T) {
	cluster := func(change problem) func(*rolling) {
		return func(f *rolling) {
			clitest.Alter(f.Cluster, func(r *adminv1.GetClusterStatusResponse) error { change(r); return nil })
		}
	}
	health := func(incarnation uint64, state topologyv1.NodeHealth_State, reason string) func(*rolling) {
		return cluster(func(r *adminv1.GetClusterStatusResponse) {
			for _, n := range r.GetNodes() {
				if h := n.GetHealth(); h.GetIncarnation() == incarnation {
					h.State, h.Reason = state, reason
				}
			}
		})
	}
	node2 := func(change func(*adminv1.NodeStatus)) func(*rolling) {
		return func(f *rolling) {
			clitest.AlterOf(f.Cluster, "node2", func(r *adminv1.GetNodeStatusResponse) error { change(r.GetStatus()); return nil })
		}
	}
	operation := func(s topologyv1.Operation_State) func(*rolling) {
		return func(f *rolling) {
			clitest.Alter(f.Cluster, func(r *adminv1.ListOperationsResponse) error {
				r.Operations = []*adminv1.ObservedOperation{{Operation: &topologyv1.Operation{Id: 4, Title: "add node4", State: s}}}
				return nil
			})
		}
	}
	for _, tc := range []struct {
		name, args string
		change     func(*rolling)
		code       int
		want       string // with placeholders for what the cluster decides
	}{
		{"a node is down", "", health(2, topologyv1.NodeHealth_STATE_UNHEALTHY, "3 probes failed"), terminal.ExitError, "node node2 is down: unhealthy: 3 probes failed"},
		{"a node says that it stops", "", node2(func(s *adminv1.NodeStatus) { s.State = adminv1.NodeStatus_STATE_STOPPING }), terminal.ExitError, "node node2 is down: stopping"},
		{"a node does not answer", "", func(f *rolling) { f.Stop("node2") }, terminal.ExitUnavailable, "node2: ADDRESS refuses connections"},
		{"an operation moves slots", "", operation(topologyv1.Operation_STATE_RUNNING), terminal.ExitError, "operation 4 is in progress (add node4)"},
		{"an operation is taken back", "", operation(topologyv1.Operation_STATE_ABORTING), terminal.ExitError, "operation 4 is in progress"},
		{"an orchestrator is down", "", cluster(orch3IsSilent), terminal.ExitError, "orchestrator orch3 does not answer"},
		{"nobody leads", "", cluster(nobodyLeads), terminal.ExitError, "the orchestrators have no leader"},
		{"a node answers for them", "", cluster(nodeAnswers), terminal.ExitError, "no orchestrator answers"},
		{"the ring has not formed", "", cluster(func(r *adminv1.GetClusterStatusResponse) { r.Topology.Ring = nil }), terminal.ExitError, "the ring has not formed yet"},
		{"a dry run says so, too", "--dry-run", operation(topologyv1.Operation_STATE_RUNNING), terminal.ExitError, "not possible now: operation 4 is in progress"},
		{"hints stay", "", node2(func(s *adminv1.NodeStatus) {
			s.Hints = []*adminv1.HintBacklog{{Target: 1, Count: 1 << 40}}
		}), terminal.ExitUnavailable, "nothing was restarted: node node2 keeps 1,099,511,62"},
		{"a node nobody knows of", "", health(3, topologyv1.NodeHealth_STATE_UNSPECIFIED, ""), terminal.ExitUnavailable, "nothing was restarted: node node3 has not been checked by the orchestrators yet"},
		{"epoch is behind", "", node2(func(s *adminv1.NodeStatus) { s.Epoch = 1 }), terminal.ExitUnavailable, "node node2 has epoch 1 of EPOCH"},
		{"nodes do not reach each other", "", node2(func(s *adminv1.NodeStatus) { s.Unreachable = []uint64{3} }), terminal.ExitUnavailable, "node node2 cannot reach node3"},
		{"a node has a new address", "", node2(func(s *adminv1.NodeStatus) { s.Connecting = []uint64{3} }), terminal.ExitUnavailable, "node node2 is connecting to node3"},
		{"a node is filled", "", node2(func(s *adminv1.NodeStatus) { s.Fillings = []*adminv1.Filling{{Vnode: 1}} }), terminal.ExitUnavailable, "node node2 is being filled"},
		{"an orchestrator is behind", "", cluster(func(r *adminv1.GetClusterStatusResponse) {
			for _, o := range r.GetOrchestrators() {
				if o.GetStatus().GetRaftState() != "leader" {
					o.Status.AppliedIndex--
				}
			}
		}), terminal.ExitUnavailable, "orchestrator FOLLOWER is catching up"},
		{"unknown name", "node1 node9", func(*rolling) {}, terminal.ExitNotFound, `there is no process "node9"`},
		{"names and --nodes", "node1 --nodes", func(*rolling) {}, terminal.ExitUsage, "cannot be combined"},
		{"bad time", "--started-before yesterday", func(*rolling) {}, terminal.ExitUsage, "want a time such as"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			simulateRoll(t, 3, orchestratorsFor(tc.name), func(t *testing.T, f *rolling) {
				follower, _, _ := strings.Cut(f.orchestrators(), " ")
				want := strings.NewReplacer("ADDRESS", f.Endpoints()[1], "EPOCH", topology.EpochString(f.Topology().Epoch), "FOLLOWER", follower).Replace(tc.want)
				tc.change(f)
				f.Run(append([]string{"cluster", "roll", "--wait-timeout", "1s"}, strings.Fields(tc.args)...)...).Want(t, tc.code, want)
				f.WantRestarts("")
			})
		})
	}
}

// On a busy machine an election or an answer takes longer. A roll is not refused because of a problem that is over soon.
func TestRollWaitsForAMoment(t *testing.T) {
	// The problem is over when kvctl has seen it once.
	cluster := func(change problem) func(*rolling, *atomic.Bool) {
		return func(f *rolling, seen *atomic.Bool) {
			clitest.Alter(f.Cluster, func(r *adminv1.GetClusterStatusResponse) error {
				if !seen.Swap(true) {
					change(r)
				}
				return nil
			})
		}
	}
	for name, cause := range map[string]func(f *rolling, seen *atomic.Bool){
		"a node answers for the orchestrators": cluster(nodeAnswers),
		"nobody leads":                         cluster(nobodyLeads),
		"an orchestrator does not answer":      cluster(orch3IsSilent),
		"a node does not serve": func(f *rolling, seen *atomic.Bool) {
			clitest.AlterOf(f.Cluster, "node2", func(r *adminv1.GetNodeStatusResponse) error {
				if !seen.Swap(true) {
					r.Status.State = adminv1.NodeStatus_STATE_STALLED
				}
				return nil
			})
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simulateRoll(t, 2, orchestratorsFor(name), func(t *testing.T, f *rolling) {
				var seen atomic.Bool
				cause(f, &seen)
				f.Run("cluster", "roll", "node1").Want(t, terminal.ExitOK, "1 of 1 restarted")
				if !seen.Load() {
					t.Error("kvctl has not seen the problem")
				}
			})
		})
	}
}

// A process that does not serve again, or does not want to restart, ends the roll.
func TestRollEndsEarly(t *testing.T) {
	t.Run("stuck", func(t *testing.T) {
		t.Parallel()
		simulateRoll(t, 3, 1, func(t *testing.T, f *rolling) {
			f.stuck = "node1"
			out := f.Run("cluster", "roll", "--nodes", "--wait-timeout", "1s", "-o", "json").Want(t, terminal.ExitUnavailable,
				"node1 does not serve again 1 s after it was told to restart: connects to its peers", "continue with: kvctl cluster roll --started-before 20", "Z --nodes")
			f.WantRestarts("node1")
			var docs []nodes.RollDoc
			if err := json.Unmarshal([]byte(out.Stdout), &docs); err != nil || len(docs) != 3 || docs[0].Restarted || docs[1].Restarted {
				t.Errorf("%v, %+v", err, docs)
			}
		})
	})
	t.Run("refuses", func(t *testing.T) {
		t.Parallel()
		simulateRoll(t, 3, 1, func(t *testing.T, f *rolling) {
			f.refuses = "node2"
			f.Run("cluster", "roll", "node2", "node3").Want(t, terminal.ExitError, "node2 was not restarted: node2 keeps running, because it could not start again: bad configuration")
			f.WantRestarts("")
		})
	})
	t.Run("interrupted", func(t *testing.T) {
		t.Parallel()
		simulateRoll(t, 3, 1, func(t *testing.T, f *rolling) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			f.onRestart = cancel
			f.RunIn(ctx, func(*cli.App) {}, "cluster", "roll").Want(t, terminal.ExitError, "ends after node1", "node1  serving again after", "interrupted before node2 was restarted")
			f.WantRestarts("node1")
		})
	})
}

// A dry run shows the order, and who would not be served in full.
func TestRollDryRun(t *testing.T) {
	simulateRoll(t, 3, 1, testRollDryRun)
}

func testRollDryRun(t *testing.T, f *rolling) {
	f.Run("namespace", "create", "single", "--n", "1").Want(t, 0)
	out := f.Run("cluster", "roll", "--dry-run").Want(t, terminal.ExitOK, "namespace single: some requests will fail while node1 restarts, because W=1 and R=1 of N=1 need it")
	f.WantRestarts("")
	if strings.Contains(out.Stderr, "namespace default") {
		t.Errorf("warned of the namespace default: %s", out.Stderr)
	}
	var names []string
	for line := range strings.Lines(out.Stdout) {
		names = append(names, strings.Fields(line)[0])
	}
	if want := []string{"PROCESS", "node1", "node2", "node3", "orch1"}; !slices.Equal(names, want) {
		t.Errorf("shown %q in\n%s", names, out.Stdout)
	}
}
