package orchestrator

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/control/placement"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// decide returns the next command that brings the agreed state closer to what it should be, or nil.
// The result depends on nothing but the arguments. newID is the identifier of the cluster if this
// command founds it.
func decide(s *clusterstate.State, cfg *Config, v view, newID string) (*topologyv1.Command, error) {
	switch {
	case s == nil && cfg.Recovery != nil:
		return &topologyv1.Command{Mutations: []*topologyv1.Mutation{{Kind: &topologyv1.Mutation_Recover{Recover: &topologyv1.Recover{State: cfg.Recovery.Proto()}}}}}, nil
	case s == nil:
		return found(cfg, newID)
	case s.Topology.Version < topology.MinVersion:
		return raiseVersion(s.Topology, topology.MinVersion), nil
	case v.orchestrators != nil && !slices.Equal(s.Topology.Orchestrators, v.orchestrators):
		return setOrchestrators(s.Topology, v.orchestrators), nil
	case s.Topology.Access == nil && cfg.Bootstrap.Administrator != "":
		return addAdministrator(s, &cfg.Bootstrap, v.nowMillis)
	case !s.Topology.Formed():
		if nodes := founders(s.Topology, v.healthy); len(nodes) >= s.Topology.FoundingNodes {
			cmd, err := formRing(s.Topology, nodes)
			if err == nil {
				err = settleUsers(cmd, s, &cfg.Bootstrap, v.nowMillis)
			}
			return cmd, err
		}
		return nil, nil
	}
	v.grace = grace(s, v)
	for _, loop := range []func(*clusterstate.State, view) *topologyv1.Command{
		noteHealth, noteConditions, noteProvisions, correctSettings, keepTime, chainRounds, changeCopies, stopGrowth, stopForSpace, unblock, changeRing, recoverNodes, joinSpares, growNamespaces, rebalance,
	} {
		if cmd := loop(s, v); cmd != nil {
			return cmd, nil
		}
	}
	return nil, nil
}

// command returns a command for the epoch of a topology, with its entry in the history.
func command(t *topology.Topology, subject, name, what string, ms ...*topologyv1.Mutation) *topologyv1.Command {
	return &topologyv1.Command{ExpectEpoch: t.Epoch, Change: &topologyv1.Change{Subject: subject, Name: name, What: what}, Mutations: ms}
}

func found(cfg *Config, id string) (*topologyv1.Command, error) {
	settings, err := cfg.firstSettings()
	if err != nil {
		return nil, err
	}
	return &topologyv1.Command{
		Level:  uint32(cfg.Seams.version()),
		Change: &topologyv1.Change{Subject: "cluster", Name: id, What: fmt.Sprintf("founded with %d vnodes, ring forms with %d nodes", cfg.Bootstrap.Vnodes, cfg.Bootstrap.FoundingNodes)},
		Mutations: []*topologyv1.Mutation{{Kind: &topologyv1.Mutation_Found{Found: &topologyv1.Found{
			ClusterId: id, Vnodes: uint32(cfg.Bootstrap.Vnodes), FoundingNodes: uint32(cfg.Bootstrap.FoundingNodes),
			Settings: settings.Proto(),
		}}}},
	}, nil
}

// founders returns the data nodes for a new ring: those that are healthy. A node that was wiped and
// has registered again exists twice, and one of the two is dead.
func founders(t *topology.Topology, healthy func(incarnation uint64) bool) []*topology.Node {
	return t.NodesWhere(func(n *topology.Node) bool {
		return n.Role == topology.Data && healthy(n.Incarnation) && t.Resolve(n.Name) == n
	})
}

// formRing returns the command that assigns slots to the founding nodes and creates the first
// namespaces.
func formRing(t *topology.Topology, nodes []*topology.Node) (*topologyv1.Command, error) {
	n := min(cmp.Or(t.Settings.Layout().Width(), topology.DefaultN), t.FoundingNodes, len(nodes))
	ring, err := widen(t, topology.Convert(nodes, placement.NodeOf), n)
	if err != nil {
		return nil, err
	}
	mutations := []*topologyv1.Mutation{{Kind: &topologyv1.Mutation_SetRing{SetRing: ring}}}
	for _, ns := range t.FoundingNamespaces(n) {
		ns.NChoice = t.DefaultNChoice(&ns)
		mutations = append(mutations, &topologyv1.Mutation{Kind: &topologyv1.Mutation_CreateNamespace{CreateNamespace: &topologyv1.CreateNamespace{Namespace: ns.Proto()}}})
	}
	return command(t, "ring", "", fmt.Sprintf("formed: %d vnodes on %d nodes, namespace default with N=%d", t.Vnodes, len(nodes), n), mutations...), nil
}

// widen returns a ring whose vnodes have at least width slots on the given nodes. New slots are
// stable at once: no namespace has used them, so they lack no records.
func widen(t *topology.Topology, nodes []placement.Node, width int) (*topologyv1.SetRing, error) {
	wide, err := placement.WidenRing(t, placement.Of(t), nodes, width)
	if err != nil {
		return nil, topology.Refuse(topology.Precondition, "N_ABOVE_NODES", err.Error(), "n", width)
	}
	ring := make([]topology.Vnode, t.Vnodes)
	for v := range ring {
		have := 0
		if v < len(t.Ring) {
			ring[v].Slots = slices.Clone(t.Ring[v].Slots)
			have = len(ring[v].Slots)
		}
		for _, n := range wide[v][have:] {
			ring[v].Slots = append(ring[v].Slots, topology.Slot{Node: n, Phase: topology.Stable})
		}
	}
	return &topologyv1.SetRing{Ring: topology.RingProto(ring)}, nil
}

// createNamespace returns the command that creates a namespace, and gives vnodes more slots if its
// N needs them.
func createNamespace(s *clusterstate.State, name string, set topology.NamespaceSettings) (*topologyv1.Command, []string, error) {
	t := s.Topology
	ns, warnings, err := t.NewNamespace(name, set)
	if err != nil {
		return nil, nil, err
	}
	ns = t.WithShardsPlaced(ns)
	cmd := command(t, "namespace", name, "created: "+ns.Describe())
	if len(t.Ring[0].Slots) < ns.N {
		if changing(s) {
			return nil, nil, kverror.Errorf(codes.FailedPrecondition, "RING_CHANGING", "N=%d needs more slots than the vnodes have, and the ring is changing: try again when that has ended (see kvctl operation ls)", ns.N)
		}
		ring, err := widen(t, placement.Members(t), ns.N)
		if err != nil {
			return nil, nil, err
		}
		cmd.Mutations = append(cmd.Mutations, &topologyv1.Mutation{Kind: &topologyv1.Mutation_SetRing{SetRing: ring}})
	}
	cmd.Mutations = append(cmd.Mutations, &topologyv1.Mutation{Kind: &topologyv1.Mutation_CreateNamespace{
		CreateNamespace: &topologyv1.CreateNamespace{Namespace: ns.Proto()},
	}})
	return cmd, warnings, nil
}

// updateNamespace returns the command that changes a namespace. Another N, and most changes of
// quorums, start an operation.
func updateNamespace(t *topology.Topology, name string, set topology.NamespaceSettings, allowEventual bool) (*topologyv1.Command, []string, error) {
	ns, wanted, warnings, err := t.ChangedNamespace(name, set, allowEventual)
	if err != nil {
		return nil, nil, err
	}
	if t.Settings.Regions != "" && wanted.N > len(t.Ring[0].Slots) { // a region may have too few nodes
		if _, err := widen(t, placement.Members(t), wanted.N); err != nil {
			return nil, nil, err
		}
	}
	old := t.Namespace(name)
	changes := wanted.ChangesFrom(old)
	switch {
	case wanted.N != ns.N:
		changes = append(changes, fmt.Sprintf("the number of replicas goes from %d to %d", ns.N, wanted.N))
	case set.AutomaticN:
		changes = append(changes, "N is automatic")
	case t.HasAutomaticN(old) && !t.HasAutomaticN(&wanted):
		changes = append(changes, fmt.Sprintf("N stays %d", ns.N))
	}
	cmd := command(t, "namespace", name, "set: "+cmp.Or(strings.Join(changes, ", "), "as before"), clusterstate.NamespaceMutations(old, &ns)...)
	op := operationTo(&ns, &wanted)
	if op == nil {
		return cmd, warnings, nil
	}
	if op.GetKind() == clusterstate.KindQuorums {
		cmd.Change.What += "; an operation changes the quorums"
	} else if set.AutomaticN {
		op.Title += clusterstate.WithTheCluster
	}
	cmd.Mutations = append(cmd.Mutations, &topologyv1.Mutation{Kind: &topologyv1.Mutation_StartOperation{StartOperation: &topologyv1.StartOperation{Operation: op}}})
	return cmd, warnings, nil
}

// operationTo returns the operation that gives a namespace the N or the quorums of another one, or nil if it has them.
func operationTo(ns, wanted *topology.Namespace) *topologyv1.Operation {
	op := &topologyv1.Operation{NamespaceId: ns.ID}
	switch {
	case wanted.N != ns.N:
		op.Kind, op.TargetN = clusterstate.KindReplicas, uint32(wanted.N)
		op.Title = fmt.Sprintf("N of namespace %s from %d to %d", ns.Name, ns.N, wanted.N)
	case wanted.W != ns.W || wanted.R != ns.R:
		op.Kind, op.TargetWriteQuorum, op.TargetReadQuorum = clusterstate.KindQuorums, wanted.W.String(), wanted.R.String()
		op.Title = fmt.Sprintf("W and R of namespace %s from %s and %s to %s and %s", ns.Name, ns.W, ns.R, wanted.W, wanted.R)
	default:
		return nil
	}
	return op
}

// chainRounds returns the command that sets OneRoundTrip in a conditional namespace which the previous release has left without it.
func chainRounds(s *clusterstate.State, _ view) *topologyv1.Command {
	t := s.Topology
	i := slices.IndexFunc(t.Namespaces, func(ns topology.Namespace) bool { return ns.Conditional && !ns.OneRoundTrip })
	if i < 0 || changing(s) {
		return nil
	}
	chained := t.Namespaces[i]
	chained.OneRoundTrip = true
	return command(t, "namespace", chained.Name, "busy keys now take one round trip for a write", clusterstate.NamespaceMutations(&t.Namespaces[i], &chained)...)
}

// dropNamespace returns the command that drops a namespace.
func dropNamespace(t *topology.Topology, name string) (*topologyv1.Command, error) {
	ns, err := t.DroppableNamespace(name)
	if err != nil {
		return nil, err
	}
	return command(t, "namespace", name, "dropped",
		&topologyv1.Mutation{Kind: &topologyv1.Mutation_DropNamespace{DropNamespace: &topologyv1.DropNamespace{Id: ns.ID}}}), nil
}

// renameNamespace returns the command that gives a namespace another name, or has two change places. Rights are granted for
// names, so they follow these.
func renameNamespace(t *topology.Topology, name, to string, swap bool) (*topologyv1.Command, error) {
	ns, other, access, err := t.RenamedNamespace(name, to, swap)
	if err != nil {
		return nil, err
	}
	cmd := command(t, "namespace", name, "renamed to "+to)
	for _, n := range []*topology.Namespace{ns, other} {
		if n != nil {
			cmd.Mutations = append(cmd.Mutations, &topologyv1.Mutation{Kind: &topologyv1.Mutation_UpdateNamespace{UpdateNamespace: &topologyv1.UpdateNamespace{Namespace: n.Proto()}}})
		}
	}
	if other != nil {
		cmd.Change.What, cmd.Access = "has changed places with "+to, access
	}
	return cmd, nil
}

// trim returns the command that removes slots which no namespace uses any longer.
func trim(s *clusterstate.State, _ view) *topologyv1.Command {
	t := s.Topology
	width := t.Width()
	if len(t.Ring[0].Slots) <= width || changing(s) {
		return nil
	}
	ring := slices.Clone(t.Ring)
	for i := range ring {
		ring[i].Slots = ring[i].Slots[:width:width]
	}
	return command(t, "ring", "", fmt.Sprintf("vnodes have %d slots, as many as namespaces use", width),
		&topologyv1.Mutation{Kind: &topologyv1.Mutation_SetRing{SetRing: &topologyv1.SetRing{Ring: topology.RingProto(ring)}}})
}
