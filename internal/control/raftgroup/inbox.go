package raftgroup

import "github.com/hashicorp/raft"

// inbox is the transport as the library sees it. It passes the calls of other servers on, and corrects those that the library
// would misjudge.
type inbox struct {
	*transport
	store *store
	calls chan raft.RPC
}

// Consumer implements raft.Transport.
func (in *inbox) Consumer() <-chan raft.RPC { return in.calls }

// run passes calls on until stop is closed.
func (in *inbox) run(stop <-chan struct{}) {
	for {
		select {
		case <-stop:
			return
		case call := <-in.transport.Consumer():
			if req, ok := call.Command.(*raft.AppendEntriesRequest); ok {
				in.correct(req)
			}
			select {
			case <-stop:
				return
			case in.calls <- call:
			}
		}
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
