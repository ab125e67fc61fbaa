package clusterlink

import (
	"cmp"
	"context"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// This file serves other clusters.

const (
	// batchInterval is the least time between two batches of a stream that has caught up. Both clusters pay mostly for each vnode in a
	// batch, and little for each record.
	batchInterval = 100 * time.Millisecond
	// responseBytes bounds a response, but for its last change.
	responseBytes = batchBytes / readAhead
	heartbeat     = time.Second
)

// served returns the link that a peer asks about. The right of the peer was checked for the name of the namespace.
func (s *Service) served(namespace string, id uint64) (*topology.Topology, *topology.Link, error) {
	t, why := s.cfg.Topology(), "the link was removed"
	l := t.Link(id)
	if l != nil && l.Namespace == namespace {
		why = t.WhyStopped(l)
	}
	if why != "" {
		return nil, nil, kverror.Errorf(codes.FailedPrecondition, kverror.ReasonLinked, "%s", why)
	}
	return t, l, nil
}

// sending is served for requests for records.
func (s *Service) sending(namespace string, of *replicav1.LinkShare) (*topology.Topology, *topology.Link, error) {
	t, l, err := s.served(namespace, of.GetLink())
	switch {
	case err != nil:
	case of.GetShare() >= of.GetShares() || !l.Sends:
		err = kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "the link sends no share %d of %d", of.GetShare(), of.GetShares())
	case l.Term != of.GetTerm() || l.Paused:
		err = errOtherTerm
	}
	return t, l, err
}

// GetReport implements replicav1.ClusterLinkServiceServer.
func (s *Service) GetReport(ctx context.Context, r *replicav1.GetReportRequest) (*replicav1.GetReportResponse, error) {
	_, l, err := s.served(r.GetNamespace(), r.GetLink())
	if err = cmp.Or(err, s.cfg.Clock.CheckOffset()); err != nil {
		return nil, err
	}
	rpc.TolerateSlowLine(ctx)
	st, err := s.states.read(ctx, l.NamespaceID)
	if err != nil {
		return nil, err
	}
	if st.Links[l.ID] == nil {
		return nil, errOtherTerm
	}
	return &replicav1.GetReportResponse{Report: st.report(l, s.now())}, nil
}

// Pull implements replicav1.ClusterLinkServiceServer.
func (s *Service) Pull(r *replicav1.PullRequest, stream grpc.ServerStreamingServer[replicav1.PullResponse]) error {
	rpc.TolerateSlowLine(stream.Context())
	responses := make(chan *replicav1.PullResponse)
	group, ctx := errgroup.WithContext(stream.Context())
	group.Go(func() error { return s.readFeed(ctx, r, responses) })
	group.Go(func() (err error) {
		for err == nil {
			select {
			case <-ctx.Done():
				err = ctx.Err()
			case resp := <-responses:
				err = sendInParts(stream, resp)
			case <-time.After(heartbeat):
				err = stream.Send(&replicav1.PullResponse{})
			}
		}
		return err
	})
	return group.Wait()
}

func (s *Service) readFeed(ctx context.Context, r *replicav1.PullRequest, responses chan<- *replicav1.PullResponse) error {
	t, l, err := s.sending(r.GetNamespace(), r.GetOf())
	if err != nil {
		return err
	}
	skipped := topology.Convert(t.Sources(l.NamespaceID), func(l *topology.Link) byte { return l.PeerSite }) // rule 2
	if mutant.On("link-echoes") {
		skipped = nil
	}
	tail, conditional := s.cfg.Feed.Tail(t, l, r.GetOf(), skipped, r.GetToken()), t.NamespaceByID(l.NamespaceID).Conditional
	for {
		resp, err := tail.Next(ctx)
		if _, _, changed := s.sending(r.GetNamespace(), r.GetOf()); changed != nil || err != nil {
			return cmp.Or(changed, err)
		}
		for i := 0; conditional && i < len(resp.Changes); i++ {
			orderExpiries(resp.Changes[i])
		}
		rest := len(resp.Changes) > 0 && tail.Live()
		select {
		case <-ctx.Done():
			return ctx.Err()
		case responses <- resp:
		}
		if rest {
			sleep(ctx, batchInterval)
		}
	}
}

// orderExpiries prepares a change of a conditional namespace for an ordinary one, where the change of an expiry needs a greater version.
func orderExpiries(c *kvv1.Change) {
	if !c.Deleted && c.Timestamp > c.Version.Timestamp {
		c.Version.ChangedMs = uint64(hlc.Timestamp(c.Timestamp).Millis())
	}
}

func sendInParts(stream grpc.ServerStreamingServer[replicav1.PullResponse], last *replicav1.PullResponse) error {
	for n, size := 0, 0; n < len(last.Changes); n++ {
		if size > responseBytes {
			if err := stream.Send(&replicav1.PullResponse{Changes: last.Changes[:n]}); err != nil {
				return err
			}
			last.Changes, n, size = last.Changes[n:], 0, 0
		}
		size += 64 + len(last.Changes[n].Key) + len(last.Changes[n].Value)
	}
	return stream.Send(last)
}

// scanTimeout bounds the reading of a page.
const scanTimeout = 10 * time.Second

// Copy implements replicav1.ClusterLinkServiceServer.
func (s *Service) Copy(ctx context.Context, r *replicav1.CopyRequest) (*replicav1.CopyResponse, error) {
	t, l, err := s.sending(r.GetNamespace(), r.GetOf())
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, scanTimeout)
	defer cancel()
	ns, resp := t.NamespaceByID(l.NamespaceID), &replicav1.CopyResponse{}
	scan := &kvv1.ScanRequest{Namespace: ns.Name, Prefix: []byte(l.Prefix), ResumeToken: r.GetResumeToken(), ReadRepair: kvv1.ReadRepair_READ_REPAIR_BLOCKING}
	resp.ResumeToken, err = s.cfg.Coordinator.ScanShare(ctx, ns, scan, r.GetOf(), func(key []byte, rec record.Record) {
		v, deleted := rec.Written(), rec.Kind == record.Tombstone
		if v.IsZero() || !mayFollow(rec.Version, hlc.Timestamp(r.GetAfter())) || deleted && mutant.On("link-copies-no-tombstones") {
			return
		}
		c := &kvv1.Change{
			Key: key, Deleted: deleted, Value: rec.Payload, ExpiresAtMs: uint64(s.cfg.Clock.ForClients(rec.ExpiresAt)), Timestamp: uint64(rec.Version.Latest()),
			Version: &kvv1.Version{Timestamp: uint64(v.Time), Incarnation: v.Incarnation, ChangedMs: uint64(v.Changed)},
		}
		if resp.Changes = append(resp.Changes, c); ns.Conditional {
			orderExpiries(c)
		}
	})
	_, _, changed := s.sending(r.GetNamespace(), r.GetOf()) // a scan goes by the name
	return resp, cmp.Or(changed, err)
}

// mayFollow reports whether a record may have been made after a time. Of the change of an expiry, only the millisecond is known.
func mayFollow(v record.Version, ts hlc.Timestamp) bool {
	return v.Time > ts || v.Changed >= ts.Millis()
}
