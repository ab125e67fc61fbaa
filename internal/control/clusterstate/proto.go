package clusterstate

import (
	"fmt"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// Proto converts a state to the content of a snapshot.
func (s *State) Proto() *topologyv1.ControlState {
	pb := &topologyv1.ControlState{
		Topology:         s.Topology.Proto(),
		NextIncarnation:  s.nextIncarnation,
		NextNamespace:    s.nextNamespace,
		NextOperation:    s.nextOperation,
		LastChange:       s.lastChange,
		NextProvision:    s.nextProvision,
		LastNodeNumber:   s.lastNodeNumber,
		HeldBack:         s.heldBack,
		Checkpoints:      s.checkpoints,
		Pairs:            s.pairs,
		ScaledUpMs:       uint64(s.ScaledUpMillis),
		ScaledDownMs:     uint64(s.ScaledDownMillis),
		History:          topology.Convert(s.History, Change.Proto),
		Operations:       topology.Convert(s.Operations, Operation.Proto),
		Health:           topology.Convert(s.Health, FoundHealth.Proto),
		Provisions:       topology.Convert(s.Provisions, Provision.Proto),
		SettingsVersions: topology.Convert(s.SettingsVersions, SettingsVersion.Proto),
		AccessVersions:   topology.Convert(s.AccessVersions, AccessVersion.Proto),
		Conditions:       topology.Convert(s.Conditions, Condition.Proto),
		Losses:           topology.Convert(s.Losses, Loss.Proto),
	}
	for _, n := range s.Topology.Nodes {
		b := s.boots[n.Incarnation]
		pb.Boots = append(pb.Boots, &topologyv1.Boot{Incarnation: n.Incarnation, Count: b.count, BootId: b.id})
	}
	return pb
}

// StateFromProto checks and converts the content of a snapshot.
func StateFromProto(pb *topologyv1.ControlState) (*State, error) {
	t, err := topology.FromProto(pb.GetTopology())
	if err != nil {
		return nil, err
	}
	s := &State{
		Topology:         t,
		nextIncarnation:  pb.GetNextIncarnation(),
		nextNamespace:    pb.GetNextNamespace(),
		nextOperation:    pb.GetNextOperation(),
		lastChange:       pb.GetLastChange(),
		nextProvision:    pb.GetNextProvision(),
		lastNodeNumber:   pb.GetLastNodeNumber(),
		heldBack:         pb.GetHeldBack(),
		checkpoints:      pb.GetCheckpoints(),
		pairs:            pb.GetPairs(),
		ScaledUpMillis:   int64(pb.GetScaledUpMs()),
		ScaledDownMillis: int64(pb.GetScaledDownMs()),
		History:          topology.Convert(pb.GetHistory(), changeFromProto),
		Health:           topology.Convert(pb.GetHealth(), foundHealthFromProto),
		Provisions:       topology.Convert(pb.GetProvisions(), provisionFromProto),
		SettingsVersions: topology.Convert(pb.GetSettingsVersions(), SettingsVersionFromProto),
		AccessVersions:   topology.Convert(pb.GetAccessVersions(), accessVersionFromProto),
		Conditions:       topology.Convert(pb.GetConditions(), conditionFromProto),
		Losses:           topology.Convert(pb.GetLosses(), LossFromProto),
		boots:            map[uint64]boot{},
	}
	for _, n := range t.Nodes {
		if n.Incarnation >= s.nextIncarnation {
			return nil, fmt.Errorf("control state: incarnation #%d is not below the next one, #%d (invariant NoReuse)", n.Incarnation, s.nextIncarnation)
		}
	}
	for _, b := range pb.GetBoots() {
		s.boots[b.GetIncarnation()] = boot{b.GetCount(), b.GetBootId()}
	}
	for _, o := range pb.GetOperations() {
		op, err := operationFromProto(o)
		if err != nil {
			return nil, fmt.Errorf("control state: %w", err)
		}
		s.Operations = append(s.Operations, op)
	}
	return s, nil
}

// Proto converts a change to its wire form.
func (c Change) Proto() *topologyv1.Change {
	return &topologyv1.Change{Number: c.Number, Epoch: c.Epoch, AtMs: uint64(c.AtMillis), Subject: c.Subject, Name: c.Name, What: c.What, By: c.By, Facts: c.Facts}
}

func changeFromProto(pb *topologyv1.Change) Change {
	return Change{Number: pb.GetNumber(), Epoch: pb.GetEpoch(), AtMillis: int64(pb.GetAtMs()), Subject: pb.GetSubject(), Name: pb.GetName(), What: pb.GetWhat(), By: pb.GetBy(), Facts: pb.GetFacts()}
}
