package redis

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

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
	written map[string][]byte
	// pages are the keys of those that were read, and ahead has those of readAhead.
	pages     [][]byte
	ahead     sync.Map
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
	v, err := r.readPage(key)
	r.pages = append(r.pages, key)
	if r.readBytes += len(key) + len(v.Value); !errors.Is(err, client.ErrNotFound) {
		r.err = cmp.Or(r.err, err)
	}
	r.checkLimits()
	return v, r.err
}

func (r *optimisticRows) readPage(key []byte) (client.Value, error) {
	if v, ok := r.ahead.Load(string(key)); ok {
		return v.(client.Value), nil
	}
	return r.call.db().Get(r.ctx, key, r.call.ns(), client.Raw())
}

// readAhead reads the pages of the last try, many at once. One after the other, they would take longer than other writes wait.
// REQUIRES: the transaction has read their owners.
func (r *optimisticRows) readAhead(pages [][]byte) {
	var reads errgroup.Group
	reads.SetLimit(64)
	for _, key := range distinct(pages) {
		reads.Go(func() error {
			v, err := r.readPage(key)
			if err == nil {
				r.ahead.Store(string(key), v)
			}
			return err
		})
	}
	_ = reads.Wait() // a page that is needed is read again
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
