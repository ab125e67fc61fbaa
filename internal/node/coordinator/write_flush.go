package coordinator

import (
	"context"
	"errors"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// errSpared is the result of a flush for a key that was written after the flush began.
var errSpared = errors.New("the key was written during the flush")

// DeleteUpTo deletes some keys of a plain namespace, except those whose values were written after a time. A later change of an expiry
// spares no key.
//
// An ordinary delete would also beat a write that has come between a scan and the delete. So each key is fenced and read first, as for a
// repeated write. A tombstone with an old version would need no read, but the feed drops such a late record once its key is written again.
func (c *Coordinator) DeleteUpTo(ctx context.Context, namespace string, keys [][]byte, until hlc.Timestamp) error {
	r := &kvv1.BatchRequest{Namespace: namespace, Again: true}
	for _, key := range keys {
		r.Operations = append(r.Operations, &kvv1.BatchOperation{Key: key, Delete: true})
	}
	demand := writesOf("flush", r.Operations)
	demand.WaitsLater = true
	resp, err := c.batch(ctx, time.Time{}, r, demand, until)
	for _, result := range resp.GetResults() {
		if failure := kverror.FromProto(result.GetError()); failure != nil {
			return failure
		}
	}
	return err
}
