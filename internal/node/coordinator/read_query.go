package coordinator

import (
	"time"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/coordinator/request"
	"github.com/kvasirdb/kvasir/internal/node/fairshare"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// replicaQuery asks the nodes of a key what they hold, by one topology. It is part of keyRead and preparePhase.
type replicaQuery struct {
	c         *Coordinator
	run       *run
	topology  *topology.Topology
	namespace *topology.Namespace
	vnode     uint32
	key       []byte
	slots     []quorum.Slot
	trace     *trace
	// ballot and now are those of a preparePhase.
	ballot record.Version
	now    hlc.Timestamp
	// fence is that of replicav1.Read.
	fence hlc.Timestamp
	// rows, trimHead and skipHead are those of replicav1.Read, if the key is the head of a partition.
	rows               *replicav1.RowQuery
	trimHead, skipHead bool
	// order has the slots that can be asked, the preferred ones first. gathering says how many of them are, asked is how many have
	// been.
	order     []int
	asked     int
	gathering request.Gathering
	began     time.Time
	replies   chan *reply
	// payloads, unless it is nil, counts the values that are here while other slots have not replied.
	payloads *rpc.ReadAhead
	// lastErr is why the last node has failed.
	lastErr error
}

// reply is what a node holds. Its record has kind 0 if there is none, and no payload unless Full is set.
type reply struct {
	caspaxos.Reply
	slot int
	node uint64
	raw  []byte // the encoding of the record
	page *replicav1.RowPage
	// fence is that of replicav1.ReadResult.
	fence hlc.Timestamp
	err   error
}

// setCandidates prepares to ask the slots of order, of which each has at most so many nodes that are asked.
func (i *replicaQuery) setCandidates(order []int, nodes int) {
	i.order, i.asked, i.began, i.replies = order, 0, time.Now(), make(chan *reply, len(order)*nodes)
	i.gathering = request.Gathering{Candidates: len(order), Slow: slowRead, Spare: i.c.spare}
}

// next returns the next slot to ask, and the time.
func (i *replicaQuery) next() (slot int, now time.Time) {
	if now = i.began; i.asked >= i.gathering.Want {
		now = time.Now()
	}
	i.asked++
	return i.order[i.asked-1], now
}

// hedgeDelay returns after how long one of the first n slots is late. This node may be the slowest of them, since it reads the whole record.
func (i *replicaQuery) hedgeDelay(n int) (late time.Duration) {
	for _, slot := range i.order[:n] {
		late = max(late, i.c.latency.hedgeDelay(i.slots[slot].Read))
	}
	return late
}

func (i *replicaQuery) name(node uint64) string { return i.topology.NodeName(node) }

// replicaCall is a call that asks a node. Everything that it needs is in one place, since two or three are made for each
// read.
//
// It has no pointer to its query. A slow replica answers seconds after the read has ended, and all that time the values of the other
// replicas would stay in memory, outside the memory budget.
type replicaCall struct {
	run      *run
	topology *topology.Topology
	trace    *trace
	payloads *rpc.ReadAhead

	reply reply
	sent  time.Time
	to    chan<- *reply
	call  replicav1.Call
	op    replicav1.Call_Read
	read  replicav1.Read
}

// ask asks the node of a reply for the rest of it, which is sent to a channel from any goroutine. The channel must have room
// for it.
func (i *replicaQuery) ask(r reply, now time.Time, to chan<- *reply) {
	if i.trace != nil {
		what := "asks for its header"
		switch {
		case !i.ballot.IsZero():
			what = "asks what it holds, and for a promise to ballot " + i.ballot.String()
		case i.now != 0:
			what = "asks what it holds"
		case r.Full:
			what = "asks for its record"
		}
		i.trace.add(kvv1.TraceEvent_KIND_SENT, i.name(r.node), "%s", what)
	}
	q := &replicaCall{run: i.run, topology: i.topology, trace: i.trace, payloads: i.payloads, reply: r, sent: now, to: to, read: replicav1.Read{
		Namespace: i.namespace.ID, Vnode: i.vnode, Key: i.key, HeaderOnly: !r.Full, Now: uint64(i.now), Fence: uint64(i.fence),
		BallotTime: uint64(i.ballot.Time), BallotIncarnation: i.ballot.Incarnation, Rows: i.rows, TrimHead: i.trimHead, SkipHead: i.skipHead,
	}}
	q.op.Read = &q.read
	q.call.Epoch, q.call.Operation = i.topology.Epoch, &q.op
	if err := i.c.cfg.Peers.Go(r.node, &q.call, i.run.deadline, q.answered); err != nil {
		q.answered(nil, err)
	}
}

// askOne asks a node for the whole record, and waits for that. It makes no promise.
func (i *replicaQuery) askOne(slot int, node uint64) (*reply, error) {
	got, asker := make(chan *reply, 1), *i
	asker.ballot, asker.fence, asker.rows = record.Version{}, 0, nil
	asker.ask(reply{slot: slot, node: node, Reply: caspaxos.Reply{Full: true}}, time.Now(), got)
	r, err := receive(i.run, got)
	if err == nil {
		err = r.err
	}
	return r, err
}

// answered is called once, and does not block.
func (q *replicaCall) answered(answer *replicav1.Reply, err error) {
	c, r, res := q.run.c, &q.reply, answer.GetRead()
	if r.err = err; err == nil {
		r.Certificate, r.Promise, r.Clock = hlc.Timestamp(res.GetCertificate()), hlc.Timestamp(res.GetPromise()), hlc.Timestamp(res.GetClock())
		r.fence = hlc.Timestamp(res.GetFence())
		if r.page = res.GetRows(); res.GetFound() {
			r.raw = res.GetRecord()
			r.Record, r.err = record.Decode(r.raw)
		}
	}
	if r.err == nil {
		c.latency.observe(r.node, time.Since(q.sent))
		q.run.lastReplier.Store(r.node)
		if q.payloads != nil && !q.payloads.Add(q.run.ctx, len(r.raw)+len(r.page.GetRows())) {
			r.Record, r.raw, r.page, r.err = record.Record{}, nil, nil, q.payloads.Err()
		}
	}
	if q.trace != nil {
		name := q.topology.NodeName(r.node)
		switch {
		case r.err != nil:
			q.trace.add(kvv1.TraceEvent_KIND_FAILED, name, "%s", r.err)
		case q.read.GetBallotTime() != 0:
			q.trace.add(kvv1.TraceEvent_KIND_PROMISED, name, "%s", describe(r.Record))
		default:
			q.trace.add(kvv1.TraceEvent_KIND_REPLIED, name, "%s", describe(r.Record))
		}
	}
	good := r.err == nil
	sample := fairshare.Sample{Node: r.node, Bytes: len(r.raw) + len(r.page.GetRows()), Sent: q.sent, Allowance: c.diskAllowance(r.node), Shared: answer.GetShared()}
	q.to <- r
	if good {
		c.cfg.Window.Observe(sample)
	}
	q.run.replied(good)
}

func describe(rec record.Record) string {
	if rec.Kind == 0 {
		return "no record"
	}
	return rec.Kind.String() + " " + rec.Version.String()
}
