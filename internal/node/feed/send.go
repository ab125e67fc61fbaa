package feed

import (
	"cmp"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/labels"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

const (
	// A response grows to transactionBytes rather than end within a transaction.
	transactionBytes = 2 << 20
	// heartbeat is the time after which a watch repeats its watermark. That is checked once per closeInterval.
	heartbeat = closeInterval * 3 / 2
	// maxStall is how long a watermark may stall before the stream ends. This node may be cut off, so the client tries another.
	maxStall = 15 * time.Second
	// slowConsumerTimeout is how long a send may block before the watch loses its catch-up reader.
	slowConsumerTimeout = 2 * time.Second
)

// responseBytes bounds a response, but for its last change.
var responseBytes = metamorphic.Limit("feed.responseBytes", 256<<10, 256)

type sender struct {
	stream  grpc.ServerStreamingServer[kvv1.WatchResponse]
	changes []*kvv1.Change
	// due says that the next response has a watermark. last is the previous one, sent is when it was sent, and moved is when the watermark
	// last advanced.
	due         bool
	sent, moved time.Time
	last        hlc.Timestamp
}

// add adds a change of the ordered stream.
func (w *watch) add(c *change) {
	w.track(c)
	w.deliver(c)
}

// deliver adds a change to the next response, if the consumer wants it.
func (w *watch) deliver(c *change) {
	switch pb := c.Change; {
	case c.at > w.until, c.averted != 0, w.cleared != nil, w.heads && partition.IsAnyLock(c.Key), w.labels && partition.IsPage(pb.Key):
	case w.isClearing(c):
		w.addClearing(c)
	case w.req.GetKeysOnly() && !pb.Deleted && !pb.WithoutValue:
		w.changes = append(w.changes, &kvv1.Change{
			Key: pb.Key, WithoutValue: true, Version: pb.Version, ExpiresAtMs: pb.ExpiresAtMs, Timestamp: pb.Timestamp, TimeMs: pb.TimeMs, Late: pb.Late,
		})
	case w.labels && partition.TypeOf(pb.Value) != "":
		shown := proto.CloneOf(pb)
		shown.Value, shown.Type, w.changes = partition.Shown(pb.Value), partition.TypeOf(pb.Value), append(w.changes, shown)
	default:
		w.changes = append(w.changes, pb)
	}
}

// hurry makes each new watermark due while a cutover waits for one.
func (w *watch) hurry(ns *topology.Namespace) {
	w.due = w.due || ns.Cutover >= topology.Closing && w.inOrder && w.watermark != w.last
}

// flush sends the changes, and the position as a watermark if one is due. It waits for a consumer that does not read.
func (w *watch) flush(stalled string) error { return w.flushWith(&kvv1.WatchResponse{}, stalled) }

func (w *watch) flushWith(resp *kvv1.WatchResponse, stalled string) error {
	if w.cleared != nil { // no watermark may pass the range tombstones
		return cmp.Or(w.send(&kvv1.WatchResponse{}), errCleared)
	}
	t, why := w.resumeToken, stalled
	if w.preview != nil && !mutant.On("feed-preview") {
		t, why = w.preview.held, cmp.Or(stalled, w.preview.why)
	}
	if w.spans.open() { // a watermark would end the transaction
		return w.flushOpen(stalled)
	}
	t.position = w.expireFor(t.position)
	if w.due || w.last == 0 || time.Since(w.sent) > heartbeat {
		t.watermark, t.allRead = min(t.watermark, w.until), min(t.allRead, w.until)
		resp.Watermark = w.watermarkAt(t, why)
	}
	if len(w.changes) == 0 && resp.Watermark == nil {
		return w.expiryErr
	}
	if err := w.send(resp); err != nil || resp.Watermark == nil {
		return err
	}
	if w.due, w.sent = false, time.Now(); w.watermark != w.last || stalled == "" {
		w.last, w.moved = max(w.watermark, 1), w.sent
	}
	w.updateStatus(func(s *kvv1.WatchStatus) {
		s.WatermarkMs, s.Stalled, w.status.watermark = resp.Watermark.TimeMs, why, t.watermark
	})
	return w.failIfStalled(stalled)
}

func (w *watch) watermarkAt(t resumeToken, stalled string) *kvv1.Watermark {
	return &kvv1.Watermark{
		Token: t.encode(), Timestamp: uint64(t.watermark), TimeMs: uint64(w.cfg.Clock.ForClients(max(0, (t.watermark+1).Millis()-1))), Stalled: stalled, Now: uint64(w.now()),
	}
}

// flushOpen is flush within a large program. It first sends the watermark right before that program. If large programs follow each other
// closely, no flush ever falls between two of them, and the consumer would get no watermark at all.
func (w *watch) flushOpen(stalled string) error {
	if stalled == "" {
		w.moved = time.Now()
	}
	t := w.resumeToken
	t.position = w.spans.before()
	if t.watermark > w.last && t.watermark >= w.spans.from.watermark && !mutant.On("no-watermark-between-programs") {
		rest := w.changes[w.spans.earlier:]
		w.changes = w.changes[:w.spans.earlier:w.spans.earlier]
		watermark := w.watermarkAt(t, stalled)
		if err := w.send(&kvv1.WatchResponse{Watermark: watermark}); err != nil {
			return err
		}
		w.changes, w.last, w.sent = rest, t.watermark, time.Now()
		w.updateStatus(func(s *kvv1.WatchStatus) { s.WatermarkMs, w.status.watermark = watermark.TimeMs, t.watermark })
	}
	w.spans.earlier = 0
	if len(w.changes) > 0 {
		if err := w.send(&kvv1.WatchResponse{}); err != nil {
			return err
		}
	}
	return w.keepAlive(stalled)
}

// send sends the changes, the last of them in a response.
func (w *watch) send(last *kvv1.WatchResponse) error {
	if err := w.verifyExpiries(); err != nil {
		return err
	}
	changes := w.changes
	w.changes = nil
	if err := labels.Check(w.req.GetLabels(), changes...); err != nil {
		return err
	}
	w.updateStatus(func(s *kvv1.WatchStatus) { s.Changes += uint64(len(changes)) })
	for n, size := 0, 0; n < len(changes); n++ {
		if size > transactionBytes || size > responseBytes && changes[n].Timestamp != changes[n-1].Timestamp {
			if err := w.transmit(&kvv1.WatchResponse{Changes: changes[:n]}); err != nil {
				return err
			}
			changes, n, size = changes[n:], 0, 0
		}
		size += 64 + len(changes[n].Key) + len(changes[n].Value)
	}
	last.Changes = changes
	return w.transmit(last)
}

// transmit sends one response. A consumer that does not read blocks it (backpressure), and the watch then loses its reader.
func (w *watch) transmit(resp *kvv1.WatchResponse) error {
	if w.own.Load() != nil {
		defer time.AfterFunc(slowConsumerTimeout, w.dropReader).Stop()
	}
	return w.stream.Send(resp)
}

// keepAlive shows that the stream works while the watch has no watermark to send.
func (w *watch) keepAlive(stalled string) error {
	if time.Since(w.sent) <= heartbeat {
		return nil
	}
	w.updateStatus(func(s *kvv1.WatchStatus) { s.Stalled = stalled })
	if err := w.transmit(&kvv1.WatchResponse{}); err != nil {
		return err
	}
	w.sent = time.Now()
	return w.failIfStalled(stalled)
}

// errCannotBegin ends a stalled stream that has no position yet, since only a watermark or an error can tell the client why it waits.
func errCannotBegin(stalled string) error {
	if stalled == "" {
		return nil
	}
	return kverror.Errorf(codes.Unavailable, kverror.ReasonNotEnoughReplicas, "the watch has to wait: %s", stalled)
}

func (w *watch) failIfStalled(stalled string) error {
	if stalled == "" || time.Since(w.moved) < maxStall {
		return nil
	}
	return kverror.Errorf(codes.Unavailable, kverror.ReasonNotEnoughReplicas, "the watermark does not advance: %s", stalled)
}
