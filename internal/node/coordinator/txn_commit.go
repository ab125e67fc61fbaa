package coordinator

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/cespare/xxhash/v2"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/parse"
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
	q := &commitRequest{CommitRequest: r, arrived: limits.Arrived, done: done}
	c.background.Add(1)
	q.start(c, ctx, limits.Deadline, q)
}

// commitRequest is a client's transaction.
type commitRequest struct {
	run
	*kvv1.CommitRequest
	arrived time.Time
	done    func(*kvv1.CommitResponse, error)
	trace   *trace
	// operations has for each key the index of its last operation, conditions that of the one with its condition.
	operations, conditions []int
}

// serve counts as a request until the transaction is carried out, so that carrying out cannot fall behind.
func (q *commitRequest) serve(r *run) {
	a, err := r.c.begin(r, opPut, q, q.arrived)
	if err != nil {
		q.done(nil, err)
		return
	}
	defer r.c.leave(opPut)
	q.trace = r.c.traces.begin(r.ctx, q.GetTrace())
	defer q.trace.finish()
	answer := func(resp *kvv1.CommitResponse, err error) {
		a.count(err)
		r.c.rounds.transactions.WithLabelValues(outcomeLabel(err)).Inc()
		if err != nil {
			q.done(nil, q.trace.failed(err))
			return
		}
		q.trace.add(kvv1.TraceEvent_KIND_ANSWERED, "", "version %s", versionOf(resp.GetReceipt().GetVersion()))
		q.done(resp, nil)
	}
	l, err := q.check(r)
	if err == nil {
		r.ctx = context.Background() // locks must not stay because the client has gone
		err = l.decide(r)
	}
	switch {
	case err != nil:
		answer(nil, q.abortError(l, err))
	case !l.hasCopies():
		answer(q.response(l))
		if len(l.keys) > 1 {
			r.c.resolveBatcher.wait(r, l.id)
		}
		_ = l.resolveLocks(r) // whoever meets a lock does the rest
	default:
		if err := l.resolveLocks(r); err != nil {
			answer(nil, errUnknown("it is done, but not all copies for reports may have it", err))
			return
		}
		answer(q.response(l))
	}
}

func (q *commitRequest) answered() { q.c.background.Done() }

// staleSince is the age of a Since with which a first attempt is not even tried. Keys may have forgotten that time, and a refusal
// by one of them costs far more.
const staleSince = caspaxos.KeepRequests / 2

// check checks the request, and returns what it does to its keys.
func (q *commitRequest) check(r *run) (*txnAttempt, error) {
	c := r.c
	t, ns, err := c.conditionalNamespace(r, q.GetNamespace())
	if err != nil {
		return nil, err
	}
	l := &txnAttempt{c: c, namespace: ns, trace: q.trace}
	if l.keys, err = q.group(); err != nil {
		return nil, err
	}
	all := xxhash.New()
	all.Write(binary.BigEndian.AppendUint32(nil, ns.ID)) // the same request in another namespace is another transaction
	for i, key := range l.keys {
		of, err := c.mutationOf(q.GetOperations()[q.operations[i]], t)
		var change *keyChange
		if err == nil {
			change, err = c.newChange(r, of, q.GetOperations()[q.conditions[i]].GetCondition(), q.GetAttempt(), t, ns)
		}
		if err != nil {
			return nil, aboutKey(err, key, q.operations[i])
		}
		all.Write(binary.BigEndian.AppendUint32(append(binary.AppendUvarint(nil, uint64(len(key))), key...), change.Contents))
		l.changes = append(l.changes, change)
		c.hot.note(ns.ID, key, true)
	}
	id := l.changes[0].Transaction
	id.Contents = uint32(all.Sum64())
	if at := q.GetAttempt(); at == nil {
		id.Since, err = tick(r)
	} else if !at.GetAgain() && len(l.keys) > 1 && id.Since.Millis() < c.cfg.Clock.Now()-staleSince.Milliseconds() {
		if _, err = tick(r); err == nil { // the error tells the time
			err = c.forgotten(false)
		}
	}
	if err != nil {
		return nil, err
	}
	q.trace.add(kvv1.TraceEvent_KIND_RECEIVED, "", "transaction over %d keys of the conditional namespace %s: a majority of N=%d for each", len(l.keys), ns.Name, ns.N)
	return l, l.init(r, id, hlc.Timestamp(q.GetAge()))
}

// group checks the limits, and returns the keys in the order in which they are first named.
func (q *commitRequest) group() (keys [][]byte, _ error) {
	places, size := map[string]int{}, 0
	for i, op := range q.GetOperations() {
		size += len(op.GetKey()) + len(op.GetValue())
		at, named := places[string(op.GetKey())]
		if !named {
			places[string(op.GetKey())] = len(keys)
			keys, q.operations, q.conditions = append(keys, op.GetKey()), append(q.operations, i), append(q.conditions, i)
			continue
		}
		earlier, why := q.GetOperations()[q.operations[at]], "a transaction writes a key only once"
		switch {
		case !earlier.GetCheck() && op.GetCheck():
			why = "all conditions are judged before anything is written, so put the check first"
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
	if err := checkKeys("operations", keys); err != nil {
		return nil, err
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
func (c *Coordinator) mutationOf(op *kvv1.BatchOperation, t *topology.Topology) (mutation, error) {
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
	return of, checkWrite(op.GetKey(), of.value, of.ttlMillis, t)
}

// abortError returns the error for the client of a transaction that is not done.
func (q *commitRequest) abortError(l *txnAttempt, err error) error {
	if err != errAborted {
		return err
	}
	for i, v := range l.votes {
		if why := q.c.refusal(decision{Outcome: v.Outcome}, "transaction"); why != nil && v.Verdict == caspaxos.ConditionFailed {
			return aboutKey(why, l.keys[i], q.conditions[i])
		} else if why != nil {
			return aboutKey(why, l.keys[i], q.operations[i])
		}
	}
	e := kverror.Errorf(codes.Aborted, kverror.ReasonContended, "the transaction was given up, because others that need its keys were ahead or it took too long: nothing was written, try again")
	if l.failure != nil {
		e.Message += " (last failure: " + kverror.AsError(l.failure).Message + ")"
	}
	return e.With("now", uint64(q.c.cfg.Clock.Last())).RetryIn(time.Millisecond + rand.N(time.Millisecond))
}

// response returns the response to a transaction that is done.
func (q *commitRequest) response(l *txnAttempt) (*kvv1.CommitResponse, error) {
	resp := &kvv1.CommitResponse{Numbers: make([]int64, len(q.GetOperations()))}
	for i, v := range l.votes {
		if verb := l.changes[i].Verb; (verb == caspaxos.Add || verb == caspaxos.Append) && v.Verdict != caspaxos.Locked && v.Verdict != caspaxos.Applied {
			lost := kverror.Errorf(codes.Unavailable, kverror.ReasonOutcomeUnknown, "the transaction is done, but the result of this operation is no longer known: read the key")
			return nil, aboutKey(lost.With("final", true), l.keys[i], q.operations[i])
		}
		resp.Numbers[q.operations[i]] = v.Number
	}
	if resp.Receipt = l.receipts[0]; resp.Receipt == nil { // its lock was only found when the transaction was to be given up
		t, need := q.c.cfg.Fence.Topology(), uint32(quorum.Majority.Need(l.namespace.N))
		resp.Receipt = &kvv1.Receipt{
			Epoch: t.Epoch, N: uint32(l.namespace.N), Needed: need, Acknowledged: need, Strength: kvv1.Strength_STRENGTH_STRONG,
			Vnode: t.VnodeOf(l.keys[0]), Coordinator: t.NodeName(q.c.cfg.Self),
		}
	}
	resp.Receipt.Version, resp.Receipt.TraceId = versionProto(l.version), q.trace.identifier()
	return resp, nil
}

// aboutKey returns an error with the key that it is about, and the index of the operation.
func aboutKey(err error, key []byte, operation int) error {
	return withKey(err, key).With("operation", operation)
}

func withKey(err error, key []byte) *kverror.Error {
	e := *kverror.AsError(err)
	e.Message = fmt.Sprintf("key %s: %s", shown(key), e.Message)
	return &e
}

// shown returns a key for messages.
func shown(key []byte) string {
	if short := clipped(key); len(short) < len(key) {
		return parse.Quote(string(short)) + "…"
	}
	return parse.Quote(string(key))
}

// conditionalNamespace is namespaceRetry for requests that only conditional namespaces support.
func (c *Coordinator) conditionalNamespace(r *run, name string) (*topology.Topology, *topology.Namespace, error) {
	t, ns, err := c.namespaceRetry(r, name)
	if err == nil && !ns.Conditional {
		err = kverror.AsError(t.ErrNotConditional(ns.Name))
	}
	return t, ns, err
}

// newTransaction returns the identity of a transaction that no client repeats.
func newTransaction(r *run) (record.Transaction, error) {
	since, err := tick(r)
	return record.Transaction{ID: rand.Uint64(), Since: since}, err
}
