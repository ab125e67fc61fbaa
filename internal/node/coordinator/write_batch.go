package coordinator

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/admission"
	"github.com/kvasirdb/kvasir/internal/node/fairshare"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/slowlog"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// maxBatchOperations bounds the operations of a batch.
const maxBatchOperations = 10_000

// Batch writes several keys: one commit per replica and vnode, and a result for each operation.
// startBy is as in Limits.
func (c *Coordinator) Batch(ctx context.Context, startBy time.Time, r *kvv1.BatchRequest) (*kvv1.BatchResponse, error) {
	d := writesOf("batch", r.GetOperations())
	d.WaitsLater = true
	return c.batch(ctx, startBy, r, d, 0)
}

// EvictRecords is Batch for the node's own deletes, which must not wait behind the writes that need the room.
func (c *Coordinator) EvictRecords(ctx context.Context, ns *topology.Namespace, r *kvv1.BatchRequest) (*kvv1.BatchResponse, error) {
	r.Namespace = ns.Name
	return c.batch(ctx, time.Time{}, r, admission.Demand{Kind: admission.Put}, 0)
}

// writesOf describes the writes of several keys.
func writesOf(verb string, ops []*kvv1.BatchOperation) admission.Demand {
	d := admission.Demand{Kind: admission.Put, Verb: verb, Keys: max(len(ops), 1), MemoryBytes: len(ops) * admission.KeyBytes}
	for _, op := range slices.Backward(ops) {
		d.Key, d.Bytes, d.Adds = op.GetKey(), d.Bytes+sizeOf(op), d.Adds || !op.GetDelete()
	}
	return d
}

// sizeOf returns the bytes of the key and the values in an operation.
func sizeOf(op *kvv1.BatchOperation) int {
	return len(op.GetKey()) + len(op.GetValue()) + len(op.GetCondition().GetEquals())
}

// batch has the time of DeleteUpTo in flushedUntil, and otherwise 0.
func (c *Coordinator) batch(ctx context.Context, startBy time.Time, r *kvv1.BatchRequest, d admission.Demand, flushedUntil hlc.Timestamp) (_ *kvv1.BatchResponse, err error) {
	own, a := c.ownGoroutine(ctx), new(admitting(d))
	if err := a.begin(own, r, Limits{Arrived: time.Now(), StartBy: startBy}); err != nil {
		return nil, err
	}
	defer func() { a.end(err) }()
	t, ns, err := c.namespaceRetry(own, r.GetNamespace())
	if err != nil {
		return nil, err
	}
	if err := checkBatch(r, t, ns); err != nil {
		return nil, err
	}
	spec, err := c.quorumOf("write_quorum", r.GetWriteQuorum(), ns)
	if err != nil {
		return nil, err
	}
	if ns.Conditional {
		return c.conditionalBatch(a, startBy, r, t, ns)
	}
	needsRounds := func(op *kvv1.BatchOperation) bool {
		return op.GetCondition() != nil || wantsOnce(op.GetAttempt(), r.GetEpoch(), ns)
	}
	if i := slices.IndexFunc(r.GetOperations(), needsRounds); i >= 0 {
		return nil, kverror.AsError(t.ErrNotConditional(ns.Name)).With("operation", i)
	}
	if d.Adds && c.isFull(ns) {
		return nil, errNamespaceFull(ns.Name)
	}
	if err := c.passSince(own, r); err != nil {
		return nil, err
	}
	a.StandInLine(startBy)
	parts := map[uint32]*batchPart{}
	var first record.Version
	for i, op := range r.GetOperations() {
		c.noteKey(ns, op.GetKey(), true)
		v := t.VnodeOf(ns, op.GetKey())
		p := parts[v]
		if p == nil {
			p = &batchPart{request: r, ns: ns, startBy: startBy}
			p.vnodeWrite = vnodeWrite{c: c, run: c.ownGoroutine(ctx), namespace: ns.Name, rule: ns.Partition, vnode: v, quorum: spec, encode: p.encode}
			p.flushedUntil = flushedUntil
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
		p.sent, p.cost = append(p.sent, len(p.operations)), p.cost+fairshare.Cost(1, len(entry.GetRecord()))
		p.indexes, p.operations = append(p.indexes, i), append(p.operations, op)
		p.entries, p.versions = append(p.entries, entry), append(p.versions, version)
	}
	a.AwaitShare(time.Time{})
	size := r.SizeVT()
	bulk := len(r.GetOperations()) >= bulkOperations || size >= bulkBytes
	if bulk { // the records have their versions, so this is like a delay of the network
		var leave func()
		own.spend(slowlog.Share, func() { leave = c.bulk.enter(ctx, int64(size), own.deadline) })
		defer leave()
	}
	resp := &kvv1.BatchResponse{Results: make([]*kvv1.BatchResult, len(r.GetOperations())), Epoch: t.Epoch}
	// In the order of vnodes, a replica inserts each key near the one before.
	ordered := slices.SortedFunc(maps.Values(parts), func(a, b *batchPart) int { return cmp.Compare(a.vnode, b.vnode) })
	if r.GetAgain() {
		own.each(len(ordered), func(run *run, i int) { ordered[i].dropChanged(run, resp.Results) })
		ordered = slices.DeleteFunc(ordered, func(p *batchPart) bool { return len(p.sent) == 0 })
		if len(ordered) == 0 {
			return resp, nil
		}
	}
	own.spent.Add(c.replicateParts(ordered))
	if last := ordered[len(ordered)-1]; last.err == nil {
		a.lastWrite = last.last()
	}
	for _, p := range ordered {
		for i, index := range p.indexes {
			if resp.Results[index] != nil { // a repeat that was not sent
				continue
			}
			resp.Results[index] = &kvv1.BatchResult{Error: kverror.AsError(p.err).Proto()}
			if p.err == nil {
				resp.Results[index].Version = versionProto(p.versions[i])
			}
		}
	}
	if bulk {
		c.awaitStragglers(ordered, own.deadline)
	}
	return resp, nil
}

// replicateParts returns when each part has its quorum or has failed, with the times of the slowest one. All are under way at once, unless
// that would fill the links and commits that other namespaces need.
func (c *Coordinator) replicateParts(parts []*batchPart) *slowlog.Times {
	longest, started, underWay := &slowlog.Times{}, 0, int64(0)
	began, limit := time.Now(), time.Until(parts[0].run.deadline)/4
	for i, p := range parts {
		for ; started < len(parts) && (started == i || underWay < c.cfg.Window.Slice() || time.Since(began) > limit); started++ {
			next := parts[started]
			next.err, underWay = next.start(), underWay+next.cost
		}
		if underWay -= p.cost; p.err == nil {
			p.err = p.awaitQuorum()
		}
		if p.err == nil && started < len(parts) {
			p.last().awaitSlice()
		}
		if p.run.spent.Sum() > longest.Sum() {
			longest = &p.run.spent
		}
	}
	return longest
}

func checkBatch(r *kvv1.BatchRequest, t *topology.Topology, ns *topology.Namespace) error {
	ops := r.GetOperations()
	if n := len(ops); n == 0 || n > maxBatchOperations {
		return badRequest("operations", n, maxBatchOperations, "batch has %d operations: want 1 to %d", n, maxBatchOperations)
	}
	size, limit := 0, t.Settings.MaxBatchBytes
	seen := make(map[string]int, len(ops))
	for i, op := range ops {
		if op.GetCheck() || op.Increment != nil || op.GetAppend() {
			return kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "a batch has only puts and deletes: use Commit").With("field", "operations").With("operation", i)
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
	if size > limit && len(ops) > 1 { // a single value has its own limit, which may be higher
		return badRequest("operations", size, limit, "batch has %d bytes: the limit is %d", size, limit)
	}
	return nil
}

// batchPart is what a batch writes to one vnode.
type batchPart struct {
	vnodeWrite
	request    *kvv1.BatchRequest
	ns         *topology.Namespace
	startBy    time.Time
	indexes    []int // of the operations in the batch
	operations []*kvv1.BatchOperation
	versions   []record.Version
	// sent has for each entry of the last attempt which operation it is of.
	sent []int
	// cost is as in package fairshare.
	cost int64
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
	if p.request.GetAgain() {
		return p.encodeRepeats()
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
	return &replicav1.Entry{Key: op.GetKey(), Record: record.Encode(p.recordOf(op, v))}, v, err
}

func (p *batchPart) recordOf(op *kvv1.BatchOperation, v record.Version) record.Record {
	if op.GetDelete() {
		return record.Record{Version: v, Kind: record.Tombstone}
	}
	return valueRecord(v, op.GetValue(), op.GetTtlMs(), p.c.momentOf(op), p.ns)
}
