package raftgroup

import (
	"io"
	"time"

	"github.com/hashicorp/raft"
)

// transport is the transport of the library, with remedies for its weak points.
type transport struct {
	*raft.NetworkTransport
	// pipelineTimeout is how long a pipeline may take to accept a request. It is longer than the timeout of a
	// request.
	pipelineTimeout time.Duration
	// leads reports whether this server is the leader of a term, and is not stopping.
	leads func(term uint64) bool
}

// AppendEntries implements raft.Transport.
func (t *transport) AppendEntries(id raft.ServerID, target raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	err := t.NetworkTransport.AppendEntries(id, target, req, resp)
	if heartbeat := req.PrevLogEntry == 0 && len(req.Entries) == 0; err != nil && !heartbeat {
		t.awaitReturn(id, target, req.RPCHeader, req.Term)
	}
	return err
}

// InstallSnapshot implements raft.Transport.
func (t *transport) InstallSnapshot(id raft.ServerID, target raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	err := t.NetworkTransport.InstallSnapshot(id, target, req, resp, data)
	if err != nil {
		t.awaitReturn(id, target, req.RPCHeader, req.Term)
	}
	return err
}

// returnInterval is how often a leader asks whether a follower is back.
const returnInterval = 200 * time.Millisecond

// awaitReturn returns when a follower answers, or this server no longer leads in a term.
//
// After each failure to replicate, the library doubles its pause, up to 10 s, and nothing ends a pause early. A follower that
// returns after 20 s would get heartbeats at once, but no entries for up to 10 s. If the other follower stopped meanwhile, the
// leader would stay in office and commit nothing. So the library hears of a failure only once the follower is back, and
// counts one failure for the whole absence.
func (t *transport) awaitReturn(id raft.ServerID, target raft.ServerAddress, from raft.RPCHeader, term uint64) {
	for t.leads(term) {
		// A pre-vote changes nothing, and a server with an empty store answers it, too.
		if t.RequestPreVote(id, target, &raft.RequestPreVoteRequest{RPCHeader: from}, &raft.RequestPreVoteResponse{}) == nil {
			return
		}
		time.Sleep(returnInterval)
	}
}
