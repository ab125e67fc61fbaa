package redis

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/record"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// rows are the keys as a step sees them. A failure ends the step without effect, whatever its commands do.
type rows interface {
	// get is client.Transaction.Get.
	get(key []byte) (client.Value, error)
	put(key, value []byte, l lifetime)
	remove(key []byte)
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

// optimisticRows are those of a transaction of the client library.
type optimisticRows struct {
	ctx context.Context
	tx  *client.Transaction
}

func (r optimisticRows) get(key []byte) (client.Value, error) { return r.tx.Get(r.ctx, key) }
func (r optimisticRows) put(key, value []byte, l lifetime)    { r.tx.Put(key, value, l.option()) }
func (r optimisticRows) remove(key []byte)                    { r.tx.Delete(key) }

// Tx has the keys of a Paxos round: see coordinator.Tx.
type Tx interface {
	Get(key []byte) (*kvv1.GetResponse, error)
	Write(*kvv1.BatchOperation) error
	InPartition(key []byte) bool
}

// roundRows are those of a round. err is the first failure.
type roundRows struct {
	tx  Tx
	err error
}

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
	r.err = cmp.Or(r.err, r.tx.Write(op))
}

func (r *roundRows) remove(key []byte) {
	r.err = cmp.Or(r.err, r.tx.Write(&kvv1.BatchOperation{Key: key, Delete: true}))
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
