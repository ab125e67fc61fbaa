package coordinator

import (
	"cmp"
	"context"
	"math/rand/v2"
	"slices"
	"sync/atomic"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/core/txn"
	"github.com/kvasirdb/kvasir/internal/node/admission"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// GetAll reads several keys as they were at one moment. Like Get it does not block.
func (c *Coordinator) GetAll(ctx context.Context, limits Limits, r *kvv1.GetAllRequest, done func(*kvv1.GetAllResponse, error)) {
	d := admission.Demand{Kind: admission.Get, Verb: "get all", Keys: max(len(r.GetKeys()), 1)}
	if len(r.GetKeys()) > 0 {
		d.Key = r.GetKeys()[0]
	}
	c.serve(ctx, limits, d, &getAllRequest{GetAllRequest: r, c: c, done: done})
}

// getAllRequest is a client's get of several keys.
type getAllRequest struct {
	*kvv1.GetAllRequest
	c    *Coordinator
	ns   *topology.Namespace
	resp *kvv1.GetAllResponse
	done func(*kvv1.GetAllResponse, error)
	// keys has each key once.
	keys [][]byte
}

// keySnapshot is a key at one moment.
type keySnapshot struct {
	value record.Record // of kind 0 if there is none
	// forgotten tells two moments without a record apart, between which a record may have been removed.
	forgotten hlc.Timestamp
	receipt   *kvv1.Receipt
}

func (s keySnapshot) equal(o keySnapshot) bool {
	return versionOf(s.receipt.GetVersion()) == versionOf(o.receipt.GetVersion()) && s.value.Kind == o.value.Kind &&
		s.value.ExpiresAt == o.value.ExpiresAt && s.forgotten == o.forgotten
}

// maxOptimisticReads is how often the keys are read before they are locked.
var maxOptimisticReads = metamorphic.Limit("coordinator.maxOptimisticReads", 4, 2)

func (g *getAllRequest) execute(a *admitted) error {
	err := g.readAll(a.run)
	a.ReplyBytes = g.resp.SizeVT()
	return err
}

func (g *getAllRequest) readAll(r *run) (err error) {
	if _, g.ns, err = g.c.conditionalNamespace(r, g.GetNamespace(), g.GetNamespaceId()); err != nil {
		return err
	}
	if err := cmp.Or(checkKeys("keys", g.GetKeys()), g.c.cfg.Clock.CheckOffset()); err != nil {
		return err
	}
	places := map[string]int{}
	for i, key := range g.GetKeys() {
		if err := checkKeyOf(g.ns, key); err != nil {
			return aboutKey(err, key, i)
		}
		if _, named := places[string(key)]; !named {
			places[string(key)], g.keys = len(g.keys), append(g.keys, key)
			g.c.noteKey(g.ns, key, false)
		}
	}
	var snapshots []keySnapshot
	read := func(timestamp uint64) (err error) {
		if timestamp != 0 {
			snapshots, err = g.readAt(r, timestamp)
		} else {
			snapshots, err = g.snapshot(r)
		}
		return err
	}
	if g.GetSnapshot() != 0 {
		err = read(g.GetSnapshot())
	} else {
		err = g.c.readWhole(r, g.ns, read)
	}
	if err != nil {
		return err
	}
	resp, size := &kvv1.GetAllResponse{}, 0
	for i, key := range g.GetKeys() {
		s := snapshots[places[string(key)]]
		if err := checkPlain(g.ns, s.value.Payload, g.GetRaw()); err != nil {
			return aboutKey(err, key, i)
		}
		size += len(s.value.Payload)
		resp.Values = append(resp.Values, &kvv1.GetResponse{
			Found: s.value.Kind == record.Value, Value: s.value.Payload, ExpiresAtMs: uint64(g.c.cfg.Clock.ForClients(s.value.ExpiresAt)), Receipt: s.receipt,
		})
	}
	if err := g.checkSize(size); err != nil {
		return err
	}
	g.resp = resp
	return nil
}

func (g *getAllRequest) answer(err error) { g.done(g.resp, err) }

func (g *getAllRequest) checkSize(size int) error {
	if size <= txn.MaxBytes || len(g.GetKeys()) == 1 {
		return nil
	}
	return badRequest("keys", size, txn.MaxBytes, "the values have more than %d MiB together: read fewer keys at once", txn.MaxBytes>>20)
}

// snapshot reads the keys until two reads in a row find the same (rule 8). If they change all the time, it locks them if it can.
func (g *getAllRequest) snapshot(r *run) ([]keySnapshot, error) {
	if p, shared := g.ns.Partition.OfAll(g.keys); shared {
		if snapshots, err := g.readPartition(r, partition.HeadKey(p), g.keys); snapshots != nil || err != nil {
			return snapshots, err
		}
	}
	var before []keySnapshot
	var lockFailure error // locks are writes, so they may fail where reads work, as on a full disk
	age := hlc.Timestamp(0)
	for reads := 0; r.err() == nil; reads++ {
		if reads >= maxOptimisticReads && g.ns.IsSharded() {
			return g.readLockingShards(r)
		}
		if reads >= maxOptimisticReads && lockFailure == nil {
			if tx := g.c.readOnlyTxn(r, g.ns, g.keys, &age); tx != nil {
				var snapshots []keySnapshot
				if snapshots, lockFailure = g.readByLocking(r, tx); snapshots != nil {
					return snapshots, nil
				}
				continue
			}
		}
		snapshots, err := g.read(r)
		if err == nil && snapshots == nil {
			return g.readLockingShards(r)
		}
		if err != nil || len(snapshots) == 1 || slices.EqualFunc(before, snapshots, keySnapshot.equal) || mutant.On("read-only-once") {
			return snapshots, err
		}
		before = snapshots
	}
	return nil, cmp.Or(lockFailure, r.err())
}

// readOnlyTxn returns a transaction that only checks the keys, or nil if they cannot be locked now. A read must not fail like a
// write. age is set by the first one.
func (c *Coordinator) readOnlyTxn(r *run, ns *topology.Namespace, keys [][]byte, age *hlc.Timestamp) *txnAttempt {
	id, err := newTransaction(r)
	if err != nil {
		return nil
	}
	tx := &txnAttempt{c: c, namespace: ns, keys: keys}
	for range keys {
		tx.changes = append(tx.changes, &keyChange{Change: caspaxos.Change{Verb: caspaxos.Check}})
	}
	if *age = cmp.Or(*age, id.Since); tx.init(r, id, *age) != nil {
		return nil
	}
	return tx
}

// newTransaction returns the identity of a transaction that no client repeats.
func newTransaction(r *run) (record.Transaction, error) {
	since, err := tick(r)
	return record.Transaction{ID: rand.Uint64(), Since: since}, err
}

// read reads each key once.
func (g *getAllRequest) read(r *run) ([]keySnapshot, error) {
	if g.ns.IsSharded() {
		return g.readShards(r)
	}
	snapshots, errs := make([]keySnapshot, len(g.keys)), make([]error, len(g.keys))
	var size atomic.Int64
	var held rpc.ReadAhead
	defer held.Done()
	r.each(len(g.keys), func(r *run, i int) {
		if errs[i] = g.checkSize(int(size.Load())); errs[i] != nil {
			return
		}
		r.payloads = &held
		snapshots[i], errs[i] = g.readKey(r, g.keys[i])
		size.Add(int64(len(snapshots[i].value.Payload)))
	})
	return snapshots, cmp.Or(g.checkSize(int(size.Load())), held.Err(), cmp.Or(errs...))
}

func (g *getAllRequest) readKey(r *run, key []byte) (s keySnapshot, _ error) {
	p, d, err := g.c.readThroughLock(r, g.ns.Name, key, hlc.Timestamp(g.GetToken()), nil)
	if err != nil {
		return s, err
	}
	if p.namespace.ID != g.ns.ID {
		return s, kverror.AsError(topology.ErrNamespaceNotFound(g.ns.Name))
	}
	if s.receipt = p.receipt(d.record.Written()); d.record.Kind == 0 {
		s.forgotten = d.forgotten
	}
	if d.record.IsLive(max(p.now, d.record.Version.Time).Millis()) {
		s.value = d.record
	}
	return s, g.c.observeTimestamp(r, d.record.Version.Time)
}

// readByLocking reads the keys by locking them. It returns nothing if that transaction was aborted.
func (g *getAllRequest) readByLocking(r *run, tx *txnAttempt) ([]keySnapshot, error) {
	deadline := r.deadline
	status, err := tx.countVotes(r, tx.lockAll(r))
	aborted := err == nil && status.State == txn.Aborted
	if aborted {
		tx.unlockAll()
	} else if err == nil {
		err = tx.commit(r, status.Version)
	}
	r.deadline = deadline
	switch reason := reasonOf(err); {
	case aborted, reason == kverror.ReasonRequestForgotten:
		return nil, nil
	case reason == kverror.ReasonOutcomeUnknown: // the client has asked for no write
		return nil, readFailed(0, len(g.keys), g.ns.N, err)
	case err != nil:
		return nil, err
	}
	g.c.detach(func(r *run) { _ = tx.resolveLocks(r) })
	snapshots := make([]keySnapshot, len(g.keys))
	for i, v := range tx.votes {
		if v.Verdict != caspaxos.Locked || tx.receipts[i] == nil { // the lock was resolved before this node had seen the value
			return nil, nil
		}
		if snapshots[i].receipt = tx.receipts[i]; v.Present.Kind == record.Value {
			snapshots[i].value = v.Present
		}
		snapshots[i].receipt.Version = versionProto(v.Present.Written())
	}
	return snapshots, nil
}
