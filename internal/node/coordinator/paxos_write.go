package coordinator

import (
	"bytes"
	"cmp"
	"context"
	"strconv"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/core/txn"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/slowlog"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// conditionalMessage is what the requests have in common that can change a key of a conditional namespace.
type conditionalMessage interface {
	message
	GetKey() []byte
	GetTrace() bool
	GetCondition() *kvv1.Condition
	GetAttempt() *kvv1.Attempt
}

// isConditional reports whether a write is one of a conditional namespace, or asks for what only such a namespace supports.
func (c *Coordinator) isConditional(r conditionalMessage) bool {
	if r.GetCondition() != nil {
		return true
	}
	_, ns, err := c.namespace(r.GetNamespace())
	return err == nil && (ns.Conditional || wantsOnce(r.GetAttempt(), r.GetEpoch(), ns))
}

// wantsOnce reports whether a request relies on being recognized when it is repeated. A client with an older topology may
// have sent its identifier because it did not know the namespace, or because a conditional one had the same name.
func wantsOnce(attempt *kvv1.Attempt, epoch uint64, ns *topology.Namespace) bool {
	return attempt != nil && (epoch == 0 || epoch >= ns.ChangedEpoch)
}

// Increment adds to a number. Like Put it does not block.
func (c *Coordinator) Increment(ctx context.Context, limits Limits, r *kvv1.IncrementRequest, done func(*kvv1.IncrementResponse, error)) {
	c.conditionalWrite(ctx, limits, r, mutation{verb: caspaxos.Add, name: "increment", by: r.GetBy(), ttlMillis: r.GetTtlMs()},
		func(o caspaxos.Outcome, receipt *kvv1.Receipt, err error) {
			done(&kvv1.IncrementResponse{Receipt: receipt, Value: o.Number}, err)
		})
}

// Append adds bytes to the end of a value. Like Put it does not block.
func (c *Coordinator) Append(ctx context.Context, limits Limits, r *kvv1.AppendRequest, done func(*kvv1.AppendResponse, error)) {
	c.conditionalWrite(ctx, limits, r, mutation{verb: caspaxos.Append, name: "append", value: r.GetSuffix(), ttlMillis: r.GetTtlMs()},
		func(o caspaxos.Outcome, receipt *kvv1.Receipt, err error) {
			done(&kvv1.AppendResponse{Receipt: receipt, Size: uint64(o.Number)}, err)
		})
}

// conditionalWrite applies a request in a Paxos round of its key. It does not block. done is called once, and must not block.
func (c *Coordinator) conditionalWrite(ctx context.Context, limits Limits, r conditionalMessage, of mutation, done func(caspaxos.Outcome, *kvv1.Receipt, error)) {
	limits.setDefaults()
	q := &conditionalRequest{conditionalMessage: r, of: of.withExpiry(), limits: limits, done: done}
	q.start(c, ctx, limits.Deadline, q)
}

// conditionalRequest is a client's request that a Paxos round of its key applies.
type conditionalRequest struct {
	run
	conditionalMessage
	of        mutation
	limits    Limits
	admission admitted
	admitted  bool
	trace     *trace
	// change is what waits for a round, unless err says why none is needed.
	change *keyChange
	ns     *topology.Namespace
	err    error
	done   func(caspaxos.Outcome, *kvv1.Receipt, error)
}

func (q *conditionalRequest) serve(r *run) {
	q.admission.Demand = writeOf(q.of.name, q.GetKey(), q.of.value)
	if q.err = q.admission.begin(r, q, q.limits); q.err == nil {
		q.admitted, q.err = true, q.prepare(r)
	}
}

// prepare checks the request.
func (q *conditionalRequest) prepare(r *run) error {
	t, ns, err := r.c.namespaceRetry(r, q.GetNamespace())
	if err == nil {
		err = checkWrite(q.GetKey(), q.of.value, q.of.ttlMillis, t, ns)
	}
	if err == nil && !ns.Conditional {
		err = kverror.AsError(t.ErrNotConditional(ns.Name))
	}
	if err == nil {
		err = refuseUnnamedRepeat(q.conditionalMessage, q.GetAttempt())
	}
	if err != nil {
		return err
	}
	r.c.noteKey(ns, q.GetKey(), true)
	q.ns = ns
	if q.change, err = r.c.newChange(r, q.of, q.GetCondition(), q.GetAttempt(), t, ns); err != nil {
		return err
	}
	if q.trace = r.c.traces.begin(r.ctx, q.GetTrace()); q.trace != nil {
		q.trace.add(kvv1.TraceEvent_KIND_RECEIVED, "", "%s of a key in vnode %d of the conditional namespace %s: a majority of N=%d", q.of.name, t.VnodeOf(ns, q.GetKey()), ns.Name, ns.N)
	}
	q.change.trace, q.change.answer = q.trace, q.answer
	q.change.limit(q.limits.Deadline, q.limits.StartBy)
	q.admission.AwaitShare(q.change.startBy)
	return nil
}

func (q *conditionalRequest) answered() {
	if q.err != nil {
		q.answer(decision{}, q.err)
		return
	}
	q.c.submit(q.ns, q.GetKey(), q.change)
}

// answer replies to the client.
func (q *conditionalRequest) answer(d decision, err error) {
	if err == nil {
		err = q.c.refusal(d, q.ns, q.of.name)
	}
	if q.change != nil {
		q.spent.Add(new(q.change.times()))
	}
	if q.admitted {
		q.admission.end(err)
		q.c.rounds.requests.WithLabelValues(outcomeLabel(err)).Inc()
	}
	if tr := q.trace; tr != nil {
		if err != nil {
			err = tr.failed(err)
		} else {
			tr.add(kvv1.TraceEvent_KIND_ANSWERED, "", "version %s, %d of %d slots have it", d.Version, d.receipt.GetAcknowledged(), d.receipt.GetN())
			d.receipt.TraceId = tr.id
		}
		if d.writing != tr {
			tr.finish()
		}
	}
	q.done(d.Outcome, d.receipt, err)
}

// refusal returns the error of a change that was refused, or nil.
func (c *Coordinator) refusal(d decision, ns *topology.Namespace, name string) error {
	if d.Verdict == caspaxos.Applied {
		return nil
	}
	now := c.presentRecord(d.Present)
	refuse := func(reason, format string, args ...any) error {
		e := kverror.Errorf(codes.FailedPrecondition, reason, format, args...)
		if kind := partition.TypeOf(d.Present.Payload); kind != "" {
			e = e.With("type", kind)
		}
		if e.Present = now; d.Repeated {
			return e.With("repeated", true)
		}
		return e
	}
	switch d.Verdict {
	case caspaxos.ConditionFailed:
		has := "has no value"
		if now.GetFound() {
			has = "has version " + d.Present.Written().String()
		}
		if d.Repeated { // the answer to an earlier attempt or round was lost
			return refuse(kverror.ReasonConditionFailed, "%s refused when it was first sent; now the key %s", name, has)
		}
		return refuse(kverror.ReasonConditionFailed, "%s refused: the key %s", name, has)
	case caspaxos.ValueDiffers, caspaxos.OutOfBounds:
		has := "has no value"
		if now.GetFound() {
			has = "has the value " + strconv.Quote(string(clipped(partition.Shown(d.Present.Payload))))
		}
		if d.Repeated {
			return refuse(kverror.ReasonConditionFailed, "%s refused by its condition when it was first sent; now the key %s", name, has)
		}
		return refuse(kverror.ReasonConditionFailed, "%s refused by its condition: the key %s", name, has)
	case caspaxos.NoValue:
		return kverror.Errorf(codes.NotFound, kverror.ReasonKeyNotFound, "the key has no value, so there is no TTL to change")
	case caspaxos.NotANumber:
		return refuse(kverror.ReasonNotANumber, "%s refused: the value is not a whole number: %s", name, strconv.Quote(string(clipped(d.Present.Payload))))
	case caspaxos.Overflow:
		return refuse(kverror.ReasonNumberOverflow, "%s refused: the result would be outside the range of 64 bits; the value is %s", name, clipped(d.Present.Payload))
	case caspaxos.TooLong:
		return refuse(kverror.ReasonValueTooLong, "%s refused: the value would be longer than the limit (kvctl config show max_value_bytes)", name)
	case caspaxos.WrongType:
		return errWrongType(d.Present.Payload)
	case caspaxos.NotWritable:
		return errReadOnly(cmp.Or(c.cfg.Fence.Topology().NamespaceByID(ns.ID), ns))
	case caspaxos.PartitionFull:
		return replica.ErrPartitionFull()
	case caspaxos.NamespaceFull:
		return errNamespaceFull(ns.Name)
	case caspaxos.DiskFull:
		return kverror.Errorf(codes.ResourceExhausted, kverror.ReasonDiskFull, "%s refused: the disks of too many replicas are nearly full (delete data, free space, or add nodes)", name).RetryIn(time.Second)
	case caspaxos.RequestReused:
		return refuse(kverror.ReasonRequestReused, "%s refused: another request with other contents had the same request_id", name)
	}
	return nil
}

// forgotten is the error of a request that an earlier attempt may or may not have applied.
func (c *Coordinator) forgotten(again bool) error {
	if again {
		return kverror.Errorf(codes.Unavailable, kverror.ReasonOutcomeUnknown,
			"write outcome unknown: the key was written often since the first attempt, or that was long ago, so it is not known whether it took effect; read the key to find out").
			With("final", true)
	}
	return kverror.Errorf(codes.Aborted, kverror.ReasonRequestForgotten,
		"the request is too old: an earlier attempt could have been forgotten, so nothing was written; send it with another request_id, and with attempt.since from the detail now").
		With("now", uint64(c.cfg.Clock.Last()))
}

func (c *Coordinator) presentRecord(rec record.Record) *kvv1.PresentRecord {
	if rec.Kind != record.Value {
		return &kvv1.PresentRecord{}
	}
	v := rec.Written()
	return &kvv1.PresentRecord{
		Found: true, Value: bytes.Clone(partition.Shown(rec.Payload)), Timestamp: uint64(v.Time), Incarnation: v.Incarnation, ExpiresAtMs: uint64(c.cfg.Clock.ForClients(rec.ExpiresAt)),
	}
}

// outcomeLabel names what became of a change, for the metrics.
func outcomeLabel(err error) string {
	e := kverror.AsError(err)
	switch {
	case err == nil:
		return "done"
	case e.Decided() || e.Reason == kverror.ReasonKeyNotFound:
		return "refused"
	case e.Reason == kverror.ReasonContended:
		return "contended"
	case e.Reason == kverror.ReasonOutcomeUnknown:
		return "unknown"
	}
	return "failed"
}

// batchRounds is how many keys of a batch are written at a time.
const batchRounds = 256

// maxRefusalBytes bounds the present values that the refusals of a batch return, so that the response fits into a message.
const maxRefusalBytes = 40 << 20

// conditionalBatch writes each key of a batch in a round of its own.
func (c *Coordinator) conditionalBatch(a *admitted, startBy time.Time, r *kvv1.BatchRequest, t *topology.Topology, ns *topology.Namespace) (*kvv1.BatchResponse, error) {
	run := a.run
	resp := &kvv1.BatchResponse{Results: make([]*kvv1.BatchResult, len(r.GetOperations())), Epoch: t.Epoch}
	var changes []*keyChange
	var indexes []int // of their operations
	for i, op := range r.GetOperations() {
		of := mutation{verb: caspaxos.Put, name: "put", value: op.GetValue(), ttlMillis: op.GetTtlMs(), moment: c.momentOf(op), quorum: r.GetWriteQuorum()}
		if op.GetDelete() {
			of = mutation{verb: caspaxos.Delete, name: "delete", quorum: r.GetWriteQuorum()}
		}
		err := refuseUnnamedRepeat(r, op.GetAttempt())
		if err != nil {
			return nil, err
		}
		change, err := c.newChange(run, of.withExpiry(), op.GetCondition(), op.GetAttempt(), t, ns)
		switch reason := reasonOf(err); {
		case reason == kverror.ReasonRequestForgotten || reason == kverror.ReasonOutcomeUnknown: // the client renews the attempts one by one
			resp.Results[i] = &kvv1.BatchResult{Error: kverror.AsError(err).Proto()}
		case err != nil:
			return nil, kverror.AsError(err).With("operation", i)
		default:
			change.limit(run.deadline, startBy)
			changes, indexes = append(changes, change), append(indexes, i)
		}
	}
	if len(changes) == 0 {
		return resp, nil
	}
	var refusalBytes atomic.Int64
	a.AwaitShare(changes[0].startBy)
	atOnce := batchRounds
	if changes[0].named { // the others have to start in time
		atOnce = int(min(batchRounds, c.cfg.Window.Slice()))
	}
	free := make(chan struct{}, atOnce)
	for n, change := range changes {
		i := indexes[n]
		name := map[bool]string{true: "delete", false: "put"}[change.Verb == caspaxos.Delete]
		change.answer = func(d decision, err error) {
			if err == nil {
				err = c.refusal(d, ns, name)
			}
			if size := int64(len(partition.Shown(d.Present.Payload))); err != nil && size > 0 && refusalBytes.Add(size) > maxRefusalBytes {
				err = kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest,
					"%s; its value cannot be returned, because the refusals of the batch have more than %d MiB: send smaller batches", err, maxRefusalBytes>>20)
			}
			c.rounds.requests.WithLabelValues(outcomeLabel(err)).Inc()
			resp.Results[i] = &kvv1.BatchResult{Error: kverror.AsError(err).Proto()}
			if err == nil {
				resp.Results[i].Version = versionProto(d.Version)
			}
			<-free
		}
		free <- struct{}{}
		c.noteKey(ns, r.GetOperations()[i].GetKey(), true)
		c.submit(ns, r.GetOperations()[i].GetKey(), change)
	}
	for range atOnce { // until the last one is answered
		free <- struct{}{}
	}
	run.spent.Add(new(changes[len(changes)-1].times()))
	return resp, nil
}

// changeAll changes several keys, each in a round of its own, and returns what came of that.
func (c *Coordinator) changeAll(r *run, ns *topology.Namespace, keys [][]byte, changeAt func(i int) *keyChange) []txn.Vote {
	type answer struct {
		i int
		txn.Vote
		spent slowlog.Times
	}
	var last slowlog.Times // of the change that was answered last
	defer func() { r.spent.Add(&last) }()
	votes, answers, submitted := make([]txn.Vote, len(keys)), make(chan answer, min(len(keys), batchRounds)), 0
	for i := range votes {
		votes[i].Err = context.DeadlineExceeded
	}
	for answered := range keys {
		for ; submitted < min(len(keys), answered+batchRounds); submitted++ {
			i, change := submitted, changeAt(submitted)
			change.deadline = r.deadline
			change.answer = func(d decision, err error) {
				answers <- answer{i, txn.Vote{Outcome: d.Outcome, Err: err}, change.times()}
				r.wake()
			}
			if err := c.observeTimestamp(r, change.Floor()); err != nil { // else the first round would be in vain
				change.answer(decision{}, err)
				continue
			}
			c.submit(ns, keys[i], change)
		}
		a, err := receive(r, answers)
		if err != nil {
			break
		}
		votes[a.i], last = a.Vote, a.spent
	}
	return votes
}

func firstFailure(votes []txn.Vote) (err error) {
	for _, v := range votes {
		err = cmp.Or(err, v.Err)
	}
	return err
}
