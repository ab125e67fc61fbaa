package importexport

import (
	"cmp"
	"context"
	"encoding/binary"
	"hash/maphash"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/core/varint"
	"github.com/kvasirdb/kvasir/internal/sys/extsort"
)

// This file sorts a large file into the order in which nodes store records. Their tables then do not overlap, and compactions hardly
// write them again. In the order of the file, each byte is written about ten times. See ADR 74.

// sortLimits say when and how a file is sorted.
var sortLimits = struct {
	// fileBytes is from which size on it is worth it. A smaller file fits into a memtable or two.
	fileBytes   int64
	memoryBytes int
	// diskShare is by how much the free space is divided for the temporary files. Merges may double them, and a node may use that disk.
	diskShare int64
}{16 << 20, 64 << 20, 4}

// rowSorter stores rows in passes. A pass sorts as many as the temporary files may hold, which usually is all, and then stores the last row
// of each key. Passes follow each other, so the last row wins among them, too.
type rowSorter struct {
	im    *importer
	in    *rowsInput
	order *topology.LoadOrder
	// dir has room for some bytes, or is "".
	dir  string
	room int64

	pass       *extsort.Sorter
	key, value []byte
	// rows and bytes are those of the pass, and readBefore is how much of the file the earlier passes had.
	rows, bytes, readBefore int64
	passes                  int
	probed                  bool
}

func newRowSorter(im *importer, in *rowsInput, order *topology.LoadOrder) *rowSorter {
	dir, free := extsort.TempDir("", sortLimits.diskShare*int64(sortLimits.memoryBytes))
	return &rowSorter{im: im, in: in, order: order, dir: dir, room: free / sortLimits.diskShare}
}

// add adds a row that is no collection to the pass, and stores the pass if it is full.
func (s *rowSorter) add(ctx context.Context, it item) error {
	if s.pass == nil {
		s.pass = extsort.New(extsort.Config{MemoryBytes: sortLimits.memoryBytes, Dir: s.dir, Replaces: func(_, _ []byte) bool { return true }})
	}
	s.key = append(binary.BigEndian.AppendUint16(s.key[:0], uint16(s.order.Wave(it.Key))), it.Key...)
	s.value = it.appendTo(s.value[:0])
	if s.bytes += it.cost; !s.probed && s.bytes > int64(sortLimits.memoryBytes) {
		// A user who lacks a right should learn that before the whole file is read. The row is stored again later.
		s.probed = true
		if err := s.im.probe(ctx, it); err != nil {
			return err
		}
	}
	s.rows++
	if s.pass.Add(s.key, s.value) != nil {
		s.room = 0 // the pass is whole, and the next ones stay in memory
	}
	if s.room > 0 && s.pass.FileBytes() < s.room || s.room == 0 && s.bytes < int64(sortLimits.memoryBytes)*3/4 {
		return nil
	}
	if s.passes == 0 {
		s.im.progress.Say("there is too little disk space for temporary files, so the file is sorted in parts, which is slower: " +
			"TMPDIR should name a directory with four times the file's size free")
	}
	return s.store(ctx, false)
}

// store stores the rows of the pass, and ends it. last is set if no rows follow.
func (s *rowSorter) store(ctx context.Context, last bool) error {
	if s.pass == nil {
		return nil
	}
	defer s.close()
	im, read := s.im, s.in.read.Load()
	if last && s.passes == 0 {
		im.keys.hashes = nil // no key comes twice, and they would take 40 bytes each
	}
	out := &sortedBatches{im: im, open: map[int]*sortedBatch{}}
	out.sending, ctx = errgroup.WithContext(ctx)
	out.sending.SetLimit(len(im.lanes))
	var unique int64
	for next := s.pass.Sorted(); ctx.Err() == nil; unique++ {
		key, value, err := next()
		if err != nil {
			out.sending.Go(func() error { return err })
		}
		if key == nil || err != nil {
			break
		}
		it := im.decodeItem(key[2:], value)
		out.add(ctx, it, int(binary.BigEndian.Uint16(key)), s.order.Set(it.Key))
		im.storedOfFile.Store(s.readBefore + int64(float64(read-s.readBefore)*float64(unique)/float64(s.rows)))
		im.showProgress(s.in)
	}
	out.sendAll(ctx)
	interrupted := context.Cause(ctx)
	if err := out.sending.Wait(); err != nil || interrupted != nil {
		return cmp.Or(err, interrupted)
	}
	im.duplicates.Add(s.rows - unique)
	s.rows, s.bytes, s.readBefore, s.passes = 0, 0, read, s.passes+1
	return nil
}

func (s *rowSorter) close() {
	if s.pass != nil {
		s.pass.Close()
		s.pass = nil
	}
}

// appendTo writes what a row has besides its key.
func (it *item) appendTo(b []byte) []byte {
	b = binary.AppendUvarint(b, uint64(it.Line))
	switch {
	case !it.ExpiresAt.IsZero():
		b = binary.AppendUvarint(binary.AppendUvarint(append(b, expires), uint64(it.ExpiresAt.Unix())), uint64(it.ExpiresAt.Nanosecond()))
	case it.Never:
		b = append(b, neverExpires)
	default:
		b = append(b, expiresAsUsual)
	}
	return append(b, it.Value...)
}

const (
	expiresAsUsual = iota
	neverExpires
	expires
)

// decodeItem is the reverse of appendTo. The item shares no memory: a batch must not keep the blocks of all runs in use.
func (im *importer) decodeItem(key, rest []byte) (it item) {
	in := varint.Reader{Rest: rest}
	it.Line = int(in.Number())
	expiry := in.Number()
	if it.Never = expiry == neverExpires; expiry == expires {
		it.ExpiresAt = time.Unix(int64(in.Number()), int64(in.Number()))
	}
	both := slices.Concat(key, in.Rest)
	it.Key, it.Value = both[:len(key):len(key)], both[len(key):]
	it.hash, it.cost = maphash.Bytes(im.seed, key), costOf(it.Row)
	return it
}

// sortedBatches collects sorted rows in a batch for each replica set, so that one of the replicas coordinates it.
type sortedBatches struct {
	im      *importer
	sending *errgroup.Group
	open    map[int]*sortedBatch
	// wave is that of the last row. waiting is the cost of the open batches, and added that of all rows since none was open.
	wave           int
	waiting, added int64
}

type sortedBatch struct {
	items []item
	bytes int
	cost  int64
}

func (o *sortedBatches) add(ctx context.Context, it item, wave, set int) {
	// The rest of a wave must not arrive long after it. Only small waves share batches.
	if wave != o.wave && o.added > batchBytes || o.waiting > importBytes/2 {
		o.sendAll(ctx)
	}
	b, bytes := o.open[set], len(it.Key)+len(it.Value)
	if b != nil && (len(b.items) == o.im.maxRows || b.bytes+bytes > o.im.maxBatch) {
		o.send(ctx, set)
		b = nil
	}
	if b == nil {
		b = &sortedBatch{}
		o.open[set] = b
	}
	b.items, b.bytes, b.cost = append(b.items, it), b.bytes+bytes, b.cost+it.cost
	o.wave, o.waiting, o.added = wave, o.waiting+it.cost, o.added+it.cost
}

func (o *sortedBatches) sendAll(ctx context.Context) {
	for set := range o.open {
		o.send(ctx, set)
	}
	o.added = 0
}

func (o *sortedBatches) send(ctx context.Context, set int) {
	b := o.open[set]
	delete(o.open, set)
	o.waiting -= b.cost
	cost := min(b.cost, importBytes)
	if err := o.im.room.Acquire(ctx, cost); err != nil {
		o.sending.Go(func() error { return context.Cause(ctx) })
		return
	}
	o.sending.Go(func() error {
		defer o.im.room.Release(cost)
		return o.im.store(ctx, b.items)
	})
}
