package coordinator

import (
	"bytes"
	"cmp"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/coordinator/request"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// repeatable is a write that its client may send more than once: see PutRequest.
type repeatable interface {
	GetSince() uint64
	GetAgain() bool
}

// passSince moves the clock past the time that all tries of a write must be later than.
func (c *Coordinator) passSince(r *run, m repeatable) error {
	since := hlc.Timestamp(m.GetSince())
	if c.cfg.Clock.Passed(since) {
		return nil
	}
	if err := c.cfg.Clock.CheckAhead(since); err != nil {
		return kverror.Errorf(codes.Unavailable, kverror.ReasonClockSkew, "the client has its time from a clock that is ahead of this node's: %s",
			kverror.AsError(err).Message).With("field", "since")
	}
	return advanceClock(r, since)
}

// errChanged is the answer to a repeat that would replace a later write.
func errChanged() error {
	return kverror.Errorf(codes.Unavailable, kverror.ReasonOutcomeUnknown,
		"write outcome unknown: an earlier attempt got no answer, and the key may have been written since then; the write was not repeated").With("final", true)
}

// refuseUnnamedRepeat refuses the repeat of a plain write in a namespace that has become conditional. Rounds recognize a repeat only
// by its identifier.
func refuseUnnamedRepeat(m any, attempt *kvv1.Attempt) error {
	if write, ok := m.(repeatable); ok && write.GetAgain() && attempt == nil {
		return errChanged()
	}
	return nil
}

// repeatedWrite is a put or delete that its client has sent before. request.Repeat has the rules.
type repeatedWrite struct {
	key []byte
	// recordWith returns what the write stores if it gets a version.
	recordWith func(record.Version) record.Record
	// record is what to send, unless err says why nothing may be sent.
	record record.Record
	err    error
	// outbid is the time that the next version must exceed, or 0 if the step is decided.
	outbid hlc.Timestamp
}

// maxOutbids bounds how often a repeat reads again because of other repeats of its key.
const maxOutbids = 3

// checkRepeats reads the keys of repeated writes, and decides for each what the replicas are sent.
//
// The versions need no time to start by. A repeat that is late finds what its client has written since, or fences it.
func (v *vnodeWrite) checkRepeats(r *run, ns *topology.Namespace, since hlc.Timestamp, writes []repeatedWrite) error {
	for range maxOutbids {
		for i := range writes {
			version, err := v.c.newVersionIn(ns, r, time.Time{})
			if err != nil {
				return err
			}
			writes[i].record = writes[i].recordWith(version)
			v.fence = version.Time
		}
		r.each(len(writes), func(r *run, i int) { writes[i].err = v.checkRepeat(r, ns, since, &writes[i]) })
		var outbid hlc.Timestamp
		for _, w := range writes {
			outbid = max(outbid, w.outbid)
		}
		if outbid == 0 {
			return nil
		}
		if err := v.c.cfg.Clock.CheckAhead(outbid); err != nil {
			return err
		}
		if err := advanceClock(r, outbid); err != nil {
			return err
		}
	}
	return errChanged()
}

// checkRepeat reads one key. w.record has a new version.
func (v *vnodeWrite) checkRepeat(r *run, ns *topology.Namespace, since hlc.Timestamp, w *repeatedWrite) error {
	w.outbid = 0
	isFlush := v.flushedUntil != 0
	if isFlush {
		since = v.flushedUntil
	}
	k, err := v.readForRepeat(r, ns, w.key, since)
	if err != nil {
		return err
	}
	found := k.winner
	would := w.recordWith(found.Written())
	key := request.KeyState{
		Latest: found.Version.Latest(),
		Same:   record.CompareHeaders(found, would) == 0 && bytes.Equal(found.Payload, would.Payload),
	}
	if isFlush {
		key.Latest = found.Version.Time
	}
	for _, reply := range k.found {
		key.Fence, key.Certificate = max(key.Fence, reply.fence), max(key.Certificate, reply.Certificate)
	}
	repeat := request.Repeat{Since: since, Time: w.record.Version.Time, Deletes: w.record.Kind == record.Tombstone, Renewed: len(v.attempts) > 0}
	switch repeat.Next(key) {
	case request.GiveUp:
		if isFlush {
			return errSpared
		}
		v.c.metrics.unknown.Inc()
		return errChanged()
	case request.Confirm:
		w.record = would
		return v.c.observeTimestamp(r, key.Latest)
	case request.Outbid:
		w.outbid = max(key.Latest, key.Fence)
	}
	return nil
}

// readForRepeat fences a key and reads it. The winner has its payload only if it is later than since.
//
// It asks enough replicas to find every acknowledged write. With a small W that is all of them, and the death of one must not fail
// the write. So those that are alive will do, if they are as many as the write needs.
func (v *vnodeWrite) readForRepeat(r *run, ns *topology.Namespace, key []byte, since hlc.Timestamp) (k *keyRead, err error) {
	job := readJob{
		namespace: ns.Name, key: key, repair: topology.RepairOff, trace: v.trace,
		quorum: quorum.Count(max(ns.Cover().Any(), quorum.Majority.Need(ns.N))), fallback: kvv1.Fallback_FALLBACK_REACHABLE,
	}
	err = retryOnStaleEpoch(r, func() error {
		if k, err = v.c.newRead(r, job); err != nil {
			return err
		}
		defer k.payloads.Done()
		goal := k.namespace.WritesFrom(v.c.regionIn(k.topology, k.namespace), v.quorum)[0]
		if live := setOf(k.order); k.fellBack && !goal.MetBy(live) {
			return shortOf(&goal, live, k.slots, k.topology, v.c.cfg.Peers.Alive)
		}
		k.fence, k.fullAsked = v.fence, true
		if err := k.collect(); err != nil {
			return err
		}
		k.decide()
		if k.winner.Version.Latest() <= since {
			return nil
		}
		return k.fetchFenced()
	})
	return k, err
}

// fetchFenced is fetch, but keeps the fences and certificates of the first replies.
func (k *keyRead) fetchFenced() error {
	first := slices.Clone(k.found)
	err := k.fetch()
	k.found = first
	return err
}

// checkSent is checkRepeats for the operations in p.sent.
func (p *batchPart) checkSent(r *run) []repeatedWrite {
	repeats := make([]repeatedWrite, len(p.sent))
	for i, sent := range p.sent {
		op := p.operations[sent]
		repeats[i] = repeatedWrite{key: op.GetKey(), recordWith: func(v record.Version) record.Record { return p.recordOf(op, v) }}
	}
	err := p.checkRepeats(r, p.ns, hlc.Timestamp(p.request.GetSince()), repeats)
	for i, sent := range p.sent {
		repeats[i].err = cmp.Or(err, repeats[i].err)
		p.versions[sent] = repeats[i].record.Version
	}
	return repeats
}

func (w *repeatedWrite) entry() *replicav1.Entry {
	return &replicav1.Entry{Key: w.key, Record: record.Encode(w.record)}
}

// dropChanged prepares the first attempt of a repeated batch. An operation that may not be sent gets its result here.
func (p *batchPart) dropChanged(r *run, results []*kvv1.BatchResult) {
	repeats := p.checkSent(r)
	p.sent, p.entries = nil, nil
	for i, w := range repeats {
		if w.err == errSpared {
			results[p.indexes[i]] = &kvv1.BatchResult{}
			continue
		}
		if w.err != nil {
			results[p.indexes[i]] = &kvv1.BatchResult{Error: kverror.AsError(w.err).Proto()}
			continue
		}
		p.sent, p.entries = append(p.sent, i), append(p.entries, w.entry())
	}
}

// encodeRepeats returns the entries for a further attempt of a repeated batch.
func (p *batchPart) encodeRepeats() (entries []*replicav1.Entry, _ error) {
	for _, w := range p.checkSent(p.run) {
		if w.err != nil {
			return nil, w.err
		}
		entries = append(entries, w.entry())
	}
	return entries, nil
}

// repeatedChange returns the record to send again if an earlier try has changed the expiry of a value. ok is false if the key has not
// changed since the first try.
func (w *writeRequest) repeatedChange(old record.Record) (_ record.Record, ok bool, _ error) {
	since := hlc.Timestamp(w.GetSince())
	// The time of a change has whole milliseconds, so that of the first try may be below since.
	mayBeOwn := old.Version.Time <= since && old.Version.Changed >= since.Millis()
	switch {
	case !w.GetAgain():
		return record.Record{}, false, nil
	case mayBeOwn && old.ExpiresAt == expiresAt(old.Version.Changed, w.ttlMillis, w.moment, w.ns):
		return old, len(w.write.attempts) == 0, nil
	case old.Version.Latest() > since:
		return record.Record{}, false, errChanged()
	}
	return record.Record{}, false, nil
}
