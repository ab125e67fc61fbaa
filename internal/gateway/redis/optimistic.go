package redis

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/txn"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/crossing"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// triesWithoutHold is how often a transaction runs before it makes other writes wait. Those within a partition never lose a conflict, so a
// transaction on a busy key would always do so.
var triesWithoutHold = metamorphic.Limit("redis.triesWithoutHold", 2, 0)

// errReplaced is the error of a transaction whose namespace was converted or swapped while it ran. The keys of its pages go by the old
// partition rule, under which nobody would find them. So nothing is written, and call.execute plans the program again.
var errReplaced = kverror.Errorf(codes.Aborted, kverror.ReasonNamespaceChanged, "another namespace has taken the name a moment ago: nothing was written, try again")

// replacedPause gives this node and the coordinator of the transaction time to apply the same topology.
const replacedPause = 10 * time.Millisecond

// namespaceID returns the identifier of the connection's namespace, or 0 if this node does not know it.
func (c *conn) namespaceID() uint32 {
	if ns := c.cfg.Topology().Namespace(c.namespace); ns != nil {
		return ns.ID
	}
	return 0
}

// optimistically runs a program as a transaction of the client library. If somebody else was faster, it runs again.
func (c *call) optimistically(p *engine.Program, f engine.Footprint) (r engine.Result, _ client.Receipt, _ error) {
	if len(f.Keys) > txn.MaxKeys {
		return r, client.Receipt{}, refusal("a transaction can have at most %d keys, unless they share a partition: nothing was written", txn.MaxKeys)
	}
	namespaceID := c.namespaceID()
	if f.Any.Has(engine.Writes) {
		if err := c.cfg.AwaitThrottle(c.ctx, namespaceID, len(f.Keys), f.Bytes); err != nil {
			return r, client.Receipt{}, err
		}
	}
	ctx, cancel := context.WithTimeout(c.ctx, conflictTimeout)
	defer cancel()
	if f.Any.Has(engine.Writes) {
		leave, ok := c.keyLocks.acquire(ctx, c.namespace, f.Read)
		if !ok {
			return r, client.Receipt{}, errAlwaysAhead
		}
		defer leave()
	}
	last := &optimisticRows{}
	tries, age, release := 0, hlc.Timestamp(0), func() {}
	defer func() { release() }()
	err := c.db().Transaction(ctx, func(tx *client.Transaction) (err error) {
		if tries++; tries > triesWithoutHold {
			release()
			release = c.cfg.Hold(ctx, c.namespace, f.Read, &age) // the commit is older, so it goes before the writes that wait
		}
		if _, err := tx.GetAll(ctx, f.Read...); err != nil {
			return err
		}
		rows := &optimisticRows{ctx: ctx, conn: c.conn, tx: tx, keys: len(f.Keys)}
		rows.readAhead(last.pages)
		last = rows
		if r, err = c.executeHere(c.ctx, p, rows); rows.readBytes > 0 { // the pages may be later than their owners
			err = cmp.Or(tx.Validate(ctx), err)
		}
		if c.namespaceID() != namespaceID && !mutant.On("transaction-outlives-its-rule") { // the program may have gone by the rule of either
			return errReplaced
		}
		return err
	}, c.ns(), clientopt.Raw(), clientopt.PinNamespace(namespaceID))
	if e, ok := errors.AsType[*client.Error](err); ok && e.Reason == kverror.ReasonNamespaceChanged && !e.Is(client.ErrOutcomeUnknown) {
		time.Sleep(replacedPause)
		err = errReplaced
	}
	if errors.Is(err, client.ErrConflict) || tries > 1 && errors.Is(err, client.ErrTimeout) && !errors.Is(err, client.ErrOutcomeUnknown) {
		err = errAlwaysAhead
	}
	if err != nil {
		return engine.Result{}, client.Receipt{}, err
	}
	return r, last.tx.Receipt(), nil
}

// optimisticRows are those of a transaction. Pages are read outside of it, so that they do not count as its keys: no page changes unless its
// owner does.
type optimisticRows struct {
	*conn
	ctx context.Context
	tx  *client.Transaction
	// keys is how many keys the program declares.
	keys int
	// written has the pages that the transaction writes, and nil for those that it deletes.
	written map[string][]byte
	// pages are the keys of those that were read, and ahead has those of readAhead.
	pages     [][]byte
	ahead     sync.Map
	readBytes int
}

func (r *optimisticRows) isPage(key []byte) bool { return partition.IsPage(key) && r.hasCollections() }

// Get implements engine.Rows.
func (r *optimisticRows) Get(key []byte) (engine.Row, error) {
	if !r.isPage(key) {
		return rowOf(r.tx.Get(r.ctx, key))
	}
	if page, written := r.written[string(key)]; written {
		return engine.Row{Value: page}, nil
	}
	row, err := rowOf(r.readPage(key))
	r.pages, r.readBytes = append(r.pages, key), r.readBytes+len(key)+len(row.Value)
	return row, cmp.Or(err, r.checkLimits())
}

func (r *optimisticRows) readPage(key []byte) (client.Value, error) {
	if v, ok := r.ahead.Load(string(key)); ok {
		return v.(client.Value), nil
	}
	return r.db().Get(r.ctx, key, r.ns(), clientopt.Raw())
}

// readAhead reads the pages of the last try, many at once. One after the other, they would take longer than other writes wait.
// REQUIRES: the transaction has read their owners.
func (r *optimisticRows) readAhead(pages [][]byte) {
	var reads errgroup.Group
	reads.SetLimit(64)
	for _, key := range engine.Distinct(pages) {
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

// Put implements engine.Rows.
func (r *optimisticRows) Put(key, value []byte, expiry engine.Expiry, _ bool) error {
	if value == nil {
		r.tx.Delete(key)
	} else {
		r.tx.Put(key, value, expiryOption(expiry))
	}
	if r.isPage(key) {
		if r.written == nil {
			r.written = map[string][]byte{}
		}
		r.written[string(key)] = value
	}
	return r.checkLimits()
}

func (r *optimisticRows) checkLimits() error {
	if crossing.ExceedsTransaction(r.keys, len(r.written), r.readBytes) {
		return refusal("what spans partitions can read %d MiB of collections and write %d pages of 1 to 4 KiB, or %d keys and pages together: "+
			"nothing was written; give the keys one {tag}, or do it in smaller parts", engine.SmallBytes>>20, crossing.MaxPages, txn.MaxKeys)
	}
	return nil
}

// Scan implements engine.Rows.
func (r *optimisticRows) Scan(engine.Range, func(key, value []byte) bool) error {
	return refusal("KEYS, SCAN and DBSIZE cannot be in one transaction or script with INFO, PUBSUB and the like, nor while a node runs an older version: nothing was written")
}

// Holds implements engine.Rows.
func (r *optimisticRows) Holds([]byte) bool { return false }
