package orchestrator

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/control/provision"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// observe returns what the operator has to know about the cluster.
func (l *operatorLoop) observe(ctx context.Context) provision.Cluster {
	orchestrators := l.o.observeAll(ctx, l.o.members(), statusTimeout)
	s, v := l.o.machine.state.Load(), l.o.health.view()
	c := describeNodes(s, v)
	c.NotReady = func() string { return l.o.notReady(ctx, s, v) }
	for _, o := range orchestrators {
		name := o.GetName()
		if o.GetReachable() || l.silentSince[name].IsZero() {
			l.silentSince[name] = time.Now()
		}
		c.Members[name] = provision.Member{
			Up: o.GetReachable(), Dead: !o.GetReachable() && time.Since(l.silentSince[name]) > c.ReplaceAfter, Needed: voteNeeded(orchestrators, name),
		}
	}
	return c
}

// voteNeeded says why an orchestrator could not return with an empty disk, or returns "".
func voteNeeded(all []*adminv1.ObservedOrchestrator, name string) string {
	voters := 0
	for _, o := range all {
		if o.GetName() != name && o.GetReachable() && o.GetStatus().GetRefusal() == "" {
			voters++
		}
	}
	if voters < majority(len(all)) {
		return "the other orchestrators that vote are no majority"
	}
	return ""
}

func describeNodes(s *clusterstate.State, v view) provision.Cluster {
	t := s.Topology
	c := provision.Cluster{ID: t.ClusterID, Members: map[string]provision.Member{}}
	if t.Formed() && frozen(t, v) == "" && s.Condition(clusterstate.ConditionFrozen) == "" && grace(s, v) == 0 {
		c.ReplaceAfter = t.Settings.ReplaceAfter
	}
	needed, short := disksNeeded(t, v), s.Condition(clusterstate.ConditionRedundancy)
	for _, n := range t.NodesWhere(func(n *topology.Node) bool { return t.Resolve(n.Name) == n }) {
		c.Members[n.Name] = provision.Member{Zone: n.Zone, Up: !v.unhealthy(n.Incarnation), Dead: v.down(n.Incarnation) > c.ReplaceAfter, Needed: needed[n.Name]}
	}
	for _, p := range s.Provisions {
		if n := t.Resolve(p.Node); p.Kind == clusterstate.End && (n == nil || n.Incarnation == p.Incarnation) {
			c.Members[p.Node] = provision.Member{Ended: time.UnixMilli(p.AtMillis), Needed: short}
		}
	}
	return c
}

// disksNeeded says, by the names of nodes, why their disks must be kept. Without such a disk, the intact replicas of some vnode would
// miss a quorum, or be too few to have every acknowledged write: with N=3 and W=2, each of the other two may lack some.
func disksNeeded(t *topology.Topology, v view) map[string]string {
	intact := func(node uint64) bool {
		return node != 0 && v.healthy(node) && v.fresh(node) && !t.Lost(node) && len(v.status(node).GetQuarantines()) == 0
	}
	needed, checked := map[string]string{}, map[[2]int]bool{}
	for i := range t.Namespaces {
		ns := &t.Namespaces[i]
		need := max(majority(ns.N), ns.Need(ns.W), ns.Need(ns.R), ns.N-ns.Need(ns.W)+1)
		if checked[[2]int{ns.N, need}] {
			continue
		}
		checked[[2]int{ns.N, need}] = true
		why := fmt.Sprintf("some keys of namespace %s have fewer than %d intact replicas on other nodes", ns.Name, need)
		for vnode, live := range t.LiveReplicas(ns.N, intact) {
			for j, slot := range t.Slots(uint32(vnode), ns.N) {
				if live < need || live == need && intact(slot.Read) {
					s := t.Ring[vnode].Slots[j]
					needed[t.NodeName(s.Node)], needed[t.NodeName(cmp.Or(s.Incoming, s.Node))] = why, why
				}
			}
		}
	}
	return needed
}

// notReady returns why no node may be restarted now, or "". It asks the nodes, because the last probes may be from before a restart.
func (o *Orchestrator) notReady(ctx context.Context, s *clusterstate.State, v view) string {
	t := s.Topology
	if op := s.Active(); op != nil && op.State != clusterstate.Paused {
		return fmt.Sprintf("operation %d comes first (%s)", op.ID, op.Title)
	}
	if i := slices.IndexFunc(t.Nodes, func(n topology.Node) bool { return !v.healthy(n.Incarnation) }); i >= 0 {
		return fmt.Sprintf("node %s is not healthy", t.Nodes[i].Name)
	}
	ctx, cancel := context.WithTimeout(ctx, o.proposeTimeout())
	defer cancel()
	var asking errgroup.Group
	asking.SetLimit(16)
	reasons := make([]string, len(t.Nodes))
	for i, n := range t.Nodes {
		asking.Go(func() error {
			why, err := o.askBehind(ctx, t, n.Address)
			if err != nil {
				return fmt.Errorf("node %s does not answer", n.Name)
			}
			if why != "" {
				reasons[i] = fmt.Sprintf("node %s %s", n.Name, why)
			}
			return nil
		})
	}
	if err := asking.Wait(); err != nil {
		return err.Error()
	}
	return cmp.Or(reasons...)
}

func (o *Orchestrator) askBehind(ctx context.Context, t *topology.Topology, address string) (string, error) {
	cc, err := o.transport.NewConn(address)
	if err != nil {
		return "", err
	}
	defer cc.Close()
	resp, err := adminv1.NewStatusServiceClient(cc).GetNodeStatus(ctx, &adminv1.GetNodeStatusRequest{})
	if err != nil {
		return "", err
	}
	for _, l := range resp.GetStatus().GetLimitations() {
		switch l.GetKind() {
		case adminv1.Limitation_KIND_OVERLOADED, adminv1.Limitation_KIND_SLOW_DISK, adminv1.Limitation_KIND_SLOW_NETWORK: // the upgrade may be the cure
		default:
			return l.GetReason(), nil
		}
	}
	repair, err := adminv1.NewRepairServiceClient(cc).GetRepairStatus(ctx, &adminv1.GetRepairStatusRequest{})
	return t.Behind(resp.GetStatus(), repair), err
}
