package redis

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/gateway/jsondoc"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// The methods in this file reach records for the client, as far as its user may. The client library then acts for the node,
// which may do everything. The commands of a step reach its transaction instead.

// condition says when a write takes effect. The zero value is always.
type condition struct {
	absent, present bool
	// unchanged is the record that was read.
	unchanged *client.Record
}

// options returns the options of a write.
func (c *call) options(when condition, more ...client.CallOption) []client.CallOption {
	switch {
	case when.absent:
		more = append(more, client.IfAbsent())
	case when.present:
		more = append(more, client.IfPresent())
	case when.unchanged != nil:
		more = append(more, client.IfUnchanged(when.unchanged.Version, when.unchanged.ExpiresAt))
	}
	return append(more, c.ns())
}

// allowed checks the right to a request, which message describes. done must be called with the outcome.
func (c *call) allowed(message func() *kvv1.SessionCall) (done func(error), _ error) {
	t := c.cfg.Topology()
	if c.caller.Free(t) {
		return func(error) {}, nil
	}
	note, err := c.caller.Begin(t, message())
	if note == nil {
		return func(error) {}, err
	}
	return func(err error) { note(jsondoc.Fault(err)) }, nil
}

func (c *call) db() *client.Client { return c.cfg.Client() }

func (c *call) ns() client.CallOption { return client.Namespace(c.namespace) }

// read returns the record of a key, or nil if the key has no value.
func (c *call) read(key []byte) (*client.Record, error) {
	if c.step != nil && c.def.takesAnyType() {
		return c.step.read(key)
	} else if c.step != nil {
		return c.step.readString(key)
	}
	done, err := c.allowed(func() *kvv1.SessionCall {
		return &kvv1.SessionCall{Request: &kvv1.SessionCall_Get{Get: &kvv1.GetRequest{Namespace: c.namespace, Key: key}}}
	})
	if err != nil {
		return nil, err
	}
	if c.wasRead {
		done(nil)
		return c.ahead, nil
	}
	options := append(make([]client.CallOption, 0, 2), c.ns())
	if c.def.takesAnyType() {
		options = append(options, client.Raw())
	}
	v, err := c.db().Get(c.ctx, bytes.Clone(key), options...) // it may still be sent when Get has returned
	rec, err := recordOf(key, v, err)
	done(err)
	return rec, err
}

// readAll returns the values of keys as they were at one moment.
func (c *call) readAll(keys [][]byte) ([]client.Value, error) {
	done, err := c.allowed(func() *kvv1.SessionCall { return getAllMessage(c.namespace, keys) })
	if err != nil {
		return nil, err
	}
	values, err := c.db().GetAll(c.ctx, keys, c.ns(), client.Raw())
	done(err)
	return values, err
}

func getAllMessage(namespace string, keys [][]byte) *kvv1.SessionCall {
	return &kvv1.SessionCall{Request: &kvv1.SessionCall_GetAll{GetAll: &kvv1.GetAllRequest{Namespace: namespace, Keys: keys}}}
}

// recordOf returns the result of a get as read does.
func recordOf(key []byte, v client.Value, err error) (*client.Record, error) {
	switch {
	case errors.Is(err, client.ErrNotFound):
		return nil, nil
	case err != nil:
		return nil, err
	}
	return &client.Record{Key: key, Value: v.Value, Version: v.Receipt.Version, ExpiresAt: v.ExpiresAt}, nil
}

// readAhead reads the keys of GET commands all at once, so that these need no goroutines. It shows nothing: each call still checks
// whether it may run, and the rights of the user. It returns the size of the values.
func (c *conn) readAhead(gets []*call) (size int) {
	db := c.cfg.Client()
	if len(gets) < 2 || db == nil || c.caller == nil || !c.caller.Uses(c.located, c.namespace) {
		return 0
	}
	keys := make([][]byte, len(gets))
	for i, get := range gets {
		keys[i] = get.args[1]
	}
	db.GetWithinNode(c.ctx, keys, func(i int, v client.Value, err error) {
		gets[i].ahead, err = recordOf(keys[i], v, err)
		gets[i].wasRead = err == nil
		size += len(v.Value)
	}, client.Namespace(c.namespace))
	return size
}

// lifetime returns when a value expires. A time to live begins when the write is served, so a moment that the command names is passed on
// as it is.
func (c *call) lifetime(ttl time.Duration) lifetime { return lifetime{ttl, c.expiresAt} }

// put stores a value. With a condition it returns client.ErrConflict if that is not met.
func (c *call) put(key, value []byte, ttl time.Duration, when condition) error {
	if c.step != nil {
		return c.step.put(key, value, c.lifetime(ttl), when)
	}
	done, err := c.allowed(func() *kvv1.SessionCall {
		r := &kvv1.PutRequest{Namespace: c.namespace, Key: key, Value: value}
		if when != (condition{}) {
			r.Condition = &kvv1.Condition{}
		}
		return &kvv1.SessionCall{Request: &kvv1.SessionCall_Put{Put: r}}
	})
	if err != nil {
		return err
	}
	receipt, err := c.db().Put(c.ctx, key, value, c.options(when, c.lifetime(ttl).option())...)
	c.note(key, receipt, err)
	done(err)
	return err
}

// remove deletes a key.
func (c *call) remove(key []byte, when condition) error {
	if c.step != nil {
		return c.step.remove(key, when)
	}
	done, err := c.allowed(func() *kvv1.SessionCall {
		r := &kvv1.DeleteRequest{Namespace: c.namespace, Key: key}
		if when != (condition{}) {
			r.Condition = &kvv1.Condition{}
		}
		return &kvv1.SessionCall{Request: &kvv1.SessionCall_Delete{Delete: r}}
	})
	if err != nil {
		return err
	}
	receipt, err := c.db().Delete(c.ctx, key, c.options(when)...)
	c.note(key, receipt, err)
	done(err)
	return err
}

// expire changes when a value expires. The error is client.ErrNotFound if there is none.
func (c *call) expire(key []byte, ttl time.Duration, when condition) error {
	if c.step != nil {
		return c.step.expire(key, c.lifetime(ttl))
	}
	done, err := c.allowed(func() *kvv1.SessionCall {
		r := &kvv1.SetTTLRequest{Namespace: c.namespace, Key: key, Condition: &kvv1.Condition{}}
		return &kvv1.SessionCall{Request: &kvv1.SessionCall_SetTtl{SetTtl: r}}
	})
	if err != nil {
		return err
	}
	receipt, err := c.db().SetTTL(c.ctx, key, ttl, c.options(when, c.lifetime(ttl).option())...)
	c.note(key, receipt, err)
	done(err)
	return err
}

// add adds to a number.
func (c *call) add(key []byte, by int64) (int64, error) {
	if c.step != nil {
		return c.step.add(key, by)
	}
	done, err := c.allowed(func() *kvv1.SessionCall {
		return &kvv1.SessionCall{Request: &kvv1.SessionCall_Increment{Increment: &kvv1.IncrementRequest{Namespace: c.namespace, Key: key, By: by}}}
	})
	if err != nil {
		return 0, err
	}
	n, err := c.db().Increment(c.ctx, key, by, c.ns())
	c.note(key, n.Receipt, err)
	done(err)
	return n.Value, err
}

// extend adds bytes to the end of a value, and returns its length.
func (c *call) extend(key, suffix []byte) (int64, error) {
	if c.step != nil {
		return c.step.extend(key, suffix)
	}
	done, err := c.allowed(func() *kvv1.SessionCall {
		return &kvv1.SessionCall{Request: &kvv1.SessionCall_Append{Append: &kvv1.AppendRequest{Namespace: c.namespace, Key: key, Suffix: suffix}}}
	})
	if err != nil {
		return 0, err
	}
	n, err := c.db().Append(c.ctx, key, suffix, c.ns())
	c.note(key, n.Receipt, err)
	done(err)
	return n.Value, err
}

// batch stores several values, in one step if it can.
func (c *call) batch(ops []client.Operation) error {
	if c.step != nil {
		for _, op := range ops {
			c.abort = cmp.Or(c.abort, c.step.put(op.Key, op.Value, lifetime{}, condition{}))
		}
		return nil
	}
	done, err := c.allowed(func() *kvv1.SessionCall {
		return &kvv1.SessionCall{Request: &kvv1.SessionCall_Batch{Batch: &kvv1.BatchRequest{Namespace: c.namespace}}}
	})
	if err != nil {
		return err
	}
	if c.oneStep(topology.Convert(ops, func(op client.Operation) []byte { return op.Key })) && c.hasTransactions() {
		all, err := c.db().Commit(c.ctx, ops, c.ns())
		all.Receipt.Acknowledged = all.Receipt.Needed // that is known of all keys
		for _, op := range ops {
			c.note(op.Key, all.Receipt, err)
		}
		done(err)
		return err
	}
	results, err := c.db().Batch(c.ctx, ops, c.ns())
	for i, r := range results {
		if err = errors.Join(err, r.Err); r.Err == nil { // how many replicas have it is not told
			c.wrote = append(c.wrote, written{c.namespace, bytes.Clone(ops[i].Key), r.Version, 1, c.replicas()})
		}
	}
	done(err)
	return err
}

// scanKeys yields the keys with a prefix, from start on, until yield returns false. With a limit it yields so many at most,
// and reports whether there may be more.
func (c *call) scanKeys(prefix, start []byte, limit int, yield func(key []byte) bool) (more bool, _ error) {
	return c.scanRecords(client.Range{Prefix: prefix, Start: start, Limit: limit, KeysOnly: true}, func(rec client.Record) bool { return yield(rec.Key) })
}

func (c *call) scanRecords(r client.Range, yield func(client.Record) bool) (more bool, _ error) {
	done, err := c.allowed(func() *kvv1.SessionCall {
		return &kvv1.SessionCall{Request: &kvv1.SessionCall_Scan{Scan: &kvv1.ScanRequest{Namespace: c.namespace, Prefix: r.Prefix, KeysOnly: true}}}
	})
	if err != nil {
		return false, err
	}
	n, options := 0, []client.CallOption{c.ns()}
	if !r.KeysOnly {
		r.End, options = partition.PagePrefix(nil), append(options, client.Raw())
	}
	for rec, err := range c.db().Scan(c.ctx, r, options...) {
		if err != nil {
			done(err)
			return false, err
		}
		n++
		if !yield(rec) {
			done(nil)
			return true, nil
		}
	}
	done(nil)
	return r.Limit > 0 && n == r.Limit, nil
}

// clear deletes every record of the namespace.
func (c *call) clear() error {
	done, err := c.allowed(func() *kvv1.SessionCall {
		return &kvv1.SessionCall{Request: &kvv1.SessionCall_Batch{Batch: &kvv1.BatchRequest{Namespace: c.namespace, Operations: []*kvv1.BatchOperation{{Condition: &kvv1.Condition{}}}}}}
	})
	if err != nil {
		return err
	}
	_, err = c.db().DeleteRange(c.ctx, client.Deletion{All: true}, c.ns())
	done(err)
	return err
}

// edit is what happens to a record after it was read.
type edit struct {
	verb  verb
	value []byte
	ttl   time.Duration
}

type verb uint8

const (
	leaves verb = iota
	puts
	deletes
	expires
)

// editTimeout bounds how often a record is read again because others have changed it.
const editTimeout = 5 * time.Second

// edit reads the record of a key, and does what decide returns, unless somebody has changed the record in between: then it
// begins again. The argument of decide is nil if there is no value.
// REQUIRES: the namespace is conditional.
func (c *call) edit(key []byte, decide func(old *client.Record) (edit, error)) error {
	ctx, cancel := context.WithTimeout(c.ctx, editTimeout)
	defer cancel()
	old, err := c.read(key)
	for err == nil {
		var e edit
		if e, err = decide(old); err != nil || e.verb == leaves {
			return err
		}
		when := condition{absent: old == nil, unchanged: old}
		switch e.verb {
		case puts:
			err = c.put(key, e.value, e.ttl, when)
		case deletes:
			err = c.remove(key, when)
		case expires:
			err = c.expire(key, e.ttl, when)
		}
		var conflict *client.Error
		if !errors.Is(err, client.ErrConflict) || !errors.As(err, &conflict) {
			return err
		}
		if old, err = conflict.Present, nil; ctx.Err() != nil {
			return errAlwaysAhead
		}
		if c.hasCollections() { // the error does not tell the type
			old, err = c.read(key)
		}
	}
	return err
}

var errAlwaysAhead = &kverror.Error{Reason: kverror.ReasonContended, Message: "other writes of the key were always ahead: nothing was written"}
