package coordinator

import (
	"cmp"
	"context"
	"math"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/admission"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// Put stores a value. It does not block. done is called once, from any goroutine, and must not block.
func (c *Coordinator) Put(ctx context.Context, limits Limits, r *kvv1.PutRequest, done func(*kvv1.PutResponse, error)) {
	if c.isConditional(r) {
		c.conditionalWrite(ctx, limits, r, mutation{verb: caspaxos.Put, name: "put", value: r.GetValue(), ttlMillis: r.GetTtlMs(), moment: c.momentOf(r), quorum: r.GetWriteQuorum()},
			func(_ caspaxos.Outcome, receipt *kvv1.Receipt, err error) {
				done(&kvv1.PutResponse{Receipt: receipt}, err)
			})
		return
	}
	c.serve(ctx, limits, writeOf("put", r.GetKey(), r.GetValue()), &writeRequest{
		writeMessage: r, c: c, verb: "put", startBy: limits.StartBy,
		value: r.GetValue(), ttlMillis: r.GetTtlMs(), moment: c.momentOf(r), newRecord: (*writeRequest).newVersioned,
		done: func(receipt *kvv1.Receipt, err error) {
			if err == errConverted {
				c.Put(ctx, limits, r, done)
			} else {
				done(&kvv1.PutResponse{Receipt: receipt}, err)
			}
		},
	})
}

// Delete stores a tombstone. It does not block. done is called once, from any goroutine, and must not
// block.
func (c *Coordinator) Delete(ctx context.Context, limits Limits, r *kvv1.DeleteRequest, done func(*kvv1.DeleteResponse, error)) {
	if c.isConditional(r) {
		c.conditionalWrite(ctx, limits, r, mutation{verb: caspaxos.Delete, name: "delete", quorum: r.GetWriteQuorum()},
			func(_ caspaxos.Outcome, receipt *kvv1.Receipt, err error) {
				done(&kvv1.DeleteResponse{Receipt: receipt}, err)
			})
		return
	}
	c.serve(ctx, limits, writeOf("delete", r.GetKey(), nil), &writeRequest{
		writeMessage: r, c: c, verb: "delete", startBy: limits.StartBy, newRecord: (*writeRequest).newVersioned,
		done: func(receipt *kvv1.Receipt, err error) {
			if err == errConverted {
				c.Delete(ctx, limits, r, done)
			} else {
				done(&kvv1.DeleteResponse{Receipt: receipt}, err)
			}
		},
	})
}

// writeOf describes the write of one key.
func writeOf(verb string, key, value []byte) admission.Demand {
	return admission.Demand{Kind: admission.Put, Verb: verb, Key: key, Keys: 1, Bytes: len(key) + len(value), Adds: value != nil, WaitsLater: true}
}

// writeMessage is what clients' writes of one key have in common.
type writeMessage interface {
	message
	repeatable
	GetKey() []byte
	GetWriteQuorum() string
	GetTrace() bool
	GetAttempt() *kvv1.Attempt
}

// writeRequest is a client's put or delete of one key, or its change of a TTL.
type writeRequest struct {
	writeMessage
	c         *Coordinator
	verb      string // for people
	startBy   time.Time
	value     []byte
	ttlMillis uint64
	moment    int64 // see expiresAt
	// newRecord returns what is stored, each time with a new version.
	newRecord func(*writeRequest, *run) (record.Record, error)
	ns        *topology.Namespace
	version   record.Version
	write     vnodeWrite
	receipt   *kvv1.Receipt
	done      func(*kvv1.Receipt, error)
}

func (w *writeRequest) execute(a *admitted) error {
	r := a.run
	t, ns, err := w.c.namespaceRetry(r, w.GetNamespace())
	if err != nil {
		return err
	}
	if ns.Conditional { // it was converted during a hold, or this node has only just heard of it
		return errConverted
	}
	if wantsOnce(w.GetAttempt(), w.GetEpoch(), ns) { // this node has only just heard of the namespace
		return kverror.AsError(t.ErrNotConditional(ns.Name))
	}
	if err := checkWrite(w.GetKey(), w.value, w.ttlMillis, t, ns); err != nil {
		return err
	}
	if w.verb == "put" && w.c.isFull(ns) {
		return errNamespaceFull(ns.Name)
	}
	w.c.noteKey(ns, w.GetKey(), true)
	spec, err := w.c.quorumOf("write_quorum", w.GetWriteQuorum(), ns)
	if err != nil {
		return err
	}
	if err := cmp.Or(w.c.passSince(r, w), tooLate(w.startBy)); err != nil {
		return err
	}
	w.ns = ns
	w.write = vnodeWrite{
		c: w.c, run: r, namespace: ns.Name, rule: ns.Partition, vnode: t.VnodeOf(ns, w.GetKey()), quorum: spec, encode: w.encode, trace: w.c.traces.begin(r.ctx, w.GetTrace()),
	}
	if tr := w.write.trace; tr != nil {
		tr.add(kvv1.TraceEvent_KIND_RECEIVED, "", "%s of a key in vnode %d of namespace %s: W=%d of N=%d", w.verb, w.write.vnode, ns.Name, ns.Writes(spec)[0].Need, ns.N)
	}
	a.StandInLine(w.startBy)
	if w.write.entries, err = w.encode(nil); err != nil {
		return err
	}
	a.AwaitShare(time.Time{})
	if err := w.write.start(); err != nil {
		return err
	}
	if err := w.write.awaitQuorum(); err != nil {
		return err
	}
	a.lastWrite = w.write.last()
	w.receipt = a.lastWrite.receipt(w.version)
	w.receipt.TraceId = w.write.trace.identifier()
	if tr := w.write.trace; tr != nil {
		tr.add(kvv1.TraceEvent_KIND_ANSWERED, "", "version %s, %d of %d slots have it", w.version, w.receipt.GetAcknowledged(), w.receipt.GetN())
	}
	return nil
}

// encode returns what the replicas are sent, each time with a new version.
func (w *writeRequest) encode([]uint32) ([]*replicav1.Entry, error) {
	rec, err := w.newRecord(w, w.write.run)
	if err != nil {
		return nil, err
	}
	w.version = rec.Version
	return []*replicav1.Entry{{Key: w.GetKey(), Record: record.Encode(rec)}}, nil
}

// newVersioned is newRecord for a put or delete.
func (w *writeRequest) newVersioned(r *run) (record.Record, error) {
	if w.GetAgain() {
		repeats := []repeatedWrite{{key: w.GetKey(), recordWith: w.recordWith}}
		err := w.write.checkRepeats(r, w.ns, hlc.Timestamp(w.GetSince()), repeats)
		return repeats[0].record, cmp.Or(err, repeats[0].err)
	}
	v, err := w.c.newVersionIn(w.ns, r, w.startBy)
	return w.recordWith(v), err
}

func (w *writeRequest) recordWith(v record.Version) record.Record {
	if w.verb == "delete" {
		return record.Record{Version: v, Kind: record.Tombstone}
	}
	return valueRecord(v, w.value, w.ttlMillis, w.moment, w.ns)
}

func (w *writeRequest) answer(err error) {
	if err != nil && err != errConverted {
		if len(w.write.attempts) == 0 { // else the last attempt finishes the trace
			defer w.write.trace.finish()
		}
		err = w.write.trace.failed(err)
	}
	w.done(w.receipt, err)
}

// checkWrite refuses what must not be stored.
func checkWrite(key, value []byte, ttlMillis uint64, t *topology.Topology, ns *topology.Namespace) error {
	if err := checkKeyOf(ns, key); err != nil {
		return err
	}
	if err := checkTTL(ttlMillis, ns); err != nil {
		return err
	}
	if ns.HasHeads() && partition.IsCompound(value) {
		return errCompoundMark()
	}
	if limit := t.Settings.ValueBytes(ns); len(value) > limit {
		return badRequest("value", len(value), limit, "value has %d bytes: the limit is %d; %s", len(value), limit, topology.RaiseValues(len(value)))
	}
	return nil
}

func checkTTL(ttlMillis uint64, ns *topology.Namespace) error {
	if ttlMillis == record.KeepsExpiry {
		return kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "only a put to a conditional namespace can leave the expiry of a key as it is: convert this one with %s", topology.ConvertCommand(ns.Name)).With("field", "ttl_ms")
	}
	if ttlMillis > uint64(maxTTL.Milliseconds()) && ttlMillis != record.NeverExpires {
		return kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "TTL of %d ms is above %s", ttlMillis, maxTTL).
			With("field", "ttl_ms").With("limit", maxTTL.Milliseconds())
	}
	return nil
}

// maxTTL and lastExpiry, the end of the year 9999, keep expiries within the ranges of timestamps and of dates.
const (
	maxTTL     = record.MaxTTL
	lastExpiry = 253_402_300_799_999
)

// valueRecord returns the record of a value that is stored in a namespace.
func valueRecord(v record.Version, value []byte, ttlMillis uint64, moment int64, ns *topology.Namespace) record.Record {
	return record.Record{Version: v, Kind: record.Value, Payload: value, ExpiresAt: expiresAt(v.Time.Millis(), ttlMillis, moment, ns)}
}

// expiresAt returns when a record of a namespace expires that is given a time to live at a time; 0
// for never. If moment is not 0, the client has named that instead; it may have passed. All times are
// in milliseconds since 1970.
func expiresAt(at int64, ttlMillis uint64, moment int64, ns *topology.Namespace) int64 {
	return expiryOf(ttlMillis, moment, ns).From(at)
}

// expiryOf is expiresAt for a record that gets its time to live later.
func expiryOf(ttlMillis uint64, moment int64, ns *topology.Namespace) caspaxos.Expiry {
	switch {
	case moment != 0:
		return caspaxos.Expiry{At: min(moment, lastExpiry)}
	case ttlMillis == record.NeverExpires || ttlMillis == 0 && ns.TTL <= 0:
		return caspaxos.Expiry{}
	case ttlMillis == 0:
		return caspaxos.Expiry{After: max(1, ns.TTL.Milliseconds())}
	}
	return caspaxos.Expiry{After: int64(ttlMillis)}
}

// momentOf returns the moment at which a request lets a value expire, by the time of the cluster, or 0.
func (c *Coordinator) momentOf(r interface{ GetExpiresAtMs() uint64 }) int64 {
	return c.cfg.Clock.FromClients(int64(min(r.GetExpiresAtMs(), math.MaxInt64/2)))
}

func versionProto(v record.Version) *kvv1.Version {
	if v.IsZero() {
		return nil
	}
	return &kvv1.Version{Timestamp: uint64(v.Time), Incarnation: v.Incarnation, ChangedMs: uint64(v.Changed)}
}

// versionOf is the inverse of versionProto.
func versionOf(v *kvv1.Version) record.Version {
	return record.Version{Time: hlc.Timestamp(v.GetTimestamp()), Incarnation: v.GetIncarnation(), Changed: int64(v.GetChangedMs())}
}
