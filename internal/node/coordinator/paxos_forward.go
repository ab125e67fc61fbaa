package coordinator

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/admission"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/slowlog"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// The rounds of two nodes refuse each other. So the changes of a partition, programs, and all changes of a namespace that names a region are
// passed to the first live replica. That is no leader: nothing depends on the nodes agreeing on it, and if it fails, the change goes to the
// next one, as a repeated request.

// forward passes a change to another node if that is the better proposer, and reports whether it has. It does not block.
func (c *Coordinator) forward(ns *topology.Namespace, register []byte, change *keyChange) bool {
	hasProposer := ns.Partition.IsHead(register) || change.crosses || change.program != nil || ns.ProposerRegion != ""
	if !hasProposer || change.trace != nil { // only this node can trace a change
		return false
	}
	if c.Proposes(ns, register) || change.Verb == caspaxos.Copy {
		return false
	}
	c.detach(func(r *run) {
		r.deadline = change.deadline
		for failed := []uint64(nil); ; {
			node := c.proposerOf(ns, register, failed)
			if node == c.cfg.Self || change.obsolete(time.Now()) || change.isLate() {
				c.enqueue(ns, register, change)
				return
			}
			switch d, err := c.proposeAt(r, node, ns, register, change); {
			case reasonOf(err) == kverror.ReasonRequestForgotten && !change.named: // the clock has caught up now
			case reasonOf(err) == kverror.ReasonOutcomeUnknown && kverror.AsError(err).RetryAfter > 0:
				change.answer(d, err) // the proposer is overloaded, and a second one would only refuse its rounds
				return
			case transient(err) && time.Until(r.deadline) > answerTime:
				failed = append(failed, node)
			case transient(err):
				change.fail(err)
				return
			default:
				change.answer(d, err)
				return
			}
		}
	})
	return true
}

// transient reports whether a change that has failed may succeed at another node, or later.
func transient(err error) bool {
	return err != nil && kverror.AsError(err).Code == codes.Unavailable && kverror.AsError(err).Details["final"] == ""
}

// Proposes reports whether the changes of a key are passed to this node.
func (c *Coordinator) Proposes(ns *topology.Namespace, key []byte) bool {
	return c.proposerOf(ns, key, nil) == c.cfg.Self
}

// proposerOf returns the first live replica of a key that has not failed, or else this node. Slow replicas come after the others.
func (c *Coordinator) proposerOf(ns *topology.Namespace, key []byte, failed []uint64) uint64 {
	firstSlow := uint64(0)
	for _, s := range c.cfg.Fence.Topology().Proposers(ns, key) {
		if s.Read == 0 || !c.cfg.Peers.Alive(s.Read) || slices.Contains(failed, s.Read) {
			continue
		}
		if !c.cfg.Slow(s.Read) {
			return s.Read
		}
		firstSlow = cmp.Or(firstSlow, s.Read)
	}
	return cmp.Or(firstSlow, c.cfg.Self)
}

// answerTime is how much earlier than the sender a proposer gives up, so that the sender learns why.
const answerTime = 50 * time.Millisecond

// proposeAt has a node apply a change. It sets change.Sent if a replica may have accepted that.
func (c *Coordinator) proposeAt(r *run, node uint64, ns *topology.Namespace, register []byte, change *keyChange) (decision, error) {
	now, err := tick(r)
	if err != nil {
		return decision{}, unavailable(err)
	}
	if !change.named && !change.Sent {
		change.Since = now
	}
	left := max(time.Until(r.deadline), 0)
	call := &replicav1.Call{Epoch: c.cfg.Fence.Topology().Epoch, Operation: &replicav1.Call_Propose{Propose: &replicav1.Propose{
		Namespace: ns.ID, Register: register, Change: changeProto(change.Change), WriteQuorum: change.quorum.String(), Now: uint64(now),
		TimeoutMs: uint32((left - min(left/10, answerTime)).Milliseconds()), Program: change.program, Keys: change.keys, Query: change.query.Proto(), Flush: change.flush,
		NamespaceName: ns.Name, Resolved: topology.Convert(change.resolved, transactionProto), StartByMs: c.toWall(change.startBy),
	}}}
	results := make(chan *replicav1.ProposeResult, 1)
	done := func(reply *replicav1.Reply, err error) {
		res := reply.GetPropose()
		if e := kverror.AsError(err); err != nil {
			res = &replicav1.ProposeResult{Failure: unavailable(err).Proto(), Sent: !e.NothingDone() && e.Reason != kverror.ReasonUnknownOperation}
		}
		results <- res
		r.wake()
	}
	if err := c.cfg.Peers.Go(node, call, r.deadline, done); err != nil {
		return decision{}, unavailable(err)
	}
	sent := time.Now()
	res, err := receive(r, results)
	there := slowlog.FromMicros(res.GetSpentUs(), res.GetSlowest())
	change.spent.Add(&there)
	change.spent.AddReplica(node, max(time.Since(sent)-there.Sum(), 0), 0)
	if change.Sent = change.Sent || (err != nil || res.GetSent()) && !mutant.On("forwarded-as-new"); err == nil {
		err = c.cfg.Clock.CheckAhead(hlc.Timestamp(res.GetNow()))
	}
	if err == nil {
		err = advanceClock(r, hlc.Timestamp(res.GetNow()))
	}
	switch {
	case err != nil:
		// The outcome is lost with this error. A transaction across shards that has succeeded at once does not count as sent.
		change.Sent = change.Sent || (res != nil && res.GetFailure() == nil)
		return decision{}, unavailable(err)
	case res.GetFailure() != nil:
		return decision{}, kverror.FromProto(res.GetFailure())
	}
	return decisionFromProto(res)
}

// unavailable is the error of a change that a node could not be asked for, or that it would not take.
func unavailable(err error) *kverror.Error {
	return kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "the replica that runs the rounds has not taken the request: %s", kverror.AsError(err).Message)
}

// Propose applies a change that another node has passed on, and has admitted. It does not block. done is called once, and must not block.
func (c *Coordinator) Propose(epoch uint64, op *replicav1.Propose, done func(*replicav1.ProposeResult)) {
	if err := c.cfg.Refuse(); err != nil {
		done(&replicav1.ProposeResult{Failure: unavailable(err).Proto()})
		return
	}
	for _, t := range op.GetResolved() {
		c.resolved.add(transactionOf(t))
	}
	change := &keyChange{
		Change: changeFromProto(op.GetChange()), named: true, deadline: time.Now().Add(time.Duration(op.GetTimeoutMs()) * time.Millisecond),
		namespace: op.GetNamespaceName(), program: op.GetProgram(), keys: op.GetKeys(), query: partition.QueryFromProto(op.GetQuery()), flush: op.GetFlush(),
		submittedAt: time.Now(), startBy: c.fromWall(op.GetStartByMs()),
	}
	change.answer = func(d decision, err error) {
		res := &replicav1.ProposeResult{Failure: kverror.AsError(err).Proto()}
		if err == nil {
			res = decisionProto(d, change.settles())
		}
		if t := change.times(); t.Sum() >= slowlog.Noticeable {
			res.SpentUs, res.Slowest = t.Micros(), t.Slowest
		}
		res.Sent, res.Now = change.Sent, uint64(c.cfg.Clock.Last())
		done(res)
	}
	c.detach(func(r *run) {
		ns, err := c.catchUpWithSender(r, epoch, op)
		if err == nil {
			change.quorum, err = c.quorumOf("write_quorum", op.GetWriteQuorum(), ns)
		}
		if err != nil {
			change.answer(decision{}, unavailable(err))
			return
		}
		c.enqueue(ns, op.GetRegister(), change)
	})
}

// catchUpWithSender brings this node up to the epoch and the clock of a node that passes a change on, and returns the namespace.
func (c *Coordinator) catchUpWithSender(r *run, epoch uint64, op *replicav1.Propose) (*topology.Namespace, error) {
	if err := c.catchUpWithClient(r, admission.Put, &kvv1.PutRequest{Epoch: epoch, Token: op.GetNow()}); err != nil {
		return nil, err
	}
	ns := c.cfg.Fence.Topology().NamespaceByID(op.GetNamespace())
	if ns == nil {
		return nil, errors.New("the namespace was dropped")
	}
	return ns, c.cfg.Clock.MayCoordinate()
}

func transactionProto(t record.Transaction) *replicav1.Transaction {
	return &replicav1.Transaction{Id: t.ID, Contents: t.Contents, Since: uint64(t.Since)}
}

func transactionOf(pb *replicav1.Transaction) record.Transaction {
	return record.Transaction{ID: pb.GetId(), Contents: pb.GetContents(), Since: hlc.Timestamp(pb.GetSince())}
}

func changeProto(c caspaxos.Change) *replicav1.Change {
	return &replicav1.Change{
		Key: c.Key, Verb: uint32(c.Verb), When: uint32(c.When), Version: versionProto(c.Version), ExpiresAt: c.ExpiresAt, Value: c.Value, By: c.By,
		ExpiryAfter: c.Expiry.After, ExpiryAt: c.Expiry.At, KeepExpiry: c.KeepExpiry, MaxValue: uint32(c.MaxValue),
		Transaction: transactionProto(c.Transaction), Sent: c.Sent,
		Step: uint32(c.Step), Age: uint64(c.Age), Primary: c.Primary, Secondaries: c.Secondaries, Parts: topology.Convert(c.Parts, changeProto), ReadOnly: c.ReadOnly,
		Equals: c.Equals, AtLeast: c.Bounds.Least, AtMost: c.Bounds.Most, Ranges: topology.Convert(c.Ranges, rangeProto),
	}
}

func changeFromProto(pb *replicav1.Change) caspaxos.Change {
	return caspaxos.Change{
		Key: pb.GetKey(), Verb: caspaxos.Verb(pb.GetVerb()), When: caspaxos.When(pb.GetWhen()), Version: versionOf(pb.GetVersion()), ExpiresAt: pb.GetExpiresAt(),
		Value: pb.GetValue(), By: pb.GetBy(), Expiry: caspaxos.Expiry{After: pb.GetExpiryAfter(), At: pb.GetExpiryAt()}, KeepExpiry: pb.GetKeepExpiry(),
		MaxValue: int(pb.GetMaxValue()), Transaction: transactionOf(pb.GetTransaction()),
		Sent: pb.GetSent(), Step: caspaxos.Step(pb.GetStep()), Age: hlc.Timestamp(pb.GetAge()), Primary: pb.GetPrimary(), Secondaries: pb.GetSecondaries(),
		Parts: topology.Convert(pb.GetParts(), changeFromProto), ReadOnly: pb.GetReadOnly(),
		Equals: pb.GetEquals(), Bounds: caspaxos.Bounds{Least: pb.GetAtLeast(), Most: pb.GetAtMost()}, Ranges: topology.Convert(pb.GetRanges(), rangeFromProto),
	}
}

func rangeProto(r caspaxos.ScannedRange) *replicav1.ScannedRange {
	return &replicav1.ScannedRange{Start: r.Start, End: r.End, Records: uint32(r.Records), Digest: r.Digest}
}

func rangeFromProto(pb *replicav1.ScannedRange) caspaxos.ScannedRange {
	return caspaxos.ScannedRange{Start: pb.GetStart(), End: pb.GetEnd(), Records: int(pb.GetRecords()), Digest: pb.GetDigest()}
}

func decisionProto(d decision, withRecord bool) *replicav1.ProposeResult {
	res := &replicav1.ProposeResult{
		Verdict: uint32(d.Verdict), Version: versionProto(d.Version), Number: d.Number, Repeated: d.Repeated, Secondaries: d.Secondaries, Reply: d.Reply, Receipt: d.receipt,
	}
	if present := d.Present; present.Kind != 0 && d.Verdict != caspaxos.Applied {
		present.Ledger = &record.Ledger{Written: present.Written()}
		res.Present = record.Encode(present)
	}
	if withRecord && d.record.Kind != 0 {
		res.Record, res.Holders = record.Encode(d.record), d.holders
	}
	if p := d.rows; p != nil {
		res.Rows, res.Ballot, res.Clock, res.Forgotten = &replicav1.RowPage{Rows: p.Rows.Encode(), Last: p.Last}, uint64(p.now), uint64(p.clock), uint64(p.forgotten)
	}
	return res
}

func decisionFromProto(res *replicav1.ProposeResult) (d decision, err error) {
	d = decision{receipt: res.GetReceipt(), full: true, holders: res.GetHolders(), Outcome: caspaxos.Outcome{
		Verdict: caspaxos.Verdict(res.GetVerdict()), Version: versionOf(res.GetVersion()), Number: res.GetNumber(), Repeated: res.GetRepeated(),
		Secondaries: res.GetSecondaries(), Reply: res.GetReply(),
	}}
	if len(res.GetPresent()) > 0 {
		d.Present, err = record.Decode(res.GetPresent())
	}
	if len(res.GetRecord()) > 0 && err == nil {
		d.record, err = record.Decode(res.GetRecord())
	}
	if page := res.GetRows(); page != nil && err == nil {
		d.rows = &partitionPage{now: hlc.Timestamp(res.GetBallot()), clock: hlc.Timestamp(res.GetClock()), forgotten: hlc.Timestamp(res.GetForgotten())}
		d.rows.Last = page.GetLast()
		d.rows.Rows, err = partition.DecodeRows(page.GetRows())
	}
	return d, err
}
