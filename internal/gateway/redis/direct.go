package redis

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/scantoken"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/transport/budget"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// directRows serve each use of a key by a request of the client library, as far as the user may. A write that follows a read is a
// compare-and-swap: it fails with errRaced if the key has changed in between.
type directRows struct {
	*call
	// seen is what Get has returned for seenKey, if it was called.
	seen    *client.Value
	seenKey []byte
}

var errRaced = errors.New("the key has changed since it was read")

// conflictTimeout bounds how long a program runs again because others have changed its keys.
const conflictTimeout = 5 * time.Second

var errAlwaysAhead = &kverror.Error{Reason: kverror.ReasonContended, Message: "other writes of the key were always ahead: nothing was written"}

// scanPageBytes is about the memory of a page of keys.
const scanPageBytes = 1 << 20

// directly runs a program by single requests. Each has its own deadline, and no other client waits for the program. So it needs no limit of
// time, and DBSIZE, KEYS and SCAN can read any number of keys.
func (c *call) directly(p *engine.Program, f engine.Footprint) (engine.Result, error) {
	env := c.envHere()
	env.Limits.NoWorkLimit = true
	var noMemory error
	if f.Any.Has(engine.AllKeys) {
		growing := c.transport.Memory().Reserve()
		defer growing.Shrink(0) // call.counted counts the finished reply
		if err := growing.Resize(c.ctx, scanPageBytes); err != nil {
			return engine.Result{}, err
		}
		if c.def.Name == "keys" { // all of its reply counts
			env.Limits.Bytes = scanPageBytes
		}
		env.Limits.Reserve = func(bytes int) bool {
			if bytes > c.commandBytes() {
				return false
			}
			noMemory = growing.Resize(c.ctx, scanPageBytes+bytes)
			return noMemory == nil
		}
	}
	for began := time.Now(); time.Since(began) < conflictTimeout; {
		if r, err := engine.Execute(c.ctx, p, &directRows{call: c}, env); err != errRaced {
			return r, cmp.Or(noMemory, err)
		}
	}
	return engine.Result{}, errAlwaysAhead
}

func (c *conn) db() *client.Client { return c.cfg.Client() }

func (c *conn) ns() client.CallOption { return client.Namespace(c.namespace) }

// rowOf converts the result of a get.
func rowOf(v client.Value, err error) (engine.Row, error) {
	row := engine.Row{Value: v.Value, Version: engine.Version{Timestamp: v.Receipt.Version.Timestamp, Incarnation: v.Receipt.Version.Incarnation}}
	switch {
	case errors.Is(err, client.ErrNotFound):
		return engine.Row{Version: row.Version}, nil
	case row.Value == nil:
		row.Value = []byte{}
	}
	if !v.ExpiresAt.IsZero() {
		row.ExpiresAt = v.ExpiresAt.UnixMilli()
	}
	return row, err
}

// lifetime converts an expiry. at counts unless it is zero.
func lifetime(e engine.Expiry) (ttl time.Duration, at time.Time) {
	switch {
	case e == engine.Never:
		return client.Never, at
	case e == engine.Keep:
		return client.KeepTTL, at
	case e.At != 0:
		return duration(max(e.At-time.Now().UnixMilli(), 1)), time.UnixMilli(e.At)
	}
	return duration(e.After), at
}

// duration returns a number of milliseconds. Kvasir refuses times to live far below the longest duration.
func duration(millis int64) time.Duration {
	return time.Duration(min(millis, math.MaxInt64/int64(time.Millisecond)/2)) * time.Millisecond
}

func expiryOption(e engine.Expiry) client.CallOption {
	ttl, at := lifetime(e)
	if !at.IsZero() {
		return client.ExpiresAt(at)
	}
	return client.TTL(ttl)
}

// Get implements engine.Rows. Reads are repeatable. Otherwise a command could decide by its first read, and the compare-and-swap would
// check the second: DELIFEQ would delete the lock of another holder.
func (r *directRows) Get(key []byte) (engine.Row, error) {
	if r.seen == nil || !bytes.Equal(key, r.seenKey) {
		v, err := r.read(key)
		if err != nil && !errors.Is(err, client.ErrNotFound) {
			return engine.Row{}, err
		}
		r.seen, r.seenKey = &v, key
	}
	if r.seen.Value == nil {
		return rowOf(*r.seen, client.ErrNotFound)
	}
	return rowOf(*r.seen, nil)
}

func (c *call) read(key []byte) (v client.Value, _ error) {
	done, err := c.allowed(func() *kvv1.SessionCall { return getRequest(c.namespace, key) })
	switch {
	case err != nil:
		return v, err
	case c.ahead != nil:
		v, err = c.ahead.Value, c.ahead.err
	default:
		v, err = c.db().Get(c.ctx, bytes.Clone(key), c.ns(), clientopt.Raw()) // it may still be sent when Get has returned
	}
	if errors.Is(err, client.ErrNotFound) {
		done(nil)
	} else if done(err); v.Value == nil {
		v.Value = []byte{}
	}
	return v, err
}

// Put implements engine.Rows.
func (r *directRows) Put(key, value []byte, expiry engine.Expiry, _ bool) error {
	op := engine.Operation{Verb: engine.Store, Key: key, Value: value, Expiry: expiry}
	if value == nil {
		op.Verb = engine.Delete
	}
	return r.operate(&op)
}

// Holds implements engine.Rows.
func (r *directRows) Holds([]byte) bool { return false }

// keysAtOnce is how many keys of one command are served at once.
const keysAtOnce = 32

var errManyValues = refusal("the values have more than %d MiB together: ask for fewer keys at once", engine.SmallBytes>>20)

// Operate implements engine.Operator.
func (r *directRows) Operate(ops []engine.Operation) error {
	if len(ops) == 1 {
		return r.operate(&ops[0])
	} else if ops[0].Verb == engine.Store && ops[0].Expiry == (engine.Expiry{}) { // a batch has no exact expiry
		return r.storeAll(ops)
	}
	parts := make([]call, min(len(ops), keysAtOnce))
	errs := make([]error, len(parts))
	var size atomic.Int64    // of the values, which are no longer read once there are too many
	var counted atomic.Int64 // of those, what the memory budget has granted
	memory := r.transport.Memory()
	defer func() {
		if counted.Load() > 0 { // call.counted counts the finished reply
			memory.Release(int(counted.Load()))
		}
	}()
	var all sync.WaitGroup
	for p := range parts {
		parts[p].conn = r.conn
		r.cfg.Pool.GoFor(&all, func() {
			for i := p; i < len(ops) && size.Load() <= engine.SmallBytes; i += len(parts) {
				err := (&directRows{call: &parts[p]}).operate(&ops[i])
				if err != nil {
					errs[p] = err
					return
				}
				bytes := len(ops[i].Value)
				if ops[i].Verb == engine.Read {
					r.sizes.Note(r.namespace, ops[i].Key, bytes)
				}
				if size.Add(int64(bytes)) <= budget.SmallBytes {
					continue
				}
				if !memory.Try(bytes) {
					errs[p] = budget.Exhausted(bytes)
					return
				}
				counted.Add(int64(bytes))
			}
		})
	}
	all.Wait()
	for p := range parts {
		r.wrote = append(r.wrote, parts[p].wrote...)
	}
	if i := slices.IndexFunc(errs, func(err error) bool { return errors.Is(err, client.ErrOutcomeUnknown) }); i >= 0 {
		return errs[i]
	} else if size.Load() > engine.SmallBytes {
		return errManyValues
	}
	return cmp.Or(errs...)
}

func (r *directRows) operate(op *engine.Operation) error {
	if reads := op.Verb == engine.Read || op.Verb == engine.Probe; reads || op.When == engine.IfPresent && !r.conditional() { // DEL is not atomic there
		v, err := r.read(op.Key)
		if op.Done, op.When = err == nil, engine.Always; op.Verb == engine.Read {
			op.Value = v.Value
		}
		if reads || !op.Done {
			_, err = rowOf(v, err)
			return err
		}
	}
	options := append(make([]client.CallOption, 0, 3), r.ns())
	switch seen := r.seen; {
	case seen != nil && seen.Value != nil:
		options = append(options, client.IfUnchanged(seen.Receipt.Version, seen.ExpiresAt))
	case seen != nil || op.When == engine.IfAbsent:
		options = append(options, client.IfAbsent())
	case op.When == engine.IfPresent:
		options = append(options, client.IfPresent())
	}
	err := r.write(op, options)
	switch op.Done = err == nil; {
	case errors.Is(err, client.ErrConflict) && r.seen != nil:
		return errRaced
	case errors.Is(err, client.ErrConflict), errors.Is(err, client.ErrNotFound):
		return nil
	}
	return err
}

// write sends the request for an operation. The options are the namespace and perhaps a condition.
func (c *call) write(op *engine.Operation, options []client.CallOption) error {
	done, err := c.allowed(func() *kvv1.SessionCall { return writeRequest(c.namespace, op, len(options) > 1) })
	if err != nil {
		return err
	}
	var n client.Number
	switch db := c.db(); op.Verb {
	case engine.Store:
		c.sizes.Note(c.namespace, op.Key, len(op.Value))
		n.Receipt, err = db.Put(c.ctx, op.Key, op.Value, append(options, expiryOption(op.Expiry))...)
	case engine.Delete:
		n.Receipt, err = db.Delete(c.ctx, op.Key, options...)
	case engine.Expire:
		ttl, _ := lifetime(op.Expiry)
		n.Receipt, err = db.SetTTL(c.ctx, op.Key, ttl, append(options, expiryOption(op.Expiry))...)
	case engine.Add:
		n, err = db.Increment(c.ctx, op.Key, op.Number, options...)
	case engine.Append:
		n, err = db.Append(c.ctx, op.Key, op.Value, options...)
	}
	op.Number = n.Value
	c.note(op.Key, n.Receipt, err)
	if op.Verb == engine.Expire { // the receipt has the version of the value
		c.writtenAt = 0
	}
	done(err)
	return err
}

// writeRequest describes an operation to those who check rights.
func writeRequest(namespace string, op *engine.Operation, conditional bool) *kvv1.SessionCall {
	var condition *kvv1.Condition
	if conditional {
		condition = &kvv1.Condition{}
	}
	switch op.Verb {
	case engine.Store:
		return &kvv1.SessionCall{Request: &kvv1.SessionCall_Put{Put: &kvv1.PutRequest{Namespace: namespace, Key: op.Key, Value: op.Value, Condition: condition}}}
	case engine.Delete:
		return &kvv1.SessionCall{Request: &kvv1.SessionCall_Delete{Delete: &kvv1.DeleteRequest{Namespace: namespace, Key: op.Key, Condition: condition}}}
	case engine.Expire:
		return &kvv1.SessionCall{Request: &kvv1.SessionCall_SetTtl{SetTtl: &kvv1.SetTTLRequest{Namespace: namespace, Key: op.Key, Condition: &kvv1.Condition{}}}}
	case engine.Add:
		return &kvv1.SessionCall{Request: &kvv1.SessionCall_Increment{Increment: &kvv1.IncrementRequest{Namespace: namespace, Key: op.Key, By: op.Number}}}
	}
	return &kvv1.SessionCall{Request: &kvv1.SessionCall_Append{Append: &kvv1.AppendRequest{Namespace: namespace, Key: op.Key, Suffix: op.Value}}}
}

// storeAll stores several values by a batch.
func (c *call) storeAll(ops []engine.Operation) error {
	done, err := c.allowed(func() *kvv1.SessionCall { return batchRequest(c.namespace) })
	if err != nil {
		return err
	}
	results, err := c.db().Batch(c.ctx, topology.Convert(ops, func(op engine.Operation) client.Operation { return client.Operation{Key: op.Key, Value: op.Value} }), c.ns())
	for i, r := range results {
		if err = errors.Join(err, r.Err); r.Err == nil { // how many replicas have it is not told
			c.wrote = append(c.wrote, written{c.namespace, bytes.Clone(ops[i].Key), r.Version, 1, c.replicas()})
		}
	}
	done(err)
	return err
}

// Scan implements engine.Rows.
func (r *directRows) Scan(keys engine.Range, yield func(key, value []byte) bool) (err error) {
	done, err := r.allowed(func() *kvv1.SessionCall {
		return &kvv1.SessionCall{Request: &kvv1.SessionCall_Scan{Scan: &kvv1.ScanRequest{Namespace: r.namespace, Prefix: keys.Prefix, KeysOnly: true}}}
	})
	if err != nil {
		return err
	}
	defer func() { done(err) }()
	if r.slots != nil {
		return scanWithin(r.slots, keys, yield, r.scan)
	}
	return r.scan(keys, yield)
}

func (r *directRows) scan(keys engine.Range, yield func(key, value []byte) bool) error {
	if keys.Limit > 0 { // a step of SCAN
		return scanRows(r.ctx, r.db(), keys, yield, r.ns(), client.NoSnapshot())
	}
	return scanRows(r.ctx, r.db(), keys, yield, r.ns())
}

func scanRows(ctx context.Context, db *client.Client, keys engine.Range, yield func(key, value []byte) bool, options ...client.CallOption) error {
	wanted := client.Range{Prefix: keys.Prefix, Start: keys.Start, Limit: keys.Limit, KeysOnly: !keys.Values}
	if keys.Values {
		wanted.End, options = partition.PagePrefix(nil), append(options, clientopt.Raw())
	}
	if keys.Interrupted != nil {
		return scanStep(ctx, db, wanted, keys.Interrupted, yield, options)
	}
	for rec, err := range db.Scan(ctx, wanted, options...) {
		if err != nil || !yield(rec.Key, rec.Value) {
			return err
		}
	}
	return nil
}

// sparsePageKeys is the number of keys below which a page that is not the last one was mostly tombstones.
const sparsePageKeys = 100

// scanStep is a scan that ends after a page with few keys.
func scanStep(ctx context.Context, db *client.Client, wanted client.Range, interrupted func(last []byte), yield func(key, value []byte) bool, options []client.CallOption) error {
	options = append(slices.Clip(options), clientopt.NodePages())
	for token := []byte(nil); ; {
		records, next, err := db.ScanPage(ctx, wanted, token, options...)
		for _, rec := range records {
			if !yield(rec.Key, rec.Value) {
				return nil
			}
		}
		if err != nil || len(next) == 0 {
			return err
		}
		if len(records) < sparsePageKeys {
			last, _, err := scantoken.Decode(next)
			if err == nil {
				interrupted(last)
			}
			return err
		}
		token = next
	}
}
