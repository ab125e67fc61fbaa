package coordinator

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/core/txn"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// This file has the requests that use several keys, or one key several times, within one round.

// maxRoundWork is after how long a round makes no further change.
const maxRoundWork = 10 * time.Millisecond

// await submits a change, and returns when it is answered. That is soon after the deadline at the latest, or after a large write that is
// under way then.
func (c *Coordinator) await(r *run, ns *topology.Namespace, key []byte, change *keyChange) (d decision, err error) {
	var answered atomic.Bool
	change.deadline, change.answer = r.deadline, func(result decision, failure error) {
		d, err = result, failure
		answered.Store(true)
		r.wake()
	}
	for c.submit(ns, key, change); !answered.Load(); {
		r.waitForWake()
	}
	return d, err
}

// commitInRound applies a transaction whose keys share a partition.
func (q *commitRequest) commitInRound(r *run, tx *txnAttempt) (*kvv1.CommitResponse, error) {
	all := &keyChange{named: tx.changes[0].named, trace: q.trace.about(tx.keys[0]), Change: caspaxos.Change{
		Verb: caspaxos.Commit, Parts: make([]caspaxos.Change, len(tx.keys)), Transaction: tx.id, Sent: tx.changes[0].Sent, Age: hlc.Timestamp(q.GetAge()),
	}}
	for i, change := range tx.changes {
		all.Parts[i] = change.Change
		all.Parts[i].Key = tx.keys[i]
	}
	d, err := r.c.await(r, tx.namespace, tx.head, all)
	if err != nil {
		return nil, err
	}
	tx.votes = make([]txn.Vote, len(tx.keys))
	if d.Verdict != caspaxos.Applied {
		tx.votes[d.Number].Outcome = d.Outcome
		return nil, q.abortError(tx)
	}
	for i, number := range d.Numbers(all.Parts) {
		tx.votes[i].Verdict, tx.votes[i].Number = caspaxos.Applied, number
	}
	tx.version, tx.receipts = d.Version, []*kvv1.Receipt{d.receipt}
	return q.response(tx)
}

// Run has Config.Interpret run a program within a round, and returns its reply. Its writes take effect at most once. The keys are read in
// advance. They must share a partition, or be one key. If the program is declined, the reply is nil, and nothing was written.
// REQUIRES: the namespace is conditional, and the cluster has topology.LevelFields.
func (c *Coordinator) Run(ctx context.Context, ns *topology.Namespace, keys [][]byte, program []byte, readOnly bool) (reply []byte, _ *kvv1.Receipt, err error) {
	r, a := c.ownGoroutine(ctx), admission{c, opPut, time.Now()}
	for err := c.admit(r.deadline, opPut, a.began); err != nil; err = c.admit(r.deadline, opPut, time.Now()) {
		c.metrics.refused.Inc()
		if r.sleep(rand.N(patience / 10)); time.Since(a.began) > patience || r.err() != nil {
			return nil, nil, err
		}
	}
	defer func() { a.end(err) }()
	for _, key := range keys {
		if err := checkRawKey(ns, key, true); err != nil {
			return nil, nil, err
		}
		if !ns.Partition.Reserves(key) {
			c.noteKey(ns, key, !readOnly)
		}
	}
	register := partition.HeadKey(nil)
	if len(keys) > 0 {
		register = bytes.Clone(ns.RegisterOf(keys[0]))
	}
	change := &keyChange{program: program, keys: topology.Convert(keys, bytes.Clone), Change: caspaxos.Change{Verb: caspaxos.Run, ReadOnly: readOnly, Transaction: record.Transaction{ID: rand.Uint64()}}}
	d, err := c.awaitPatiently(r, ns, register, change)
	if err == nil {
		err = c.refusal(d, "write")
	}
	c.rounds.requests.WithLabelValues(outcomeLabel(err)).Inc()
	switch {
	case err != nil || d.Verdict == caspaxos.Declined:
		return nil, nil, err
	case len(d.Reply) == 0:
		return nil, nil, kverror.Errorf(codes.Unavailable, kverror.ReasonOutcomeUnknown, "an earlier attempt has run, but its reply is no longer known: read the keys")
	}
	return d.Reply, d.receipt, nil
}

// patience is how long a program is repeated after refusals, as the client library would repeat it.
const patience = time.Second

// awaitPatiently is await with repetitions. A change that may have taken effect is repeated until the deadline.
func (c *Coordinator) awaitPatiently(r *run, ns *topology.Namespace, key []byte, change *keyChange) (decision, error) {
	for pause, began, deadline := 10*time.Millisecond, time.Now(), r.deadline; ; pause = min(2*pause, 250*time.Millisecond) {
		r.deadline = time.Now().Add(min(time.Until(deadline), requestTimeout))
		d, err := c.await(r, ns, key, change)
		if r.deadline = deadline; !transient(err) && reasonOf(err) != kverror.ReasonOverloaded || !change.Sent && time.Since(began) > patience {
			return d, err
		}
		if r.sleep(pause); r.err() != nil {
			return d, err
		}
	}
}

// bindPrograms gives the changes with the verb Run their programs.
func (o *paxosRound) bindPrograms() {
	for i, c := range o.changes {
		switch {
		case c.Verb != caspaxos.Run:
		case c.program == nil && o.rows == nil: // see Preempt
			o.asked[i].Program = func(*caspaxos.Tx) (caspaxos.Verdict, []byte) { return caspaxos.Applied, nil }
		case c.program == nil:
			o.asked[i].Program = o.rows.readQuery(c)
		default:
			if o.found.Enough == nil {
				o.moveToPool()
				began := time.Now()
				o.found.Enough = func() bool { return time.Since(began) > maxRoundWork }
			}
			o.asked[i].Program = func(tx *caspaxos.Tx) (caspaxos.Verdict, []byte) {
				ctx, cancel := context.WithDeadline(o.ctx, c.deadline)
				defer cancel()
				verdict, reply := o.c.cfg.Interpret(ctx, c.namespace, c.program, &Tx{tx: tx, round: o})
				if now := o.c.cfg.Fence.Topology().Namespace(c.namespace); now == nil || now.ID != o.at.namespace {
					return caspaxos.Declined, nil // it may have gone by the settings of the namespace that has the name now
				}
				return verdict, reply
			}
		}
	}
}

// Tx is how a program reads and writes, also compound values and their pages. After an error, it should end without being applied.
type Tx struct {
	tx    *caspaxos.Tx
	round *paxosRound
}

var errProgramEnded = errors.New("the program cannot continue in this round")

// Get returns the value of a key, after the writes of the program so far. Its receipt has only the version. It must not be changed.
func (tx *Tx) Get(key []byte) (*kvv1.GetResponse, error) {
	if err := checkRawKey(tx.round.prepare.namespace, key, true); err != nil {
		return nil, err
	}
	o, err := tx.apply(&caspaxos.Change{Key: key, Verb: caspaxos.Check})
	return &kvv1.GetResponse{
		Found: o.Present.Kind == record.Value, Value: o.Present.Payload, ExpiresAtMs: uint64(tx.round.c.cfg.Clock.ForClients(o.Present.ExpiresAt)),
		Receipt: &kvv1.Receipt{Version: versionProto(o.Version)},
	}, err
}

// Write puts or deletes a key. It keeps the value. reclaims is as in caspaxos.Change.
func (tx *Tx) Write(op *kvv1.BatchOperation, reclaims bool) error {
	c, p := tx.round.c, tx.round.prepare
	of, err := c.mutationOf(op, true, p.topology, p.namespace)
	if err != nil {
		return withKey(err, op.GetKey())
	}
	change := c.changeOf(of, p.topology, p.namespace)
	change.Key, change.Reclaims = op.GetKey(), reclaims
	_, err = tx.apply(&change)
	return err
}

// InPartition reports whether the round is that of a partition, and a key belongs to it.
func (tx *Tx) InPartition(key []byte) bool {
	return tx.round.rows != nil && string(tx.round.prepare.namespace.RegisterOf(key)) == tx.round.at.key
}

func (tx *Tx) apply(c *caspaxos.Change) (caspaxos.Outcome, error) {
	o, ok := tx.tx.Apply(c)
	if !ok {
		return o, errProgramEnded
	}
	return o, nil
}

// errTooLarge is the error of caspaxos.TooLarge. Clients that repeat a request know by VALUE_TOO_LONG that no attempt has taken effect.
func errTooLarge(verb caspaxos.Verb, t *topology.Topology) error {
	code, reason, read := codes.FailedPrecondition, kverror.ReasonValueTooLong, caspaxos.MaxLoadBytes
	if verb == caspaxos.Run {
		code, reason, read = codes.InvalidArgument, kverror.ReasonBadRequest, caspaxos.MaxReadBytes
	}
	return kverror.Errorf(code, reason,
		"a command, script or transaction can use %d keys of a partition, read %d MiB and write %d MiB, counting whole values: nothing was written; do it in smaller parts",
		caspaxos.MaxKeys, read>>20, caspaxos.MaxWriteBytes(t.Settings.MaxValueBytes)>>20)
}
