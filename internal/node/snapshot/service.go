package snapshot

import (
	"bytes"
	"context"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/snapshot"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// This file implements replicav1.ImageServiceServer.

// pageBytes is after how many bytes of records a message takes no further one.
const pageBytes = 2 << 20

// Capture holds back the writes of a namespace, and makes an image of the store.
func (s *Images) Capture(ctx context.Context, r *replicav1.CaptureRequest) (*replicav1.CaptureResponse, error) {
	if err := s.cfg.Refuse(); err != nil {
		return nil, err
	}
	if r.GetEpoch() > s.cfg.Topology().Epoch {
		if err := s.cfg.Refresh(ctx, r.GetEpoch(), 0); err != nil {
			return nil, err
		}
	}
	if !s.backfilled.Load() {
		return nil, kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "%s is still looking for unfinished transactions from before its upgrade: try again later", s.name())
	}
	store := s.cfg.Store
	im := &Image{store: store, request: r, quarantines: store.Quarantines.Version(), writes: store.Writes(), released: make(chan struct{}), parents: snapshot.Parents{}}
	if err := s.checkReplicas(im); err != nil {
		return nil, err
	}
	s.makeRoom()
	if err := s.beginHold(im); err != nil {
		return nil, err
	}
	stored := store.Capture()
	pending := store.Pending.Of(r.GetNamespace(), r.GetVnodes())
	s.mu.Lock()
	im.Image, im.pending = stored, pending
	holds := im.holds
	s.mu.Unlock()
	if !holds {
		s.discard(im)
		return nil, s.errHoldEnded()
	}
	return &replicav1.CaptureResponse{}, nil
}

// checkReplicas returns an error if the replicas of an image's vnodes are no longer those by which it was asked for.
func (s *Images) checkReplicas(im *Image) error {
	t, r := s.cfg.Topology(), im.request
	ns := t.NamespaceByID(r.GetNamespace())
	changed := func(v uint32) bool { return int(v) >= len(t.Ring) || t.Ring[v].ChangedEpoch > r.GetEpoch() }
	if ns == nil || ns.ChangedEpoch > r.GetEpoch() || slices.ContainsFunc(r.GetVnodes(), changed) {
		e := kverror.Errorf(codes.FailedPrecondition, kverror.ReasonStaleEpoch, "the namespace or its replicas have changed since epoch %s", topology.EpochString(r.GetEpoch()))
		e.Epoch = t.Epoch
		return e
	}
	return im.Check(nil)
}

func (s *Images) beginHold(im *Image) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.closed {
		return kverror.Errorf(codes.Unavailable, kverror.ReasonStopping, "%s is stopping", s.name())
	}
	im.holds, im.until = true, time.Now().Add(firstKeep)
	im.holdTimer = time.AfterFunc(time.Duration(im.request.GetHoldMs())*time.Millisecond, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		im.endHold()
	})
	s.mu.byID[im.request.GetId()], s.mu.capturing[im.request.GetId()] = im, im
	s.unpublished.Store(int64(len(s.mu.capturing)))
	return nil
}

func (s *Images) errHoldEnded() error {
	return kverror.Errorf(codes.Unavailable, kverror.ReasonTooLate, "%s could not hold its writes back until the other replicas had answered", s.name())
}

// captured returns an image that is not published yet.
func (s *Images) captured(id uint64) (*Image, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if im := s.mu.capturing[id]; im != nil && im.Image != nil {
		return im, nil
	}
	return nil, gone("%s has lost its image", s.name())
}

// Release ends the hold of an image, and returns when the image is on disk.
func (s *Images) Release(_ context.Context, r *replicav1.ReleaseRequest) (*replicav1.ReleaseResponse, error) {
	im, err := s.captured(r.GetId())
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	held, pending := im.endHold(), im.pending
	im.pending = nil
	s.mu.Unlock()
	if !held {
		return nil, s.errHoldEnded()
	}
	if err := s.checkReplicas(im); err != nil {
		return nil, err
	}
	if err := s.cfg.Store.AwaitSyncs(); err != nil {
		return nil, err
	}
	return &replicav1.ReleaseResponse{Pending: pending, Clock: uint64(max(s.cfg.Clock.Last(), hlc.At(s.cfg.Clock.Now())))}, nil
}

// vnodeOf returns a function that gives the vnodes of an image's keys.
func (s *Images) vnodeOf(im *Image) (func(key []byte) uint32, error) {
	t := s.cfg.Topology()
	ns := t.NamespaceByID(im.request.GetNamespace())
	if ns == nil {
		return nil, gone("the namespace was dropped")
	}
	return func(key []byte) uint32 { return t.VnodeOf(ns, key) }, nil
}

// Lookup reads records of an image that is not published yet.
func (s *Images) Lookup(_ context.Context, r *replicav1.LookupRequest) (*replicav1.LookupResponse, error) {
	im, err := s.captured(r.GetId())
	if err != nil {
		return nil, err
	}
	vnodeOf, err := s.vnodeOf(im)
	resp := &replicav1.LookupResponse{}
	for i, size := 0, 0; i < len(r.GetKeys()) && size < pageBytes && err == nil; i++ {
		key := r.GetKeys()[i]
		var encoded []byte
		encoded, err = im.Get(storage.Place{Namespace: im.request.GetNamespace(), Vnode: vnodeOf(key)}, key)
		if encoded != nil && r.GetHeaderOnly() {
			var rec record.Record
			rec, err = record.Decode(encoded)
			encoded = bytes.Clone(encoded[:len(encoded)-len(rec.Payload)])
		}
		resp.Records, size = append(resp.Records, encoded), size+len(encoded)
	}
	return resp, im.Check(err)
}

// ListParents returns the parents of the proposals that have arrived since a capture.
func (s *Images) ListParents(_ context.Context, r *replicav1.ListParentsRequest) (*replicav1.ListParentsResponse, error) {
	im, err := s.captured(r.GetId())
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	resp := &replicav1.ListParentsResponse{}
	for version, parent := range im.parents {
		resp.Versions = append(resp.Versions, uint64(version.Time), version.Incarnation, uint64(parent.Time), parent.Incarnation)
	}
	return resp, nil
}

// Publish adds records to the overlay of an image, and gives it its timestamp.
func (s *Images) Publish(_ context.Context, r *replicav1.PublishRequest) (*replicav1.PublishResponse, error) {
	im, err := s.captured(r.GetId())
	if err != nil {
		return nil, err
	}
	vnodeOf, err := s.vnodeOf(im)
	if err != nil {
		return nil, err
	}
	// What has expired in the snapshot has to stay expired.
	timestamp := hlc.Timestamp(r.GetTimestamp())
	if err := s.cfg.Clock.CheckAhead(timestamp); err != nil {
		return nil, err
	}
	if err := s.cfg.Clock.ObserveTimestamp(timestamp); err != nil {
		return nil, err
	}
	size := 0
	ns := s.cfg.Topology().NamespaceByID(im.request.GetNamespace())
	for _, e := range r.GetOverlay() {
		if ns != nil && ns.HasHeads() && partition.IsTombstonesKey(e.GetKey()) {
			im.SetRangeTombstones(vnodeOf(e.GetKey()), partition.Rows{{Key: e.GetKey(), Record: bytes.Clone(e.GetRecord())}}.RangeTombstones())
		}
		im.Overlay(storage.Overlaid{Vnode: vnodeOf(e.GetKey()), Key: bytes.Clone(e.GetKey()), Record: bytes.Clone(e.GetRecord())})
		size += len(e.GetKey()) + len(e.GetRecord())
	}
	if err := s.publish(im, r, size); err != nil {
		s.discard(im)
		return nil, err
	}
	return &replicav1.PublishResponse{}, nil
}

func (s *Images) publish(im *Image, r *replicav1.PublishRequest, overlayBytes int) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	timestamp := hlc.Timestamp(r.GetTimestamp())
	switch {
	case s.mu.capturing[r.GetId()] != im:
		return gone("%s has lost its image", s.name())
	case s.mu.byTimestamp[timestamp] != nil:
		return kverror.Errorf(codes.Unavailable, kverror.ReasonContended, "%s has another snapshot with the same timestamp", s.name())
	case s.mu.overlayBytes+overlayBytes > s.cfg.OverlayBytes:
		return kverror.Errorf(codes.ResourceExhausted, kverror.ReasonOverloaded, "the snapshots on %s would take more than %d MiB of memory", s.name(), s.cfg.OverlayBytes>>20)
	}
	im.overlayBytes += overlayBytes
	s.mu.overlayBytes += overlayBytes
	if timestamp != 0 {
		s.endCapture(im)
		im.published = &replicav1.PublishRequest{Timestamp: r.GetTimestamp(), Quorum: r.GetQuorum(), AllVnodes: r.GetAllVnodes()}
		im.until, s.mu.byTimestamp[timestamp] = time.Now().Add(firstKeep), im
	}
	return nil
}

// Keep describes a published image, and keeps it for longer.
func (s *Images) Keep(_ context.Context, r *replicav1.KeepRequest) (*replicav1.KeepResponse, error) {
	im, err := s.At(hlc.Timestamp(r.GetTimestamp()), r.GetNamespace())
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if until := time.Now().Add(time.Duration(r.GetKeepMs()) * time.Millisecond); until.After(im.until) {
		im.until = until
	}
	resp := &replicav1.KeepResponse{Quorum: im.published.GetQuorum(), AllVnodes: im.published.GetAllVnodes()}
	if self := s.cfg.Topology().Node(s.cfg.Self); self != nil && self.Role != topology.Reporting {
		resp.Vnodes = im.request.GetVnodes()
	}
	return resp, nil
}

// Discard deletes an image.
func (s *Images) Discard(_ context.Context, r *replicav1.DiscardRequest) (*replicav1.DiscardResponse, error) {
	s.mu.Lock()
	im := s.mu.byID[r.GetId()]
	s.mu.Unlock()
	if im != nil {
		s.discard(im)
	}
	return &replicav1.DiscardResponse{}, nil
}
