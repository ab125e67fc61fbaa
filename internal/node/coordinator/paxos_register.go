package coordinator

import (
	"time"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// register is what the rounds of a proposer write: a key by itself (keyRegister), or the head of a partition with its rows
// (partitionRegister). Ballots, promises, accepts and answers are the same for both. It has what they do between rounds.
type register interface {
	// whileIdle may wait for changes. It returns one of its own for the next round, or nil.
	whileIdle() *keyChange
	// awaitRoom returns when another round can begin.
	awaitRoom() error
	newRound(*paxosRound) registerRound
	// recovers reports whether the next round avoids the error of the last one.
	recovers(error) bool
	// afterRound is called whether or not the round has succeeded.
	afterRound()
	// isLocked reports whether rounds postpone all changes.
	isLocked() bool
}

// registerRound has the steps in which the rounds of registers differ, in the order of their calls.
type registerRound interface {
	// needsPrepare reports whether the round is not to be chained, even if it could be.
	needsPrepare() bool
	// propose applies the changes to what was found, and sets next and outcomes.
	propose() error
	accept() error
	// cache reports whether later proposers should know what the round has decided, and adds what else it has learned.
	cache() bool
	// learn does what has to precede the answers of a round that has succeeded.
	learn() error
	// updateWaiting tells the changes that wait what the round has decided.
	updateWaiting()
	// complete returns the answer to a change.
	complete(*keyChange, decision) (decision, error)
	errTooLarge(*keyChange, caspaxos.Outcome) error
}

// keyRegister is a key by itself. It has nothing to do between rounds.
type keyRegister struct{}

func (keyRegister) whileIdle() *keyChange { return nil }
func (keyRegister) awaitRoom() error      { return nil }
func (keyRegister) recovers(error) bool   { return false }
func (keyRegister) afterRound()           {}
func (keyRegister) isLocked() bool        { return false }

func (keyRegister) newRound(o *paxosRound) registerRound {
	o.prepare.wantsValue = !o.copies()
	return keyRound{o}
}

// keyRound is the round of a key by itself.
type keyRound struct{ *paxosRound }

func (o keyRound) needsPrepare() bool { return !o.isRecent(o.known.Ballot) }

func (o keyRound) propose() (err error) {
	f := &o.found
	carries := f.Logged && !f.Decided
	if carries || f.NeedsValue(o.asked) {
		err = o.fetchValue()
	}
	if carries && err == nil {
		f.Note, err = o.prepare.fetchNote(*f)
	}
	if err != nil {
		return err
	}
	if f.Record.CommitRecordBytes() > 0 {
		f.Resolved = o.c.resolved.has
	}
	defer o.bindPrograms(o)()
	o.next, o.outcomes, o.note = f.Propose(o.versions, o.asked)
	if o.next.Kind != 0 && !f.Decided && f.Record.Kind != 0 {
		o.prepare.trace.add(kvv1.TraceEvent_KIND_SETTLED, "", "only some replicas had version %s", f.Record.Version)
	}
	return nil
}

func (o keyRound) accept() error { return o.sendAccept() }

const (
	// A node is crowded for crowdedTime after it has served more than crowdedRequests at once: requests come and end in bursts.
	crowdedRequests, crowdedTime = 8, 100 * time.Millisecond
	// A key then has to be written again within crowdedRounds times the duration of a round.
	crowdedRounds = 16
)

func (o keyRound) isCrowded() bool {
	c := o.c
	if c.since(hlc.Timestamp(c.crowdedAt.Load())) < crowdedTime/2 { // all processors share the word, so it is seldom written
		return true
	}
	if c.Admission.Busy() > crowdedRequests {
		c.crowdedAt.Store(uint64(o.ballot().Time))
	}
	return c.since(hlc.Timestamp(c.crowdedAt.Load())) < crowdedTime
}

// isRecent reports whether a round should be chained to a write of some time. In a crowded node, another key soon raises the promise that
// it shares. Besides, the rounds of other keys travel together, so an accept that comes one phase early needs frames and syncs of its own.
func (o keyRound) isRecent(written hlc.Timestamp) bool {
	soon := maxBaseAge
	if o.isCrowded() {
		soon = min(soon, crowdedRounds*o.known.took)
	}
	return o.c.since(written) <= soon
}

// cache is true from the second write of a key on. Most keys are not written again soon.
func (o keyRound) cache() bool {
	v := o.found.Record.Version
	return o.isRecent(v.Time) && v.Incarnation == o.c.cfg.Self
}

func (o keyRound) learn() error   { return o.sendToLearners() }
func (o keyRound) updateWaiting() { o.c.queues.decided(o.at, o.decidedRecord()) }

func (keyRound) complete(_ *keyChange, d decision) (decision, error) { return d, nil }

func (o keyRound) errTooLarge(c *keyChange, _ caspaxos.Outcome) error {
	return errTooLarge(c.Verb, o.prepare.topology, o.prepare.namespace)
}

// rowsOf implements programHost.
func (keyRound) rowsOf(tx *caspaxos.Tx) txRows { return keyTx{tx} }

// builtIn implements programHost: see Preempt.
func (keyRound) builtIn(*keyChange) caspaxos.Program {
	return func(*caspaxos.Tx) (caspaxos.Verdict, []byte) { return caspaxos.Applied, nil }
}
