package raftgroup

import (
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/hashicorp/raft"

	"github.com/kvasirdb/kvasir/internal/sys/cryptfs"
	"github.com/kvasirdb/kvasir/internal/sys/latency"
)

// pebbleFormat is the format of the files, below the layout of format.go. Raising
// it keeps earlier releases from opening the store.
const pebbleFormat = pebble.FormatValueSeparation

// The names under which Raft keeps its term and its vote.
var (
	stableTerm     = []byte("CurrentTerm")
	stableVoteTerm = []byte("LastVoteTerm")
	stableVote     = []byte("LastVoteCand")
)

// errNotFound has the text by which Raft recognizes that a stable value is missing.
var errNotFound = errors.New("not found")

// errDamaged: the store may lack entries and votes that it had acknowledged.
var errDamaged = errors.New("entries or votes are missing that this server had acknowledged")

// store is Raft's log, its stable store (term and vote) and its snapshots. Every
// write is synced before it returns. It is safe for concurrent use.
//
// Between any two commits:
//   - The log's entries are contiguous. The first one is entry 1, or one at or before the index of
//     the newest snapshot; that index is in the log.
//   - No entry at or below the newest snapshot's index contradicts the snapshot.
//   - marker.commits is the number of commits that are synced. During a commit it may be one less.
type store struct {
	dir    string
	fatal  func(error)
	lock   *pebble.Lock
	db     *pebble.DB
	marker *syncMarker
	// keyring is nil if the directory is not encrypted.
	keyring *cryptfs.Keyring
	// loaded is set once the store is open.
	loaded atomic.Bool
	// committing holds one token; who has it may commit, and use marker and committedAt.
	committing  chan struct{}
	committedAt time.Time
	syncs       latency.Meter
	// users counts the calls that use db.
	users sync.WaitGroup
	// saving holds one token; who has it may add a snapshot. It is no mutex, as the
	// holder writes to disk.
	saving chan struct{}
	mu     struct {
		sync.Mutex
		closed bool
		// first and last are the indexes of the log's ends, 0 when it is empty.
		first, last uint64
		// base is the index of the newest snapshot, 0 without one.
		base uint64
	}
}

// commits returns how many commits the database holds.
func (s *store) commits() (uint64, error) {
	value, err := s.get([]byte{prefixCommits})
	switch {
	case errors.Is(err, pebble.ErrNotFound):
		return 0, nil
	case err != nil:
		return 0, err
	case len(value) != 8:
		return 0, errMalformed
	}
	return binary.BigEndian.Uint64(value), nil
}

func (s *store) logEnds() (first, last uint64, err error) {
	it, err := s.iterate(prefixSpan(prefixLog))
	if err != nil {
		return 0, 0, err
	}
	if it.First() {
		first = binary.BigEndian.Uint64(it.Key()[1:])
	}
	if it.Last() {
		last = binary.BigEndian.Uint64(it.Key()[1:])
	}
	return first, last, it.Close()
}

// close waits for the calls under way. Later ones fail with ErrClosed: the library
// has a goroutine, for a metric, that reads the log and that it does not wait for.
func (s *store) close() error {
	s.mu.Lock()
	closed := s.mu.closed
	s.mu.closed = true
	s.mu.Unlock()
	if closed {
		return nil
	}
	s.users.Wait()
	err := s.db.Close()
	if s.marker != nil {
		err = errors.Join(err, s.marker.file.Close())
	}
	if err = errors.Join(err, s.lock.Close()); err != nil {
		return fmt.Errorf("consensus: closing the store in %s: %w", s.dir, err)
	}
	return nil
}

// use keeps the database open until users.Done.
func (s *store) use() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.closed {
		return ErrClosed
	}
	s.users.Add(1)
	return nil
}

// get returns a copy of a value, or pebble.ErrNotFound.
func (s *store) get(key []byte) ([]byte, error) {
	if err := s.use(); err != nil {
		return nil, err
	}
	defer s.users.Done()
	value, closer, err := s.db.Get(key)
	if err != nil {
		return nil, err
	}
	value = append([]byte(nil), value...)
	return value, closer.Close()
}

// put commits one value.
func (s *store) put(key, value []byte) error {
	b := s.db.NewBatch()
	defer b.Close()
	if err := b.Set(key, value, nil); err != nil {
		return err
	}
	return s.commit(b)
}

// diskError says what to do about a write that failed.
func diskError(dir string, err error) error {
	advice := "check the disk"
	if errors.Is(err, syscall.ENOSPC) {
		advice = "the disk is full: free space"
	}
	return fmt.Errorf("consensus: store in %s cannot be written: %w: %s, then start this server again; nothing acknowledged is lost", dir, err, advice)
}

// commit applies a batch durably: the batch first, then the sync marker, which must never
// count a commit that is not on disk.
// A failure is fatal, as what is on disk is unknown after it. The batch is the
// caller's to close.
func (s *store) commit(b *pebble.Batch) error {
	if err := s.use(); err != nil {
		return err
	}
	defer s.users.Done()
	<-s.committing
	defer func() { s.committing <- struct{}{} }()
	commits := s.marker.commits + 1
	if err := b.Set([]byte{prefixCommits}, binary.BigEndian.AppendUint64(nil, commits), nil); err != nil {
		return err
	}
	err := s.timed(func() error { return commitBatch(b) })
	if err == nil {
		err = s.timed(func() error { return s.marker.write(commits) })
	}
	if err != nil {
		s.fatal(err)
	}
	s.committedAt = time.Now()
	return err
}

// probe syncs the sync marker as it is, unless commits show how the disk is.
func (s *store) probe() {
	select {
	case <-s.committing:
		defer func() { s.committing <- struct{}{} }()
	default:
		return
	}
	if time.Since(s.committedAt) < probeInterval {
		return
	}
	if err := s.timed(s.marker.repeat); err != nil {
		s.fatal(err)
	}
}

// timed measures a function that syncs once.
func (s *store) timed(sync func() error) error {
	defer s.syncs.End(s.syncs.Begin())
	return sync()
}

// commitBatch turns the panic by which Pebble reports some failed writes into an error.
func commitBatch(b *pebble.Batch) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("pebble: %v", p)
		}
	}()
	return b.Commit(pebble.Sync)
}

func (s *store) iterate(over span) (*pebble.Iterator, error) {
	return s.db.NewIter(&pebble.IterOptions{LowerBound: over.lower, UpperBound: over.upper})
}

// FirstIndex implements raft.LogStore.
func (s *store) FirstIndex() (uint64, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.first, nil
}

// LastIndex implements raft.LogStore.
func (s *store) LastIndex() (uint64, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.last, nil
}

// GetLog implements raft.LogStore. The error for a missing entry is
// raft.ErrLogNotFound itself, as Raft compares it.
func (s *store) GetLog(index uint64, out *raft.Log) error {
	value, err := s.get(logKey(index))
	if errors.Is(err, pebble.ErrNotFound) {
		return raft.ErrLogNotFound
	}
	if err != nil {
		return fmt.Errorf("consensus: reading log entry %d: %w", index, err)
	}
	*out, err = decodeEntry(value)
	if err != nil {
		return fmt.Errorf("consensus: reading log entry %d in %s: %w", index, s.dir, err)
	}
	out.Index = index
	return nil
}

// StoreLog implements raft.LogStore.
func (s *store) StoreLog(l *raft.Log) error { return s.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements raft.LogStore. The entries must follow the last one;
// an empty log takes any. All of them are stored or none.
func (s *store) StoreLogs(logs []*raft.Log) error {
	if len(logs) == 0 {
		return nil
	}
	last, _ := s.LastIndex()
	b := s.db.NewBatch()
	defer b.Close()
	for _, l := range logs {
		if last != 0 && l.Index != last+1 || l.Index == 0 {
			return fmt.Errorf("consensus: log entry %d cannot follow entry %d", l.Index, last)
		}
		last = l.Index
		if err := b.Set(logKey(l.Index), encodeEntry(l), nil); err != nil {
			return fmt.Errorf("consensus: storing log entry %d: %w", l.Index, err)
		}
	}
	if err := s.commit(b); err != nil {
		return fmt.Errorf("consensus: storing log entries up to %d: %w", last, err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.first == 0 {
		s.mu.first = logs[0].Index
	}
	s.mu.last = last
	return nil
}

// DeleteRange implements raft.LogStore: it deletes the entries from first to last,
// both included, at one end of the log or the other. From a range that holds the
// entry at the newest snapshot's index, it spares that one and what follows:
// Raft may compact with it, but what it still holds of a log that
// contradicted a snapshot hangs on that entry. See replaceLog.
func (s *store) DeleteRange(first, last uint64) error {
	s.mu.Lock()
	from, to, base := s.mu.first, s.mu.last, s.mu.base
	s.mu.Unlock()
	if to == 0 {
		return nil
	}
	first, last = max(first, from), min(last, to)
	if first <= base && base <= last {
		last = base - 1
	}
	if first > last {
		return nil
	}
	if first > from && last < to {
		return fmt.Errorf("consensus: deleting log entries %d to %d would leave a gap between %d and %d", first, last, from, to)
	}
	b := s.db.NewBatch()
	defer b.Close()
	gone := logSpan(first, last)
	if err := b.DeleteRange(gone.lower, gone.upper, nil); err != nil {
		return fmt.Errorf("consensus: deleting log entries %d to %d: %w", first, last, err)
	}
	if err := s.commit(b); err != nil {
		return fmt.Errorf("consensus: deleting log entries %d to %d: %w", first, last, err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	// The log may have grown meanwhile: Raft compacts beside its main goroutine.
	switch {
	case first == s.mu.first && last == s.mu.last:
		s.mu.first, s.mu.last = 0, 0
	case first == s.mu.first:
		s.mu.first = last + 1
	case last == s.mu.last:
		s.mu.last = first - 1
	}
	return nil
}

// Set implements raft.StableStore.
func (s *store) Set(name, value []byte) error {
	if err := s.put(stableKey(name), value); err != nil {
		return fmt.Errorf("consensus: storing %s: %w", name, err)
	}
	return nil
}

// Get implements raft.StableStore. The error for a missing value reads "not found".
func (s *store) Get(name []byte) ([]byte, error) {
	value, err := s.get(stableKey(name))
	if errors.Is(err, pebble.ErrNotFound) {
		return nil, errNotFound
	}
	if err != nil {
		return nil, fmt.Errorf("consensus: reading %s: %w", name, err)
	}
	return value, nil
}

// SetUint64 implements raft.StableStore.
func (s *store) SetUint64(name []byte, value uint64) error {
	return s.Set(name, binary.BigEndian.AppendUint64(nil, value))
}

// GetUint64 implements raft.StableStore. The error for a missing value reads "not
// found".
func (s *store) GetUint64(name []byte) (uint64, error) {
	value, err := s.Get(name)
	if err != nil {
		return 0, err
	}
	if len(value) != 8 {
		return 0, fmt.Errorf("consensus: reading %s: %w", name, errMalformed)
	}
	return binary.BigEndian.Uint64(value), nil
}

// setGroup keeps the group of the servers.
func (s *store) setGroup(group string) error { return s.put([]byte{prefixGroup}, []byte(group)) }

// group returns the group of the servers, empty where they have none.
func (s *store) group() (string, error) {
	value, err := s.get([]byte{prefixGroup})
	if errors.Is(err, pebble.ErrNotFound) {
		return "", nil
	}
	return string(value), err
}

// checkCommands returns the first error that check returns for a command in the log.
func (s *store) checkCommands(check func(command []byte) error) error {
	first, err := s.FirstIndex()
	if err != nil {
		return err
	}
	last, err := s.LastIndex()
	for index := max(first, 1); err == nil && index <= last; index++ {
		var entry raft.Log
		switch err = s.GetLog(index, &entry); {
		case errors.Is(err, raft.ErrLogNotFound): // a snapshot has taken its place
			err = nil
		case err == nil && entry.Type == raft.LogCommand:
			err = check(entry.Data)
		}
	}
	return err
}
