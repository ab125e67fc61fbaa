package orchestrator

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/atrest"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/witness"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

func (s controlService) RegisterNode(ctx context.Context, r *adminv1.RegisterNodeRequest) (*adminv1.RegisterNodeResponse, error) {
	t := s.o.machine.topology()
	if t == nil {
		return nil, noLeader()
	}
	if id := r.GetClusterId(); id != "" && id != t.ClusterID {
		return nil, kverror.Errorf(codes.FailedPrecondition, "CLUSTER_MISMATCH",
			"the data directory of node %s belongs to cluster %s, and this is cluster %s: check the node's data_dir and orchestrators", r.GetName(), id, t.ClusterID).
			With("cluster_id", t.ClusterID).With("data_cluster_id", id)
	}
	if r.GetFound() != nil {
		if why := s.o.positions.Objection(r.GetIncarnation(), witness.FromProto(r.GetFound()), r.GetBootId()); why != "" {
			return nil, kverror.Errorf(codes.FailedPrecondition, "BOOT_REGRESSION", "the data directory of node %s is an old copy: %s", r.GetName(), why)
		}
	}
	n := &topologyv1.Node{
		Incarnation: r.GetIncarnation(), Name: r.GetName(), Zone: r.GetZone(), Role: r.GetRole(),
		Address: r.GetAddress(), AdminAddress: r.GetAdminAddress(), GossipAddress: r.GetGossipAddress(), DataId: r.GetDataId(),
	}
	a, err := s.o.change(ctx, func(state *clusterstate.State) (*topologyv1.Command, error) {
		t := state.Topology
		if topology.Version(r.GetLevel()) < t.Version {
			return nil, kverror.Errorf(codes.FailedPrecondition, kverror.ReasonOlderSoftware,
				"the cluster has version %d, and node %s supports versions up to %d: upgrade it", t.Version, r.GetName(), r.GetLevel())
		}
		if t.Settings.RequireEncryption == topology.On && !r.GetEncrypted() {
			return nil, atrest.Unencrypted("node", r.GetName())
		}
		// Provisioners know only zones.
		if n.Region = r.GetRegion(); t.Settings.Regions != "" {
			n.Region = cmp.Or(n.Region, t.RegionOfZone(n.Zone))
		}
		if err := launchedOnce(state, n, s.o.cfg.Seams.WallClock(), s.o.cfg.Provision.LaunchTimeout); err != nil {
			return nil, err
		}
		if err := nameEnds(state, n); err != nil && s.o.cfg.Provisioner != nil {
			return nil, err
		}
		health := func(other uint64) topologyv1.NodeHealth_State {
			found := s.o.health.state(other)
			if found != topologyv1.NodeHealth_STATE_UNHEALTHY {
				s.o.health.probeOneNow(other) // it keeps this node out, and may have died since
			}
			return found
		}
		if err := nameFree(t, n, health); err != nil {
			return nil, err
		}
		register := &topologyv1.Register{Node: n, Boot: r.GetBoot(), BootId: r.GetBootId()}
		return command(t, "node", r.GetName(), registration(t, n), &topologyv1.Mutation{Kind: &topologyv1.Mutation_Register{Register: register}}), nil
	})
	if err != nil {
		return nil, err
	}
	return &adminv1.RegisterNodeResponse{Incarnation: a.result.Incarnation, Topology: a.state.Topology.Proto()}, nil
}

// registration describes a registration for the history.
func registration(t *topology.Topology, n *topologyv1.Node) string {
	what := fmt.Sprintf("registered at %s in zone %s", n.GetAddress(), n.GetZone())
	if i := slices.IndexFunc(t.Nodes, func(o topology.Node) bool { return o.DataID == n.GetDataId() && o.Zone != n.GetZone() }); i >= 0 {
		what += fmt.Sprintf(", before that in zone %s", t.Nodes[i].Zone)
	}
	return what
}

// nameFree returns an error unless a data directory may register with its name: it must be the
// newest of that name, or all others must be dead. The result is valid only for the epoch of t, so
// that of two nodes which start together, the second one sees the first.
//
// A node that was wiped and started again may register before the end of the former one was
// noticed. It has the same address, where only one of the two can answer. So it has to wait until
// the probes decide. A node at another address is another machine.
func nameFree(t *topology.Topology, n *topologyv1.Node, state func(uint64) topologyv1.NodeHealth_State) error {
	newest := t.Resolve(n.GetName())
	if newest == nil || newest.DataID == n.GetDataId() {
		return nil
	}
	known := slices.ContainsFunc(t.Nodes, func(o topology.Node) bool { return o.DataID == n.GetDataId() })
	if n.GetIncarnation() != 0 && !known {
		return nil // it was removed, and the registration returns an error that says so
	}
	if known && t.HasDataOn(newest.Incarnation) {
		return kverror.Errorf(codes.FailedPrecondition, "NODE_REMOVED",
			"#%d has replaced this data directory of node %s: to join again, start the node with an empty data directory", newest.Incarnation, n.GetName())
	}
	for _, o := range t.Nodes {
		if o.Name != n.GetName() || o.DataID == n.GetDataId() {
			continue
		}
		s := state(o.Incarnation)
		var e *kverror.Error
		switch {
		case s == topologyv1.NodeHealth_STATE_UNHEALTHY:
			continue
		case s == topologyv1.NodeHealth_STATE_HEALTHY && (known || o.Address != n.GetAddress()):
			e = kverror.Errorf(codes.AlreadyExists, "NAME_IN_USE", "node name in use: there is a healthy node %s, #%d at %s; give this one another name", o.Name, o.Incarnation, o.Address)
		default:
			e = kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "another node is named %s, #%d at %s, and the orchestrators do not know yet whether it is alive", o.Name, o.Incarnation, o.Address)
			e.RetryAfter = 200 * time.Millisecond
		}
		return e.With("incarnation", o.Incarnation)
	}
	return nil
}

// launchedOnce returns an error if a new data directory has the name of a node that was launched
// recently and has registered. If a provisioner launches a node twice and the first one is
// unreachable for a moment, both would be admitted otherwise, and the provisioner would never end
// the other one, since it knows nodes by their names. A new data directory at the address of the
// first is the same node after its disk was wiped.
func launchedOnce(s *clusterstate.State, n *topologyv1.Node, nowMillis int64, within time.Duration) error {
	t := s.Topology
	first := t.Resolve(n.GetName())
	if first == nil || first.Address == n.GetAddress() || slices.ContainsFunc(t.Nodes, func(o topology.Node) bool { return o.DataID == n.GetDataId() }) {
		return nil
	}
	for _, p := range s.Provisions {
		if p.Kind == clusterstate.Launch && p.Node == first.Name && (!p.State.Ended() || nowMillis-p.ChangedMillis < within.Milliseconds()) {
			return kverror.Errorf(codes.AlreadyExists, "NAME_IN_USE",
				"node name in use: %s was launched less than %s ago and has registered, #%d at %s, so this node seems to be a second launch; give it another name", first.Name, within, first.Incarnation, first.Address).
				With("incarnation", first.Incarnation)
		}
	}
	return nil
}

// nameEnds returns an error if a new data directory has a name that the provisioner is about to
// end. That would end the new node, too, and delete its disk.
func nameEnds(s *clusterstate.State, n *topologyv1.Node) error {
	if n.GetIncarnation() != 0 || slices.ContainsFunc(s.Topology.Nodes, func(o topology.Node) bool { return o.DataID == n.GetDataId() }) {
		return nil
	}
	for _, p := range s.Provisions {
		if p.Kind == clusterstate.End && !p.State.Ended() && p.Node == n.GetName() {
			e := kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "the provisioner has not ended an earlier node named %s yet, and would end this one, too: give it another name, or wait (see kvctl events --subject provision)", p.Node)
			e.RetryAfter = time.Second
			return e
		}
	}
	return nil
}
