package topology

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/cespare/xxhash/v2"
	"google.golang.org/protobuf/proto"

	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// ErrOtherBase is the error of a delta that was not made for the receiver's topology. The receiver
// then asks for the whole topology.
var ErrOtherBase = errors.New("the difference was not made for the topology that is known here")

// Diff returns the difference between two topologies, or nil if the whole of next has to be sent:
// old is nil, or a part differs that deltas do not contain, as when the ring forms or a generation
// begins.
func Diff(old, next *Topology) *topologyv1.TopologyDelta {
	if old == nil || old.ClusterID != next.ClusterID || old.Epoch >= next.Epoch || old.Vnodes != next.Vnodes || old.Recovery != next.Recovery ||
		old.FoundingNodes != next.FoundingNodes || old.Version != next.Version || len(old.Ring) != len(next.Ring) || !slices.Equal(old.Links, next.Links) ||
		len(next.Orchestrators) == 0 && len(old.Orchestrators) > 0 || next.Access == nil && old.Access != nil || next.Partial != old.Partial {
		return nil
	}
	d := &topologyv1.TopologyDelta{ClusterId: next.ClusterID, BaseEpoch: old.Epoch, Epoch: next.Epoch, Sum: next.sum()}
	for i := range next.Nodes {
		n := &next.Nodes[i]
		if o := old.Node(n.Incarnation); o == nil || *o != *n {
			d.Nodes = append(d.Nodes, n.Proto())
		}
	}
	for i := range old.Nodes {
		if inc := old.Nodes[i].Incarnation; next.Node(inc) == nil {
			d.RemovedNodes = append(d.RemovedNodes, inc)
		}
	}
	if len(next.Ring) > 0 && &next.Ring[0] != &old.Ring[0] {
		for i := range next.Ring {
			if v := &next.Ring[i]; !v.same(&old.Ring[i]) {
				d.Vnodes = append(d.Vnodes, &topologyv1.VnodeChange{Index: uint32(i), Vnode: v.proto()})
			}
		}
	}
	d.Namespaces, d.RemovedNamespaces = diffNamespaces(old, next)
	if old.Settings != next.Settings {
		d.Settings = next.Settings.Proto()
	}
	if !slices.Equal(old.Orchestrators, next.Orchestrators) {
		d.Orchestrators = Convert(next.Orchestrators, Orchestrator.Proto)
	}
	if old.Access.checksum() != next.Access.checksum() {
		d.Access = old.Access.ChangeTo(next.Access)
	}
	return d
}

// same reports whether two vnodes at the same place are equal. Topologies that follow each other
// share the memory of equal vnodes.
func (v *Vnode) same(o *Vnode) bool {
	if v.ChangedEpoch != o.ChangedEpoch || len(v.Slots) != len(o.Slots) || !slices.Equal(v.Copies, o.Copies) {
		return false
	}
	return len(v.Slots) == 0 || &v.Slots[0] == &o.Slots[0] || slices.Equal(v.Slots, o.Slots)
}

// Patch applies a delta to old. The result shares unchanged parts with old, and no memory with d.
// Patch returns ErrOtherBase if the delta was made for another topology, or if the result does not
// have the delta's checksum.
func Patch(old *Topology, d *topologyv1.TopologyDelta) (*Topology, error) {
	if d.GetClusterId() != old.ClusterID || d.GetBaseEpoch() != old.Epoch || d.GetEpoch() <= old.Epoch {
		return nil, fmt.Errorf("%w: it leads from epoch %s of cluster %s to %s, this is epoch %s of cluster %s", ErrOtherBase,
			EpochString(d.GetBaseEpoch()), d.GetClusterId(), EpochString(d.GetEpoch()), EpochString(old.Epoch), old.ClusterID)
	}
	t := *old
	t.Epoch = d.GetEpoch()
	if err := t.patchRest(old, d); err != nil {
		return nil, fmt.Errorf("topology: %w", err)
	}
	if err := t.patchRing(d.GetVnodes()); err != nil {
		return nil, fmt.Errorf("topology: %w", err)
	}
	t.holders, t.userViews, t.shardProposers = &holders{}, &userViews{}, &sync.Map{}
	if d.GetAccess() != nil {
		t.Access = old.Access.Patched(d.GetAccess())
	}
	if t.sum() != d.GetSum() {
		return nil, fmt.Errorf("%w: epoch %s has another checksum", ErrOtherBase, EpochString(t.Epoch))
	}
	if err := t.validatePatched(old, d); err != nil {
		return nil, fmt.Errorf("topology: %w", err)
	}
	return &t, nil
}

// patchRest changes everything except the vnodes.
func (t *Topology) patchRest(old *Topology, d *topologyv1.TopologyDelta) error {
	if len(d.GetNodes())+len(d.GetRemovedNodes())+len(d.GetNamespaces())+len(d.GetRemovedNamespaces())+len(d.GetOrchestrators()) == 0 && d.GetSettings() == nil {
		return nil
	}
	nodes := make(map[uint64]bool, len(d.GetNodes()))
	t.Nodes = nil
	for _, pb := range d.GetNodes() {
		t.Nodes = append(t.Nodes, NodeFromProto(pb))
		nodes[pb.GetIncarnation()] = true
	}
	for _, n := range old.Nodes {
		if !nodes[n.Incarnation] && !slices.Contains(d.GetRemovedNodes(), n.Incarnation) {
			t.Nodes = append(t.Nodes, n)
		}
	}
	slices.SortFunc(t.Nodes, func(a, b Node) int { return cmp.Compare(a.Incarnation, b.Incarnation) })
	var err error
	if t.Namespaces, err = old.patchNamespaces(d.GetNamespaces(), d.GetRemovedNamespaces()); err != nil {
		return err
	}
	if d.GetSettings() != nil {
		t.Settings = SettingsFromProto(d.GetSettings())
	}
	if len(d.GetOrchestrators()) > 0 {
		t.Orchestrators = Convert(d.GetOrchestrators(), OrchestratorFromProto)
	}
	t.indexRest()
	return nil
}

// patchRing replaces vnodes.
func (t *Topology) patchRing(changes []*topologyv1.VnodeChange) error {
	if len(changes) == 0 {
		return nil
	}
	t.Ring = slices.Clone(t.Ring)
	for _, c := range changes {
		i := int(c.GetIndex())
		if i >= len(t.Ring) {
			return fmt.Errorf("%w: there is no vnode %d, the ring has %d", ErrOtherBase, i, len(t.Ring))
		}
		v := VnodeFromProto(c.GetVnode())
		if err := v.checkPhases(i); err != nil {
			return err
		}
		v.index(i)
		t.ringSum += v.sum - t.Ring[i].sum
		t.Ring[i] = v
	}
	return nil
}

// validatePatched validates what d made of a valid topology. Unchanged vnodes are checked only if
// nodes or namespaces have changed or more slots are in use, since nothing else can make them
// invalid.
func (t *Topology) validatePatched(old *Topology, d *topologyv1.TopologyDelta) error {
	width := t.Width()
	if len(d.GetNodes())+len(d.GetRemovedNodes())+len(d.GetRemovedNamespaces()) > 0 || width > old.Width() {
		return t.validate()
	}
	if err := t.validateRest(); err != nil {
		return err
	}
	for _, c := range d.GetVnodes() {
		if err := t.validateVnode(int(c.GetIndex()), width); err != nil {
			return err
		}
	}
	return nil
}

// Check returns a delta that changes nothing. A receiver in the same epoch compares its checksum to
// find out whether it has the same topology.
func (t *Topology) Check() *topologyv1.TopologyDelta {
	return &topologyv1.TopologyDelta{ClusterId: t.ClusterID, BaseEpoch: t.Epoch, Epoch: t.Epoch, Sum: t.sum()}
}

// Contradicts reports whether a delta returned by Check has the epoch of this topology, but another
// checksum.
func (t *Topology) Contradicts(check *topologyv1.TopologyDelta) bool {
	return t.Epoch != 0 && check.GetBaseEpoch() == t.Epoch && check.GetEpoch() == t.Epoch && check.GetClusterId() == t.ClusterID && check.GetSum() != t.sum()
}

// sum returns a checksum of everything except the epoch. The checksums of the vnodes are added up,
// so that a change of a few vnodes is cheap.
func (t *Topology) sum() uint64 { return t.ringSum + t.restSum + t.Access.checksum() }

// encodedRest is the encoding of everything except vnodes, namespaces, Access and the epoch, in order
// of the fields: those before the namespaces, and those after them.
type encodedRest struct {
	head, tail []byte
	err        error
}

func (t *Topology) encodeRest() *encodedRest {
	after := t.restProto()
	before := &topologyv1.Topology{ClusterId: after.ClusterId, Vnodes: after.Vnodes, FoundingNodes: after.FoundingNodes, Nodes: after.Nodes}
	after.ClusterId, after.Epoch, after.Vnodes, after.FoundingNodes, after.Nodes = "", 0, 0, 0, nil
	encode := proto.MarshalOptions{Deterministic: true}.Marshal
	head, err := encode(before)
	tail, terr := encode(after)
	return &encodedRest{head, tail, cmp.Or(err, terr)}
}

// sumWith returns the checksum of the encoding with some namespaces.
func (r *encodedRest) sumWith(namespaces *namespaceIndex) uint64 {
	if r.err != nil || namespaces.err != nil { // text that is not UTF-8 cannot be sent, so no receiver has it
		return 0
	}
	sum := xxhash.New()
	sum.Write(r.head)
	for _, ns := range namespaces.encoded {
		sum.WriteString(ns)
	}
	sum.Write(r.tail)
	return sum.Sum64()
}

// sumAt returns a checksum of a vnode and its place.
func (v *Vnode) sumAt(at int) uint64 {
	b := make([]byte, 0, 256)
	b = binary.LittleEndian.AppendUint64(b, uint64(at))
	b = binary.LittleEndian.AppendUint64(b, v.ChangedEpoch)
	for _, s := range v.Slots {
		for _, n := range []uint64{s.Node, s.Incoming, uint64(s.Phase), s.Since} {
			b = binary.LittleEndian.AppendUint64(b, n)
		}
	}
	for _, c := range v.Copies {
		for _, n := range []uint64{uint64(c.Namespace), c.Node, uint64(c.State), c.Since} {
			b = binary.LittleEndian.AppendUint64(b, n)
		}
	}
	return xxhash.Sum64(b)
}
