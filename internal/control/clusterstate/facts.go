package clusterstate

import (
	"google.golang.org/protobuf/proto"

	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// withFacts returns the entry for the history of a command that was applied. Facts are taken from the mutations, so that they cannot
// differ from what has happened.
func (d *draft) withFacts(cmd *topologyv1.Command) *topologyv1.Change {
	facts := &topologyv1.ChangeFacts{DesiredNodes: cmd.GetChange().GetFacts().GetDesiredNodes()}
	for _, m := range cmd.GetMutations() {
		for _, pb := range m.GetFindHealth().GetNodes() {
			if h := foundHealthFromProto(pb); h.Healthy {
				facts.Healthy = append(facts.Healthy, h.Incarnation)
			} else {
				facts.Unhealthy = append(facts.Unhealthy, h.Incarnation)
			}
		}
		if m.GetStartOperation() != nil {
			facts.Operation = d.nextOperation
		}
		if m.GetAskProvision().GetProvision().GetKind() == topologyv1.Provision_KIND_LAUNCH {
			facts.Launches++
		}
	}
	change := cmd.GetChange()
	if change != nil && proto.Size(facts) > 0 {
		change = proto.CloneOf(change)
		change.Facts = facts
	}
	return change
}
