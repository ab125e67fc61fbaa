package coordinator

import (
	"context"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/core/txn"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// This file has what Paxos rounds and transactions do for the feed. The numbers of rules are those of internal/node/feed/DESIGN.md.

// fetchNote gets the note of an undecided record from the log of a holder (rule 13). It returns nil if none has it. Then the record was
// repaired, and so is decided, or it is older than the logs.
func (p *preparePhase) fetchNote(f caspaxos.Found) ([]byte, error) {
	var failure error
	for _, node := range f.Holders {
		note, err := p.noteAt(node, f.Record.Version)
		switch {
		case note != nil:
			return note, nil
		case kverror.NewerEpoch(err) > 0:
			return nil, &staleError{err, kverror.NewerEpoch(err), node}
		case err != nil:
			failure = readFailed(0, 1, len(p.slots), err)
		}
	}
	return nil, failure
}

func (p *preparePhase) noteAt(node uint64, ballot record.Version) ([]byte, error) {
	type answer struct {
		rows []*replicav1.Row
		err  error
	}
	answered := make(chan answer, 1)
	call := &replicav1.Call{Epoch: p.topology.Epoch, Operation: &replicav1.Call_Changes{Changes: &replicav1.Changes{
		Namespace: p.namespace.ID, OtherVnodes: []uint32{p.vnode}, Start: p.key, End: append(slices.Clip(p.key), 0),
		After: uint64(ballot.Time - 1), Until: uint64(ballot.Time),
	}}}
	if err := p.c.cfg.Peers.Go(node, call, p.run.deadline, func(reply *replicav1.Reply, err error) {
		answered <- answer{reply.GetChanges().GetRows(), err}
		p.run.wake()
	}); err != nil {
		return nil, err
	}
	a, err := receive(p.run, answered)
	if err != nil {
		return nil, err
	}
	for _, pb := range a.rows {
		row, err := changelog.Decode(p.vnode, ballot.Time, p.key, pb.GetContent())
		if err != nil {
			return nil, err
		}
		if row.Record.Version == ballot && (!row.WithoutValue || p.namespace.Feed.KeysOnly) {
			return row.Note, nil
		}
	}
	return nil, a.err
}

// Preempt runs a round of a key that changes nothing. An accept that is still on its way can then no longer decide an earlier round.
func (c *Coordinator) Preempt(ctx context.Context, ns *topology.Namespace, key []byte) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	nothing := &keyChange{Change: caspaxos.Change{Verb: caspaxos.Run, ReadOnly: true}}
	_, err := c.awaitRead(c.ownGoroutine(ctx), c.cfg.Fence.Topology(), ns, ns.RegisterOf(key), nothing)
	return err
}

// seenLocks are the locks by which a transaction was found to have committed.
type seenLocks []seenLock

type seenLock struct {
	key []byte
	at  hlc.Timestamp
}

func (s *seenLocks) add(keys [][]byte, votes []txn.Vote) {
	for i, v := range votes {
		if v.Verdict == caspaxos.Locked {
			*s = append(*s, seenLock{keys[i], v.Version.Time})
		}
	}
}

// by returns a function that notes the locks among the votes that it asks for.
func (s *seenLocks) by(ask txn.Ask) txn.Ask {
	return func(keys ...[]byte) []txn.Vote {
		votes := ask(keys...)
		s.add(keys, votes)
		return votes
	}
}

// logOldLocks writes the locks again that are much older than their transaction, before any is resolved. A reader that begins just before
// the transaction would not look back far enough for them (rule 15).
func (c *Coordinator) logOldLocks(r *run, ns *topology.Namespace, locks seenLocks, version record.Version) error {
	var old [][]byte
	for _, l := range locks {
		if l.at < changelog.Before(version.Time, changelog.LookBack) {
			old = append(old, l.key)
		}
	}
	if len(old) == 0 || !ns.Feed.On() {
		return nil
	}
	return firstFailure(c.applyStep(r, ns, caspaxos.Change{Verb: caspaxos.Settle}, nil)(old...))
}
