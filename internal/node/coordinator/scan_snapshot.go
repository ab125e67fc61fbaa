package coordinator

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/admission"
	"github.com/kvasirdb/kvasir/internal/node/snapshot"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// This file has the reads of snapshots: see rule 8 of internal/core/snapshot/DESIGN.md.

// Snapshot takes a snapshot of a namespace, or keeps one for longer.
func (c *Coordinator) Snapshot(ctx context.Context, r *kvv1.SnapshotRequest) (_ *kvv1.SnapshotResponse, err error) {
	run, a := c.ownGoroutine(ctx), new(admitting(admission.Demand{Kind: admission.Scan, Verb: "snapshot", Keys: 1}))
	if err := a.begin(run, r, Limits{Arrived: time.Now()}); err != nil {
		return nil, err
	}
	defer func() { a.end(err) }()
	_, ns, err := c.namespaceRetry(run, r.GetNamespace())
	if err != nil {
		return nil, err
	}
	if limit := uint64(snapshot.MaxKeep.Milliseconds()); r.GetKeepMs() > limit {
		return nil, badRequest("keep_ms", int(r.GetKeepMs()), int(limit), "a snapshot can be kept for at most 24 hours at a time")
	}
	resp := &kvv1.SnapshotResponse{}
	keep := func(timestamp uint64) error {
		if timestamp == 0 {
			taken, release, err := c.cfg.Snapshots.Take(ctx, ns, snapshot.AllVnodes)
			if err != nil {
				return err
			}
			defer release()
			timestamp = uint64(taken.Timestamp)
		}
		resp.Snapshot = timestamp
		_, err := c.cfg.Snapshots.Keep(ctx, ns, hlc.Timestamp(timestamp), max(time.Duration(r.GetKeepMs())*time.Millisecond, snapshot.UsualKeep))
		return err
	}
	if r.GetSnapshot() != 0 {
		return resp, keep(r.GetSnapshot())
	}
	return resp, errMayRetry(c.readWhole(run, ns, keep))
}

// readFirstPage reads the first page of a scan whose pages must all show one state, with whole transactions.
func (s *scan) readFirstPage() error {
	unread := *s
	return s.c.readWhole(s.run, s.ns, func(timestamp uint64) error {
		*s = unread
		s.page = &kvv1.ScanResponse{}
		if timestamp != 0 {
			return s.readKeptSnapshot(timestamp)
		}
		return s.readNewSnapshot()
	})
}

// readNewSnapshot takes a snapshot, and reads its first page.
func (s *scan) readNewSnapshot() error {
	vnode := snapshot.AllVnodes
	if s.head != nil { // a single page of a partition is one state already
		attempt := *s
		attempt.page = &kvv1.ScanResponse{}
		if err := attempt.readPartition(s.head); err != nil || len(attempt.page.GetResumeToken()) == 0 {
			*s = attempt
			return err
		}
		vnode = s.vnodes[0]
	}
	taken, release, err := s.c.cfg.Snapshots.Take(s.run.ctx, s.ns, vnode)
	if err != nil {
		return err
	}
	defer release()
	if err := s.readSnapshot(taken); err != nil {
		return errMayRetry(err)
	}
	if len(s.page.GetResumeToken()) == 0 {
		s.page.Snapshot = 0 // it ends now
		return nil
	}
	_, err = s.c.cfg.Snapshots.Keep(s.run.ctx, s.ns, taken.Timestamp, snapshot.UsualKeep)
	return errMayRetry(err)
}

// errMayRetry is for a snapshot that was lost before the client has seen any of it. A repeated request takes another one.
func errMayRetry(err error) error {
	if reasonOf(err) != kverror.ReasonSnapshotGone {
		return err
	}
	return kverror.Errorf(codes.Unavailable, kverror.ReasonNoSnapshot, "%s", kverror.AsError(err).Message)
}

// readKeptSnapshot reads a page of the snapshot with a timestamp.
func (s *scan) readKeptSnapshot(timestamp uint64) error {
	var kept *snapshot.Snapshot
	err := s.run.block(func(ctx context.Context) (err error) {
		kept, err = s.c.cfg.Snapshots.Keep(ctx, s.ns, hlc.Timestamp(timestamp), snapshot.UsualKeep)
		return err
	})
	if err != nil {
		return err
	}
	return s.readSnapshot(kept)
}

func (s *scan) readSnapshot(at *snapshot.Snapshot) error {
	s.snapshot, s.nowMilli, s.page.Snapshot = at, at.Timestamp.Millis(), uint64(at.Timestamp)
	return s.readPage()
}

// assignImages is assign for a snapshot.
func (s *scan) assignImages() ([]*part, []asked, error) {
	var parts []*part
	vnodes := make([]asked, len(s.vnodes))
	need := s.snapshot.Quorum
	if mutant.On("snapshot-asks-one") {
		need = 1
	}
	for at, v := range s.vnodes {
		nodes := s.usableReplicas(v)
		if len(nodes) < need {
			return nil, nil, s.errTooFewImages(v)
		}
		for i, node := range nodes[:need] {
			known := slices.IndexFunc(parts, func(p *part) bool { return p.node == node })
			if known < 0 {
				known, parts = len(parts), append(parts, &part{node: node})
			}
			p := parts[known]
			vnodes[at].parts = append(vnodes[at].parts, p)
			if i == 0 || s.needsAllValues {
				p.full = append(p.full, v)
			} else {
				p.header = append(p.header, v)
			}
		}
	}
	return parts, vnodes, nil
}

// usableReplicas returns the nodes with an image of a vnode that may answer, this node first, and the others by how soon they answer.
func (s *scan) usableReplicas(vnode uint32) (nodes []uint64) {
	slots := topology.Convert(s.snapshot.Replicas(vnode), func(node uint64) quorum.Slot { return quorum.Slot{Read: node, Write: [2]uint64{node}} })
	for _, i := range s.c.readOrder(slots) {
		if node := slots[i].Read; s.c.cfg.Peers.Alive(node) && !slices.Contains(s.failed, node) {
			nodes = append(nodes, node)
		}
	}
	return nodes
}

func (s *scan) errTooFewImages(vnode uint32) error {
	s.c.cfg.Snapshots.Forget(s.snapshot)
	replicas := s.snapshot.Replicas(vnode)
	if len(replicas) == 0 {
		return snapshot.ErrGone(s.ns, s.snapshot.Timestamp, "it was taken for a scan of another partition")
	}
	left := slices.DeleteFunc(slices.Clone(replicas), func(node uint64) bool { return s.lostImages[node] != nil })
	if len(left) < s.snapshot.Quorum {
		cause := s.lostImages[replicas[slices.IndexFunc(replicas, func(node uint64) bool { return s.lostImages[node] != nil })]]
		return snapshot.ErrGone(s.ns, s.snapshot.Timestamp, kverror.AsError(cause).Message)
	}
	return kverror.Errorf(codes.Unavailable, kverror.ReasonNotEnoughReplicas, "too few replicas with the snapshot %s of namespace %s are available: try again, or read with a new snapshot",
		s.snapshot.Timestamp, s.ns.Name)
}

// noteLostImage remembers that a node has failed because it no longer has its image.
func (s *scan) noteLostImage(p *part) {
	if reasonOf(p.err) != kverror.ReasonSnapshotGone {
		return
	}
	if s.lostImages == nil {
		s.lostImages = map[uint64]error{}
	}
	s.lostImages[p.node] = p.err
}

// takeGreatest is take for a snapshot, in which the greatest record counts. It reports false if only a header of that was sent.
func (s *scan) takeGreatest(parts []*part, key []byte) (greatest record.Record, whole bool, _ error) {
	whole = true
	for i, p := range parts {
		if len(p.entries) == 0 || !bytes.Equal(p.entries[0].GetKey(), key) {
			continue
		}
		rec, err := record.Decode(p.entries[0].GetRecord())
		if err != nil {
			return rec, false, err
		}
		p.entries = p.entries[1:]
		if record.CompareHeaders(rec, greatest) > 0 {
			greatest, whole = rec, i == 0 || s.needsAllValues || s.req.GetKeysOnly() || rec.Kind != record.Value
		}
	}
	return greatest, whole, nil
}

// readAt returns the record of a key in a snapshot, if it is live there, and a receipt.
func (c *Coordinator) readAt(r *run, ns *topology.Namespace, key []byte, timestamp uint64) (keySnapshot, error) {
	t := c.cfg.Fence.Topology()
	var found record.Record
	s := &scan{
		c: c, run: r, ns: ns, req: &kvv1.ScanRequest{}, page: &kvv1.ScanResponse{}, vnodes: []uint32{t.VnodeOf(ns, key)},
		start: key, end: append(slices.Clip(key), 0), room: 1, roomBytes: usualPageBytes, visit: func(_ []byte, rec record.Record) { found = rec },
	}
	if err := s.readKeptSnapshot(timestamp); err != nil {
		return keySnapshot{}, err
	}
	read := keySnapshot{receipt: &kvv1.Receipt{
		Epoch: t.Epoch, N: uint32(ns.N), Needed: uint32(s.snapshot.Quorum), Acknowledged: uint32(s.snapshot.Quorum), Strength: kvv1.Strength_STRENGTH_STRONG,
		Version: versionProto(found.Written()), Vnode: s.vnodes[0], Coordinator: t.NodeName(c.cfg.Self),
	}}
	if found.IsLive(s.nowMilli) {
		read.value = found
	}
	return read, nil
}

// readAt reads the keys in a snapshot.
func (g *getAllRequest) readAt(r *run, timestamp uint64) ([]keySnapshot, error) {
	read, errs := make([]keySnapshot, len(g.keys)), make([]error, len(g.keys))
	r.each(len(g.keys), func(r *run, i int) { read[i], errs[i] = g.c.readAt(r, g.ns, g.keys[i], timestamp) })
	return read, cmp.Or(errs...)
}
