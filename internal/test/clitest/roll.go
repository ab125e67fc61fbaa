package clitest

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// Roll is what a fake cluster knows of restarts. Its processes can be restarted once
// it has a leader.
type Roll struct {
	Leader string
	Silent string         // the orchestrator that does not answer
	Late   string         // the orchestrator that has not applied all
	runs   map[string]int // by process, from 0 on
	// unready is, by process, how many more times it says that it does not serve.
	unready map[string]int
	// Refuses are those that cannot start again, stuck those that do not serve again.
	Refuses, Stuck map[string]bool
	restarted      []string
	OnRestart      func()
	// OnLook is called after the state of the cluster was read.
	OnLook func()
}

// Rollable gives a fake cluster orchestrators, the first of which leads.
func Rollable(t *testing.T, nodes, orchestrators int) *Fake {
	t.Helper()
	f := New(t, nodes)
	f.Mu.Topology.Orchestrators = nil
	for i := range orchestrators {
		o := &Node{f: f, name: fmt.Sprintf("orch%d", i+1)}
		o.start(rpc.Transport{})
		f.Mu.Topology.Orchestrators = append(f.Mu.Topology.Orchestrators, &topologyv1.Orchestrator{Name: o.name, Address: o.Address})
	}
	f.Mu.Rolling = Roll{Leader: "orch1", runs: map[string]int{}, unready: map[string]int{}, Refuses: map[string]bool{}, Stuck: map[string]bool{}}
	return f
}

func (f *Fake) observedOrchestrators() (out []*adminv1.ObservedOrchestrator) {
	r := &f.Mu.Rolling
	for _, o := range f.Mu.Topology.GetOrchestrators() {
		state := "follower"
		if o.GetName() == r.Leader {
			state = "leader"
		}
		out = append(out, &adminv1.ObservedOrchestrator{Name: o.GetName(), Reachable: o.GetName() != r.Silent, Status: &adminv1.OrchestratorStatus{
			RaftState: state, Leader: r.Leader, AppliedIndex: 40, Epoch: f.Mu.Topology.GetEpoch(),
		}})
		if o.GetName() == r.Late {
			out[len(out)-1].Status.AppliedIndex--
		}
	}
	return out
}

// deliver takes one hint of a node that restarts have made it keep.
func (f *Fake) deliver(incarnation uint64) {
	if f.Mu.Rolling.Leader == "" {
		return
	}
	for _, h := range f.Mu.Status[incarnation].GetHints() {
		h.Count = max(h.GetCount(), 1) - 1
	}
}

func (n *Node) GetProcess(context.Context, *adminv1.GetProcessRequest) (*adminv1.GetProcessResponse, error) {
	n.f.Mu.Lock()
	defer n.f.Mu.Unlock()
	r := &n.f.Mu.Rolling
	p := &adminv1.GetProcessResponse{Name: n.name, RunId: n.f.runID(n.name), UptimeMs: 3_600_000, Software: "v1"}
	if r.runs[n.name] > 0 {
		p.UptimeMs, p.Software = 0, "v2"
	}
	if r.unready[n.name] > 0 {
		p.NotReady = "connects to its peers"
		if !r.Stuck[n.name] {
			r.unready[n.name]--
		}
	}
	return p, nil
}

func (f *Fake) runID(name string) string { return fmt.Sprintf("%s/%d", name, f.Mu.Rolling.runs[name]) }

// Restart fails the test where the cluster is not ready for it.
func (n *Node) Restart(_ context.Context, q *adminv1.RestartRequest) (*adminv1.RestartResponse, error) {
	f := n.f
	f.Mu.Lock()
	defer f.Mu.Unlock()
	r := &f.Mu.Rolling
	if q.GetRunId() != f.runID(n.name) {
		f.t.Errorf("run %q of %s is to restart", q.GetRunId(), n.name)
	}
	if r.Refuses[n.name] {
		return nil, kverror.Errorf(codes.FailedPrecondition, kverror.ReasonCannotRestart, "%s goes on, as it could not start again: bad configuration", n.name)
	}
	for name, left := range r.unready {
		if left > 0 {
			f.t.Errorf("%s is restarted while %s does not serve", n.name, name)
		}
	}
	for _, s := range f.Mu.Status {
		if len(s.GetHints()) > 0 && s.GetHints()[0].GetCount() > 0 {
			f.t.Errorf("%s is restarted while %s keeps hints", n.name, s.GetName())
		}
	}
	r.runs[n.name]++
	r.unready[n.name] = 2
	r.restarted = append(r.restarted, n.name)
	if other := f.Mu.Status[n.incarnation%uint64(len(f.Nodes))+1]; n.incarnation > 0 {
		other.Hints = []*adminv1.HintBacklog{{Target: n.incarnation, Count: 2}}
	}
	if r.OnRestart != nil {
		r.OnRestart()
	}
	return &adminv1.RestartResponse{}, nil
}

// restarts returns what was restarted, in order.
func (f *Fake) restarts() string {
	f.Mu.Lock()
	defer f.Mu.Unlock()
	return strings.Join(f.Mu.Rolling.restarted, " ")
}

func (f *Fake) WantRestarts(want string) {
	f.t.Helper()
	if got := f.restarts(); got != want {
		f.t.Errorf("restarted: %q, want %q", got, want)
	}
}
