package raftgroup

import (
	"errors"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
)

// An admitted server receives the log from its beginning, and so passes through the group's earlier sets of voters. A founder of a
// group of one would believe for a moment that it is the only voter, and could elect itself. It could also give a removed server the
// vote that this one lacks. So the server stays absent until its log has an entry of the term in which it was admitted. Until then it
// stores and acknowledges entries, but gives no vote and starts no election.

// stableAdmitted is the name under which the store keeps the term in which the server was admitted. Founders have none.
var stableAdmitted = []byte("AdmittedTerm")

const (
	// neverTimeout is an election timeout that does not expire.
	neverTimeout = 10 * 365 * 24 * time.Hour
	// catchUpInterval is how often a server checks whether it has caught up.
	catchUpInterval = 10 * time.Millisecond
)

// admittedIn returns the term in which the server was admitted, or 0.
func (s *store) admittedIn() (uint64, error) {
	term, err := s.GetUint64(stableAdmitted)
	if errors.Is(err, errNotFound) {
		return 0, nil
	}
	return term, err
}

// lastEntry returns the index and the term of the last log entry, or zeros.
func (s *store) lastEntry() (index, term uint64, err error) {
	if index, err = s.LastIndex(); err != nil {
		return 0, 0, err
	}
	var entry raft.Log
	err = s.GetLog(index, &entry)
	if errors.Is(err, raft.ErrLogNotFound) { // the log is empty, or its end has just been replaced
		return 0, 0, nil
	}
	return index, entry.Term, err
}

// hasCaughtUp reports whether the log has everything that was committed before the server was admitted.
func (s *store) hasCaughtUp() (bool, error) {
	admitted, err := s.admittedIn()
	if err != nil {
		return false, err
	}
	_, term, err := s.lastEntry()
	return term >= admitted || mutant.On("orchestrator-votes-before-catching-up"), err
}

// catchUp returns once the server has caught up and has the configured timeouts, or with ErrClosed if it stops before.
func (r *Raft) catchUp(server *raft.Raft, cfg Config) error {
	for done := false; !done; {
		select {
		case <-r.stopping:
			return ErrClosed
		case <-time.After(catchUpInterval):
		}
		var err error
		if done, err = r.store.hasCaughtUp(); err != nil {
			return err
		}
	}
	// The library's main loop stores entries first, and adopts their servers afterwards. It refuses this call only after that.
	_ = server.VerifyLeader().Error()
	conf := server.ReloadableConfig()
	conf.HeartbeatTimeout, conf.ElectionTimeout = cfg.HeartbeatTimeout, cfg.ElectionTimeout
	return server.ReloadConfig(conf)
}
