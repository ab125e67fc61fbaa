package clusterstate

import (
	"math"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// KindConvert is the kind of operations that give a namespace another kind. They change no ring, so several can run, beside any other.
const KindConvert = "convert"

// NewTerm, as Namespace.CopierTerm in a command, stands for the epoch that the command begins.
const NewTerm = math.MaxUint64

// Conversion returns the operation that converts a namespace and has not ended, or nil.
func (s *State) Conversion(namespace uint32) *Operation {
	return find(s.Operations, func(o Operation) bool { return o.Kind == KindConvert && o.Namespace == namespace && !o.State.Ended() })
}

// Checkpoint returns where the copier of a namespace continues, or nil. It must not be changed.
func (s *State) Checkpoint(target uint32) *topologyv1.Checkpoint {
	if i := slices.IndexFunc(s.checkpoints, func(c *topologyv1.Checkpoint) bool { return c.GetTarget() == target }); i >= 0 {
		return s.checkpoints[i]
	}
	return nil
}

// Pair returns the pair that the namespace of a name is an end of, or nil. It must not be changed.
func (s *State) Pair(name string) *topologyv1.Pair {
	if i := slices.IndexFunc(s.pairs, func(p *topologyv1.Pair) bool { return p.GetNamespace() == name }); i >= 0 {
		return s.pairs[i]
	}
	return nil
}

func (d *draft) setCheckpoint(c *topologyv1.Checkpoint) {
	old := d.Checkpoint(c.GetTarget())
	d.checkpoints = append(slices.DeleteFunc(slices.Clone(d.checkpoints), func(o *topologyv1.Checkpoint) bool { return o == old }), c)
	target := find(d.Topology.Namespaces, func(ns topology.Namespace) bool { return ns.ID == c.GetTarget() })
	if op := d.Conversion(c.GetSource()); op != nil && target != nil && target.Replaces == op.Namespace {
		op.MovedRecords, op.MovedBytes = c.GetRecords(), c.GetBytes()
	}
}

func (d *draft) setPair(p *topologyv1.Pair) {
	old := d.Pair(p.GetNamespace())
	d.pairs = append(slices.DeleteFunc(slices.Clone(d.pairs), func(o *topologyv1.Pair) bool { return o == old }), p)
	d.noted = true
}

// forgetCopiers drops the checkpoints and pairs that the topology no longer needs.
func (s *State) forgetCopiers() {
	s.checkpoints = slices.DeleteFunc(slices.Clone(s.checkpoints), func(c *topologyv1.Checkpoint) bool {
		ns := s.Topology.NamespaceByID(c.GetTarget())
		return ns == nil || !ns.IsCopy()
	})
	s.pairs = slices.DeleteFunc(slices.Clone(s.pairs), func(p *topologyv1.Pair) bool {
		ns := s.Topology.Namespace(p.GetNamespace())
		return ns == nil || ns.Standby.Role == topology.Unpaired
	})
}
