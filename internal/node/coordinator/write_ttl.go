package coordinator

import (
	"context"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// SetTTL changes when the value of a key expires. It reads the record by a quorum and writes it again,
// with the version and the value that it has, another expiry, and the time of the change. Like Put it
// does not block.
//
// So the change replaces what was read, and nothing else: a value that was written since, or that is
// being written, has a greater version and wins, whichever arrives first. Of two changes of one value
// the later one wins, even if the earlier one reached few replicas and the read did not find it. With a
// new version for what it writes, the change would replace a value that another client wrote between
// the read and the write.
//
// In a conditional namespace the change is a round like any other.
func (c *Coordinator) SetTTL(ctx context.Context, limits Limits, r *kvv1.SetTTLRequest, done func(*kvv1.SetTTLResponse, error)) {
	if c.isConditional(r) {
		c.conditionalWrite(ctx, limits, r, mutation{verb: caspaxos.SetExpiry, name: "new TTL", ttlMillis: r.GetTtlMs(), moment: c.momentOf(r), quorum: r.GetWriteQuorum()},
			func(_ caspaxos.Outcome, receipt *kvv1.Receipt, err error) {
				done(&kvv1.SetTTLResponse{Receipt: receipt}, err)
			})
		return
	}
	change := &ttlChange{SetTTLRequest: r}
	c.serve(ctx, limits, writeOf("new TTL", r.GetKey(), nil), &writeRequest{
		writeMessage: r, c: c, verb: "new TTL", startBy: limits.StartBy,
		ttlMillis: r.GetTtlMs(), moment: c.momentOf(r), newRecord: change.newRecord,
		done: func(receipt *kvv1.Receipt, err error) {
			if err == errConverted {
				c.SetTTL(ctx, limits, r, done)
				return
			}
			if err != nil {
				if e := *kverror.AsError(err); e.Reason == kverror.ReasonKeyNotFound {
					e.Code = codes.NotFound // also if the value expired on its way to the replicas, which all refused it
					err = &e
				}
				done(nil, err)
				return
			}
			// The change is of what the read found: where reads may miss writes, so may the change.
			receipt.Strength = min(receipt.GetStrength(), change.found.GetStrength())
			done(&kvv1.SetTTLResponse{Receipt: receipt}, nil)
		},
	})
}

// ttlChange is what a write changes that is no put or delete.
type ttlChange struct {
	*kvv1.SetTTLRequest
	// found is the receipt of the read that found the record.
	found *kvv1.Receipt
}

// newRecord reads the record and gives it another expiry.
func (change *ttlChange) newRecord(w *writeRequest, r *run) (none record.Record, _ error) {
	c := w.c
	spec, err := w.c.quorumOf("read_quorum", change.GetReadQuorum(), w.ns)
	if err != nil {
		return none, err
	}
	// The time of the change is from before the read. Replicas compare it with deletions when they decide
	// whether the value may have been deleted since, however long this node pauses after the read.
	now, err := c.newVersion(r, w.startBy)
	if err != nil {
		return none, err
	}
	res, err := c.read(r, readJob{
		namespace: w.ns.Name, key: w.GetKey(), quorum: spec, repair: w.ns.ReadRepair, least: versionOf(change.GetMinVersion()),
	})
	if err != nil {
		return none, err
	}
	res, expiryNow, err := c.evaluateExpiry(r, res, max(c.cfg.Clock.Now(), hlc.Timestamp(w.GetToken()).Millis()))
	if err != nil {
		return none, err
	}
	old := res.winner
	if tr := w.write.trace; tr != nil {
		tr.add(kvv1.TraceEvent_KIND_REPLIED, "", "%d of %d slots were read: %s", len(res.found), res.namespace.N, describe(old))
	}
	if old.Version.Latest() > now.Time {
		// The client may have sent the request to another node meanwhile, and have written this afterwards.
		if err := tooLate(w.startBy); err != nil {
			return none, err
		}
	}
	if !old.IsLive(expiryNow) {
		return none, kverror.Errorf(codes.NotFound, kverror.ReasonKeyNotFound, "the key has no value, so there is no TTL to change").With("namespace", w.ns.Name)
	}
	change.found = res.receipt(c.cfg.Self)
	if rec, ok, err := w.repeatedChange(old); ok || err != nil {
		return rec, err
	}
	at := max(now.Time.Millis(), old.Version.Changed)
	rec, fits := old.Expiring(expiresAt(at, w.ttlMillis, w.moment, w.ns), at)
	if record.CompareHeaders(rec, old) < 0 { // it expires earlier, by a change in the same millisecond
		at++
		rec, fits = old.Expiring(expiresAt(at, w.ttlMillis, w.moment, w.ns), at)
	}
	if mutant.On("ttl-as-new-write") {
		if rec.Version, err = c.newVersion(r, w.startBy); err != nil {
			return none, err
		}
	}
	if !fits {
		return none, kverror.Errorf(codes.FailedPrecondition, kverror.ReasonInternal, "the TTL of version %s cannot be changed: write the value again with the new one", old.Version)
	}
	return rec, nil
}
