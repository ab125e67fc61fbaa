package topology

import (
	"cmp"
	"fmt"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// Convert returns what f makes of every element, or nil where there are none.
func Convert[A, B any](all []A, f func(A) B) []B {
	if len(all) == 0 {
		return nil
	}
	out := make([]B, len(all))
	for i, a := range all {
		out[i] = f(a)
	}
	return out
}

// FromProto checks and converts a topology. It shares no memory with pb.
func FromProto(pb *topologyv1.Topology) (*Topology, error) {
	t := &Topology{
		ClusterID:     pb.GetClusterId(),
		Epoch:         pb.GetEpoch(),
		Vnodes:        pb.GetVnodes(),
		FoundingNodes: int(pb.GetFoundingNodes()),
		Version:       Version(pb.GetLevel()),
		Settings:      SettingsFromProto(pb.GetSettings()),
		Recovery:      pb.GetRecovery(),
		Nodes:         Convert(pb.GetNodes(), NodeFromProto),
		Ring:          Convert(pb.GetRing(), VnodeFromProto),
		Orchestrators: Convert(pb.GetOrchestrators(), OrchestratorFromProto),
		Access:        accessFromProto(pb.GetAccess()),
		Partial:       pb.GetPartial(),
		Links:         Convert(pb.GetLinks(), LinkFromProto),
	}
	for _, n := range pb.GetNamespaces() {
		ns, err := NamespaceFromProto(n)
		if err != nil {
			return nil, fmt.Errorf("topology: %w", err)
		}
		t.Namespaces = append(t.Namespaces, ns)
	}
	for i := range t.Ring {
		if err := t.Ring[i].checkPhases(i); err != nil {
			return nil, fmt.Errorf("topology: %w", err)
		}
	}
	t.index()
	if err := t.validate(); err != nil {
		return nil, fmt.Errorf("topology: %w", err)
	}
	return t, nil
}

// Proto converts a topology to its wire form.
func (t *Topology) Proto() *topologyv1.Topology {
	pb := t.restProto()
	pb.Ring, pb.Namespaces, pb.Access, pb.Partial = RingProto(t.Ring), Convert(t.Namespaces, Namespace.Proto), t.Access.Proto(), t.Partial
	pb.Links = Convert(t.Links, Link.Proto)
	return pb
}

// restProto converts everything but vnodes, namespaces, links and Access.
func (t *Topology) restProto() *topologyv1.Topology {
	return &topologyv1.Topology{
		ClusterId:     t.ClusterID,
		Epoch:         t.Epoch,
		Vnodes:        t.Vnodes,
		FoundingNodes: uint32(t.FoundingNodes),
		Level:         uint32(t.Version),
		Settings:      t.Settings.Proto(),
		Recovery:      t.Recovery,
		Nodes:         Convert(t.Nodes, Node.Proto),
		Orchestrators: Convert(t.Orchestrators, Orchestrator.Proto),
	}
}

// NodeFromProto converts a node.
func NodeFromProto(n *topologyv1.Node) Node {
	return Node{
		Incarnation:   n.GetIncarnation(),
		Name:          n.GetName(),
		Zone:          n.GetZone(),
		Region:        n.GetRegion(),
		Role:          Role(n.GetRole()),
		Address:       n.GetAddress(),
		AdminAddress:  n.GetAdminAddress(),
		GossipAddress: n.GetGossipAddress(),
		DataID:        n.GetDataId(),
		LostEpoch:     n.GetLostEpoch(),
	}
}

// Proto converts a node to its wire form.
func (n Node) Proto() *topologyv1.Node {
	return &topologyv1.Node{
		Incarnation:   n.Incarnation,
		Name:          n.Name,
		Zone:          n.Zone,
		Region:        n.Region,
		Role:          topologyv1.Role(n.Role),
		Address:       n.Address,
		AdminAddress:  n.AdminAddress,
		GossipAddress: n.GossipAddress,
		DataId:        n.DataID,
		LostEpoch:     n.LostEpoch,
	}
}

// VnodeFromProto converts a vnode.
func VnodeFromProto(v *topologyv1.Vnode) Vnode {
	return Vnode{ChangedEpoch: v.GetChangedEpoch(), Copies: Convert(v.GetCopies(), CopyFromProto), Slots: Convert(v.GetSlots(), func(s *topologyv1.Slot) Slot {
		return Slot{Node: s.GetNode(), Incoming: s.GetIncoming(), Phase: Phase(s.GetPhase()), Since: s.GetSince()}
	})}
}

// RingProto converts a ring to its wire form.
func RingProto(ring []Vnode) []*topologyv1.Vnode { return Convert(ring, Vnode.proto) }

func (v Vnode) proto() *topologyv1.Vnode {
	return &topologyv1.Vnode{ChangedEpoch: v.ChangedEpoch, Copies: Convert(v.Copies, Copy.Proto), Slots: Convert(v.Slots, func(s Slot) *topologyv1.Slot {
		return &topologyv1.Slot{Node: s.Node, Incoming: s.Incoming, Phase: topologyv1.Phase(s.Phase), Since: s.Since}
	})}
}

// checkPhases returns an error unless what index needs to know of the vnode is right.
func (v *Vnode) checkPhases(at int) error {
	for j, s := range v.Slots {
		if s.Phase < Stable || s.Phase > WriteNewReadNone {
			return fmt.Errorf("vnode %d slot %d: unknown %s", at, j, s.Phase)
		}
	}
	return nil
}

// NamespaceFromProto converts a namespace. It returns an error for quorums that
// do not parse; other rules are checked with the topology it becomes part of.
func NamespaceFromProto(pb *topologyv1.Namespace) (Namespace, error) {
	var specs [4]quorum.Spec
	for i, text := range []string{pb.GetWriteQuorum(), pb.GetReadQuorum(), pb.GetAlsoWriteQuorum(), pb.GetAlsoReadQuorum()} {
		if places := pb.GetPlaces(); i < len(places) && places[i] != "" {
			text += "@" + places[i]
		}
		var err error
		if specs[i], err = quorum.Parse(text); err != nil {
			return Namespace{}, fmt.Errorf("namespace %s: %s: %w", pb.GetName(), []string{"write", "read"}[i%2], err)
		}
	}
	rule, badRule := partition.Parse(pb.GetPartition())
	if pb.GetShards() != 0 {
		rule, badRule = partition.Sharded(int(pb.GetShards()))
	}
	layout, badLayout := quorum.ParseLayout(pb.GetRegions())
	if err := cmp.Or(badRule, badLayout); err != nil {
		return Namespace{}, fmt.Errorf("namespace %s: %w", pb.GetName(), err)
	}
	return Namespace{
		ID:             pb.GetId(),
		Name:           pb.GetName(),
		N:              int(pb.GetN()),
		W:              specs[0],
		R:              specs[1],
		ReadRepair:     ReadRepair(pb.GetReadRepair()),
		RepairChance:   pb.GetRepairChance(),
		Hints:          pb.GetHints(),
		TTL:            time.Duration(pb.GetTtlMs()) * time.Millisecond,
		LeastWriteAcks: int(pb.GetLeastWriteAcks()),
		ChangedEpoch:   pb.GetChangedEpoch(),
		AlsoN:          int(pb.GetAlsoN()),
		Change:         NChange(pb.GetChange()),
		Since:          pb.GetSince(),
		AlsoW:          specs[2],
		AlsoR:          specs[3],
		Reporting:      reportingFromProto(pb.GetReporting()),
		Audit:          AuditMode(pb.GetAudit()),
		Conditional:    pb.GetConditional(),
		Feed:           FeedFromProto(pb.GetFeed()),
		Layout:         layout,
		Partition:      rule,
		ShardVnodes:    shardVnodesOf(pb.GetShardVnodes()),
		ReadOnly:       pb.GetReadOnly(),
		OneRoundTrip:   pb.GetOneRoundTrip(),
		ProposerRegion: pb.GetProposerRegion(),
		LocalReads:     pb.GetLocalReads(),
		Limits:         limitsFromProto(pb.GetLimits()),
		Cutover:        Cutover(pb.GetCutover()),
		Replaces:       pb.GetReplaces(),
		CopierTerm:     pb.GetCopierTerm(),
		Floor:          hlc.Timestamp(pb.GetFloor()),
		Origin:         pb.GetOrigin(),
		Standby:        StandbyFromProto(pb.GetStandby()),
		NChoice:        NChoice(pb.GetNChoice()),
	}, nil
}

// Proto converts a namespace to its wire form.
func (ns Namespace) Proto() *topologyv1.Namespace {
	rule := ""
	if ns.IsSharded() {
		rule = partition.None.String()
	} else if ns.Partition.Groups() {
		rule = ns.Partition.String()
	}
	var places []string
	if ns.Placed() {
		places = []string{ns.W.Place(), ns.R.Place(), ns.AlsoW.Place(), ns.AlsoR.Place()}
	}
	return &topologyv1.Namespace{
		Id:             ns.ID,
		Name:           ns.Name,
		N:              uint32(ns.N),
		WriteQuorum:    ns.W.At("").String(),
		ReadQuorum:     ns.R.At("").String(),
		ReadRepair:     topologyv1.ReadRepairMode(ns.ReadRepair),
		RepairChance:   ns.RepairChance,
		Hints:          ns.Hints,
		TtlMs:          uint64(ns.TTL / time.Millisecond),
		LeastWriteAcks: uint32(ns.LeastWriteAcks),
		ChangedEpoch:   ns.ChangedEpoch,
		AlsoN:          uint32(ns.AlsoN),
		Change:         topologyv1.NChange(ns.Change),
		Since:          ns.Since,

		AlsoWriteQuorum: ns.AlsoW.At("").String(),
		AlsoReadQuorum:  ns.AlsoR.At("").String(),
		Reporting:       ns.Reporting.proto(),
		Audit:           topologyv1.AuditMode(ns.Audit),
		Conditional:     ns.Conditional,
		Feed:            ns.Feed.Proto(),
		Regions:         ns.Layout.String(),
		Places:          places,
		Partition:       rule,
		Shards:          uint32(ns.Partition.Shards()),
		ShardVnodes:     ns.ShardVnodes.All(),
		ReadOnly:        ns.ReadOnly,
		OneRoundTrip:    ns.OneRoundTrip,
		ProposerRegion:  ns.ProposerRegion,
		LocalReads:      ns.LocalReads,
		Limits:          ns.Limits.proto(),
		Cutover:         topologyv1.Cutover(ns.Cutover),
		Replaces:        ns.Replaces,
		CopierTerm:      ns.CopierTerm,
		Floor:           uint64(ns.Floor),
		Origin:          ns.Origin,
		Standby:         ns.Standby.Proto(),
		NChoice:         topologyv1.NChoice(ns.NChoice),
	}
}

// OrchestratorFromProto converts an orchestrator.
func OrchestratorFromProto(pb *topologyv1.Orchestrator) Orchestrator {
	return Orchestrator{
		Name:          pb.GetName(),
		Address:       pb.GetAddress(),
		AdminAddress:  pb.GetAdminAddress(),
		GossipAddress: pb.GetGossipAddress(),
	}
}

// Proto converts an orchestrator to its wire form.
func (o Orchestrator) Proto() *topologyv1.Orchestrator {
	return &topologyv1.Orchestrator{
		Name:          o.Name,
		Address:       o.Address,
		AdminAddress:  o.AdminAddress,
		GossipAddress: o.GossipAddress,
	}
}
