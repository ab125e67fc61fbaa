package ring_test

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/cli/ring"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

func TestRingApplyOfAPlan(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testRingApplyOfAPlan)
}

func testRingApplyOfAPlan(t *testing.T, f *clitest.Cluster) {
	f.Spare("node4", "z4")
	plan := filepath.Join(t.TempDir(), "plan.json")
	f.Run("ring", "plan", "--add", "node4", "--out", plan).Want(t, 0, "kvctl ring apply "+plan+" --wait")
	f.Run("ring", "plan", "--add", "node4", "--out", plan).Want(t, 1, "file exists")
	f.Golden("ring-apply", f.Run("ring", "apply", plan).Want(t, 0).Stdout)
	if op := f.Begun(); op.GetKind() != "apply" || len(op.GetMoves()) == 0 || op.GetMoves()[0].GetTo() != 4 || len(op.GetRemove()) != 0 {
		t.Errorf("operation %v", op)
	}
	f.Run("ring", "apply", plan, "--add", "1").Want(t, 2, "a plan file cannot be combined with --add")
	f.Run("operation", "show", "1", "--wait").Want(t, 0, "done")
	f.Run("ring", "apply", plan).Want(t, 5, "make a new plan")

	f.Spare("node5", "z5")
	again := filepath.Join(t.TempDir(), "plan.json")
	f.Run("ring", "plan", "--add", "node5", "--out", again).Want(t, 0)
	r := f.Run("ring", "apply", again, "--wait").Want(t, 0)
	f.Golden("ring-apply-wait", took.ReplaceAllString(r.Stdout, "after 1 s"))
	if !strings.Contains(r.Stderr, "0 of 5 moves") {
		t.Errorf("no progress: %q", r.Stderr)
	}

	b, err := os.ReadFile(plan)
	if err != nil {
		t.Fatal(err)
	}
	f.Run("ring", "apply", "-").Want(t, 2, "- does not contain a plan")
	other, id := filepath.Join(t.TempDir(), "other.json"), f.Topology().ClusterID
	if err := os.WriteFile(other, []byte(strings.Replace(string(b), `"cluster_id": "`+id, `"cluster_id": "another`, 1)), 0o644); err != nil {
		t.Fatal(err)
	}
	f.Run("ring", "apply", other).Want(t, 5, "made for cluster another, and this is cluster "+id)
	for name, text := range map[string]string{"twice": string(b) + string(b), "empty": "", "half": string(b[:len(b)/2]), "other": `{"format": 2}`, "not ours": `{"a": 1}`} {
		bad := filepath.Join(t.TempDir(), "bad.json")
		if err := os.WriteFile(bad, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
		if r := f.Run("ring", "apply", bad); r.Code != 2 || !strings.Contains(r.Stderr, "plan") {
			t.Errorf("%s: %+v", name, r)
		}
	}
	f.Run("ring", "apply", filepath.Join(t.TempDir(), "none")).Want(t, 1, "no such file")
	f.Spare("node6", "z6")
	f.RunWith(func(a *cli.App) {
		a.Stdin = strings.NewReader(f.Run("ring", "plan", "--add", "node6", "-o", "json").Stdout)
	}, "ring", "apply", "-").Want(t, 0)
}

// took is how long an operation has taken. That depends on when the control loops look.
var took = regexp.MustCompile(`after [0-9.]+ m?s`)

func TestRingApplyByFlags(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testRingApplyByFlags)
}

func testRingApplyByFlags(t *testing.T, f *clitest.Cluster) {
	f.Run("ring", "apply", "--add", "1", "--yes").Want(t, 2, "the plan needs nodes that do not exist yet (new1): start them")
	f.Spare("node4", "z4")
	f.Run("ring", "apply", "--add", "1").Want(t, 2, "--yes is missing")
	back := func() {
		t.Helper()
		f.Run("operation", "show", strconv.Itoa(int(f.Begun().GetId())), "--wait").Want(t, 0, "done")
		f.Run("ring", "apply", "--remove", "node4", "--yes", "--wait").Want(t, 0, "done")
	}
	for in, code := range map[string]int{"y\n": 0, "yes\n": 0, "n\n": 1, "\n": 1, "": 1} {
		r := f.RunWith(func(a *cli.App) {
			a.Stdin, a.InTerminal, a.ErrTerminal = strings.NewReader(in), true, true
		}, "ring", "apply", "--add", "node4").Want(t, code)
		if !strings.Contains(r.Stderr, "Do you want to move data to node4? [y/N]") || !strings.Contains(r.Stderr, "of the data") {
			t.Errorf("the plan is not shown: %q", r.Stderr)
		}
		if code == 0 {
			back()
		}
	}
	f.Run("ring", "apply").Want(t, 0, "nothing needs to move")
	// The topology changes whenever kvctl has read it.
	times := 0
	clitest.Alter(f, func(*topologyv1.GetTopologyResponse) error {
		if times > 0 {
			times--
			f.Run("namespace", "create", fmt.Sprint("x", f.Topology().Epoch)).Want(t, 0)
		}
		return nil
	})
	times = ring.MaxReplans
	f.Run("ring", "apply", "--add", "node4", "--yes").Want(t, 0)
	back()
	times = ring.MaxReplans + 1
	f.Run("ring", "apply", "--add", "node4", "--yes").Want(t, 5, "make a new plan")
	d := clitest.Decode(t, f.Run("ring", "apply", "--add", "node4", "--yes", "-o", "json").Want(t, 0).Stdout)
	if at, _ := d["started_at"].(string); d["kind"] != "apply" || d["state"] != "running" || d["moves"] == 0.0 || !strings.HasPrefix(at, "2000-01-01T00:") {
		t.Errorf("document %v", d)
	}
}

func TestNodesComeAndGo(t *testing.T) {
	slow.Test(t)
	clitest.Simulate(t, sim.Config{Nodes: 5}, testNodesComeAndGo)
	clitest.Simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, small *clitest.Cluster) {
		small.Run("node", "drain", "node1", "--yes").Want(t, 2, "2 nodes would be left with slots, and namespace default has N=3: add a node")
	})
}

func testNodesComeAndGo(t *testing.T, f *clitest.Cluster) {
	f.Spare("node6", "z1")
	f.Run("node", "drain", "node2", "--yes").Want(t, 0, "operation 1, drain node2: running")
	if op := f.Begun(); op.GetKind() != "drain" || len(op.GetRemove()) != 0 {
		t.Errorf("operation %v", op)
	}
	f.Run("operation", "show", "1", "--wait").Want(t, 0, "done")
	r := f.Run("node", "decommission", "node3", "--yes", "--wait").Want(t, 0, "operation 2, decommission node3: done")
	if !strings.Contains(r.Stderr, "\nnode3, #3, then leaves the cluster\n") {
		t.Errorf("the plan is %s", r.Stderr)
	}
	if op := f.Begun(); op.GetKind() != "decommission" || len(op.GetRemove()) != 1 || op.GetRemove()[0] != 3 {
		t.Errorf("operation %v", op)
	}
	f.Run("node", "decommission", "node6", "--yes").Want(t, 0)
	if op := f.Begun(); len(op.GetMoves()) != 0 || len(op.GetRemove()) != 1 {
		t.Errorf("of a spare: %v", op)
	}
	for i, pair := range [][]string{{"node4", "node7"}, {"node5=node8"}} {
		of, by, _ := strings.Cut(strings.Join(pair, "="), "=")
		f.Spare(by, "z1")
		f.Run(append([]string{"node", "replace", "--yes"}, pair...)...).Want(t, 0, by+" takes the place of "+of)
		old, next := uint64(4+i), uint64(7+i)
		if op := f.Begun(); op.GetKind() != "replace" || len(op.GetMoves()) == 0 || op.GetMoves()[0].GetFrom() != old || op.GetMoves()[0].GetTo() != next || op.GetRemove()[0] != old {
			t.Errorf("operation %v", op)
		}
		f.Run("operation", "show", strconv.Itoa(4+i), "--wait").Want(t, 0, "done")
	}
	f.Spare("node9", "z1")
	for _, args := range [][]string{{"drain"}, {"drain", "node9", "--yes"}, {"replace", "node1", "--yes"}, {"replace", "node1=node9", "node7", "--yes"}, {"replace", "node1=node7", "--yes"}, {"replace", "node9=node9", "--yes"}} {
		f.Run(append([]string{"node"}, args...)...).Want(t, 2)
	}
	f.Run("node", "drain", "nobody", "--yes").Want(t, 3)
}

func TestOperations(t *testing.T) {
	slow.Test(t)
	clitest.Simulate(t, sim.Config{Nodes: 5}, testOperations)
}

func testOperations(t *testing.T, f *clitest.Cluster) {
	f.Run("operation", "ls").Want(t, 0, "no operation has changed the ring yet")
	if out := f.Run("operation", "ls", "-o", "json").Want(t, 0).Stdout; strings.TrimSpace(out) != "[]" {
		t.Errorf("no operations: %q", out)
	}
	f.Run("node", "drain", "node2", "--yes", "--wait").Want(t, 0)
	f.Spare("node6", "z3")
	// One of the two nodes dies before the moves begin, and nobody has noticed yet.
	die := sync.OnceFunc(func() { f.Crash("node6", sim.Kill) })
	clitest.Alter(f, func(*topologyv1.GetTopologyResponse) error { die(); return nil })
	f.Run("ring", "apply", "--add", "node2,node6", "--yes").Want(t, 0)
	f.Unaltered()
	time.Sleep(20 * time.Second)
	f.Run("operation", "pause", "2").Want(t, 0, "paused")
	golden := func(name string, args ...string) {
		t.Helper()
		out := f.Run(append([]string{"operation"}, args...)...).Want(t, 0).Stdout
		f.Golden(name, epoch.ReplaceAllString(length.ReplaceAllString(out, ""), "epoch 13"))
	}
	golden("operation-ls", "ls")
	golden("operation-ls-json", "ls", "-o", "json")
	golden("operation-show", "show", "2")
	golden("operation-show-json", "show", "2", "-o", "json")
	f.Run("operation", "show", "9").Want(t, 3, "operation 9 does not exist, or ended long ago")
	f.Run("operation", "show", "x").Want(t, 2, "is not the number of an operation")
	f.Run("operation", "show", "2", "--wait").Want(t, 0, "paused")
	f.Run("operation", "resume", "2").Want(t, 0, "operation 2, add node2,node6: running")
	f.Run("operation", "pause", "2").Want(t, 0, "paused")
	f.Start("node6")
	f.Run("operation", "abort", "2", "--wait").Want(t, 1, "operation 2, add node2,node6: aborted")

	f.Run("namespace", "set", "default", "--n", "2").Want(t, 0)
	f.Run("operation", "show", "3", "--wait").Want(t, 0, "done")
	f.Run("namespace", "set", "default", "--n", "3").Want(t, 0)
	f.Run("operation", "show", "4", "--wait").Want(t, 0, "done after ", "; 1 of 1 replicas\n")
	golden("operation-show-replicas", "show", "4")
	f.Run("operation", "ls").Want(t, 0, "4  replicas  done       1/1       -  ", " s  N of namespace")

	// The steps take less than a second.
	f.Run("namespace", "set", "default", "--w", "all", "--r", "one", "--wait").Want(t, 0)
	for _, step := range []struct{ w, r, alsoW, alsoR, done string }{{"quorum", "quorum", "", "", "0 of 3"}, {"quorum", "quorum", "all", "one", "1 of 3"}, {"all", "one", "quorum", "quorum", "2 of 3"}} {
		alter := func(top *topologyv1.Topology) {
			if len(top.GetNamespaces()) == 0 {
				return
			}
			ns := top.GetNamespaces()[0]
			if ns.WriteQuorum, ns.ReadQuorum, ns.AlsoWriteQuorum, ns.AlsoReadQuorum = step.w, step.r, step.alsoW, step.alsoR; step.alsoW != "" {
				ns.AlsoN, ns.Change, ns.Since = ns.N, topologyv1.NChange_N_CHANGE_LEVELING, 3
			}
		}
		clitest.Alter(f, func(r *topologyv1.GetTopologyResponse) error { alter(r.GetTopology()); return nil })
		clitest.Alter(f, func(r *adminv1.GetClusterStatusResponse) error { alter(r.GetTopology()); return nil })
		clitest.Alter(f, func(r *adminv1.ListOperationsResponse) error {
			for _, o := range r.GetOperations() {
				if op := o.GetOperation(); op.GetId() == 5 {
					op.State = topologyv1.Operation_STATE_PAUSED
				}
			}
			return nil
		})
		f.Run("operation", "show", "5").Want(t, 0, "steps      "+step.done+" done")
		if step.alsoW != "" {
			f.Run("namespace", "show", "default").Want(t, 0, "W and R are changing, and writes also need W=")
		}
	}
	f.Unaltered()
	f.Run("health").Want(t, 0, "meet W=3 and R=1 of N=3")
}

// These differ between runs, because they depend on when the control loops look. length is how long operations have taken, in a
// text or a document.
var (
	length = regexp.MustCompile(` +TOOK|( +[0-9]+ m)? +[0-9.]+ m?s\b|"took_ms": [0-9]+`)
	epoch  = regexp.MustCompile(`epoch [0-9]+`)
)
