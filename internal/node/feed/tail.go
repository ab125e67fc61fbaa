package feed

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// Tail reads the changes that a linked cluster needs, with a reader of its own: a shared reader would also read the other shares, and what
// came by links. Unlike a watch it sends no snapshot, so that changes keep flowing while its consumer copies. One goroutine uses it.
type Tail struct {
	*reader
	lost bool // changes are missing, and the consumer has not been told yet
}

// Tail returns the changes of a share of a link's keys that follow a resume token. It leaves out the writes of some sites.
func (s *Service) Tail(t *topology.Topology, l *topology.Link, of *replicav1.LinkShare, skippedSites, token []byte) *Tail {
	ns, prefix := t.NamespaceByID(l.NamespaceID), []byte(l.Prefix)
	keys := selection{start: prefix, end: record.PrefixEnd(prefix), share: of.GetShare(), shares: of.GetShares(), skippedSites: skippedSites}
	if from, err := decodeToken(token); err == nil && from.origin == originOf(t, ns) {
		return &Tail{reader: s.newReader(from.origin, ns, keys, from.position)}
	}
	return &Tail{reader: s.freshReader(originOf(t, ns), ns, keys), lost: true}
}

// Next returns the next changes, in no order. It waits briefly for some.
func (t *Tail) Next(ctx context.Context) (*replicav1.PullResponse, error) {
	if err := cmp.Or(t.cfg.Refuse(), t.cfg.Clock.CheckOffset()); err != nil {
		return nil, err
	}
	t.unordered = true
	t.follow = t.follow || t.since(t.watermark) < changelog.MaxLag+2*closeInterval
	b, err := t.next(ctx, time.Now().Add(closeInterval))
	if _, lacking := errors.AsType[*gapError](err); lacking {
		t.reader, t.lost = t.freshReader(t.origin, t.namespace, t.keys), true
	} else if err != nil {
		return nil, err
	}
	resp := &replicav1.PullResponse{Changes: topology.Convert(b.unordered, func(c *change) *kvv1.Change { return c.Change }), Stalled: t.stalled()}
	if t.fresh { // a copy must not begin before the logs have closed the position (rule 7)
		return resp, nil
	}
	resp.Gap, t.lost = t.lost, false
	resp.Position = &replicav1.LinkPosition{
		Token: resumeToken{origin: t.origin, position: t.position}.encode(), Watermark: uint64(t.watermark), AllRead: uint64(t.allRead), Sent: uint64(t.watermark),
	}
	if t.following() && t.live() && resp.Stalled == "" {
		resp.Position.Sent = uint64(t.now())
	}
	return resp, nil
}

// Live reports whether the tail has caught up, and reads rows as they arrive.
func (t *Tail) Live() bool { return t.sources != nil && t.following() && t.live() }
