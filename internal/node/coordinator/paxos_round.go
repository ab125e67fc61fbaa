package coordinator

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/slowlog"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// paxosRound is one round of a register.
type paxosRound struct {
	*proposer
	prepare *preparePhase
	// versions are those of the changes. The last one is the ballot.
	versions []record.Version
	asked    []caspaxos.Change
	found    caspaxos.Found
	// next is the record to accept, and outcomes what becomes of the changes then.
	next     record.Record
	outcomes []caspaxos.Outcome
	// note and reclaims are those of writeJob.
	note     []byte
	reclaims bool
	write    *replicatedWrite
	// encoded is next, once that is sent.
	encoded []byte
	// stands is set if the round has found the record of the proposer's last one.
	stands bool
	// atCopies is set once the copies for reports have the record.
	atCopies bool
	// bootTime is when the round began, if its namespace has local reads.
	bootTime time.Duration
}

// errLateBallot ends a round whose node has paused before it chose the ballot. The next round begins without the changes that are late.
var errLateBallot = errors.New("the ballot is later than a change allows")

// errEarlyBallot ends a round whose node has had to advance its clock. No other node has competed, so the next round needs no pause.
var errEarlyBallot = errors.New("the ballot is earlier than the clock of a replica")

// newRound gives the changes versions, and sets up the prepare phase by the present topology.
func (r *proposer) newRound(t *topology.Topology, ns *topology.Namespace) (_ *paxosRound, err error) {
	c := r.c
	r.began = time.Now()
	o := &paxosRound{proposer: r, asked: make([]caspaxos.Change, len(r.changes)), versions: make([]record.Version, len(r.changes))}
	if ns.LocalReads {
		o.bootTime = c.cfg.BootClock()
	}
	var tr *trace
	for i, change := range r.changes {
		if o.versions[i], err = c.newVersion(&r.run, time.Time{}); err != nil {
			return nil, err
		}
		if !change.named && !change.Sent {
			change.Since = o.versions[i].Time - 1 // no replica has heard of it
		}
		if !change.blockedAt.IsZero() {
			change.spent.Of[slowlog.Lock] += r.began.Sub(change.blockedAt)
			change.blockedAt = time.Time{}
		}
		change.Age = cmp.Or(change.Age, o.versions[i].Time)
		o.asked[i] = change.Change
		if tr == nil {
			tr = change.trace
		}
	}
	if r.register.isLocked() { // the round may write the lock twice
		ballot, err := c.newVersion(&r.run, time.Time{})
		if err != nil {
			return nil, err
		}
		o.versions = append(o.versions, ballot)
	}
	if slices.ContainsFunc(r.changes, (*keyChange).isLate) {
		return nil, errLateBallot
	}
	if ballot := o.ballot().Time; ns.Feed.On() && o.versions[0].Time <= changelog.Before(ballot, changelog.MaxRound) {
		return nil, tooLow(ballot) // this node has paused, or its clock has jumped
	}
	o.prepare, err = c.newPreparePhase(&r.run, t, ns, []byte(r.at.key), o.ballot(), 0, tr)
	return o, err
}

// execute returns when a majority has accepted the new record, if there is one, and the changes have been answered.
func (o *paxosRound) execute() error {
	o.known.checkEpoch(o.prepare)
	own := o.register.newRound(o)
	chained := o.mayChain() && !own.needsPrepare()
	o.known.chainable = false
	if err := o.decide(own, chained); err != nil {
		o.known.view.Close()
		return o.chainError(err)
	}
	o.known.took = time.Since(o.began)
	o.remember(own)
	if err := own.learn(); err != nil {
		return err
	}
	o.confirmDecision()
	o.chargeChanges()
	o.answer(own)
	return nil
}

// decide runs both phases. A chained round has only one of them: the accept if it writes, and else the prepare.
func (o *paxosRound) decide(own registerRound, chained bool) error {
	if chained {
		o.found, o.stands = o.known.Chain(), true
	} else if err := o.collectPromises(); err != nil {
		return err
	}
	if err := o.checkBallot(); err != nil {
		return err
	}
	o.found.Logged = o.prepare.namespace.Feed.On()
	o.found.LogsAverted = o.prepare.topology.Version >= topology.VersionExpiries
	if ns := o.prepare.namespace; !ns.Writable() && !mutant.On("copy-swept") {
		o.found.NoRoom = caspaxos.NotWritable
	} else if o.c.isFull(ns) {
		o.found.NoRoom = caspaxos.NamespaceFull
	}
	o.wrote = false
	if err := own.propose(); err != nil {
		return err
	}
	switch o.wrote = o.next.Kind != 0; {
	case o.wrote:
		return own.accept()
	case chained && !mutant.On("chained-read-unconfirmed"):
		return o.confirm()
	}
	return nil
}

// collectPromises returns when a majority has promised the ballot.
func (o *paxosRound) collectPromises() error {
	if err := o.prepare.collect(); err != nil {
		return err
	}
	o.found = o.prepare.Found()
	if o.stands = o.known.Stands(&o.found); o.stands { // it may have heard other replicas than the last round
		o.found.Record, o.found.Full, o.found.Decided = o.known.Record, true, true
	} else if !mutant.On("cache-outlives-its-head") {
		o.known.forget()
	}
	return nil
}

// fetchValue gets the payload of the record that was found, unless the promises have brought it.
func (o *paxosRound) fetchValue() (err error) {
	if f := &o.found; !f.Full {
		f.Record, err = o.prepare.fetch(*f)
		f.Full = err == nil
	}
	return err
}

// checkBallot examines what the replicas hold, and returns an error if the ballot is too low for it.
func (o *paxosRound) checkBallot() error {
	if o.found.Record.Kind != 0 && o.found.Record.Version.Incarnation != o.c.cfg.Self {
		o.known.contendedRounds = contentionRounds
	}
	rec := o.found.Record
	if rec.Version.Time >= o.versions[0].Time { // timestamps alone order the writes of a key, too
		return tooLow(rec.Version.Time)
	}
	for i := range o.asked {
		if floor := o.asked[i].Floor(); o.versions[i].Time <= floor {
			return tooLow(floor)
		}
	}
	return o.checkExpiry(rec)
}

func (o *paxosRound) ballot() record.Version { return o.versions[len(o.versions)-1] }

// checkExpiry returns an error if a record expires between the ballot and the latest clock of the replicas. A chained round has not heard
// that, and assumes the latest one that they could have.
func (o *paxosRound) checkExpiry(rec record.Record) error {
	ballot, clock := o.ballot().Time.Millis(), o.found.Clock.Millis()
	if o.found.Base != 0 {
		if clock = ballot; !mutant.On("chained-near-expiry") {
			clock += maxClockLead
		}
	}
	between := func(expiry int64) bool { return expiry != 0 && ballot < expiry != (clock < expiry) }
	if lock := rec.Lock(); (between(rec.ExpiresAt) || lock != nil && between(lock.ExpiresAt)) && !mutant.On("expiry-by-one-clock") {
		return tooLow(o.found.Clock) // a reader may have been told that the value has expired
	}
	if first := o.versions[0].Time.Millis(); o.prepare.namespace.Feed.On() && first < rec.ExpiresAt && rec.ExpiresAt <= ballot {
		return tooLow(o.ballot().Time) // a write would find the value expired, and yet precede the expiry in the feed
	}
	return nil
}

var errProposalTooLarge = errors.New("the record of the round is too large")

// checkProposal keeps a record that cannot be sent from this node's own replica, where each later round would find it. It fails the last
// change that was made, since those before it have at most caspaxos.MaxRoundBytes. What was found has to be proposed in any case.
func (o *paxosRound) checkProposal(sizeBytes int) error {
	for i := len(o.changes) - 1; i >= 0 && sizeBytes > caspaxos.MaxProposalBytes; i-- {
		if last := o.changes[i]; o.outcomes[i].Verdict != caspaxos.Postponed {
			o.failIf(func(c *keyChange) bool { return c == last }, errTooLarge(last.Verb, o.prepare.topology, o.prepare.namespace))
			return errProposalTooLarge
		}
	}
	return nil
}

// allowTransfer extends the deadline of a run by the time that a large write may take. Otherwise, on a slow line, each attempt would be
// given up, the ballot of the next one would overtake it, and that would have to send the same bytes.
func (r *run) allowTransfer(sizeBytes int) {
	if sizeBytes > rpc.LargeBytes {
		r.deadline = r.deadline.Add(rpc.TransferTime(int64(sizeBytes)))
	}
}

// sendAccept returns when a majority has accepted the new record, and has stored some decided rows with it.
func (o *paxosRound) sendAccept(rows ...*replicav1.Entry) error {
	p, encoded := o.prepare, record.Encode(o.next)
	o.encoded = encoded
	if err := o.checkProposal(len(encoded) + len(o.note)); err != nil {
		return err
	}
	o.allowTransfer(len(encoded) + len(o.note))
	goals := p.namespace.Writes(quorum.Spec{})
	if spec := o.changes[0].quorum; !spec.IsZero() { // all have the same one
		for i, g := range p.namespace.Writes(spec) {
			goals[i].Need = max(goals[i].Need, g.Need)
		}
	}
	var err error
	o.write, err = o.c.newWrite(writeJob{
		topology: p.topology, namespace: p.namespace, vnode: p.vnode, goals: goals, trace: p.trace, hints: p.namespace.Hints, run: p.run,
		entries: append(rows, &replicav1.Entry{Key: p.key, Record: encoded}),
		source:  replicav1.Source_SOURCE_FIRST_HAND, note: o.note, reclaims: o.reclaims, parent: o.found.Record.Version,
	})
	if err != nil {
		return err
	}
	for i, change := range o.changes {
		if v := o.outcomes[i].Verdict; v != caspaxos.RequestForgotten && v != caspaxos.Blocked && v != caspaxos.Postponed { // the record has nothing of those
			change.Sent = true
		}
	}
	o.write.send()
	return o.write.wait()
}

func (o *paxosRound) decidedRecord() record.Record {
	if o.wrote {
		return o.next
	}
	return o.found.Record
}

// decided returns what the round has decided.
func (o *paxosRound) decided() decision {
	if o.write == nil {
		return decision{record: o.found.Record, full: o.found.Full, holders: o.found.Holders}
	}
	return decision{record: o.next, full: true, holders: o.write.holdersNow(), writing: o.prepare.trace}
}

// tooLow is the error of a round whose ballot is not above a timestamp.
func tooLow(than hlc.Timestamp) error {
	e := kverror.Errorf(codes.Aborted, kverror.ReasonBelowPromise, "the ballot has to be above %s", than)
	e.Promise = uint64(than)
	return e
}

// sendToLearners brings a decided record to the copies for reports, and returns when those have it that writes wait for. Copies
// take part in no round: a report must not show what may never be decided.
func (o *paxosRound) sendToLearners() error {
	p := o.prepare
	copies := p.topology.Copies(p.vnode, p.namespace.ID)
	if len(copies) == 0 || !slices.ContainsFunc(o.outcomes, func(out caspaxos.Outcome) bool { return out.Verdict == caspaxos.Applied }) {
		return nil
	}
	targets := topology.Convert(copies, func(c topology.Copy) uint64 { return c.Node })
	w, err := p.newRepair(o.decided(), targets, p.namespace.Writes(quorum.Spec{}))
	if err != nil {
		return err
	}
	w.copies = copies
	w.send()
	err = w.wait()
	o.atCopies = err == nil
	return err
}

// answer replies to the clients. Requests of which nothing is known stay, and get another round, if no other node can have
// seen them. Those that are blocked wait for the end of the lock.
func (o *paxosRound) answer(own registerRound) {
	c, ns := o.c, o.prepare.namespace
	d, receipt := o.decided(), o.prepare.receipt
	if o.write != nil {
		receipt = o.write.receipt
	}
	for i, change := range o.changes { // before anybody is answered, who may end the lock at once
		if o.outcomes[i].Verdict == caspaxos.Blocked {
			o.blockOn(ns, change, o.outcomes[i])
		}
	}
	own.updateWaiting()
	remaining := o.changes[:0]
	for i, change := range o.changes {
		switch d.Outcome = o.outcomes[i]; {
		case d.Verdict == caspaxos.Blocked:
		case d.Verdict == caspaxos.Postponed:
			if i > 0 && o.outcomes[i-1].Verdict != caspaxos.Postponed {
				o.filledBy = o.asked[i-1].Transaction
			}
			remaining = append(remaining, change)
		case d.Verdict == caspaxos.TooLarge: // as an error, which older nodes understand, too
			change.answer(decision{}, own.errTooLarge(change, d.Outcome))
		case d.Verdict != caspaxos.RequestForgotten || change.Step != caspaxos.NoStep:
			if d.Verdict == caspaxos.Locked && (change.Verb != caspaxos.Check || change.When != caspaxos.Always) {
				d.Present = record.Record{} // only readByLocking needs it, and a transaction would keep the old values of all its keys
			}
			change.trace.step(change.Step, d.Outcome)
			d.receipt = receipt(d.Version)
			change.answer(own.complete(change, d))
		case !change.named && !change.Sent:
			remaining = append(remaining, change)
		default:
			change.answer(decision{}, c.forgotten(change.Sent))
		}
	}
	if o.changes = remaining; o.write != nil && c.hasOldCommitRecords(o.next) {
		c.cleanupAsync(ns, o.prepare.key)
	}
}
