package replica

import (
	"bytes"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// Limits of one page of a scan.
const (
	maxScanRecords = 40_000
	maxScanBytes   = 4 << 20
	// maxScanRead bounds how long a page of keys takes: their values have to be read, too.
	maxScanRead = 64 << 20
)

// readCached serves a read whose record is cached, so that it has to wait for nothing. For other calls it
// returns neither a reply nor an error.
func (f *frame) readCached(c *replicav1.Call) (*replicav1.Reply, error) {
	op := c.GetRead()
	switch {
	case op == nil, op.GetFence() != 0:
		return nil, nil
	case op.GetNow() != 0:
		return f.readCachedForPaxos(c, op)
	case f.readsRow(op):
		return nil, nil
	}
	quarantines := f.cfg.Store.Quarantines.Version()
	cached := (*storage.Store).Cached
	if op.GetHeaderOnly() {
		cached = (*storage.Store).CachedHeader
	}
	rec := cached(f.cfg.Store, op.GetNamespace(), op.GetVnode(), op.GetKey())
	if rec == nil {
		return nil, nil
	}
	if err := f.check(c, op.GetNamespace(), op.GetVnode(), toRead); err != nil {
		return nil, err
	}
	return f.found(op, quarantines, rec)
}

func (f *frame) read(c *replicav1.Call, op *replicav1.Read) (*replicav1.Reply, error) {
	if op.GetNow() != 0 {
		return f.readForPaxos(c, op)
	}
	if err := f.check(c, op.GetNamespace(), op.GetVnode(), toRead); err != nil {
		return nil, err
	}
	if f.readsRow(op) {
		return f.readOwnRow(op)
	}
	if op.GetFence() != 0 {
		return f.readForRepeat(op)
	}
	return f.readStored(op)
}

// readStored reads a record from the store.
func (f *frame) readStored(op *replicav1.Read) (*replicav1.Reply, error) {
	quarantines := f.cfg.Store.Quarantines.Version()
	get := f.cfg.Store.Get
	if op.GetHeaderOnly() {
		get = f.cfg.Store.Header
	}
	rec, err := get(op.GetNamespace(), op.GetVnode(), op.GetKey())
	if err != nil && !errors.Is(err, storage.ErrNotFound) {
		return nil, err
	}
	return f.found(op, quarantines, rec)
}

// found is the reply to a read that found a record, or nil. It is an error if the vnode has been
// quarantined since quarantines was read: damage may have hidden a record.
func (f *frame) found(op *replicav1.Read, quarantines uint64, rec []byte) (_ *replicav1.Reply, err error) {
	if rec != nil && op.GetHeaderOnly() {
		if rec, err = header(rec); err != nil {
			return nil, err
		}
	}
	if err := f.cfg.Store.Quarantines.Check(quarantines, op.GetNamespace(), op.GetVnode()); err != nil {
		return nil, err
	}
	r := &struct {
		reply  replicav1.Reply
		result replicav1.Reply_Read
		read   replicav1.ReadResult
	}{read: replicav1.ReadResult{Found: rec != nil, Record: rec}}
	r.result.Read = &r.read
	r.reply.Result = &r.result
	return &r.reply, nil
}

// leastReleased is the size from which a payload must not stay in memory for the sake of its header.
const leastReleased = 16 << 10

// header returns an encoded record without its payload.
func header(b []byte) ([]byte, error) {
	rec, err := record.Decode(b)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", storage.ErrCorrupt, err)
	}
	n := len(b) - len(rec.Payload)
	if len(rec.Payload) >= leastReleased {
		return bytes.Clone(b[:n]), nil
	}
	return b[:n:n], nil // other readers may have the whole record
}

func (f *frame) scan(c *replicav1.Call, op *replicav1.Scan) (*replicav1.Reply, error) {
	full := make(map[uint32]bool, len(op.GetFullVnodes()))
	vnodes := slices.Concat(op.GetFullVnodes(), op.GetHeaderVnodes())
	slices.Sort(vnodes) // the store then only seeks forwards
	source, check, err := f.sourceOf(c, op, vnodes)
	if err != nil {
		return nil, err
	}
	for _, v := range op.GetFullVnodes() {
		full[v] = !op.GetKeysOnly()
	}
	l := lister{limit: atMost(int(op.GetLimit()), maxScanRecords), limitBytes: atMost(int(op.GetLimitBytes()), maxScanBytes)}
	// A page of headers ends where that of the replica ends which sends the values. More would be read in vain.
	if l.limitRead = l.limitBytes; op.GetKeysOnly() {
		l.limitRead = maxScanRead
	}
	if op.GetDigest() {
		l.digest, l.digestOnly = xxhash.New(), len(full) == 0
	}
	visit := func(vnode uint32, key, rec []byte) bool {
		return l.add(key, rec, !full[vnode])
	}
	if op.GetOpenHeads() {
		err = f.cfg.Store.ScanOpenHeads(op.GetNamespace(), vnodes, op.GetStart(), op.GetEnd(), visit)
	} else if len(vnodes) == 1 && (op.GetDigest() || op.GetReverse()) { // a client scans a partition; all other scans yield to requests
		keys := storage.Range{Place: storage.Place{Namespace: op.GetNamespace(), Vnode: vnodes[0]}, Start: op.GetStart(), End: op.GetEnd(), Reverse: op.GetReverse()}
		err = source.ScanRange(keys, func(key, rec []byte) bool { return visit(vnodes[0], key, rec) })
	} else if op.GetReverse() {
		err = l.scanInReverse(source, op, vnodes, visit)
	} else {
		err = source.ScanFew(op.GetNamespace(), vnodes, op.GetStart(), op.GetEnd(), l.limit+1, visit) // one more shows that it is truncated
	}
	if err = check(errors.Join(err, l.err)); err != nil {
		return nil, err
	}
	res := &replicav1.ScanResult{Entries: l.entries, Truncated: l.truncated}
	if op.GetDigest() {
		res.Digest = l.digest.Sum64()
	}
	if op.GetChecksum() {
		res.Checksum = Checksum(res.GetEntries())
	}
	return &replicav1.Reply{Result: &replicav1.Reply_Scan{Scan: res}}, nil
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Checksum returns the CRC-32C of all keys and records of a page, in order.
func Checksum(entries []*replicav1.Entry) (sum uint32) {
	for _, e := range entries {
		sum = crc32.Update(crc32.Update(sum, castagnoli, e.GetKey()), castagnoli, e.GetRecord())
	}
	return sum
}
