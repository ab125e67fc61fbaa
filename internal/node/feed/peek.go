package feed

import (
	"context"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// peek names the keys that have rows after the position, and reports whether that is complete. An acknowledged write has a row in each
// cover of the logs (rules 1 and 3), whether or not they have closed its time. So a consumer whose writers have stopped can read these keys
// again, and need not wait for the watermark. Its errors are those of the stream: the watermark is the way past all others.
func (w *watch) peek(ctx context.Context) (complete bool, _ error) {
	ns, err := w.current()
	if err != nil {
		return false, nil
	}
	defer w.endCatchUp()
	r := w.catchUpReader(ctx, ns)
	if r == nil || r.applyTopology() != nil {
		return false, nil
	}
	until := w.now() + hlc.At(maxFuture.Milliseconds())
	for after := w.watermark; after < until; {
		op := &replicav1.Changes{Start: w.keys.start, End: w.keys.end, After: uint64(after), Until: uint64(until), KeysOnly: true}
		page, to, err := r.page(ctx, newSources(r.topology, r.namespace, w.keys.vnodes(r.topology, r.namespace)), op, max(w.watermark, w.baseline), r.isCover)
		if err != nil {
			return false, nil
		}
		for key, rows := range page.byKey {
			if w.heads && partition.IsTombstonesKey([]byte(key)) { // the logs do not name the keys
				return false, nil
			}
			var written hlc.Timestamp
			for _, row := range rows {
				for _, e := range effectsOf(row) {
					written = max(written, e.At)
				}
			}
			w.add(&change{Change: &kvv1.Change{
				Key: []byte(key), WithoutValue: true, Timestamp: uint64(written), TimeMs: uint64(w.cfg.Clock.ForClients(written.Millis())),
			}})
		}
		if after = to; len(w.changes) > 0 || to == until {
			if err := w.send(&kvv1.WatchResponse{Peeked: to == until}); err != nil {
				return false, err
			}
		}
	}
	return true, nil
}
