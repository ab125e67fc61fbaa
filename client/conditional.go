package client

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"strconv"

	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// attempt identifies a write of a conditional namespace, so that the cluster executes it once, however often it is
// sent. All clients send the writes of a key to the same replica first, which executes several in one Paxos round.
type attempt struct {
	id    []byte
	since uint64
	// epoch is that of the topology by which the client identifies the write. All attempts name it, not a newer one: if the
	// namespace turns out to be new and not conditional, the cluster then ignores the identifier instead of refusing it.
	epoch uint64
	// again is set if an earlier attempt may have written something. own is set if the caller has chosen the identifier.
	again, own bool
}

func newAttempt(epoch uint64) *attempt {
	at := &attempt{id: make([]byte, 16), epoch: epoch}
	_, _ = rand.Read(at.id) // never fails
	return at
}

// mayBeConditional reports whether a call may write to a conditional namespace, and the epoch of the topology that says so.
// A namespace that the client does not know may have just been created.
func (c *Client) mayBeConditional(cc *callConfig) (bool, uint64) {
	t := c.view.Load().topology
	ns := t.Namespace(cc.Namespace)
	return ns == nil || ns.Conditional, t.Epoch
}

// newAttempt returns the attempt of a write, or nil if the write needs no identifier. The node refuses what its namespace does not support.
func (c *Client) newAttempt(cc *callConfig) *attempt {
	if !cc.StartBy.IsZero() { // an identifier would lift the limit, and the user's next attempt would not have it
		return nil
	}
	if cc.RequestID != "" {
		return c.ownAttempt(cc)
	}
	conditional, epoch := c.mayBeConditional(cc)
	if !conditional && cc.Condition == nil {
		return nil
	}
	return newAttempt(epoch)
}

// ownAttempt returns the attempt of a write with the option RequestID. An earlier call may have been the first attempt.
func (c *Client) ownAttempt(cc *callConfig) *attempt {
	t := c.view.Load().topology
	first := t.Settings.TimeAhead.Before(cc.First.UnixMilli())
	at := &attempt{id: []byte(cc.RequestID), since: uint64(hlc.At(first)), again: true, own: true}
	// The caller relies on the identifier, so a plain namespace must refuse it. A node ignores the identifier of a request whose epoch
	// is older than the namespace, but never that of a request without an epoch.
	if ns := t.Namespace(cc.Namespace); ns != nil && ns.Conditional {
		at.epoch = t.Epoch
	}
	return at
}

// proto returns the attempt as it is sent next. token is the latest timestamp that the client knows.
func (at *attempt) proto(token uint64) *kvv1.Attempt {
	if at == nil {
		return nil
	}
	if at.since == 0 {
		at.since = max(token, 1)
	}
	return &kvv1.Attempt{RequestId: at.id, Since: at.since, Again: at.again}
}

// failed notes why an attempt has failed, and returns a timestamp of the cluster if the error has one.
func (at *attempt) failed(e *kverror.Error, maybeDone bool) (now uint64) {
	if at == nil {
		return 0
	}
	if e.Reason == kverror.ReasonRequestForgotten && !maybeDone && !at.own {
		// Nothing was written, because since was too old to tell. The write begins again as a new one.
		now, _ = strconv.ParseUint(e.Details["now"], 10, 64)
		*at = *newAttempt(at.epoch)
		at.since = now
		return now
	}
	at.again = at.again || maybeDone
	return 0
}

// Increment adds to a number, and returns the result. The value must be a whole number of at most 64 bits in decimal
// digits; a key without a value counts as 0. It uses the options of Put, except for W; TTL is for a key that has no
// value. Only conditional namespaces support it.
func (c *Client) Increment(ctx context.Context, key []byte, by int64, opts ...CallOption) (Number, error) {
	a, err := c.change(ctx, "Increment", ofRounds, key, 0, true, opts, func(cc *callConfig, at *attempt, key []byte, epoch, token uint64) *kvv1.SessionCall {
		return &kvv1.SessionCall{Request: &kvv1.SessionCall_Increment{Increment: &kvv1.IncrementRequest{
			Namespace: cc.Namespace, Key: key, By: by, TtlMs: ttlMillis(cc.TTL), Token: token, Epoch: epoch, Trace: cc.Trace,
			Condition: cc.Condition, Attempt: at.proto(token),
		}}}
	})
	r := a.reply.GetIncrement()
	return Number{r.GetValue(), receiptFromProto(r.GetReceipt(), a.address)}, err
}

// Append adds bytes to the end of a value, and returns how long it is then. A key without a value gets them as its value.
// It uses the options of Increment. Only conditional namespaces support it.
func (c *Client) Append(ctx context.Context, key, suffix []byte, opts ...CallOption) (Number, error) {
	suffix = bytes.Clone(suffix) // as in Put
	a, err := c.change(ctx, "Append", ofRounds, key, len(suffix), true, opts, func(cc *callConfig, at *attempt, key []byte, epoch, token uint64) *kvv1.SessionCall {
		return &kvv1.SessionCall{Request: &kvv1.SessionCall_Append{Append: &kvv1.AppendRequest{
			Namespace: cc.Namespace, Key: key, Suffix: suffix, TtlMs: ttlMillis(cc.TTL), Token: token, Epoch: epoch, Trace: cc.Trace,
			Condition: cc.Condition, Attempt: at.proto(token),
		}}}
	})
	r := a.reply.GetAppend()
	return Number{int64(r.GetSize()), receiptFromProto(r.GetReceipt(), a.address)}, err
}

// change makes a call that changes a stored value. An identified call has an attempt whatever the client knows of the namespace.
func (c *Client) change(ctx context.Context, method string, can optionSet, key []byte, size int, identified bool, opts []CallOption, message func(cc *callConfig, at *attempt, key []byte, epoch, token uint64) *kvv1.SessionCall) (answered, error) {
	cc, err := c.config(method, can, opts)
	if err != nil {
		return answered{}, err
	}
	key = bytes.Clone(key) // as in Put
	at := c.newAttempt(cc)
	if at == nil && identified && cc.StartBy.IsZero() { // the cluster says what is wrong, or knows a newer namespace
		at = newAttempt(c.view.Load().topology.Epoch)
	}
	return c.do(ctx, request{
		method: method,
		key:    key, namespace: cc.Namespace, retry: !cc.NoRetries, writes: true, class: aWrite, bytes: size, attempt: at, tries: &cc.Tries, startBy: cc.StartBy,
		make: func(epoch, token uint64) *kvv1.SessionCall { return message(cc, at, key, epoch, token) },
	})
}

// Update reads the value of a key, calls change with it, and stores the result if nobody has written the key in between.
// Otherwise it calls change again with the newer value, until it succeeds or ctx ends. The argument of change is nil if
// the key has no value. If change returns nil, the key is deleted; an error of change ends Update.
//
// The value keeps its expiry, unless the call has the option TTL or ExpiresAt. A new value gets the default of the namespace.
// Update uses the options of Put, except for conditions and RequestID. Only conditional namespaces support it.
func (c *Client) Update(ctx context.Context, key []byte, change func(old []byte) ([]byte, error), opts ...CallOption) (Receipt, error) {
	cc, err := c.config("Update", ofReads, opts)
	if err != nil {
		return Receipt{}, err
	}
	if cc.RequestID != "" {
		return Receipt{}, invalid("request_id", "Update cannot have a RequestID, because it may write more than once: use Get, then Put with IfVersion and RequestID")
	}
	ctx, cancel := c.withDeadline(ctx)
	defer cancel()
	call := clientopt.Operation{Method: "Update", Namespace: cc.Namespace, Key: key}
	ctx, observed := c.observe(ctx, call)
	r, err := c.update(ctx, call, change, opts)
	observed.ended("", err)
	return r, err
}

var keepTTL = TTL(KeepTTL)

func (c *Client) update(ctx context.Context, call clientopt.Operation, change func(old []byte) ([]byte, error), opts []CallOption) (Receipt, error) {
	key := call.Key
	var present *Record
	for known := false; ; {
		if !known {
			switch v, err := c.Get(ctx, key, opts...); {
			case err == nil:
				present = &Record{Value: v.Value, Version: v.Receipt.Version}
			case errors.Is(err, ErrNotFound):
				present = nil
			default:
				return Receipt{}, err
			}
		}
		var old []byte
		when := IfAbsent()
		if present != nil {
			old, when = present.Value, IfVersion(present.Version)
			if old == nil {
				old = []byte{}
			}
		}
		next, err := change(old)
		if err != nil {
			return Receipt{}, err
		}
		with := slices.Concat([]CallOption{keepTTL}, opts, []CallOption{when})
		var r Receipt
		switch {
		case next != nil:
			r, err = c.Put(ctx, key, next, with...)
		case present != nil:
			r, err = c.Delete(ctx, key, with...)
		default:
			return Receipt{}, nil // there is nothing to delete
		}
		conflict, isRefused := errors.AsType[*Error](err)
		if !isRefused || !conflict.Is(ErrConflict) {
			return r, err
		}
		if ctx.Err() != nil {
			return r, endedBy(ctx, conflict)
		}
		c.noteRetry(ctx, call, "", conflict)
		present = conflict.Present
		known = present == nil || !partition.MayBeLabel(present.Value) // only a get tells a collection from a text
	}
}
