package reporting

import (
	"context"
	"slices"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/snapshot"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// open returns the records that a report reads. The caller must close them.
func (s *Service) open(ctx context.Context, r *kvv1.ReportRequest) (*copySet, error) {
	t := s.cfg.Fence.Topology()
	ns := t.Namespace(r.GetNamespace())
	if ns != nil && r.GetSnapshot() != 0 { // it does not matter what has become of the copies since
		c := &copySet{header: &kvv1.ReportSnapshot{Node: s.cfg.Name, Epoch: t.Epoch, InSync: true}, namespace: ns.ID, rule: ns.Partition}
		c.vnodes = slices.Compact(slices.Sorted(slices.Values(r.GetVnodes())))
		if len(c.vnodes) == 0 {
			c.vnodes = s.copiedVnodes(t, ns)
		}
		c.header.Vnodes = uint32(len(c.vnodes))
		return c, s.openImage(ctx, ns, c, hlc.Timestamp(r.GetSnapshot()))
	}
	c, err := s.selectCopies(r)
	if err != nil {
		return nil, err
	}
	if ns != nil && t.CheckSnapshots(ns) == nil && c.header.GetInSync() && !r.GetNoSnapshot() {
		if err := s.openWhole(ctx, ns, c); err == nil || r.GetMaxStalenessMs() == 0 {
			return c, err
		}
	}
	if ns != nil && t.CheckSnapshots(ns) == nil {
		c.header.InSync = false // it may have parts of transactions
	}
	return c, s.openStore(r, c)
}

// copiedVnodes returns the vnodes of which this node has copies.
func (s *Service) copiedVnodes(t *topology.Topology, ns *topology.Namespace) (vnodes []uint32) {
	for v := range t.Vnodes {
		if _, ok := t.Copy(v, ns.ID, s.cfg.Self); ok {
			vnodes = append(vnodes, v)
		}
	}
	return vnodes
}

// openStore reads the copies as they are now. They were found in sync before, so they have every write that was acknowledged before the
// request (invariant ExactReports).
func (s *Service) openStore(r *kvv1.ReportRequest, c *copySet) (err error) {
	quarantines := &s.cfg.Store.Quarantines
	version := quarantines.Version()
	if c.records, err = s.cfg.Store.Snapshot(); err != nil {
		return storeError(s.cfg.Name, err)
	}
	if !c.unchanged(s.cfg.Fence.Topology(), s.cfg.Self) {
		c.records.Close()
		return kverror.Errorf(codes.FailedPrecondition, kverror.ReasonNotInSync, "the copies of namespace %s on %s changed when the report began: try again", r.GetNamespace(), s.cfg.Name)
	}
	c.nowMillis = s.cfg.Clock.Now()
	c.check = func() error { return quarantines.Check(version, c.namespace, c.vnodes...) }
	return nil
}

// ReadWhole is coordinator.Coordinator.ReadWhole.
type ReadWhole func(_ context.Context, _ *topology.Namespace, read func(snapshot uint64) error) error

// openWhole opens a new snapshot, or the one that a standby has for its readers.
func (s *Service) openWhole(ctx context.Context, ns *topology.Namespace, c *copySet) error {
	closeRecords := func() {
		if c.records != nil {
			c.records.Close()
			c.records = nil
		}
	}
	err := s.readWhole(ctx, ns, func(snapshot uint64) error {
		closeRecords()
		if snapshot != 0 {
			return s.openImage(ctx, ns, c, hlc.Timestamp(snapshot))
		}
		return s.openNewImage(ctx, ns, c)
	})
	if err != nil {
		closeRecords()
	}
	return err
}

func (s *Service) openNewImage(ctx context.Context, ns *topology.Namespace, c *copySet) error {
	taken, release, err := s.snapshots.Take(ctx, ns, snapshot.AllVnodes)
	if err != nil {
		return err
	}
	defer release()
	err = s.openImage(ctx, ns, c, taken.Timestamp)
	if e := kverror.AsError(err); err != nil && e.Reason == kverror.ReasonSnapshotGone { // a copy has fallen out of sync meanwhile
		return kverror.Errorf(codes.Unavailable, kverror.ReasonNoSnapshot, "%s", e.Message)
	}
	return err
}

func (s *Service) openImage(ctx context.Context, ns *topology.Namespace, c *copySet, timestamp hlc.Timestamp) error {
	if _, err := s.snapshots.Keep(ctx, ns, timestamp, snapshot.UsualKeep); err != nil {
		return err
	}
	if ns.Partition.IsKeyspace() { // its other vnodes are empty, and have no images
		used := s.cfg.Fence.Topology().VnodesOf(ns)
		c.vnodes = slices.DeleteFunc(c.vnodes, func(v uint32) bool { return !slices.Contains(used, v) })
	}
	image, err := s.snapshots.Images.At(timestamp, ns.ID, c.vnodes...)
	if len(c.vnodes) == 0 { // all records are on other nodes
		c.records, err = s.cfg.Store.Snapshot()
		c.check = func() error { return nil }
	} else if err == nil {
		c.records, err = image.Snapshot()
		c.check = func() error { return image.Check(nil) }
	}
	if err != nil {
		return snapshot.ErrGone(ns, timestamp, kverror.AsError(err).Message)
	}
	c.nowMillis, c.header.Timestamp, c.header.TakenAtMs = timestamp.Millis(), uint64(timestamp), uint64(s.cfg.Clock.ForClients(timestamp.Millis()))
	return nil
}
