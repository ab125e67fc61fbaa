package feed

import (
	"cmp"
	"context"
	"errors"
	"strconv"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/replica"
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
	w.passClearing()
	if err == nil {
		err = w.expireBeforeList()
	}
	var listedAt hlc.Timestamp
	if err == nil {
		listedAt, err = w.sendList(ctx, t, ns)
	}
	if err == nil && mutant.On("feed-order") {
		err = w.closeLogs(ctx, ns, mayBeIncomplete)
	}
	if err != nil {
		return err
	}
	listedAt = hlc.At(listedAt.Millis()+1) - 1
	if w.req.GetUntilNow() {
		w.until = max(w.until, listedAt)
	}
	if w.until < listedAt {
		if err := w.rewindList(ctx, ns, listedAt); err != nil {
			return err
		}
		listedAt = w.until
	}
	w.due, w.moved = true, time.Now()
	return w.flushWith(&kvv1.WatchResponse{ // a client must not get the snapshot without its resume token
		Listed: true, ListedAt: uint64(listedAt), ListedMs: uint64(w.cfg.Clock.ForClients(listedAt.Millis())),
		Snapshot: t.CheckSnapshots(ns) == nil && !ns.HasStandbyView(),
	}, "")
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

// sendList sends the records, and returns a time that follows all writes and deletions which they show. A conditional namespace is read as a
// snapshot, and its list begins again if the replicas lose that.
func (w *watch) sendList(ctx context.Context, t *topology.Topology, ns *topology.Namespace) (hlc.Timestamp, error) {
	for {
		if err := w.transmit(&kvv1.WatchResponse{Listing: true}); err != nil {
			return 0, err
		}
		snapshot, err := w.sendRecords(ctx, t, ns)
		switch {
		case err == errSnapshotGone:
		case snapshot != 0:
			return snapshot, err
		default:
			return w.now() + hlc.At(2*replica.MaxOffset), err
		}
	}
}

var errSnapshotGone = errors.New("the snapshot of the list is gone")

// sendRecords returns the timestamp of the snapshot that it has read, or 0 if it needed none.
func (w *watch) sendRecords(ctx context.Context, t *topology.Topology, ns *topology.Namespace) (hlc.Timestamp, error) {
	req := &kvv1.ScanRequest{
		Namespace: w.namespace, Start: w.keys.start, End: w.keys.end, KeysOnly: w.req.GetKeysOnly(), ReadRepair: kvv1.ReadRepair_READ_REPAIR_BLOCKING,
		Raw: w.req.GetRaw(), Labels: true, TakeSnapshot: ns.Conditional && !mutant.On("list-without-snapshot"),
	}
	// A watch may have the bound that follows a longest key, and a scan may not.
	req.Start = req.Start[:min(len(req.Start), topology.MaxKeyBytes)]
	if len(req.End) > topology.MaxKeyBytes {
		req.End = record.PrefixEnd(req.End[:topology.MaxKeyBytes])
	}
	for w.moved = time.Now(); ; {
		if ns.Conditional {
			req.ReadQuorum = "quorum"
		} else {
			req.ReadQuorum, req.Fallback = strconv.Itoa(ns.Cover().Any()), fallbackOf(w.preview != nil)
		}
		short, cancel := context.WithTimeout(ctx, logCallTimeout)
		page, err := w.cfg.Scan(short, req)
		cancel()
		var replaced error
		if ns, replaced = w.current(); replaced != nil { // N and W may have changed as well
			return 0, replaced
		}
		if err != nil {
			if err := w.awaitRetry(ctx, err); err != nil {
				return 0, err
			}
			continue
		}
		for _, rec := range page.GetRecords() {
			if w.keys.has(t.VnodeOf(ns, rec.GetKey()), rec.GetKey()) {
				w.addListed(rec)
			}
		}
		if err := w.send(&kvv1.WatchResponse{}); err != nil {
			return 0, err
		}
		req.ResumeToken, req.Snapshot, req.TakeSnapshot = page.GetResumeToken(), cmp.Or(req.Snapshot, page.GetSnapshot()), false
		w.moved = time.Now()
		if len(req.ResumeToken) == 0 {
			return hlc.Timestamp(req.Snapshot), nil
		}
	}
}

// awaitRetry returns nil when a page that has failed is to be read again. A long list must not begin again for each node that restarts.
func (w *watch) awaitRetry(ctx context.Context, failure error) error {
	e := kverror.AsError(failure)
	switch e.Reason {
	case kverror.ReasonBadRequest:
		return failure
	case kverror.ReasonSnapshotGone:
		return errSnapshotGone
	}
	if err := w.wait(ctx, nil); err != nil {
		return err
	}
	return w.keepAlive(e.Message)
}

func (w *watch) addListed(rec *kvv1.ScanRecord) {
	v := rec.GetVersion()
	at := max(hlc.Timestamp(v.GetTimestamp()), hlc.At(int64(v.GetChangedMs())))
	if at > w.until && !w.req.GetUntilNow() { // rewindList finds the record that the key had
		return
	}
	w.changes = append(w.changes, &kvv1.Change{
		Key: rec.GetKey(), Value: rec.GetValue(), WithoutValue: w.req.GetKeysOnly(), Version: v, ExpiresAtMs: rec.GetExpiresAtMs(),
		Timestamp: uint64(at), TimeMs: uint64(w.cfg.Clock.ForClients(at.Millis())), Type: rec.GetType(),
	})
}
