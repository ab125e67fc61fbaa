package clusterlink

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// maxWait is how long a record from the future may have to wait without the link counting as stalled.
const maxWait = time.Hour

// store joins changes of the peer into this cluster. It tries until ctx ends. Changes up to seen may be repeats, and count as no conflicts.
func (p *puller) store(ctx context.Context, changes []*kvv1.Change, seen hlc.Timestamp) error {
	newest := hlc.Timestamp(0)
	for _, c := range changes {
		if c.WithoutValue || !bytes.HasPrefix(c.Key, []byte(p.link.Prefix)) {
			return fmt.Errorf("a change has no value, or does not belong to the link%s", resetAdvice(p.link))
		}
		newest = max(newest, versionOf(c).Latest())
	}
	for len(changes) > 0 && ctx.Err() == nil {
		// Rule 10: a version from the future would move the clocks of the replicas, and stop their writes.
		if early := time.Duration(newest.Millis()-p.cfg.Clock.Now()) * time.Millisecond; early > 0 && !mutant.On("link-takes-the-future") {
			if early > maxWait {
				p.hindered(fmt.Sprintf("a write of %s is %s ahead of the clocks here, and holds up all later ones: check the clocks", p.link.Name, early.Round(time.Minute)))
			}
			sleep(ctx, min(early, time.Second))
			continue
		}
		var err error
		if changes, err = p.window.joinFirst(changes, func(some []*kvv1.Change) error { return p.join(ctx, some, seen) }); err != nil {
			p.hindered(fmt.Sprintf("the records of %s cannot be stored: %s", p.link.Name, err))
			sleep(ctx, retryPause)
		}
	}
	if len(changes) > 0 {
		return ctx.Err()
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.checkpoint.Newest = max(p.mu.checkpoint.Newest, uint64(newest))
	return nil
}

// join makes one attempt. If that succeeds, it counts the records and the conflicts.
func (p *puller) join(ctx context.Context, changes []*kvv1.Change, seen hlc.Timestamp) error {
	p.mu.Lock()
	complete, leaseEnd := p.mu.complete, p.mu.leaseEnd
	p.mu.Unlock()
	ctx, cancel := context.WithDeadline(ctx, leaseEnd)
	defer cancel()
	if err := p.cfg.Clock.CheckOffset(); err != nil {
		return err
	}
	lost, err := p.cfg.Coordinator.Join(ctx, p.link.NamespaceID, p.link.Term, entriesOf(changes, complete, p.cfg.Clock))
	if err != nil {
		return err
	}
	var kept []*replicav1.Entry
	conflicts := 0
	for _, e := range lost {
		rec, _ := record.Decode(e.Record) // entriesOf has encoded it
		if site := rec.Version.Site(); rec.Version.Time <= seen || site != p.link.PeerSite && site != 0 {
			continue
		}
		if conflicts++; p.link.KeepConflicts > 0 && rec.Kind == record.Value {
			kept = append(kept, p.setAside(e.Key, rec))
		}
	}
	if err := p.keep(ctx, kept); err != nil {
		return err
	}
	p.metrics.records.WithLabelValues(p.link.Name, p.link.Namespace).Add(float64(len(changes)))
	p.metrics.conflicts.WithLabelValues(p.link.Name, p.link.Namespace).Add(float64(conflicts))
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.checkpoint.Conflicts += uint64(conflicts)
	return nil
}

func versionOf(c *kvv1.Change) record.Version {
	v := c.GetVersion()
	return record.Version{Time: hlc.Timestamp(v.GetTimestamp()), Incarnation: v.GetIncarnation(), Changed: int64(v.GetChangedMs())}
}

// entriesOf returns changes as records with the same versions (rule 1). It leaves out what is known to have arrived before (rule 6).
func entriesOf(changes []*kvv1.Change, complete hlc.Timestamp, clock *replica.Clock) []*replicav1.Entry {
	entries := make([]*replicav1.Entry, 0, len(changes))
	for _, c := range changes {
		rec := record.Record{Kind: record.Tombstone, Version: versionOf(c)}
		if !mayFollow(rec.Version, complete) && !mutant.On("link-takes-repeats") {
			continue
		}
		if mutant.On("link-renews-versions") {
			rec.Version.Time, _ = clock.Tick()
		}
		if !c.Deleted {
			rec.Kind, rec.Payload, rec.ExpiresAt = record.Value, c.Value, clock.FromClients(int64(c.ExpiresAtMs))
		}
		entries = append(entries, &replicav1.Entry{Key: c.Key, Record: record.Encode(rec)})
	}
	return entries
}

// setAside returns the record that keeps a value which has lost a conflict. Its key is KEY@LINK@VERSION, so a repeat changes nothing.
func (p *puller) setAside(key []byte, lost record.Record) *replicav1.Entry {
	suffix, now := fmt.Appendf(nil, "@%s@%s", p.link.Name, lost.Version), p.now()
	return &replicav1.Entry{
		Key: slices.Concat(key[:min(len(key), topology.MaxKeyBytes-len(suffix))], suffix),
		Record: record.Encode(record.Record{
			Kind: record.Value, Version: record.Version{Time: now, Incarnation: p.cfg.Self}, Payload: lost.Payload,
			ExpiresAt: now.Millis() + p.link.KeepConflicts.Milliseconds(),
		}),
	}
}

func (p *puller) keep(ctx context.Context, conflicts []*replicav1.Entry) error {
	if len(conflicts) == 0 {
		return nil
	}
	t, name := p.cfg.Topology(), topology.ConflictsOf(p.link.Namespace)
	ns := t.Namespace(name)
	if ns == nil {
		return fmt.Errorf("the namespace for conflicts is missing: run kvctl namespace create %s", name)
	}
	_, err := p.cfg.Coordinator.Join(ctx, ns.ID, t.Term(ns.ID), conflicts)
	return err
}
