package topology

import (
	"cmp"
	"slices"
	"strings"

	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// Availability says what a node can do for requests at present, by its health and its status.
type Availability struct {
	// Down is the reason why the node serves no requests at all, or "".
	Down string
	// Limitations are what a serving node does not do. Their reasons continue a sentence that
	// begins with the node's name.
	Limitations []*adminv1.Limitation
	// unreached are the nodes that it has no connection with.
	unreached []uint64
	// quarantines are the vnodes whose reads it refuses, closed those whose records it refuses. A
	// closed vnode with namespace 0 is closed to all namespaces.
	quarantines []*adminv1.VnodeRange
	closed      map[vnodePlace]bool
}

// vnodePlace is a vnode of a namespace.
type vnodePlace struct{ namespace, vnode uint32 }

// refusesWrites begins the reason of a serving node whose disk is full, if its software is too old
// to report limitations.
const refusesWrites = "refuses writes"

// AvailabilityOf returns the availability of a node. status is nil if the node has not reported any yet.
func AvailabilityOf(found *topologyv1.NodeHealth, status *adminv1.NodeStatus) Availability {
	s := Availability{
		Down: down(found, status), Limitations: status.GetLimitations(),
		unreached:   slices.Concat(status.GetUnreachable(), status.GetConnecting()),
		quarantines: status.GetQuarantines(), closed: map[vnodePlace]bool{},
	}
	limit := func(kind adminv1.Limitation_Kind, reason string) {
		if !s.Has(kind) {
			s.Limitations = append(slices.Clip(s.Limitations), &adminv1.Limitation{Kind: kind, Reason: reason})
		}
	}
	if why := status.GetReason(); strings.HasPrefix(why, refusesWrites) {
		limit(adminv1.Limitation_KIND_STORES_NO_VALUES, why)
	}
	if why := status.GetClockProblem(); why != "" && !status.GetClockOk() {
		limit(adminv1.Limitation_KIND_COORDINATES_NO_WRITES, "has stopped coordinating: "+why)
	}
	for _, f := range status.GetFillings() {
		if f.GetClosed() {
			s.closed[vnodePlace{f.GetNamespaceId(), f.GetVnode()}] = true
		}
	}
	return s
}

// down returns the reason why a node serves no requests at all, or "".
func down(found *topologyv1.NodeHealth, status *adminv1.NodeStatus) string {
	switch {
	case found.GetState() == topologyv1.NodeHealth_STATE_UNHEALTHY:
		return strings.TrimSuffix("unhealthy: "+found.GetReason(), ": ")
	case status == nil && found.GetState() != topologyv1.NodeHealth_STATE_HEALTHY:
		return "not heard of"
	case status != nil && status.GetState() != adminv1.NodeStatus_STATE_SERVING:
		return strings.TrimSuffix(StateText(status.GetState())+": "+status.GetReason(), ": ")
	}
	return ""
}

// Has reports whether the node has a limitation.
func (s *Availability) Has(kind adminv1.Limitation_Kind) bool {
	return slices.ContainsFunc(s.Limitations, func(l *adminv1.Limitation) bool { return l.GetKind() == kind })
}

// stores reports whether the node stores new values of a vnode.
func (s *Availability) stores(p vnodePlace) bool {
	return !s.Has(adminv1.Limitation_KIND_STORES_NO_VALUES) && !s.closed[p] && !s.closed[vnodePlace{vnode: p.vnode}]
}

// answers reports whether the node answers reads of a vnode.
func (s *Availability) answers(p vnodePlace) bool {
	return !slices.ContainsFunc(s.quarantines, func(r *adminv1.VnodeRange) bool {
		return !p.before(vnodePlace{r.GetFirstNamespaceId(), r.GetFirstVnode()}) && !(vnodePlace{r.GetLastNamespaceId(), r.GetLastVnode()}).before(p)
	})
}

func (p vnodePlace) before(q vnodePlace) bool {
	return p.namespace < q.namespace || p.namespace == q.namespace && p.vnode < q.vnode
}

var stateTexts = map[adminv1.NodeStatus_State]string{
	adminv1.NodeStatus_STATE_STARTING:  "starting",
	adminv1.NodeStatus_STATE_SERVING:   "serving",
	adminv1.NodeStatus_STATE_LOST_TAIL: "lost tail",
	adminv1.NodeStatus_STATE_STOPPING:  "stopping",
	adminv1.NodeStatus_STATE_REMOVED:   "removed",
	adminv1.NodeStatus_STATE_STALLED:   "stalled",
	adminv1.NodeStatus_STATE_OLD_COPY:  "old copy",
}

// StateText names a node's state. The state of a node that has never answered is unknown.
func StateText(s adminv1.NodeStatus_State) string { return cmp.Or(stateTexts[s], "unknown") }
