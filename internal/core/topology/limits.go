package topology

import (
	"fmt"

	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// Limits bound what a namespace may take of a cluster. 0 stands for no limit.
type Limits struct {
	// MaxBytes is for the keys and values of one replica. With Evict, the namespace makes room at that size instead of refusing writes.
	MaxBytes uint64
	Evict    bool
	// MaxRatePerNode is how many keys a second each node serves, where each 4 KiB count as another one.
	MaxRatePerNode uint64
}

// The bounds of limits. The upper one keeps sums and multiples within 64 bits.
const (
	leastMaxBytes = 1 << 10
	mostLimit     = 1 << 56
)

// Near reports whether people should be warned of a size: it has four fifths of the limit, and nothing is evicted.
func (l Limits) Near(sizeBytes uint64) bool {
	return l.MaxBytes > 0 && !l.Evict && sizeBytes >= l.MaxBytes/5*4
}

// Full reports whether writes that add data are refused at a size.
func (l Limits) Full(sizeBytes uint64) bool {
	return l.MaxBytes > 0 && !l.Evict && sizeBytes >= l.MaxBytes
}

// WhenFull returns evict or refuse.
func (l Limits) WhenFull() string {
	if l.Evict {
		return "evict"
	}
	return "refuse"
}

// SizeText says what happens at which size.
func (l Limits) SizeText() string {
	switch {
	case l.MaxBytes == 0:
		return "no size limit"
	case l.Evict:
		return "evicts the oldest records at " + writeSize(int64(l.MaxBytes))
	}
	return "refuses writes at " + writeSize(int64(l.MaxBytes))
}

// RateText says how much each node serves.
func (l Limits) RateText() string {
	if l.MaxRatePerNode == 0 {
		return "no rate limit"
	}
	return fmt.Sprintf("at most %d keys a second at each node", l.MaxRatePerNode)
}

func limitsFromProto(pb *topologyv1.NamespaceLimits) Limits {
	return Limits{MaxBytes: pb.GetMaxBytes(), Evict: pb.GetEvict(), MaxRatePerNode: pb.GetMaxRatePerNode()}
}

func (l Limits) proto() *topologyv1.NamespaceLimits {
	if l == (Limits{}) {
		return nil
	}
	return &topologyv1.NamespaceLimits{MaxBytes: l.MaxBytes, Evict: l.Evict, MaxRatePerNode: l.MaxRatePerNode}
}

func (t *Topology) checkLimits(ns *Namespace) error {
	switch l := ns.Limits; {
	case l.MaxBytes > 0 && l.MaxBytes < leastMaxBytes:
		return Refuse(Invalid, "BAD_LIMIT", fmt.Sprintf("the size limit is %d bytes: want 1KiB or more, such as 10GiB, or 0 for none", l.MaxBytes), "field", "max_bytes")
	case max(l.MaxBytes, l.MaxRatePerNode) > mostLimit:
		return Refuse(Invalid, "BAD_LIMIT", "the limit is too high to be reached: give 0 for none", "field", "max_bytes")
	case l.Evict && l.MaxBytes == 0:
		return Refuse(Invalid, "BAD_LIMIT", "a namespace can evict only if it has a size limit: add one, such as --max-bytes 10GiB", "field", "evict")
	case l.Evict && t.Linked(ns.ID):
		return errEvictsLinked(ns)
	case l != Limits{} && ns.Name == LinksNamespace:
		return Refuse(Precondition, "NAMESPACE_IN_USE", "namespace "+ns.Name+" has the progress of links, and cannot have limits", "namespace", ns.Name)
	}
	return nil
}

// errEvictsLinked keeps evictions, which are deletes, from reaching a cluster that has not asked for them.
func errEvictsLinked(ns *Namespace) error {
	return Refuse(Precondition, "CANNOT_LINK", fmt.Sprintf("namespace %s cannot both evict and have a link, which would delete the records in the other cluster, too: use --when-full refuse", ns.Name), "namespace", ns.Name)
}
