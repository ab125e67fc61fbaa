package client

import (
	"bytes"
	"errors"

	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// batch is a batch that is sent in rounds. pending holds the indexes of the operations that the next round sends.
type batch struct {
	wire      []*kvv1.BatchOperation
	results   []Result
	maybeDone []bool // by index: an attempt may have written the operation
	pending   []int
	attempts  *Attempts
}

// newBatch continues the attempts of earlier calls, if there were any.
func newBatch(ops []Operation, conditional bool, epoch uint64, earlier *Attempts) *batch {
	if len(earlier.named) != len(ops) {
		*earlier = Attempts{named: make([]*attempt, len(ops)), epoch: epoch}
		for i, op := range ops {
			if conditional || op.If != nil {
				earlier.named[i] = newAttempt(epoch)
			}
		}
	}
	if earlier.answered {
		earlier.repeatAll()
	}
	b := &batch{results: make([]Result, len(ops)), maybeDone: make([]bool, len(ops)), attempts: earlier}
	for i, op := range ops {
		b.wire = append(b.wire, op.proto())
		b.pending = append(b.pending, i)
	}
	return b
}

// proto returns an operation with copies of its key and value, as in Put.
func (op Operation) proto() *kvv1.BatchOperation {
	m := &kvv1.BatchOperation{
		Key: bytes.Clone(op.Key), Value: bytes.Clone(op.Value), Delete: op.Delete, TtlMs: ttlMillis(op.TTL), Condition: op.condition(),
		Check: op.Check, Append: op.Append, ExpiresAtMs: expiresAtMillis(op.ExpiresAt),
	}
	if op.Increment {
		m.Increment = new(op.By)
	}
	return m
}

// condition returns the condition of an operation.
func (op Operation) condition() *kvv1.Condition {
	if op.If == nil {
		return nil
	}
	var cc callConfig
	op.If(&cc)
	return cc.Condition
}

// check returns an error for an operation that can never succeed.
func (op Operation) check() *Error {
	if op.If != nil && op.condition() == nil {
		return invalid("condition", "the option in If is no condition: want one such as IfAbsent, IfVersion or IfAtLeast")
	}
	if op.By != 0 && !op.Increment {
		return invalid("increment", "By is set, and Increment is not")
	}
	return checkTTL(op.TTL)
}

// message returns the operations of the next round.
func (b *batch) message(token uint64) (ops []*kvv1.BatchOperation) {
	for _, i := range b.pending {
		op := b.wire[i]
		if at := b.attempts.named[i]; at != nil { // what was sent must not change
			op = &kvv1.BatchOperation{
				Key: op.Key, Value: op.Value, Delete: op.Delete, TtlMs: op.TtlMs, ExpiresAtMs: op.ExpiresAtMs, Condition: op.Condition, Attempt: at.proto(token),
				Check: op.Check, Increment: op.Increment, Append: op.Append, // the node refuses these
			}
		}
		ops = append(ops, op)
	}
	return ops
}

// unsure notes that the last message may have written its operations.
func (b *batch) unsure() {
	for _, i := range b.pending {
		if at := b.attempts.named[i]; at != nil {
			at.again = true
		}
	}
}

func (b *batch) firstKey() []byte {
	if len(b.pending) == 0 {
		return nil
	}
	return b.wire[b.pending[0]].Key
}

// bytes returns the size of the values that the next round sends.
func (b *batch) bytes() (n int) {
	for _, i := range b.pending {
		n += len(b.wire[i].Value)
	}
	return n
}

// answered notes the results of a round, and leaves in pending the operations that are to be sent again. While windowOpen is set, these
// include the ones for which too few replicas were alive.
func (b *batch) answered(a answered, retry, windowOpen bool) {
	b.attempts.answered, b.attempts.tries.Fixed = true, true
	var again []int
	for j, r := range a.reply.GetBatch().GetResults() {
		i := b.pending[j]
		b.results[i] = Result{Version: versionFromProto(r.GetVersion())}
		e := kverror.FromProto(r.GetError())
		if e == nil {
			continue
		}
		req := request{retry: retry, writes: true, attempt: b.attempts.named[i]}
		m := req.classify(e)
		b.maybeDone[i] = b.maybeDone[i] || a.maybeDone || m.maybeDone
		if m.maybeDone {
			b.attempts.tries.Unsure()
		}
		b.results[i].Err = publicError(e, "", b.maybeDone[i] && m.next != failDefinitively)
		if m.next != failDefinitively {
			req.attempt.failed(e, b.maybeDone[i])
		}
		if m.next < stopRetrying && (windowOpen || e.Reason != kverror.ReasonNotEnoughReplicas) {
			again = append(again, i)
		}
	}
	b.pending = again
}

// failed notes that a later round failed as a whole. Its operations keep their earlier results, unless the round may have
// written them.
func (b *batch) failed(err error) {
	if errors.Is(err, ErrOutcomeUnknown) {
		for _, i := range b.pending {
			b.results[i].Err = err
		}
	}
}
