package orchestrator

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/control/placement"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// changeNamespace returns the next step of the active operation if that changes a namespace's N, or
// its W and R. N changes by one at a time.
func changeNamespace(s *clusterstate.State, v view) *topologyv1.Command {
	op := s.Active()
	if op == nil || !op.OfNamespace() {
		return nil
	}
	t := s.Topology
	ns := t.NamespaceByID(op.Namespace)
	if ns == nil || ns.AlsoN == 0 && (op.State != clusterstate.Running || op.Reached(ns)) {
		return nil // endOperation ends it
	}
	if why := namespaceWait(t, ns, op, v); why != "" {
		return nil
	}
	next := op.Step(ns)
	cmd := command(t, "namespace", ns.Name, fmt.Sprintf("operation %d: N=%d", op.ID, next.N))
	switch {
	case op.Kind == clusterstate.KindQuorums:
		cmd.Change.What = fmt.Sprintf("operation %d: W=%s R=%s", op.ID, next.W, next.R)
		if next.AlsoN != 0 {
			cmd.Change.What += fmt.Sprintf(", and writes need W=%s too", next.AlsoW)
		}
	case next.AlsoN != 0:
		cmd.Change.What += fmt.Sprintf(", and writes need quorums of %d too", next.AlsoN)
	}
	if next.Wide() > len(t.Ring[0].Slots) {
		ring, err := widen(t, placement.Members(t), next.Wide())
		if err != nil {
			return nil // there are too few nodes, as namespaceWait says
		}
		cmd.Mutations = append(cmd.Mutations, &topologyv1.Mutation{Kind: &topologyv1.Mutation_SetRing{SetRing: ring}})
	}
	cmd.Mutations = append(cmd.Mutations, &topologyv1.Mutation{Kind: &topologyv1.Mutation_UpdateNamespace{UpdateNamespace: &topologyv1.UpdateNamespace{Namespace: next.Proto()}}})
	return cmd
}

// namespaceWait returns what the next step waits for, or "".
func namespaceWait(t *topology.Topology, ns *topology.Namespace, op *clusterstate.Operation, v view) string {
	if moving(t) || slices.ContainsFunc(t.Nodes, func(n topology.Node) bool { return t.HasDataOn(n.Incarnation) && successor(t, n.Incarnation, v) != nil }) {
		return "a node is being replaced"
	}
	if ns.AlsoN == 0 {
		if nodes := len(t.Members()); op.AimN() > nodes {
			return fmt.Sprintf("N=%d needs %d data nodes with slots, and the ring has %d", op.AimN(), op.AimN(), nodes)
		}
		return ""
	}
	if why := namespaceBarrier(t, ns, op, v); why != "" || !awaitsFilling(ns, op) {
		return why
	}
	for _, p := range joining(t, ns, v) {
		if p.GetWaitsFor() != "" {
			return fmt.Sprintf("vnode %d at %s: %s", p.GetMove().GetVnode(), t.NodeName(p.GetMove().GetTo()), p.GetWaitsFor())
		}
	}
	return ""
}

// namespaceBarrier returns the reason why too few nodes have applied the last change of a namespace
// for the next one, or "".
func namespaceBarrier(t *topology.Topology, ns *topology.Namespace, op *clusterstate.Operation, v view) string {
	q := majority
	if op.Kind == clusterstate.KindQuorums {
		if op.State == clusterstate.Aborting && ns.ChangedEpoch == ns.Since {
			return "" // no read has used the other quorum yet
		}
		if q = leaving(op); op.State == clusterstate.Aborting && len(deadNodes(t, v)) > 0 {
			q = majority // a dead node is about to be replaced, and smaller quorums are strong only while no node is
		}
	}
	if why := allApplied(t, ns.ChangedEpoch, v); why != "" {
		return why
	}
	for i := range t.Ring {
		if why := quorumsApplied(t, ns, uint32(i), quorum.First(ns.Wide()), ns.ChangedEpoch, q, v); why != "" {
			return why
		}
	}
	return ""
}

// leaving returns the smallest quorum that matters while requests may still use the quorums from
// which an operation changes. It can be less than a majority: with W=all and R=one, a read from a
// single node is correct even if that node is cut off from the others.
func leaving(op *clusterstate.Operation) func(n int) int {
	w, r := op.FromW, op.FromR
	if op.State == clusterstate.Aborting {
		w, r = op.TargetW, op.TargetR
	}
	return func(n int) int {
		if quorum.StrengthOf(n, w.Need(n), r.Need(n)) == quorum.Eventual {
			return majority(n)
		}
		return min(w.Need(n), r.Need(n), majority(n))
	}
}

// awaitsFilling reports whether slots have to be filled before the next step. While a change is
// undone, no slot has to be filled, because they were complete before.
func awaitsFilling(ns *topology.Namespace, op *clusterstate.Operation) bool {
	if op.Kind == clusterstate.KindQuorums {
		return op.State != clusterstate.Aborting && ns.AlsoW == op.TargetW && ns.AlsoR == op.TargetR
	}
	forward := (ns.Change == topology.Widening) == (op.AimN() > min(ns.N, ns.AlsoN))
	return forward && ns.N != ns.TowardsN(op.AimN())
}

// joining returns the progress of the slots that are filled during a change of a namespace. Those
// that wait for nothing are complete.
func joining(t *topology.Topology, ns *topology.Namespace, v view) (out []*adminv1.MoveProgress) {
	filled := map[uint64]map[uint32]*adminv1.Filling{}
	of := func(node uint64, vnode uint32) *adminv1.Filling {
		if filled[node] == nil {
			filled[node] = map[uint32]*adminv1.Filling{}
			for _, f := range v.status(node).GetFillings() {
				if f.GetNamespaceId() == ns.ID && f.GetAssignedEpoch() == ns.Since {
					filled[node][f.GetVnode()] = f
				}
			}
		}
		return filled[node][vnode]
	}
	for i := range t.Ring {
		for j, s := range t.Slots(uint32(i), ns.Wide()) {
			if filled, _ := ns.Filled(j); !filled {
				continue
			}
			for _, node := range s.Write {
				if node == 0 {
					continue
				}
				f := of(node, uint32(i))
				p := &adminv1.MoveProgress{
					Move:    &topologyv1.Move{Vnode: uint32(i), Slot: uint32(j), To: node, Done: f.GetComplete()},
					Phase:   topologyv1.Phase(topology.Stable),
					Records: f.GetRecords(), Bytes: f.GetBytes(),
				}
				if !f.GetComplete() {
					p.WaitsFor, p.Filling = cmp.Or(f.GetWaitsFor(), beingFilled), f.GetWaitsFor() == ""
				}
				out = append(out, p)
			}
		}
	}
	return out
}

// maxObserved limits how many slots are shown of a change of a namespace.
const maxObserved = 32

// observeNamespace returns what a change of a namespace waits for.
func observeNamespace(t *topology.Topology, op *clusterstate.Operation, v view) (out []*adminv1.MoveProgress) {
	ns := t.NamespaceByID(op.Namespace)
	if ns == nil {
		return nil
	}
	if ns.AlsoN != 0 {
		for _, p := range joining(t, ns, v) {
			if p.GetWaitsFor() != "" && len(out) < maxObserved {
				out = append(out, p)
			}
		}
	}
	if why := namespaceWait(t, ns, op, v); why != "" && len(out) == 0 {
		out = append(out, &adminv1.MoveProgress{Move: &topologyv1.Move{}, WaitsFor: why})
	}
	return out
}

// changeNamespace makes a change, and gives the nodes a moment to learn of it. Clients of Redis and HTTP send no epoch, so a node would
// otherwise refuse a namespace that their script has just created.
func (o *Orchestrator) changeNamespace(ctx context.Context, decide func(*clusterstate.State) (*topologyv1.Command, error)) (applied, error) {
	a, err := o.changeFor(ctx, decide)
	if err != nil {
		return a, err
	}
	patience := reachTimeout
	if deadline, ok := ctx.Deadline(); ok { // the change was made, and the caller has to hear so
		patience = min(patience, time.Until(deadline)/2)
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	o.awaitEpoch(ctx, a.state.Topology)
	return a, nil
}

func (s controlService) CreateNamespace(ctx context.Context, r *adminv1.CreateNamespaceRequest) (*adminv1.CreateNamespaceResponse, error) {
	var warnings []string
	a, err := s.o.changeNamespace(ctx, func(state *clusterstate.State) (cmd *topologyv1.Command, err error) {
		set := topology.NamespaceSettingsFromProto(r.GetSettings())
		isCache := r.GetSettings().GetEvict() // its feed would be larger than its records
		if set.Feed == nil && !isCache && state.Topology.Settings.Backup.Archives(r.GetName()) {
			set.Feed = new(topology.ArchiveFeed)
		}
		cmd, warnings, err = createNamespace(state, r.GetName(), set)
		return cmd, err
	})
	if err != nil {
		return nil, err
	}
	return &adminv1.CreateNamespaceResponse{Namespace: a.result.Namespace.Proto(), Epoch: a.result.Epoch, Warnings: warnings}, nil
}

func (s controlService) UpdateNamespace(ctx context.Context, r *adminv1.UpdateNamespaceRequest) (*adminv1.UpdateNamespaceResponse, error) {
	var warnings []string
	a, err := s.o.changeNamespace(ctx, func(state *clusterstate.State) (cmd *topologyv1.Command, err error) {
		t := state.Topology
		if ns := t.Namespace(r.GetName()); ns != nil && r.GetIfChangedEpoch() != 0 && r.GetIfChangedEpoch() != ns.ChangedEpoch {
			return nil, kverror.Errorf(codes.Aborted, kverror.ReasonNamespaceChanged, "namespace %s has changed since you read it, in epoch %s", ns.Name, topology.EpochString(ns.ChangedEpoch)).
				With("namespace", ns.Name).With("changed_epoch", ns.ChangedEpoch)
		}
		set := topology.NamespaceSettingsFromProto(r.GetSettings())
		if err := checkNotGrowing(state, r.GetName(), set); err != nil {
			return nil, err
		}
		cmd, warnings, err = updateNamespace(t, r.GetName(), set, r.GetAllowEventual())
		if err != nil {
			return nil, err
		}
		return cmd, s.o.checkNFits(ctx, t, r.GetName(), set.N)
	})
	if err != nil {
		return nil, err
	}
	resp := &adminv1.UpdateNamespaceResponse{Namespace: a.result.Namespace.Proto(), Epoch: a.result.Epoch, Warnings: warnings}
	if a.result.Operation != nil {
		resp.Operation = a.result.Operation.Proto()
	}
	return resp, nil
}

func (s controlService) DropNamespace(ctx context.Context, r *adminv1.DropNamespaceRequest) (*adminv1.DropNamespaceResponse, error) {
	a, err := s.o.changeNamespace(ctx, func(state *clusterstate.State) (*topologyv1.Command, error) {
		return dropNamespace(state.Topology, r.GetName())
	})
	if err != nil {
		return nil, err
	}
	return &adminv1.DropNamespaceResponse{Epoch: a.result.Epoch}, nil
}

func (s controlService) RenameNamespace(ctx context.Context, r *adminv1.RenameNamespaceRequest) (*adminv1.RenameNamespaceResponse, error) {
	a, err := s.o.changeNamespace(ctx, func(state *clusterstate.State) (*topologyv1.Command, error) {
		return renameNamespace(state.Topology, r.GetName(), r.GetTo(), r.GetSwap())
	})
	if err != nil {
		return nil, err
	}
	return &adminv1.RenameNamespaceResponse{Epoch: a.result.Epoch}, nil
}
