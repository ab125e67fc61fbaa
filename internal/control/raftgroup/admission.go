package raftgroup

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
)

// admission decides when a server with an empty store takes part. Either the group is new, or this server has
// lost its disk and with it the entries that it had acknowledged and the votes that it had given. If it voted
// again, it could help to elect a leader that lacks a committed entry, or elect two leaders in one term.
//
// So the server first asks the others whether they would vote for a log with nothing in it (Raft's pre-vote,
// which changes nothing). If all of them would, the group is new, and this server founds it as they do.
//
// Otherwise the server stays silent: it gives no vote and acknowledges no entry. It waits for an entry that was
// committed without it, in a term that began after it had started. A majority of the servers has this entry on disk,
// and none of them is the one that lost its disk. Whatever this server promised before, no candidate
// without that entry can win any longer, and each candidate with it has all that was ever committed. From then on the
// server takes part like one that is only behind. It needs to remember no state of this in between: if it ends
// before it has an entry, it begins again.
//
// To know that a term is new, the server asks a majority for their terms. To get a new term, it asks the leader to have
// itself elected again, which takes one round trip.
type admission struct {
	r       *Raft
	servers raft.Configuration
	self    raft.Server
	others  []raft.Server
	// majority is how many of all servers are one, and founders how many others must be willing to found the group.
	majority, founders int

	// asking holds the servers that have not answered the present question yet; replies is long enough for one of each.
	asking  map[raft.ServerID]bool
	replies chan reply
	calls   sync.WaitGroup
	// answers holds the last answer of each server. An empty server is in term 0.
	answers map[raft.ServerID]reply
	// floor is the greatest term that had begun when this server started, once a majority has told its terms; else 0.
	floor uint64
	// renewed is when a leader was last asked to begin another term.
	renewed time.Time
}

// reply is the answer of a server to the question whether it would vote for an empty log.
type reply struct {
	from raft.ServerID
	// asked is the term in which the question was asked, term that of the server. The answer counts if they are equal.
	asked, term uint64
	willing     bool
	err         error
}

func (a reply) conclusive() bool { return a.err == nil && a.asked == a.term }

// askInterval is how often servers that have not answered are asked.
const askInterval = 100 * time.Millisecond

// renewInterval is how long a leader may take to begin another term until it is asked again.
const renewInterval = 2 * time.Second

// errAbsent is what other servers hear that count on this one.
var errAbsent = errors.New("this server has an empty store and does not take part yet")

func newAdmission(r *Raft, cfg Config) *admission {
	a := &admission{r: r, servers: cfg.servers(), majority: len(cfg.Servers)/2 + 1, asking: map[raft.ServerID]bool{}, answers: map[raft.ServerID]reply{}}
	for _, s := range a.servers.Servers {
		if string(s.ID) == cfg.Name {
			a.self = s
		} else {
			a.others = append(a.others, s)
		}
	}
	a.replies = make(chan reply, len(a.others))
	// If a majority could found a group, two servers that lost their disks could do so while the third one is
	// away. People who name a group have made sure that there is none.
	a.founders = len(a.others)
	if cfg.Group != "" {
		a.founders = a.majority - 1
	}
	return a
}

// run returns once this server may take part, or with ErrClosed if it stops before.
func (a *admission) run() error {
	defer a.calls.Wait()
	tick := time.NewTicker(askInterval)
	defer tick.Stop()
	a.ask()
	for !a.founds() {
		a.r.absence.Store(a.absence())
		select {
		case <-a.r.stopping:
			return ErrClosed
		case <-tick.C:
			a.ask()
		case got := <-a.replies:
			a.note(got)
		case call := <-a.r.transport.Consumer():
			if leader, term := a.answer(call); leader != nil {
				return errors.Join(a.keepGroup(), a.promise(term, leader))
			}
		}
	}
	return a.found()
}

// ask asks the servers whose answers are still needed.
func (a *admission) ask() {
	for _, s := range a.others {
		last := a.answers[s.ID]
		if a.asking[s.ID] || last.conclusive() && last.term > 0 {
			continue
		}
		a.asking[s.ID] = true
		a.calls.Go(func() {
			// The log of a new group has one entry: the servers.
			req := raft.RequestPreVoteRequest{RPCHeader: a.header(), Term: last.term, LastLogIndex: 1, LastLogTerm: 1}
			var resp raft.RequestPreVoteResponse
			err := a.r.transport.RequestPreVote(s.ID, s.Address, &req, &resp)
			a.replies <- reply{s.ID, req.Term, resp.Term, resp.Granted, err}
		})
	}
}

func (a *admission) header() raft.RPCHeader {
	return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(a.self.ID), Addr: []byte(a.self.Address)}
}

// note keeps an answer, and finds the floor.
func (a *admission) note(got reply) {
	delete(a.asking, got.from)
	if got.err != nil {
		return // what it said before still holds
	}
	a.answers[got.from] = got
	told, greatest := 0, uint64(0)
	for _, s := range a.answers {
		if s.term > 0 {
			told, greatest = told+1, max(greatest, s.term)
		}
	}
	if a.floor == 0 && told >= a.majority {
		a.floor = greatest
	}
}

// founds reports whether this server and enough others have nothing to lose, and none has anything.
func (a *admission) founds() bool {
	if mutant.On("emptied-orchestrator-votes") {
		return true
	}
	if group, learned := a.r.streams.name(); learned && group != "" {
		return false // the others have been told what they found, and this server has not
	}
	willing := 0
	for _, s := range a.answers {
		if s.conclusive() && s.willing {
			willing++
		} else if s.conclusive() {
			return false
		}
	}
	return willing >= a.founders
}

// found writes the first log entry, the same on each server.
func (a *admission) found() error {
	term := uint64(1)
	for _, s := range a.answers {
		term = max(term, s.term)
	}
	// Another server may be a candidate already, with a vote that this one gave before it lost its disk.
	if err := a.promise(term, a.header().Addr); err != nil {
		return err
	}
	if err := a.r.store.StoreLog(&raft.Log{Index: 1, Term: 1, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(a.servers)}); err != nil {
		return fmt.Errorf("cannot create the Raft group: %w", err)
	}
	return nil
}

// keepGroup writes the group that this server has learned from the others, if they have one.
func (a *admission) keepGroup() error {
	a.r.streams.settle()
	if group := a.r.Group(); group != "" {
		return a.r.store.setGroup(group)
	}
	return nil
}

// promise writes that this server is in a term, and has given its vote there.
func (a *admission) promise(term uint64, candidate []byte) error {
	s := a.r.store
	now, err := s.GetUint64(stableTerm) // not 0 if this server ended before it had an entry
	if err != nil && !errors.Is(err, errNotFound) {
		return err
	}
	// The vote comes first: without the term it does no harm.
	return errors.Join(s.SetUint64(stableVoteTerm, max(term, now)), s.Set(stableVote, candidate), s.SetUint64(stableTerm, max(term, now)))
}

// answer answers a call of another server. Once an entry was committed without this server in a new term, it returns that
// term and its leader.
func (a *admission) answer(call raft.RPC) (leader []byte, term uint64) {
	switch req := call.Command.(type) {
	case *raft.RequestPreVoteRequest:
		// Only servers with an empty store ask in term 0.
		call.Respond(&raft.RequestPreVoteResponse{RPCHeader: a.header(), Granted: req.Term == 0}, nil)
	case *raft.RequestVoteRequest:
		call.Respond(&raft.RequestVoteResponse{RPCHeader: a.header()}, nil)
	case *raft.AppendEntriesRequest:
		call.Respond(nil, errAbsent)
		committed := req.PrevLogTerm == req.Term && req.PrevLogEntry <= req.LeaderCommitIndex ||
			slices.ContainsFunc(req.Entries, func(l *raft.Log) bool { return l.Term == req.Term && l.Index <= req.LeaderCommitIndex })
		return a.hear(req.RPCHeader, req.Term, committed)
	case *raft.InstallSnapshotRequest:
		_, _ = io.Copy(io.Discard, call.Reader) // the next call follows on the same connection; if it is broken, none does
		call.Respond(nil, errAbsent)
		return a.hear(req.RPCHeader, req.Term, req.LastLogTerm == req.Term)
	default:
		call.Respond(nil, errAbsent)
	}
	return nil, 0
}

// hear weighs what a leader has sent. committed tells that an entry of its term is committed. The leader has counted no
// acknowledgement of this server for it if the term is new.
func (a *admission) hear(from raft.RPCHeader, term uint64, committed bool) ([]byte, uint64) {
	switch {
	case a.floor == 0:
	case term > a.floor && committed:
		return from.Addr, term
	case term <= a.floor && time.Since(a.renewed) > renewInterval:
		a.renewed = time.Now()
		a.calls.Go(func() {
			var resp raft.TimeoutNowResponse
			id, address := raft.ServerID(from.ID), raft.ServerAddress(from.Addr)
			if err := a.r.transport.TimeoutNow(id, address, &raft.TimeoutNowRequest{RPCHeader: a.header()}, &resp); err != nil {
				a.r.logger.Debug("the leader does not begin a new term", "leader", string(id), "error", err)
			}
		})
	}
	return nil, 0
}

// Absence says why a server does not take part yet. Its store is empty.
type Absence struct {
	// Joins is set if the others have a log, so that this server has lost its own or is new among them.
	Joins bool
	// Silent are the servers that have not answered since this one started, Empty those whose stores are empty, too.
	Silent, Empty []string
}

func (a *admission) absence() *Absence {
	out := &Absence{}
	for _, s := range a.others {
		got, ok := a.answers[s.ID]
		switch {
		case !ok:
			out.Silent = append(out.Silent, string(s.ID))
		case got.term == 0:
			out.Empty = append(out.Empty, string(s.ID))
		case got.conclusive() && !got.willing:
			out.Joins = true
		}
	}
	return out
}
