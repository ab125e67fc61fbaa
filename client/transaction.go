package client

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strconv"
	"time"

	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// Transaction reads and writes several keys as if nobody else used them meanwhile: see Client.Transaction. It must not be used by
// several goroutines at once, nor after its function has returned, except for Receipt.
type Transaction struct {
	c *Client
	// call is the context of Client.Transaction. Observers see the reads as parts of that call.
	call      context.Context
	namespace string
	raw       bool
	pinned    uint32
	// keys has the keys in the order in which they were first named.
	keys   []string
	reads  map[string]Value
	writes map[string]Operation
	// bounds has what the increments require of the stored numbers, and ranges has what was scanned.
	bounds  map[string]caspaxos.Bounds
	ranges  []caspaxos.ScannedRange
	receipt Receipt
	// err is why nothing can be committed. errChanged lets the function begin again.
	err error
}

var errChanged = &Error{
	Code: "FailedPrecondition", Reason: kverror.ReasonConditionFailed, is: []error{ErrConflict},
	Message: "somebody else has changed a key that the transaction had read: nothing was written",
}

// Transaction calls run, and then applies all of its writes at one moment, if nobody has changed what it has read. Otherwise it calls
// run again, until it succeeds or ctx ends; so run should have no other effects. Everything that one call of run reads is as it was
// at one moment. If run returns an error, or one of its reads has failed, nothing is written and Transaction returns the error. If ctx
// ends, the error matches that of ctx. It matches ErrConflict only if a condition of Transaction.Increment is not met.
//
// Transaction has the limits and options of Commit, except for RequestID.
func (c *Client) Transaction(ctx context.Context, run func(tx *Transaction) error, opts ...CallOption) (err error) {
	cc, err := c.config("Transaction", ofKeys, opts)
	if err != nil {
		return err
	}
	if cc.RequestID != "" {
		return invalid("request_id", "Transaction cannot have a RequestID, because it may commit more than once: use GetAll, then Commit with conditions and RequestID")
	}
	ctx, cancel := c.withDeadline(ctx)
	defer cancel()
	call := clientopt.Operation{Method: "Transaction", Namespace: cc.Namespace}
	ctx, observed := c.observe(ctx, call)
	defer func() { observed.ended("", err) }()
	for tries := 0; ; tries++ {
		began := time.Now()
		tx := &Transaction{c: c, call: ctx, namespace: cc.Namespace, raw: cc.Raw, pinned: cc.Pinned, reads: map[string]Value{}, writes: map[string]Operation{}}
		err := tx.finish(ctx, run(tx), opts)
		if tx.err != errChanged {
			return err
		}
		if tries == 0 { // it keeps its age, so it becomes the oldest, which waits for no other
			age := c.lastTimestamp.Load()
			opts = append(slices.Clip(opts), func(cc *callConfig) { cc.Age = age })
		}
		// Those that have met each other pause for different times.
		if !sleep(ctx, rand.N(1+min(time.Since(began)<<min(tries, 4), maxBackoff))) {
			return endedBy(ctx, errChanged)
		}
		c.noteRetry(ctx, call, "", errChanged)
	}
}

// finish commits the writes, unless the function of the transaction has failed. If the function has to run again, tx.err is errChanged
// afterwards.
func (tx *Transaction) finish(ctx context.Context, failure error, opts []CallOption) error {
	if tx.err != nil {
		return tx.err
	}
	if failure != nil || len(tx.writes) == 0 {
		return failure
	}
	if err := tx.checkKnownBounds(); err != nil {
		return err
	}
	done, err := tx.c.Commit(ctx, tx.operations(), opts...)
	tx.receipt = done.Receipt
	refusal, isRefused := errors.AsType[*Error](err)
	if !isRefused || !refusal.Is(ErrConflict) {
		return err
	}
	_, wasRead := tx.reads[string(refusal.Key)]
	_, isBounded := tx.bounds[string(refusal.Key)]
	if wasRead || !isBounded {
		tx.err = errChanged
		return tx.err
	}
	// The function may have chosen the amount by something that has changed since.
	return cmp.Or(tx.Validate(ctx), err)
}

// operations returns the writes, with what was read as conditions. The first key has most work, so it is one that is written. Its lock also
// ends a round before the others. So it is an increment without a condition if there is one: many transactions may wait for that key.
func (tx *Transaction) operations() []Operation {
	var shared, others, checks []Operation
	for _, key := range tx.keys {
		op, writes := tx.writes[key]
		if v, read := tx.reads[key]; read {
			op.If = ifAsRead(v)
		} else if bounds, isBounded := tx.bounds[key]; isBounded {
			op.If = IfBetween(bounds.Least, bounds.Most)
		}
		op.Key, op.Check = []byte(key), !writes
		switch {
		case op.Check:
			checks = append(checks, op)
		case op.Increment && op.If == nil:
			shared = append(shared, op)
		default:
			others = append(others, op)
		}
	}
	return slices.Concat(shared, others, checks, tx.rangeChecks())
}

// ifAsRead is the condition that a key is as a read has found it.
func ifAsRead(v Value) CallOption {
	if v.Value == nil {
		return IfAbsent()
	}
	return IfUnchanged(v.Receipt.Version, v.ExpiresAt)
}

// Get returns the value of a key, after the writes of the transaction so far. The error is ErrNotFound if there is none. After any
// other error, the function of the transaction should return.
func (tx *Transaction) Get(ctx context.Context, key []byte) (Value, error) {
	values, err := tx.GetAll(ctx, key)
	if err != nil {
		return Value{}, err
	}
	if values[0].Value == nil {
		return values[0], ErrNotFound
	}
	return values[0], nil
}

// GetAll is Get for several keys, and faster than one Get after the other. Value.Value is nil for a key that has none.
func (tx *Transaction) GetAll(ctx context.Context, keys ...[]byte) ([]Value, error) {
	if tx.err == nil {
		tx.err = tx.read(ctx, keys)
	}
	if tx.err != nil {
		return nil, tx.err
	}
	values := make([]Value, len(keys))
	for i, key := range keys {
		values[i] = tx.reads[string(key)]
		if op, written := tx.writes[string(key)]; written {
			values[i], tx.err = tx.after(key, op, values[i])
		}
		if tx.err != nil {
			return nil, tx.err
		}
		values[i].Value = bytes.Clone(values[i].Value)
	}
	return values, nil
}

// read reads the keys whose values are not known yet, together with all that were read before.
func (tx *Transaction) read(ctx context.Context, keys [][]byte) error {
	var all [][]byte
	for _, key := range keys {
		op, written := tx.writes[string(key)]
		_, read := tx.reads[string(key)]
		if !read && (!written || op.TTL == KeepTTL || op.Increment) && !slices.ContainsFunc(all, func(k []byte) bool { return bytes.Equal(k, key) }) {
			all = append(all, key)
		}
	}
	if len(all) == 0 {
		return nil
	}
	return tx.reread(ctx, all)
}

// Validate checks that nobody has changed what the transaction has read so far. It is for a function that also reads outside of the
// transaction. After an error the function should return; if that is ErrConflict, it is called again.
func (tx *Transaction) Validate(ctx context.Context) error {
	if tx.err == nil {
		tx.err = tx.reread(ctx, nil)
	}
	return tx.err
}

// reread reads some new keys, and checks that they were at one moment with all that was read before.
func (tx *Transaction) reread(ctx context.Context, all [][]byte) error {
	if len(tx.ranges) == 0 { // otherwise checkReads covers the earlier keys
		for key := range tx.reads {
			all = append(all, []byte(key))
		}
	}
	values, err := tx.c.GetAll(tx.c.nest(ctx, tx.call), all, tx.target)
	for i, now := range values {
		key := string(all[i])
		before, read := tx.reads[key]
		if (before.Value == nil) != (now.Value == nil) && read || before.Value != nil && (before.Receipt.Version != now.Receipt.Version || !before.ExpiresAt.Equal(now.ExpiresAt)) {
			return errChanged
		}
		tx.name(key)
		tx.reads[key] = now
	}
	if err != nil || len(tx.ranges) == 0 {
		return err
	}
	return tx.checkReads(ctx)
}

// target is the option of the calls that a transaction makes for its reads.
func (tx *Transaction) target(cc *callConfig) {
	cc.Namespace, cc.Raw, cc.Pinned = tx.namespace, tx.raw, tx.pinned
}

// after returns a value as a write of the transaction leaves it.
func (tx *Transaction) after(key []byte, op Operation, before Value) (Value, error) {
	v, ttl := Value{Value: op.Value, ExpiresAt: op.ExpiresAt}, op.TTL
	if op.Increment {
		sum, err := add(key, before.Value, op.By)
		if err != nil {
			return Value{}, err
		}
		v.Value = strconv.AppendInt(nil, sum, 10)
	}
	keepsExpiry := ttl == KeepTTL || op.Increment
	if keepsExpiry && before.Value != nil {
		v.ExpiresAt = before.ExpiresAt
		return v, nil
	}
	if ns := tx.c.view.Load().topology.Namespace(tx.namespace); ns != nil && (ttl == 0 || ttl == KeepTTL) {
		ttl = ns.TTL
	}
	if !op.Delete && v.ExpiresAt.IsZero() && ttl > 0 && ttl < KeepTTL {
		v.ExpiresAt = tx.c.now().Add(ttl).Truncate(time.Millisecond)
	}
	return v, nil
}

// Put stores a value under a key when the transaction is committed. It uses the options TTL and ExpiresAt.
func (tx *Transaction) Put(key, value []byte, opts ...CallOption) {
	cc := tx.config("a put of a transaction", ofKeys|withCondition, opts)
	if tx.err == nil && cc.Condition != nil {
		tx.err = invalid("condition", "a put of a transaction cannot have a condition: read the key, and decide by its value")
	}
	op := Operation{Value: append([]byte{}, value...), TTL: cc.TTL, ExpiresAt: cc.ExpiresAt}
	earlier, written := tx.writes[string(key)]
	if written && op.TTL == KeepTTL && !earlier.Increment {
		op.TTL, op.ExpiresAt = earlier.TTL, earlier.ExpiresAt
	}
	tx.write(key, op)
}

// config returns what the options of a method ask for. If they are invalid, nothing can be committed.
func (tx *Transaction) config(method string, can optionSet, opts []CallOption) *callConfig {
	cc := &callConfig{}
	tx.target(cc)
	for _, o := range opts {
		o(cc)
	}
	switch cc.Namespace = cmp.Or(cc.Namespace, topology.DefaultNamespace); {
	case tx.err != nil:
	case cc.Namespace != tx.namespace:
		tx.err = invalid("namespace", "%s cannot have the option Namespace(%q): all keys of the transaction are in namespace %s", method, cc.Namespace, tx.namespace)
	default:
		tx.err = cmp.Or(cc.Err, tx.c.checkOptions(method, can, cc))
	}
	return cc
}

// Delete deletes a key when the transaction is committed.
func (tx *Transaction) Delete(key []byte) { tx.write(key, Operation{Delete: true}) }

func (tx *Transaction) write(key []byte, op Operation) {
	tx.name(string(key))
	tx.writes[string(key)] = op
}

func (tx *Transaction) name(key string) {
	_, read := tx.reads[key]
	if _, written := tx.writes[key]; !read && !written {
		tx.keys = append(tx.keys, key)
	}
}

// Receipt returns that of the commit, once Client.Transaction has succeeded. It is zero if the transaction has only read.
func (tx *Transaction) Receipt() Receipt { return tx.receipt }
