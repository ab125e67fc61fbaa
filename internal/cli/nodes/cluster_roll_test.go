package nodes_test

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/rivo/uniseg"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/cli/nodes"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// Nodes first, the leading orchestrator last, each when the cluster is ready for it; and
// once more, nothing that was started since.
func TestRoll(t *testing.T) {
	f := clitest.Rollable(t, 3, 3)
	began := time.Now().UTC().Format(time.RFC3339)
	out := f.Run("cluster", "roll").Want(t, terminal.ExitOK, "6 of 6 restarted in ", ", now v2\n")
	const order = "node1 node2 node3 orch2 orch3 orch1"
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
	for _, columns := range []int{80, 30} {
		f := clitest.Rollable(t, 3, 1)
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
	}
}

func TestRollSome(t *testing.T) {
	for _, tc := range []struct{ args, want string }{
		{"--nodes", "node1 node2"},
		{"--orchestrators", "orch2 orch3 orch1"},
		{"orch2 node2", "node2 orch2"},
		{"#1 node1", "node1"},
	} {
		t.Run(tc.args, func(t *testing.T) {
			t.Parallel()
			f := clitest.Rollable(t, 2, 3)
			out := f.Run(append([]string{"cluster", "roll", "-o", "json"}, strings.Fields(tc.args)...)...).Want(t, terminal.ExitOK)
			f.WantRestarts(tc.want)
			var docs []nodes.RollDoc
			if err := json.Unmarshal([]byte(out.Stdout), &docs); err != nil {
				t.Fatal(err)
			}
			var names []string
			for _, d := range docs {
				names = append(names, d.Name)
				if !d.Restarted || d.UptimeMs != 3_600_000 || d.Software != "v2" || d.DowntimeMs == 0 || (d.Role == "data") != strings.HasPrefix(d.Name, "node") {
					t.Errorf("%+v", d)
				}
			}
			if got := strings.Join(names, " "); got != tc.want {
				t.Errorf("documents of %q", got)
			}
		})
	}
}

// Where the cluster is not well nothing is restarted, and the answer says why.
func TestRollIsRefused(t *testing.T) {
	operation := func(s topologyv1.Operation_State) func(*clitest.Fake) {
		return func(f *clitest.Fake) {
			f.Mu.Operations = []*adminv1.ObservedOperation{{Operation: &topologyv1.Operation{Id: 4, Title: "add node4", State: s}}}
		}
	}
	for _, tc := range []struct {
		name, args string
		change     func(*clitest.Fake)
		code       int
		want       string
	}{
		{"a node is down", "", func(f *clitest.Fake) {
			f.Mu.Health[2].State, f.Mu.Health[2].Reason = topologyv1.NodeHealth_STATE_UNHEALTHY, "3 probes failed"
		}, terminal.ExitError, "node node2 is down: unhealthy: 3 probes failed"},
		{"a node says that it stops", "", func(f *clitest.Fake) { f.Mu.Status[2].State = adminv1.NodeStatus_STATE_STOPPING }, terminal.ExitError, "node node2 is down: stopping"},
		{"a node does not answer", "", func(f *clitest.Fake) { f.Mu.Topology.Nodes[1].Address = "127.0.0.1:1" }, terminal.ExitUnavailable, "node2: 127.0.0.1:1 refuses connections"},
		{"an operation moves slots", "", operation(topologyv1.Operation_STATE_RUNNING), terminal.ExitError, "operation 4 is in progress (add node4)"},
		{"an operation is taken back", "", operation(topologyv1.Operation_STATE_ABORTING), terminal.ExitError, "operation 4 is in progress"},
		{"an orchestrator is down", "", func(f *clitest.Fake) { f.Mu.Rolling.Silent = "orch3" }, terminal.ExitError, "orchestrator orch3 does not answer"},
		{"nobody leads", "", func(f *clitest.Fake) { f.Mu.Rolling.Leader = "nobody" }, terminal.ExitError, "the orchestrators have no leader"},
		{"a node answers for them", "", func(f *clitest.Fake) { f.Mu.Controlled = false }, terminal.ExitError, "no orchestrator answers"},
		{"the ring has not formed", "", func(f *clitest.Fake) { f.Mu.Topology.Ring = nil }, terminal.ExitError, "the ring has not formed yet"},
		{"a dry run says so, too", "--dry-run", operation(topologyv1.Operation_STATE_RUNNING), terminal.ExitError, "not possible now: operation 4 is in progress"},
		{"hints stay", "", func(f *clitest.Fake) {
			f.Mu.Status[2].Hints = []*adminv1.HintBacklog{{Target: 1, Count: 1 << 40}}
		}, terminal.ExitUnavailable, "nothing was restarted: node node2 keeps 1,099,511,62"},
		{"a node nobody knows of", "", func(f *clitest.Fake) { f.Mu.Health[3].State = topologyv1.NodeHealth_STATE_UNSPECIFIED }, terminal.ExitUnavailable, "nothing was restarted: node node3 has not been checked by the orchestrators yet"},
		{"epoch is behind", "", func(f *clitest.Fake) { f.Mu.Status[2].Epoch = 6 }, terminal.ExitUnavailable, "node node2 has epoch 6 of 7"},
		{"nodes do not reach each other", "", func(f *clitest.Fake) { f.Mu.Status[2].Unreachable = []uint64{3} }, terminal.ExitUnavailable, "node node2 cannot reach node3"},
		{"a node has a new address", "", func(f *clitest.Fake) { f.Mu.Status[2].Connecting = []uint64{3} }, terminal.ExitUnavailable, "node node2 is connecting to node3"},
		{"a node is filled", "", func(f *clitest.Fake) { f.Mu.Status[2].Fillings = []*adminv1.Filling{{Vnode: 1}} }, terminal.ExitUnavailable, "node node2 is being filled"},
		{"an orchestrator is behind", "", func(f *clitest.Fake) { f.Mu.Rolling.Late = "orch2" }, terminal.ExitUnavailable, "orchestrator orch2 is catching up"},
		{"unknown name", "node1 node9", func(*clitest.Fake) {}, terminal.ExitNotFound, `there is no process "node9"`},
		{"names and --nodes", "node1 --nodes", func(*clitest.Fake) {}, terminal.ExitUsage, "cannot be combined"},
		{"bad time", "--started-before yesterday", func(*clitest.Fake) {}, terminal.ExitUsage, "want a time such as"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			f := clitest.Rollable(t, 3, 3)
			f.Mu.Lock()
			tc.change(f)
			f.Mu.Unlock()
			f.Run(append([]string{"cluster", "roll", "--wait-timeout", "1s"}, strings.Fields(tc.args)...)...).Want(t, tc.code, tc.want)
			f.WantRestarts("")
		})
	}
}

// On a busy machine an election or an answer takes longer. A roll is not refused because of a problem that is over soon.
func TestRollWaitsForAMoment(t *testing.T) {
	for name, problem := range map[string]func(f *clitest.Fake, has bool){
		"a node answers for the orchestrators": func(f *clitest.Fake, has bool) { f.Mu.Controlled = !has },
		"nobody leads": func(f *clitest.Fake, has bool) {
			f.Mu.Rolling.Leader = map[bool]string{true: "nobody", false: "orch1"}[has]
		},
		"an orchestrator does not answer": func(f *clitest.Fake, has bool) { f.Mu.Rolling.Silent = map[bool]string{true: "orch3"}[has] },
		"a node does not serve": func(f *clitest.Fake, has bool) {
			f.Mu.Status[2].State = map[bool]adminv1.NodeStatus_State{true: adminv1.NodeStatus_STATE_STALLED, false: adminv1.NodeStatus_STATE_SERVING}[has]
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := clitest.Rollable(t, 3, 3)
			f.Mu.Lock()
			problem(f, true)
			f.Mu.Rolling.OnLook = func() { problem(f, false) }
			f.Mu.Unlock()
			f.Run("cluster", "roll", "node1").Want(t, terminal.ExitOK, "1 of 1 restarted")
		})
	}
}

// A process that does not serve again, or does not want to restart, ends the roll.
func TestRollEndsEarly(t *testing.T) {
	t.Run("stuck", func(t *testing.T) {
		t.Parallel()
		f := clitest.Rollable(t, 3, 3)
		f.Mu.Rolling.Stuck["node1"] = true
		out := f.Run("cluster", "roll", "--nodes", "--wait-timeout", "1s", "-o", "json").Want(t, terminal.ExitUnavailable,
			"node1 does not serve again 1 s after it was told to restart: connects to its peers", "continue with: kvctl cluster roll --started-before 20", "Z --nodes")
		f.WantRestarts("node1")
		var docs []nodes.RollDoc
		if err := json.Unmarshal([]byte(out.Stdout), &docs); err != nil || len(docs) != 3 || docs[0].Restarted || docs[1].Restarted {
			t.Errorf("%v, %+v", err, docs)
		}
	})
	t.Run("refuses", func(t *testing.T) {
		t.Parallel()
		f := clitest.Rollable(t, 3, 3)
		f.Mu.Rolling.Refuses["node2"] = true
		f.Run("cluster", "roll", "node2", "node3").Want(t, terminal.ExitError, "node2 was not restarted: node2 goes on, as it could not start again: bad configuration")
		f.WantRestarts("")
	})
	t.Run("interrupted", func(t *testing.T) {
		t.Parallel()
		f := clitest.Rollable(t, 3, 3)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		f.Mu.Rolling.OnRestart = cancel
		f.RunIn(ctx, func(*cli.App) {}, "cluster", "roll").Want(t, terminal.ExitError, "ends after node1", "node1  serving again after", "interrupted before node2 was restarted")
		f.WantRestarts("node1")
	})
}

// A dry run shows the order, and who would not be served in full.
func TestRollDryRun(t *testing.T) {
	f := clitest.Rollable(t, 3, 1)
	f.Mu.Topology.Namespaces = append(f.Mu.Topology.Namespaces, &topologyv1.Namespace{Id: 2, Name: "single", N: 1, WriteQuorum: "one", ReadQuorum: "one", ReadRepair: topologyv1.ReadRepairMode_READ_REPAIR_MODE_BLOCKING, LeastWriteAcks: 1})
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
