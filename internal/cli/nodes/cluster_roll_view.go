package nodes

import (
	"context"
	"fmt"
	"io"
	"maps"
	"strings"
	"time"

	"google.golang.org/grpc"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/operation"
	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/present/view"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// rollView is what a roll checks: the cluster as the orchestrators see it, and what every node reports itself at
// the same time.
type rollView struct {
	*view.Cluster
	operations []*adminv1.ObservedOperation
	reports    []connect.Answered[nodeReport] // in the order of the nodes
}

type nodeReport struct {
	status *adminv1.NodeStatus
	repair *adminv1.GetRepairStatusResponse
}

func (r *roll) observe(ctx context.Context) (*rollView, error) {
	v, err := connect.Fetch(ctx, r.cluster)
	if err != nil {
		return nil, err
	}
	out := &rollView{Cluster: v, reports: connect.Unanswered[nodeReport](v.Topology, connect.AnyNode)}
	if !v.Controlled {
		return out, nil
	}
	if out.operations, err = operation.List(ctx, r.cluster, 0); err != nil {
		return nil, err
	}
	return out, connect.AskAll(ctx, r.cluster, out.reports, r.cluster.TimeoutOr(connect.ConnectTimeout), askReport)
}

func askReport(ctx context.Context, cc *grpc.ClientConn) (n nodeReport, err error) {
	if n.status, err = view.AskStatus(ctx, cc); err != nil {
		return n, err
	}
	n.repair, err = adminv1.NewRepairServiceClient(cc).GetRepairStatus(ctx, &adminv1.GetRepairStatusRequest{})
	return n, err
}

// leader returns the leader of the orchestrators, or nil.
func (v *rollView) leader() *adminv1.ObservedOrchestrator {
	for _, o := range v.Orchestrators {
		if o.GetReachable() && o.GetStatus().GetRaftState() == "leader" {
			return o
		}
	}
	return nil
}

// blocked returns why nothing may be restarted until somebody has solved a problem, or "".
func (v *rollView) blocked() string {
	if !v.Controlled {
		return "no orchestrator answers"
	}
	if err := view.CheckFormed(v.Topology); err != nil {
		return err.Error()
	}
	for _, o := range v.Orchestrators {
		if !o.GetReachable() {
			return fmt.Sprintf("orchestrator %s does not answer", o.GetName())
		}
	}
	if v.leader() == nil {
		return "the orchestrators have no leader"
	}
	for i, n := range v.Nodes {
		if e := kverror.AsError(v.reports[i].Err); e != nil {
			return fmt.Sprintf("node %s: %s", n.Name, e.Message)
		}
		n.Status = v.reports[i].Answer.status
		if why := n.Down(); why != "" {
			return fmt.Sprintf("node %s is down: %s", n.Name, why)
		}
	}
	for _, o := range v.operations {
		op := o.GetOperation()
		if strings.HasSuffix(op.GetTitle(), clusterstate.WithTheCluster) {
			continue // the first upgraded leader may begin it in the middle of the roll, and it outlasts a restart
		}
		// A paused operation does not move anything.
		if s := clusterstate.OperationState(op.GetState()); !s.Ended() && s != clusterstate.Paused {
			return fmt.Sprintf("operation %d is in progress (%s): wait for it, or pause it with kvctl operation pause %d",
				op.GetId(), op.GetTitle(), op.GetId())
		}
	}
	return ""
}

// notReady returns why nothing may be restarted now, or "".
func (v *rollView) notReady() string {
	if why := v.blocked(); why != "" {
		return why
	}
	return v.behind()
}

// behind returns what the cluster still has to catch up with, or "".
// REQUIRES: nothing is blocked.
func (v *rollView) behind() string {
	leader := v.leader().GetStatus()
	for _, o := range v.Orchestrators {
		if st := o.GetStatus(); st.GetAppliedIndex() < leader.GetAppliedIndex() || st.GetEpoch() < v.Topology.Epoch {
			return fmt.Sprintf("orchestrator %s is catching up with the leader", o.GetName())
		}
	}
	for i, n := range v.Nodes {
		if !n.Healthy() { // a new leader may not have checked it yet
			return fmt.Sprintf("node %s has not been checked by the orchestrators yet", n.Name)
		}
		if why := v.Topology.Behind(v.reports[i].Answer.status, v.reports[i].Answer.repair); why != "" {
			return fmt.Sprintf("node %s %s", n.Name, why)
		}
	}
	return ""
}

// withoutOne names the namespaces that lose some requests while one of the processes is restarted, because of their
// settings, or because another node has a full disk, for example.
func (v *rollView) withoutOne(all []*rolled) (out []string) {
	said := map[string]bool{}
	availability := make(map[uint64]topology.Availability, len(v.Nodes))
	for i, n := range v.Nodes {
		if report := v.reports[i].Answer.status; report != nil {
			n.Status = report
		}
		availability[n.Incarnation] = n.Availability()
	}
	for _, p := range all {
		if p.Incarnation == 0 || p.spared {
			continue
		}
		without := maps.Clone(availability)
		delete(without, p.Incarnation)
		docs := view.NamespaceHealth(v.Topology, v.Topology.Evaluator(without))
		out = append(out, view.Alike(docs, func(d *view.NamespaceHealthDoc) []string {
			if d.Served() || said[d.Name] {
				return nil
			}
			said[d.Name] = true
			return []string{
				fmt.Sprintf("some requests will fail while %s restarts, because W=%d and R=%d of N=%d need it", p.Name, d.W, d.R, d.N),
			}
		})...)
	}
	return out
}

// line is the result of a restart.
func (p *rolled) line() string {
	text := fmt.Sprintf("%s  serving again after %s, cluster ready after %s more",
		p.Name, display.MillisText(p.doc.DowntimeMs), display.MillisText(p.doc.ConvergedMs))
	if p.Answer.GetSoftware() != p.doc.Software {
		text += ", now " + p.doc.Software
	}
	return text
}

// writeRollPlan shows what would be restarted, and why that is not possible now, if so.
func writeRollPlan(w io.Writer, all []*rolled, why string) {
	tab := display.NewTable("PROCESS", "ROLE", "ADDRESS", ">UPTIME", "RESTART", "VERSION")
	for _, p := range all {
		restart := "yes"
		if p.spared {
			restart = "started since"
		}
		tab.Add(p.Name, p.role, p.Address, display.MillisText(p.doc.UptimeMs), restart, p.doc.Software)
	}
	tab.Write(w)
	if why != "" {
		fmt.Fprintf(w, "\nnot possible now: %s\n", why)
	}
}

func writeRollSum(w io.Writer, all []*rolled, took time.Duration) {
	restarted, spared := 0, 0
	for _, p := range all {
		switch {
		case p.doc.Restarted:
			restarted++
		case p.spared:
			spared++
		}
	}
	fmt.Fprintf(w, "%d of %d restarted in %s", restarted, len(all), display.DurationText(took))
	if spared > 0 {
		fmt.Fprintf(w, ", %d left out", spared)
	}
	fmt.Fprintln(w)
}
