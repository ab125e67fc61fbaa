package raftgroup

import (
	"slices"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// inbox is the transport as the library sees it. It passes the calls of other servers on, and corrects those that the library
// would misjudge.
type inbox struct {
	*transport
	store *store
	// voting is nil while the server catches up.
	voting *atomic.Pointer[raft.Raft]
	self   raft.RPCHeader
	calls  chan raft.RPC
	// mayStore is set if the server has a key, or has learned that it needs none. lacksKey ends the server.
	mayStore atomic.Bool
	lacksKey func()
	// keyQuestion answers the question of another server, and spawn runs a function in the background.
	keyQuestion func(raft.RPC)
	spawn       func(func())
}

// Consumer implements raft.Transport.
func (in *inbox) Consumer() <-chan raft.RPC { return in.calls }

// run passes calls on until stop is closed.
func (in *inbox) run(server *raft.Raft, stop <-chan struct{}) {
	for {
		select {
		case <-stop:
			return
		case call := <-in.transport.Consumer():
			in.book.note(call)
			if in.answer(server, call) {
				continue
			}
			switch req := call.Command.(type) {
			case *raft.AppendEntriesRequest:
				in.correct(req)
			case *raft.RequestPreVoteRequest:
				in.vouch(server, &req.RPCHeader, req.LastLogIndex, req.LastLogTerm)
			case *raft.RequestVoteRequest:
				in.vouch(server, &req.RPCHeader, req.LastLogIndex, req.LastLogTerm)
			}
			if leader, hasData := senderOfData(call); hasData && !in.mayStore.Load() {
				in.spawn(func() { in.passIfNoKeyRequired(call, leader, stop) })
			} else {
				in.pass(call, stop)
			}
		}
	}
}

// pass gives a call to the library, unless stop is closed before.
func (in *inbox) pass(call raft.RPC, stop <-chan struct{}) {
	select {
	case <-stop:
	case in.calls <- call:
	}
}

// answer answers the calls that the library must not get, and reports whether it has. These are the questions of an empty server
// (see admission.query) and of one without a key, and everything about elections while this server catches up.
func (in *inbox) answer(server *raft.Raft, call raft.RPC) bool {
	votes := in.voting.Load() != nil
	switch req := call.Command.(type) {
	case *raft.RequestVoteRequest:
		if isKeyQuestion(req) {
			in.spawn(func() { in.keyQuestion(call) })
			return true
		}
		if votes && req.Term != 0 {
			return false
		}
		resp := &raft.RequestVoteResponse{RPCHeader: in.self}
		if votes {
			resp.Peers = raft.EncodeConfiguration(server.GetConfiguration().Configuration())
			resp.Term = server.CurrentTerm()
		}
		call.Respond(resp, nil)
		return true
	case *raft.RequestPreVoteRequest:
		if !votes {
			call.Respond(&raft.RequestPreVoteResponse{RPCHeader: in.self, Term: server.CurrentTerm()}, nil)
		}
		return !votes
	case *raft.TimeoutNowRequest:
		if !votes {
			call.Respond(nil, errAbsent)
		}
		return !votes
	}
	return false
}

// vouch makes the library consider a candidate that became a voter while this server was away.
//
// The library refuses candidates that are no voters in its own log. If the only other running voter was added meanwhile, there would
// never be a leader from which this server could learn of it. Raft itself does not need that check (Ongaro's dissertation, section
// 4.1). So a candidate with a later log gets the name of a known voter, which the library uses for nothing but the check.
func (in *inbox) vouch(server *raft.Raft, candidate *raft.RPCHeader, lastIndex, lastTerm uint64) {
	voters := votersOf(server.GetConfiguration().Configuration())
	if len(voters) == 0 || slices.Contains(voters, raft.ServerID(candidate.ID)) {
		return
	}
	index, term, err := in.store.lastEntry()
	later := lastTerm > term || (lastTerm == term && lastIndex > index)
	if err == nil && later {
		candidate.ID = []byte(voters[0])
	}
}

// correct prepares a request of a leader for the library.
//
// The library applies the log up to the leader's commit index, even beyond the end of the request. There the log may still have
// entries of an earlier leader that were never committed. So the commit index is limited to the end of the request (Ongaro and
// Ousterhout, figure 2, AppendEntries rule 5).
//
// The library also keeps the term of the last entry in memory after a snapshot has replaced that entry (see replaceLog). It
// would refuse the entries that follow the snapshot, and the leader would send the snapshot again and again. So the store
// checks the predecessor of these entries, and the library is told that there is none to check. An entry in a snapshot is
// committed, so the check still holds when the library gets the request.
func (in *inbox) correct(req *raft.AppendEntriesRequest) {
	req.LeaderCommitIndex = min(req.LeaderCommitIndex, req.PrevLogEntry+uint64(len(req.Entries)))
	if in.store.endsWithSnapshot(snapshotID{req.PrevLogEntry, req.PrevLogTerm}) {
		req.PrevLogEntry, req.PrevLogTerm = 0, 0
	}
}
