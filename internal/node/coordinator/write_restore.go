package coordinator

import (
	"cmp"
	"context"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/admission"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// Restore stores records of a backup with the versions that they had. It returns when as many replicas have them as for any
// other write, and all copies for reports that writes wait for.
func (c *Coordinator) Restore(ctx context.Context, r *kvv1.RestoreRequest) (_ *kvv1.RestoreResponse, err error) {
	own, a := c.ownGoroutine(ctx), new(admitting(admission.Demand{
		Kind: admission.Put, Verb: "restore", Keys: max(len(r.GetRecords()), 1), Bytes: r.SizeVT(), Adds: true,
		MemoryBytes: len(r.GetRecords()) * admission.KeyBytes,
	}))
	if err := a.begin(own, r, Limits{Arrived: time.Now()}); err != nil {
		return nil, err
	}
	defer func() { a.end(err) }()
	resp := &kvv1.RestoreResponse{}
	err = retryOnStaleEpoch(own, func() error {
		t, ns, err := c.namespaceRetry(own, r.GetNamespace())
		if err != nil {
			return err
		}
		if !ns.Writable() {
			return errReadOnly(ns)
		}
		if t.SendsCopy(ns) {
			return kverror.Errorf(codes.FailedPrecondition, kverror.ReasonLinked,
				"namespace %s has a standby or is being converted, and its copy would ignore records with old versions: restore into another namespace", ns.Name)
		}
		if c.isFull(ns) {
			return errNamespaceFull(ns.Name)
		}
		if t.Linked(ns.ID) {
			return errRestoreLinked(ns)
		}
		entries, err := c.restored(t, ns, r.GetRecords())
		if err != nil {
			return err
		}
		resp.Epoch = t.Epoch
		if ns.HasHeads() || ns.Conditional && !mutant.On("restored-over-locks") {
			return c.conditionalRestore(own, ns, r.GetRecords())
		}
		_, err = c.storeAsRepairs(ctx, writeJob{topology: t, namespace: ns, goals: ns.WritesFrom(c.regionIn(t, ns), quorum.Spec{}), restored: true}, entries)
		return err
	})
	return resp, err
}

// restored returns the records as replicas get them, by vnode. The limits of the settings are for new writes: records from
// before a limit was lowered must remain restorable, so only those limits apply that no setting can exceed.
func (c *Coordinator) restored(t *topology.Topology, ns *topology.Namespace, records []*kvv1.ScanRecord) (map[uint32][]*replicav1.Entry, error) {
	out, size := map[uint32][]*replicav1.Entry{}, 0
	for i, r := range records {
		rec := record.Record{Kind: record.Value, Version: versionOf(r.GetVersion()), ExpiresAt: c.cfg.Clock.FromClients(int64(r.GetExpiresAtMs())), Payload: r.GetValue()}
		err := checkRawKey(ns, r.GetKey(), true)
		// The row of a collection is larger than its largest member.
		ofCollection := ns.HasHeads() && (partition.IsPage(r.GetKey()) || partition.IsCompound(r.GetValue()))
		if size, limit := len(r.GetValue()), topology.HardMaxValue; err == nil && size > limit && !ofCollection {
			err = badRequest("value", size, limit, "value has %d bytes: the limit is %d; %s", size, limit, topology.RaiseValues(size))
		}
		if err == nil && rec.Version.IsZero() {
			err = kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "the record has no version")
		}
		if err == nil {
			err = c.cfg.Clock.CheckAhead(rec.Version.Time)
		}
		if err != nil {
			return nil, kverror.AsError(err).With("record", i)
		}
		if ns.Conditional {
			// Requests from before the backup could have been applied then. In the versions that clients of such a
			// namespace see, and name in conditions, there is no change of an expiry.
			written := record.Version{Time: rec.Version.Time, Incarnation: rec.Version.Incarnation}
			rec.Ledger = &record.Ledger{Written: written, Forgotten: rec.Version.Time}
		}
		v := t.VnodeOf(ns, r.GetKey())
		out[v] = append(out[v], &replicav1.Entry{Key: r.GetKey(), Record: record.Encode(rec)})
		size += len(r.GetKey()) + len(r.GetValue())
	}
	limit := topology.HardMaxBatch
	if ns.HasHeads() { // the row of a sorted set has its largest member twice
		limit = caspaxos.MaxProposalBytes
	}
	if size > limit {
		return nil, badRequest("records", size, limit, "the records have %d bytes: the limit is %d", size, limit)
	}
	return out, nil
}

// conditionalRestore writes each record in a round, which waits for locks. A repair could replace a lock, or a commit record that has to stay.
func (c *Coordinator) conditionalRestore(r *run, ns *topology.Namespace, records []*kvv1.ScanRecord) error {
	votes := c.changeAll(r, ns, topology.Convert(records, (*kvv1.ScanRecord).GetKey), func(i int) *keyChange {
		v, expiresAt := versionOf(records[i].GetVersion()), c.cfg.Clock.FromClients(int64(records[i].GetExpiresAtMs()))
		v.Changed = 0 // see restored
		return &keyChange{named: true, Change: caspaxos.Change{
			Verb: caspaxos.Restore, Version: v, Value: records[i].GetValue(), ExpiresAt: expiresAt,
		}}
	})
	for _, v := range votes {
		if err := cmp.Or(v.Err, c.refusal(decision{Outcome: v.Outcome}, ns, "restore")); err != nil {
			return err
		}
	}
	return nil
}

// storeAsRepairs does a job for the records of each vnode. Replicas accept repairs whatever they have promised.
func (c *Coordinator) storeAsRepairs(ctx context.Context, job writeJob, entries map[uint32][]*replicav1.Entry) (writes []*replicatedWrite, failure error) {
	job.hints, job.source, job.readAt = job.namespace.Hints, replicav1.Source_SOURCE_REPAIR, hlc.At(c.cfg.Clock.Now())
	for v, some := range entries {
		job.vnode, job.entries, job.run = v, some, c.ownGoroutine(ctx)
		w, err := c.newWrite(job)
		if err != nil {
			failure = err
			break
		}
		w.copies = job.topology.Copies(v, job.namespace.ID)
		w.send()
		writes = append(writes, w)
	}
	for _, w := range writes {
		failure = cmp.Or(failure, w.wait())
	}
	return writes, failure
}
