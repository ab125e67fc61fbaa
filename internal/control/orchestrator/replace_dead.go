package orchestrator

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/control/placement"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/space"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// kindRecover is the kind of operations by which the leader replaces dead nodes.
const kindRecover = "recover"

// recoverNodes returns the next command to replace a node that has been unhealthy for longer than
// replace_after. A spare replaces it, or else a node that the provisioner launches, or else the
// other nodes take its slots. The dead node's data is kept until all its vnodes are complete
// without it.
func recoverNodes(s *clusterstate.State, v view) *topologyv1.Command {
	t := s.Topology
	if s.Active() != nil || !v.knows(t) || frozen(t, v) != "" {
		return nil
	}
	dead := deadNodes(t, v)
	if len(dead) == 0 {
		if d := deadSpare(s, v); d != nil {
			return startRecovery(s, []*topology.Node{d}, fmt.Sprintf("%s, without slots, is dead and leaves", d.Name), placement.Of(t), v)
		}
		if cmd := condition(s, clusterstate.ConditionRecovery, "recovery", "", "no dead node has to be replaced any longer"); cmd != nil {
			return cmd
		}
		return replaceSlow(s, v)
	}
	d := dead[0]
	disks := v.disks(t)
	if spare := spareFor(s, d, disks, v); spare != nil {
		next := placement.Substitute(placement.Of(t), d.Incarnation, spare.Incarnation)
		return startRecovery(s, dead[:1], fmt.Sprintf("%s takes the place of %s, which is dead", spare.Name, d.Name), next, v)
	}
	if v.provisions {
		if cmd, wait := launchFor(s, d, v); cmd != nil || wait {
			return cmd
		}
	}
	// Vnodes lack a replica meanwhile, so no slot moves for the sake of copysets. The next node that joins completes the dead one's sets.
	next, err := placement.Place(t, placement.StrategyEven, survivors(t, v), placement.Sizes{})
	if err != nil {
		return condition(s, clusterstate.ConditionRecovery, "recovery",
			fmt.Sprintf("%s is dead, and there is no node to replace it: add one, which is used as soon as it registers, or start %s again", d.Name, d.Name), "")
	}
	if tooSmall(s, next, disks, v) != nil {
		return condition(s, clusterstate.ConditionRecovery, "recovery",
			fmt.Sprintf("%s is dead, and the other nodes have too little disk space for its replicas: add a node, which is used as soon as it registers, or start %s again", d.Name, d.Name), "")
	}
	return startRecovery(s, dead, fmt.Sprintf("the other nodes take over from %s, which is dead", nodeNames(dead)), next, v)
}

// dead reports whether a node has to be replaced. It was given up for lost, or has been unhealthy
// for longer than replace_after and no freeze has ended since. A node with a successor is being
// replaced by that already.
func (v view) dead(t *topology.Topology, incarnation uint64) bool {
	if t.Lost(incarnation) {
		return successor(t, incarnation, v) == nil
	}
	after := t.Settings.ReplaceAfter
	if after > 0 && v.operated {
		after += v.launchTimeout // the operator first tries to bring it back under its name, and a disk takes 6 minutes to leave a silent machine
	}
	return after > 0 && v.grace == 0 && v.unhealthy(incarnation) && v.down(incarnation) > after && successor(t, incarnation, v) == nil
}

// deadNodes returns the dead nodes that have slots, those that have been dead for longest first. A
// moving slot belongs to its new node.
func deadNodes(t *topology.Topology, v view) []*topology.Node {
	dead := t.NodesWhere(func(n *topology.Node) bool {
		return n.Role == topology.Data && t.HasDataOn(n.Incarnation) && v.dead(t, n.Incarnation) && slices.ContainsFunc(t.Ring, func(vnode topology.Vnode) bool {
			return slices.ContainsFunc(vnode.Slots, func(s topology.Slot) bool { return cmp.Or(s.Incoming, s.Node) == n.Incarnation })
		})
	})
	slices.SortStableFunc(dead, func(a, b *topology.Node) int { return -cmp.Compare(v.down(a.Incarnation), v.down(b.Incarnation)) })
	return dead
}

// deadSpare returns a dead node without slots that the leader may remove, or nil. That is a node
// which
//
//   - the provisioner has launched or replaced,
//   - has lost its slots in a recovery that was aborted, or was about to get some, or
//   - has another data directory of the same name.
//
// Other nodes without slots were started or drained by people, who remove them.
func deadSpare(s *clusterstate.State, v view) *topology.Node {
	t := s.Topology
	for i := range t.Nodes {
		n := &t.Nodes[i]
		launched := v.provisions && slices.ContainsFunc(s.Provisions, func(p clusterstate.Provision) bool {
			return p.Kind == clusterstate.Launch && (p.Incarnation == n.Incarnation || p.Replaces == n.Incarnation && p.State == clusterstate.Provided)
		})
		bereft := slices.ContainsFunc(s.Operations, func(op clusterstate.Operation) bool {
			return op.Kind == kindRecover && (slices.Contains(op.Remove, n.Incarnation) || slices.ContainsFunc(op.Moves, func(m clusterstate.Move) bool { return m.To == n.Incarnation }))
		}) || slices.ContainsFunc(t.Nodes, func(o topology.Node) bool { return o.Name == n.Name && o.Incarnation != n.Incarnation })
		if (launched || bereft) && !t.HasDataOn(n.Incarnation) && v.dead(t, n.Incarnation) {
			return n
		}
	}
	return nil
}

// unblock returns the command that aborts the active operation if it cannot end, or need not: it
// moves slots to a dead node, or it changes a namespace and waits for a dead node, which cannot be
// replaced before the operation ends, or it replaces a dead node that has returned.
func unblock(s *clusterstate.State, v view) *topologyv1.Command {
	op := s.Active()
	if op == nil || op.State != clusterstate.Running && op.State != clusterstate.Paused {
		return nil
	}
	t := s.Topology
	why := ""
	if op.Kind == kindRecover && op.Left() > 0 && slices.ContainsFunc(op.Remove, v.well) {
		why = "the node that was considered dead or slow works again"
	}
	if i := slices.IndexFunc(op.Moves, func(m clusterstate.Move) bool { return !m.Done && v.dead(t, m.To) }); i >= 0 {
		why = fmt.Sprintf("%s is dead, and slots were to move to it", t.NodeName(op.Moves[i].To))
	}
	if op.OfNamespace() {
		ns, dead := t.NamespaceByID(op.Namespace), deadNodes(t, v)
		if ns != nil && len(dead) > 0 && allApplied(t, ns.ChangedEpoch, v) == "" && namespaceWait(t, ns, op, v) != "" {
			why = fmt.Sprintf("%s is dead, and has to be replaced first", dead[0].Name)
		}
	}
	if why == "" {
		return nil
	}
	return command(t, "recovery", fmt.Sprint(op.ID), fmt.Sprintf("operation %d is aborted: %s", op.ID, why),
		&topologyv1.Mutation{Kind: &topologyv1.Mutation_SteerOperation{SteerOperation: &topologyv1.SteerOperation{
			Id: op.ID, State: topologyv1.Operation_STATE_ABORTING,
		}}})
}

// spares returns the healthy data nodes without slots, the newest of each name, unless they are slower than most.
func spares(t *topology.Topology, v view) []*topology.Node {
	return t.NodesWhere(func(n *topology.Node) bool {
		return n.Role == topology.Data && v.healthy(n.Incarnation) && !t.HasDataOn(n.Incarnation) && t.Resolve(n.Name) == n && !v.slowerThanMost(t, n.Incarnation)
	})
}

// spareFor returns the best spare with the disk space to replace a dead node, or nil. It prefers the one that was
// launched for that, then one in the same zone, then one in another zone if that puts no two
// replicas into one zone needlessly.
func spareFor(s *clusterstate.State, d *topology.Node, disks *space.Cluster, v view) *topology.Node {
	rank := func(n *topology.Node) int {
		launched := slices.IndexFunc(s.Provisions, func(p clusterstate.Provision) bool { return p.Kind == clusterstate.Launch && p.Node == n.Name })
		switch {
		case launched >= 0 && s.Provisions[launched].Replaces == d.Incarnation:
			return 0
		case n.Zone == d.Zone:
			return 1
		}
		return 2
	}
	all := slices.DeleteFunc(spares(s.Topology, v), func(n *topology.Node) bool { return !mayTakeOver(s.Topology, n, d) || !holdsAllOf(s, n, d, disks, v) })
	if len(all) == 0 {
		return nil
	}
	best := slices.MinFunc(all, func(a, b *topology.Node) int { return cmp.Compare(rank(a), rank(b)) })
	if rank(best) == 2 && sharesZone(s.Topology, d, best, v) {
		return nil // the remaining nodes can keep the replicas in separate zones
	}
	return best
}

// holdsAllOf reports whether a spare has the disk space for all slots of another node.
func holdsAllOf(s *clusterstate.State, spare, from *topology.Node, disks *space.Cluster, v view) bool {
	return tooSmall(s, placement.Substitute(placement.Of(s.Topology), from.Incarnation, spare.Incarnation), disks, v) == nil
}

// mayTakeOver reports whether all slots of a node would be in their regions on another one.
func mayTakeOver(t *topology.Topology, n, from *topology.Node) bool {
	return t.Settings.Regions == "" || n.Region == from.Region && !t.LayoutInUse().IsZero()
}

// sharesZone reports whether a spare of another zone would put two replicas into one zone although the
// surviving nodes can keep them in separate zones.
func sharesZone(t *topology.Topology, d, spare *topology.Node, v view) bool {
	zone := map[uint64]string{}
	for i := range t.Nodes {
		zone[t.Nodes[i].Incarnation] = t.Nodes[i].Where()
	}
	for _, slots := range placement.Substitute(placement.Of(t), d.Incarnation, spare.Incarnation) {
		if !slices.Contains(slots, spare.Incarnation) {
			continue
		}
		if slices.ContainsFunc(slots, func(n uint64) bool { return n != spare.Incarnation && zone[n] == spare.Where() }) {
			_, err := placement.Place(t, placement.StrategyEven, survivors(t, v), placement.Sizes{})
			return err == nil
		}
	}
	return false
}

// survivors returns the nodes that can get the slots of dead ones: healthy members and spares.
func survivors(t *topology.Topology, v view) []placement.Node {
	alive := t.NodesWhere(func(n *topology.Node) bool {
		return n.Role == topology.Data && n.LostEpoch == 0 && t.Resolve(n.Name) == n && (v.healthy(n.Incarnation) || t.HasDataOn(n.Incarnation) && v.down(n.Incarnation) <= t.Settings.ReplaceAfter)
	})
	return topology.Convert(alive, placement.NodeOf)
}

// startRecovery returns the command that begins the moves to another assignment. Vnodes with the
// fewest live replicas come first. Dead nodes that have no slots in the end leave the cluster.
func startRecovery(s *clusterstate.State, dead []*topology.Node, title string, next placement.Assignment, v view) *topologyv1.Command {
	t := s.Topology
	live := t.LiveReplicas(t.LargestN(), v.healthy)
	op := clusterstate.Operation{Kind: kindRecover, Title: title, Moves: placement.Moves(placement.Of(t), next)}
	slices.SortStableFunc(op.Moves, func(a, b clusterstate.Move) int { return cmp.Compare(live[a.Vnode], live[b.Vnode]) })
	for i := range t.Nodes {
		n := &t.Nodes[i]
		named := slices.ContainsFunc(dead, func(d *topology.Node) bool { return d.Name == n.Name }) // the node, or an earlier data directory of it
		if named && v.dead(t, n.Incarnation) && !slices.ContainsFunc(next, func(slots []uint64) bool { return slices.Contains(slots, n.Incarnation) }) {
			op.Remove = append(op.Remove, n.Incarnation)
		}
	}
	why := fmt.Sprintf("has been unhealthy for %s, replace_after is %s", v.down(dead[0].Incarnation).Round(time.Second), t.Settings.ReplaceAfter)
	if dead[0].LostEpoch != 0 {
		why = "was given up for lost"
	}
	cmd := startOperation(s, op, "recovery", dead[0].Name, fmt.Sprintf("%s, #%d, %s: %s (%d moves)", dead[0].Name, dead[0].Incarnation, why, title, len(op.Moves)))
	if s.Condition(clusterstate.ConditionRecovery) != "" { // it no longer waits for a node
		cmd.Mutations = append(cmd.Mutations, &topologyv1.Mutation{Kind: &topologyv1.Mutation_SetCondition{
			SetCondition: &topologyv1.SetCondition{Kind: clusterstate.ConditionRecovery},
		}})
	}
	if mutant.On("end-before-whole") {
		cmd.Mutations = append(cmd.Mutations, endRemoved(s, &op, op.Remove)...)
	}
	return cmd
}

func nodeNames(nodes []*topology.Node) string {
	return strings.Join(topology.Convert(nodes, func(n *topology.Node) string { return n.Name }), ", ")
}

// startOperation returns the command that begins one of the leader's own operations.
func startOperation(s *clusterstate.State, op clusterstate.Operation, subject, name, what string) *topologyv1.Command {
	return command(s.Topology, subject, name, what,
		&topologyv1.Mutation{Kind: &topologyv1.Mutation_StartOperation{StartOperation: &topologyv1.StartOperation{Operation: op.Proto()}}})
}

// kindJoin is the kind of operations by which the leader gives slots to spares.
const kindJoin = "join"

// joinSpares returns the command that gives slots to spares, if the settings say so. It waits for
// nodes that are being launched, so that all join together.
func joinSpares(s *clusterstate.State, v view) *topologyv1.Command {
	t := s.Topology
	if !t.Settings.JoinsAuto() {
		return noteJoinObstacle(s, "")
	}
	if s.Active() != nil || !v.knows(t) || frozen(t, v) != "" || len(deadNodes(t, v)) > 0 {
		return nil
	}
	if slices.ContainsFunc(s.Provisions, func(p clusterstate.Provision) bool {
		return p.Kind == clusterstate.Launch && !p.State.Ended() && p.Replaces == 0
	}) {
		return nil
	}
	joining := slices.DeleteFunc(spares(t, v), func(n *topology.Node) bool { return s.HeldBack(n.Incarnation) })
	if len(joining) == 0 {
		return noteJoinObstacle(s, "")
	}
	sizes, known := v.sizes(t)
	if !known && degraded(t, v) == "" {
		return nil // nodes are being asked; where one cannot answer, the numbers of slots count
	}
	joining, moves, obstacle := planJoin(s, joining, sizes, v)
	if len(moves) == 0 { // there are more nodes than slots, or the disks are too small
		return noteJoinObstacle(s, obstacle)
	}
	names := topology.Convert(joining, func(n *topology.Node) string { return n.Name })
	title := strings.Join(names, ", ") + " join"
	if len(names) == 1 {
		title += "s"
	}
	return startOperation(s, clusterstate.Operation{Kind: kindJoin, Title: title, Moves: moves}, "capacity", eventName(names), fmt.Sprintf("%s (%d moves)", title, len(moves)))
}

func noteJoinObstacle(s *clusterstate.State, obstacle string) *topologyv1.Command {
	return condition(s, clusterstate.ConditionJoin, "capacity", obstacle, "no spare waits for disk space any longer")
}

// planJoin returns the spares that have the disk space for their share, and the moves by which they join. If there are none, obstacle
// may say why.
func planJoin(s *clusterstate.State, spares []*topology.Node, sizes placement.Sizes, v view) (joining []*topology.Node, _ []clusterstate.Move, obstacle string) {
	t := s.Topology
	disks := v.disks(t)
	for joining = spares; len(joining) > 0; {
		nodes := append(placement.Members(t), topology.Convert(joining, placement.NodeOf)...)
		var small *topology.Node
		for _, strategy := range placement.JoinStrategies(placement.StrategyOf(&t.Settings)) {
			next, err := placement.Place(t, strategy, nodes, sizes)
			if err != nil {
				return nil, nil, obstacle // there were enough before
			}
			small = tooSmall(s, next, disks, v)
			if small == nil {
				return joining, placement.Moves(placement.Of(t), next), ""
			}
			if slices.Contains(joining, small) {
				break // the other strategies only spare the members
			}
		}
		obstacle = fmt.Sprintf("spares get no slots, because %s has too little free disk space for its share: add disk space, or another node", small.Name)
		i := slices.Index(joining, small)
		if i < 0 {
			break
		}
		joining = slices.Delete(joining, i, i+1)
	}
	return nil, nil, obstacle
}
