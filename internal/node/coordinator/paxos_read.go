package coordinator

import (
	"context"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// readDecided returns the record of a key that a majority of its slots holds, with the poll that found it. If a write
// is under way, it may have to wait for it, or write the key again itself: otherwise one read could return what only
// some replicas have accepted, and the next one miss it.
func (c *Coordinator) readDecided(r *run, namespace string, key []byte, now hlc.Timestamp, tr *trace) (p *preparePhase, d decision, err error) {
	if _, ns, err := c.namespace(namespace); err == nil && ns.IsRow(key) {
		return c.readRow(r, ns, key, now, tr)
	}
	for tries := 0; ; tries++ {
		err = retryOnStaleEpoch(r, func() error {
			p, d, err = c.readAgreed(r, namespace, key, now, tr)
			return err
		})
		if err != nil {
			return nil, d, err
		}
		if rec := d.record; rec.Kind == record.Value && rec.ExpiresAt != 0 && rec.IsLive(p.now.Millis()) && !mutant.On("expiry-by-one-clock") {
			// Another reader may have been told that the value has expired, by a clock that is ahead. So this one is
			// told the same, and all later ones: a majority of the nodes moves its clock first.
			if latest := p.Found().Clock; !rec.IsLive(latest.Millis()) && latest > now {
				now = latest
				continue
			}
		}
		if d.holders != nil {
			return p, d, nil
		}
		if tries < 2 { // most writes have ended by then
			r.sleep(max(c.Admission.CommitWait(time.Now()), time.Millisecond) << tries)
			continue
		}
		c.rounds.settled.WithLabelValues("get").Inc()
		d, err = c.settle(r, p.topology, p.namespace, key, record.Version{}, tr)
		return p, d, err
	}
}

// readAgreed polls a key once. The decision has no holders if there is none.
func (c *Coordinator) readAgreed(r *run, namespace string, key []byte, now hlc.Timestamp, tr *trace) (*preparePhase, decision, error) {
	t, ns, err := c.namespace(namespace)
	if err != nil {
		return nil, decision{}, err
	}
	if ns.IsRow(key) {
		return nil, decision{}, errSwapped(namespace)
	}
	p, err := c.newPreparePhase(r, t, ns, key, record.Version{}, max(now, hlc.At(c.cfg.Clock.Now())), tr)
	if err != nil {
		return nil, decision{}, err
	}
	if err := p.collect(); err != nil {
		return nil, decision{}, err
	}
	f, ok := p.Agreed()
	if !ok {
		if err := p.collectAll(); err != nil {
			return nil, decision{}, err
		}
		if f, ok = p.Agreed(); !ok {
			return p, decision{}, nil
		}
	}
	d := decision{record: f.Record, full: f.Full, holders: f.Holders, forgotten: f.Forgotten}
	if !f.Full {
		if d.record, err = p.fetch(f); err != nil {
			if kverror.AsError(err).Reason == kverror.ReasonBelowPromise {
				return p, decision{}, nil // there is a newer record by now
			}
			return nil, decision{}, err
		}
		d.full = true
	}
	if len(f.Stale) > 0 && f.Record.Kind != 0 {
		// Only what is decided may be copied: a replica joins it whatever it has promised.
		if w, err := p.newRepair(d, f.Stale, quorum.Goals{}); err == nil {
			c.metrics.repairs.Inc()
			w.send()
		}
	}
	return p, d, nil
}

// settle writes a key again as a round finds it, above some version, and returns what was decided.
func (c *Coordinator) settle(r *run, t *topology.Topology, ns *topology.Namespace, key []byte, above record.Version, tr *trace) (decision, error) {
	return c.awaitRead(r, t, ns, key, &keyChange{Change: caspaxos.Change{Verb: caspaxos.Settle, Version: above}, trace: tr})
}

// awaitRead submits a change that no client has asked to write, and waits for its round.
func (c *Coordinator) awaitRead(r *run, t *topology.Topology, ns *topology.Namespace, key []byte, change *keyChange) (decision, error) {
	type answer struct {
		decision
		err error
	}
	answered := make(chan answer, 1)
	change.deadline, change.answer = r.deadline, func(d decision, err error) {
		answered <- answer{d, err}
		r.wake()
	}
	c.submit(ns, key, change)
	a, err := receive(r, answered)
	if err != nil {
		return decision{}, readFailed(0, quorum.Majority.Need(ns.N), len(t.Slots(t.VnodeOf(ns, key), ns.N)), err)
	}
	return a.decision, a.err
}

// settleLimit is how many keys Settle works on at a time.
var settleLimit = metamorphic.Limit("coordinator.settleLimit", 32, 1)

// Settle brings keys of a conditional namespace, on which replicas differ, to the same record on some nodes. Copying the
// greater record, as in other namespaces, could make one win that was never decided. Settle copies what a majority holds,
// if that is the greatest, and writes the key again otherwise. It returns once all nodes have the result, or a newer
// record. greatest has the greatest version that is known of each key.
func (c *Coordinator) Settle(ctx context.Context, namespace uint32, keys [][]byte, greatest []record.Version, nodes ...uint64) error {
	settling, ctx := errgroup.WithContext(ctx)
	settling.SetLimit(settleLimit)
	for i, key := range keys {
		settling.Go(func() error {
			if err := ctx.Err(); err != nil {
				return err
			}
			_, err := c.settleOn(ctx, namespace, key, greatest[i], nodes)
			return err
		})
	}
	return settling.Wait()
}

func (c *Coordinator) settleOn(ctx context.Context, namespace uint32, key []byte, greatest record.Version, nodes []uint64) (decision, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	t := c.cfg.Fence.Topology()
	ns := t.NamespaceByID(namespace)
	if ns == nil {
		return decision{}, kverror.Errorf(codes.NotFound, "NAMESPACE_NOT_FOUND", "the namespace was dropped")
	}
	r := c.ownGoroutine(ctx)
	p, err := c.newPreparePhase(r, t, ns, key, record.Version{}, hlc.At(c.cfg.Clock.Now()), nil)
	if err != nil {
		return decision{}, err
	}
	if err := p.collectAll(); err != nil {
		if stale, ok := err.(*staleError); ok {
			return decision{}, stale.error
		}
		return decision{}, err
	}
	f, ok := p.Agreed()
	if t.FilledByJoins(ns) && !mutant.On("round-among-joins") { // its greatest record needs no decision
		f, ok = p.Found(), true
	}
	d := decision{record: f.Record, full: f.Full, holders: f.Holders}
	if !ok || greatest.Compare(f.Record.Version) > 0 || record.CompareHeaders(p.Found().Record, f.Record) > 0 {
		c.rounds.settled.WithLabelValues("repair").Inc()
		if d, err = c.settle(r, t, ns, key, greatest, nil); err != nil {
			return decision{}, err
		}
	}
	lacking := slices.DeleteFunc(slices.Clone(nodes), func(n uint64) bool { return slices.Contains(d.holders, n) })
	if len(lacking) == 0 || d.record.Kind == 0 {
		return d, nil
	}
	w, err := p.newRepair(d, lacking, quorum.Goals{})
	if err != nil {
		return decision{}, err
	}
	w.send()
	return d, w.waitAll()
}
