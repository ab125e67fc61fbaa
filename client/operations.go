package client

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// config applies the options of a call of a method.
func (c *Client) config(method string, can optionSet, opts []CallOption) (*callConfig, error) {
	cc := &callConfig{Namespace: c.cfg.Namespace}
	for _, o := range opts {
		o(cc)
	}
	cc.Namespace = cmp.Or(cc.Namespace, topology.DefaultNamespace)
	if cc.Watch.UntilNow {
		cc.Watch.Until = c.now()
	}
	if !cc.ExpiresAt.IsZero() {
		// Increments and appends have only a time to live. It must be the same for all repetitions of a write.
		from := cc.First
		if from.IsZero() {
			from = c.now()
		}
		cc.TTL = min(max(cc.ExpiresAt.Sub(from), time.Millisecond), record.MaxTTL)
	}
	if e := checkTTL(cc.TTL); e != nil {
		cc.Err = e
	}
	if cc.Err != nil {
		return cc, cc.Err
	}
	return cc, c.checkOptions(method, can, cc)
}

// checkTTL refuses times below a millisecond. 0 means that none was given.
func checkTTL(ttl time.Duration) *Error {
	if ttl == 0 || ttl >= time.Millisecond {
		return nil
	}
	return &Error{
		Code: "InvalidArgument", Reason: kverror.ReasonBadRequest, Message: fmt.Sprintf("TTL of %s is below 1ms: want 1ms or more, or Never", ttl),
		Details: map[string]string{"field": "ttl_ms"}, is: []error{ErrInvalidArgument},
	}
}

// expiresAtMillis returns a time in the form that requests carry.
func expiresAtMillis(at time.Time) uint64 {
	if at.IsZero() {
		return 0
	}
	return uint64(max(at.UnixMilli(), 1))
}

// ttlMillis returns a time to live in the form that requests carry.
func ttlMillis(ttl time.Duration) uint64 {
	switch ttl {
	case Never:
		return record.NeverExpires
	case KeepTTL:
		return record.KeepsExpiry
	}
	return uint64(ttl.Milliseconds())
}

// Put stores a value under a key. It uses the options W, TTL, Namespace, Traced and WithoutRetries, and in conditional
// namespaces IfAbsent, IfPresent, IfVersion and RequestID.
func (c *Client) Put(ctx context.Context, key, value []byte, opts ...CallOption) (Receipt, error) {
	cc, err := c.config("Put", ofWrites, opts)
	if err != nil {
		return Receipt{}, err
	}
	key, value = bytes.Clone(key), bytes.Clone(value) // it may still be sent after Put has returned
	at := c.newAttempt(cc)
	a, err := c.do(ctx, request{
		method: "Put",
		key:    key, namespace: cc.Namespace, retry: !cc.NoRetries, writes: true, class: aWrite, bytes: len(value), attempt: at, tries: &cc.Tries, startBy: cc.StartBy,
		make: func(epoch, token uint64) *kvv1.SessionCall {
			return &kvv1.SessionCall{Request: &kvv1.SessionCall_Put{Put: &kvv1.PutRequest{
				Namespace: cc.Namespace, Key: key, Value: value, WriteQuorum: cc.W, TtlMs: ttlMillis(cc.TTL),
				Token: token, Epoch: epoch, Trace: cc.Trace, Condition: cc.Condition, Attempt: at.proto(token), ExpiresAtMs: expiresAtMillis(cc.ExpiresAt),
				Since: cc.Tries.Since, Again: cc.Tries.Again,
			}}}
		},
	})
	return receiptFromProto(a.reply.GetPut().GetReceipt(), a.address), err
}

// Delete deletes a key. Deleting a key that does not exist succeeds, unless there is a condition. It uses the options
// W, Namespace, Traced and WithoutRetries, and in conditional namespaces those of Put. It deletes at once: to have a
// value deleted later, use SetTTL.
func (c *Client) Delete(ctx context.Context, key []byte, opts ...CallOption) (Receipt, error) {
	a, err := c.change(ctx, "Delete", ofWrites, key, 0, false, opts, func(cc *callConfig, at *attempt, key []byte, epoch, token uint64) *kvv1.SessionCall {
		return &kvv1.SessionCall{Request: &kvv1.SessionCall_Delete{Delete: &kvv1.DeleteRequest{
			Namespace: cc.Namespace, Key: key, WriteQuorum: cc.W, Token: token, Epoch: epoch, Trace: cc.Trace,
			Condition: cc.Condition, Attempt: at.proto(token), Since: cc.Tries.Since, Again: cc.Tries.Again,
		}}}
	})
	return receiptFromProto(a.reply.GetDelete().GetReceipt(), a.address), err
}

// SetTTL changes when the value of a key expires: ttl from now, at least 1 ms, or Never, or 0 for the default of
// the namespace. The value itself is not sent. The error is ErrNotFound if the key has no value.
//
// The change applies to the value that Get would return. If another value is put at the same time, that one keeps
// its own time to live. SetTTL uses the options W, R, MinVersion, Namespace, Traced and WithoutRetries, and in
// conditional namespaces those of Put. There, the value keeps its version.
func (c *Client) SetTTL(ctx context.Context, key []byte, ttl time.Duration, opts ...CallOption) (Receipt, error) {
	opts = append(slices.Clone(opts), TTL(ttl))
	a, err := c.change(ctx, "SetTTL", ofWrites, key, 0, false, opts, func(cc *callConfig, at *attempt, key []byte, epoch, token uint64) *kvv1.SessionCall {
		return &kvv1.SessionCall{Request: &kvv1.SessionCall_SetTtl{SetTtl: &kvv1.SetTTLRequest{
			Namespace: cc.Namespace, Key: key, TtlMs: ttlMillis(cc.TTL), WriteQuorum: cc.W, ReadQuorum: cc.R,
			MinVersion: cc.MinVersion, Token: token, Epoch: epoch, Trace: cc.Trace, Condition: cc.Condition, Attempt: at.proto(token),
			ExpiresAtMs: expiresAtMillis(cc.ExpiresAt), Since: cc.Tries.Since, Again: cc.Tries.Again,
		}}}
	})
	if e, ok := errors.AsType[*Error](err); ok && e.Reason == kverror.ReasonKeyNotFound {
		return e.Receipt, ErrNotFound // even if an earlier attempt changed something
	}
	return receiptFromProto(a.reply.GetSetTtl().GetReceipt(), a.address), err
}

// Get returns the value of a key. The error is ErrNotFound if the key has no value; Value.Receipt is then still
// filled in. Get uses the options R, Repair, MinVersion, FromReplica, Namespace and Traced.
func (c *Client) Get(ctx context.Context, key []byte, opts ...CallOption) (Value, error) {
	cc, err := c.config("Get", ofReads|withReplica|withSnapshot, opts)
	if err != nil {
		return Value{}, err
	}
	a, err := c.do(ctx, request{
		method: "Get",
		key:    key, namespace: cc.Namespace, retry: true, class: aGet, hedge: cc.Replica == "" && !cc.Trace, replica: cc.Replica,
		make: func(epoch, token uint64) *kvv1.SessionCall { return getMessage(cc, key, epoch, token) },
	})
	if err != nil {
		return Value{}, err
	}
	return a.value()
}

// getMessage returns the message of a get.
func getMessage(cc *callConfig, key []byte, epoch, token uint64) *kvv1.SessionCall {
	m := &struct { // one object instead of three
		call kvv1.SessionCall
		op   kvv1.SessionCall_Get
		get  kvv1.GetRequest
	}{get: kvv1.GetRequest{
		Namespace: cc.Namespace, Key: key, ReadQuorum: cc.R, ReadRepair: cc.Repair,
		MinVersion: cc.MinVersion, Token: token, Epoch: epoch, Trace: cc.Trace, Replica: cc.Replica, Raw: cc.Raw, Snapshot: cc.Snapshot,
	}}
	m.op.Get, m.call.Request = &m.get, &m.op
	return &m.call
}

// value returns what the reply to a get says.
func (a answered) value() (Value, error) { return valueFromProto(a.reply.GetGet(), a.address) }

func valueFromProto(g *kvv1.GetResponse, address string) (Value, error) {
	v := Value{Value: g.GetValue(), ExpiresAt: expiry(g.GetExpiresAtMs()), Receipt: receiptFromProto(g.GetReceipt(), address)}
	if !g.GetFound() {
		return v, ErrNotFound
	}
	if v.Value == nil {
		v.Value = []byte{}
	}
	return v, nil
}

// Batch puts and deletes several keys, which must all differ. Unlike with Commit, each operation has a result of
// its own, in the same order, and readers may see some operations before others. The error is only for a batch
// that was refused as a whole. Batch uses the options W, Namespace, OneBatch and WithoutRetries.
func (c *Client) Batch(ctx context.Context, ops []Operation, opts ...CallOption) ([]Result, error) {
	cc, err := c.config("Batch", ofWrites, opts)
	if err != nil {
		return nil, err
	}
	if cc.Condition != nil || cc.RequestID != "" { // ignored, they would let the batch replace what they protect
		return nil, invalid("condition", "a batch cannot have a condition or RequestID as an option: set If of each operation")
	}
	if err := checkExpiry("Batch", cc, ops); err != nil {
		return nil, err
	}
	for i, op := range ops {
		if e := op.check(); e != nil {
			e.Details["operation"] = strconv.Itoa(i)
			return nil, e
		}
	}
	conditional, epoch := c.mayBeConditional(cc)
	earlier, _ := cc.Attempts.(*Attempts) // nil without OneBatch
	b := newBatch(ops, conditional, epoch, cmp.Or(earlier, &Attempts{}))
	ctx, cancel := c.withDeadline(ctx)
	defer cancel()
	window := retryWindow{length: c.cfg.RetryWindow}
	// Operations that failed because too few replicas were alive are sent again until the deadline, like single
	// puts.
	for round := 1; ; round++ {
		a, err := c.do(ctx, request{
			method: "Batch",
			key:    b.firstKey(), namespace: cc.Namespace, retry: !cc.NoRetries, writes: true, bytes: b.bytes(), tries: &b.attempts.tries, unsure: b.unsure,
			make: func(_, token uint64) *kvv1.SessionCall {
				r := &kvv1.BatchRequest{Namespace: cc.Namespace, WriteQuorum: cc.W, Token: token, Epoch: b.attempts.epoch, Since: b.attempts.tries.Since, Again: b.attempts.tries.Again}
				r.Operations = b.message(token)
				return &kvv1.SessionCall{Request: &kvv1.SessionCall_Batch{Batch: r}}
			},
		})
		if err != nil && round == 1 {
			return nil, err
		}
		if err != nil {
			b.failed(err)
			return b.results, nil
		}
		b.answered(a, !cc.NoRetries, window.open())
		if len(b.pending) == 0 || !c.budget.allowRetry(b.bytes()) {
			return b.results, nil
		}
		select {
		case <-ctx.Done():
			return b.results, nil
		case <-time.After(maxBackoff / 4):
			c.noteRetry(ctx, clientopt.Operation{Method: "Batch", Namespace: cc.Namespace}, a.address, b.results[b.pending[0]].Err)
		}
	}
}

// Restore stores records of a backup with the versions that they had. A newer record of a key, a deletion included, remains,
// so the namespace should be new. If it fails, some records may be stored, and it can be called again. It uses the options
// Namespace and WithoutRetries.
func (c *Client) Restore(ctx context.Context, records []Record, opts ...CallOption) error {
	cc, err := c.config("Restore", ofKeys, opts)
	if err != nil || len(records) == 0 {
		return err
	}
	message, size := make([]*kvv1.ScanRecord, len(records)), 0
	for i, r := range records {
		if err := checkExpiry("Restore", cc, []Operation{{ExpiresAt: r.ExpiresAt}}); err != nil {
			return err
		}
		if r.Type != "" {
			return invalid("records", "the record of key %.100q has only the label of a %s, and not its members: copy collections with kvctl backup or kvctl export", r.Key, r.Type)
		}
		message[i] = &kvv1.ScanRecord{Key: r.Key, Value: r.Value, Version: r.Version.proto()}
		if !r.ExpiresAt.IsZero() {
			message[i].ExpiresAtMs = uint64(r.ExpiresAt.UnixMilli())
		}
		size += len(r.Key) + len(r.Value)
	}
	_, err = c.do(ctx, request{
		method: "Restore",
		key:    records[0].Key, namespace: cc.Namespace, retry: !cc.NoRetries, bytes: size,
		make: func(epoch, token uint64) *kvv1.SessionCall {
			return &kvv1.SessionCall{Request: &kvv1.SessionCall_Restore{Restore: &kvv1.RestoreRequest{Namespace: cc.Namespace, Records: message, Token: token, Epoch: epoch}}}
		},
	})
	return err
}

// Trace returns the timeline of a call with the option Traced. It first waits, for at most 5 s, until the replicas that
// had not answered have done so. complete reports whether all of them have answered or have been given up.
func (c *Client) Trace(ctx context.Context, r Receipt, wait time.Duration) (events []Event, complete bool, err error) {
	if r.TraceID == 0 {
		return nil, false, errors.New("the call was not traced")
	}
	a, err := c.do(ctx, request{method: "Trace", only: r.address, retry: true, make: func(uint64, uint64) *kvv1.SessionCall {
		return &kvv1.SessionCall{Request: &kvv1.SessionCall_Trace{Trace: &kvv1.TraceRequest{
			TraceId: r.TraceID, WaitMs: uint32(min(wait, 5*time.Second).Milliseconds()),
		}}}
	}})
	if err != nil {
		return nil, false, err
	}
	t := a.reply.GetTrace()
	for _, e := range t.GetEvents() {
		events = append(events, Event{
			At:   time.Duration(e.GetAtUs()) * time.Microsecond,
			Kind: strings.ToLower(strings.ReplaceAll(strings.TrimPrefix(e.GetKind().String(), "KIND_"), "_", " ")),
			Node: e.GetNode(), Detail: e.GetDetail(),
		})
	}
	slices.SortStableFunc(events, func(a, b Event) int { return int(a.At - b.At) })
	return events, t.GetComplete(), nil
}
