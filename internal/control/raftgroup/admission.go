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
// without that entry can win any longer, and each candidate with it has all that was ever committed. Then the server is
// admitted, and catches up (see catchup.go). If it ends before it has an entry, it begins again. A server that is added
// to the group cannot know that it has lost nothing, so it follows the same rule.
//
// To know that a term is new, the server asks a majority of the voters for their terms. The configured servers may have
// been removed long ago, so each answer names the voters, and only a majority that names the same voters counts. To get
// a new term, the server asks the leader to have itself elected again, which takes one round trip.
//
// model_test.go checks this rule together with membership changes.
type admission struct {
	r       *Raft
	servers raft.Configuration
	self    raft.RPCHeader
	// others are the configured servers, and those that this one has heard of.
	others []raft.Server
	// founders is how many others must be willing to found the group, unless join forbids that.
	founders int
	join     bool

	// asking holds the servers that have not answered the present question yet.
	asking  map[raft.ServerID]bool
	replies chan reply
	ended   chan struct{}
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
	// servers are those in the log of the server. There are none if it is absent.
	servers raft.Configuration
	err     error
}

func (a reply) conclusive() bool { return a.err == nil && a.asked == a.term }

// askInterval is how often servers that have not answered are asked.
const askInterval = 100 * time.Millisecond

// renewInterval is how long a leader may take to begin another term until it is asked again.
const renewInterval = 2 * time.Second

// errAbsent is what other servers hear that count on this one.
var errAbsent = errors.New("this server has an empty store and does not take part yet")

func newAdmission(r *Raft, cfg Config) *admission {
	a := &admission{
		r: r, servers: cfg.servers(), self: cfg.header(), join: cfg.Join,
		asking: map[raft.ServerID]bool{}, replies: make(chan reply), ended: make(chan struct{}), answers: map[raft.ServerID]reply{},
	}
	a.meet(a.servers.Servers...)
	// If a majority could found a group, two servers that lost their disks could do so while the third one is
	// away. People who name a group have made sure that there is none.
	a.founders = len(a.others)
	if cfg.Group != "" {
		a.founders = len(cfg.Servers) / 2
	}
	return a
}

// meet adds servers to those that are asked.
func (a *admission) meet(servers ...raft.Server) {
	for _, s := range servers {
		known := slices.ContainsFunc(a.others, func(o raft.Server) bool { return o.ID == s.ID })
		if !known && s.ID != raft.ServerID(a.self.ID) {
			a.others = append(a.others, s)
		}
	}
}

// run returns once this server may take part, or with ErrClosed if it stops before.
func (a *admission) run() error {
	defer a.calls.Wait()
	defer close(a.ended)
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
			a.r.transport.book.note(call)
			if leader, term := a.answer(call); leader != nil {
				return errors.Join(a.keepGroup(), a.promise(term, leader.Addr), a.r.store.SetUint64(stableAdmitted, term))
			}
		}
	}
	return a.found()
}

// ask asks the servers whose answers are still needed.
func (a *admission) ask() {
	for _, s := range a.others {
		last := a.answers[s.ID]
		if a.asking[s.ID] || (a.floor != 0 && last.conclusive()) {
			continue
		}
		a.asking[s.ID] = true
		a.calls.Go(func() {
			select {
			case a.replies <- a.query(s, last):
			case <-a.ended:
			}
		})
	}
}

// query asks a server whether it would found the group, unless its last answer has settled that, and for its term and its servers.
func (a *admission) query(s raft.Server, last reply) reply {
	got := last
	if !last.conclusive() || last.term == 0 {
		// The log of a new group has one entry: the servers.
		req := raft.RequestPreVoteRequest{RPCHeader: a.self, Term: last.term, LastLogIndex: 1, LastLogTerm: 1}
		var resp raft.RequestPreVoteResponse
		err := a.r.transport.RequestPreVote(s.ID, s.Address, &req, &resp)
		got = reply{from: s.ID, asked: req.Term, term: resp.Term, willing: resp.Granted, err: err}
	}
	if got.err != nil || got.term == 0 {
		return got
	}
	// No server grants a vote in term 0, so this request serves as a question. See inbox.answer.
	var resp raft.RequestVoteResponse
	got.err = a.r.transport.RequestVote(s.ID, s.Address, &raft.RequestVoteRequest{RPCHeader: a.self}, &resp)
	got.term, got.servers = max(got.term, resp.Term), raft.Configuration{}
	switch {
	case got.err != nil || resp.Term == 0:
	case len(resp.Peers) == 0: // the previous release, with which the group still has its founders
		got.servers = a.servers
	default:
		got.servers = raft.DecodeConfiguration(resp.Peers)
	}
	return got
}

// note keeps an answer, and finds the floor.
func (a *admission) note(got reply) {
	delete(a.asking, got.from)
	if got.err != nil {
		return // what it said before still holds
	}
	a.answers[got.from] = got
	a.meet(got.servers.Servers...)
	voters := votersOf(got.servers)
	told, greatest := 0, uint64(0)
	for _, id := range voters {
		if answer := a.answers[id]; slices.Equal(votersOf(answer.servers), voters) {
			told, greatest = told+1, max(greatest, answer.term)
		}
	}
	if a.floor == 0 && 2*told > len(voters) {
		a.floor = greatest
	}
}

// founds reports whether this server and enough others have nothing to lose, and none has anything.
func (a *admission) founds() bool {
	if mutant.On("emptied-orchestrator-votes") {
		return true
	}
	if a.join {
		return false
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
	if err := a.promise(term, a.self.Addr); err != nil {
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
func (a *admission) answer(call raft.RPC) (leader *raft.RPCHeader, term uint64) {
	switch req := call.Command.(type) {
	case *raft.RequestPreVoteRequest:
		// Only servers with an empty store ask in term 0.
		call.Respond(&raft.RequestPreVoteResponse{RPCHeader: a.self, Granted: req.Term == 0}, nil)
	case *raft.RequestVoteRequest:
		call.Respond(&raft.RequestVoteResponse{RPCHeader: a.self}, nil)
	case *raft.AppendEntriesRequest:
		call.Respond(&raft.AppendEntriesResponse{RPCHeader: a.self}, errAbsent)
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
func (a *admission) hear(from raft.RPCHeader, term uint64, committed bool) (*raft.RPCHeader, uint64) {
	switch {
	case term == 0: // a pipeline asks who answers
	case a.floor == 0:
		a.meet(raft.Server{ID: raft.ServerID(from.ID), Address: raft.ServerAddress(from.Addr)})
	case term > a.floor && committed:
		return &from, term
	case term <= a.floor && time.Since(a.renewed) > renewInterval:
		a.renewed = time.Now()
		a.calls.Go(func() {
			var resp raft.TimeoutNowResponse
			id, address := raft.ServerID(from.ID), raft.ServerAddress(from.Addr)
			if err := a.r.transport.TimeoutNow(id, address, &raft.TimeoutNowRequest{RPCHeader: a.self}, &resp); err != nil {
				a.r.logger.Debug("the leader does not begin a new term", "leader", string(id), "error", err)
			}
		})
	}
	return nil, 0
}

// Absence says why a server does not take part yet. It has started with an empty store.
type Absence struct {
	// Joins is set if the others have a log, so that this server has lost its own or is new among them.
	Joins bool
	// Stranger is set if none of the others has named this server as one of the group.
	Stranger bool
	// CatchingUp is set once the server is admitted, and receives the log.
	CatchingUp bool
	// Silent are the servers that have not answered since this one started, Empty those whose stores are empty, too.
	Silent, Empty []string
}

func (a *admission) absence() *Absence {
	named := map[raft.ServerID]bool{}
	for _, got := range a.answers {
		for _, s := range got.servers.Servers {
			named[s.ID] = true
		}
	}
	out := &Absence{Joins: a.join}
	out.Stranger = !named[raft.ServerID(a.self.ID)] && (len(named) > 0 || len(a.others) == 0)
	for _, s := range a.others {
		got, ok := a.answers[s.ID]
		switch {
		case len(named) > 0 && !named[s.ID]: // it was removed, or has not been added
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
