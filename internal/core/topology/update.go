package topology

import (
	"maps"
	"slices"
	"sync"

	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// maxRecent is how many topologies a server remembers. They share everything that did not change,
// except for the ring's table, which takes 64 bytes for each vnode.
const maxRecent = 16

// Recent remembers the newest topologies of a server, so that receivers which have one of them get
// only the difference. The zero value is ready for use.
type Recent struct {
	mu struct {
		sync.Mutex
		kept []*Topology // in order of epochs
		// deltas are those that lead to the newest topology, and to what users see of it. Most
		// receivers have the same topology, and need the same delta.
		deltas map[fromTo]*topologyv1.TopologyDelta
	}
}

// fromTo names the topologies between which a delta leads.
type fromTo struct{ from, to *Topology }

// Add remembers a topology, and forgets all that are not older.
func (r *Recent) Add(t *Topology) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.kept = slices.DeleteFunc(r.mu.kept, func(o *Topology) bool { return o.Epoch >= t.Epoch })
	r.mu.kept = append(r.mu.kept, t)
	r.mu.deltas = nil
	if extra := len(r.mu.kept) - maxRecent; extra > 0 {
		r.mu.kept = slices.Delete(r.mu.kept, 0, extra)
	}
}

// since returns the difference between what a receiver sees of the topology of an epoch and of next,
// or nil if that epoch is not remembered.
func (r *Recent) since(epoch uint64, next *Topology, see func(*Topology) *Topology) *topologyv1.TopologyDelta {
	r.mu.Lock()
	defer r.mu.Unlock()
	i := slices.IndexFunc(r.mu.kept, func(t *Topology) bool { return t.Epoch == epoch })
	if i < 0 {
		return nil
	}
	s := fromTo{see(r.mu.kept[i]), see(next)}
	d, ok := r.mu.deltas[s]
	if !ok {
		if r.mu.deltas == nil {
			r.mu.deltas = map[fromTo]*topologyv1.TopologyDelta{}
		}
		d = Diff(s.from, s.to)
		r.mu.deltas[s] = d
	}
	return d
}

// Update returns what a receiver needs to get from the topology of an epoch, 0 if it has none, to
// next: the difference, or the whole topology if that epoch is not remembered. It returns neither
// if next is not newer. Receivers share the difference, which must not be changed.
func (r *Recent) Update(known uint64, next *Topology) (*topologyv1.Topology, *topologyv1.TopologyDelta) {
	return r.UpdateFor(func(t *Topology) *Topology { return t }, known, next)
}

// UpdateFor is Update for a receiver that gets only what see returns of a topology.
func (r *Recent) UpdateFor(see func(*Topology) *Topology, known uint64, next *Topology) (*topologyv1.Topology, *topologyv1.TopologyDelta) {
	if next.Epoch <= known {
		return nil, nil
	}
	if d := r.since(known, next, see); d != nil {
		return nil, d
	}
	return see(next).Proto(), nil
}

// Updating is a message that carries the result of Update.
type Updating interface {
	GetTopology() *topologyv1.Topology
	GetDelta() *topologyv1.TopologyDelta
}

// Updated applies a message to the topology that a receiver has, which is empty if it has none. It
// returns known itself if the message brings nothing newer. After the error ErrOtherBase, the
// receiver has to ask for the whole topology.
func Updated(known *Topology, m Updating) (*Topology, error) {
	d := m.GetDelta()
	switch {
	case known.Epoch == 0 || m.GetTopology() != nil:
		return FromProto(m.GetTopology())
	case d == nil || d.GetClusterId() == known.ClusterID && d.GetEpoch() <= known.Epoch:
		return known, nil
	}
	return Patch(known, d)
}

// HealthChanges returns the health of the nodes of which a watcher does not know the present one, and
// adds it to sent.
func HealthChanges(sent map[uint64]*topologyv1.NodeHealth, all []*topologyv1.NodeHealth) (changed []*topologyv1.NodeHealth) {
	for _, h := range all {
		t := sent[h.GetIncarnation()]
		if t == nil || t.GetState() != h.GetState() || t.GetReason() != h.GetReason() || t.GetSinceMs() != h.GetSinceMs() || t.GetSlow() != h.GetSlow() {
			sent[h.GetIncarnation()] = h
			changed = append(changed, h)
		}
	}
	if len(sent) > len(all) { // some nodes are gone
		clear(sent)
		for _, h := range all {
			sent[h.GetIncarnation()] = h
		}
	}
	return changed
}

// HealthAfter returns the health of the nodes that a watcher knows after some changes: known itself if
// there are none.
func HealthAfter(known map[uint64]*topologyv1.NodeHealth, changed []*topologyv1.NodeHealth, t *Topology) map[uint64]*topologyv1.NodeHealth {
	if known != nil && len(changed) == 0 && len(known) <= len(t.Nodes) {
		return known
	}
	next := make(map[uint64]*topologyv1.NodeHealth, len(t.Nodes))
	maps.Copy(next, known)
	for _, h := range changed {
		next[h.GetIncarnation()] = h
	}
	maps.DeleteFunc(next, func(incarnation uint64, _ *topologyv1.NodeHealth) bool { return t.Node(incarnation) == nil })
	return next
}
