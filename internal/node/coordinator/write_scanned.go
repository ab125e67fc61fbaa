package coordinator

import (
	"context"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/node/admission"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// scannedAge is by how much the tombstone of DeleteScanned may be older than the present. A write that is under way has a later version. An
// older tombstone could fall below a GC certificate: one replica would then remove it while another still had the value.
const scannedAge = 5 * time.Second

// DeleteScanned deletes records of a plain namespace that a scan has just returned, but no later writes of their keys. An ordinary delete
// would get the version of the present, and so beat a write that has come between the scan and the delete.
func (c *Coordinator) DeleteScanned(ctx context.Context, namespace string, records []*kvv1.ScanRecord) (err error) {
	r := &kvv1.RestoreRequest{Namespace: namespace, Records: records}
	own, a := c.ownGoroutine(ctx), new(admitting(admission.Demand{Kind: admission.Put, Verb: "flush", Keys: len(records), Bytes: r.SizeVT()}))
	if err := a.begin(own, r, Limits{Arrived: time.Now()}); err != nil {
		return err
	}
	defer func() { a.end(err) }()
	return retryOnStaleEpoch(own, func() error {
		t, ns, err := c.namespaceRetry(own, namespace)
		switch {
		case err != nil:
			return err
		case ns.Conditional:
			return admission.ErrReplaced
		case !ns.Writable():
			return errReadOnly(ns)
		}
		version, err := c.newVersion(own, time.Time{})
		if err != nil {
			return err
		}
		earliest := hlc.At(version.Time.Millis() - scannedAge.Milliseconds())
		entries := map[uint32][]*replicav1.Entry{}
		for _, scanned := range records {
			version.Time = max(earliest, versionOf(scanned.GetVersion()).Time+1)
			v := t.VnodeOf(ns, scanned.GetKey())
			entries[v] = append(entries[v], &replicav1.Entry{Key: scanned.GetKey(), Record: record.Encode(record.Record{Version: version, Kind: record.Tombstone})})
		}
		_, err = c.storeAsRepairs(ctx, writeJob{topology: t, namespace: ns, goals: ns.WritesFrom(c.regionIn(t, ns), quorum.Spec{})}, entries)
		return err
	})
}
