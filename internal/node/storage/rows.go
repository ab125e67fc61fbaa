package storage

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// The key of a row is
//
//	0x07 namespace(4) period(4) vnode(4) time(8) ID(8) user key
//
// A period has about 4 s. With it in front, new rows lie behind all old ones, so compactions leave those alone, one deletion trims
// the whole log, and a quiet log is read with one seek. The vnode comes before the time, so that a move can skip the others.
const (
	periodBits = 16 + 12
	rowKeyLen  = 1 + 4 + 4 + 4 + 8 + 8
)

func periodOf(t hlc.Timestamp) uint32 { return uint32(min(t>>periodBits, math.MaxUint32-1)) }

func (l *Log) periodKey(period uint32) []byte {
	return placeKey(kindRow, Place{l.namespace, period})
}

// appendRowStart appends the least key of the rows of a vnode that have a time or a later one, in a period.
func appendRowStart(dst []byte, namespace, period, vnode uint32, at hlc.Timestamp) []byte {
	dst = binary.BigEndian.AppendUint32(appendPlaceKey(dst, kindRow, Place{namespace, period}), vnode)
	return binary.BigEndian.AppendUint64(dst, uint64(at))
}

func appendRowKey(dst []byte, namespace uint32, r *changelog.Row) []byte {
	return append(binary.BigEndian.AppendUint64(appendRowStart(dst, namespace, periodOf(r.Time), r.Vnode, r.Time), r.ID()), r.Key...)
}

// Row is a row with its content encoded: see changelog.Decode. It must not be changed.
type Row struct {
	Vnode        uint32
	Time         hlc.Timestamp
	Key, Content []byte
}

func (r *Row) sizeBytes() int { return 64 + len(r.Key) + len(r.Content) }

// addRows adds the rows of a write to its commit. A record that changes nothing and does not come from a client leaves
// none (rule 11).
// REQUIRES: the latch of key is held, and the record is not in the batch yet.
func (s *Store) addRows(c *Commit, key storeKey, w *Write) error {
	if len(w.Rows) == 0 {
		return nil
	}
	if w.IfNew && !s.latches.at(key).isLatest(key, w.Decoded.Version.Time) {
		if stored, err := s.storedBefore(c, key, w); err == nil && stored.Compare(w.Decoded.Version) >= 0 {
			return nil
		}
	}
	l := s.Logs.Open(w.Namespace)
	l.noteAdded(c.begun)
	if w.IsRound {
		return l.addRound(c, w)
	}
	for i := range w.Rows {
		if err := l.addRow(c, &w.Rows[i]); err != nil {
			return err
		}
	}
	return nil
}

func (l *Log) noteAdded(now time.Time) {
	if l.addedAt.Load() != now.Unix() {
		l.addedAt.Store(now.Unix())
	}
}

// AddedAt returns about when a row was last added.
func (l *Log) AddedAt() time.Time { return time.Unix(l.addedAt.Load(), 0) }

func (l *Log) addRow(c *Commit, row *changelog.Row) error {
	var scratch [256]byte
	k := appendRowKey(scratch[:0], l.namespace, row)
	head := *row
	head.Record.Payload = nil // it is the end of the content, and is copied only once
	start, payload := head.AppendContent(k[len(k):]), row.Record.Payload
	if mutant.On("feed-commit") {
		c.rowsAfter = append(c.rowsAfter, [2][]byte{bytes.Clone(k), slices.Concat(start, payload)})
		return nil
	}
	op := c.batch.SetDeferred(len(k), len(start)+len(payload))
	copy(op.Key, k)
	copy(op.Value[copy(op.Value, start):], payload)
	if l.recent.wanted.Load() {
		c.followed = append(c.followed, followedRow{l, Row{row.Vnode, row.Time, bytes.Clone(row.Key), bytes.Clone(op.Value)}})
	}
	return op.Finish()
}

// Add stores rows of other nodes' logs. The next synced commit brings them to the disk.
func (l *Log) Add(rows []*changelog.Row) error {
	if l.store.Disk.RefusesRecords() != "" {
		return ErrDiskFull
	}
	l.noteAdded(time.Now())
	b := l.store.db.NewIndexedBatch() // another log may have a row twice: as a copy, and in the entry of its round
	defer b.Close()
	for _, r := range rows {
		key := appendRowKey(nil, l.namespace, r)
		r.Doubtful = r.Trace // a copy must not count as a second vote
		if content, closer, err := b.Get(key); err == nil {
			if own, err := changelog.Decode(r.Vnode, r.Time, r.Key, bytes.Clone(content)); err == nil {
				r.Merge(own)
			}
			closer.Close() // a row that cannot be read is replaced
		}
		if err := b.Set(key, r.AppendContent(nil), nil); err != nil {
			return err
		}
	}
	return l.store.commit(func() error { return b.Commit(pebble.NoSync) })
}

// RowQuery selects rows.
type RowQuery struct {
	// Vnodes are in ascending order.
	Vnodes []uint32
	// Only keys in [Start, End) are selected. An empty End means no end.
	Start, End []byte
	// Keys, unless it is empty, selects only these among them. It is in ascending order.
	Keys [][]byte
	// Locks also selects those of partitions, which tell a watch where large programs begin and end, and their range tombstones.
	Locks bool
	// Only times in (After, Until] are selected.
	After, Until hlc.Timestamp
	KeysOnly     bool
	// Traces selects those, too. NoWrites leaves out all other rows.
	Traces, NoWrites bool
	// LimitBytes bounds the result, except that it has all rows of its last time.
	LimitBytes int
}

func (q *RowQuery) selects(key []byte) bool {
	if q.Locks && (partition.IsAnyLock(key) || partition.IsTombstonesKey(key)) {
		return true
	}
	if _, listed := slices.BinarySearchFunc(q.Keys, key, bytes.Compare); !listed && len(q.Keys) > 0 {
		return false
	}
	return bytes.Compare(key, q.Start) >= 0 && (len(q.End) == 0 || bytes.Compare(key, q.End) < 0)
}

// shaped returns a row as the query wants it.
func (q *RowQuery) shaped(r Row) (Row, error) {
	if !q.KeysOnly {
		return r, nil
	}
	row, err := changelog.Decode(r.Vnode, r.Time, r.Key, r.Content)
	if err != nil {
		return r, fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	row.DropValues()
	r.Content = row.AppendContent(nil)
	return r, nil
}

// maxRowSteps is after how many steps of its iterator Read ends with the period that it is in.
const maxRowSteps = 200_000

// Read returns rows that are on disk, in no order. If cut is not 0 there may be more, and it has returned all up to that time.
func (l *Log) Read(q RowQuery) (rows []Row, cut hlc.Timestamp, err error) {
	if len(q.Vnodes) == 0 || q.After >= q.Until {
		return nil, 0, nil
	}
	it, err := l.store.db.NewIter(&pebble.IterOptions{LowerBound: l.periodKey(periodOf(q.After + 1)), UpperBound: l.periodKey(periodOf(q.Until) + 1)})
	if err != nil {
		return nil, 0, readError(err)
	}
	defer it.Close()
	if err := l.store.waitInflight(); err != nil {
		return nil, 0, err
	}
	page := rowPage{RowQuery: q}
	var seek []byte
	for valid, steps, last := it.First(), 0, uint32(0); valid; steps++ {
		key := it.Key()
		if len(key) < rowKeyLen {
			return nil, 0, fmt.Errorf("%w: key %x", ErrCorrupt, key)
		}
		period, r := binary.BigEndian.Uint32(key[5:]), Row{Vnode: binary.BigEndian.Uint32(key[9:]), Time: hlc.Timestamp(binary.BigEndian.Uint64(key[13:]))}
		if period > last && (steps > maxRowSteps || page.bytes >= q.LimitBytes && steps > 0) {
			page.endAt(hlc.Timestamp(period)<<periodBits - 1)
		}
		if last = period; period > periodOf(page.Until) {
			break
		}
		i, wanted := slices.BinarySearch(q.Vnodes, r.Vnode)
		if wanted && r.Time > q.After && r.Time <= page.Until {
			r.Key = key[rowKeyLen:]
			if (q.selects(r.Key) || bytes.HasPrefix(r.Key, headPrefix)) && !l.collectedRow(it, &r) {
				visited, err := page.addStored(it, r)
				if err != nil {
					return nil, 0, err
				}
				steps += max(visited-1, 0)
			}
			valid = it.Next()
			continue
		}
		if wanted && r.Time > page.Until {
			i++
		}
		if i == len(q.Vnodes) {
			period, i = period+1, 0
		}
		seek = appendRowStart(seek[:0], l.namespace, period, q.Vnodes[i], q.After+1)
		valid = it.SeekGE(seek)
	}
	page.shorten()
	return page.rows, page.cut, readError(it.Error())
}

// collectedRow is a planted bug: the rows of tombstones go with these.
func (l *Log) collectedRow(it *pebble.Iterator, r *Row) bool {
	if !mutant.On("feed-collect") {
		return false
	}
	row, err := changelog.Decode(r.Vnode, r.Time, r.Key, it.Value())
	_, gone := l.store.Peek(l.namespace, r.Vnode, r.Key)
	return err == nil && row.Record.Kind == record.Tombstone && gone != nil
}

// rowPage collects the earliest rows, although it gets those of a period vnode by vnode. Its Until falls as it fills.
type rowPage struct {
	RowQuery
	rows  []Row
	bytes int
	cut   hlc.Timestamp
	// kept is how many bytes shorten has left.
	kept int
}

// addStored adds the selected ones of the rows at which an iterator stands, and returns how many rows are there.
func (p *rowPage) addStored(it *pebble.Iterator, stored Row) (visited int, err error) {
	if stored.Content, err = it.ValueAndErr(); err != nil {
		return 0, readError(err)
	}
	if p.NoWrites && isEntry(stored.Content) { // a round has no traces
		return 1, nil
	}
	rows, err := rowsOf(stored, func(key []byte) bool {
		visited++
		return p.selects(key)
	})
	for i := 0; i < len(rows) && err == nil; i++ {
		if rows[i].Time <= p.Until {
			err = p.add(rows[i])
		}
	}
	return visited, err
}

func (p *rowPage) add(r Row) (err error) {
	if trace := changelog.IsTrace(r.Content); (trace && !p.Traces) || (!trace && p.NoWrites) {
		return nil
	}
	if r, err = p.shaped(r); err != nil {
		return err
	}
	both := slices.Concat(r.Key, r.Content)
	r.Key, r.Content = both[:len(r.Key):len(r.Key)], both[len(r.Key):]
	p.rows = append(p.rows, r)
	if p.bytes += r.sizeBytes(); p.bytes > 2*max(p.LimitBytes, p.kept) {
		p.shorten()
	}
	return nil
}

func (p *rowPage) endAt(t hlc.Timestamp) {
	if t < p.Until {
		p.Until, p.cut = t, t
	}
}

// shorten drops the latest rows beyond the limit.
func (p *rowPage) shorten() {
	if p.bytes <= p.LimitBytes {
		return
	}
	slices.SortFunc(p.rows, func(a, b Row) int { return cmp.Compare(a.Time, b.Time) })
	p.bytes = 0
	for i := range p.rows {
		if i > 0 && p.bytes >= p.LimitBytes && p.rows[i].Time > p.rows[i-1].Time {
			p.endAt(p.rows[i-1].Time)
			p.rows = slices.Delete(p.rows, i, len(p.rows))
			break
		}
		p.bytes += p.rows[i].sizeBytes()
	}
	p.kept = p.bytes
}

// Probe returns the rows of a key at a time, without values. They may not be on disk yet.
func (l *Log) Probe(vnode uint32, at hlc.Timestamp, key []byte) (rows []Row, err error) {
	q, lower := RowQuery{KeysOnly: true}, appendRowStart(nil, l.namespace, periodOf(at), vnode, at)
	err = l.store.each(lower, successor(lower), func(k, content []byte) (bool, error) {
		if len(k) < rowKeyLen || changelog.IsTrace(content) {
			return true, nil
		}
		stored, err := rowsOf(Row{vnode, at, k[rowKeyLen:], content}, func(found []byte) bool { return bytes.Equal(found, key) })
		if len(stored) == 0 {
			return true, err
		}
		r, err := q.shaped(Row{vnode, at, key, stored[0].Content})
		rows = append(rows, r)
		return true, err
	})
	return rows, err
}

// Trim removes the rows up to about a time, and never a later one. It may do nothing while a vnode is being filled or wiped.
func (l *Log) Trim(upTo hlc.Timestamp) error {
	period := periodOf(upTo)
	if oldest := l.Oldest(); oldest == 0 || periodOf(oldest) >= period {
		return nil
	}
	last := hlc.Timestamp(period)<<periodBits - 1
	if done, err := l.inlineHeads(last); !done {
		return err
	}
	// A reader looks where the log begins after it has read, so that must be updated first.
	if err := l.change(func(s *logState) { s.trimmed = max(s.trimmed, last) }); err != nil {
		return err
	}
	lower, upper := l.periodKey(0), l.periodKey(period)
	if err := l.store.commit(func() error { return l.store.db.DeleteRange(lower, upper, pebble.NoSync) }); err != nil {
		return fmt.Errorf("trim the log of namespace %d: %w", l.namespace, err)
	}
	l.store.Disk.deleted.note(keyRange{string(lower), string(upper)})
	return nil
}

// skipLostRows makes the logs that have rows in a range begin after these, because bit rot has taken them.
func (l *Logs) skipLostRows(q *Quarantine) (err error) {
	for namespace, log := range l.All() {
		lower, upper := namespaceRange(kindRow, namespace)
		if bytes.Compare(q.lower, upper) >= 0 || bytes.Compare(q.upper, lower) <= 0 {
			continue
		}
		last := l.store.Reserved() // no row is later
		if p, short := decodePlace(q.upper); short == nil && bytes.HasPrefix(q.upper, lower) {
			last = min(last, (hlc.Timestamp(p.Vnode)+1)<<periodBits-1)
		}
		err = errors.Join(err, log.change(func(s *logState) { s.trimmed = max(s.trimmed, last) }))
	}
	return err
}

// Oldest returns the time of the oldest row, to a few seconds, or 0 if there is none.
func (l *Log) Oldest() (oldest hlc.Timestamp) {
	_, upper := namespaceRange(kindRow, l.namespace)
	err := l.store.each(l.periodKey(0), upper, func(key, _ []byte) (bool, error) {
		p, err := decodePlace(key)
		oldest = max(1, hlc.Timestamp(p.Vnode)<<periodBits)
		return false, err
	})
	if errors.Is(err, ErrCorrupt) {
		return max(1, l.state.Load().trimmed)
	}
	return oldest
}

// SizeBytes returns about how much space the rows after a time take in tables.
func (l *Log) SizeBytes(after hlc.Timestamp) uint64 {
	_, upper := namespaceRange(kindRow, l.namespace)
	size, _ := l.store.db.EstimateDiskUsage(l.periodKey(periodOf(max(after, l.state.Load().trimmed)+1)), upper) // 0 will do
	return size
}
