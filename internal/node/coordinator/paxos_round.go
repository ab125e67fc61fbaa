package coordinator

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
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
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// proposer applies the changes of one key or partition, round after round, until none waits.
type proposer struct {
	run
	at      namespacedKey
	changes []*keyChange
	// rounds counts those since changes were taken from an empty queue. refused counts the ones among them that lost against
	// others, failed those that failed in another way.
	rounds, refused, failed int
	// contendedRounds is for how many more rounds other nodes are expected to write the key as well.
	contendedRounds int
	// began is when the last round did.
	began time.Time
	// wrote is set if the last round has written something, and so has waited.
	wrote bool
	// filledBy is the last request that the last round has executed, if it has postponed others.
	filledBy record.Transaction
	// accepted is the last ballot of a key by itself that a majority has accepted. The next round may hear other replicas.
	accepted record.Version
	// head is set if the key is the head of a partition.
	head *headState
}

// submit queues a change for a Paxos round of its key, or of the key's partition. It does not block.
func (c *Coordinator) submit(ns *topology.Namespace, key []byte, change *keyChange) {
	change.Key, change.namespace = key, ns.Name
	if register := ns.RegisterOf(key); !c.forward(ns, register, change) {
		c.enqueue(ns, register, change)
	}
}

// enqueue queues a change at this node, or fails it if too much waits.
func (c *Coordinator) enqueue(ns *topology.Namespace, register []byte, change *keyChange) {
	at := namespacedKey{ns.ID, string(register)}
	if err := c.backlog.enter(at, change, c.inFlightLimit()); err != nil {
		c.metrics.refused.Inc()
		change.fail(err)
	} else if c.queues.enqueue(at, change) {
		c.serveQueue(ns, at)
	}
}

// serveQueue starts the run that serves the queue of a key.
func (c *Coordinator) serveQueue(ns *topology.Namespace, at namespacedKey) {
	c.background.Add(1)
	r := &proposer{at: at, wrote: true}
	if ns.Partition.IsHead([]byte(at.key)) {
		r.head = &headState{ns: ns, flushedAt: time.Now()}
	}
	r.start(c, context.Background(), time.Time{}, r)
}

func (r *proposer) serve(*run) {
	for {
		if prune := r.whileIdle(); prune != nil {
			r.changes = []*keyChange{prune}
		} else if r.changes = r.c.queues.take(r.at, nil); len(r.changes) == 0 {
			return
		}
		if !r.wrote {
			r.moveToPool() // where this node has the only replica, all could have happened while its caller waits
		}
		r.rounds, r.refused, r.failed, r.began = 0, 0, 0, time.Time{}
		if r.contendedRounds > 0 { // they have a turn first
			r.contendedRounds--
			r.deadline = r.lastDeadline()
			r.backoff(yieldShift)
		}
		for len(r.changes) > 0 {
			if err := retryOnStaleEpoch(&r.run, r.round); err != nil {
				r.handleFailure(err)
			}
			if r.runLarge(); r.head != nil && r.head.locked {
				r.refuseWaiting()
			}
			if len(r.changes) > 0 {
				r.changes = append(r.changes, r.c.queues.take(r.at, r.changes)...)
				r.rotate()
			}
		}
		r.c.rounds.count.Observe(float64(r.rounds))
	}
}

// rotate moves the steps of the transaction that has filled the last round behind the other changes. Each step writes its whole row, so a
// small request that names 100 large values would otherwise take 100 rounds in a row, and as many again to end its locks.
func (r *proposer) rotate() {
	if r.filledBy == (record.Transaction{}) {
		return
	}
	var others, steps []*keyChange
	for _, c := range r.changes {
		if c.Transaction == r.filledBy {
			steps = append(steps, c)
		} else {
			others = append(others, c)
		}
	}
	r.changes, r.filledBy = append(others, steps...), record.Transaction{}
}

func (r *proposer) answered() { r.c.background.Done() }

// lastDeadline returns when the time of the last change is over.
func (r *proposer) lastDeadline() (last time.Time) {
	for _, c := range r.changes {
		if c.deadline.After(last) {
			last = c.deadline
		}
	}
	if r.head != nil && r.head.locked { // the round is not for these changes
		return time.Now().Add(requestTimeout)
	}
	return last
}

// expire answers the changes whose time is over, or whose namespace was dropped or has another name now.
func (r *proposer) expire(ns *topology.Namespace) {
	now := time.Now()
	r.changes = slices.DeleteFunc(r.changes, func(c *keyChange) bool {
		switch {
		case now.After(c.deadline) && r.refused > 0 && !c.Sent:
			c.fail(errContended(r.refused))
		case c.obsolete(now):
			c.fail(context.DeadlineExceeded)
		case ns == nil || c.namespace != "" && c.namespace != ns.Name:
			c.fail(kverror.AsError(topology.ErrNamespaceNotFound(c.namespace)))
		case !c.Sent && !c.named && tooLate(c.startBy) != nil:
			c.fail(tooLate(c.startBy))
		default:
			return false
		}
		return true
	})
}

// maxRefused is how many rounds may be refused before a change fails that no replica can have accepted.
const maxRefused = 64

func errContended(refused int) error {
	return kverror.Errorf(codes.Aborted, kverror.ReasonContended, "other writes of the key were ahead in %d rounds: nothing was written, try again", refused).RetryIn(20 * time.Millisecond)
}

// handleFailure decides what to do after a round without a result: another one follows, unless the changes are answered.
func (r *proposer) handleFailure(err error) {
	c := r.c
	e := kverror.AsError(err)
	switch {
	case err == errProposalTooLarge:
		return
	case e.Details[replica.LargeHead] != "":
		r.head.large = true
		return
	case kverror.NewerEpoch(err) > 0:
		err = kverror.Errorf(codes.Unavailable, kverror.ReasonEpochAhead, "this node cannot fetch epoch %s: %s", topology.EpochString(kverror.NewerEpoch(err)), err)
	case e.Reason == kverror.ReasonBelowPromise:
		c.rounds.refusals.WithLabelValues("promise").Inc()
		r.refused++
		r.contendedRounds = contentionRounds
		promise := hlc.Timestamp(e.Promise)
		if jerr := c.cfg.Clock.CheckAhead(promise); jerr != nil {
			err = jerr
			break
		}
		if jerr := advanceClock(&r.run, promise); jerr != nil {
			err = jerr
			break
		}
		if r.refused%maxRefused == 0 {
			r.failIf(func(c *keyChange) bool { return !c.Sent }, errContended(r.refused))
		}
		r.backoff(min(r.refused/3, retryShift))
		return
	case e.Reason == kverror.ReasonOutcomeUnknown:
		// The next round finds out.
		r.failed++
		if r.failed < 4 {
			r.backoff(retryShift)
			return
		}
	}
	if e.Reason == kverror.ReasonReadFailed { // in the terms of a write: none was begun
		err = kverror.Errorf(codes.Unavailable, kverror.ReasonNotEnoughReplicas, "%s: nothing was written", e.Message)
	}
	r.failIf(func(*keyChange) bool { return true }, err)
}

func (r *proposer) failIf(which func(*keyChange) bool, err error) {
	r.changes = slices.DeleteFunc(r.changes, func(c *keyChange) bool {
		if which(c) {
			c.fail(err)
			return true
		}
		return false
	})
}

const (
	// minBackoff is the longest pause after a first refusal, at least. Where replicas are far away, it is as long as a
	// round takes.
	minBackoff = 500 * time.Microsecond
	// contentionRounds is for how many rounds a node lets others have their turn after it met one. They have to get it
	// before their requests are forgotten (caspaxos.MaxRequests).
	contentionRounds = 8
)

// How long pauses are, as powers of 2 of the time of a round. A node that has just written lets others go first, so that
// no node waits until its requests are forgotten.
const (
	retryShift = 2
	yieldShift = 3
)

// backoff waits for a random time, so that one of several nodes gets through.
func (r *proposer) backoff(shift int) {
	round := minBackoff
	if !r.began.IsZero() {
		round = max(round, time.Since(r.began))
	}
	r.sleep(rand.N(round << shift))
}

// round makes one round, and answers the changes that have an outcome then. Its outcomes are in the order of the changes, so
// none of these may leave before.
func (r *proposer) round() error {
	r.deadline = r.lastDeadline()
	if err := r.awaitRoom(); err != nil {
		return err
	}
	t := r.c.cfg.Fence.Topology()
	ns := t.NamespaceByID(r.at.namespace)
	if r.expire(ns); len(r.changes) == 0 {
		return nil
	}
	r.deadline = r.lastDeadline()
	r.rounds++
	o, err := r.newRound(t, ns)
	if err == nil {
		err = o.prepare.collect()
	}
	if err == nil {
		err = o.onPromises()
	}
	if _, stale := err.(*staleError); stale {
		r.c.rounds.refusals.WithLabelValues("epoch").Inc()
	}
	return err
}

// paxosRound is one round of a key.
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
	// rows is set in the round of a partition.
	rows *roundRows
}

// newRound gives the changes versions, and sets up the prepare phase by the present topology.
func (r *proposer) newRound(t *topology.Topology, ns *topology.Namespace) (_ *paxosRound, err error) {
	c := r.c
	r.began = time.Now()
	o := &paxosRound{proposer: r, asked: make([]caspaxos.Change, len(r.changes)), versions: make([]record.Version, len(r.changes))}
	var tr *trace
	for i, change := range r.changes {
		if o.versions[i], err = c.newVersion(&r.run, time.Time{}); err != nil {
			return nil, err
		}
		if !change.named && !change.Sent {
			change.Since = o.versions[i].Time - 1 // no replica has heard of it
		}
		change.Age = cmp.Or(change.Age, o.versions[i].Time)
		o.asked[i] = change.Change
		if tr == nil {
			tr = change.trace
		}
	}
	if ballot := o.ballot().Time; ns.Feed.On() && o.versions[0].Time <= changelog.Before(ballot, changelog.MaxRound) {
		return nil, tooLow(ballot) // this node has paused, or its clock has jumped
	}
	o.prepare, err = c.newPreparePhase(&r.run, t, ns, []byte(r.at.key), o.ballot(), 0, tr)
	if err == nil && r.head != nil {
		o.askForRows()
	}
	return o, err
}

// onPromises continues the round once a majority has promised. It returns when a majority has accepted the new record, if there is
// one, and the changes have been answered.
func (o *paxosRound) onPromises() error {
	if err := o.checkBallot(); err != nil {
		return err
	}
	o.found.Logged = o.prepare.namespace.Feed.On()
	if o.prepare.namespace.ReadOnly {
		o.found.NoRoom = caspaxos.NotWritable
	}
	if err := o.completeFound(); err != nil {
		return err
	}
	o.bindPrograms()
	if o.rows != nil {
		return o.decideRows()
	}
	o.propose()
	if o.wrote = o.next.Kind != 0; o.wrote {
		if err := o.accept(); err != nil {
			return err
		}
		o.accepted = o.next.Version
	}
	if err := o.sendToLearners(); err != nil {
		return err
	}
	o.answer()
	return nil
}

// completeFound fetches what the round needs of the record that it has found, and the promises did not bring.
func (o *paxosRound) completeFound() (err error) {
	f := &o.found
	f.Decided = f.Decided || f.Logged && f.Record.Kind != 0 && f.Record.Version == o.accepted
	carries := f.Logged && !f.Decided
	if !f.Full && (o.rows != nil || carries || f.NeedsValue(o.asked)) {
		if f.Record, err = o.prepare.fetch(*f); err != nil {
			return err
		}
		f.Full = true
	}
	if carries && o.rows == nil { // a head has the notes of its rows
		f.Note, err = o.prepare.fetchNote(*f)
	}
	return err
}

// checkBallot examines what the replicas hold, and returns an error if the ballot is too low for it.
func (o *paxosRound) checkBallot() error {
	o.found = o.prepare.Found()
	if o.found.Record.Kind != 0 && o.found.Record.Version.Incarnation != o.c.cfg.Self {
		o.contendedRounds = contentionRounds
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

// checkExpiry returns an error if a record expires between the ballot and the latest clock of the replicas.
func (o *paxosRound) checkExpiry(rec record.Record) error {
	ballot := o.ballot().Time
	between := func(expiry int64) bool {
		return expiry != 0 && ballot.Millis() < expiry != (o.found.Clock.Millis() < expiry)
	}
	if lock := rec.Lock(); (between(rec.ExpiresAt) || lock != nil && between(lock.ExpiresAt)) && !mutant.On("expiry-by-one-clock") {
		return tooLow(o.found.Clock) // a reader may have been told that the value has expired
	}
	return nil
}

func (o *paxosRound) propose() {
	if o.found.Record.CommitRecordBytes() > 0 {
		o.found.Resolved = o.c.resolved.has
	}
	o.next, o.outcomes, o.note = o.found.Propose(o.versions, o.asked)
	if o.next.Kind != 0 && !o.found.Decided && o.found.Record.Kind != 0 {
		o.prepare.trace.add(kvv1.TraceEvent_KIND_SETTLED, "", "only some replicas had version %s", o.found.Record.Version)
	}
}

var errProposalTooLarge = errors.New("the record of the round is too large")

// checkProposal keeps a record that cannot be sent from this node's own replica, where each later round would find it. It fails the last
// change that was made, since those before it have at most caspaxos.MaxRoundBytes. What was found has to be proposed in any case.
func (o *paxosRound) checkProposal(sizeBytes int) error {
	for i := len(o.changes) - 1; i >= 0 && sizeBytes > caspaxos.MaxProposalBytes; i-- {
		if last := o.changes[i]; o.outcomes[i].Verdict != caspaxos.Postponed {
			o.failIf(func(c *keyChange) bool { return c == last }, errTooLarge(last.Verb, o.prepare.topology))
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

// accept returns when a majority has accepted the new record, and has stored some decided rows with it.
func (o *paxosRound) accept(rows ...*replicav1.Entry) error {
	p, encoded := o.prepare, record.Encode(o.next)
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
		source:  replicav1.Source_SOURCE_FIRST_HAND, note: o.note, reclaims: o.reclaims,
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
	return w.wait()
}

// answer replies to the clients. Requests of which nothing is known stay, and get another round, if no other node can have
// seen them. Those that are blocked wait for the end of the lock.
func (o *paxosRound) answer() {
	c, ns, at := o.c, o.prepare.namespace, o.at
	d, receipt := o.decided(), o.prepare.receipt
	if o.write != nil {
		receipt = o.write.receipt
	}
	for i, change := range o.changes { // before anybody is answered, who may end the lock at once
		if o.outcomes[i].Verdict == caspaxos.Blocked {
			o.blockOn(ns, change, o.outcomes[i])
		}
	}
	if o.rows != nil {
		o.afterSteps()
	} else {
		c.queues.decided(at, d.record)
	}
	remaining := o.changes[:0]
	for i, change := range o.changes {
		switch d.Outcome = o.outcomes[i]; {
		case d.Verdict == caspaxos.Blocked:
		case d.Verdict == caspaxos.Postponed:
			if i > 0 && o.outcomes[i-1].Verdict != caspaxos.Postponed {
				o.filledBy = o.asked[i-1].Transaction
			}
			remaining = append(remaining, change)
		case d.Verdict == caspaxos.TooLarge && d.Repeated && len(d.Reply) > 0:
			change.answer(decision{}, errManyWrites(o.prepare.topology.Settings.CommandBytes(c.cfg.MemoryBytes)))
		case d.Verdict == caspaxos.TooLarge && change.Verb == caspaxos.Run && o.rows != nil:
			change.answer(decision{}, errNoLevel(o.rows.levelRefusal, o.prepare.topology))
		case d.Verdict == caspaxos.TooLarge: // as an error, which older nodes understand, too
			change.answer(decision{}, errTooLarge(change.Verb, o.prepare.topology))
		case d.Verdict != caspaxos.RequestForgotten || change.Step != caspaxos.NoStep:
			if d.Verdict == caspaxos.Locked && (change.Verb != caspaxos.Check || change.When != caspaxos.Always) {
				d.Present = record.Record{} // only readByLocking needs it, and a transaction would keep the old values of all its keys
			}
			change.trace.step(change.Step, d.Outcome)
			d.receipt = receipt(d.Version)
			change.answer(o.withRows(change, d))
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

// blockOn makes a change wait for the end of the lock that it has met.
func (r *proposer) blockOn(ns *topology.Namespace, change *keyChange, o caspaxos.Outcome) {
	c, locked := r.c, namespacedKey{ns.ID, string(o.LockedKey)}
	change.trace.waits(o.Lock)
	c.resolveBatcher.flush(o.Lock.Transaction, true)
	if roundTime := time.Since(r.began); c.queues.block(locked, change, o.Lock) {
		c.detach(func(r *run) { c.waitAndResolveLock(r, ns, locked, roundTime) })
	}
}
