package replica

import (
	"cmp"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// writeGroup is writes of a frame that share a commit.
type writeGroup struct {
	calls          []*replicav1.Call
	records, bytes int
	// delay is how long they wait for compactions.
	delay time.Duration
}

// apply joins the records of all writes of the frame into the store, and replies when they are on disk. They share one commit, unless
// some namespaces have to wait for compactions: the others do not wait with them.
func (f *frame) apply() {
	if len(f.applies) == 0 {
		return
	}
	began := time.Now()
	groups, bytes := byNamespace(f.applies)
	defer f.waitingBytes.Add(-int64(bytes))
	if err := f.admitBehind(f.waitingBytes.Add(int64(bytes)) - int64(bytes)); err != nil {
		for _, c := range f.applies {
			f.answer(c, nil, err)
		}
		return
	}
	for i, g := range groups {
		groups[i].delay = f.cfg.Store.Disk.Pace(g.calls[0].GetApply().GetNamespace(), g.records, g.bytes)
	}
	slices.SortStableFunc(groups, func(a, b writeGroup) int { return cmp.Compare(a.delay, b.delay) })
	for len(groups) > 0 {
		g := groups[0]
		if g.delay > 0 {
			time.Sleep(g.delay - time.Since(began))
		}
		for groups = groups[1:]; len(groups) > 0 && groups[0].delay == g.delay; groups = groups[1:] {
			g.calls, g.records = append(slices.Clip(g.calls), groups[0].calls...), g.records+groups[0].records
		}
		f.applyAfterHolds(g, began)
	}
}

// byNamespace returns a group for each namespace, and the size of all. It reorders the calls, but not those of one namespace.
func byNamespace(calls []*replicav1.Call) (groups []writeGroup, bytes int) {
	order := func(a, b *replicav1.Call) int {
		return cmp.Compare(a.GetApply().GetNamespace(), b.GetApply().GetNamespace())
	}
	if !slices.IsSortedFunc(calls, order) {
		slices.SortStableFunc(calls, order)
	}
	for len(calls) > 0 {
		g, n := writeGroup{}, 0
		for ; n < len(calls) && order(calls[0], calls[n]) == 0; n++ {
			for _, e := range calls[n].GetApply().GetEntries() {
				g.records, g.bytes = g.records+1, g.bytes+len(e.GetKey())+len(e.GetRecord())
			}
		}
		g.calls, calls = calls[:n], calls[n:]
		groups, bytes = append(groups, g), bytes+g.bytes
	}
	return groups, bytes
}

// applyGroup makes one commit of writes that have waited since began. It ends applying.
func (f *frame) applyGroup(g writeGroup, began time.Time, applying storage.Applying) {
	bulk := g.records >= bulkRecords*len(g.calls)
	buffer := f.borrowWrites(g.records)
	defer f.returnWrites(buffer)
	writes := (*buffer)[:0]
	var hints []storage.Hint
	var lost []storage.Place
	var newest hlc.Timestamp
	accepted := g.calls[:0]
	var ends []int // of the records of accepted calls in writes
	for _, c := range g.calls {
		with, latest, err := f.accept(writes, c, bulk)
		own := with[len(writes):]
		if err == nil {
			err = f.cfg.Store.Disk.Admits(own, nil) // the other writes of the frame may find space
		}
		if err != nil {
			f.answer(c, nil, err)
			continue
		}
		writes, newest = with, max(newest, latest)
		for _, target := range c.GetApply().GetHintTargets() {
			kept, dirty := f.cfg.Hints.Reserve(target, own)
			hints, lost = append(hints, kept...), append(lost, dirty...)
		}
		accepted, ends = append(accepted, c), append(ends, len(writes))
	}
	if len(accepted) == 0 {
		applying.End()
		return
	}
	commit, err := f.commit(applying, writes, hints, lost, newest)
	f.cfg.Hints.Settle(hints, err == nil)
	credit := uint64(0)
	if err == nil {
		credit = f.credit(accepted)
	}
	usual := &replicav1.Reply_Apply{Apply: &replicav1.ApplyResult{CreditBytes: credit, DiskUs: uint64(time.Since(began).Microseconds())}}
	begin := 0
	for i, c := range accepted {
		result, callErr := usual, err
		if err == nil && len(commit.Refused()) > 0 && c.GetApply().GetSource() != replicav1.Source_SOURCE_HINT {
			callErr = f.belowBallot(c.GetApply(), commit.Refused(), ends[i])
		}
		if err == nil && len(commit.Overtaken()) > 0 {
			result = withOvertaken(usual, c.GetApply(), commit.Overtaken(), ends[i])
		}
		result = f.keyFences.report(result, writes[begin:ends[i]])
		begin = ends[i]
		f.answer(c, &replicav1.Reply{Result: result}, callErr)
	}
}

// admitBehind refuses a write that would wait behind too many others while the store has stopped for a flush or a compaction. The other
// replicas form quorums meanwhile, so nothing else slows a load down. Its writes would fill the memory, and the garbage collector would
// take the CPU that the compaction needs. The coordinators keep hints instead.
func (r *Replica) admitBehind(waitingBytes int64) error {
	if limit := r.cfg.MaxStalledBytes; limit == 0 || waitingBytes < limit || r.cfg.Stalled() == 0 {
		return nil
	}
	return kverror.Errorf(codes.ResourceExhausted, kverror.ReasonOverloaded, "the replica is overloaded: %d MiB of writes wait for a flush or a compaction", waitingBytes>>20)
}

// borrowWrites returns a buffer of n writes. It would be the largest allocation of a small put.
func (r *Replica) borrowWrites(n int) *[]storage.Write {
	buffer, ok := r.writeBuffers.Get().(*[]storage.Write)
	if !ok {
		buffer = new([]storage.Write)
	}
	*buffer = slices.Grow((*buffer)[:0], n)[:n]
	return buffer
}

// maxKeptWrites keeps the buffers of an import from staying in memory after it.
const maxKeptWrites = 256

func (r *Replica) returnWrites(buffer *[]storage.Write) {
	if len(*buffer) <= maxKeptWrites {
		clear(*buffer)
		r.writeBuffers.Put(buffer)
	}
}

// withOvertaken returns the result of a call, whose records end before end in their commit, with those that were overtaken.
func withOvertaken(usual *replicav1.Reply_Apply, op *replicav1.Apply, overtaken []storage.Overtaken, end int) *replicav1.Reply_Apply {
	own := &replicav1.ApplyResult{CreditBytes: usual.Apply.CreditBytes, DiskUs: usual.Apply.DiskUs}
	begin := end - len(op.GetEntries())
	for _, o := range overtaken {
		if o.Index >= begin && o.Index < end {
			own.Overtaken = append(own.Overtaken, uint32(o.Index-begin))
			own.OvertakenBy = max(own.OvertakenBy, uint64(o.By))
		}
	}
	if len(own.Overtaken) == 0 {
		return usual
	}
	return &replicav1.Reply_Apply{Apply: own}
}

// belowBallot returns an error if a record of a call, whose records end before end in their commit, was refused because
// a greater ballot was promised. A hint that was refused is done with: a later round has replaced it.
func (f *frame) belowBallot(op *replicav1.Apply, refused []storage.Refusal, end int) error {
	for _, r := range refused {
		if r.Index >= end-len(op.GetEntries()) && r.Index < end {
			return f.refusedBallot(r.Ballot)
		}
	}
	return nil
}

// bulkRecords is how many records for each vnode, on average, show that a frame is part of an import or a restore. The batches of
// applications have one or two, and their records tend to be read soon.
const bulkRecords = 3

// bulkRows is the same for the flush of a partition, which has the rows of many requests.
const bulkRows = 128

// uncached returns storage.Write.Bulk. Each get of a row reads its head. Pages are read by rounds, and their proposer caches them. No client
// reads the target of a conversion.
func uncached(ns *topology.Namespace, key []byte, bulk bool) bool {
	return bulk && !ns.Partition.IsHead(key) || ns.HasHeads() && partition.IsPage(key) || ns.Replaces != 0
}

// accept checks the records of a call and adds them to writes. latest is the time of the latest operation
// that they record.
func (f *frame) accept(writes []storage.Write, c *replicav1.Call, bulk bool) (_ []storage.Write, latest hlc.Timestamp, _ error) {
	op := c.GetApply()
	if err := f.check(c, op.GetNamespace(), op.GetVnode(), toWrite); err != nil {
		return writes, 0, err
	}
	oldest, ns := hlc.Max, f.topology.NamespaceByID(op.GetNamespace())
	repair := op.GetSource() == replicav1.Source_SOURCE_REPAIR
	site := f.topology.Site(ns.ID)
	if site != 0 && op.GetSource() != replicav1.Source_SOURCE_FIRST_HAND && f.keepsVoidCertificate(op) {
		return writes, 0, f.notReady(op.GetVnode())
	}
	if ns.HasHeads() && !repair {
		bulk = len(op.GetEntries()) >= bulkRows
	}
	for _, e := range op.GetEntries() {
		rec, err := record.Decode(e.GetRecord())
		if err != nil {
			return writes, 0, kverror.Errorf(codes.InvalidArgument, kverror.ReasonCorrupt, "record of key %q: %s", e.GetKey(), err)
		}
		if f.topology.VnodeOf(ns, e.GetKey()) != op.GetVnode() {
			return writes, 0, kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "key %q is not in vnode %d", e.GetKey(), op.GetVnode())
		}
		if ns.Conditional != (rec.Ledger != nil) {
			return writes, 0, kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "the record of key %q does not fit its namespace, which is conditional: %t", e.GetKey(), ns.Conditional)
		}
		w := storage.Write{
			Namespace: op.GetNamespace(), Vnode: op.GetVnode(), Key: e.GetKey(), Record: e.GetRecord(), Decoded: rec,
			Repair: repair, FirstHand: op.GetSource() == replicav1.Source_SOURCE_FIRST_HAND && rec.Ledger == nil && rec.Version.Changed == 0,
			ReadAt: hlc.Timestamp(op.GetReadAt()), Certificate: hlc.Timestamp(op.GetCertificate()), Bulk: uncached(ns, e.GetKey(), bulk),
			NoBallot: ns.IsRow(e.GetKey()), Reclaims: op.GetReclaims(),
		}
		f.track(&w, ns, op)
		if w.FirstHand && rec.Kind == record.Value && f.partitionFull(ns, w.Vnode, e.GetKey()) {
			return writes, 0, ErrPartitionFull()
		}
		written := rec.Base().Time
		if mutant.On("collected-by-version") {
			written = rec.Version.Time
		}
		if rec.Version.Changed != 0 && !repair {
			// This is a client's change of an expiry. The value may be older than the promise, but the change must
			// not be. It joins like a repair whose record was read when the change was made: the key may have been
			// deleted since then, and the tombstone removed.
			written = hlc.At(rec.Version.Changed+1) - 1 // at the latest
			w.Repair, w.ReadAt = true, written
			if f.expired(op, e.GetKey()) {
				if op.GetSource() == replicav1.Source_SOURCE_HINT {
					continue // if other replicas got it in time, repair brings it
				}
				return writes, 0, kverror.Errorf(codes.InvalidArgument, kverror.ReasonKeyNotFound, "the value expired before the change of its TTL arrived")
			}
		}
		if site != 0 && w.ReadAt != 0 {
			w.ReadAt = 1 // a certificate may have waited for a link, so its timestamp does not say which reads came before it
		}
		if op.GetLinked() {
			w.Site = site
		}
		if err := f.addRows(&w, ns, op); err != nil {
			return writes, 0, err
		}
		if !w.NoBallot || !mutant.On("flush-below-promise") {
			oldest = min(oldest, written)
		}
		latest = max(latest, rec.Version.Latest())
		writes = append(writes, w)
	}
	if !repair {
		if err := f.checkPromise(op, oldest); err != nil {
			return writes, 0, err
		}
	}
	// Only records that come straight from a client are checked against the clock. A record that another replica
	// holds was accepted there, and must join everywhere.
	if op.GetSource() == replicav1.Source_SOURCE_FIRST_HAND {
		if err := f.cfg.Clock.CheckAhead(latest); err != nil {
			return writes, 0, err
		}
	}
	return writes, latest, nil
}

// expired reports whether the value that this replica has of a key has expired. A change of its expiry
// that arrives late, as hints may by hours, would bring the value back.
func (f *frame) expired(op *replicav1.Apply, key []byte) bool {
	has, err := f.cfg.Store.Peek(op.GetNamespace(), op.GetVnode(), key)
	return err == nil && has.Kind == record.Value && !has.IsLive(f.cfg.Clock.Now())
}

// commit stores records and hints, and returns when they are on disk, with marks for the places whose
// hints are lost.
func (f *frame) commit(applying storage.Applying, writes []storage.Write, hints []storage.Hint, lost []storage.Place, newest hlc.Timestamp) (*storage.Commit, error) {
	// If this node coordinates after a restart, it must not issue a version below one that it stores.
	err := f.cfg.Clock.ObserveTimestamp(newest)
	if err == nil && len(lost) > 0 {
		err = f.cfg.Store.Dirty.Mark(f.cfg.Clock.Wall(), lost...)
	}
	var c *storage.Commit
	if err == nil {
		c, err = f.cfg.Store.Apply(writes, hints)
	}
	applying.End()
	if err != nil {
		return nil, err
	}
	return c, c.Wait()
}

// credit returns how many bytes of hints the sender of calls may send in the next second; 0 if it sent none.
func (f *frame) credit(calls []*replicav1.Call) uint64 {
	size := 0
	for _, c := range calls {
		if op := c.GetApply(); op.GetSource() == replicav1.Source_SOURCE_HINT {
			for _, e := range op.GetEntries() {
				size += len(e.GetKey()) + len(e.GetRecord())
			}
		}
	}
	if size == 0 {
		return 0
	}
	load := max(f.cfg.Load(), float64(f.calls.Load())/fullCalls)
	if f.cfg.Store.Disk.RefusesRecords() != "" {
		load = 1
	}
	return f.credits.grant(f.sender, int64(size), load, time.Now())
}
