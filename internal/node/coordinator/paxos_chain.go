package coordinator

import (
	"errors"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// This file says when a round is chained to the one before, and so needs one round trip. The numbers of rules are those of
// internal/core/caspaxos/DESIGN.md.

const (
	// maxBaseAge is below the age at which garbage collection refuses a ballot.
	maxBaseAge = 10 * time.Second
	// unchainedRounds is how many rounds have both phases after a chained one was in vain. Its cause tends to last: another proposer, a key
	// that shares its promise, or values that expire soon.
	unchainedRounds = 8
	// busyRounds is the age of a base, in round trips, up to which the proposer has been writing without a pause.
	busyRounds = 8
	// maxClockLead is by how many milliseconds the clock of a replica may be ahead of a proposer's while both are in order (rule 11).
	maxClockLead = replica.MaxFirstHandAhead + 2*replica.MaxOffset
	// maxReadRecordBytes bounds the record that is copied after a round which has not written it.
	maxReadRecordBytes = 64 << 10
)

// errChainBroken is the error of a chained round that has to begin again with a prepare.
var errChainBroken = errors.New("the promise of the last round no longer holds")

// mayChain reports whether the round can rely on the promise of the last one (rule 14). If it is sure to write nothing, that gains nothing.
func (o *paxosRound) mayChain() bool {
	k, c := o.known, o.c
	if k.unchained > 0 {
		k.unchained--
		return false
	}
	return (k.chainable || k.Ballot != 0 && mutant.On("chained-after-failure")) && k.contendedRounds == 0 &&
		c.since(k.Ballot) < maxBaseAge && slices.ContainsFunc(o.changes, (*keyChange).mayWrite) && c.cfg.Clock.Problem() == ""
}

func (c *keyChange) mayWrite() bool { return !c.ReadOnly || c.Step != caspaxos.NoStep }

// confirm has a majority say that the record still stands from which a chained round answers without writing. It asks for the promise
// that the round has left out, so the next one can be chained, too.
func (o *paxosRound) confirm() error {
	o.prepare.began = time.Now()
	if err := o.prepare.collect(); err != nil {
		return err
	}
	f := o.prepare.Found()
	if !o.known.Stands(&f) {
		return errChainBroken
	}
	o.found.Holders = f.Holders
	return nil
}

// chainError returns what the error of a round means if that was chained. After a pause, a refusal only says that the round needs a
// prepare.
func (o *paxosRound) chainError(err error) error {
	if o.found.Base == 0 || err != errChainBroken && reasonOf(err) != kverror.ReasonBelowPromise {
		return err
	}
	o.known.unchained = unchainedRounds
	if o.write != nil && o.c.since(o.found.Base) < busyRounds*max(time.Since(o.began), minBackoff) {
		return err // a rival needs a pause, or its requests are forgotten while this node takes the register back again and again
	}
	o.c.rounds.refusals.WithLabelValues("chain").Inc()
	return errChainBroken
}

// remember notes what a round that has succeeded leaves to the next one.
func (o *paxosRound) remember(own registerRound) {
	k, f := o.known, &o.found
	if f.Base != 0 {
		o.c.rounds.chained.Inc()
	}
	worthIt := own.cache() || k.contendedRounds > 0 && o.refused > 0
	// The records of the round alias the messages of clients and replicas.
	switch k.Forgotten = f.Forgotten; {
	case o.wrote:
		k.Record, _ = record.Decode(o.encoded)
		k.Forgotten = k.Record.Ledger.Forgotten
	case o.stands:
	case f.Record.Kind == 0:
		k.Record = record.Record{}
	case worthIt && f.Full && len(f.Record.Payload) <= maxReadRecordBytes:
		k.Record, _ = record.Decode(record.Encode(f.Record))
	default:
		k.forget()
		o.c.known.keep(k, false)
		return
	}
	k.Ballot, k.chainable, k.epoch = o.ballot().Time, true, o.prepare.topology.Epoch
	o.c.known.keep(k, worthIt)
}
