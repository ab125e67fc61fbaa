package raftgroup

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/hashicorp/raft"
)

// ErrKeyRequired goes to Config.Fatal of a server that has no key, if the group requires one. The server has stored no further entry.
var ErrKeyRequired = errors.New("consensus: the group admits only servers with an encrypted store")

// A server without a key may have an empty store, or a copy from before the group required a key. So after each start, it asks the leader
// before it stores an entry or a snapshot. The library has no call for that. The question is a request for a vote in term 0, which no server
// counts, with keyQuestionIndex as its last index. To grant it means that a key is required.
const keyQuestionIndex = 1

func isKeyQuestion(req *raft.RequestVoteRequest) bool {
	return req.Term == 0 && req.LastLogIndex == keyQuestionIndex
}

// senderOfData returns the leader that has sent a call, if the call has entries or a snapshot.
func senderOfData(call raft.RPC) (_ raft.RPCHeader, hasData bool) {
	switch req := call.Command.(type) {
	case *raft.AppendEntriesRequest:
		return req.RPCHeader, len(req.Entries) > 0
	case *raft.InstallSnapshotRequest:
		return req.RPCHeader, true
	}
	return raft.RPCHeader{}, false
}

// passIfNoKeyRequired gives a call to the library once the leader has said that this server may store it.
func (in *inbox) passIfNoKeyRequired(call raft.RPC, leader raft.RPCHeader, stop <-chan struct{}) {
	question := &raft.RequestVoteRequest{RPCHeader: in.self, LastLogIndex: keyQuestionIndex}
	var resp raft.RequestVoteResponse
	err := in.transport.RequestVote(raft.ServerID(leader.ID), raft.ServerAddress(leader.Addr), question, &resp)
	if err == nil && !resp.Granted {
		in.mayStore.Store(true)
		in.pass(call, stop)
		return
	}
	if err == nil {
		err = ErrKeyRequired
		in.lacksKey()
	}
	if call.Reader != nil {
		_, _ = io.Copy(io.Discard, call.Reader) // the next call follows on the same connection; if it is broken, none does
	}
	call.Respond(nil, fmt.Errorf("server %s has no key, and stores nothing until a majority confirms that none is required: give it a key, or start the other servers: %w", in.self.ID, err))
}

// answerKeyQuestion waits for the state machine, which is empty or old after a restart. That takes a majority without the server that asks.
// A leader without a key answers at once, since it has passed the same check.
func (r *Raft) answerKeyQuestion(cfg Config, call raft.RPC) {
	resp := &raft.RequestVoteResponse{RPCHeader: cfg.header()}
	if r.store.keyring == nil {
		call.Respond(resp, nil)
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), rpcTimeout)
	defer cancel()
	if err := r.Barrier(ctx); err != nil {
		call.Respond(resp, err)
		return
	}
	resp.Granted = cfg.RequiresKey()
	call.Respond(resp, nil)
}
