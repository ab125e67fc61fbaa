package raftgroup

import (
	"context"
	"slices"

	"github.com/hashicorp/raft"
)

// Member is a server of the group, as the log has it.
type Member struct {
	Server
	// Voter is false while the server only receives the log.
	Voter bool
}

// Members returns the servers of the group, including a change that is not committed yet. It returns nil while this server is absent.
func (r *Raft) Members() (out []Member) {
	server := r.raft.Load()
	if server == nil {
		return nil
	}
	for _, s := range server.GetConfiguration().Configuration().Servers {
		out = append(out, Member{Server{string(s.ID), string(s.Address)}, s.Suffrage == raft.Voter})
	}
	return out
}

// Add adds a server as a non-voter. If the server is a member already, Add only records its address.
//
// Add, Promote and Remove must run on the leader, one at a time. They return once the change is committed, and their errors are those
// of Propose. The caller makes sure that a majority of the new voters is running: the group decides nothing more without it.
func (r *Raft) Add(ctx context.Context, s Server) error {
	members := r.Members()
	i := slices.IndexFunc(members, func(m Member) bool { return m.Address == s.Address && m.Name != s.Name })
	if i >= 0 {
		if err := r.Add(ctx, Server{members[i].Name, vacatedPrefix + members[i].Name}); err != nil {
			return err
		}
	}
	return r.changeMembers(ctx, func(server *raft.Raft) raft.Future {
		return server.AddNonvoter(raft.ServerID(s.Name), raft.ServerAddress(s.Address), 0, untilDeadline(ctx))
	})
}

// Promote makes a non-voter a voter.
func (r *Raft) Promote(ctx context.Context, s Server) error {
	return r.changeMembers(ctx, func(server *raft.Raft) raft.Future {
		return server.AddVoter(raft.ServerID(s.Name), raft.ServerAddress(s.Address), 0, untilDeadline(ctx))
	})
}

// Remove removes a server.
// REQUIRES: it is not this one.
func (r *Raft) Remove(ctx context.Context, name string) error {
	return r.changeMembers(ctx, func(server *raft.Raft) raft.Future {
		return server.RemoveServer(raft.ServerID(name), 0, untilDeadline(ctx))
	})
}

func (r *Raft) changeMembers(ctx context.Context, change func(*raft.Raft) raft.Future) error {
	_, err := r.call(ctx, func(server *raft.Raft) (any, error) { return nil, change(server).Error() })
	return err
}

// votersOf returns the names of the voters, sorted.
func votersOf(c raft.Configuration) (out []raft.ServerID) {
	for _, s := range c.Servers {
		if s.Suffrage == raft.Voter {
			out = append(out, s.ID)
		}
	}
	slices.Sort(out)
	return out
}
