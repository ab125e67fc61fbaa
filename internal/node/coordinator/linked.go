package coordinator

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// This file has what package clusterlink needs of a coordinator.

// newVersionIn is newVersion for an ordinary namespace, which other clusters may write, too.
func (c *Coordinator) newVersionIn(ns *topology.Namespace, r *run, startBy time.Time) (record.Version, error) {
	v, err := c.newVersion(r, startBy)
	if mutant.On("link-without-sites") {
		return v, err
	}
	return v.AtSite(c.cfg.Fence.Topology().Site(ns.ID)), err
}

// checkWritable refuses a client's write of keys that a one-way link brings. Their source would never learn of it.
func checkWritable(job *writeJob) error {
	for l := range job.topology.LinksOf(job.namespace.ID) {
		if !l.Sends && slices.ContainsFunc(job.entries, func(e *replicav1.Entry) bool { return bytes.HasPrefix(e.GetKey(), []byte(l.Prefix)) }) {
			return kverror.Errorf(codes.FailedPrecondition, kverror.ReasonLinked,
				"this key of namespace %s is a copy from cluster %s: write it there, or first run kvctl link rm %[2]s", job.namespace.Name, l.Name)
		}
	}
	return nil
}

func errRestoreLinked(ns *topology.Namespace) error {
	return kverror.Errorf(codes.FailedPrecondition, kverror.ReasonLinked,
		"namespace %s is linked, and other clusters would ignore records with old versions: restore into another namespace", ns.Name)
}

// Join stores records of a linked cluster on a majority of their replicas, unless the namespace has another term by now. It returns those
// that have lost against a write of this cluster.
func (c *Coordinator) Join(ctx context.Context, namespace uint32, term uint64, entries []*replicav1.Entry) (lost []*replicav1.Entry, err error) {
	var writes []*replicatedWrite
	r := c.ownGoroutine(ctx)
	err = retryOnStaleEpoch(r, func() (err error) {
		t := c.cfg.Fence.Topology()
		ns := t.NamespaceByID(namespace)
		if ns == nil || t.Term(namespace) != term {
			return errors.New("the namespace or its links have changed")
		}
		if err := cmp.Or(c.cfg.Refuse(), r.err()); err != nil {
			return err
		}
		if ns.ReadOnly {
			if err := c.checkNothingNew(r, ns, entries); err != nil {
				return err
			}
		}
		byVnode := map[uint32][]*replicav1.Entry{}
		for _, e := range entries {
			v := t.VnodeOf(ns, e.GetKey())
			byVnode[v] = append(byVnode[v], e)
		}
		writes, err = c.storeAsRepairs(ctx, writeJob{topology: t, namespace: ns, goals: ns.Writes(quorum.Majority), linked: true}, byVnode)
		return err
	})
	until := time.Now().Add(maxStragglerWait)
	for _, w := range writes {
		w.awaitStragglers(until)
		indexes, _, _ := w.overtakenEntries()
		for _, i := range indexes {
			lost = append(lost, w.entries[i])
		}
	}
	return lost, err
}

// ScanShare visits a page of the records in a share of the vnodes, also dead ones. No record is older than an acknowledged write. It
// returns the resume token of the next page, or nil.
func (c *Coordinator) ScanShare(ctx context.Context, ns *topology.Namespace, r *kvv1.ScanRequest, of *replicav1.LinkShare, visit func([]byte, record.Record)) ([]byte, error) {
	if err := c.cfg.Refuse(); err != nil {
		return nil, err
	}
	s, err := c.newScan(c.ownGoroutine(ctx), r, ns, quorum.Count(ns.Cover().Any()))
	if err != nil {
		return nil, err
	}
	s.fallback = kvv1.Fallback_FALLBACK_COMPLETE
	s.vnodes = slices.DeleteFunc(s.vnodes, func(v uint32) bool { return v%of.GetShares() != of.GetShare() })
	s.room, s.visit, s.done = usualPageRecords, visit, s.done || len(s.vnodes) == 0
	if err := c.scans.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	defer c.scans.Release(1)
	err = s.readPage()
	return s.page.GetResumeToken(), err
}
