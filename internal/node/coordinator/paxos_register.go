package coordinator

import (
	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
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
	// needsPrepare reports whether the round has to ask the replicas for something in any case.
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

func (keyRegister) whileIdle() *keyChange                { return nil }
func (keyRegister) awaitRoom() error                     { return nil }
func (keyRegister) newRound(o *paxosRound) registerRound { return keyRound{o} }
func (keyRegister) recovers(error) bool                  { return false }
func (keyRegister) afterRound()                          {}
func (keyRegister) isLocked() bool                       { return false }

// keyRound is the round of a key by itself.
type keyRound struct{ *paxosRound }

func (keyRound) needsPrepare() bool { return false }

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

// A node is crowded if it serves more than crowdedRequests. A key then has to be written again within crowdedRounds times the duration of a round.
const crowdedRequests, crowdedRounds = 8, 32

// cache is true from the second write of a key on. Most keys are not written again soon. In a crowded node, another key would soon have
// raised the promise that it shares, and the chained round would be in vain.
func (o keyRound) cache() bool {
	v, soon := o.found.Record.Version, maxBaseAge
	if o.c.load.busy.Load() > crowdedRequests {
		soon = min(soon, crowdedRounds*o.took)
	}
	return o.prepare.namespace.OneRoundTrip && v.Incarnation == o.c.cfg.Self && o.c.since(v.Time) <= soon
}

func (o keyRound) learn() error   { return o.sendToLearners() }
func (o keyRound) updateWaiting() { o.c.queues.decided(o.at, o.decidedRecord()) }

func (keyRound) complete(_ *keyChange, d decision) (decision, error) { return d, nil }

func (o keyRound) errTooLarge(c *keyChange, _ caspaxos.Outcome) error {
	return errTooLarge(c.Verb, o.prepare.topology)
}

// rowsOf implements programHost.
func (keyRound) rowsOf(tx *caspaxos.Tx) txRows { return keyTx{tx} }

// builtIn implements programHost: see Preempt.
func (keyRound) builtIn(*keyChange) caspaxos.Program {
	return func(*caspaxos.Tx) (caspaxos.Verdict, []byte) { return caspaxos.Applied, nil }
}
