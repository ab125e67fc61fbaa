package clusterstate

import (
	"slices"

	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// The kinds of conditions.
const (
	// ConditionFrozen: so many nodes are unhealthy that the leader begins nothing that could do
	// harm.
	ConditionFrozen = "frozen"
	// ConditionThaw: that has just ended, and nodes that are still unhealthy get more time.
	ConditionThaw = "thaw"
	// ConditionRedundancy: vnodes have fewer live replicas than they should.
	ConditionRedundancy = "redundancy"
	// ConditionRecovery: a dead node cannot be replaced.
	ConditionRecovery = "recovery"
	// ConditionCapacity: another number of nodes is recommended, and there is no provisioner.
	ConditionCapacity = "capacity"
	// ConditionProvision: what the provisioner of Kubernetes waits for or cannot do, a line each.
	ConditionProvision = "provision"
	// ConditionStandby: standbys that are far behind or out of reach, a line each.
	ConditionStandby = "standby"
	// ConditionReplicas: why namespaces do not grow with the cluster at present.
	ConditionReplicas = "replicas"
	// ConditionHeadroom: the other nodes lack the disk space to replace a node if it fails.
	ConditionHeadroom = "headroom"
	// ConditionJoin: spares get no slots for lack of disk space.
	ConditionJoin = "join"
)

// Condition describes a state of the cluster that lasts for a while, such as a lack of replicas.
type Condition struct {
	Kind, Text string
	// SinceMillis is milliseconds since 1970.
	SinceMillis int64
}

// Condition returns the text of the condition of a kind, or "" if there is none.
func (s *State) Condition(kind string) string {
	if c := find(s.Conditions, func(c Condition) bool { return c.Kind == kind }); c != nil {
		return c.Text
	}
	return ""
}

// ConditionSince returns since when there is a condition of a kind, in milliseconds since 1970. ok
// is false if there is none.
func (s *State) ConditionSince(kind string) (millis int64, ok bool) {
	if c := find(s.Conditions, func(c Condition) bool { return c.Kind == kind }); c != nil {
		return c.SinceMillis, true
	}
	return 0, false
}

// setCondition sets the text of a condition, or ends the condition if the text is empty. A new text
// does not change since when it holds.
func (d *draft) setCondition(pb *topologyv1.SetCondition, atMillis int64) {
	kind, text := pb.GetKind(), pb.GetText()
	i := slices.IndexFunc(d.Conditions, func(c Condition) bool { return c.Kind == kind })
	switch {
	case text == d.Condition(kind):
		return
	case text == "":
		d.Conditions = slices.Delete(d.Conditions, i, i+1)
	case i < 0:
		d.Conditions = append(d.Conditions, Condition{kind, text, atMillis})
	default:
		d.Conditions[i].Text = text
	}
	d.noted = true
}

// Proto converts a condition to its wire form.
func (c Condition) Proto() *topologyv1.Condition {
	return &topologyv1.Condition{Kind: c.Kind, Text: c.Text, SinceMs: uint64(c.SinceMillis)}
}

func conditionFromProto(pb *topologyv1.Condition) Condition {
	return Condition{pb.GetKind(), pb.GetText(), int64(pb.GetSinceMs())}
}
