package orchestrator

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/control/raftgroup"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// Raft's log says which orchestrators the cluster has, and each orchestrator's own configuration says where it is. The topology
// follows both: the leader drops those that Raft no longer has, and an orchestrator registers whenever the cluster has other
// addresses for it than its own.

// member is an orchestrator of the cluster. Until a new one has registered, only its name and its Raft address are known.
type member struct {
	Peer
	voter bool
}

func (p Peer) listed() topology.Orchestrator {
	return topology.Orchestrator{Name: p.Name, Address: p.Address, AdminAddress: p.AdminAddress, GossipAddress: p.GossipAddress}
}

// members returns the orchestrators of the cluster. While this one is absent, they are the configured ones.
func (o *Orchestrator) members() []member {
	all := o.raft.Members()
	if all == nil {
		return topology.Convert(o.cfg.Peers, func(p Peer) member { return member{p, true} })
	}
	var registered []topology.Orchestrator
	if t := o.machine.topology(); t != nil {
		registered = t.Orchestrators
	}
	return topology.Convert(all, func(m raftgroup.Member) member {
		p := Peer{Name: m.Name}
		if i := slices.IndexFunc(o.cfg.Peers, func(p Peer) bool { return p.Name == m.Name }); i >= 0 {
			p = o.cfg.Peers[i]
		}
		i := slices.IndexFunc(registered, func(r topology.Orchestrator) bool { return r.Name == m.Name })
		if i >= 0 && m.Name != o.cfg.Name {
			p.Address, p.AdminAddress, p.GossipAddress = registered[i].Address, registered[i].AdminAddress, registered[i].GossipAddress
		}
		p.RaftAddress = m.Address
		return member{p, m.Voter}
	})
}

func voters(all []member) []member {
	return slices.DeleteFunc(slices.Clone(all), func(m member) bool { return !m.voter })
}

// indexOf returns the index of the member with a name, or -1.
func indexOf(all []member, name string) int {
	return slices.IndexFunc(all, func(m member) bool { return m.Name == name })
}

// listed returns the members as the topology lists them.
func listed(all []member) (out []topology.Orchestrator) {
	for _, m := range all {
		if m.Address != "" {
			out = append(out, m.listed())
		}
	}
	return out
}

func setOrchestrators(t *topology.Topology, all []topology.Orchestrator) *topologyv1.Command {
	what := fmt.Sprintf("%d orchestrators", len(all))
	if len(t.Orchestrators) > 0 {
		what = "orchestrators are now " + strings.Join(topology.Convert(all, func(o topology.Orchestrator) string { return o.Name + " at " + o.Address }), ", ")
	}
	m := &topologyv1.SetOrchestrators{Orchestrators: topology.Convert(all, topology.Orchestrator.Proto)}
	return command(t, "cluster", t.ClusterID, what, &topologyv1.Mutation{Kind: &topologyv1.Mutation_SetOrchestrators{SetOrchestrators: m}})
}

// removed returns an error if this orchestrator knows that it is no longer one of the cluster. Its topology no longer changes then.
func (o *Orchestrator) removed() error {
	if indexOf(o.members(), o.cfg.Name) >= 0 || o.raft.Absent() != nil || o.led() {
		return nil
	}
	return kverror.Errorf(codes.Unavailable, kverror.ReasonNoLeader,
		"orchestrator %s was removed from the cluster: stop it; to add it again, start it with an empty data directory", o.cfg.Name)
}

// membershipInterval is how often an orchestrator checks its registration, and the leader its non-voters.
const membershipInterval = 500 * time.Millisecond

// keepMembership keeps this orchestrator registered, and promotes non-voters while it leads, until run ends.
func (o *Orchestrator) keepMembership(run context.Context) {
	for tick := time.Tick(membershipInterval); chans.Await(run, tick); {
		ctx, cancel := context.WithTimeout(run, o.proposeTimeout())
		if err := o.register(ctx); err != nil {
			o.cfg.Logger.Debug("cannot register the addresses of this orchestrator yet", "err", err)
		}
		if err := o.promote(ctx); err != nil {
			o.cfg.Logger.Warn("cannot make an orchestrator a voter yet", "err", err)
		}
		cancel()
	}
}

// register tells the leader the addresses of this orchestrator, unless the cluster has them.
func (o *Orchestrator) register(ctx context.Context) error {
	t, all := o.machine.topology(), o.members()
	self, _ := o.cfg.Self()
	i := indexOf(all, self.Name)
	if t == nil || i < 0 {
		return nil
	}
	if slices.Contains(t.Orchestrators, self.listed()) && !needsRaftAddress(t, all[i], self.RaftAddress) {
		return nil
	}
	request := &adminv1.RegisterOrchestratorRequest{ClusterId: t.ClusterID, Orchestrator: self.listed().Proto(), RaftAddress: self.RaftAddress}
	if o.leads() {
		_, err := controlService{o: o}.RegisterOrchestrator(ctx, request)
		return err
	}
	leader, ok := o.leaderAddress()
	if !ok {
		return noLeader()
	}
	return o.transport.AskOrchestrator(ctx, leader, adminv1.ControlService_RegisterOrchestrator_FullMethodName, request, &adminv1.RegisterOrchestratorResponse{})
}

// needsRaftAddress reports whether Raft's log should get another address for a member. Orchestrators of the previous release would
// refuse such a log, and the others find the member without it.
func needsRaftAddress(t *topology.Topology, m member, address string) bool {
	return m.RaftAddress != address && t.Version >= topology.VersionMembership
}

func (s controlService) RegisterOrchestrator(ctx context.Context, r *adminv1.RegisterOrchestratorRequest) (*adminv1.RegisterOrchestratorResponse, error) {
	t, err := s.ofCluster(r.GetClusterId())
	if err != nil {
		return nil, err
	}
	o, from := s.o, topology.OrchestratorFromProto(r.GetOrchestrator())
	peer := Peer{from.Name, from.Address, from.AdminAddress, from.GossipAddress, r.GetRaftAddress()}
	if err := peer.check(); err != nil {
		return nil, kverror.Errorf(codes.InvalidArgument, "BAD_REGISTRATION", "orchestrator %q has a bad address: %s", peer.Name, err)
	}
	err = o.changeMembership(ctx, func(all []member) error {
		i := indexOf(all, peer.Name)
		if i < 0 {
			return unknownOrchestrator(all, peer.Name)
		}
		if needsRaftAddress(t, all[i], peer.RaftAddress) {
			if err := o.raft.Add(ctx, raftgroup.Server{Name: peer.Name, Address: peer.RaftAddress}); err != nil {
				return consensusError(err)
			}
		}
		all[i].Peer = peer
		return o.list(ctx, all)
	})
	if err != nil {
		return nil, err
	}
	return &adminv1.RegisterOrchestratorResponse{}, nil
}

// list makes the topology list some members.
func (o *Orchestrator) list(ctx context.Context, all []member) error {
	if slices.Equal(o.machine.topology().Orchestrators, listed(all)) {
		return nil
	}
	_, err := o.changeFor(ctx, func(s *clusterstate.State) (*topologyv1.Command, error) {
		return setOrchestrators(s.Topology, listed(all)), nil
	})
	return err
}
