package coordinator

import (
	"bytes"
	"context"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/localread"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/partition/workspace"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/core/txn"
	"github.com/kvasirdb/kvasir/internal/node/admission"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/slowlog"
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
	r.spent.Add(new(change.times()))
	return d, err
}

// commitInRound applies a transaction whose keys share a partition, or are those of a sharded namespace.
func (q *commitRequest) commitInRound(r *run, tx *txnAttempt) (*kvv1.CommitResponse, error) {
	all := &keyChange{named: tx.changes[0].named, trace: q.trace.about(tx.keys[0]), Change: caspaxos.Change{
		Verb: caspaxos.Commit, Parts: make([]caspaxos.Change, len(tx.keys)), Transaction: tx.id, Sent: tx.changes[0].Sent, Age: hlc.Timestamp(q.GetAge()),
		Ranges: tx.ranges,
	}}
	for i, change := range tx.changes {
		all.Parts[i] = change.Change
		all.Parts[i].Key = tx.keys[i]
	}
	if _, shared := tx.partition(); !shared {
		all.crosses, all.trace = true, nil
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
// advance. Unless the namespace is sharded, they must share a partition, or be one key. A program that uses several shards runs within a
// transaction across these, unless its only key is the head of one. If the program is declined, the reply is nil, and nothing was written. commands is
// how many a client has sent, or 0 for work of the node itself.
// REQUIRES: the namespace is conditional.
func (c *Coordinator) Run(ctx context.Context, ns *topology.Namespace, keys [][]byte, program []byte, commands int, readOnly bool) ([]byte, *kvv1.Receipt, error) {
	return c.runProgram(ctx, ns, keys, program, commands, readOnly, nil)
}

// runProgram is Run. With a session, it first tries a local read.
func (c *Coordinator) runProgram(ctx context.Context, ns *topology.Namespace, keys [][]byte, program []byte, commands int, readOnly bool,
	session *localread.Session,
) (reply []byte, _ *kvv1.Receipt, err error) {
	if commands > 0 && !readOnly && ns.Feed.On() {
		if err := c.Admission.AwaitThrottle(ctx, ns.ID, max(commands, len(keys)), len(program)); err != nil {
			return nil, nil, err
		}
	}
	r := c.ownGoroutine(ctx)
	r.extend()
	a := new(admitting(admission.Demand{
		Kind: admission.Put, Namespace: ns.Name, NamespaceID: ns.ID, Verb: "commands", Bytes: len(program), Arrived: time.Now(),
		Adds: !readOnly, Throttled: true, Patient: true,
	}))
	if readOnly {
		a.Kind = admission.Get
	}
	if commands > 0 {
		a.Keys = max(commands, len(keys))
	}
	if len(keys) > 0 {
		a.Key = keys[0]
	}
	if err := a.enter(r); err != nil {
		return nil, nil, err
	}
	var d decision
	defer func() {
		a.ReplyBytes = len(reply)
		if err == nil && d.Verdict == caspaxos.Aborted {
			a.end(errAborted)
		} else {
			a.end(err)
		}
	}()
	register := partition.HeadKey(nil)
	if len(keys) > 0 {
		register = bytes.Clone(ns.RegisterOf(keys[0]))
	}
	mayCross := ns.IsSharded()
	if len(keys) == 1 && ns.IsSharded() && ns.Partition.IsHead(keys[0]) && commands == 0 {
		keys, mayCross = nil, false
	}
	_, shared := ns.Partition.OfAll(keys)
	crosses := mayCross && !shared && len(keys) > 0
	keys = firstKeys(keys[:min(len(keys), caspaxos.MaxKeys)]) // the program reads the others when it needs them
	for _, key := range keys {
		if err := checkRawKey(ns, key, true); err != nil {
			return nil, nil, err
		}
		if !ns.Partition.Reserves(key) {
			c.noteKey(ns, key, !readOnly)
		}
	}
	if session != nil {
		if reply := c.readLocally(ctx, ns, register, program, session); reply != nil {
			return reply, nil, nil
		}
	}
	if program, err = c.shortened(ctx, ns, register, program); err != nil {
		return nil, nil, err
	}
	route := programRoute{register, topology.Convert(keys, bytes.Clone), crosses}
	var change *keyChange
	for {
		r.extend()
		change = &keyChange{program: program, keys: route.keys, crosses: route.crosses, Change: caspaxos.Change{
			Verb: caspaxos.Run, ReadOnly: readOnly, Transaction: record.Transaction{ID: rand.Uint64()},
		}}
		d, err = c.awaitPatiently(r, ns, route.home, change)
		if err != nil || d.Verdict != caspaxos.Declined || !mayCross || route.crosses {
			break
		}
		route = route.after(ns, d.Secondaries, isAttachment(program))
	}
	if err == nil {
		err = c.refusal(d, ns, "write")
	} else if now := c.cfg.Fence.Topology().Namespace(ns.Name); !change.Sent && now != nil && now.ID != ns.ID {
		err = admission.ErrReplaced
	}
	c.rounds.requests.WithLabelValues(outcomeLabel(err)).Inc()
	if err == nil && isAttachment(d.Reply) {
		if d.Reply, err = c.newRowStore(ctx, ns, route.home).detached(d.Reply); err != nil {
			err = kverror.Errorf(codes.Unavailable, kverror.ReasonOutcomeUnknown, "the command has run, but its reply cannot be fetched (%v): read the keys", err)
		}
	}
	switch {
	case err != nil || d.Verdict == caspaxos.Declined:
		return nil, nil, err
	case len(d.Reply) == 0:
		return nil, nil, kverror.Errorf(codes.Unavailable, kverror.ReasonOutcomeUnknown, "an earlier attempt has run, but its reply is no longer known: read the keys")
	}
	return d.Reply, d.receipt, nil
}

// programRoute says where a program is sent: to the round of its home, or to the coordinator of transactions across shards.
type programRoute struct {
	home    []byte
	keys    [][]byte
	crosses bool
}

// after returns the route of a program that a shard has declined, perhaps because it lacks a key. A script without declared keys first tries
// the shard of that key, unless it is attached to its home.
func (route programRoute) after(ns *topology.Namespace, lacked [][]byte, isAttached bool) programRoute {
	if len(route.keys) == 0 && len(lacked) > 0 && !isAttached {
		return programRoute{home: ns.RegisterOf(lacked[0]), keys: lacked}
	}
	return programRoute{home: route.home, keys: slices.Concat(route.keys, lacked), crosses: true}
}

// errAborted is how the metrics count a program that was ended without an effect. Its client learns why from the reply.
var errAborted = kverror.Errorf(codes.Aborted, "ABORTED", "the program was aborted")

const (
	// outcomeTimeout is how long a node tries to learn the outcome of a program. A pop whose outcome stays unknown may lose its job.
	outcomeTimeout = 15 * time.Second
	// maxBusyWait is how long it waits for a proposer that runs large programs.
	maxBusyWait = 15 * time.Minute
)

// extend gives a run another outcomeTimeout, as far as its context lasts.
func (r *run) extend() {
	r.deadline = time.Now().Add(outcomeTimeout)
	if last, ok := r.ctx.Deadline(); ok {
		r.deadline = earlier(r.deadline, last)
	}
}

// awaitPatiently is await with repetitions. A change that may have taken effect is repeated until the deadline, which moves while the
// proposer says that it is busy.
func (c *Coordinator) awaitPatiently(r *run, ns *topology.Namespace, key []byte, change *keyChange) (decision, error) {
	first := time.Now()
	for pause, began, deadline := 10*time.Millisecond, first, r.deadline; ; pause = min(2*pause, 250*time.Millisecond) {
		r.deadline = time.Now().Add(min(time.Until(deadline), requestTimeout))
		d, err := c.await(r, ns, key, change)
		if kverror.IsBusy(err) && time.Since(first) < maxBusyWait {
			r.extend()
			pause, began, deadline = 10*time.Millisecond, time.Now(), r.deadline
		}
		r.deadline = deadline
		final := !transient(err) && reasonOf(err) != kverror.ReasonOverloaded
		if final || (!change.Sent && time.Since(began) > admission.Patience) {
			return d, err
		}
		if r.sleep(pause); r.err() != nil {
			return d, err
		}
	}
}

// programHost is the round in which programs run.
type programHost interface {
	// rowsOf returns what a program of Config.Interpret works on.
	rowsOf(*caspaxos.Tx) txRows
	// builtIn returns the program of a change that has none for Config.Interpret.
	builtIn(*keyChange) caspaxos.Program
}

// bindPrograms gives the changes with the verb Run, or with ranges, their programs, which can run until cancel is called.
func (o *paxosRound) bindPrograms(host programHost) (cancel context.CancelFunc) {
	var ctx context.Context
	var shared *Tx // they run one after the other
	cancel = func() {}
	for i, c := range o.changes {
		switch {
		case len(c.Ranges) > 0:
			o.moveToPool()
			o.asked[i].Program = func(tx *caspaxos.Tx) (caspaxos.Verdict, []byte) {
				return o.c.compareRanges(c.Ranges, tx, host.rowsOf(tx)), nil
			}
		case c.Verb != caspaxos.Run:
		case c.program == nil:
			o.asked[i].Program = host.builtIn(c)
		default:
			if shared == nil {
				o.moveToPool()
				ctx, cancel = context.WithDeadline(o.ctx, o.deadline)
				shared = &Tx{}
				began := time.Now()
				o.found.Enough = func() bool { return time.Since(began) > maxRoundWork }
			}
			o.asked[i].Program = func(tx *caspaxos.Tx) (caspaxos.Verdict, []byte) {
				*shared = Tx{c: o.c, rows: host.rowsOf(tx), topology: o.prepare.topology, namespace: o.prepare.namespace, register: o.prepare.key}
				defer func(began time.Time) { c.spent.Of[slowlog.Program] += time.Since(began) }(time.Now())
				return o.c.interpret(ctx, c.namespace, c.program, shared)
			}
		}
	}
	return cancel
}

// interpret runs a program on some rows.
func (c *Coordinator) interpret(ctx context.Context, namespace string, program []byte, tx *Tx) (caspaxos.Verdict, []byte) {
	if isAttachment(program) {
		return caspaxos.TooLarge, nil
	}
	verdict, reply := c.cfg.Interpret(ctx, namespace, program, tx)
	if now := c.cfg.Fence.Topology().Namespace(namespace); now == nil || now.ID != tx.namespace.ID {
		return caspaxos.Declined, nil // it may have gone by the settings of the namespace that has the name now
	}
	return verdict, reply
}

// errTooLarge is the error of caspaxos.TooLarge. Clients that repeat a request know by VALUE_TOO_LONG that no attempt has taken effect.
func errTooLarge(verb caspaxos.Verb, t *topology.Topology, ns *topology.Namespace) error {
	code, reason, read := codes.FailedPrecondition, kverror.ReasonValueTooLong, caspaxos.MaxLoadBytes
	if verb == caspaxos.Run {
		code, reason, read = codes.InvalidArgument, kverror.ReasonBadRequest, caspaxos.MaxReadBytes
	}
	return kverror.Errorf(code, reason,
		"a command, script or transaction can use %d keys of a partition, read %d MiB and write %d MiB, counting whole values: nothing was written; do it in smaller parts",
		caspaxos.MaxKeys, read>>20, caspaxos.MaxWriteBytes(t.Settings.ValueBytes(ns))>>20)
}

// errManyWrites is errTooLarge for a large program.
func errManyWrites(limitBytes int) error {
	return kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest,
		"the writes need more than %d MiB of memory, or a member has more than %d MiB with its index: nothing was written; raise the former limit with kvctl config set %s",
		limitBytes>>20, workspace.MaxRowBytes>>20, topology.KeyMaxCommandBytes)
}
