package raftgroup

import (
	"context"
	"errors"

	"github.com/hashicorp/raft"
)

// ErrKeyRequired goes to Config.Fatal of a server that has an empty store and no key, if the group requires one. The server has stored nothing.
var ErrKeyRequired = errors.New("consensus: the group admits only servers with an encrypted store")

// Before a server without a key stores anything, it asks the leader whether the group requires one. The library has no call for that. So the
// question is a request for a vote in term 0, which no server counts, with keyQuestionIndex as its last index. To grant it means yes.
const keyQuestionIndex = 1

func isKeyQuestion(req *raft.RequestVoteRequest) bool {
	return req.Term == 0 && req.LastLogIndex == keyQuestionIndex
}

// checkKey returns nil if this server may store the log of a leader, ErrKeyRequired if it may not, and another error if that is unknown.
func (a *admission) checkKey(leader raft.RPCHeader) error {
	if a.r.store.keyring != nil {
		return nil
	}
	question := &raft.RequestVoteRequest{RPCHeader: a.self, LastLogIndex: keyQuestionIndex}
	var resp raft.RequestVoteResponse
	if err := a.r.transport.RequestVote(raft.ServerID(leader.ID), raft.ServerAddress(leader.Addr), question, &resp); err != nil {
		return err
	}
	if resp.Granted {
		return ErrKeyRequired
	}
	return nil
}

// answerKeyQuestion waits for the state machine, which is empty or old after a restart.
func (r *Raft) answerKeyQuestion(cfg Config, call raft.RPC) {
	ctx, cancel := context.WithTimeout(context.Background(), rpcTimeout)
	defer cancel()
	resp := &raft.RequestVoteResponse{RPCHeader: cfg.header()}
	if err := r.Barrier(ctx); err != nil {
		call.Respond(resp, err)
		return
	}
	resp.Granted = cfg.RequiresKey()
	call.Respond(resp, nil)
}
