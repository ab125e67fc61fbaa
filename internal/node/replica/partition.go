package replica

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/cespare/xxhash/v2"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// This file serves reads of partitions. The numbers of rules are those of internal/core/partition/DESIGN.md.

// readPartition reads the head of a partition, and then stored rows (rule 3).
func (f *frame) readPartition(op *replicav1.Read) (*replicav1.Reply, error) {
	r := f.newRowRead(op)
	if op.GetTrimHead() {
		r.promise, _ = f.cfg.Store.GC.KeptPromise(r.place, true)
	}
	get := func(key []byte) ([]byte, error) { return f.getOrNil(op, key) }
	if op.GetSkipHead() {
		return r.answer(nil, get)
	}
	head, err := get(op.GetKey())
	if err != nil {
		return nil, err
	}
	return r.answer(head, get)
}

var errNotCached = errors.New("the row is not cached")

// readCachedPartition is readPartition, with the promise of a ballot, for what does not have to wait. Otherwise it returns neither a reply
// nor an error.
func (f *frame) readCachedPartition(op *replicav1.Read, ballot record.Version) (_ *replicav1.Reply, err error) {
	r, ok := f.newRowRead(op), len(op.GetRows().GetEnd()) == 0 && !seeks(op) && !op.GetRows().GetCensus()
	if ok && op.GetTrimHead() {
		r.promise, ok = f.cfg.Store.GC.KeptPromise(r.place, false)
	}
	var head []byte
	switch {
	case !ok:
		return nil, nil
	case !ballot.IsZero():
		head, err = f.cfg.Store.PrepareCached(r.place, op.GetKey(), ballot)
	case !op.GetSkipHead():
		head = f.cfg.Store.Cached(op.GetNamespace(), op.GetVnode(), op.GetKey())
	}
	if head == nil && !op.GetSkipHead() {
		return nil, f.refusedBy(err)
	}
	reply, err := r.answer(head, func(key []byte) ([]byte, error) {
		if rec := f.cfg.Store.Cached(op.GetNamespace(), op.GetVnode(), key); rec != nil {
			return rec, nil
		}
		return nil, errNotCached
	})
	if err != nil {
		dropBallot(op)
	}
	if err == errNotCached {
		return nil, nil
	}
	return reply, err
}

func (f *frame) getOrNil(op *replicav1.Read, key []byte) ([]byte, error) {
	rec, err := f.cfg.Store.Get(op.GetNamespace(), op.GetVnode(), key)
	if errors.Is(err, storage.ErrNotFound) {
		return nil, nil
	}
	f.readMemory.note(op.GetNamespace(), len(rec)) // the reply may have little of a large head
	return rec, err
}

// rowRead collects the stored rows that a call asks for.
type rowRead struct {
	*frame
	op                   *replicav1.Read
	query                *partition.Query
	place                storage.Place
	quarantines          uint64
	promise, certificate hlc.Timestamp
	carried              partition.Rows

	page   replicav1.RowPage
	digest xxhash.Digest
	// last is the last key that was visited. values counts the rows that are live.
	last                       []byte
	visited, values, sizeBytes int
	err                        error
}

func (f *frame) newRowRead(op *replicav1.Read) *rowRead {
	r := &rowRead{frame: f, op: op, query: partition.QueryFromProto(op.GetRows()), place: storage.Place{Namespace: op.GetNamespace(), Vnode: op.GetVnode()}}
	r.quarantines, r.certificate = f.cfg.Store.Quarantines.Version(), f.cfg.Store.GC.State(r.place).Certificate
	r.digest.Reset()
	return r
}

// LargeHead is a detail of the error for a head that leaves no room for the rows in a reply. The error is that of a refused ballot, after
// which readers of all versions have a round read for them. A proposer has to ask for the rows separately.
const LargeHead = "large_head"

// answer reads the rows, and returns them with the encoded head, which may be nil.
func (r *rowRead) answer(encoded []byte, get func(key []byte) ([]byte, error)) (*replicav1.Reply, error) {
	head, carried, err := decodeHead(encoded)
	if r.carried = carried; err == nil {
		err = r.readRows(get)
	}
	if err != nil {
		return nil, err
	}
	reply, err := r.found(r.op, r.quarantines, encoded)
	if err != nil {
		return nil, err
	}
	res := reply.GetRead()
	if encoded != nil && r.op.GetTrimHead() {
		rows, err := r.selectCarried()
		if err != nil {
			return nil, err
		}
		for _, lock := range carried.Locks() {
			if r.query.Covers(nil, lock.Key) {
				continue
			}
			withoutWrites, err := header(lock.Record) // the reader only has to know whether it is held
			if err != nil {
				return nil, err
			}
			rows = rows.With(partition.Row{Key: lock.Key, Record: withoutWrites})
		}
		if carried.RangeTombstones() != nil && !r.query.Covers(nil, carried[len(carried)-1].Key) {
			last := carried[len(carried)-1]
			rows = rows.With(partition.Row{Key: last.Key, Record: last.Record})
		}
		leftOut := slices.DeleteFunc(head.LeftOut(), func(key []byte) bool { return !r.query.Covers(nil, key) && !partition.IsTombstonesKey(key) })
		res.Record = record.Encode(record.Record{Version: head.Version, Kind: head.Kind, Payload: rows.Encode()}.WithBase(head.Base().Time).WithLeftOut(leftOut))
	}
	if len(res.Record) > 0 && len(r.page.Rows) > 0 && len(res.Record)+len(r.page.Rows) > caspaxos.MaxProposalBytes {
		return nil, kverror.Errorf(codes.Aborted, kverror.ReasonBelowPromise, "the head of the partition and the rows do not fit into one reply").With(LargeHead, true)
	}
	r.digest.Write(r.page.Last)
	r.addRangeTombstones()
	r.carried = nil // the reply points into r, and must not keep the whole head in memory
	res.Rows, r.page.Digest, r.page.Promise = &r.page, r.digest.Sum64(), uint64(r.promise)
	r.page.Full = r.partitionFull(r.topology.NamespaceByID(r.place.Namespace), r.place.Vnode, r.op.GetKey())
	return r.withState(r.place, reply), nil
}

// addRangeTombstones tells the reader which rows this replica may have removed. That has to follow the reading of the rows.
func (r *rowRead) addRangeTombstones() {
	all := r.cfg.Store.RangeTombstones(r.place)
	if all == nil {
		return
	}
	r.page.Cleared = uint64(all.Latest())
	r.digest.Write(binary.BigEndian.AppendUint64(make([]byte, 0, 8), r.page.Cleared))
	if r.op.GetSkipHead() {
		r.page.RangeTombstones = all.Encode()
	}
}

// selectCarried returns the rows of the head that the query asks for. A listing of keys gets no values: each of many readers would
// otherwise keep the largest value of an open head in memory.
func (r *rowRead) selectCarried() (_ partition.Rows, err error) {
	rows := r.query.Select(r.carried, nil)
	if !r.query.KeysOnly {
		return rows, nil
	}
	for i, row := range rows {
		if partition.IsAnyLock(row.Key) || partition.IsTombstonesKey(row.Key) {
			continue
		}
		if rows[i].Record, err = header(row.Record); err != nil {
			return nil, err
		}
	}
	return rows, nil
}

func decodeHead(encoded []byte) (head record.Record, rows partition.Rows, err error) {
	if encoded == nil {
		return head, nil, nil
	}
	if head, err = record.Decode(encoded); err == nil {
		rows, err = partition.DecodeRows(head.Payload)
	}
	if err != nil {
		err = fmt.Errorf("%w: %w", storage.ErrCorrupt, err)
	}
	return head, rows, err
}

// minSeekKeys is from how many keys on their rows are read with one iterator, if a round or a large program asks for them. Other reads
// gain more by the cache of records.
var minSeekKeys = metamorphic.Limit("replica.minSeekKeys", 256, 3)

func seeks(op *replicav1.Read) bool {
	return len(op.GetRows().GetKeys()) >= minSeekKeys && (op.GetRows().GetKeysOnly() || op.GetBallotTime() != 0)
}

func (r *rowRead) readRows(get func(key []byte) ([]byte, error)) error {
	q := r.query
	if q.Census {
		r.page.Census = r.census()
		return nil
	}
	visit := func(key, rec []byte) bool { return r.hidden(key) || r.add(key, rec) }
	if len(q.End) > 0 {
		err := r.cfg.Store.ScanRange(storage.Range{Place: r.place, Start: q.Start, End: q.End, Reverse: q.Reverse, Unsynced: true}, visit)
		return cmp.Or(err, r.err)
	} else if seeks(r.op) {
		err := r.cfg.Store.Seek(r.place, q.Keys, visit)
		return cmp.Or(err, r.err)
	}
	for _, key := range q.Keys {
		if r.hidden(key) {
			continue
		}
		if rec, err := get(key); err != nil || rec != nil && !r.add(key, rec) {
			return cmp.Or(err, r.err)
		}
	}
	return nil
}

func (r *rowRead) hidden(key []byte) bool {
	_, ok := r.carried.Find(key)
	return ok
}

// maxDeadRows ends a page with a small limit, so that a step of SCAN is quick among any number of tombstones.
var maxDeadRows = metamorphic.Limit("replica.maxDeadRows", 4096, 4)

// add adds a stored row, and reports whether the page was not full.
func (r *rowRead) add(key, encoded []byte) bool {
	q := r.query
	isAtLimit := q.Limit > 0 && (r.values >= q.Limit || r.visited-r.values >= max(q.Limit, maxDeadRows))
	if r.visited >= maxScanRecords || isAtLimit || r.sizeBytes >= atMost(q.LimitBytes, 2*maxScanBytes) {
		r.page.Last = r.last
		return false
	}
	r.visited, r.last = r.visited+1, append(r.last[:0], key...)
	live, kept := true, encoded
	if !record.Lasts(encoded) || q.KeysOnly {
		rec, err := record.Decode(encoded)
		if err != nil {
			r.err = fmt.Errorf("%w: record of key %q: %w", storage.ErrCorrupt, key, err)
			return false
		}
		if at, dies := rec.DeadAt(); dies && at <= r.certificate {
			return true // other replicas may have removed it
		}
		if live = rec.IsLive(hlc.Timestamp(r.op.GetNow()).Millis()); q.KeysOnly {
			kept = encoded[:len(encoded)-len(rec.Payload)]
		}
	}
	if live {
		r.values++
	}
	r.sizeBytes += len(key) + max(len(kept), len(encoded)/(maxScanRead/maxScanBytes)) // values that are left out take time, too
	r.digest.Write(key)
	r.digest.Write(binary.BigEndian.AppendUint64(make([]byte, 0, 8), uint64(record.TimeOf(encoded))))
	if r.op.GetHeaderOnly() {
		return true
	}
	if r.page.Rows == nil { // the others probably have about the same size
		r.page.Rows = make([]byte, 0, min((len(key)+len(kept)+16)*max(min(q.Limit, 128), len(q.Keys)), 256<<10))
	}
	r.page.Rows = partition.Row{Key: key, Record: kept}.Append(r.page.Rows)
	return true
}

func (f *frame) readsRow(op *replicav1.Read) bool {
	ns := f.topology.NamespaceByID(op.GetNamespace())
	return ns != nil && ns.IsRow(op.GetKey())
}

// readOwnRow returns the latest record that this replica has of a row, in the head or stored. As for other keys, it may not be decided.
func (f *frame) readOwnRow(op *replicav1.Read) (*replicav1.Reply, error) {
	quarantines := f.cfg.Store.Quarantines.Version()
	head, headErr := f.getOrNil(op, f.topology.NamespaceByID(op.GetNamespace()).RegisterOf(op.GetKey()))
	rec, rowErr := f.getOrNil(op, op.GetKey())
	_, carried, err := decodeHead(head)
	if err = cmp.Or(headErr, rowErr, err); err != nil {
		return nil, err
	}
	if row, _ := carried.Find(op.GetKey()); row.Time() > record.TimeOf(rec) {
		rec = row.Record
	}
	return f.found(op, quarantines, rec)
}

func (f *frame) partitionFull(ns *topology.Namespace, vnode uint32, key []byte) bool {
	p, shared := ns.Partition.Of(key)
	return shared && f.cfg.PartitionFull != nil && f.cfg.PartitionFull(storage.Place{Namespace: ns.ID, Vnode: vnode}, p)
}

// ErrPartitionFull is the error of a write to a partition that has reached its greatest size.
func ErrPartitionFull() *kverror.Error {
	return kverror.Errorf(codes.FailedPrecondition, kverror.ReasonPartitionFull,
		"the partition has reached its limit: delete some of its records, or raise the limit with kvctl config set max_partition_bytes; kvctl namespace partitions lists the largest")
}
