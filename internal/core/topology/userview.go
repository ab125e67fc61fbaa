package topology

import (
	"encoding/binary"
	"slices"
	"sync"
)

// userViews has what users see of a topology. Each is made at the first use, and shared by all users
// who see the same namespaces.
type userViews struct {
	mu struct {
		sync.Mutex
		// seen has the topologies by UserRights.viewKey.
		seen map[string]*Topology
		// copied are the namespaces that have copies for reports, in ascending order. It is nil until
		// it is needed.
		copied []uint32
		// rings has the rings by those of the copied namespaces that can be seen.
		rings map[string]seenRing
	}
}

// seenRing is a ring that lacks the copies of some namespaces, with its part of the checksum.
type seenRing struct {
	vnodes []Vnode
	sum    uint64
}

// seesAll is the view key of users who see all namespaces.
const seesAll = "*"

// SeenBy returns the topology as a user gets it. While access is on, it lacks Access, and has only
// the namespaces that the user has a right to, with their copies for reports. Those who may operate
// the cluster see all namespaces. Otherwise it is t itself.
//
// What a user sees in an epoch depends on nothing but the topology of this epoch. So a server can
// compute what differs from the topology that the user got in an earlier epoch, also after the rights
// have changed.
func (t *Topology) SeenBy(user string) *Topology {
	if t.Settings.Access != AccessOn {
		return t
	}
	return t.OnlyFor(user)
}

// OnlyFor returns what SeenBy returns while access is on.
func (t *Topology) OnlyFor(user string) *Topology { return t.seen(t.Access.RightsOf(user)) }

// WithoutAccess returns the topology without Access and the tokens of links, as people may see it.
func (t *Topology) WithoutAccess() *Topology {
	if t.Access == nil && !slices.ContainsFunc(t.Links, func(l Link) bool { return l.Route.Token != "" }) {
		return t
	}
	return t.seen(&UserRights{viewKey: seesAll})
}

func (t *Topology) seen(r *UserRights) *Topology {
	s := t.userViews
	s.mu.Lock()
	defer s.mu.Unlock()
	if known := s.mu.seen[r.viewKey]; known != nil {
		return known
	}
	v := *t
	v.Access, v.Partial, v.holders, v.userViews = nil, true, &holders{}, &userViews{}
	v.shardProposers = &sync.Map{}
	v.Links = Convert(t.Links, func(l Link) Link {
		l.Route.Token = ""
		return l
	})
	if r.viewKey != seesAll {
		v.Links = nil
		var positions []int
		for _, id := range r.namespaces() {
			if i, ok := t.namespaceAt(id); ok {
				positions = append(positions, i)
			}
		}
		v.namespaces = t.namespaces.only(positions)
		v.Namespaces = v.namespaces.all
		v.restSum = t.rest.sumWith(v.namespaces)
		v.Ring, v.ringSum = s.ringOf(t, r)
	}
	if s.mu.seen == nil {
		s.mu.seen = map[string]*Topology{}
	}
	s.mu.seen[r.viewKey] = &v
	return &v
}

// ringOf returns the ring without the copies of namespaces that a user does not see.
// REQUIRES: s.mu is held, and s belongs to t.
func (s *userViews) ringOf(t *Topology, r *UserRights) ([]Vnode, uint64) {
	if s.mu.copied == nil {
		s.mu.copied = t.CopiedNamespaces()
	}
	var key []byte
	hidden := false
	for _, id := range s.mu.copied {
		if r.named[id] != 0 {
			key = binary.BigEndian.AppendUint32(key, id)
		} else {
			hidden = true
		}
	}
	if !hidden {
		return t.Ring, t.ringSum
	}
	ring, ok := s.mu.rings[string(key)]
	if !ok {
		ring = t.ringWithout(func(c Copy) bool { return r.named[c.Namespace] == 0 })
		if s.mu.rings == nil {
			s.mu.rings = map[string]seenRing{}
		}
		s.mu.rings[string(key)] = ring
	}
	return ring.vnodes, ring.sum
}

// CopiedNamespaces returns the namespaces that have copies for reports, in ascending order. The result is never nil.
func (t *Topology) CopiedNamespaces() []uint32 {
	out := []uint32{}
	for i := range t.Ring {
		for _, c := range t.Ring[i].Copies {
			if at, ok := slices.BinarySearch(out, c.Namespace); !ok {
				out = slices.Insert(out, at, c.Namespace)
			}
		}
	}
	return out
}

// ringWithout returns the ring without some copies.
func (t *Topology) ringWithout(hidden func(Copy) bool) seenRing {
	ring := seenRing{slices.Clone(t.Ring), t.ringSum}
	for i := range ring.vnodes {
		v := &ring.vnodes[i]
		if slices.ContainsFunc(v.Copies, hidden) {
			v.Copies = slices.DeleteFunc(slices.Clone(v.Copies), hidden)
			ring.sum -= v.sum
			v.sum = v.sumAt(i)
			ring.sum += v.sum
		}
	}
	return ring
}
