package storage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/slowness"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/sys/latency"
)

// markerName is the file beside the store that vouches for the write-ahead log.
const markerName = "MARK"

// syncMarker is what must survive outside the write-ahead log.
//
// A log whose tail was cut, zeroed or flipped opens without an error and with fewer commits. To notice
// that, the store keeps a counter in two places. Some time after a commit it is raised first in the
// store, by a synced commit of its own, so that it lies in the log behind the others, and then in this
// file. Say this file has 7 when the power fails, and the disk loses the last blocks of the log although
// it had acknowledged them. Then the store has 6 or less, and is known to lack records that others count
// on. Pebble's own sequence number would not do: its manifest may know a later one than the log that is
// left.
type syncMarker struct {
	// seq orders the two slots of the file.
	seq uint64
	// tail is the counter. The store's entry of that name was synced before it.
	tail uint64
	// reserved is the greatest timestamp that the node's clock may have issued.
	reserved hlc.Timestamp
	// lostTail is set for good once the store's counter was found to be smaller.
	lostTail bool
	// damaged is set for good when the store was discarded because of bit rot.
	damaged bool
}

// Encoding of one slot: magic(4) format(1) flags(1) seq(8) tail(8)
// reserved(8) crc32c(4), big-endian. The slots lie a page apart, so that a torn
// write harms one of them at most. Each has its marker twice in a row: after a flipped bit, the older slot would be taken for the newest one,
// and timestamps that were issued would count as free.
const (
	markerMagic    = "KVMK"
	markerFormat   = 1
	markerLen      = 4 + 1 + 1 + 8 + 8 + 8 + 4
	markerStride   = 4096
	markerLostTail = 0x01
	markerDamaged  = 0x02
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func (m syncMarker) encode() []byte {
	b := append(make([]byte, 0, markerLen), markerMagic...)
	flags := byte(0)
	if m.lostTail {
		flags |= markerLostTail
	}
	if m.damaged {
		flags |= markerDamaged
	}
	b = append(b, markerFormat, flags)
	b = binary.BigEndian.AppendUint64(b, m.seq)
	b = binary.BigEndian.AppendUint64(b, m.tail)
	b = binary.BigEndian.AppendUint64(b, uint64(m.reserved))
	return binary.BigEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
}

// decodeMarker parses one slot. Errors are ErrCorrupt or ErrNewerFormat.
func decodeMarker(b []byte) (syncMarker, error) {
	if len(b) != markerLen || string(b[:4]) != markerMagic {
		return syncMarker{}, fmt.Errorf("%w: not a mark", ErrCorrupt)
	}
	body, sum := b[:markerLen-4], binary.BigEndian.Uint32(b[markerLen-4:])
	if crc32.Checksum(body, castagnoli) != sum {
		return syncMarker{}, fmt.Errorf("%w: checksum of a mark", ErrCorrupt)
	}
	if b[4] > markerFormat {
		return syncMarker{}, fmt.Errorf("%w: mark of format %d", ErrNewerFormat, b[4])
	}
	if b[4] != markerFormat || b[5]&^(markerLostTail|markerDamaged) != 0 {
		return syncMarker{}, fmt.Errorf("%w: mark of format %d, flags %#x", ErrCorrupt, b[4], b[5])
	}
	return syncMarker{
		lostTail: b[5]&markerLostTail != 0,
		damaged:  b[5]&markerDamaged != 0,
		seq:      binary.BigEndian.Uint64(b[6:]),
		tail:     binary.BigEndian.Uint64(b[14:]),
		reserved: hlc.Timestamp(binary.BigEndian.Uint64(b[22:])),
	}, nil
}

// markerFile keeps a marker on disk.
type markerFile struct {
	file vfs.File
	// writing is when the present write began, or nil.
	writing atomic.Pointer[time.Time]
	writes  latency.Meter
	// current is on disk. Reading it does not wait for a write.
	current atomic.Pointer[syncMarker]
	// risen is signalled once update has written the file.
	risen chan struct{}
	mu    struct {
		sync.Mutex           // held while the file is written
		synced     time.Time // when the file last was
	}
}

// errNoMarker is returned by openMarker when the file holds no readable marker.
var errNoMarker = errors.New("no readable mark")

// openMarker opens or creates the file. With errNoMarker the file is usable and its
// marker is zero.
func openMarker(fs vfs.FS, dir string) (*markerFile, error) {
	path := filepath.Join(dir, markerName)
	f, err := fs.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", path, err)
	}
	m := &markerFile{file: f, risen: make(chan struct{}, 1)}
	newest, err := readMarker(f)
	if err != nil && !errors.Is(err, errNoMarker) {
		return nil, errors.Join(fmt.Errorf("%s: %w", path, err), f.Close())
	}
	m.current.Store(&newest)
	return m, err
}

// readMarker returns the newest marker of a file. The first marker goes into the second slot, so a file that ends before that was cut short.
func readMarker(f vfs.File) (newest syncMarker, _ error) {
	b := make([]byte, markerStride+2*markerLen)
	n, err := f.ReadAt(b, 0)
	if err != nil && !errors.Is(err, io.EOF) {
		return syncMarker{}, err
	}
	result := errNoMarker
	for _, at := range []int{0, markerLen, markerStride, markerStride + markerLen} {
		got, err := decodeMarker(b[at : at+markerLen])
		if errors.Is(err, ErrNewerFormat) {
			return syncMarker{}, err
		}
		if err == nil && got.seq >= newest.seq {
			newest, result = got, nil
		}
	}
	if n < markerStride+markerLen {
		return syncMarker{}, errNoMarker
	}
	return newest, result
}

// hasMarker reports whether a directory has the sync marker of a node.
func hasMarker(fs vfs.FS, dir string) bool {
	f, err := fs.Open(filepath.Join(dir, markerName))
	if err != nil {
		return false
	}
	defer f.Close()
	_, err = readMarker(f)
	return err == nil
}

// update changes the marker and returns when it is on disk. It writes nothing when
// change leaves the marker as it is.
func (m *markerFile) update(change func(*syncMarker)) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	next := m.load()
	change(&next)
	if next == m.load() {
		return nil
	}
	err := m.write(next)
	chans.Signal(m.risen)
	return err
}

// probeInterval is how often the marker is written at least.
const probeInterval = 5 * time.Second

// probeDisk writes the marker as it is unless it was written within probeInterval, so that an idle node notices a disk that is slow or
// no longer takes writes. After a slow write the next one follows soon. probeDisk returns how long to wait before the next call.
func (m *markerFile) probeDisk() (wait time.Duration, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if rest := m.probePause() - time.Since(m.mu.synced); rest > 0 {
		return rest, nil
	}
	err = m.write(m.load())
	return m.probePause(), err
}

func (m *markerFile) probePause() time.Duration {
	if m.writes.Last() >= slowness.Threshold {
		return slowness.Interval
	}
	return probeInterval
}

// write writes the next marker and returns when it is on disk.
// REQUIRES: m.mu is held.
func (m *markerFile) write(next syncMarker) error {
	began := m.writes.Begin()
	defer m.writes.End(began)
	m.writing.Store(&began)
	defer m.writing.Store(nil)
	next.seq++
	if _, err := m.file.WriteAt(bytes.Repeat(next.encode(), 2), int64(next.seq%2)*markerStride); err != nil {
		return fmt.Errorf("write %s: %w", markerName, err)
	}
	if err := m.file.SyncData(); err != nil {
		return fmt.Errorf("sync %s: %w", markerName, err)
	}
	m.current.Store(&next)
	m.mu.synced = time.Now()
	return nil
}

func (m *markerFile) load() syncMarker { return *m.current.Load() }

// markerWriter keeps the marker up to date.
type markerWriter struct {
	marker *markerFile
	// unmarked is set while there are synced commits that the marker does not vouch for. toMark holds a
	// token from when it is set until runMarkerWriter has seen that.
	unmarked atomic.Bool
	toMark   chan struct{}
	marking  sync.Mutex // held by writeMarker
	lostTail string
	// found is what the directory was found with.
	found syncMarker
}

// metaBoots counts how often the directory was opened; metaTail is the counter that
// the marker has too.
const (
	metaBoots = "boots"
	metaTail  = "tail"
)

// checkTail compares the store with the marker. What it finds is in the marker before anything is
// written that could hide it.
func (e *engine) checkTail(fresh bool, markErr error) error {
	tail, err := e.counter(metaTail)
	if err != nil {
		return err
	}
	m := e.marker.load()
	e.found = m
	e.found.tail = max(m.tail, tail)
	switch {
	case fresh:
	case markErr != nil:
		e.lostTail = fmt.Sprintf("%s is missing or damaged, so nothing vouches for the write-ahead log", filepath.Join(e.cfg.Dir, markerName))
	case m.damaged:
		e.lostTail = "damaged bytes were found in the store, so some of what it held is lost"
	case m.lostTail:
		e.lostTail = "the write-ahead log had lost its tail at an earlier start"
	case tail < m.tail:
		e.lostTail = fmt.Sprintf("the write-ahead log in %s ends at mark %d, but mark %d had been synced", e.cfg.Dir, tail, m.tail)
	}
	err = e.marker.update(func(m *syncMarker) {
		m.lostTail = e.lostTail != ""
		m.tail = max(m.tail, tail)
	})
	if err != nil {
		return err
	}
	boots, err := e.counter(metaBoots)
	if err != nil {
		return err
	}
	if err := e.SetMeta(metaBoots, strconv.AppendUint(nil, boots+1, 10)); err != nil {
		return err
	}
	return e.writeMarker()
}

// counter returns a number that is kept under a name, 0 if none is.
func (e *engine) counter(name string) (uint64, error) {
	b, err := e.get(metaKey(name))
	if errors.Is(err, ErrNotFound) {
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	n, err := strconv.ParseUint(string(b), 10, 64)
	if err != nil {
		return 0, fmt.Errorf("%w: %s is %q in %s", ErrCorrupt, name, b, e.cfg.Dir)
	}
	return n, nil
}

// scheduleMarker notes that there are synced commits that the marker does not vouch for.
func (e *engine) scheduleMarker() {
	if e.unmarked.Load() || e.unmarked.Swap(true) {
		return // what clears it comes after the sync of the caller's commit
	}
	chans.Signal(e.toMark)
}

// runMarkerWriter writes the marker an interval after the first commit that it does not vouch for, and proves
// the disk while there are none.
func (e *engine) runMarkerWriter() {
	due := time.NewTimer(probeInterval)
	defer due.Stop()
	for {
		select {
		case <-e.closing.Done():
			return
		case <-e.toMark:
			due.Reset(e.cfg.MarkInterval)
			continue
		case <-due.C:
		}
		wait, err := time.Duration(0), e.writeMarker()
		if err == nil {
			wait, err = e.marker.probeDisk()
		}
		if err != nil {
			e.fatal(err)
			return
		}
		due.Reset(wait)
	}
}

// writeMarker has the marker vouch for all commits that are synced.
func (e *engine) writeMarker() error {
	e.marking.Lock()
	defer e.marking.Unlock()
	if !e.unmarked.Swap(false) {
		return nil
	}
	tail := e.marker.load().tail + 1
	err := e.commit(func() error {
		return e.db.Set(metaKey(metaTail), strconv.AppendUint(nil, tail, 10), pebble.Sync)
	})
	if err != nil {
		return err
	}
	return e.marker.update(func(m *syncMarker) { m.tail = tail })
}

// LostTail returns why the store may lack records that it had acknowledged, or ""
// when it has them all. Such a store must not vote in any quorum; it stays so for
// good. SetAside moves it out of the way of a new one.
func (s *Store) LostTail() string { return s.lostTail }

// Boots returns how often the directory has been opened, this time included.
func (s *Store) Boots() (uint64, error) { return s.counter(metaBoots) }

// Extent says how much was written to a directory. Both numbers are on disk and never fall, so an old copy of
// the directory has lower ones.
type Extent struct {
	// Reserved is the greatest timestamp that ReserveClock has made durable. It rises before a write is acknowledged.
	Reserved hlc.Timestamp
	// Mark rises within Config.MarkInterval of any commit.
	Mark uint64
}

func (m syncMarker) extent() Extent { return Extent{m.reserved, m.tail} }

// Extent returns the extent of the directory.
func (s *Store) Extent() Extent { return s.marker.load().extent() }

// FoundExtent returns the extent that the directory had before it was opened.
func (s *Store) FoundExtent() Extent { return s.found.extent() }

// ExtentChanged is signalled when the extent may have risen. It is for one receiver.
func (s *Store) ExtentChanged() <-chan struct{} { return s.marker.risen }

// Reserved returns the greatest timestamp that ReserveClock has made durable.
func (s *Store) Reserved() hlc.Timestamp { return s.marker.load().reserved }

// ReserveClock returns when it is on disk that timestamps up to t may have been
// issued.
func (s *Store) ReserveClock(t hlc.Timestamp) error {
	return s.marker.update(func(m *syncMarker) { m.reserved = max(m.reserved, t) })
}
