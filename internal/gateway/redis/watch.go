package redis

import (
	"errors"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/txn"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// WATCH notes the versions of keys, and EXEC compares them. The limits are those of MULTI: where there are partitions only memory counts,
// and EXEC finds out whether the keys share one.

// watchedKey is a stored key of a namespace.
type watchedKey struct{ namespace, key string }

// watchBytes is about the memory of a watch, besides its key.
const watchBytes = 150

var errManyWatches = engine.Errorf("ERR WATCH can have at most %d keys in a namespace without partitions: watch fewer keys", txn.MaxKeys)

func watchKeys(c *call) any {
	if c.queue != nil {
		return engine.Error("ERR WATCH inside MULTI is not allowed")
	} else if !c.conditional() {
		return c.noTransactions()
	}
	var keys [][]byte
	before, size := c.transactionBytes, c.transactionBytes
	for _, key := range engine.Distinct(c.database.StoredAll(c.args[1:])) {
		if _, watched := c.watches[watchedKey{c.namespace, string(key)}]; !watched {
			keys = append(keys, key)
			size += len(key) + watchBytes
		}
	}
	if len(c.watches)+len(keys) > txn.MaxKeys && !c.hasCollections() {
		return c.reported(errManyWatches)
	}
	if refusal := c.resizeTransaction(size); refusal != "" {
		return refusal
	}
	rows, err := c.readWatched(keys)
	if err != nil {
		c.resizeTransaction(before)
		return c.failure(err)
	}
	if c.watches == nil {
		c.watches = make(map[watchedKey]engine.Row, len(keys))
	}
	for i, key := range keys {
		c.watches[watchedKey{c.namespace, string(key)}] = rows[i]
	}
	return engine.OK
}

// readWatched returns the rows of keys, without the bytes of their values. It need not read them at one point in time: EXEC notices each
// write that follows the read of its key.
func (c *call) readWatched(keys [][]byte) (rows []engine.Row, err error) {
	done, err := c.allowed(func() *kvv1.SessionCall { return getAllRequest(c.namespace, keys) })
	if err != nil {
		return nil, err
	}
	defer func() { done(err) }()
	for batch := txn.MaxKeys; len(rows) < len(keys); {
		rest := keys[len(rows):]
		batch = min(batch, len(rest))
		values, err := c.db().GetAll(c.ctx, rest[:batch], c.ns(), clientopt.Raw())
		switch {
		case batch > 1 && errors.Is(err, client.ErrInvalidArgument): // the keys or values may be too large for one request
			batch /= 2
			continue
		case err != nil:
			return nil, err
		}
		for _, v := range values {
			was, _ := rowOf(v, nil)
			was.Value = nil
			if v.Value != nil {
				was.Value = []byte{}
			}
			rows = append(rows, was)
		}
		batch = min(batch+1, txn.MaxKeys) // later values may be smaller
	}
	return rows, nil
}

func unwatch(c *call) any {
	if c.watches != nil { // within EXEC, they have ended already
		c.endTransaction()
	}
	return engine.OK
}
