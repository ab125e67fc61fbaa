package replica

import (
	"bytes"
	"slices"

	"github.com/kvasirdb/kvasir/internal/node/storage"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// lastRecords collects the records with the greatest keys, up to a number and a size. It holds at most twice as much meanwhile.
type lastRecords struct {
	limit, limitBytes int
	records           []vnodeRecord
	sizeBytes         int
	// dropped is the greatest key that has not fitted, or nil.
	dropped []byte
}

type vnodeRecord struct {
	vnode    uint32
	key, rec []byte
}

// add copies a record, and reports whether one with a lower key may still fit.
func (l *lastRecords) add(vnode uint32, key, rec []byte) bool {
	if l.dropped != nil && bytes.Compare(key, l.dropped) <= 0 {
		return false
	}
	both := slices.Concat(key, rec)
	l.records = append(l.records, vnodeRecord{vnode, both[:len(key)], both[len(key):]})
	l.sizeBytes += len(both)
	if len(l.records) > 2*l.limit || l.sizeBytes > 2*l.limitBytes {
		l.trim()
	}
	return true
}

// trim sorts the records by descending keys, and drops those that do not fit. The first one always fits.
func (l *lastRecords) trim() {
	slices.SortFunc(l.records, func(a, b vnodeRecord) int { return bytes.Compare(b.key, a.key) })
	l.sizeBytes = 0
	for i, r := range l.records {
		if i >= l.limit || l.sizeBytes >= l.limitBytes {
			l.dropped = bytes.Clone(r.key)
			l.records = slices.Delete(l.records, i, len(l.records))
			return
		}
		l.sizeBytes += len(r.key) + len(r.rec)
	}
}

// scanInReverse visits the last records of several vnodes by descending keys. It reads one vnode after the other, each only as far as its
// keys can still be among the last ones. For v vnodes, that is about ln v times as many records as the page has.
func (l *lister) scanInReverse(source recordSource, op *replicav1.Scan, vnodes []uint32, visit func(vnode uint32, key, rec []byte) bool) error {
	last := lastRecords{limit: l.limit, limitBytes: min(l.limitRead, maxScanBytes)}
	for i, vnode := range vnodes {
		keys := storage.Range{Place: storage.Place{Namespace: op.GetNamespace(), Vnode: vnode}, Start: op.GetStart(), End: op.GetEnd(), Reverse: true}
		keys.Unsynced = i < len(vnodes)-1 // the last scan waits until all that was read is on disk
		if err := source.ScanRange(keys, func(key, rec []byte) bool { return last.add(vnode, key, rec) }); err != nil {
			return err
		}
	}
	last.trim()
	l.truncated = last.dropped != nil
	for _, r := range last.records {
		if !visit(r.vnode, r.key, r.rec) {
			break
		}
	}
	return nil
}
