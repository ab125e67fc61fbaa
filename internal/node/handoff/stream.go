package handoff

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// pageBytes and pageRecords bound a page that is pulled.
const pageBytes = 2 << 20

var pageRecords = uint32(metamorphic.Limit("handoff.pageRecords", 10_000, 3))

// fileBytes is how large a sorted file gets.
var fileBytes = int64(metamorphic.Limit("handoff.fileBytes", 16<<20, 256))

// vnodeStream streams one namespace of a vnode from a source to a new replica: as sorted files, or in batches if it
// is small. It writes pages to a file while the next page is on its way, and the store ingests each file as a whole.
// Progress is noted with every file, so if either node restarts, at most one file is sent again.
type vnodeStream struct {
	*Filler
	topology  *topology.Topology
	job       job
	namespace *topology.Namespace
	source    uint64
	// held are the first records, until received has reached BatchBytes.
	held     []*replicav1.Entry
	received int
	file     *storage.Ingest
	newest   hlc.Timestamp
	last     []byte // key of the last record that was added
	// began is when the stream began, and unpaced is the size of the held records that are newer.
	began   hlc.Timestamp
	unpaced int
}

func (s *vnodeStream) place() storage.Place {
	return storage.Place{Namespace: s.namespace.ID, Vnode: s.job.Vnode}
}

// run returns when all records are here.
func (s *vnodeStream) run(ctx context.Context) error {
	defer func() {
		if s.file != nil {
			s.file.Abort()
		}
	}()
	from, done := s.cfg.Assignments.pulled(s.job.assignment, s.namespace.ID, s.source)
	if done {
		return nil
	}
	s.began = s.cfg.Now()
	page := s.requestPage(from)
	for {
		res, err := s.receive(ctx, page)
		if err != nil {
			return err
		}
		entries := res.GetEntries()
		if res.GetTruncated() {
			if len(entries) == 0 {
				return errors.New("a truncated page has no records")
			}
			page = s.requestPage(after(entries[len(entries)-1].GetKey()))
		}
		if err := s.add(ctx, entries); err != nil {
			return err
		}
		if !res.GetTruncated() {
			if err := s.join(ctx, s.topology, s.job, s.namespace, s.held); err != nil {
				return err
			}
			return s.finish(ctx, true)
		}
		if s.file != nil && s.file.SizeBytes() >= fileBytes {
			if err := s.finish(ctx, false); err != nil {
				return err
			}
		}
	}
}

func after(key []byte) []byte { return append(bytes.Clone(key), 0) }

// requestPage asks for a page. The function that it returns waits for it.
func (s *vnodeStream) requestPage(start []byte) (wait func(context.Context) (*replicav1.Reply, error)) {
	return s.send(s.source, &replicav1.Call{Epoch: s.topology.Epoch, Operation: &replicav1.Call_Scan{Scan: &replicav1.Scan{
		Namespace: s.namespace.ID, FullVnodes: []uint32{s.job.Vnode}, Start: start, Limit: pageRecords, LimitBytes: pageBytes, Checksum: true,
	}}})
}

func (s *vnodeStream) receive(ctx context.Context, page func(context.Context) (*replicav1.Reply, error)) (*replicav1.ScanResult, error) {
	reply, err := page(ctx)
	if err != nil {
		return nil, err
	}
	res := reply.GetScan()
	if sum := replica.Checksum(res.GetEntries()); sum != res.GetChecksum() {
		return nil, fmt.Errorf("a page has checksum %08x and arrived with %08x", res.GetChecksum(), sum)
	}
	return res, nil
}

// add stores the records of a page, at the allowed rate. That rate does not apply to records that were written during the stream, or
// the stream would never pass keys that clients append at a higher one. Those records cost the node at most what their writes have cost.
func (s *vnodeStream) add(ctx context.Context, entries []*replicav1.Entry) error {
	for _, e := range entries {
		rec, err := record.Decode(e.GetRecord())
		if err != nil {
			return fmt.Errorf("record of key %q: %w", e.GetKey(), err)
		}
		if s.topology.VnodeOf(s.namespace, e.GetKey()) != s.job.Vnode || bytes.Compare(e.GetKey(), s.last) <= 0 && s.last != nil {
			return fmt.Errorf("key %q is out of place", e.GetKey())
		}
		s.last, s.newest = e.GetKey(), max(s.newest, rec.Version.Latest())
		if rec.Version.Latest() > s.began && !mutant.On("stream-chases-appended-keys") {
			s.unpaced += len(e.GetKey()) + len(e.GetRecord())
		}
	}
	_, size := batch(entries, math.MaxInt)
	if s.held, s.received = append(s.held, entries...), s.received+size; s.received < s.cfg.BatchBytes || len(s.held) == 0 {
		return nil
	}
	s.streams.noteLarge()
	entries, s.held = s.held, nil
	n, size := batch(entries, math.MaxInt)
	if err := s.waitToStore(ctx, s.job, size-s.unpaced); err != nil {
		return localError{err}
	}
	s.unpaced = 0
	s.count(s.job, n, size)
	if s.file == nil {
		var err error
		if s.file, err = s.cfg.Store.NewIngest(s.place()); err != nil {
			return localError{err}
		}
	}
	for _, e := range entries {
		if err := s.ingest(e); err != nil {
			return localError{err}
		}
	}
	return nil
}

// ingest adds a record to the file. The store does not look into files, so it has to be told of range tombstones.
func (s *vnodeStream) ingest(e *replicav1.Entry) error {
	if s.namespace.HasHeads() && partition.IsTombstonesKey(e.GetKey()) && !mutant.On("ingested-tombstones-ignored") {
		rec, err := record.Decode(e.GetRecord())
		if err == nil {
			err = s.cfg.Store.ApplyRangeTombstones(s.place(), rec.Payload)
		}
		if err != nil {
			return err
		}
	}
	return s.file.Add(e.GetKey(), e.GetRecord())
}

// finish ingests the file, and notes the progress.
func (s *vnodeStream) finish(ctx context.Context, all bool) error {
	// If this node coordinates after a restart, it must not issue a version below one that it stores.
	if err := s.cfg.ObserveTimestamp(s.newest); err != nil {
		return localError{err}
	}
	file := s.file
	s.file = nil
	err := s.cfg.Assignments.storeStreamed(s.job.assignment, s.namespace.ID, s.source, after(s.last), all, func() error {
		if file == nil {
			return nil
		}
		return file.Finish(ctx)
	}, func() {
		if file != nil {
			file.Abort()
		}
	})
	if err != nil {
		return localError{err}
	}
	return nil
}

// waitToStore waits until size bytes may be stored: at the configured rate, more slowly on a busy node, and not at all while
// the disk is low on space.
func (f *Filler) waitToStore(ctx context.Context, j job, size int) error {
	if err := f.throttle.wait(ctx, int(float64(size)/max(0.1, 1-f.cfg.Load()))); err != nil {
		return err
	}
	return f.awaitSpace(ctx, j)
}

// pull joins the records of a source that differ from the local ones, page by page.
func (f *Filler) pull(ctx context.Context, t *topology.Topology, j job, ns *topology.Namespace, source uint64) error {
	var start []byte
	for {
		reply, err := f.call(ctx, source, &replicav1.Call{Epoch: t.Epoch, Operation: &replicav1.Call_Scan{Scan: &replicav1.Scan{
			Namespace: ns.ID, HeaderVnodes: []uint32{j.Vnode}, KeysOnly: true, Start: start, Limit: pageRecords, LimitBytes: pageBytes,
		}}})
		if err != nil {
			return err
		}
		headers := reply.GetScan().GetEntries()
		more := reply.GetScan().GetTruncated()
		if more && len(headers) == 0 {
			return errors.New("a truncated page has no records")
		}
		if more {
			start = after(headers[len(headers)-1].GetKey())
		}
		entries, err := f.missing(ctx, t, j.Vnode, ns, source, headers)
		if err != nil {
			return err
		}
		if err := f.join(ctx, t, j, ns, entries); err != nil {
			return err
		}
		if !more {
			return nil
		}
	}
}

// missing fetches the records whose headers differ from those of the local ones.
func (f *Filler) missing(ctx context.Context, t *topology.Topology, vnode uint32, ns *topology.Namespace, source uint64, headers []*replicav1.Entry) ([]*replicav1.Entry, error) {
	var out []*replicav1.Entry
	wanted, err := differing(f.cfg.Store, storage.Place{Namespace: ns.ID, Vnode: vnode}, headers)
	if err != nil {
		return nil, localError{err}
	}
	for _, h := range wanted {
		reply, err := f.call(ctx, source, &replicav1.Call{Epoch: t.Epoch, Operation: &replicav1.Call_Read{Read: &replicav1.Read{
			Namespace: ns.ID, Vnode: vnode, Key: h.GetKey(),
		}}})
		if err != nil {
			return nil, err
		}
		if r := reply.GetRead(); r.GetFound() {
			out = append(out, &replicav1.Entry{Key: h.GetKey(), Record: r.GetRecord()})
		}
	}
	return out, nil
}

// differing returns the headers that a store lacks, or cannot read. They are in key order, so one scan finds them: a get for each would take
// most of the time of a replacement, and fill the caches with records that nobody reads.
func differing(store *storage.Store, p storage.Place, headers []*replicav1.Entry) (out []*replicav1.Entry, _ error) {
	if len(headers) == 0 {
		return nil, nil
	}
	err := store.Scan(p.Namespace, []uint32{p.Vnode}, headers[0].GetKey(), after(headers[len(headers)-1].GetKey()), func(_ uint32, key, local []byte) bool {
		for ; len(headers) > 0 && bytes.Compare(headers[0].GetKey(), key) <= 0; headers = headers[1:] {
			rec, err := record.Decode(local)
			if h := headers[0]; err != nil || !bytes.Equal(h.GetKey(), key) || !bytes.Equal(local[:len(local)-len(rec.Payload)], h.GetRecord()) {
				out = append(out, h)
			}
		}
		return true
	})
	if err != nil && !errors.Is(err, storage.ErrCorrupt) {
		return nil, err
	}
	return append(out, headers...), nil
}

// join sends records to this node's own replica, at the allowed rate.
func (f *Filler) join(ctx context.Context, t *topology.Topology, j job, ns *topology.Namespace, entries []*replicav1.Entry) error {
	for len(entries) > 0 {
		n, size := batch(entries, batchBytes)
		if err := f.waitToStore(ctx, j, size); err != nil {
			return localError{err}
		}
		if err := f.apply(ctx, t, j, ns, entries[:n]); err != nil {
			return err
		}
		f.count(j, n, size)
		entries = entries[n:]
	}
	return nil
}

// batch returns how many of the first entries reach limit bytes, and their size.
func batch(entries []*replicav1.Entry, limit int) (n, size int) {
	for n < len(entries) && size < limit {
		size += len(entries[n].GetKey()) + len(entries[n].GetRecord())
		n++
	}
	return n, size
}

// apply sends records to this node's own replica.
func (f *Filler) apply(ctx context.Context, t *topology.Topology, j job, ns *topology.Namespace, entries []*replicav1.Entry) error {
	_, err := f.call(ctx, f.cfg.Self, &replicav1.Call{Epoch: t.Epoch, Operation: &replicav1.Call_Apply{Apply: &replicav1.Apply{
		Namespace: ns.ID, Vnode: j.Vnode, Source: replicav1.Source_SOURCE_REPAIR, Entries: entries, Filling: true,
	}}})
	if err != nil {
		return localError{err}
	}
	return nil
}

func (f *Filler) count(j job, records, size int) {
	f.records.Add(float64(records))
	f.bytes.Add(float64(size))
	f.cfg.Assignments.updateProgress(j.assignment, func(p *progress) {
		p.records += uint64(records)
		p.bytes += uint64(size)
	})
}

// batchBytes is the size of one commit. Writes of clients wait for it.
const batchBytes = 256 << 10
