package coordinator

import (
	"context"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// maxBatchOperations bounds the operations of a batch.
const maxBatchOperations = 10_000

// Batch writes several keys: one commit per replica and vnode, and a result for each operation.
// startBy is as in Limits.
func (c *Coordinator) Batch(ctx context.Context, startBy time.Time, r *kvv1.BatchRequest) (_ *kvv1.BatchResponse, err error) {
	own := c.ownGoroutine(ctx)
	admission, err := c.begin(own, opPut, r, time.Now())
	if err != nil {
		return nil, err
	}
	defer func() { admission.end(err) }()
	t, ns, err := c.namespaceRetry(own, r.GetNamespace())
	if err != nil {
		return nil, err
	}
	if err := checkBatch(r, t, ns); err != nil {
		return nil, err
	}
	spec, err := quorumOf("write_quorum", r.GetWriteQuorum(), ns)
	if err != nil {
		return nil, err
	}
	if ns.Conditional {
		return c.conditionalBatch(own, startBy, r, t, ns)
	}
	needsRounds := func(op *kvv1.BatchOperation) bool {
		return op.GetCondition() != nil || wantsOnce(op.GetAttempt(), r.GetEpoch(), ns)
	}
	if i := slices.IndexFunc(r.GetOperations(), needsRounds); i >= 0 {
		return nil, kverror.AsError(t.ErrNotConditional(ns.Name)).With("operation", i)
	}
	parts := map[uint32]*batchPart{}
	var first record.Version
	for i, op := range r.GetOperations() {
		c.noteKey(ns, op.GetKey(), true)
		v := t.VnodeOf(ns, op.GetKey())
		p := parts[v]
		if p == nil {
			p = &batchPart{ns: ns, startBy: startBy}
			p.vnodeWrite = vnodeWrite{c: c, run: c.ownGoroutine(ctx), namespace: ns.Name, rule: ns.Partition, vnode: v, quorum: spec, encode: p.encode}
			parts[v] = p
		}
		entry, version, err := p.encodeOne(op)
		if err != nil {
			return nil, err
		}
		if i > 0 && mutant.On("one-version-for-a-batch") {
			rec, _ := record.Decode(entry.GetRecord())
			rec.Version = first
			entry.Record, version = record.Encode(rec), first
		}
		first = version
		p.sent = append(p.sent, len(p.operations))
		p.indexes, p.operations = append(p.indexes, i), append(p.operations, op)
		p.entries, p.versions = append(p.entries, entry), append(p.versions, version)
	}
	size := r.SizeVT()
	bulk := len(r.GetOperations()) >= bulkOperations || size >= bulkBytes
	if bulk { // the records have their versions, so this is like a delay of the network
		defer c.bulk.enter(ctx, int64(size), own.deadline)()
	}
	for _, p := range parts { // all are under way before the first is waited for
		p.err = p.start()
	}
	resp := &kvv1.BatchResponse{Results: make([]*kvv1.BatchResult, len(r.GetOperations())), Epoch: t.Epoch}
	for _, p := range parts {
		if p.err == nil {
			p.err = p.awaitQuorum()
		}
		for i, index := range p.indexes {
			resp.Results[index] = &kvv1.BatchResult{Error: kverror.AsError(p.err).Proto()}
			if p.err == nil {
				resp.Results[index].Version = versionProto(p.versions[i])
			}
		}
	}
	if bulk {
		c.awaitStragglers(parts, own.deadline)
	}
	return resp, nil
}

func checkBatch(r *kvv1.BatchRequest, t *topology.Topology, ns *topology.Namespace) error {
	ops := r.GetOperations()
	if n := len(ops); n == 0 || n > maxBatchOperations {
		return badRequest("operations", n, maxBatchOperations, "batch has %d operations: want 1 to %d", n, maxBatchOperations)
	}
	size, limit := 0, t.Settings.MaxBatchBytes
	seen := make(map[string]int, len(ops))
	for i, op := range ops {
		if op.GetCheck() || op.Increment != nil || op.GetAppend() || op.GetExpiresAtMs() != 0 {
			return kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "a batch has only puts and deletes, and no expires_at_ms: use Commit").With("field", "operations").With("operation", i)
		}
		ttl := op.GetTtlMs()
		if ns.Conditional && ttl == record.KeepsExpiry && !op.GetDelete() {
			ttl = 0
		}
		if err := checkWrite(op.GetKey(), op.GetValue(), ttl, t, ns); err != nil {
			return kverror.AsError(err).With("operation", i)
		}
		size += len(op.GetKey()) + len(op.GetValue())
		if first, ok := seen[string(op.GetKey())]; ok {
			return kverror.Errorf(codes.InvalidArgument, "DUPLICATE_KEY", "operations %d and %d of the batch have the same key", first, i).
				With("field", "operations").With("operation", i)
		}
		seen[string(op.GetKey())] = i
	}
	if size > limit {
		return badRequest("operations", size, limit, "batch has %d bytes: the limit is %d", size, limit)
	}
	return nil
}

// batchPart is what a batch writes to one vnode.
type batchPart struct {
	vnodeWrite
	ns         *topology.Namespace
	startBy    time.Time
	indexes    []int // of the operations in the batch
	operations []*kvv1.BatchOperation
	versions   []record.Version
	// sent has for each entry of the last attempt which operation it is of.
	sent []int
	err  error
}

// encode gives operations new versions. Those that the last attempt has stored keep theirs: somebody may have read them, and
// have written the key since.
func (p *batchPart) encode(only []uint32) ([]*replicav1.Entry, error) {
	if only != nil {
		sent := make([]int, len(only))
		for i, entry := range only {
			sent[i] = p.sent[entry]
		}
		p.sent = sent
	}
	// Earlier attempts may still be reading the old entries.
	entries := make([]*replicav1.Entry, len(p.sent))
	for i, op := range p.sent {
		var err error
		if entries[i], p.versions[op], err = p.encodeOne(p.operations[op]); err != nil {
			return nil, err
		}
	}
	return entries, nil
}

func (p *batchPart) encodeOne(op *kvv1.BatchOperation) (*replicav1.Entry, record.Version, error) {
	v, err := p.c.newVersionIn(p.ns, p.run, p.startBy)
	rec := record.Record{Version: v, Kind: record.Tombstone}
	if !op.GetDelete() {
		rec = valueRecord(v, op.GetValue(), op.GetTtlMs(), 0, p.ns)
	}
	return &replicav1.Entry{Key: op.GetKey(), Record: record.Encode(rec)}, v, err
}
