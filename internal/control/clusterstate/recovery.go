package clusterstate

import (
	"fmt"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// maxGeneration is the greatest generation that fits in an epoch.
const maxGeneration = 1<<(64-topology.GenerationShift) - 1

// Start is the last known start of a node's data directory.
type Start struct {
	Incarnation, Boot uint64
	BootID            string
}

// Recovery begins a new generation of a cluster that has lost its orchestrators.
type Recovery struct {
	// ID distinguishes recoveries that begin the same generation.
	ID         string
	Generation uint64
	// Newest is the newest topology that the nodes have.
	Newest *topology.Topology
	Starts []Start
	// Lost are nodes that are given up for lost. See AcceptLoss.
	Lost []uint64
	// AtMillis is milliseconds since 1970. What is the text for the history.
	AtMillis int64
	What     string
}

// Identifiers are never reused. Those that only the lost orchestrators knew continue from numbers
// that earlier generations cannot have reached.
const (
	namespacesPerGeneration = 1 << 16
	operationsPerGeneration = 1000
	nodesPerGeneration      = 1000
)

// State returns the first state of the new generation.
//
// Every vnode and namespace counts as changed, so that nodes which have applied this state refuse
// all requests of older generations: these may know of a step that none of the nodes has reported
// which the recovery has asked (invariant QuorumsIntersect). Moves, and changes of namespaces,
// continue from where they are.
func (r Recovery) State() (*State, error) {
	t := r.Newest.Draft()
	if r.ID == "" || r.Generation <= topology.Generation(r.Newest.Epoch) || r.Generation > maxGeneration {
		return nil, fmt.Errorf("recovery %q cannot begin generation %d after epoch %s", r.ID, r.Generation, topology.EpochString(r.Newest.Epoch))
	}
	first := r.Generation << topology.GenerationShift
	t.Epoch = first | (r.Newest.Epoch&(1<<topology.GenerationShift-1) + 1)
	t.Recovery = r.ID
	t.Namespaces = slices.Clone(t.Namespaces)
	for i := range t.Ring {
		t.Ring[i] = topology.Vnode{Slots: t.Ring[i].Slots, ChangedEpoch: t.Epoch, Copies: evicted(t.Ring[i].Copies, t.Epoch)}
	}
	namespaces := uint32(0)
	for i := range t.Namespaces {
		t.Namespaces[i].ChangedEpoch = t.Epoch
		namespaces = max(namespaces, t.Namespaces[i].ID)
	}
	s := &State{
		Topology: t, ScaledUpMillis: r.AtMillis, ScaledDownMillis: r.AtMillis,
		nextIncarnation: first | 1,
		nextNamespace:   (namespaces/namespacesPerGeneration + 1) * namespacesPerGeneration,
		nextOperation:   r.Generation * operationsPerGeneration,
		nextProvision:   first,
		lastChange:      first,
		boots:           map[uint64]boot{},
	}
	for _, start := range r.Starts {
		s.boots[start.Incarnation] = boot{start.Boot, start.BootID}
	}
	d := draft{State: s}
	s.lastNodeNumber = d.greatestNodeNumber() + nodesPerGeneration
	if err := t.Finish(); err != nil {
		return nil, err
	}
	for _, n := range t.Nodes {
		// Which nodes were drained is lost. So no node without slots gets any until people ask for
		// it.
		if n.Role == topology.Data && !t.HasDataOn(n.Incarnation) {
			s.heldBack = append(s.heldBack, n.Incarnation)
		}
	}
	s.resumeNamespace(r.AtMillis)
	s.keepSettings(r.AtMillis, "as they were when the control plane was recovered")
	s.note(&topologyv1.Change{AtMs: uint64(r.AtMillis), Subject: "cluster", Name: t.ClusterID, What: r.What})
	if len(r.Lost) > 0 {
		if err := d.acceptLoss(&topologyv1.AcceptLoss{Incarnations: r.Lost}, r.AtMillis); err != nil {
			return nil, err
		}
		s.note(&topologyv1.Change{AtMs: uint64(r.AtMillis), Subject: SubjectLoss, What: s.Losses[0].Describe()})
		if err := t.Finish(); err != nil {
			return nil, err
		}
	}
	return s, nil
}

// resumeNamespace adds an operation that continues the change of a namespace, if there was one.
func (s *State) resumeNamespace(atMillis int64) {
	ns := find(s.Topology.Namespaces, func(ns topology.Namespace) bool { return ns.AlsoN != 0 })
	if ns == nil {
		return
	}
	s.nextOperation++
	op := Operation{ID: s.nextOperation, Kind: KindReplicas, State: Running, Namespace: ns.ID, StartedMillis: atMillis, TargetN: ns.AlsoN, FromN: ns.N}
	op.Title = fmt.Sprintf("continue to N=%d of namespace %s", ns.AlsoN, ns.Name)
	if ns.Change >= topology.Requiring {
		op.Kind, op.TargetN, op.TargetW, op.TargetR, op.FromW, op.FromR = KindQuorums, 0, ns.AlsoW, ns.AlsoR, ns.W, ns.R
		op.Title = fmt.Sprintf("continue to W=%s R=%s of namespace %s", ns.AlsoW, ns.AlsoR, ns.Name)
	}
	s.Operations = append(s.Operations, op)
}
