package coordinator

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/admission"
	"github.com/kvasirdb/kvasir/internal/node/coordinator/request"
	"github.com/kvasirdb/kvasir/internal/node/fairshare"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// writeJob says which records to write where.
type writeJob struct {
	topology  *topology.Topology
	namespace *topology.Namespace
	vnode     uint32
	entries   []*replicav1.Entry
	source    replicav1.Source
	// readAt is when a repair's records were read.
	readAt hlc.Timestamp
	// note, restored, reclaims and linked are those of replicav1.Apply.
	note                       []byte
	restored, reclaims, linked bool
	// parent is the version of the record that a Paxos round has found.
	parent record.Version
	// decided is set for the rows of a partition, which copies for reports get, too, unless skipCopies is set.
	decided, skipCopies bool
	// goals are how many slots must have the records. holders are the nodes that are known to have
	// them already. targets are the nodes to send them to; nil means every replica.
	goals   quorum.Goals
	holders []uint64
	targets []uint64
	hints   bool
	trace   *trace
	// run is woken each time that the outcome may be settled.
	run *run
}

// replicatedWrite is a job under way. It lasts until every target has replied or timed out, and
// the hints for those that failed are on disk, whether anybody waits for it or not.
type replicatedWrite struct {
	writeJob
	c     *Coordinator
	slots []quorum.Slot
	// copies are those for reports, which get it, too.
	copies []topology.Copy
	size   int64
	// hinted are the targets that were down at the start. Their hints travel with the commit of one
	// target, the carrier.
	hinted  []uint64
	carrier uint64
	sent    time.Time
	mu      struct {
		sync.Mutex
		request.Write
		// keeping is how many hints are on their way to the disk.
		keeping int
		// unhinted are the failed targets that get hints once the records are known to be somewhere, or
		// may be: a write that never happened must not be seen later.
		unhinted []uint64
		// succeeded is set once evaluate has said so. Later replies do not change it.
		succeeded bool
		// abandoned is set when another attempt replaces this one.
		abandoned bool
		// overtaken are the entries whose key had a later record on the disk of a replica, as far as the
		// acknowledgements say that the write needed. overtakenBy is the latest time of such a record. The entries
		// include those that are below a fence, and fencedBy is the latest of these fences.
		overtaken             []uint32
		overtakenBy, fencedBy hlc.Timestamp
		// last is the latest target that has replied while the write was waited for. It has taken so long, and needed disk to store the records.
		last       uint64
		took, disk time.Duration
		// confirmed is the ballot of a round, once that may be confirmed to the replicas.
		confirmed hlc.Timestamp
		// ended, unless it is nil, is called when the write ends. It is set only while a reply is missing.
		ended func()
	}
}

// newWrite checks that a job can succeed, and reserves memory for it. The caller must call send.
func (c *Coordinator) newWrite(job writeJob) (*replicatedWrite, error) {
	w := &replicatedWrite{writeJob: job, c: c}
	w.slots = job.topology.Slots(job.vnode, job.namespace.Wide())
	if job.source == replicav1.Source_SOURCE_FIRST_HAND {
		if err := checkWritable(&w.writeJob); err != nil {
			return nil, err
		}
		if !job.skipCopies {
			w.copies = job.topology.Copies(job.vnode, job.namespace.ID)
		}
		if err := w.check(); err != nil {
			c.metrics.notEnough.Inc()
			return nil, err
		}
		if job.namespace.Conditional && !job.decided && !mutant.On("copies-accept") {
			w.copies = nil // they get what was decided: see paxosRound.sendToLearners
		}
		if mutant.On("one-ack-too-few") {
			w.goals[0].Need = max(1, w.goals[0].Need-1)
		}
	}
	w.mu.Write = request.Write{Slots: w.slots, Goals: w.goals, Holders: w.holders, Ballot: w.namespace.Conditional}
	w.mu.Begin()
	for _, e := range job.entries {
		w.size += int64(len(e.GetKey())+len(e.GetRecord())) + 512
	}
	if limit := c.inFlightLimit(); c.writing.Add(w.size) > limit && !(w.size <= rpc.LargeBytes && c.writing.Load() < limit+limit/8 && c.Admission.Spares(job.namespace)) {
		c.writing.Add(-w.size)
		c.metrics.refused.Inc()
		return nil, admission.Overloaded(limit, "%d bytes of writes are under way, the most that it accepts", limit)
	}
	c.background.Add(1)
	return w, nil
}

// check refuses a client's write that cannot succeed, as far as is known beforehand. A value also needs
// space on enough disks: the others would store what is never acknowledged.
func (w *replicatedWrite) check() error {
	alive, full := w.c.cfg.Peers.Alive, w.c.cfg.Full()
	for _, goal := range w.goals {
		slots := w.slots[:goal.N]
		liveBy := func(up func(uint64) bool) quorum.Set {
			return quorum.First(goal.N).Where(func(i int) bool { return slots[i].Live(up) })
		}
		if live := liveBy(alive); !goal.MetBy(live) {
			return shortOf(&goal, live, slots, w.topology, alive)
		}
		if len(full) == 0 || w.reclaims || !slices.ContainsFunc(w.entries, isValue) {
			continue
		}
		if storing := liveBy(func(n uint64) bool { return !full[n] && alive(n) }); !goal.MetBy(storing) {
			short := goal.Short(storing)
			live := (storing & short.Slots).Len()
			message := fmt.Sprintf("%d of %d replicas can store the value, %d are needed", live, short.Slots.Len(), short.Need)
			if down := names(slots, w.topology, func(n uint64) bool { return !alive(n) }); len(down) > 0 {
				message += "; down: " + strings.Join(down, ", ")
			}
			nearlyFull := strings.Join(names(slots, w.topology, func(n uint64) bool { return full[n] }), ", ")
			return kverror.Errorf(codes.ResourceExhausted, kverror.ReasonDiskFull, "%s; disk is nearly full: %s (delete data, free space, or add nodes)", message, nearlyFull).
				With("live", live).With("needed", int(short.Need)).With("full", nearlyFull).RetryIn(time.Second) // a disk that has space again is known by then
		}
	}
	return w.checkCopies()
}

// checkValue is check for a value that is yet to be written to a vnode with the quorum of its namespace.
func (c *Coordinator) checkValue(t *topology.Topology, namespace, vnode uint32) error {
	ns := t.NamespaceByID(namespace)
	if ns == nil {
		return nil // the write finds that out
	}
	job := writeJob{topology: t, namespace: ns, vnode: vnode, goals: ns.Writes(quorum.Spec{}), entries: anyValue}
	w := replicatedWrite{writeJob: job, c: c, slots: t.Slots(vnode, ns.Wide()), copies: t.Copies(vnode, namespace)}
	return w.check()
}

var anyValue = []*replicav1.Entry{{Record: record.Encode(record.Record{Kind: record.Value})}}

func isValue(e *replicav1.Entry) bool {
	rec, err := record.Decode(e.GetRecord())
	return err == nil && rec.Kind == record.Value
}

// send sends the records to every target that is alive, and has hints kept for the others.
func (w *replicatedWrite) send() {
	targets := w.targets
	if targets == nil {
		targets = writeTargets(w.slots)
		for _, c := range w.copies {
			targets = append(targets, c.Node)
		}
	}
	live := make([]uint64, 0, len(targets))
	for _, n := range targets {
		if w.c.cfg.Peers.Alive(n) && !w.passesOver(n) {
			live = append(live, n)
			continue
		}
		w.mu.Failed = append(w.mu.Failed, n)
		switch {
		case w.isCopy(n):
			w.trace.add(kvv1.TraceEvent_KIND_FAILED, w.name(n), "down: repair will bring its copy for reports up to date")
		case w.hints:
			if !w.hintedNearby(n) {
				w.hinted = append(w.hinted, n)
			}
			w.trace.add(kvv1.TraceEvent_KIND_HINT, w.name(n), "down: a hint is kept for it")
		default:
			w.trace.add(kvv1.TraceEvent_KIND_FAILED, w.name(n), "down, and hints are off")
		}
	}
	// The hints for nodes that are down go into the commit of one that is not: this node's if it is a
	// replica, so that nothing is synced twice.
	if slices.Contains(live, w.c.cfg.Self) && !w.c.cfg.Slow(w.c.cfg.Self) {
		w.carrier = w.c.cfg.Self
	} else if len(live) > 0 {
		w.carrier = live[max(0, slices.IndexFunc(live, func(n uint64) bool { return w.farRegion(n) == "" && !w.c.cfg.Slow(n) }))]
	}
	w.mu.Waiting = len(live) + 1 // one for the sending itself
	w.mu.Acked = make([]uint64, 0, len(live))
	now := time.Now()
	w.sent = now
	deadline := now.Add(writeTimeout + rpc.TransferTime(w.size))
	for i := 0; w.trace != nil && i < len(live); i++ {
		w.trace.add(kvv1.TraceEvent_KIND_SENT, w.name(live[i]), "")
	}
	if !w.namespace.Layout.IsZero() {
		live = w.sendThroughRelays(live, now, deadline)
	}
	for _, n := range live {
		w.newDelivery(n, now, deadline, notReadyBackoff).send()
	}
	w.targetDone()
}

// A newcomer accepts no records until it knows what its sources have promised, which is soon after it
// learnt of its vnode. It is asked again after these pauses, each twice as long as the one before.
const (
	notReadyBackoff    = 50 * time.Millisecond
	maxNotReadyBackoff = 400 * time.Millisecond
)

// delivery is a call that sends the records of a write to a target. Everything that it needs is in one place, since
// each write makes several.
type delivery struct {
	*replicatedWrite
	node           uint64
	sent, deadline time.Time
	pause          time.Duration // before it is sent again, if the target is not ready for the vnode
	call           replicav1.Call
	op             replicav1.Call_Apply
	apply          replicav1.Apply
}

func (w *replicatedWrite) newDelivery(n uint64, now, deadline time.Time, pause time.Duration) *delivery {
	d := &delivery{
		replicatedWrite: w, node: n, sent: now, deadline: deadline, pause: pause,
		apply: replicav1.Apply{Namespace: w.namespace.ID, Vnode: w.vnode, Source: w.source, Entries: w.entries, ReadAt: uint64(w.readAt), Note: w.note, Restored: w.restored, Reclaims: w.reclaims},
	}
	d.apply.Linked, d.apply.ParentTime, d.apply.ParentIncarnation = w.linked, uint64(w.parent.Time), w.parent.Incarnation
	if n == w.carrier {
		d.apply.HintTargets = w.hinted
	}
	d.op.Apply = &d.apply
	d.call.Epoch, d.call.Operation = w.topology.Epoch, &d.op
	return d
}

func (d *delivery) send() {
	if err := d.c.cfg.Peers.Go(d.node, &d.call, d.deadline, d.answered); err != nil {
		d.replied(d.node, 0, err)
	}
}

func (d *delivery) answered(reply *replicav1.Reply, err error) {
	if d.node == d.c.cfg.Self && d.source == replicav1.Source_SOURCE_FIRST_HAND {
		now := time.Now()
		d.c.Admission.Committed(now, max(now.Sub(d.sent)-d.c.diskAllowance(d.node), 0))
	}
	if err != nil && kverror.AsError(err).Reason == kverror.ReasonNotReady && d.pause <= maxNotReadyBackoff {
		time.AfterFunc(d.pause, func() { d.newDelivery(d.node, time.Now(), d.deadline, 2*d.pause).send() })
		return
	}
	if result := reply.GetApply(); err == nil && len(result.GetOvertaken()) > 0 {
		d.overtaken(d.node, result)
	}
	if err == nil {
		d.c.cfg.Window.Observe(fairshare.Sample{Node: d.node, Write: true, Bytes: int(d.size), Sent: d.sent, Allowance: d.c.diskAllowance(d.node), Shared: reply.GetShared()})
	}
	d.replied(d.node, time.Duration(reply.GetApply().GetDiskUs())*time.Microsecond, err)
}

// need is how many of the slots that reads go by must have the records.
func (w *replicatedWrite) need() int { return w.goals[0].Need }

func (w *replicatedWrite) name(node uint64) string { return w.topology.NodeName(node) }

// replied notes a target's reply. It runs on a link's goroutine and does not block.
func (w *replicatedWrite) replied(node uint64, disk time.Duration, err error) {
	w.mu.Lock()
	if !w.mu.Reached() || w.isCopy(node) {
		w.mu.last, w.mu.took, w.mu.disk = node, time.Since(w.sent), disk
	}
	if err == nil {
		w.acknowledged(node)
	} else {
		w.failed(node, err)
	}
	hints := w.hintsToKeep()
	w.mu.keeping += len(hints)
	w.mu.Unlock()
	if len(hints) > 0 {
		w.keepHints(hints)
	}
	w.targetDone()
}

// REQUIRES: w.mu is held.
func (w *replicatedWrite) acknowledged(node uint64) {
	late := w.mu.Reached()
	reached := w.mu.Ack(node)
	if w.mu.confirmed != 0 {
		w.c.queueConfirmation(w.mu.confirmed, node)
	}
	if w.trace == nil {
		return
	}
	if late {
		w.trace.add(kvv1.TraceEvent_KIND_LATE, w.name(node), "acknowledged after the answer")
		return
	}
	w.trace.add(kvv1.TraceEvent_KIND_ACKNOWLEDGED, w.name(node), "")
	if reached {
		w.trace.add(kvv1.TraceEvent_KIND_QUORUM_REACHED, "", "%d of %d slots", w.mu.AckedSlots(), w.goals[0].N)
	}
}

// REQUIRES: w.mu is held.
func (w *replicatedWrite) failed(node uint64, err error) {
	w.mu.Fail(node, err)
	if e := kverror.AsError(err); e.Reason != kverror.ReasonBelowPromise && e.Code != codes.InvalidArgument && !w.isCopy(node) {
		w.mu.unhinted = append(w.mu.unhinted, node)
	}
	w.trace.add(kvv1.TraceEvent_KIND_FAILED, w.name(node), "%s", err)
}

// overtaken notes which entries were too early for a replica. It is called before the replica's acknowledgement counts.
func (w *replicatedWrite) overtaken(node uint64, result *replicav1.ApplyResult) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.mu.succeeded || mutant.On("overtaken-ignored") {
		return // any write that ended before this one began is on one of the replicas that made this one succeed
	}
	for _, i := range result.GetOvertaken() {
		if !slices.Contains(w.mu.overtaken, i) {
			w.mu.overtaken = append(w.mu.overtaken, i)
		}
	}
	w.mu.overtakenBy = max(w.mu.overtakenBy, hlc.Timestamp(result.GetOvertakenBy()))
	w.mu.fencedBy = max(w.mu.fencedBy, hlc.Timestamp(result.GetFencedBy()))
	w.trace.add(kvv1.TraceEvent_KIND_REPLIED, w.name(node), "has a later record of the key: the write gets a new version")
}

// overtakenEntries returns the indexes of the entries that were overtaken, and the times of the latest record and the latest fence
// that have overtaken one. A time is 0 if there is none.
func (w *replicatedWrite) overtakenEntries() (_ []uint32, byRecord, byFence hlc.Timestamp) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.mu.overtaken, w.mu.overtakenBy, w.mu.fencedBy
}

// hintsToKeep returns the targets that hints are to be kept for now: those that failed, and those
// whose hints they carried.
// REQUIRES: w.mu is held.
func (w *replicatedWrite) hintsToKeep() []uint64 {
	if !w.hints || w.mu.abandoned || !w.mu.Applied && !w.mu.Unknown {
		return nil
	}
	targets := w.mu.unhinted
	w.mu.unhinted = nil
	if slices.Contains(targets, w.carrier) {
		targets = append(targets, w.hinted...)
	}
	return targets
}

// keepHints has hints kept for targets. The write, and with it the memory it takes, lasts until they
// are on disk.
func (w *replicatedWrite) keepHints(targets []uint64) {
	writes := make([]storage.Write, len(w.entries))
	for i, e := range w.entries {
		writes[i] = storage.Write{Namespace: w.namespace.ID, Vnode: w.vnode, Key: e.GetKey(), Record: e.GetRecord()}
	}
	for _, t := range targets {
		w.c.cfg.Hints.Keep(t, writes, func(kept bool) {
			text := "a hint is kept for it"
			if !kept {
				text = "no room for a hint: reads and repair will bring it up to date"
			}
			w.trace.add(kvv1.TraceEvent_KIND_HINT, w.name(t), "%s", text)
			w.mu.Lock()
			w.mu.keeping--
			last := w.mu.Waiting == 0 && w.mu.keeping == 0
			w.mu.Unlock()
			if last {
				w.end()
			}
		})
	}
}

// targetDone notes that one more target has replied, and ends the write with the last.
func (w *replicatedWrite) targetDone() {
	w.mu.Lock()
	w.mu.Waiting--
	last := w.mu.Waiting == 0 && w.mu.keeping == 0
	maySettle := w.mu.Reached() || w.mu.LastErr != nil || w.mu.Waiting == 0
	w.mu.Unlock()
	if maySettle {
		w.run.wake()
	}
	if last {
		w.end()
	}
}

// end releases what the write took.
func (w *replicatedWrite) end() {
	w.c.writing.Add(-w.size)
	if w.mu.ended != nil {
		w.mu.ended()
	}
	w.trace.finish()
	w.c.background.Done()
}

// wait returns when enough slots have the records, and all copies that the write has to wait for; when that has become
// impossible; or when the time is over.
func (w *replicatedWrite) wait() error {
	defer w.chargeRun()
	settled, err := w.evaluate()
	if settled {
		return err
	}
	evictAt := w.run.deadline
	if len(w.copies) > 0 {
		evictAt = time.Now().Add(w.namespace.Reporting.Timeout)
	}
	for {
		stop := w.wakeOnNewTopology()
		if settled, err = w.evaluate(); !settled && w.run.err() == nil {
			w.run.wait(earlier(evictAt, w.run.deadline))
		}
		stop()
		switch {
		case settled:
			return err
		case w.run.err() != nil:
			return w.outOfTime()
		case !time.Now().Before(evictAt):
			evictAt = time.Now().Add(w.namespace.Reporting.Timeout)
			w.evict()
		}
	}
}

// chargeRun counts the time since the write was sent for its run. If the run has given up, a replica that has not replied is to blame.
func (w *replicatedWrite) chargeRun() {
	w.mu.Lock()
	defer w.mu.Unlock()
	node, disk := w.mu.last, w.mu.disk
	if w.mu.Verdict() == request.Open {
		targets := writeTargets(w.slots)
		if i := slices.IndexFunc(targets, func(n uint64) bool { return !slices.Contains(w.mu.Acked, n) && !slices.Contains(w.mu.Failed, n) }); i >= 0 {
			node, disk = targets[i], 0
		}
	}
	w.run.spent.AddReplica(node, time.Since(w.sent), disk)
}

// outOfTime is the error of a write that is not settled when its time is over.
func (w *replicatedWrite) outOfTime() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	lacking := w.lacking()
	switch {
	case !w.mu.Reached() || len(lacking) == 0:
		return w.unknownOutcome(unknownInTime)
	case w.namespace.Reporting.Policy == topology.ReportingDegrade:
		return w.withoutCopies(lacking, copyNotEvicted)
	}
	return w.withoutCopies(lacking, copyLate)
}

// waitAll returns when all targets have the records, or one has failed.
func (w *replicatedWrite) waitAll() error {
	for {
		w.mu.Lock()
		waiting, failed, err := w.mu.Waiting, w.mu.Failed, w.mu.LastErr
		w.mu.Unlock()
		switch {
		case len(failed) > 0 && err == nil:
			return kverror.Errorf(codes.Unavailable, kverror.ReasonNotSent, "%s is down", w.name(failed[0]))
		case len(failed) > 0:
			return err
		case waiting == 0:
			return nil
		case w.run.err() != nil:
			return w.run.err()
		}
		w.run.wait(w.run.deadline)
	}
}

// evaluate reports whether the outcome of the write is settled, and what it is.
func (w *replicatedWrite) evaluate() (settled bool, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.mu.succeeded {
		return true, nil
	}
	switch w.mu.Verdict() {
	case request.Open:
		return false, nil
	case request.Acknowledged:
		settled, err = w.evaluateCopies()
		w.mu.succeeded = settled && err == nil
		return settled, err
	case request.Overruled:
		w.mu.abandoned = true
		return true, w.mu.Below
	case request.Outdated:
		w.mu.abandoned = true
		return true, &staleError{w.unknownOutcome(unknownStale), w.mu.Stale, w.mu.StaleBy}
	case request.Refused:
		return true, w.mu.LastErr
	}
	return true, w.unknownOutcome(unknownFailed)
}

// holdersNow returns the nodes that are known to have the records.
func (w *replicatedWrite) holdersNow() []uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return append(slices.Clone(w.holders), w.mu.Acked...)
}

// orUnknown returns err, or that the outcome is unknown if any node has the records or may get them yet.
func (w *replicatedWrite) orUnknown(err error) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.mu.Applied && !w.mu.Unknown && w.mu.Waiting == 0 {
		return err
	}
	w.mu.LastErr = err
	return w.unknownOutcome(unknownEarlier)
}

// Why the outcome of a write is unknown.
const (
	unknownInTime  = "write outcome unknown: %d of the %d required replicas acknowledged in time; the write may or may not have taken effect"
	unknownFailed  = "write outcome unknown: %d of the %d required replicas acknowledged and others failed; the write may or may not have taken effect"
	unknownStale   = "write outcome unknown: %d of the %d required replicas acknowledged before the topology changed; the write may or may not have taken effect"
	unknownEarlier = "write outcome unknown: %d of the %d required replicas acknowledged an earlier attempt, and the last one failed; the write may or may not have taken effect"
)

// unknownOutcome is the error of a write that may have happened. sentence is one of the above.
// REQUIRES: w.mu is held.
func (w *replicatedWrite) unknownOutcome(sentence string) error {
	acked := w.mu.AckedSlots()
	if mutant.On("unknown-called-failed") {
		return notEnough(acked, w.need(), w.slots, w.topology, w.c.cfg.Peers.Alive)
	}
	e := kverror.Errorf(codes.Unavailable, kverror.ReasonOutcomeUnknown, sentence, acked, w.need())
	if w.mu.LastErr != nil {
		e.Message += fmt.Sprintf(" (last failure: %s)", w.mu.LastErr)
	}
	return e.With("acknowledged", acked).With("needed", w.need()).With("n", w.goals[0].N)
}

// receipt says what a successful write is based on.
func (w *replicatedWrite) receipt(v record.Version) *kvv1.Receipt {
	w.mu.Lock()
	acked, full := w.mu.AckedSlots(), w.mu.Full()
	w.mu.Unlock()
	ns := w.namespace
	strength, inRegion, region := quorum.Eventual, quorum.Eventual, w.c.regionIn(w.topology, ns)
	least := ns.LeastWriteAcks
	if !ns.AlsoW.IsZero() { // reads already use the new R with both W
		least = max(least, ns.Writes(quorum.Spec{})[0].Need)
	}
	if w.need() >= least {
		strength, inRegion = ns.RateWrite(w.goals[0], region)
	}
	return &kvv1.Receipt{
		Epoch: w.topology.Epoch, N: uint32(ns.N), Needed: uint32(w.need()), Acknowledged: uint32(acked),
		Strength: kvv1.Strength(strength), Version: versionProto(v), Vnode: w.vnode, Coordinator: w.name(w.c.cfg.Self),
		Regions: ns.Layout.Names(full), StrongIn: strongIn(region, strength, inRegion),
	}
}
