package topology

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/quorum"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// ReportingPolicy says what happens to a write that a copy does not acknowledge.
type ReportingPolicy uint8

// The policies. Their numbers are those of the wire format.
const (
	// ReportingOff: the namespace has no copies.
	ReportingOff ReportingPolicy = iota
	// ReportingBlock: the write fails.
	ReportingBlock
	// ReportingDegrade: the replica is evicted, and then the write is acknowledged.
	ReportingDegrade
	// ReportingBestEffort: writes do not wait for replicas, and no replica is ever in sync.
	ReportingBestEffort
)

var reportingPolicies = []string{"off", "block", "degrade", "best_effort"}

// ParseReportingPolicy reads off, block, degrade or best_effort.
func ParseReportingPolicy(s string) (ReportingPolicy, error) {
	i := slices.Index(reportingPolicies, s)
	if i < 0 {
		return 0, fmt.Errorf("bad reporting policy %q: want off, block, degrade or best_effort", s)
	}
	return ReportingPolicy(i), nil
}

// String writes a policy as ParseReportingPolicy reads it.
func (p ReportingPolicy) String() string { return Word("reporting-policy", p, reportingPolicies) }

// ReportingRules say which copies of a namespace reporting nodes hold. The zero value means none.
type ReportingRules struct {
	Policy ReportingPolicy
	// Copies is the number of copies of each vnode.
	Copies int
	// Timeout is how long a write waits for a copy before ReportingDegrade evicts it.
	Timeout time.Duration
}

// Bounds and defaults of ReportingRules. A timeout is shorter than the default deadline of
// requests. Otherwise requests would fail before a copy is evicted.
const (
	MaxReportingCopies      = 3
	MinReportingTimeout     = 10 * time.Millisecond
	MaxReportingTimeout     = 4 * time.Second
	DefaultReportingTimeout = 500 * time.Millisecond
)

// String writes rules for people.
func (r ReportingRules) String() string {
	if r == (ReportingRules{}) {
		return r.Policy.String()
	}
	return fmt.Sprintf("%s (copies %d, timeout %s)", r.Policy, r.Copies, r.Timeout)
}

// completeReporting fills in the defaults of rules to which the settings have been applied. Copies without a policy imply ReportingBlock.
func (set NamespaceSettings) completeReporting(r *ReportingRules) error {
	if set.Reporting == nil && set.ReportingCopies != nil && r.Policy == ReportingOff {
		r.Policy = ReportingBlock
	}
	switch {
	case r.Policy == ReportingOff && (set.ReportingCopies != nil || set.ReportingTimeout != nil):
		return Refuse(Invalid, "REPORTING_OFF", "reporting is off, so copies and timeout cannot be set: set a policy, too (block, degrade or best_effort)", "field", "reporting")
	case r.Policy == ReportingOff:
		*r = ReportingRules{}
		return nil
	case set.ReportingTimeout != nil && r.Timeout > MaxReportingTimeout:
		return Refuse(Invalid, "BAD_NAMESPACE", fmt.Sprintf("a reporting timeout of %s: want %s to %s", r.Timeout, MinReportingTimeout, MaxReportingTimeout), "field", "reporting_timeout_ms")
	}
	if set.ReportingCopies == nil {
		r.Copies = cmp.Or(r.Copies, 1)
	}
	if set.ReportingTimeout == nil {
		r.Timeout = cmp.Or(r.Timeout, DefaultReportingTimeout)
	}
	return nil
}

func (r ReportingRules) validate() error {
	switch {
	case r == (ReportingRules{}):
		return nil
	case r.Policy < ReportingBlock || r.Policy > ReportingBestEffort:
		return fmt.Errorf("unknown %s with %d copies", r.Policy, r.Copies)
	case r.Copies < 1 || r.Copies > MaxReportingCopies:
		return fmt.Errorf("%d reporting copies: want 1 to %d", r.Copies, MaxReportingCopies)
	case r.Timeout < MinReportingTimeout || r.Timeout > time.Minute: // earlier releases allowed up to a minute
		return fmt.Errorf("a reporting timeout of %s: want %s to %s", r.Timeout, MinReportingTimeout, MaxReportingTimeout)
	}
	return nil
}

func reportingFromProto(pb *topologyv1.Reporting) ReportingRules {
	return ReportingRules{
		Policy:  ReportingPolicy(pb.GetPolicy()),
		Copies:  int(pb.GetCopies()),
		Timeout: time.Duration(pb.GetTimeoutMs()) * time.Millisecond,
	}
}

func (r ReportingRules) proto() *topologyv1.Reporting {
	if r == (ReportingRules{}) {
		return nil
	}
	return &topologyv1.Reporting{Policy: topologyv1.ReportingPolicy(r.Policy), Copies: uint32(r.Copies), TimeoutMs: uint64(r.Timeout / time.Millisecond)}
}

// CopyState is the state of a reporting node's copy.
type CopyState uint8

// The states. Their numbers are those of the wire format.
const (
	// Filling: the copy is being filled.
	Filling CopyState = iota + 1
	// Behind: it is filled and receives every write, but writes do not wait for it.
	Behind
	// Joining: writes wait for it, and it is being compared with the earlier writes.
	Joining
	// InSync: it has every acknowledged write.
	InSync
	// Evicting: writes wait for it until its lease has expired.
	Evicting
)

// String names a state.
func (s CopyState) String() string {
	return Word("copy-state", s, []string{Filling: "filling", Behind: "behind", Joining: "joining", InSync: "in sync", Evicting: "evicting"})
}

// Awaited reports whether writes wait for the copy.
func (s CopyState) Awaited() bool { return s == Joining || s == InSync || s == Evicting }

// Copy is a reporting node's copy of a vnode's records of a namespace. It does not count for any
// quorum.
type Copy struct {
	Namespace uint32
	Node      uint64
	State     CopyState
	// Since is the epoch in which it entered this state.
	Since uint64
}

// CompareCopies orders the copies of a vnode: by namespace, then by node.
func CompareCopies(a, b Copy) int {
	return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Node, b.Node))
}

// Copies returns the copies of a vnode's records of a namespace, in order of their nodes.
// The result is shared and must not be changed.
// REQUIRES: t.Formed().
func (t *Topology) Copies(vnode uint32, namespace uint32) []Copy {
	all := t.Ring[vnode].Copies
	from, _ := slices.BinarySearchFunc(all, namespace, func(c Copy, ns uint32) int { return cmp.Compare(c.Namespace, ns) })
	to := from
	for to < len(all) && all[to].Namespace == namespace {
		to++
	}
	return all[from:to:to]
}

// Copy returns a node's copy of a vnode's records of a namespace, if it has one.
// REQUIRES: t.Formed().
func (t *Topology) Copy(vnode, namespace uint32, node uint64) (Copy, bool) {
	all := t.Ring[vnode].Copies
	i, ok := slices.BinarySearchFunc(all, Copy{Namespace: namespace, Node: node}, CompareCopies)
	if !ok {
		return Copy{}, false
	}
	return all[i], true
}

// Holds reports whether a node holds a vnode of a namespace, through a slot or a copy for reports.
func (t *Topology) Holds(incarnation uint64, vnode uint32, ns *Namespace) bool {
	if t.Owns(incarnation, vnode, ns.Wide()) {
		return true
	}
	if int(vnode) >= len(t.Ring) {
		return false
	}
	_, ok := t.Copy(vnode, ns.ID, incarnation)
	return ok
}

// IsFilling reports whether a node has a copy that is being filled.
func (t *Topology) IsFilling(incarnation uint64) bool {
	return slices.ContainsFunc(t.Ring, func(v Vnode) bool {
		return slices.ContainsFunc(v.Copies, func(c Copy) bool { return c.Node == incarnation && c.State == Filling })
	})
}

// Waits reports whether writes wait for copies, which can then be in sync.
func (r ReportingRules) Waits() bool {
	return r.Policy == ReportingBlock || r.Policy == ReportingDegrade
}

// validateCopies checks the copies of one vnode.
func (t *Topology) validateCopies(i int) error {
	copies := t.Ring[i].Copies
	for j, c := range copies {
		if c.State < Filling || c.State > Evicting || c.Since == 0 {
			return fmt.Errorf("vnode %d: unknown %s since epoch %d", i, c.State, c.Since)
		}
		if j > 0 && CompareCopies(copies[j-1], c) >= 0 {
			return fmt.Errorf("vnode %d: the copies are not in order of namespace and node", i)
		}
		if t.NamespaceByID(c.Namespace) == nil {
			return fmt.Errorf("vnode %d: it has a copy of namespace #%d, which does not exist", i, c.Namespace)
		}
		if n := t.Node(c.Node); n == nil || n.Role != Reporting {
			return fmt.Errorf("vnode %d: it has a copy on #%d, which is not a reporting node", i, c.Node)
		}
		if len(t.Copies(uint32(i), c.Namespace)) > quorum.MaxN {
			return fmt.Errorf("vnode %d: %d copies of namespace #%d, want at most %d", i, len(copies), c.Namespace, quorum.MaxN)
		}
	}
	return nil
}

// CopyFromProto converts a copy.
func CopyFromProto(pb *topologyv1.Copy) Copy {
	return Copy{Namespace: pb.GetNamespace(), Node: pb.GetNode(), State: CopyState(pb.GetState()), Since: pb.GetSince()}
}

// Proto converts a copy to its wire form.
func (c Copy) Proto() *topologyv1.Copy {
	return &topologyv1.Copy{Namespace: c.Namespace, Node: c.Node, State: topologyv1.CopyState(c.State), Since: c.Since}
}
