// Package topology is the cluster map, which every process needs: nodes, vnodes with their slots, namespaces, settings and
// rights, versioned by an epoch. A Topology is immutable: every change makes a new one. The package also computes the deltas
// that distribute it. It does no I/O, and package clusterstate decides which topology comes next. See DESIGN.md.
package topology

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/ring"
)

// Role says what a node does.
type Role uint8

// The roles. Their numbers are those of the wire format.
const (
	Data Role = iota + 1
	Reporting
)

// String names a role.
func (r Role) String() string { return Word("role", r, roleNames) }

var roleNames = []string{Data: "data", Reporting: "reporting"}

// Node is a registered data directory with the process that serves it.
type Node struct {
	// Incarnation identifies the data directory; it is never reused.
	Incarnation uint64
	Name        string
	Zone        string
	// Region is empty in most clusters.
	Region string
	Role   Role
	// Address is the host:port of the gRPC server, AdminAddress that of the admin
	// HTTP server, GossipAddress that of the gossip listener.
	Address       string
	AdminAddress  string
	GossipAddress string
	// DataID is drawn once when the data directory is made.
	DataID string
	// LostEpoch is the epoch in which the node was given up for lost, or 0.
	LostEpoch uint64
}

// Phase is how far the move of a slot has come.
type Phase uint8

// The phases. Their numbers are those of the wire format.
const (
	// Stable: no move; the slot's node is written and read.
	Stable Phase = iota + 1
	// WriteBothReadOld: the incoming node is being filled.
	WriteBothReadOld
	// WriteBothReadNew: the incoming node is complete.
	WriteBothReadNew
	// WriteNewReadNone: the old node is dead and the incoming one is being filled.
	WriteNewReadNone
)

// String names a phase.
func (p Phase) String() string {
	return Word("phase", p, []string{
		Stable: "stable", WriteBothReadOld: "write both, read old", WriteBothReadNew: "write both, read new", WriteNewReadNone: "write new, read none",
	})
}

// Slot is one replica position of a vnode. Node and Incoming are incarnations. Incoming and Since
// are 0 unless the slot moves.
type Slot struct {
	Node     uint64
	Incoming uint64
	Phase    Phase
	// Since is the epoch in which the move began. It tells this move from a later one of the slot.
	Since uint64
}

// Quorum returns the slot as requests see it.
func (s Slot) Quorum() quorum.Slot {
	switch s.Phase {
	case Stable:
		return quorum.Slot{Write: [2]uint64{s.Node}, Read: s.Node}
	case WriteBothReadOld:
		if mutant.On("wrong-phase-read") {
			return quorum.Slot{Write: [2]uint64{s.Node, s.Incoming}, Read: s.Incoming}
		}
		return quorum.Slot{Write: [2]uint64{s.Node, s.Incoming}, Read: s.Node}
	case WriteBothReadNew:
		return quorum.Slot{Write: [2]uint64{s.Node, s.Incoming}, Read: s.Incoming}
	case WriteNewReadNone:
		return quorum.Slot{Write: [2]uint64{s.Incoming}}
	}
	panic(fmt.Sprintf("topology: slot in %s (invariant OnlyOwnersServe)", s.Phase))
}

// Vnode is a slice of the ring with its replicas.
type Vnode struct {
	// Slots is ordered; a namespace of N replicas uses the first N.
	Slots []Slot
	// ChangedEpoch is the epoch in which the slots last changed, or copies in a way that requests
	// have to know of.
	ChangedEpoch uint64
	// Copies is what reporting nodes hold, in order of namespace and node.
	Copies []Copy
	// index computes these: the slots as requests see them, and the vnode's part of the topology's
	// checksum.
	quorum []quorum.Slot
	sum    uint64
}

// Limits that are not settings.
const (
	MaxKeyBytes  = 4 << 10
	HardMaxValue = 16 << 20
	HardMaxBatch = 32 << 20
	// GenerationShift is how many bits of an epoch or incarnation are below its generation.
	GenerationShift  = 48
	maxNameBytes     = 63
	DefaultNamespace = "default"
	// FoundingNamespaceID is the identifier of the namespace that a new cluster has.
	FoundingNamespaceID = 1
)

// Orchestrator is one process of the control plane.
type Orchestrator struct {
	Name, Address, AdminAddress, GossipAddress string
}

// Topology is the agreed state of the cluster. It is immutable: make one with FromProto, or by
// applying commands to a clusterstate.State.
//
// Invariant DistinctReplicas: every vnode has as many slots as the largest N in use, on distinct
// nodes.
type Topology struct {
	ClusterID     string
	Epoch         uint64
	Vnodes        uint32
	FoundingNodes int
	Version       Version
	// Nodes are in order of incarnation, Namespaces in order of identifier. Ring is empty until the
	// ring has formed. Topologies that follow each other share memory.
	Nodes         []Node
	Ring          []Vnode
	Namespaces    []Namespace
	Settings      Settings
	Orchestrators []Orchestrator
	// Links are those with other clusters. Only operators see them, and only processes their tokens.
	Links []Link
	// Access says who may do what. It is nil if nobody was ever named, and where a user gets the
	// topology: see SeenBy.
	Access *Access
	// Partial is set in what SeenBy returns for a user who does not get everything.
	Partial bool
	// Recovery identifies the recovery of the control plane that began this generation. It is empty
	// in the first generation.
	Recovery string

	byIncarnation map[uint64]*Node
	namespaces    *namespaceIndex
	// holders is nil while the topology is being changed.
	holders *holders
	// shardProposers has the result of spreadProposers for the identifiers of sharded namespaces.
	shardProposers *sync.Map
	// userViews has what users see of the topology.
	userViews *userViews
	// ringSum and restSum are parts of the checksum; see sum. rest is what restSum was made of.
	ringSum, restSum uint64
	rest             *encodedRest
}

// EpochString writes an epoch for people: 42, or 1.42 in generation 1, which began when the control
// plane was recovered.
func EpochString(epoch uint64) string {
	number := epoch & (1<<GenerationShift - 1)
	if g := Generation(epoch); g > 0 {
		return fmt.Sprintf("%d.%d", g, number)
	}
	return strconv.FormatUint(number, 10)
}

// Draft returns a copy for the next epoch, which may be changed until Finish is called. The copy shares
// the slots and copies of its vnodes, and its namespaces: replace a whole Vnode, and all of Namespaces.
func (t *Topology) Draft() *Topology {
	next := *t
	next.holders = nil
	next.Epoch++
	next.Nodes = slices.Clone(t.Nodes)
	next.Ring = slices.Clone(t.Ring)
	next.Orchestrators = slices.Clone(t.Orchestrators)
	return &next
}

// Reindex lets the lookups of a draft find what has changed so far. It remains a draft.
func (t *Topology) Reindex() {
	t.index()
	t.holders = nil
}

// Finish makes a draft a topology that can be shared, and returns an error that names the first broken
// rule.
func (t *Topology) Finish() error {
	t.index()
	return t.validate()
}

// index builds the indexes for lookups, before the topology is shared. Vnodes that an earlier
// topology has indexed at the same place of its ring keep their index.
func (t *Topology) index() {
	t.indexRest()
	t.ringSum = 0
	for i := range t.Ring {
		v := &t.Ring[i]
		if v.quorum == nil {
			v.index(i)
		}
		t.ringSum += v.sum
	}
}

// indexRest builds the indexes of everything except the vnodes.
func (t *Topology) indexRest() {
	t.holders, t.userViews, t.shardProposers = &holders{}, &userViews{}, &sync.Map{}
	t.byIncarnation = make(map[uint64]*Node, len(t.Nodes))
	for i := range t.Nodes {
		t.byIncarnation[t.Nodes[i].Incarnation] = &t.Nodes[i]
	}
	t.namespaces = t.namespaces.next(t.Namespaces)
	t.Namespaces = slices.Clip(t.Namespaces) // an append must not write to memory that topologies share
	t.rest = t.encodeRest()
	t.restSum = t.rest.sumWith(t.namespaces)
}

// index builds the index of the vnode at a place of the ring.
func (v *Vnode) index(at int) {
	v.quorum = make([]quorum.Slot, len(v.Slots))
	for j, s := range v.Slots {
		v.quorum[j] = s.Quorum()
	}
	v.sum = v.sumAt(at)
}

// Formed reports whether the ring has formed: the vnodes have slots.
func (t *Topology) Formed() bool { return len(t.Ring) > 0 }

// Node returns the node of an incarnation, or nil.
func (t *Topology) Node(incarnation uint64) *Node { return t.byIncarnation[incarnation] }

// NodeName returns the name of an incarnation, or "#17" when it is unknown.
func (t *Topology) NodeName(incarnation uint64) string {
	if n := t.Node(incarnation); n != nil {
		return n.Name
	}
	return "#" + strconv.FormatUint(incarnation, 10)
}

// Resolve finds a node by its name, or by its incarnation written "#17". If several have the name,
// it returns the newest. It returns nil if there is none.
func (t *Topology) Resolve(name string) *Node {
	if digits, ok := strings.CutPrefix(name, "#"); ok {
		inc, err := strconv.ParseUint(digits, 10, 64)
		if err != nil {
			return nil
		}
		return t.Node(inc)
	}
	for i := len(t.Nodes) - 1; i >= 0; i-- {
		if t.Nodes[i].Name == name {
			return &t.Nodes[i]
		}
	}
	return nil
}

// VnodeOf returns the vnode of a key, which is that of its partition key. A nil namespace stands for one without a partition rule.
// REQUIRES: t.Formed().
func (t *Topology) VnodeOf(ns *Namespace, key []byte) uint32 {
	if ns != nil && ns.ShardVnodes != "" {
		return ns.ShardVnodes.Of(ns.Partition.ShardOf(key))
	}
	if ns != nil {
		key, _ = ns.Partition.Of(key)
	}
	return ring.VnodeOf(ring.TokenOf(key), t.Vnodes)
}

// Slots returns the slots that a namespace of n replicas uses of a vnode. The
// result is shared and must not be changed.
// It has fewer than n slots if the namespace is from an earlier topology with a wider ring.
// REQUIRES: t.Formed().
func (t *Topology) Slots(vnode uint32, n int) []quorum.Slot {
	slots := t.Ring[vnode].quorum
	n = min(n, len(slots))
	return slots[:n:n]
}

// Owns reports whether a node holds a vnode's records of a namespace with n replicas, as the
// present or the incoming node of a slot.
func (t *Topology) Owns(incarnation uint64, vnode uint32, n int) bool {
	if int(vnode) >= len(t.Ring) {
		return false
	}
	v := &t.Ring[vnode]
	for _, s := range v.quorum[:min(n, len(v.quorum))] {
		if s.Write[0] == incarnation || s.Write[1] == incarnation || s.Read == incarnation {
			return true
		}
	}
	return false
}

// NodesWhere returns the nodes that meet a condition, in order of incarnation.
func (t *Topology) NodesWhere(meets func(*Node) bool) (out []*Node) {
	for i := range t.Nodes {
		if n := &t.Nodes[i]; meets(n) {
			out = append(out, n)
		}
	}
	return out
}

// DataNodes returns how many data nodes are registered.
func (t *Topology) DataNodes() int {
	return len(t.NodesWhere(func(n *Node) bool { return n.Role == Data }))
}

// Members returns the data nodes that have a slot, in order of incarnation. The other data nodes
// are spares.
func (t *Topology) Members() []*Node {
	h := t.findHolders()
	return t.NodesWhere(func(n *Node) bool { return h.has[n.Incarnation] })
}

// HasDataOn reports whether a node has a slot, is being given one, or has a copy for reports.
func (t *Topology) HasDataOn(incarnation uint64) bool {
	h := t.findHolders()
	return h.has[incarnation] || h.gets[incarnation]
}

// holders are the nodes that have slots, and those that are being given slots or have copies for
// reports. They are found at the first use.
type holders struct {
	once      sync.Once
	has, gets map[uint64]bool
	// sharers are the results of Sharers.
	sharersOnce sync.Once
	sharers     map[uint64][]uint64
}

func (h *holders) find(ring []Vnode) {
	h.has, h.gets = map[uint64]bool{}, map[uint64]bool{}
	for i := range ring {
		for _, s := range ring[i].Slots {
			h.has[s.Node] = true
			if s.Incoming != 0 {
				h.gets[s.Incoming] = true
			}
		}
		for _, c := range ring[i].Copies {
			h.gets[c.Node] = true
		}
	}
}

// findHolders returns the holders. While t is being changed, they are computed again each time.
func (t *Topology) findHolders() *holders {
	h := t.holders
	if h == nil {
		h = &holders{}
	}
	h.once.Do(func() { h.find(t.Ring) })
	return h
}

// SlotCounts returns how many of the first n slots of all vnodes each node has.
func (t *Topology) SlotCounts(n int) map[uint64]int {
	counts := make(map[uint64]int, len(t.Nodes))
	for i := range t.Ring {
		for _, s := range t.Ring[i].Slots[:min(n, len(t.Ring[i].Slots))] {
			counts[s.Node]++
		}
	}
	return counts
}

// Imbalance returns the most slots of a node over the mean: 1 is even, 0 means that there is no
// ring. Spares do not count.
func (t *Topology) Imbalance() float64 {
	sum, most := 0, 0
	counts := t.SlotCounts(quorum.MaxN)
	for _, n := range counts {
		sum, most = sum+n, max(most, n)
	}
	if sum == 0 {
		return 0
	}
	return float64(most*len(counts)) / float64(sum)
}

// validate returns an error that names the first broken rule.
func (t *Topology) validate() error {
	if err := t.validateRest(); err != nil {
		return err
	}
	width := t.Width()
	for i := range t.Ring {
		if err := t.validateVnode(i, width); err != nil {
			return err
		}
	}
	return nil
}

// validateRest checks everything except the vnodes.
func (t *Topology) validateRest() error {
	if err := ring.CheckVnodes(t.Vnodes); err != nil {
		return err
	}
	if err := t.Settings.Validate(); err != nil {
		return err
	}
	if !slices.IsSortedFunc(t.Nodes, func(a, b Node) int { return cmp.Compare(a.Incarnation, b.Incarnation) }) {
		return errors.New("nodes are not in order of incarnation")
	}
	if len(t.Ring) != 0 && len(t.Ring) != int(t.Vnodes) {
		return fmt.Errorf("the ring has %d vnodes, want %d", len(t.Ring), t.Vnodes)
	}
	return t.namespaces.err
}

// validateVnode checks invariant DistinctReplicas for one vnode.
func (t *Topology) validateVnode(i, width int) error {
	slots := t.Ring[i].Slots
	if len(slots) < width || len(slots) > quorum.MaxN {
		return fmt.Errorf("vnode %d has %d slots, want at least %d (invariant DistinctReplicas)", i, len(slots), width)
	}
	var seen []uint64
	for j, s := range slots {
		moving := s.Phase == WriteBothReadOld || s.Phase == WriteBothReadNew || s.Phase == WriteNewReadNone
		if !moving && s.Phase != Stable {
			return fmt.Errorf("vnode %d slot %d: unknown %s", i, j, s.Phase)
		}
		empty := s.Node == s.Incoming // the node begins without records
		if moving != (s.Incoming != 0) || moving != (s.Since != 0) || empty && s.Phase != WriteNewReadNone {
			return fmt.Errorf("vnode %d slot %d: phase %q with incoming node %d since epoch %d", i, j, s.Phase, s.Incoming, s.Since)
		}
		nodes := []uint64{s.Node, s.Incoming}
		if !moving || empty {
			nodes = nodes[:1]
		}
		for _, n := range nodes {
			node := t.Node(n)
			dead := n == s.Node && s.Phase == WriteNewReadNone && !empty
			if node == nil && !dead {
				return fmt.Errorf("vnode %d slot %d: node #%d is not registered", i, j, n)
			}
			if node != nil && node.Role != Data {
				return fmt.Errorf("vnode %d slot %d: node %s is not a data node", i, j, node.Name)
			}
			if slices.Contains(seen, n) {
				return fmt.Errorf("vnode %d: node #%d has two slots (invariant DistinctReplicas)", i, n)
			}
			seen = append(seen, n)
		}
	}
	return t.validateCopies(i)
}

// CheckName returns an error unless a name is 1 to 63 letters, digits, dots, dashes or underscores,
// and begins with a letter or digit. The error says what kind of name it is.
func CheckName(kind, name string) error {
	ok := len(name) >= 1 && len(name) <= maxNameBytes
	for i := 0; ok && i < len(name); i++ {
		c := name[i]
		alnum := c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c >= '0' && c <= '9'
		ok = alnum || i > 0 && (c == '.' || c == '-' || c == '_')
	}
	if !ok {
		return fmt.Errorf("bad %s name %q: want 1 to %d letters, digits, dots, dashes or underscores, beginning with a letter or digit", kind, name, maxNameBytes)
	}
	return nil
}
