package client

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"strconv"
	"time"

	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// Committed is the result of Commit.
type Committed struct {
	// Receipt is that of the first key. Its version is that of all writes.
	Receipt Receipt
	// Numbers has for each operation the number after an increment, the length after an append, or 0.
	Numbers []int64
}

// Commit applies all operations at one moment, or none, whatever fails. There may be up to 100 keys, which have at most 16 KiB
// together, and 4 MiB with their values. All conditions are evaluated before anything is written. Each key is named once, except that
// a check may precede a write without a condition. If a condition is not met, the error is ErrConflict; Error.Key says of which key,
// and Error.Present has its record.
//
// Commit uses the options Namespace, Traced, WithoutRetries and RequestID. If other transactions were ahead, it begins again by
// itself. With a RequestID it cannot: the reason of the error is then CONTENDED, nothing was written, and the next try needs
// another identifier. Only conditional namespaces support Commit.
func (c *Client) Commit(ctx context.Context, ops []Operation, opts ...CallOption) (Committed, error) {
	cc, err := c.config("a transaction", ofRounds, opts)
	if err != nil {
		return Committed{}, err
	}
	if cc.Condition != nil { // ignored, it would let the transaction replace what it protects
		return Committed{}, invalid("condition", "a transaction cannot have a condition as an option: set If of an operation")
	}
	if err := checkExpiry("a transaction", cc, ops); err != nil {
		return Committed{}, err
	}
	wire, size := make([]*kvv1.BatchOperation, len(ops)), 0
	for i, op := range ops {
		if e := op.check(); e != nil {
			e.Details["operation"], e.Key = strconv.Itoa(i), op.Key
			return Committed{}, e
		}
		wire[i] = op.proto()
		size += len(op.Value) + len(wire[i].GetCondition().GetEquals())
	}
	if len(ops) == 0 {
		return Committed{}, invalid("operations", "the transaction has no operations")
	}
	ctx, cancel := c.withDeadline(ctx)
	defer cancel()
	for age := cc.Age; ; {
		at := c.newAttempt(cc)
		at = cmp.Or(at, newAttempt(c.view.Load().topology.Epoch)) // as in change
		a, err := c.do(ctx, request{
			method: "Commit",
			key:    wire[0].Key, namespace: cc.Namespace, retry: !cc.NoRetries, writes: true, bytes: size, attempt: at, transaction: true,
			make: func(epoch, token uint64) *kvv1.SessionCall {
				return &kvv1.SessionCall{Request: &kvv1.SessionCall_Commit{Commit: &kvv1.CommitRequest{
					Namespace: cc.Namespace, Operations: wire, Token: token, Epoch: epoch, Trace: cc.Trace, Attempt: at.proto(token), Age: age, Raw: cc.Raw,
					NamespaceId: cc.Pinned,
				}}}
			},
		})
		e, failed := errors.AsType[*Error](err)
		if !failed {
			r := a.reply.GetCommit()
			return Committed{receiptFromProto(r.GetReceipt(), a.address), r.GetNumbers()}, err
		}
		if i, err := strconv.Atoi(e.Details["operation"]); err == nil && i >= 0 && i < len(wire) {
			if e.Key = wire[i].Key; e.Present != nil {
				e.Present.Key = e.Key
			}
		}
		if e.Reason != kverror.ReasonContended || e.Is(ErrOutcomeUnknown) || at.own {
			return Committed{}, err
		}
		if !sleep(ctx, e.RetryAfter) {
			return Committed{}, endedBy(ctx, e)
		}
		now, _ := strconv.ParseUint(e.Details["now"], 10, 64)
		c.observeTimestamp(now)
		age = cmp.Or(age, at.since)
		c.noteRetry(ctx, clientopt.Operation{Method: "Commit", Namespace: cc.Namespace}, "", e)
	}
}

// sleep waits for a time, and reports whether ctx has lasted.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return ctx.Err() == nil
	}
}

// endedBy returns the error of a call that would have tried again after a refusal, if ctx had not ended. It matches the error of ctx.
// It does not match ErrConflict, which tells the caller that its own condition is not met.
func endedBy(ctx context.Context, refusal *Error) error {
	e := *refusal
	e.Message = kverror.AsError(ctx.Err()).Message + "; last failure: " + refusal.Message
	e.is = []error{ctx.Err()}
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		e.is = append(e.is, ErrTimeout)
	}
	return &e
}

// GetAll returns the values of several keys as they were at one moment, in the order of the keys. Value.Value is nil for a key that
// has none. The limits are those of Commit. GetAll uses the option Namespace. Only conditional namespaces support it.
func (c *Client) GetAll(ctx context.Context, keys [][]byte, opts ...CallOption) ([]Value, error) {
	cc, err := c.config("GetAll", ofReads|withSnapshot, opts)
	if err != nil || len(keys) == 0 {
		return nil, err
	}
	wire := make([][]byte, len(keys))
	for i, key := range keys {
		wire[i] = bytes.Clone(key) // as in Put
	}
	a, err := c.do(ctx, request{
		method: "GetAll",
		key:    wire[0], namespace: cc.Namespace, retry: true,
		make: func(epoch, token uint64) *kvv1.SessionCall {
			return &kvv1.SessionCall{Request: &kvv1.SessionCall_GetAll{GetAll: &kvv1.GetAllRequest{
				Namespace: cc.Namespace, Keys: wire, Token: token, Epoch: epoch, Raw: cc.Raw, NamespaceId: cc.Pinned, Snapshot: cc.Snapshot,
			}}}
		},
	})
	if err != nil {
		return nil, err
	}
	values := make([]Value, len(keys))
	for i, g := range a.reply.GetGetAll().GetValues() {
		values[i], _ = valueFromProto(g, a.address) // nil says that it was not found
	}
	return values, nil
}
