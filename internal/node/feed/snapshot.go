package feed

import (
	"cmp"
	"context"
	"strconv"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// sendSnapshot sends all current records (the API calls this a list), and gives the watch a position after which it gets every change that
// they lack (rule 7).
func (w *watch) sendSnapshot(ctx context.Context, why string) error {
	w.detach()
	w.preview = nil
	// A consumer deletes what a snapshot lacks, so an incomplete one must not replace a complete copy. And a gRPC client that does not ask
	// for labels may rely on complete snapshots, as the manual promises.
	mayBeIncomplete := (why == "asked" || why == "incomplete") && w.req.GetLabels() && !w.inOrder && !w.req.GetNoList()
	t, ns, err := w.lookUp()
	if err != nil {
		return err
	}
	w.metrics.lists.WithLabelValues(why).Inc()
	w.setOrigin(t, ns)
	w.updateStatus(func(s *kvv1.WatchStatus) { s.Listing = true })
	defer w.updateStatus(func(s *kvv1.WatchStatus) { s.Listing = false })
	// The logs close first. Otherwise a write could come after its key was read, with a time before the position.
	if !mutant.On("feed-order") {
		err = w.closeLogs(ctx, ns, mayBeIncomplete)
	}
	if err == nil {
		err = w.transmit(&kvv1.WatchResponse{Listing: true})
	}
	if err == nil {
		err = w.sendRecords(ctx, t, ns)
	}
	if err == nil && mutant.On("feed-order") {
		err = w.closeLogs(ctx, ns, mayBeIncomplete)
	}
	if err != nil {
		return err
	}
	w.due, w.moved = true, time.Now()
	return w.flushWith(&kvv1.WatchResponse{Listed: true}, "") // a client must not get the snapshot without its resume token
}

// closeLogs makes enough logs close a recent timestamp, which becomes the position.
func (w *watch) closeLogs(ctx context.Context, ns *topology.Namespace, mayBeIncomplete bool) error {
	r := w.freshReader(w.origin, ns, w.keys)
	r.keysOnly, r.preview, r.read = true, w.preview != nil, r.watermark
	for start := r.position; ; {
		if _, err := w.nextOf(ctx, r); err != nil {
			return err
		}
		if !r.fresh {
			w.position, w.baseline = start, r.baseline
			return nil
		}
		state := r.state()
		if state.needsPreview && mayBeIncomplete {
			// The snapshot may lack writes of any age. So its watermark is 0, and its token is of no log, which leads to another snapshot.
			w.beginPreview(resumeToken{owner: w.owner}, state.stalled)
			return w.closeLogs(ctx, ns, mayBeIncomplete)
		}
		if err := cmp.Or(errCannotBegin(state.stalled), w.keepAlive("")); err != nil {
			return err
		}
	}
}

func (w *watch) sendRecords(ctx context.Context, t *topology.Topology, ns *topology.Namespace) error {
	req := &kvv1.ScanRequest{
		Namespace: w.namespace, Start: w.keys.start, End: w.keys.end, KeysOnly: w.req.GetKeysOnly(), ReadRepair: kvv1.ReadRepair_READ_REPAIR_BLOCKING,
		Raw: w.req.GetRaw(), Labels: true,
	}
	// A watch may have the bound that follows a longest key, and a scan may not.
	req.Start = req.Start[:min(len(req.Start), topology.MaxKeyBytes)]
	if len(req.End) > topology.MaxKeyBytes {
		req.End = record.PrefixEnd(req.End[:topology.MaxKeyBytes])
	}
	for w.moved = time.Now(); ; {
		if !ns.Conditional {
			req.ReadQuorum, req.Fallback = strconv.Itoa(ns.Cover().Any()), fallbackOf(w.preview != nil)
		}
		short, cancel := context.WithTimeout(ctx, logCallTimeout)
		page, err := w.cfg.Scan(short, req)
		cancel()
		var replaced error
		if ns, replaced = w.current(); replaced != nil { // N and W may have changed as well
			return replaced
		}
		if err != nil { // a long snapshot must not begin again for each node that restarts
			e := kverror.AsError(err)
			if e.Reason == kverror.ReasonBadRequest {
				return err
			}
			if err := w.wait(ctx, nil); err != nil {
				return err
			}
			if err := w.keepAlive(e.Message); err != nil {
				return err
			}
			continue
		}
		for _, rec := range page.GetRecords() {
			if v := rec.GetVersion(); w.keys.has(t.VnodeOf(ns, rec.GetKey()), rec.GetKey()) {
				at := max(hlc.Timestamp(v.GetTimestamp()), hlc.At(int64(v.GetChangedMs())))
				w.changes = append(w.changes, &kvv1.Change{
					Key: rec.GetKey(), Value: rec.GetValue(), WithoutValue: req.KeysOnly, Version: v, ExpiresAtMs: rec.GetExpiresAtMs(),
					Timestamp: uint64(at), TimeMs: uint64(w.cfg.Clock.ForClients(at.Millis())), Type: rec.GetType(),
				})
			}
		}
		if err := w.send(&kvv1.WatchResponse{}); err != nil {
			return err
		}
		if req.ResumeToken, w.moved = page.GetResumeToken(), time.Now(); len(req.ResumeToken) == 0 {
			return nil
		}
	}
}
