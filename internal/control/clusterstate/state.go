// Package clusterstate is the replicated state machine of the orchestrators. Its State holds the topology, operations,
// provisions, conditions, the history, and earlier versions of settings and rights. State.Apply validates and applies a
// command deterministically, so every orchestrator gets the same result. The package never proposes a command and does no
// I/O: see packages orchestrator and raftgroup. Nodes and clients do not depend on it. DESIGN.md of package topology
// describes both.
package clusterstate

import (
	"fmt"
	"maps"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// Change is an entry of the cluster's history.
type Change struct {
	// Number is one more than that of the previous change.
	Number uint64
	Epoch  uint64
	// AtMillis is milliseconds since 1970 by the proposing orchestrator's clock.
	AtMillis            int64
	Subject, Name, What string
	// By is the user who asked for the change. It is empty if the orchestrators decided on it, or if
	// it is not known who asked.
	By string
	// Facts may be nil, and are never changed.
	Facts *topologyv1.ChangeFacts
}

// boot is the last start of a node that has registered.
type boot struct {
	count uint64
	id    string
}

// State is what the orchestrators agree on: the topology, and what only they need to know. It is
// immutable. A nil *State is the state before the cluster was founded.
//
// Invariant NoReuse: nextIncarnation only grows, and every incarnation in the topology is below it.
type State struct {
	Topology *topology.Topology
	// History holds the newest changes, oldest first.
	History []Change
	// Operations are the newest that have ended, oldest first, and those that have not.
	Operations []Operation
	// Provisions are the active ones and the newest that have ended, oldest first.
	Provisions []Provision
	// Health is the last health that the leader recorded, of the nodes that it has probed.
	Health []FoundHealth
	// SettingsVersions are the newest versions of the settings, oldest first. The last is in use.
	SettingsVersions []SettingsVersion
	// AccessVersions are the newest changes of who may do what, oldest first.
	AccessVersions []AccessVersion
	// Conditions hold at present.
	Conditions []Condition
	// ScaledUpMillis and ScaledDownMillis are when the orchestrators last decided to have more
	// nodes, and fewer, in milliseconds since 1970.
	ScaledUpMillis, ScaledDownMillis int64
	// Losses are the losses of data that people accepted, oldest first.
	Losses          []Loss
	checkpoints     []*topologyv1.Checkpoint
	pairs           []*topologyv1.Pair
	heldBack        []uint64
	lastChange      uint64
	nextProvision   uint64
	lastNodeNumber  uint64
	nextIncarnation uint64
	nextNamespace   uint32
	nextOperation   uint64
	boots           map[uint64]boot
}

// Result is what a command returns to the orchestrator that proposed it.
type Result struct {
	Epoch uint64
	// Incarnation is set by a registration.
	Incarnation uint64
	// Namespace is set by a command that creates or updates a namespace.
	Namespace *topology.Namespace
	// Operation is set by a command that starts an operation or changes its state.
	Operation *Operation
}

// Apply returns the state after a command. A refused command changes nothing, and returns a
// *Refusal. A command without mutations only raises the epoch, which makes every node check the
// topology that it has. Apply is deterministic.
func (s *State) Apply(cmd *topologyv1.Command) (*State, Result, error) {
	if s == nil {
		return foundFrom(cmd)
	}
	if want := cmd.GetExpectEpoch(); want != 0 && want != s.Topology.Epoch {
		return s, Result{}, topology.Refuse(topology.Conflict, topology.ReasonEpochChanged,
			fmt.Sprintf("the topology has changed: the request was made for epoch %s, and the topology is at epoch %s", topology.EpochString(want), topology.EpochString(s.Topology.Epoch)),
			"epoch", s.Topology.Epoch, "expected_epoch", want)
	}
	next := s.draft()
	d := draft{State: next, changed: len(cmd.GetMutations()) == 0}
	for _, m := range cmd.GetMutations() {
		if err := d.mutate(m, cmd.GetChange()); err != nil {
			return s, Result{}, err
		}
	}
	if c := cmd.GetAccess(); c != nil {
		d.changeAccess(c, cmd.GetChange())
	}
	if version := topology.Version(cmd.GetLevel()); version > next.Topology.Version {
		next.Topology.Version, d.changed = version, true
	}
	d.followLayout()
	if !d.changed {
		next.Topology.Epoch = s.Topology.Epoch
	}
	if d.settings {
		next.keepSettings(int64(cmd.GetChange().GetAtMs()), cmd.GetChange().GetWhat())
	}
	if d.changed || d.noted {
		next.note(d.withFacts(cmd))
	}
	if err := next.Topology.Finish(); err != nil {
		return s, Result{}, topology.Refuse(topology.Invalid, "INVALID_TOPOLOGY", err.Error())
	}
	next.forgetCopiers()
	d.result.Epoch = next.Topology.Epoch
	if d.result.Namespace != nil {
		d.result.Namespace = next.Topology.NamespaceByID(d.result.Namespace.ID)
	}
	return next, d.result, nil
}

// foundFrom applies the first command, which founds the cluster or begins a recovery.
func foundFrom(cmd *topologyv1.Command) (*State, Result, error) {
	if len(cmd.GetMutations()) == 1 && cmd.GetMutations()[0].GetRecover() != nil {
		s, err := StateFromProto(cmd.GetMutations()[0].GetRecover().GetState())
		if err != nil {
			return nil, Result{}, topology.Refuse(topology.Invalid, "INVALID_TOPOLOGY", err.Error())
		}
		return s, Result{Epoch: s.Topology.Epoch}, nil
	}
	if len(cmd.GetMutations()) != 1 || cmd.GetMutations()[0].GetFound() == nil {
		return nil, Result{}, topology.Refuse(topology.Precondition, "NOT_FOUNDED", "the cluster has not been founded yet: that takes all of its orchestrators")
	}
	f := cmd.GetMutations()[0].GetFound()
	s := &State{
		Topology: &topology.Topology{
			ClusterID:     f.GetClusterId(),
			Epoch:         1,
			Vnodes:        f.GetVnodes(),
			FoundingNodes: int(f.GetFoundingNodes()),
			Version:       topology.Version(cmd.GetLevel()),
			Settings:      topology.SettingsFromProto(f.GetSettings()),
		},
		nextIncarnation: 1,
		nextNamespace:   topology.FoundingNamespaceID,
		boots:           map[uint64]boot{},
	}
	s.Topology.Settings.Version = 1
	s.keepSettings(int64(cmd.GetChange().GetAtMs()), "as the cluster was founded")
	s.note(cmd.GetChange())
	if err := s.Topology.Finish(); err != nil {
		return nil, Result{}, topology.Refuse(topology.Invalid, "INVALID_TOPOLOGY", err.Error())
	}
	return s, Result{Epoch: 1}, nil
}

// draft returns a copy with the next epoch, which shares no memory that a command changes.
func (s *State) draft() *State {
	next := *s
	next.Topology = s.Topology.Draft()
	next.History = slices.Clone(s.History)
	next.Operations = slices.Clone(s.Operations)
	for i := range next.Operations {
		next.Operations[i].Moves = slices.Clone(next.Operations[i].Moves)
	}
	next.Provisions = slices.Clone(s.Provisions)
	next.Health = slices.Clone(s.Health)
	next.SettingsVersions = slices.Clone(s.SettingsVersions)
	next.Conditions = slices.Clone(s.Conditions)
	next.Losses = slices.Clone(s.Losses)
	next.heldBack = slices.Clone(s.heldBack)
	next.boots = make(map[uint64]boot, len(s.boots)+1)
	maps.Copy(next.boots, s.boots)
	return &next
}

// find returns the first element that meets a condition, or nil.
func find[E any](all []E, meets func(E) bool) *E {
	if i := slices.IndexFunc(all, meets); i >= 0 {
		return &all[i]
	}
	return nil
}

// count returns how many elements meet a condition.
func count[E any](all []E, meets func(E) bool) (n int) {
	for _, e := range all {
		if meets(e) {
			n++
		}
	}
	return n
}

// SubjectMove is the subject of the history's entries on moves, of which a change of the ring has
// many.
const SubjectMove = "move"

// How many entries the history keeps of moves, and of everything else.
const (
	maxMoveChanges = 300
	maxChanges     = 1000
)

// note appends to the history. If it has too many entries, it loses the oldest on moves or the
// oldest on anything else, so that moves do not push out the entry that says why they were made.
func (s *State) note(c *topologyv1.Change) {
	if c == nil {
		return
	}
	s.lastChange++
	entry := changeFromProto(c)
	entry.Number, entry.Epoch = s.lastChange, s.Topology.Epoch
	s.History = append(s.History, entry)
	moves := count(s.History, func(c Change) bool { return c.Subject == SubjectMove })
	if moves > maxMoveChanges || len(s.History)-moves > maxChanges {
		oldest := slices.IndexFunc(s.History, func(c Change) bool { return (c.Subject == SubjectMove) == (moves > maxMoveChanges) })
		s.History = slices.Delete(s.History, oldest, oldest+1)
	}
}

// draft is a state while a command is applied to it.
type draft struct {
	*State
	// changed is set when the topology changes, noted when only the rest of the state does.
	changed, noted bool
	// settings is set when the settings change.
	settings bool
	result   Result
}

func (d *draft) mutate(m *topologyv1.Mutation, change *topologyv1.Change) error {
	atMillis := int64(change.GetAtMs())
	switch m := m.GetKind().(type) {
	case *topologyv1.Mutation_Found, *topologyv1.Mutation_Recover:
		return topology.Refuse(topology.Exists, "ALREADY_FOUNDED", "the cluster was founded before")
	case *topologyv1.Mutation_Register:
		return d.register(m.Register)
	case *topologyv1.Mutation_SetRing:
		d.setRing(m.SetRing)
		return nil
	case *topologyv1.Mutation_CreateNamespace:
		return d.createNamespace(m.CreateNamespace)
	case *topologyv1.Mutation_UpdateNamespace:
		return d.updateNamespace(m.UpdateNamespace)
	case *topologyv1.Mutation_DropNamespace:
		return d.dropNamespace(m.DropNamespace, change)
	case *topologyv1.Mutation_SetOrchestrators:
		d.setOrchestrators(m.SetOrchestrators)
		return nil
	case *topologyv1.Mutation_SetLinks:
		d.setLinks(m.SetLinks)
		return nil
	case *topologyv1.Mutation_SetCheckpoint:
		d.setCheckpoint(m.SetCheckpoint)
		return nil
	case *topologyv1.Mutation_SetPair:
		d.setPair(m.SetPair)
		return nil
	case *topologyv1.Mutation_SetVnodes:
		return d.setVnodes(m.SetVnodes)
	case *topologyv1.Mutation_SetCopies:
		return d.setCopies(m.SetCopies)
	case *topologyv1.Mutation_HoldBack:
		return d.holdBack(m.HoldBack)
	case *topologyv1.Mutation_RemoveNodes:
		return d.removeNodes(m.RemoveNodes)
	case *topologyv1.Mutation_StartOperation:
		return d.startOperation(m.StartOperation, atMillis)
	case *topologyv1.Mutation_SteerOperation:
		return d.steerOperation(m.SteerOperation, atMillis)
	case *topologyv1.Mutation_FindHealth:
		return d.recordHealth(m.FindHealth, atMillis)
	case *topologyv1.Mutation_AskProvision:
		return d.askProvision(m.AskProvision, atMillis)
	case *topologyv1.Mutation_SteerProvision:
		return d.steerProvision(m.SteerProvision, atMillis)
	case *topologyv1.Mutation_NoteScaling:
		d.noteScaling(m.NoteScaling.GetUp(), atMillis)
		return nil
	case *topologyv1.Mutation_SetCondition:
		d.setCondition(m.SetCondition, atMillis)
		return nil
	case *topologyv1.Mutation_AcceptLoss:
		return d.acceptLoss(m.AcceptLoss, atMillis)
	case *topologyv1.Mutation_SetSettings:
		d.setSettings(m.SetSettings)
		return nil
	}
	return topology.Refuse(topology.Invalid, "UNKNOWN_MUTATION", "this orchestrator does not know the kind of change: upgrade all orchestrators first")
}

// register admits a data directory as a node, or records another start of a node.
func (d *draft) register(r *topologyv1.Register) error {
	n := topology.NodeFromProto(r.GetNode())
	if err := topology.CheckName("node", n.Name); err != nil {
		return topology.Refuse(topology.Invalid, "BAD_NAME", err.Error(), "name", n.Name)
	}
	if err := topology.CheckName("zone", n.Zone); err != nil {
		return topology.Refuse(topology.Invalid, "BAD_NAME", err.Error(), "name", n.Zone)
	}
	if err := d.checkRegion(&n); err != nil {
		return err
	}
	i := slices.IndexFunc(d.Topology.Nodes, func(o topology.Node) bool { return o.DataID == n.DataID })
	if i < 0 {
		return d.admit(n, r)
	}
	known := d.Topology.Nodes[i]
	if known.LostEpoch != 0 {
		return topology.Refuse(topology.Precondition, "NODE_REMOVED",
			fmt.Sprintf("data directory #%d of node %s was given up for lost in epoch %s, and other nodes hold its records now: to join again, start the node with an empty data directory", known.Incarnation, known.Name, topology.EpochString(known.LostEpoch)),
			"incarnation", known.Incarnation)
	}
	if n.Incarnation != 0 && n.Incarnation != known.Incarnation {
		return topology.Refuse(topology.Precondition, "INCARNATION_MISMATCH",
			fmt.Sprintf("the data directory says that it is #%d, but the cluster knows it as #%d", n.Incarnation, known.Incarnation),
			"incarnation", known.Incarnation)
	}
	if n.Role != known.Role {
		return topology.Refuse(topology.Precondition, "ROLE_CHANGED",
			fmt.Sprintf("node %s has role %s, and cannot change it to %s: use an empty data directory", known.Name, known.Role, n.Role),
			"role", known.Role)
	}
	b := d.boots[known.Incarnation]
	if r.GetBoot() < b.count || r.GetBoot() == b.count && r.GetBootId() != b.id {
		return topology.Refuse(topology.Precondition, "BOOT_REGRESSION",
			fmt.Sprintf("the data directory of node %s is an old copy: it is at start %d, and start %d has registered before. Using it would undo acknowledged writes. Start the node with an empty data directory", known.Name, r.GetBoot(), b.count),
			"boot", r.GetBoot(), "known_boot", b.count)
	}
	d.boots[known.Incarnation] = boot{r.GetBoot(), r.GetBootId()}
	n.Incarnation = known.Incarnation
	if n != known {
		d.Topology.Nodes[i] = n
		d.changed = true
	}
	d.result.Incarnation = n.Incarnation
	return nil
}

// admit gives a new data directory its incarnation.
func (d *draft) admit(n topology.Node, r *topologyv1.Register) error {
	if n.Incarnation != 0 {
		return topology.Refuse(topology.Precondition, "NODE_REMOVED",
			fmt.Sprintf("data directory #%d was removed from this cluster: to join again, start the node with an empty data directory", n.Incarnation),
			"incarnation", n.Incarnation)
	}
	if n.DataID == "" || n.Address == "" || n.Role != topology.Data && n.Role != topology.Reporting {
		return topology.Refuse(topology.Invalid, "BAD_REGISTRATION", "a registration needs a data identity, an address and a role")
	}
	n.Incarnation = d.nextIncarnation
	d.nextIncarnation++
	if i := slices.IndexFunc(d.Topology.Nodes, func(o topology.Node) bool { return o.Name == n.Name }); i >= 0 && mutant.On("duplicate-incarnation") {
		n.Incarnation = d.Topology.Nodes[i].Incarnation
		d.Topology.Nodes[i] = n
	} else {
		d.Topology.Nodes = append(d.Topology.Nodes, n)
	}
	d.boots[n.Incarnation] = boot{r.GetBoot(), r.GetBootId()}
	d.result.Incarnation = n.Incarnation
	d.changed = true
	return nil
}

// setRing replaces the slots of every vnode. Vnodes whose slots stay the same keep their epoch.
func (d *draft) setRing(r *topologyv1.SetRing) {
	old := d.Topology.Ring
	d.Topology.Ring = make([]topology.Vnode, 0, len(r.GetRing()))
	for i, pb := range r.GetRing() {
		v := topology.VnodeFromProto(pb)
		v.ChangedEpoch = d.Topology.Epoch
		for j := range v.Slots {
			if s := &v.Slots[j]; s.Incoming != 0 && s.Since == 0 {
				s.Since = d.Topology.Epoch
			}
		}
		if i < len(old) {
			v.Copies = old[i].Copies
		}
		if i < len(old) && slices.Equal(old[i].Slots, v.Slots) {
			v = old[i]
		} else {
			d.changed = true
		}
		d.Topology.Ring = append(d.Topology.Ring, v)
	}
}

func (d *draft) setOrchestrators(s *topologyv1.SetOrchestrators) {
	next := topology.Convert(s.GetOrchestrators(), topology.OrchestratorFromProto)
	if !slices.Equal(next, d.Topology.Orchestrators) {
		d.Topology.Orchestrators = next
		d.changed = true
	}
}

// Starts returns how often a node had started when it last registered.
func (s *State) Starts(incarnation uint64) uint64 { return s.boots[incarnation].count }
