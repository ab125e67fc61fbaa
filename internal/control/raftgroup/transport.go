package raftgroup

import (
	"errors"
	"io"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// transport is the transport of the library, with remedies for its weak points.
type transport struct {
	*raft.NetworkTransport
	book *addressBook
	// pipelineTimeout is how long a pipeline may take to accept a request. It is longer than the timeout of a
	// request.
	pipelineTimeout time.Duration
	// leads reports whether this server is the leader of a term, is not stopping, and has a follower with that name and address.
	leads func(term uint64, follower Server) bool
	// campaigns reports whether this server is a candidate in a term, and is not stopping.
	campaigns func(term uint64) bool
	// abdicated is the last term in which this server has given up the lead, or 0.
	abdicated atomic.Uint64
}

var errAbdicated = errors.New("this server has given up the lead")

// checkTerm refuses the requests of a term in which this server has given up the lead: see Raft.Abdicate.
func (t *transport) checkTerm(term uint64) error {
	if term != 0 && term == t.abdicated.Load() {
		return errAbdicated
	}
	return nil
}

// RequestVote implements raft.Transport. It asks again after a timeout, which the library does not. A server with a slow disk may need
// longer than rpcTimeout to store its vote, and then answers the repeated request at once.
func (t *transport) RequestVote(id raft.ServerID, target raft.ServerAddress, req *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	for {
		began := time.Now()
		err := t.book.call(id, target, &resp.RPCHeader, func(at raft.ServerAddress) error { return t.NetworkTransport.RequestVote(id, at, req, resp) })
		if err == nil || time.Since(began) < rpcTimeout || !t.campaigns(req.Term) {
			return err
		}
	}
}

// RequestPreVote implements raft.WithPreVote.
func (t *transport) RequestPreVote(id raft.ServerID, target raft.ServerAddress, req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	return t.book.call(id, target, &resp.RPCHeader, func(at raft.ServerAddress) error { return t.NetworkTransport.RequestPreVote(id, at, req, resp) })
}

// TimeoutNow implements raft.Transport. Its reply names no server, and any server may start an election.
func (t *transport) TimeoutNow(id raft.ServerID, target raft.ServerAddress, req *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse) error {
	return t.NetworkTransport.TimeoutNow(id, t.book.lookUp(id, target), req, resp)
}

// AppendEntries implements raft.Transport.
func (t *transport) AppendEntries(id raft.ServerID, target raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if err := t.checkTerm(req.Term); err != nil {
		return err
	}
	err := t.book.call(id, target, &resp.RPCHeader, func(at raft.ServerAddress) error { return t.NetworkTransport.AppendEntries(id, at, req, resp) })
	if heartbeat := req.PrevLogEntry == 0 && len(req.Entries) == 0; err != nil && !heartbeat {
		t.awaitReturn(id, target, req.RPCHeader, req.Term)
	}
	return err
}

// InstallSnapshot implements raft.Transport. Its reply names no server. That is harmless, because a snapshot has only committed entries.
func (t *transport) InstallSnapshot(id raft.ServerID, target raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	err := t.NetworkTransport.InstallSnapshot(id, t.book.lookUp(id, target), req, resp, data)
	if err != nil {
		t.awaitReturn(id, target, req.RPCHeader, req.Term)
	}
	return err
}

// returnInterval is how often a leader asks whether a follower is back.
const returnInterval = 200 * time.Millisecond

// awaitReturn returns when a follower answers, is removed or gets another address, or this server no longer leads in a term.
//
// After each failure to replicate, the library doubles its pause, up to 10 s, and nothing ends a pause early. A follower that
// returns after 20 s would get heartbeats at once, but no entries for up to 10 s. If the other follower stopped meanwhile, the
// leader would stay in office and commit nothing. So the library hears of a failure only once the follower is back, and
// counts one failure for the whole absence.
func (t *transport) awaitReturn(id raft.ServerID, target raft.ServerAddress, from raft.RPCHeader, term uint64) {
	for t.leads(term, Server{string(id), string(target)}) {
		// A pre-vote changes nothing, and a server with an empty store answers it, too.
		if t.RequestPreVote(id, target, &raft.RequestPreVoteRequest{RPCHeader: from}, &raft.RequestPreVoteResponse{}) == nil {
			return
		}
		time.Sleep(returnInterval)
	}
}
