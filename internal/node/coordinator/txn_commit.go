package coordinator

import (
	"cmp"
	"context"
	"encoding/binary"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cespare/xxhash/v2"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/core/txn"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// Commit applies all operations of a request at one moment, or none. Like Put it does not block.
func (c *Coordinator) Commit(ctx context.Context, limits Limits, r *kvv1.CommitRequest, done func(*kvv1.CommitResponse, error)) {
	limits.setDefaults()
	q := &commitRequest{CommitRequest: r, limits: limits, done: done}
	c.background.Add(1)
	q.start(c, ctx, limits.Deadline, q)
}

// commitRequest is a client's transaction.
type commitRequest struct {
	run
	*kvv1.CommitRequest
	limits Limits
	done   func(*kvv1.CommitResponse, error)
	trace  *trace
	// operations has for each key the index of its last operation, conditions that of the one with its condition.
	// Both are -1 for a key that only guards the ranges.
	operations, conditions []int
}

// serve holds the request's admission until the locks are resolved, so that resolving cannot fall behind new transactions.
func (q *commitRequest) serve(r *run) {
	a := new(admitting(writesOf("transaction", q.GetOperations())))
	a.Throttled = q.GetNamespaceId() != 0 // only the Redis port sets that
	if err := a.begin(r, q, q.limits); err != nil {
		q.done(nil, err)
		return
	}
	defer a.leave()
	q.trace = r.c.traces.begin(r.ctx, q.GetTrace())
	defer q.trace.finish()
	q.execute(r, func(resp *kvv1.CommitResponse, err error) {
		a.count(err)
		r.c.rounds.transactions.WithLabelValues(outcomeLabel(err)).Inc()
		if err != nil {
			q.done(nil, q.trace.failed(err))
			return
		}
		q.trace.add(kvv1.TraceEvent_KIND_ANSWERED, "", "version %s", versionOf(resp.GetReceipt().GetVersion()))
		q.done(resp, nil)
	})
}

// execute runs a transaction from start to end, and calls answer once. The rest of this file follows the order of its steps.
func (q *commitRequest) execute(r *run, answer func(*kvv1.CommitResponse, error)) {
	// 1. Check the request. Within a partition, one round does all the rest. Across shards, package twophase does.
	tx, err := q.check(r)
	if err != nil {
		answer(nil, err)
		return
	}
	if tx.head != nil {
		answer(q.commitInRound(r, tx))
		return
	}
	// 2. Lock all keys in parallel, and a key that guards ranges after them. From here on, a client that disconnects must not leave locks behind.
	r.ctx = context.Background()
	results := tx.lockAll(r)
	// 3. Count the votes.
	status, err := tx.countVotes(r, results)
	if err != nil {
		answer(nil, err)
		return
	}
	// 4. Abort or commit.
	if status.State == txn.Aborted {
		tx.unlockAll()
		answer(nil, q.abortError(tx))
		return
	}
	if err := tx.commit(r, status.Version); err != nil {
		answer(nil, err)
		return
	}
	// 5. Answer, and 6. resolve the locks. Copies for reports must have the new values before the answer, so they reverse the order.
	if tx.hasCopies() {
		if err := tx.resolveLocks(r); err != nil {
			answer(nil, errUnknown("it is done, but not all copies for reports may have it", err))
			return
		}
		answer(q.response(tx))
		return
	}
	answer(q.response(tx))
	if len(tx.keys) > 1 && !tx.namespace.HasHeads() { // writes of rows wait at other nodes, and could not end this wait
		r.c.resolveBatcher.wait(r, tx.id)
	}
	_ = tx.resolveLocks(r) // after a failure, the next request that meets a lock resolves it
}

func (q *commitRequest) answered() { q.c.background.Done() }

// txnAttempt is one attempt of a transaction at its coordinator. The rule numbers are those of internal/core/txn/DESIGN.md. A transaction
// over one key needs no lock, and is a write like any other.
type txnAttempt struct {
	c         *Coordinator
	namespace *topology.Namespace
	trace     *trace
	id        record.Transaction
	keys      [][]byte
	changes   []*keyChange
	// head is that of the partition of all keys, or that of the first key in a sharded namespace. Otherwise it is nil.
	head []byte
	// ranges are those that the client has scanned. If there are any, guard is the index of a key in their partition.
	ranges []caspaxos.ScannedRange
	guard  int

	// votes and receipts are those of the keys, as countVotes has seen them. failure is why one of them was missing.
	votes    []txn.Vote
	receipts []*kvv1.Receipt
	failure  error
	// version is that of all writes, once the transaction has committed.
	version record.Version

	// aborted is set, with mu held, once locks may be removed.
	aborted atomic.Bool
	mu      struct {
		sync.Mutex
		results []lockResult
		missing int
	}
}

// lockResult is the result of the attempt to lock a key.
type lockResult struct {
	txn.Vote
	receipt *kvv1.Receipt
	// sent is set if this attempt or an earlier one may have written the key.
	sent, arrived bool
}

// staleSince is the age of a Since with which a first attempt is not even tried. Keys may have forgotten that time, and a refusal
// by one of them costs far more.
const staleSince = caspaxos.KeepRequests / 2

// check validates the request, and returns an attempt with one change for each key.
func (q *commitRequest) check(r *run) (*txnAttempt, error) {
	c := r.c
	t, ns, err := c.conditionalNamespace(r, q.GetNamespace(), q.GetNamespaceId())
	if err != nil {
		return nil, err
	}
	tx := &txnAttempt{c: c, namespace: ns, trace: q.trace}
	if tx.keys, err = q.group(); err != nil {
		return nil, err
	}
	if err := q.addRanges(tx, t); err != nil {
		return nil, err
	}
	if err := checkKeys("operations", tx.keys); err != nil {
		return nil, err
	}
	all := xxhash.New()
	all.Write(binary.BigEndian.AppendUint32(nil, ns.ID)) // the same request in another namespace is another transaction
	for i, key := range tx.keys {
		change, err := q.changeOf(r, i, t, ns)
		if err != nil {
			return nil, aboutKey(err, key, q.operations[i])
		}
		all.Write(binary.BigEndian.AppendUint32(append(binary.AppendUvarint(nil, uint64(len(key))), key...), change.Contents))
		tx.changes = append(tx.changes, change)
		c.noteKey(ns, key, true)
	}
	hashRanges(all, tx.ranges)
	id := tx.changes[0].Transaction
	id.Contents = uint32(all.Sum64())
	if p, shared := tx.partition(); shared {
		q.trace.add(kvv1.TraceEvent_KIND_RECEIVED, "", "transaction over %d keys of one partition of namespace %s: one round with a majority of N=%d", len(tx.keys), ns.Name, ns.N)
		tx.id, tx.head = id, partition.HeadKey(p)
		return tx, nil
	}
	if ns.IsSharded() {
		q.trace.add(kvv1.TraceEvent_KIND_RECEIVED, "", "transaction over %d keys in several shards of namespace %s: it locks these shards", len(tx.keys), ns.Name)
		tx.id, tx.head = id, ns.RegisterOf(tx.keys[0])
		return tx, nil
	}
	if at := q.GetAttempt(); at == nil {
		id.Since, err = tick(r)
	} else if !at.GetAgain() && len(tx.keys) > 1 && id.Since.Millis() < c.cfg.Clock.Now()-staleSince.Milliseconds() {
		if _, err = tick(r); err == nil { // the error carries the current time
			err = c.forgotten(false)
		}
	}
	if err != nil {
		return nil, err
	}
	q.trace.add(kvv1.TraceEvent_KIND_RECEIVED, "", "transaction over %d keys of the conditional namespace %s: a majority of N=%d for each", len(tx.keys), ns.Name, ns.N)
	return tx, tx.init(r, id, hlc.Timestamp(q.GetAge()))
}

// changeOf returns the change of the key with an index.
func (q *commitRequest) changeOf(r *run, i int, t *topology.Topology, ns *topology.Namespace) (*keyChange, error) {
	if q.operations[i] < 0 {
		return r.c.newChange(r, mutation{verb: caspaxos.Check}, nil, q.GetAttempt(), t, ns)
	}
	of, err := r.c.mutationOf(q.GetOperations()[q.operations[i]], q.GetRaw(), t, ns)
	if err != nil {
		return nil, err
	}
	return r.c.newChange(r, of, q.GetOperations()[q.conditions[i]].GetCondition(), q.GetAttempt(), t, ns)
}

// group checks the size, and returns the keys in the order in which they are first named. It leaves the checks of ranges out.
func (q *commitRequest) group() (keys [][]byte, _ error) {
	places, size := map[string]int{}, 0
	for i, op := range q.GetOperations() {
		size += sizeOf(op)
		if checksRange(op) {
			continue
		}
		at, named := places[string(op.GetKey())]
		if !named {
			places[string(op.GetKey())] = len(keys)
			keys, q.operations, q.conditions = append(keys, op.GetKey()), append(q.operations, i), append(q.conditions, i)
			continue
		}
		earlier, why := q.GetOperations()[q.operations[at]], "a transaction writes a key only once"
		switch {
		case !earlier.GetCheck() && op.GetCheck():
			why = "all conditions are evaluated before anything is written, so put the check first"
		case earlier.GetCheck() && (op.GetCheck() || op.GetCondition() != nil):
			why = "a key can have only one condition"
		case earlier.GetCheck() && earlier.GetCondition() != nil:
			q.operations[at] = i
			continue
		case earlier.GetCheck():
			return nil, aboutKey(errEmptyCheck, op.GetKey(), q.operations[at])
		}
		return nil, aboutKey(kverror.Errorf(codes.InvalidArgument, "DUPLICATE_KEY", "it is named twice: %s", why).With("field", "operations"), op.GetKey(), i)
	}
	if size > txn.MaxBytes {
		return nil, badRequest("operations", size, txn.MaxBytes, "the keys and values have %d bytes together: the limit of a transaction is %d MiB", size, txn.MaxBytes>>20)
	}
	return keys, nil
}

var errEmptyCheck = kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "the check has no condition").With("field", "condition")

// checkKeys checks how many keys a transaction has, and how long they are together.
func checkKeys(field string, keys [][]byte) error {
	if n := len(keys); n == 0 || n > txn.MaxKeys {
		return badRequest(field, n, txn.MaxKeys, "there are %d keys: want 1 to %d", n, txn.MaxKeys)
	}
	size := 0
	for _, key := range keys {
		size += len(key)
	}
	if size > txn.MaxKeyBytes {
		return badRequest(field, size, txn.MaxKeyBytes, "the keys have %d bytes together: the limit is %d KiB", size, txn.MaxKeyBytes>>10)
	}
	return nil
}

// mutationOf checks an operation, and returns what it asks for.
func (c *Coordinator) mutationOf(op *kvv1.BatchOperation, raw bool, t *topology.Topology, ns *topology.Namespace) (mutation, error) {
	of := mutation{verb: caspaxos.Put, value: op.GetValue(), by: op.GetIncrement(), ttlMillis: op.GetTtlMs(), moment: c.momentOf(op)}
	verbs := 0
	for verb, is := range [...]bool{caspaxos.Delete: op.GetDelete(), caspaxos.Add: op.Increment != nil, caspaxos.Append: op.GetAppend(), caspaxos.Check: op.GetCheck()} {
		if is {
			of.verb, verbs = caspaxos.Verb(verb), verbs+1
		}
	}
	switch {
	case verbs > 1 || len(of.value) > 0 && of.verb != caspaxos.Put && of.verb != caspaxos.Append:
		return of, kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "the operation is more than one of put, delete, increment, append and check").With("field", "operations")
	case op.GetAttempt() != nil:
		return of, kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "the operation has an attempt: set that of the transaction").With("field", "attempt")
	case op.GetCheck() && op.GetCondition() == nil:
		return of, errEmptyCheck
	}
	of = of.withExpiry()
	return of, checkRawWrite(op.GetKey(), of, raw, t, ns)
}

// init turns the changes into the lock steps of one transaction. It fails early if some key is known to be unwritable: the locks on the
// other keys would block them until the transaction can be aborted.
func (tx *txnAttempt) init(r *run, id record.Transaction, age hlc.Timestamp) error {
	tx.id = id
	// The remaining time is for aborting, so that the client learns the outcome.
	deadline := r.deadline.Add(-min(time.Until(r.deadline)/5, time.Second))
	writes := slices.ContainsFunc(tx.changes, func(c *keyChange) bool { return c.Verb != caspaxos.Check })
	for i, change := range tx.changes {
		change.Transaction, change.named, change.deadline, change.trace = id, true, deadline, tx.trace.about(tx.keys[i])
		if len(tx.keys) == 1 {
			change.deadline = r.deadline
			return nil
		}
		change.Step, change.Age, change.withdrawn, change.ReadOnly = caspaxos.Lock, cmp.Or(age, id.Since), &tx.aborted, !writes
		if i == tx.guard {
			change.Ranges = tx.ranges
		}
		if i == 0 {
			change.Secondaries = tx.keys[1:]
		} else {
			change.Primary = tx.keys[0]
		}
	}
	t := tx.c.cfg.Fence.Topology()
	for _, key := range tx.keys {
		if err := tx.c.checkValue(t, tx.namespace.ID, t.VnodeOf(tx.namespace, key)); err != nil {
			return withKey(err, key)
		}
	}
	return nil
}

// lockAll locks all keys at the same time, except that the guard of ranges follows the others (rule 9).
func (tx *txnAttempt) lockAll(r *run) []lockResult {
	tx.mu.results = make([]lockResult, len(tx.keys))
	guardsLast := len(tx.ranges) > 0 && !mutant.On("guard-locked-at-once")
	first := make([]int, 0, len(tx.keys))
	for i, change := range tx.changes {
		tx.mu.results[i] = lockResult{Vote: txn.Vote{Err: context.DeadlineExceeded}, sent: change.Sent}
		if i != tx.guard || !guardsLast {
			first = append(first, i)
		}
	}
	results := tx.lock(r, first)
	if !guardsLast || !tx.mayLockGuard(r, results) {
		return results
	}
	return tx.lock(r, []int{tx.guard})
}

// lock locks the keys with some indexes at the same time. It returns the results of all keys when these have answered, or one has refused.
// REQUIRES: all keys of earlier calls have answered.
func (tx *txnAttempt) lock(r *run, indexes []int) []lockResult {
	enough := make(chan struct{}, len(indexes))
	tx.mu.Lock()
	tx.mu.missing = len(indexes)
	for _, i := range indexes {
		tx.mu.results[i].sent = true
	}
	tx.mu.Unlock()
	for _, i := range indexes {
		change := tx.changes[i]
		change.answer = func(d decision, err error) {
			if tx.onLockResult(i, lockResult{txn.Vote{Outcome: d.Outcome, Err: err}, d.receipt, change.Sent, true}) {
				enough <- struct{}{}
				r.wake()
			}
		}
		tx.c.submit(tx.namespace, tx.keys[i], change)
	}
	_, _ = receive(r, enough) // after a timeout, the missing results keep their error
	tx.mu.Lock()
	defer tx.mu.Unlock()
	return slices.Clone(tx.mu.results)
}

// onLockResult records the result of a key, and reports whether lock can return.
func (tx *txnAttempt) onLockResult(i int, a lockResult) bool {
	tx.mu.Lock()
	tx.mu.results[i] = a
	tx.mu.missing--
	last, late := tx.mu.missing == 0, tx.aborted.Load()
	tx.mu.Unlock()
	if late {
		tx.unlockKey(i, a)
	}
	return last || a.Refuses()
}

// countVotes returns the final status of the transaction, Committed or Aborted, or an error if there is none yet.
func (tx *txnAttempt) countVotes(r *run, results []lockResult) (txn.Status, error) {
	for _, a := range results {
		tx.votes, tx.receipts = append(tx.votes, a.Vote), append(tx.receipts, a.receipt)
	}
	status, err := txn.Count(tx.votes)
	if len(tx.keys) > 1 && (err != nil || status.State == txn.Forgotten) {
		if err != nil && !slices.ContainsFunc(results, func(a lockResult) bool { return a.sent || a.Err == nil }) {
			return status, err // nothing was written
		}
		status, err = tx.tryAbort(r, err)
	}
	if err == nil && status.State == txn.Forgotten {
		err = tx.c.forgotten(!slices.ContainsFunc(results, func(a lockResult) bool { return a.Verdict == caspaxos.RequestForgotten && !a.sent }))
	}
	return status, err
}

// tryAbort aborts a transaction whose votes are missing or forgotten, unless it turns out to have committed (rule 4). failure is why
// votes are missing, if any are.
func (tx *txnAttempt) tryAbort(r *run, failure error) (status txn.Status, err error) {
	r.deadline, tx.failure = time.Now().Add(requestTimeout), failure
	abort := tx.c.applyStep(r, tx.namespace, caspaxos.Change{Transaction: tx.id, Step: caspaxos.Abort}, tx.trace)
	var missing [][]byte
	for i, v := range tx.votes {
		if v.Err != nil {
			missing = append(missing, tx.keys[i])
		}
	}
	late := abort(missing...)
	for i := range tx.votes {
		if tx.votes[i].Err != nil {
			tx.votes[i], late = late[0], late[1:]
		}
	}
	status, err = txn.Count(tx.votes)
	i := slices.IndexFunc(tx.votes, func(v txn.Vote) bool { return v.Verdict == caspaxos.Locked })
	if err == nil && status.State == txn.Forgotten && i >= 0 { // an attempt at another node may have succeeded (rule 6)
		if mutant.On("hasty-unlock") {
			return txn.Status{State: txn.Aborted}, nil
		}
		lock := &record.Lock{Transaction: tx.id, Version: tx.votes[i].Version, Secondaries: tx.keys[1:]}
		if i > 0 {
			lock.Primary, lock.Secondaries = tx.keys[0], nil
		}
		status, err = txn.Abort(tx.keys[i], lock, abort, tx.c.readVotes(r, tx.namespace, tx.id))
	}
	if err != nil {
		return status, errUnknown("it may or may not take effect", err)
	}
	return status, nil
}

func errUnknown(what string, cause error) error {
	return kverror.Errorf(codes.Unavailable, kverror.ReasonOutcomeUnknown, "transaction outcome unknown: %s: %s", what, kverror.AsError(cause).Message)
}

// unlockAll removes the locks of an aborted transaction, including those that are still being written. It does not wait.
func (tx *txnAttempt) unlockAll() {
	tx.mu.Lock()
	tx.aborted.Store(true)
	results := slices.Clone(tx.mu.results)
	tx.mu.Unlock()
	for i, a := range results {
		if a.arrived || tx.namespace.IsRow(tx.keys[i]) { // a proposer at another node does not see that the step is withdrawn
			tx.unlockKey(i, a)
		}
	}
}

func (tx *txnAttempt) unlockKey(i int, a lockResult) {
	if a.Verdict == caspaxos.Locked || a.Err != nil && a.sent {
		tx.c.submit(tx.namespace, tx.keys[i], &keyChange{
			Change: caspaxos.Change{Transaction: tx.id, Step: caspaxos.Unlock}, named: true, deadline: time.Now().Add(requestTimeout),
			answer: func(decision, error) {}, // if it fails, the next request that meets the lock removes it
		})
	}
}

// abortError returns the error for the client of an aborted transaction.
func (q *commitRequest) abortError(tx *txnAttempt) error {
	for i, v := range tx.votes {
		why := q.c.refusal(decision{Outcome: v.Outcome}, tx.namespace, "transaction")
		switch {
		case v.Verdict == caspaxos.RangeChanged:
			return errRangeChanged()
		case v.Verdict == caspaxos.TooLarge:
			return errTooLarge(caspaxos.Commit, q.c.cfg.Fence.Topology(), tx.namespace)
		case why == nil:
		case q.operations[i] < 0:
			return why
		case v.Verdict.IsUnmetCondition():
			return aboutKey(why, tx.keys[i], q.conditions[i])
		default:
			return aboutKey(why, tx.keys[i], q.operations[i])
		}
	}
	e := kverror.Errorf(codes.Aborted, kverror.ReasonContended, "the transaction was given up, because others that need its keys were ahead or it took too long: nothing was written, try again")
	if tx.failure != nil {
		e.Message += " (last failure: " + kverror.AsError(tx.failure).Message + ")"
	}
	return e.With("now", uint64(q.c.cfg.Clock.Last())).RetryIn(time.Millisecond + rand.N(time.Millisecond))
}

// commit records the version of a committed transaction. It sends nothing: the locks of all keys are the commit.
func (tx *txnAttempt) commit(r *run, version record.Version) error {
	if tx.version = version; len(tx.keys) > 1 {
		tx.trace.add(kvv1.TraceEvent_KIND_DONE, "", "all %d keys are locked: the transaction has taken effect", len(tx.keys))
	}
	return tx.c.observeTimestamp(r, version.Time)
}

// response returns the response to a committed transaction.
func (q *commitRequest) response(tx *txnAttempt) (*kvv1.CommitResponse, error) {
	resp := &kvv1.CommitResponse{Numbers: make([]int64, len(q.GetOperations()))}
	for i, v := range tx.votes {
		if verb := tx.changes[i].Verb; (verb == caspaxos.Add || verb == caspaxos.Append) && v.Verdict != caspaxos.Locked && v.Verdict != caspaxos.Applied {
			lost := kverror.Errorf(codes.Unavailable, kverror.ReasonOutcomeUnknown, "the transaction is done, but the result of this operation is no longer known: read the key")
			return nil, aboutKey(lost.With("final", true), tx.keys[i], q.operations[i])
		}
		if q.operations[i] >= 0 {
			resp.Numbers[q.operations[i]] = v.Number
		}
	}
	if resp.Receipt = tx.receipts[0]; resp.Receipt == nil { // its lock was only found by tryAbort
		t, need := q.c.cfg.Fence.Topology(), uint32(quorum.Majority.Need(tx.namespace.N))
		resp.Receipt = &kvv1.Receipt{
			Epoch: t.Epoch, N: uint32(tx.namespace.N), Needed: need, Acknowledged: need, Strength: kvv1.Strength_STRENGTH_STRONG,
			Vnode: t.VnodeOf(tx.namespace, tx.keys[0]), Coordinator: t.NodeName(q.c.cfg.Self),
		}
	}
	resp.Receipt.Version, resp.Receipt.TraceId = versionProto(tx.version), q.trace.identifier()
	return resp, nil
}

// hasCopies reports whether writes of any key wait for a copy for reports.
func (tx *txnAttempt) hasCopies() bool {
	t := tx.c.cfg.Fence.Topology()
	return len(tx.keys) > 1 && slices.ContainsFunc(tx.keys, func(key []byte) bool {
		return slices.ContainsFunc(t.Copies(t.VnodeOf(tx.namespace, key), tx.namespace.ID), func(c topology.Copy) bool { return c.State.Awaited() })
	})
}

// resolveLocks replaces the locks of a committed transaction by the new values, at the primary key first (rule 3).
func (tx *txnAttempt) resolveLocks(r *run) error {
	if len(tx.keys) == 1 {
		return nil
	}
	r.deadline = time.Now().Add(requestTimeout)
	var locks seenLocks
	locks.add(tx.keys, tx.votes)
	if err := tx.c.logOldLocks(r, tx.namespace, locks, tx.version); err != nil {
		return err
	}
	order := [][][]byte{tx.keys[:1], tx.keys[1:]}
	if mutant.On("first-key-last") {
		slices.Reverse(order)
	}
	for _, keys := range order {
		if err := tx.c.resolveKeys(r, tx.namespace, tx.id, tx.version, tx.trace, keys...); err != nil {
			return err
		}
	}
	tx.c.resolved.add(tx.id)
	elsewhere := tx.namespace.IsRow(tx.keys[0]) && tx.c.proposerOf(tx.namespace, tx.keys[0], nil) != tx.c.cfg.Self // it has to be told
	if first := tx.changes[0]; elsewhere || first.Verb == caspaxos.Delete || first.Verb != caspaxos.Check && first.Expiry.From(0) != 0 {
		// The next write of the key drops the commit record, but none may come, and a dead record has to be removed. This round drops
		// only the commit records of transactions that this node has resolved. The others need a round at each of their keys.
		tx.c.submit(tx.namespace, tx.keys[0], &keyChange{deadline: r.deadline, resolved: []record.Transaction{tx.id}, answer: func(d decision, err error) {
			if err == nil && d.record.NeedsCleanup() && !d.record.Locked() {
				tx.c.cleanupAsync(tx.namespace, tx.keys[0])
			}
		}})
	}
	return nil
}

// No request waits for locks to be resolved unless it needs one of the keys. So committed transactions wait for the next interval and are
// resolved together: they share frames and syncs, and do not compete with the next request of their client.
const (
	resolveInterval = 10 * time.Millisecond
	// noBatchingFor is how long batching stays off after a write was blocked. Writes at other nodes may be blocked, too.
	noBatchingFor = 100 * time.Millisecond
)

// resolveBatcher has the committed transactions that wait to be resolved.
type resolveBatcher struct {
	runs    sync.Map     // record.Transaction to *run
	blocked atomic.Int64 // when a write last was, in nanoseconds since 1970
}

// wait returns at the next interval, or when a request meets a lock of the transaction.
func (s *resolveBatcher) wait(r *run, t record.Transaction) {
	now := time.Now()
	if now.UnixNano()-s.blocked.Load() < int64(noBatchingFor) {
		return
	}
	s.runs.Store(t, r)
	defer s.runs.Delete(t)
	for until := now.Add(now.Truncate(resolveInterval).Add(resolveInterval).Sub(now)); time.Now().Before(until); r.wait(until) {
		if _, waits := s.runs.Load(t); !waits {
			return
		}
	}
}

// flush ends the wait of a transaction whose lock a read or a write has met.
func (s *resolveBatcher) flush(t record.Transaction, blocked bool) {
	if blocked {
		s.blocked.Store(time.Now().UnixNano())
	}
	if r, waits := s.runs.LoadAndDelete(t); waits {
		r.(*run).wake()
	}
}
