package storage

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/time/rate"

	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/sys/cryptfs"
	"github.com/kvasirdb/kvasir/internal/sys/latency"
	"github.com/kvasirdb/kvasir/internal/sys/pebbledir"
)

// engine is Pebble in the data directory. The parts of a store share it, and change what is on disk
// through its methods only.
//
// Invariant: once Config.Fatal was called, no commit succeeds.
type engine struct {
	cfg Config
	// disk is cfg.FS as it was given; cfg.FS adds checksums, walFS, tableFS and encryption.
	disk vfs.FS
	// keyring is nil if the directory is not encrypted. rewritingStale is set while RewriteStale has a table compacted.
	keyring        *cryptfs.Keyring
	rewritingStale atomic.Bool
	lock           *pebble.Lock
	db             *pebble.DB
	// options are those that db was opened with.
	options *pebble.Options
	blocks  *blockCache
	opened  atomic.Bool // from here on a failure of the log is fatal
	// cold and inputBuffers are for reads of tables and blob files: in any order, and in the order of the file.
	cold         coldReads
	inputBuffers inputBuffers
	// readFailed is told the errors of reads of values.
	readFailed func(error)
	// failed is why the store has ended, or nil.
	failed      atomic.Pointer[error]
	groupCommit groupCommit
	markerWriter

	// retryAt is when a flush or compaction last failed, or damaged bytes were found.
	retryAt atomic.Pointer[time.Time]
	// backgroundFailures counts the flushes and compactions that failed, and failureLog lets one in a minute be logged as an error.
	backgroundFailures atomic.Uint64
	failureLog         rate.Sometimes
	// hugeCopy is held while a huge value is copied for a reader.
	hugeCopy sync.Mutex
	// futileRewriteAt is when the rewrite of a blob file last freed nothing.
	futileRewriteAt atomic.Pointer[time.Time]
	// compacting is held while the store has a range compacted; stopCompact ends that.
	compacting  chanMutex
	stopCompact atomic.Pointer[context.CancelCauseFunc]
	awaited     waiters

	// inflight holds the commits that are visible and not yet on disk, with when their
	// sync began, or zero.
	inflight struct {
		sync.Mutex
		commits map[*Commit]time.Time
	}
	logSyncs latency.Meter
	delays   delays
	stalls   stalls

	// closing ends when the store is being closed, which calls stop and waits for workers.
	closing context.Context
	stop    context.CancelFunc
	workers sync.WaitGroup
	// dbClosing is closed by closeDB.
	dbClosing chan struct{}
	// heads has an *openHeads for some places.
	heads sync.Map
	// scanned counts the records that scans have visited.
	scanned    atomic.Uint64
	tombstones rangeTombstones
	// NewTimers is for the sweeper.
	NewTimers NewTimers
}

// chanMutex is a mutex that may be held while the disk works. A wait for it can be part of a select, and does not stop the
// virtual time of a test.
type chanMutex chan struct{}

func newChanMutex() chanMutex { return make(chanMutex, 1) }

func (m chanMutex) Lock()   { m <- struct{}{} }
func (m chanMutex) Unlock() { <-m }

// fatal ends the store: from here on only what is on disk counts.
func (e *engine) fatal(err error) error {
	err = fmt.Errorf("data directory %s: %w", e.cfg.Dir, err)
	if e.failed.CompareAndSwap(nil, &err) {
		e.cfg.Fatal(err)
	}
	return err
}

// diskFailed ends the store because the disk does not take what must be on it. A failed sync is
// never repeated: the second one may succeed without the data being on disk.
func (e *engine) diskFailed(err error) error {
	advice := "repair the disk"
	if noSpace(err) {
		advice = "free space"
	} else if noDescriptors(err) {
		advice = "raise the limit on open files"
	}
	return e.fatal(fmt.Errorf("%w: %s, then start the node again; nothing acknowledged is lost", err, advice))
}

// noSpace reports whether an error was caused by a full disk. It searches the text, because Pebble passes only the text
// of some errors on.
func noSpace(err error) bool {
	return err != nil && strings.Contains(err.Error(), syscall.ENOSPC.Error())
}

// noDescriptors reports whether an error was caused by the limit on open files, of the process or of the system.
func noDescriptors(err error) bool { return strings.Contains(err.Error(), syscall.EMFILE.Error()) }

// failure returns what Config.Fatal was called with, or nil.
func (e *engine) failure() error {
	if failed := e.failed.Load(); failed != nil {
		return *failed
	}
	return nil
}

// commit runs one of Pebble's commits, unless the store has ended, before or meanwhile.
func (e *engine) commit(apply func() error) error {
	if err := e.failure(); err != nil {
		return err
	}
	err := apply()
	if failed := e.failure(); failed != nil {
		return failed
	}
	return err
}

// commitSync commits a batch and returns when it is on disk.
func (e *engine) commitSync(b *pebble.Batch) error {
	err := e.commit(func() error { return b.Commit(pebble.Sync) })
	if err == nil {
		e.scheduleMarker()
	}
	return err
}

// SetMeta stores a value under a name and returns when it is on disk.
func (e *engine) SetMeta(name string, value []byte) error {
	if err := e.commit(func() error { return e.db.Set(metaKey(name), value, pebble.Sync) }); err != nil {
		return fmt.Errorf("write %s: %w", name, err)
	}
	e.scheduleMarker()
	return nil
}

// get returns what is stored under a key. Errors are ErrNotFound, ErrCorrupt or Pebble's.
func (e *engine) get(key []byte) ([]byte, error) {
	value, _, err := e.getHeader(key, false)
	return value, err
}

// leastOmitted is the size from which payloads are not copied where they are not wanted.
const leastOmitted = 16 << 10

// getHeader is get, but leaves out the payload of a record that is large if only the header is
// wanted. It reports whether the value is complete.
func (e *engine) getHeader(key []byte, headerOnly bool) (_ []byte, complete bool, _ error) {
	value, closer, err := e.db.Get(key)
	if err == pebble.ErrNotFound {
		return nil, false, ErrNotFound
	}
	if err != nil {
		return nil, false, e.valueError(err)
	}
	_, isStub := decodeStub(key, value)
	if isStub && !headerOnly {
		closer.Close() // the value is read again
		whole, err := e.getWhole(key)
		return whole, true, err
	}
	n := len(value)
	if headerOnly && (n >= leastOmitted || isStub) {
		if rec, err := record.Decode(value); err == nil { // else the caller finds out when it decodes the header
			n -= len(rec.Payload)
		}
	}
	if n >= hugeBytes { // all readers that have waited for its block would otherwise copy it at once
		e.hugeCopy.Lock()
		defer e.hugeCopy.Unlock()
	}
	out := slices.Clone(value[:n])
	if err := closer.Close(); err != nil { // only now does Pebble say that it could not read a blob file
		return nil, false, e.valueError(err)
	}
	return out, n == len(value), nil
}

// each visits the keys in [lower, upper) with their values, in order, until visit returns false or
// an error. The slices are valid during the visit only.
func (e *engine) each(lower, upper []byte, visit func(key, value []byte) (more bool, err error)) error {
	it, err := e.db.NewIter(&pebble.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return readError(err)
	}
	defer it.Close()
	for valid := it.First(); valid; valid = it.Next() {
		value, err := valueAt(it)
		if err != nil {
			return e.valueError(err)
		}
		if more, err := visit(it.Key(), value); err != nil || !more {
			return err
		}
	}
	return e.valueError(it.Error())
}

// valueError is readError for a read that may have used blob files.
func (e *engine) valueError(err error) error {
	if err != nil {
		e.readFailed(err)
	}
	return readError(err)
}

// readError tells damage from other errors of Pebble. It returns nil for nil.
func readError(err error) error {
	switch {
	case err == nil:
		return nil
	case pebbledir.IsDamage(err), errors.Is(err, record.ErrCorrupt), errors.Is(err, syscall.EIO):
		return fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	return fmt.Errorf("read: %w", err)
}

// waitInflight returns when every commit that is visible now is on disk.
func (e *engine) waitInflight() error {
	e.inflight.Lock()
	commits := slices.Collect(maps.Keys(e.inflight.commits))
	e.inflight.Unlock()
	for _, c := range commits {
		if err := c.wait(); err != nil {
			return err
		}
	}
	return e.failure()
}

// backoff keeps flushes and compactions that have failed from being tried again at
// once, as Pebble does. It returns early for closeDB.
func (e *engine) backoff() {
	at := e.retryAt.Load()
	if at == nil {
		return
	}
	select {
	case <-e.dbClosing:
	case <-time.After(time.Until(at.Add(e.cfg.RetryDelay))):
	}
}

// closeDB closes Pebble, which then starts no further compaction.
func (e *engine) closeDB() error {
	close(e.dbClosing)
	return e.db.Close()
}
