package coordinator

import (
	"cmp"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/assert"
	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// preparePhase is phase 1 of a Paxos round: it asks the nodes of a key what they hold, and to promise that they accept no lower ballot.
// Without a ballot it is a plain quorum read.
type preparePhase struct {
	replicaQuery
	*caspaxos.Poll
	// need is a majority of the slots.
	need   int
	nodes  []uint64 // that have been asked
	failed []uint64
	// wantsValue is set until a node has been asked for the whole record.
	wantsValue bool
	// pages are the replies, if they have rows of a partition.
	pages []*reply
}

// newPreparePhase sets up the phase by one topology. The zero ballot asks for no promise. now is the time at which expiry is evaluated,
// and the nodes' clocks advance to it.
func (c *Coordinator) newPreparePhase(r *run, t *topology.Topology, ns *topology.Namespace, key []byte, ballot record.Version, now hlc.Timestamp, tr *trace) (*preparePhase, error) {
	if assert.On {
		own := t.NamespaceByID(ns.ID)
		assert.That(own == nil || own.N == ns.N, "a majority is one of the epoch's replicas", ns.Name, ns.N, t.Epoch)
	}
	v := t.VnodeOf(ns, key)
	p := &preparePhase{need: quorum.Majority.Need(ns.N), wantsValue: true, replicaQuery: replicaQuery{
		c: c, run: r, topology: t, namespace: ns, vnode: v, key: key, slots: t.Slots(v, ns.N), trace: tr, ballot: ballot, now: max(now, ballot.Time),
		payloads: r.payloads,
	}}
	p.Poll = caspaxos.NewPoll(p.slots, p.need)
	order := c.readOrder(p.slots)
	for i, s := range p.slots {
		if s.Read == 0 && mutant.On("unfilled-votes") {
			order = append(order, i)
		}
	}
	if len(order) < p.need {
		c.metrics.notEnough.Inc()
		return nil, notEnough(len(order), p.need, p.slots, t, c.cfg.Peers.Alive)
	}
	if mutant.On("round-without-promise") {
		p.ballot = record.Version{}
	}
	p.setCandidates(order, 2)
	p.gathering.Want, p.gathering.Spare, p.gathering.Late = p.need, always, p.hedgeDelay(p.need)
	return p, nil
}

func always() bool { return true }

// collect returns when a majority of the slots has replied.
func (p *preparePhase) collect() error {
	enough, err := p.run.gather(&p.gathering, p.began, p.askNext, p.take)
	if enough || err != nil && p.run.err() == nil {
		return err
	}
	return readFailed(p.Replied().Len(), p.need, len(p.slots), cmp.Or(err, p.lastErr))
}

// collectAll asks all slots, and returns when they have replied or failed, or a moment after a majority has.
func (p *preparePhase) collectAll() error {
	p.gathering.All, p.gathering.Slow = true, time.Since(p.began)+slowRead
	return p.collect()
}

// take notes the replies that have come, and returns how many slots have replied and failed. A slot that moves needs the
// replies of both its nodes.
func (p *preparePhase) take() (replied, failed int, _ error) {
	for len(p.replies) > 0 {
		r := <-p.replies
		switch {
		case r.err == nil:
			if p.rows != nil {
				p.pages = append(p.pages, r)
			}
			held := r.Reply
			held.Full = held.Full || p.trimHead
			p.Add(r.node, held)
		case kverror.NewerEpoch(r.err) > 0:
			return 0, 0, &staleError{r.err, kverror.NewerEpoch(r.err), r.node}
		case kverror.AsError(r.err).Reason == kverror.ReasonBelowPromise:
			return 0, 0, r.err
		default:
			p.failed, p.lastErr = append(p.failed, r.node), r.err
		}
	}
	return p.Replied().Len(), p.failedSlots(), nil
}

func (p *preparePhase) failedSlots() (n int) {
	for _, i := range p.order[:p.asked] {
		if slices.ContainsFunc(p.slots[i].Write[:], func(n uint64) bool { return slices.Contains(p.failed, n) }) {
			n++
		}
	}
	return n
}

// askNext asks all nodes of the next slot.
func (p *preparePhase) askNext(bool) {
	i, now := p.next()
	for _, n := range p.slots[i].Write {
		if n != 0 && !slices.Contains(p.nodes, n) {
			p.nodes = append(p.nodes, n)
			full := p.skipHead || p.wantsValue && n == p.slots[i].Read
			p.wantsValue = p.wantsValue && !full
			p.ask(reply{slot: i, node: n, Reply: caspaxos.Reply{Full: full}}, now, p.replies)
		}
	}
}

// fetch gets the value of a record of which only the header was found. The error is that of a refused ballot if the
// holders have a newer record by now.
func (p *preparePhase) fetch(f caspaxos.Found) (record.Record, error) {
	var lastErr error
	for _, n := range f.Holders {
		r, err := p.askOne(0, n)
		switch {
		case p.run.err() != nil && err != nil:
			return record.Record{}, readFailed(0, 1, len(p.slots), err)
		case err != nil:
			lastErr = err
		case record.CompareHeaders(r.Record, f.Record) == 0:
			return r.Record, nil
		default:
			e := kverror.Errorf(codes.Aborted, kverror.ReasonBelowPromise, "%s has a newer record by now", p.name(n))
			e.Promise = uint64(r.Record.Version.Time)
			lastErr = e
		}
	}
	return record.Record{}, lastErr
}

// newRepair prepares a write that brings a decided record to nodes that may lack it, whatever these have promised. The
// caller must call send.
func (p *preparePhase) newRepair(d decision, targets []uint64, goals quorum.Goals) (*replicatedWrite, error) {
	if !d.full {
		var err error
		if d.record, err = p.fetch(caspaxos.Found{Record: d.record, Holders: d.holders}); err != nil {
			return nil, err
		}
	}
	return p.c.newWrite(writeJob{
		topology: p.topology, namespace: p.namespace, vnode: p.vnode, trace: p.trace, goals: goals, holders: d.holders, targets: targets,
		entries: []*replicav1.Entry{{Key: p.key, Record: record.Encode(d.record)}}, source: replicav1.Source_SOURCE_REPAIR, readAt: p.now, run: p.run,
	})
}

// receipt says what an answer is based on that needed no write.
func (p *preparePhase) receipt(v record.Version) *kvv1.Receipt {
	replied := p.Replied()
	return &kvv1.Receipt{
		Epoch: p.topology.Epoch, N: uint32(p.namespace.N), Needed: uint32(p.need),
		Acknowledged: uint32(replied.Len()), Regions: p.namespace.Layout.Names(replied),
		Strength: kvv1.Strength_STRENGTH_STRONG, Version: versionProto(v), Vnode: p.vnode, Coordinator: p.topology.NodeName(p.c.cfg.Self),
	}
}
