package clusterstate

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// OperationState is what an operation is doing.
type OperationState uint8

// The states of an operation. Their numbers are those of the wire format.
const (
	Running OperationState = iota + 1
	// Paused: moves that have begun continue, and no other begins.
	Paused
	// Aborting: moves that have begun are undone.
	Aborting
	Done
	Aborted
)

// String names a state.
func (s OperationState) String() string {
	return topology.Word("operation-state", s, []string{Running: "running", Paused: "paused", Aborting: "aborting", Done: "done", Aborted: "aborted"})
}

// Ended reports whether the state is final.
func (s OperationState) Ended() bool { return s == Done || s == Aborted }

// Move moves one slot of a vnode from a node to another one.
type Move struct {
	Vnode    uint32
	Slot     int
	From, To uint64
	Done     bool
}

// Operation is a change of the ring that takes many steps. The ring shows how far its moves are, so
// any leader can continue it.
type Operation struct {
	ID uint64
	// Kind is apply, drain, decommission, replace, replicas or quorums, or one that the leader
	// begins by itself: recover, join, shrink or rebalance. Title describes the operation to
	// people.
	Kind, Title string
	State       OperationState
	// Moves are begun in this order.
	Moves []Move
	// Remove are nodes that leave the cluster when all moves are done.
	Remove []uint64
	// StartedMillis and EndedMillis are milliseconds since 1970, EndedMillis 0 before
	// the end.
	StartedMillis, EndedMillis int64
	// An operation of kind replicas changes N of Namespace from FromN to TargetN.
	Namespace      uint32
	TargetN, FromN int
	// One of kind quorums changes its default quorums from FromW and FromR to TargetW and TargetR.
	TargetW, TargetR, FromW, FromR quorum.Spec
	// MovedRecords and MovedBytes were copied for the moves that are done.
	MovedRecords, MovedBytes uint64
	// One of kind convert copies about TotalBytes of Namespace, whose feed goes from FromFeed to TargetFeed. Failure is why it has given up.
	FromFeed, TargetFeed topology.Feed
	TotalBytes           uint64
	Failure              string
}

// maxEnded is how many operations that have ended are kept.
const maxEnded = 50

// The kinds of operations that change a namespace: its N, or its default quorums.
const (
	KindReplicas = "replicas"
	KindQuorums  = "quorums"
)

// OfNamespace reports whether an operation changes a namespace, and has no moves.
func (o *Operation) OfNamespace() bool { return o.Kind == KindReplicas || o.Kind == KindQuorums }

// WithTheCluster ends the title of an operation on a namespace whose N is automatic. A field would be lost in older orchestrators.
const WithTheCluster = ", with the cluster"

// FollowsCluster reports whether an operation adapts a namespace with an automatic N to the number of nodes.
func (o *Operation) FollowsCluster() bool {
	return o.OfNamespace() && strings.HasSuffix(o.Title, WithTheCluster)
}

// IsGrowth reports whether the leader has begun an operation so that a namespace grows with the cluster.
func (o *Operation) IsGrowth() bool {
	return o.FollowsCluster() && (o.Kind == KindQuorums || o.TargetN > o.FromN)
}

// Backups and restores are listed among the operations, though they are no changes of the ring. The identifiers of such changes
// are smaller than theirs.
const (
	KindBackup  = "backup"
	KindRestore = "restore"
	MinBackupID = 100_000
	MaxBackupID = 999_999
)

// IsBackup reports whether operations of a kind are backups or restores.
func IsBackup(kind string) bool { return kind == KindBackup || kind == KindRestore }

// NewBackupID returns the identifier of a new backup or restore.
func NewBackupID() uint64 { return MinBackupID + rand.Uint64N(MaxBackupID-MinBackupID+1) }

// AimN is the N that an operation of kind replicas is changing to: the former one while it is
// aborted.
func (o *Operation) AimN() int {
	if o.State == Aborting {
		return o.FromN
	}
	return o.TargetN
}

// AimQuorums are the default quorums that an operation of kind quorums is changing to.
func (o *Operation) AimQuorums() (w, r quorum.Spec) {
	if o.State == Aborting {
		return o.FromW, o.FromR
	}
	return o.TargetW, o.TargetR
}

// Reached reports whether a namespace has what its operation is changing to.
func (o *Operation) Reached(ns *topology.Namespace) bool {
	if o.Kind == KindReplicas {
		return ns.AlsoN == 0 && ns.N == o.AimN()
	}
	w, r := o.AimQuorums()
	return ns.AlsoN == 0 && ns.W == w && ns.R == r
}

// Step returns a namespace after the next step of its operation.
// REQUIRES: it is not Reached.
func (o *Operation) Step(ns *topology.Namespace) topology.Namespace {
	if o.Kind == KindReplicas {
		return ns.StepN(o.AimN())
	}
	return ns.StepQuorums(o.AimQuorums())
}

// mayEnd reports whether the operation on a namespace has reached its aim, or the namespace is
// gone.
func mayEnd(t *topology.Topology, op *Operation) bool {
	ns := t.NamespaceByID(op.Namespace)
	return ns == nil || op.Reached(ns)
}

// kindDrain is the kind of operations that move all slots away from a node that stays in the
// cluster.
const kindDrain = "drain"

// HeldBack reports whether people have drained a node: it gets slots or copies only when people ask
// for it.
func (s *State) HeldBack(incarnation uint64) bool { return slices.Contains(s.heldBack, incarnation) }

// DrainedNodes returns the nodes that are held back.
func (s *State) DrainedNodes() []uint64 { return slices.Clone(s.heldBack) }

// holdBack records that people have drained a reporting node, or that a node may get slots or
// copies again.
func (d *draft) holdBack(m *topologyv1.HoldBack) error {
	n := d.Topology.Node(m.GetIncarnation())
	switch {
	case n == nil:
		return topology.Refuse(topology.NotFound, "NODE_NOT_FOUND", fmt.Sprintf("there is no node #%d", m.GetIncarnation()), "incarnation", m.GetIncarnation())
	case m.GetHeld() == d.HeldBack(n.Incarnation):
		return nil
	case !m.GetHeld():
		d.heldBack = slices.DeleteFunc(d.heldBack, func(inc uint64) bool { return inc == n.Incarnation })
	case n.Role != topology.Reporting:
		return topology.Refuse(topology.Invalid, "NODE_HAS_SLOTS", fmt.Sprintf("node %s, #%d, is not a reporting node: to move its slots away, start an operation of kind drain", n.Name, n.Incarnation), "incarnation", n.Incarnation)
	default:
		d.heldBack = append(d.heldBack, n.Incarnation)
	}
	d.noted = true
	return nil
}

// holdDrained records the nodes that an operation has drained.
func (d *draft) holdDrained(op *Operation) {
	d.heldBack = slices.DeleteFunc(d.heldBack, func(inc uint64) bool {
		n := d.Topology.Node(inc)
		return n == nil || n.Role == topology.Data && d.Topology.HasDataOn(inc)
	})
	if op.Kind != kindDrain || op.State != Done {
		return
	}
	for _, m := range op.Moves {
		if !d.Topology.HasDataOn(m.From) && !slices.Contains(d.heldBack, m.From) {
			d.heldBack = append(d.heldBack, m.From)
		}
	}
}

// Left returns how many moves are not done.
func (o *Operation) Left() int {
	return count(o.Moves, func(m Move) bool { return !m.Done })
}

// Operation returns the operation of an identifier, or nil.
func (s *State) Operation(id uint64) *Operation {
	return find(s.Operations, func(o Operation) bool { return o.ID == id })
}

// Active returns the operation that has not ended and is no conversion, or nil. There is one at most.
func (s *State) Active() *Operation {
	return find(s.Operations, func(o Operation) bool { return !o.State.Ended() && o.Kind != KindConvert })
}

// startOperation checks and adds an operation.
func (d *draft) startOperation(pb *topologyv1.StartOperation, atMillis int64) error {
	if a := d.Active(); a != nil && pb.GetOperation().GetKind() != KindConvert {
		return topology.Refuse(topology.Conflict, "OPERATION_RUNNING", fmt.Sprintf("operation %d (%s) is %s: wait until it has ended, or abort it", a.ID, a.Title, a.State), "operation", a.ID)
	}
	op, err := operationFromProto(pb.GetOperation())
	if err != nil {
		return topology.Refuse(topology.Invalid, "BAD_OPERATION", err.Error())
	}
	op.ID, op.State, op.StartedMillis, op.EndedMillis, op.MovedRecords, op.MovedBytes = d.nextOperation+1, Running, atMillis, 0, 0, 0
	for i := range op.Moves {
		op.Moves[i].Done = false
	}
	if op.OfNamespace() {
		ns := d.Topology.NamespaceByID(op.Namespace)
		if ns == nil || op.Reached(ns) || len(op.Moves) > 0 || len(op.Remove) > 0 || op.Kind == KindQuorums && (op.TargetW.IsZero() || op.TargetR.IsZero()) {
			return topology.Refuse(topology.Invalid, "NOTHING_TO_DO", "the operation changes neither N nor W nor R of a namespace")
		}
		for _, q := range []quorum.Spec{op.TargetW, op.TargetR} {
			if err := ns.Layout.Check(q, ns.N); err != nil {
				return topology.Refuse(topology.Invalid, "QUORUM_ABOVE_N", err.Error(), "n", ns.N)
			}
		}
		op.FromN, op.FromW, op.FromR = ns.N, ns.W, ns.R
	} else if len(op.Moves) == 0 && len(op.Remove) == 0 && op.Kind != KindConvert {
		return topology.Refuse(topology.Invalid, "NOTHING_TO_DO", "the operation has no moves and removes no node")
	}
	after, err := checkMoves(d.Topology, op.Moves)
	if err != nil {
		return err
	}
	for _, inc := range op.Remove {
		n := d.Topology.Node(inc)
		if n == nil {
			return topology.Refuse(topology.NotFound, "NODE_NOT_FOUND", fmt.Sprintf("there is no node #%d", inc), "incarnation", inc)
		}
		if v := slices.IndexFunc(after, func(slots []uint64) bool { return slices.Contains(slots, inc) }); v >= 0 {
			return topology.Refuse(topology.Invalid, "NODE_HAS_SLOTS", fmt.Sprintf("node %s, #%d, would still have a slot of vnode %d", n.Name, inc, v), "incarnation", inc)
		}
	}
	d.nextOperation = op.ID
	d.Operations = append(d.Operations, op)
	d.result.Operation = &d.Operations[len(d.Operations)-1]
	d.noted = true
	return nil
}

// checkMoves returns the nodes of all slots after some moves, or an error if the moves cannot be
// made in this order.
func checkMoves(t *topology.Topology, moves []Move) (after [][]uint64, _ error) {
	for i := range t.Ring {
		after = append(after, topology.Convert(t.Ring[i].Slots, func(s topology.Slot) uint64 { return cmp.Or(s.Incoming, s.Node) }))
	}
	layout := t.Settings.Layout()
	for _, m := range moves {
		bad := func(format string, args ...any) error {
			return topology.Refuse(topology.Invalid, "BAD_MOVE", fmt.Sprintf("vnode %d slot %d: ", m.Vnode, m.Slot)+fmt.Sprintf(format, args...), "vnode", m.Vnode)
		}
		if int(m.Vnode) >= len(after) || m.Slot < 0 || m.Slot >= len(after[m.Vnode]) {
			return nil, bad("there is no such slot")
		}
		nodes := after[m.Vnode]
		switch to := t.Node(m.To); {
		case nodes[m.Slot] != m.From:
			return nil, bad("the slot is on %s, not on %s", t.NodeName(nodes[m.Slot]), t.NodeName(m.From))
		case to == nil || to.Role != topology.Data:
			return nil, bad("%s is not a data node", t.NodeName(m.To))
		case leavesRegion(t, layout, m):
			return nil, bad("the slot belongs to region %s, and %s does not", layout.RegionOf(m.Slot), to.Name)
		case t.Resolve(to.Name).Incarnation != m.To: // its slots go to the new directory
			return nil, bad("#%d has replaced %s, #%d", t.Resolve(to.Name).Incarnation, to.Name, to.Incarnation)
		}
		for j, n := range nodes { // also as another data directory of the same node
			if n == m.To || j != m.Slot && t.NodeName(n) == t.NodeName(m.To) {
				return nil, bad("%s already has a slot of the vnode", t.NodeName(m.To))
			}
		}
		nodes[m.Slot] = m.To
	}
	return after, nil
}

// steerOperation changes the state of an operation.
func (d *draft) steerOperation(pb *topologyv1.SteerOperation, atMillis int64) error {
	op := d.Operation(pb.GetId())
	if op == nil {
		return topology.Refuse(topology.NotFound, "OPERATION_NOT_FOUND", fmt.Sprintf("there is no operation %d", pb.GetId()), "operation", pb.GetId())
	}
	next := OperationState(pb.GetState())
	d.result.Operation = op
	if op.State == next {
		return nil
	}
	if next == Done && op.OfNamespace() && !mayEnd(d.Topology, op) || !d.mayBecome(op, next) {
		return topology.Refuse(topology.Precondition, "OPERATION_STATE", fmt.Sprintf("operation %d is %s and cannot become %s", op.ID, op.State, next), "operation", op.ID, "state", op.State)
	}
	op.State, op.Failure = next, cmp.Or(pb.GetFailure(), op.Failure)
	d.noted = true
	if next.Ended() {
		op.EndedMillis = atMillis
		d.holdDrained(op)
		d.forgetEnded()
	}
	return nil
}

func (d *draft) mayBecome(op *Operation, next OperationState) bool {
	switch next {
	case Running:
		return op.State == Paused
	case Paused:
		return op.State == Running
	case Aborting:
		return op.State == Running || op.State == Paused
	case Done:
		return op.State == Running && op.Left() == 0
	case Aborted:
		return op.State == Aborting
	}
	return false
}

// forgetEnded forgets the oldest operations that have ended where there are too many.
func (d *draft) forgetEnded() {
	ended := count(d.Operations, func(o Operation) bool { return o.State.Ended() })
	keep := d.result.Operation.ID
	d.Operations = slices.DeleteFunc(d.Operations, func(o Operation) bool {
		if ended <= maxEnded || !o.State.Ended() {
			return false
		}
		ended--
		return true
	})
	d.result.Operation = d.Operation(keep)
}

// noteStep updates the moves of the active operation after a step of a vnode.
func (d *draft) noteStep(vnode uint32, old, next *topology.Vnode, pb *topologyv1.VnodeSlots) {
	op := d.Active()
	if op == nil {
		return
	}
	for j := range next.Slots {
		a, b := old.Slots[j], next.Slots[j]
		if a == b {
			continue
		}
		for k := range op.Moves {
			m := &op.Moves[k]
			if m.Vnode != vnode || m.Slot != j || m.Done {
				continue
			}
			if b.Phase != topology.Stable {
				if d.sameName(m.To, b.Incoming) {
					m.To = b.Incoming // the same, or the data directory that has replaced it
				}
			} else if b.Node == m.To && m.To != m.From {
				m.Done = true
				op.MovedRecords += pb.GetMovedRecords()
				op.MovedBytes += pb.GetMovedBytes()
			}
			break
		}
	}
}

// sameName reports whether two data directories belong to nodes of the same name.
func (d *draft) sameName(a, b uint64) bool {
	name := func(inc uint64) string {
		if n := find(d.Topology.Nodes, func(n topology.Node) bool { return n.Incarnation == inc }); n != nil {
			return n.Name
		}
		return ""
	}
	return name(a) == name(b)
}

// needs returns the active operation if it still has a move to a node, or 0.
func (d *draft) needs(incarnation uint64) uint64 {
	if op := d.Active(); op != nil && op.State != Aborting &&
		slices.ContainsFunc(op.Moves, func(m Move) bool { return !m.Done && m.To == incarnation }) {
		return op.ID
	}
	return 0
}

// Proto converts an operation to its wire form.
func (o Operation) Proto() *topologyv1.Operation {
	return &topologyv1.Operation{
		Id: o.ID, Kind: o.Kind, Title: o.Title, State: topologyv1.Operation_State(o.State), Remove: o.Remove,
		StartedMs: uint64(o.StartedMillis), EndedMs: uint64(o.EndedMillis), MovedRecords: o.MovedRecords, MovedBytes: o.MovedBytes,
		NamespaceId: o.Namespace, TargetN: uint32(o.TargetN), FromN: uint32(o.FromN),
		TargetWriteQuorum: o.TargetW.String(), TargetReadQuorum: o.TargetR.String(), FromWriteQuorum: o.FromW.String(), FromReadQuorum: o.FromR.String(),
		Moves: topology.Convert(o.Moves, Move.Proto), FromFeed: o.FromFeed.Proto(), TargetFeed: o.TargetFeed.Proto(), TotalBytes: o.TotalBytes, Failure: o.Failure,
	}
}

// Proto converts a move to its wire form.
func (m Move) Proto() *topologyv1.Move {
	return &topologyv1.Move{Vnode: m.Vnode, Slot: uint32(m.Slot), From: m.From, To: m.To, Done: m.Done}
}

func operationFromProto(pb *topologyv1.Operation) (Operation, error) {
	o := Operation{
		ID: pb.GetId(), Kind: pb.GetKind(), Title: pb.GetTitle(), State: OperationState(pb.GetState()), Remove: slices.Clone(pb.GetRemove()),
		StartedMillis: int64(pb.GetStartedMs()), EndedMillis: int64(pb.GetEndedMs()), MovedRecords: pb.GetMovedRecords(), MovedBytes: pb.GetMovedBytes(),
		Namespace: pb.GetNamespaceId(), TargetN: int(pb.GetTargetN()), FromN: int(pb.GetFromN()),
		FromFeed: topology.FeedFromProto(pb.GetFromFeed()), TargetFeed: topology.FeedFromProto(pb.GetTargetFeed()), TotalBytes: pb.GetTotalBytes(), Failure: pb.GetFailure(),
		Moves: topology.Convert(pb.GetMoves(), func(m *topologyv1.Move) Move {
			return Move{Vnode: m.GetVnode(), Slot: int(m.GetSlot()), From: m.GetFrom(), To: m.GetTo(), Done: m.GetDone()}
		}),
	}
	for i, text := range []string{pb.GetTargetWriteQuorum(), pb.GetTargetReadQuorum(), pb.GetFromWriteQuorum(), pb.GetFromReadQuorum()} {
		spec, err := quorum.Parse(text)
		if err != nil {
			return o, fmt.Errorf("operation %d: %w", o.ID, err)
		}
		*[]*quorum.Spec{&o.TargetW, &o.TargetR, &o.FromW, &o.FromR}[i] = spec
	}
	return o, nil
}
