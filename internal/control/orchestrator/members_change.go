package orchestrator

import (
	"context"
	"errors"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/control/raftgroup"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/atrest"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

const (
	// maxMembers allows five orchestrators, and a sixth that replaces one of them.
	maxMembers = 6
	// maxLag is by how many log entries an orchestrator that has caught up may be behind its leader. Raft sends as many at once.
	maxLag = 64
)

// check returns an error unless others can use the addresses.
func (p Peer) check() error {
	return errors.Join(rpc.CheckAddress(p.Address, true), rpc.CheckAddress(p.AdminAddress, true), rpc.CheckAddress(p.GossipAddress, true), rpc.CheckAddress(p.RaftAddress, true))
}

// changeMembership runs one change of the orchestrators after the other, so that each is checked against the result of the last.
func (o *Orchestrator) changeMembership(ctx context.Context, change func([]member) error) error {
	select {
	case o.membership <- struct{}{}:
		defer func() { <-o.membership }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if err := o.behind(ctx); err != nil {
		return err
	}
	return change(o.members())
}

func unknownOrchestrator(all []member, name string) error {
	names := topology.Convert(all, func(m member) string { return m.Name })
	return kverror.Errorf(codes.NotFound, "UNKNOWN_ORCHESTRATOR", "the cluster has no orchestrator %q: its orchestrators are %s", name, strings.Join(names, ", "))
}

func refuseMembership(format string, args ...any) error {
	return kverror.Errorf(codes.FailedPrecondition, "MEMBERSHIP_REFUSED", format, args...)
}

func (s controlService) AddOrchestrator(ctx context.Context, r *adminv1.AddOrchestratorRequest) (*adminv1.AddOrchestratorResponse, error) {
	t, err := s.ofCluster(r.GetClusterId())
	if err != nil {
		return nil, err
	}
	if err := t.CheckMembership(); err != nil {
		return nil, err
	}
	o := s.o
	asking, cancel := context.WithTimeout(ctx, patienceOf(ctx))
	defer cancel()
	newcomer, err := o.statusAt(asking, r.GetAddress())
	if err != nil {
		return nil, refuseMembership("no orchestrator answers at %s: start the new one with join_existing: true and an empty data directory, and give its gRPC address (%s)",
			r.GetAddress(), kverror.AsError(err).Message)
	}
	server := raftgroup.Server{Name: newcomer.GetName(), Address: newcomer.GetRaftAddress()}
	if server.Name == r.GetReplaces() {
		return nil, refuseMembership("the orchestrator at %s has the name %s, too: give the new one another name", r.GetAddress(), server.Name)
	}
	err = o.changeMembership(ctx, func(all []member) error {
		if slices.ContainsFunc(all, func(m member) bool { return m.Name == server.Name && m.RaftAddress == server.Address }) {
			return nil
		}
		if err := checkNewcomer(t, all, newcomer, r.GetReplaces()); err != nil {
			return err
		}
		if err := o.checkAdmits(ctx, t, all, newcomer, r.GetReplaces()); err != nil {
			return err
		}
		o.cfg.Logger.Info("adding an orchestrator", "name", server.Name, "raft_address", server.Address)
		return consensusError(o.raft.Add(ctx, server))
	})
	if err != nil {
		return nil, err
	}
	return &adminv1.AddOrchestratorResponse{Name: server.Name}, nil
}

// checkNewcomer returns why an orchestrator cannot be added to the members, or nil.
func checkNewcomer(t *topology.Topology, all []member, newcomer *adminv1.OrchestratorStatus, replaces string) error {
	name := newcomer.GetName()
	sharer := slices.IndexFunc(all, func(m member) bool { return m.RaftAddress == newcomer.GetRaftAddress() })
	switch {
	case replaces != "" && indexOf(all, replaces) < 0:
		return unknownOrchestrator(all, replaces)
	case topology.Version(newcomer.GetLevel()) < t.Version:
		return refuseMembership("the cluster has version %d, and orchestrator %s supports versions up to %d: upgrade it", t.Version, name, newcomer.GetLevel())
	case t.Settings.RequireEncryption == topology.On && newcomer.GetEncryption() == nil:
		return atrest.Unencrypted("orchestrator", name)
	case indexOf(all, name) >= 0:
		return refuseMembership("the cluster already has an orchestrator %s at another address: give the new one another name", name)
	case newcomer.GetRaftState() != "absent" || newcomer.GetEpoch() != 0:
		return refuseMembership("the data directory of orchestrator %s is not empty: it was removed, or belongs to another cluster. Start it with join_existing: true and an empty data directory", name)
	case sharer >= 0:
		return refuseMembership("%s is the Raft address of orchestrator %s: remove that one first, with kvctl orchestrator remove", newcomer.GetRaftAddress(), all[sharer].Name)
	case len(all) >= maxMembers:
		return refuseMembership("the cluster has %d orchestrators, and cannot have more: remove one first", len(all))
	}
	return nil
}

// checkAdmits returns why the configuration of a member or of the newcomer rules out that they work together, or nil.
func (o *Orchestrator) checkAdmits(ctx context.Context, t *topology.Topology, all []member, newcomer *adminv1.OrchestratorStatus, replaces string) error {
	if t.Settings.Access == topology.AccessOn {
		c := census{orchestrators: map[string]*adminv1.OrchestratorStatus{newcomer.GetName(): newcomer}}
		if out := c.lockedOut(o.transport.AccessStatus().GetCluster()); len(out) > 0 {
			return refuseMembership("%s", out[0])
		}
	}
	for _, observed := range o.observeAll(ctx, all, statusTimeout) {
		if name := observed.GetName(); observed.GetStatus().GetFoundsAlone() && name != replaces {
			return refuseMembership("orchestrator %s lists only itself in peers, so it would found a second cluster after a loss of its disk: "+
				"restart it with join_existing: true, or with all orchestrators in peers, and try again", name)
		}
	}
	return nil
}

// lagging returns the names of the members that do not answer, or do not keep up with this leader.
func (o *Orchestrator) lagging(ctx context.Context, all []member) (names []string) {
	applied := o.raft.Status().Applied
	for _, observed := range o.observeAll(ctx, all, min(patienceOf(ctx), reachTimeout)) {
		s := observed.GetStatus()
		if s.GetLeader() != o.cfg.Name || s.GetAppliedIndex()+maxLag < applied {
			names = append(names, observed.GetName())
		}
	}
	return names
}

// promote makes a voter of a non-voter that has caught up, if this orchestrator leads. A majority of the voters is running, or there
// would be no leader. With one more that is running, that still holds.
func (o *Orchestrator) promote(ctx context.Context) error {
	if !o.leads() || !slices.ContainsFunc(o.members(), func(m member) bool { return !m.voter }) {
		return nil
	}
	return o.changeMembership(ctx, func(all []member) error {
		joining := slices.DeleteFunc(all, func(m member) bool { return m.voter })
		lagging := o.lagging(ctx, joining)
		for _, m := range joining {
			if !slices.Contains(lagging, m.Name) || mutant.On("orchestrator-promoted-at-once") {
				o.cfg.Logger.Info("an orchestrator has caught up, and becomes a voter", "name", m.Name)
				return o.raft.Promote(ctx, raftgroup.Server{Name: m.Name, Address: m.RaftAddress})
			}
		}
		return nil
	})
}

func (s controlService) RemoveOrchestrator(ctx context.Context, r *adminv1.RemoveOrchestratorRequest) (*adminv1.RemoveOrchestratorResponse, error) {
	t, err := s.ofCluster(r.GetClusterId())
	if err != nil {
		return nil, err
	}
	if err := t.CheckMembership(); err != nil {
		return nil, err
	}
	o, name := s.o, r.GetName()
	err = o.changeMembership(ctx, func(all []member) error {
		i := indexOf(all, name)
		if i < 0 {
			return unknownOrchestrator(all, name)
		}
		rest := slices.Delete(all, i, i+1)
		if err := o.checkMajority(ctx, voters(rest), name); err != nil {
			return err
		}
		if name == o.cfg.Name {
			o.handOver()
			return noLeader()
		}
		o.cfg.Logger.Info("removing an orchestrator", "name", name)
		if err := o.raft.Remove(ctx, name); err != nil {
			return consensusError(err)
		}
		if err := o.list(ctx, rest); err != nil {
			o.cfg.Logger.Warn("the topology still lists a removed orchestrator: the leader corrects that next", "name", name, "err", err)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return &adminv1.RemoveOrchestratorResponse{}, nil
}

// checkMajority returns an error unless a majority of the voters that remain after a removal is running. Raft counts by the new voters
// at once, so without that majority the removal could be neither completed nor undone.
func (o *Orchestrator) checkMajority(ctx context.Context, rest []member, removed string) error {
	if len(rest) == 0 {
		return refuseMembership("%s is the only orchestrator that votes: add another one first, or use kvctl orchestrator replace", removed)
	}
	lagging := o.lagging(ctx, rest)
	if 2*len(lagging) < len(rest) || mutant.On("orchestrator-removed-without-majority") {
		return nil
	}
	return refuseMembership("without %s, only %d of %d orchestrators would be running, which is no majority: first start or remove %s",
		removed, len(rest)-len(lagging), len(rest), strings.Join(lagging, ", "))
}
