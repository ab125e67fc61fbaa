package coordinator

import (
	"bytes"
	"cmp"
	"errors"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/partition/workspace"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// Tx is how a program reads and writes, also compound values and their pages. After an error, it should end without being applied.
type Tx struct {
	c         *Coordinator
	rows      txRows
	topology  *topology.Topology
	namespace *topology.Namespace
	register  []byte
	readOnly  bool
	// crosses is set within a transaction across shards. isConfined is set by Confine.
	crosses, isConfined bool
	// largeBytes is for LargeBytes.
	largeBytes int
	// change is the one that is being applied. It would otherwise be the largest allocation of a command.
	change caspaxos.Change
}

// txRows are those of a round, those of a transaction across shards, or the workspace of a large program.
type txRows interface {
	Apply(*caspaxos.Change) (_ caspaxos.Outcome, ok bool)
	End(caspaxos.Verdict)
	ScanKeys(q partition.Query, yield func(key []byte, sure bool) bool) (stoppedAt []byte, ok bool)
	// Create is partition.Round.Create.
	Create(page []byte)
}

// keyTx are the txRows of a key by itself, which has neither neighbours nor pages.
type keyTx struct{ *caspaxos.Tx }

func (keyTx) ScanKeys(partition.Query, func([]byte, bool) bool) ([]byte, bool) { return nil, false }
func (keyTx) Create([]byte)                                                    {}

// largeTx are the txRows of a large program, which confirms its reads in batches.
type largeTx struct{ *workspace.Workspace }

func (largeTx) Create([]byte) {}

// partitionTx are the txRows of a round of a partition.
type partitionTx struct {
	*caspaxos.Tx
	rows *roundRows
}

func (r partitionTx) Create(page []byte) { r.rows.round.Create(page) }

func (r partitionTx) ScanKeys(q partition.Query, yield func(key []byte, sure bool) bool) ([]byte, bool) {
	large, before := false, r.rows.readBytes
	stoppedAt, err := partition.ScanKeys(q, r.rows.askAgain, r.rows.round.Carried(), r.rows.round, func(key []byte, sure bool) bool {
		large = r.rows.readBytes-before > maxRoundReadBytes
		return !large && yield(key, sure)
	})
	if r.rows.failure = cmp.Or(r.rows.failure, err); large {
		r.End(caspaxos.TooLarge)
	}
	return stoppedAt, !large && err == nil
}

var errProgramEnded = errors.New("the program cannot continue in this round")

// LargeBytes is 0 within a round. A program that needs more than a round offers should end with caspaxos.TooLarge. In a partition it then
// runs again by itself, and may take this much memory.
func (tx *Tx) LargeBytes() int { return tx.largeBytes }

// Get returns a key after the writes of the program so far, with the version and the expiry that clients see. Its kind is record.Value if
// it has a value, which must not be changed.
func (tx *Tx) Get(key []byte) (record.Record, error) {
	if err := checkRawKey(tx.namespace, key, true); err != nil {
		return record.Record{}, err
	}
	o, err := tx.apply(caspaxos.Change{Key: key, Verb: caspaxos.Check})
	return record.Record{Kind: o.Present.Kind, Version: o.Version, ExpiresAt: tx.c.cfg.Clock.ForClients(o.Present.ExpiresAt), Payload: o.Present.Payload}, err
}

// Put keeps the value, and deletes the key if that is nil. The expiry is as in kvv1.BatchOperation, and reclaims as in caspaxos.Change.
func (tx *Tx) Put(key, value []byte, ttlMillis, expiresAtMillis uint64, reclaims bool) error {
	op := kvv1.BatchOperation{Key: key, Delete: true}
	if value != nil {
		op.Value, op.Delete, op.TtlMs, op.ExpiresAtMs = value, false, ttlMillis, expiresAtMillis
	}
	of, err := tx.c.mutationOf(&op, true, tx.topology, tx.namespace)
	if err != nil {
		return withKey(err, key)
	}
	change := tx.c.changeOf(of, tx.topology, tx.namespace)
	if change.Key, change.Reclaims = key, reclaims || op.Delete; tx.readOnly {
		tx.rows.End(caspaxos.Declined)
	}
	_, err = tx.apply(change)
	return err
}

// Create announces the write of a page whose number was never used. That saves a round trip.
func (tx *Tx) Create(page []byte) { tx.rows.Create(page) }

// DeleteSegment deletes a row of a redo log. No log is in use while a program runs, except its own.
func (tx *Tx) DeleteSegment(key []byte) error {
	_, err := tx.apply(caspaxos.Change{Key: key, Verb: caspaxos.Delete})
	return err
}

// Scan yields the keys of users in the range of a query that have values, until yield returns false. An empty end means no end. The limit,
// unless it is 0, is how many the caller expects to need. The range must be within the partition, unless the program crosses shards. stoppedAt is as for partition.ScanKeys.
func (tx *Tx) Scan(q partition.Query, yield func(key []byte) bool) (stoppedAt []byte, err error) {
	p, shared := tx.namespace.Partition.OfRange(q.Start, q.End)
	isWithin := shared && bytes.Equal(partition.HeadKey(p), tx.register)
	if !isWithin && !tx.crosses {
		tx.rows.End(caspaxos.Declined)
		return nil, errProgramEnded
	}
	q.End = tx.namespace.Partition.UserEnd(q.End)
	stoppedAt, ok := tx.rows.ScanKeys(q, func(key []byte, live bool) bool {
		if !live {
			var o caspaxos.Outcome
			o, err = tx.apply(caspaxos.Change{Key: key, Verb: caspaxos.Check})
			live = o.Present.Kind == record.Value
		}
		return err == nil && (!live || yield(key))
	})
	if !ok {
		return nil, errProgramEnded
	}
	return stoppedAt, err
}

// Rule returns the partition rule of the namespace.
func (tx *Tx) Rule() partition.Rule { return tx.namespace.Partition }

// InPartition reports whether the round is that of a partition, and a key belongs to it.
func (tx *Tx) InPartition(key []byte) bool {
	p, shared := tx.namespace.Partition.Of(key)
	return shared && !tx.crosses && bytes.Equal(p, partition.OfHead(tx.register))
}

// Crosses reports whether the program runs within a transaction across shards, and so not at the proposer of its keys.
func (tx *Tx) Crosses() bool { return tx.crosses }

func (tx *Tx) apply(c caspaxos.Change) (caspaxos.Outcome, error) {
	tx.change = c
	o, ok := tx.rows.Apply(&tx.change)
	if !ok {
		return o, errProgramEnded
	}
	return o, nil
}
