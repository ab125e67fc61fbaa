package cutover

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

var errOutdated = errors.New("the namespace has changed meanwhile")

// command is a Raft command that is being put together.
type command struct{ *topologyv1.Command }

// newCommand begins a command about a namespace. Unless what is "", it gets an entry in the history.
func newCommand(s *clusterstate.State, name, what string) command {
	cmd := &topologyv1.Command{ExpectEpoch: s.Topology.Epoch}
	if what != "" {
		cmd.Change = &topologyv1.Change{Subject: "namespace", Name: name, What: what}
	}
	return command{cmd}
}

func (c command) with(m *topologyv1.Mutation) command {
	c.Mutations = append(c.Mutations, m)
	return c
}

func (c command) create(ns topology.Namespace) command {
	return c.with(&topologyv1.Mutation{Kind: &topologyv1.Mutation_CreateNamespace{CreateNamespace: &topologyv1.CreateNamespace{Namespace: ns.Proto()}}})
}

func (c command) update(ns topology.Namespace) command {
	return c.with(&topologyv1.Mutation{Kind: &topologyv1.Mutation_UpdateNamespace{UpdateNamespace: &topologyv1.UpdateNamespace{Namespace: ns.Proto()}}})
}

// drop drops a namespace unless it is nil.
func (c command) drop(ns *topology.Namespace) command {
	if ns == nil {
		return c
	}
	return c.with(&topologyv1.Mutation{Kind: &topologyv1.Mutation_DropNamespace{DropNamespace: &topologyv1.DropNamespace{Id: ns.ID}}})
}

func (c command) checkpoint(at *topologyv1.Checkpoint) command {
	return c.with(&topologyv1.Mutation{Kind: &topologyv1.Mutation_SetCheckpoint{SetCheckpoint: at}})
}

func (c command) pair(p *topologyv1.Pair) command {
	return c.with(&topologyv1.Mutation{Kind: &topologyv1.Mutation_SetPair{SetPair: p}})
}

func (c command) steer(operation uint64, to clusterstate.OperationState, failure string) command {
	steer := &topologyv1.SteerOperation{Id: operation, State: topologyv1.Operation_State(to), Failure: failure}
	return c.with(&topologyv1.Mutation{Kind: &topologyv1.Mutation_SteerOperation{SteerOperation: steer}})
}

// tidy returns the command that removes what no job is responsible for, or nil. A recovery of the orchestrators leaves that behind, since
// the nodes know of no operations.
func tidy(s *clusterstate.State) (*topologyv1.Command, error) {
	t := s.Topology
	for _, ns := range t.Namespaces {
		switch of := t.NamespaceByID(ns.Replaces); {
		case ns.Cutover != topology.NoCutover && s.Conversion(ns.ID) == nil && !s.Pair(ns.Name).GetSwitching():
			ns.Cutover = topology.NoCutover
			return newCommand(s, ns.Name, "").update(ns).Command, nil
		case ns.Replaces != 0 && (of == nil || of.Standby.Role != topology.Following && s.Conversion(of.ID) == nil):
			return newCommand(s, ns.Name, "dropped, because nothing fills it any longer").drop(&ns).Command, nil
		}
	}
	return nil, nil
}

// Convert returns the command that begins a conversion, and the namespace as it is going to be. The command is nil if there is nothing to
// begin. Errors are *topology.Refusal.
func Convert(s *clusterstate.State, r *adminv1.ConvertNamespaceRequest) (*topologyv1.Command, topology.Namespace, error) {
	t, name := s.Topology, r.GetName()
	wanted, err := t.Converted(name, r.GetConditional(), r.GetPartition())
	if err != nil {
		return nil, wanted, err
	}
	old := *t.Namespace(name)
	if op := s.Conversion(old.ID); op == nil && sameKind(&old, &wanted) || op != nil && op.State != clusterstate.Aborting && sameKind(t.Replacement(old.ID), &wanted) {
		return nil, wanted, nil
	}
	if r.GetFeed() && !wanted.Feed.On() {
		wanted.Feed = topology.Feed{Keep: topology.CopierFeed, KeysOnly: wanted.Limits.Evict}
	}
	if err := t.CheckNoCopier(&old, "be converted"); err != nil {
		return nil, wanted, err
	}
	if op := s.Active(); op != nil && op.OfNamespace() && op.Namespace == old.ID || s.Pair(name).GetSwitching() {
		return nil, wanted, topology.Refuse(topology.Precondition, topology.ReasonCannotConvert,
			fmt.Sprintf("namespace %s is being changed: try again when that has ended (see kvctl operation ls)", name), "namespace", name)
	}
	if err := t.NeedVersion(topology.VersionConversions, "a conversion"); err != nil {
		return nil, wanted, err
	}
	op := clusterstate.Operation{
		Kind: clusterstate.KindConvert, Title: fmt.Sprintf("convert namespace %s from %s to %s", name, old.KindText(), wanted.KindText()),
		Namespace: old.ID, FromFeed: old.Feed, TargetFeed: wanted.Feed, TotalBytes: r.GetTotalBytes(),
	}
	cmd := newCommand(s, name, "begun: "+op.Title).create(t.NewReplacement(&old, &wanted))
	old.Feed = old.Feed.ForCopier()
	start := &topologyv1.Mutation_StartOperation{StartOperation: &topologyv1.StartOperation{Operation: op.Proto()}}
	return cmd.update(old).with(&topologyv1.Mutation{Kind: start}).Command, wanted, nil
}

func sameKind(a, b *topology.Namespace) bool {
	return a.Conditional == b.Conditional && a.Partition == b.Partition
}

// noteTrouble returns the command that tells people of standbys which do not follow, or nil.
func (r *Runner) noteTrouble(s *clusterstate.State) (*topologyv1.Command, error) {
	var lines []string
	for _, j := range slices.DeleteFunc(r.jobs(), func(j *job) bool { return j.operation != 0 }) {
		if why := j.trouble(); why != "" {
			lines = append(lines, why)
		}
	}
	text := strings.Join(lines, "\n")
	if text == s.Condition(clusterstate.ConditionStandby) {
		return nil, nil
	}
	cmd := newCommand(s, "", cmp.Or(text, "no standby is far behind any longer"))
	cmd.Change.Subject = "standby"
	set := &topologyv1.SetCondition{Kind: clusterstate.ConditionStandby, Text: text}
	return cmd.with(&topologyv1.Mutation{Kind: &topologyv1.Mutation_SetCondition{SetCondition: set}}).Command, nil
}
