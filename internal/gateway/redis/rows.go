package redis

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/txn"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/waiting"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// rows are the keys as a step sees them. A failure ends the step without effect, whatever its commands do.
type rows interface {
	// get is client.Transaction.Get.
	get(key []byte) (client.Value, error)
	put(key, value []byte, l lifetime)
	remove(key []byte)
	// failure returns the first one, if it is known yet.
	failure() error
}

// lifetime says when a value expires: at a moment, or if that is zero, after a time to live as in client.TTL.
type lifetime struct {
	ttl time.Duration
	at  time.Time
}

func (l lifetime) option() client.CallOption {
	if !l.at.IsZero() {
		return client.ExpiresAt(l.at)
	}
	return client.TTL(l.ttl)
}

// optimisticRows are those of a transaction of the client library. Pages are read outside of it, so that they do not count as its keys: no
// page changes unless its owner does.
type optimisticRows struct {
	ctx  context.Context
	call *call
	tx   *client.Transaction
	// written has the pages that the transaction writes, and nil for those that it deletes.
	written   map[string][]byte
	readBytes int
	err       error
}

// maxTransactionPages leaves room for the keys themselves.
const maxTransactionPages = txn.MaxKeys * 9 / 10

func (c *conn) isPage(key []byte) bool { return partition.IsPage(key) && c.hasCollections() }

func (r *optimisticRows) failure() error { return r.err }

func (r *optimisticRows) get(key []byte) (client.Value, error) {
	if !r.call.isPage(key) {
		return r.tx.Get(r.ctx, key)
	}
	if page, written := r.written[string(key)]; written {
		return client.Value{Value: page}, nil
	}
	v, err := r.call.db().Get(r.ctx, key, r.call.ns(), client.Raw())
	if r.readBytes += len(key) + len(v.Value); !errors.Is(err, client.ErrNotFound) {
		r.err = cmp.Or(r.err, err)
	}
	r.checkLimits()
	return v, r.err
}

func (r *optimisticRows) put(key, value []byte, l lifetime) {
	r.notePage(key, value)
	r.tx.Put(key, value, l.option())
}

func (r *optimisticRows) remove(key []byte) {
	r.notePage(key, nil)
	r.tx.Delete(key)
}

func (r *optimisticRows) notePage(key, page []byte) {
	if !r.call.isPage(key) {
		return
	}
	if r.written == nil {
		r.written = map[string][]byte{}
	}
	r.written[string(key)] = page
	r.checkLimits()
}

func (r *optimisticRows) checkLimits() {
	if r.err == nil && (len(r.written) > maxTransactionPages || r.readBytes > maxReplyBytes) {
		r.err = refusal("what spans partitions, or writes and replies with more than 1 MiB, can read %d MiB of collections and write %d pages of 1 to 4 KiB: "+
			"nothing was written; give the keys one {tag}, or do it in smaller parts", maxReplyBytes>>20, maxTransactionPages)
	}
}

// confirmPages returns client.ErrConflict if the pages that were read may not be those of the values that keys had at first.
func (r *optimisticRows) confirmPages(keys [][]byte, first []client.Value) error {
	if r.readBytes == 0 {
		return nil
	}
	values, err := r.call.db().GetAll(r.ctx, keys, r.call.ns(), client.Raw())
	for i, now := range values {
		if !(watch{was: first[i]}).holds(now) {
			return client.ErrConflict
		}
	}
	return err
}

// Tx has the keys of a Paxos round: see coordinator.Tx.
type Tx interface {
	Get(key []byte) (*kvv1.GetResponse, error)
	Write(_ *kvv1.BatchOperation, reclaims bool) error
	InPartition(key []byte) bool
}

// roundRows are those of a round. err is the first failure.
type roundRows struct {
	tx       Tx
	err      error
	interest *waiting.Interest
	// reclaims is set while a command runs that a full disk must not refuse.
	reclaims bool
}

func (r *roundRows) failure() error { return r.err }

func (r *roundRows) get(key []byte) (v client.Value, _ error) {
	got, err := r.tx.Get(key)
	if r.err = cmp.Or(r.err, err); r.err != nil {
		return v, r.err
	}
	if v.Receipt.Version = versionOf(got.GetReceipt()); !got.GetFound() {
		return v, client.ErrNotFound
	}
	if v.Value, v.ExpiresAt = slices.Clip(got.GetValue()), timeOf(got.GetExpiresAtMs()); v.Value == nil {
		v.Value = []byte{}
	}
	return v, nil
}

func (r *roundRows) put(key, value []byte, l lifetime) {
	op := &kvv1.BatchOperation{Key: key, Value: value, TtlMs: uint64(max(l.ttl.Milliseconds(), 0)), ExpiresAtMs: millisOf(l.at)}
	switch l.ttl {
	case client.Never:
		op.TtlMs = record.NeverExpires
	case client.KeepTTL:
		op.TtlMs = record.KeepsExpiry
	}
	r.err = cmp.Or(r.err, r.tx.Write(op, r.reclaims))
}

func (r *roundRows) remove(key []byte) {
	r.err = cmp.Or(r.err, r.tx.Write(&kvv1.BatchOperation{Key: key, Delete: true}, true))
}

// millisOf returns an expiry as messages have it, and timeOf is its inverse.
func millisOf(t time.Time) uint64 {
	if t.IsZero() {
		return 0
	}
	return uint64(max(t.UnixMilli(), 1))
}

func timeOf(millis uint64) time.Time {
	if millis == 0 {
		return time.Time{}
	}
	return time.UnixMilli(int64(millis))
}
