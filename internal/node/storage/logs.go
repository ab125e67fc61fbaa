package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
)

// Logs are the logs of changes, one for each namespace that has a feed. internal/node/feed/DESIGN.md has their rules.
type Logs struct {
	store *Store
	all   sync.Map // namespace → *Log
	// writing is held while the state of a log is written.
	writing chanMutex
}

// Log is the log of one namespace. This file has where it begins and its closed timestamp, rows.go its rows on disk, and recent.go
// those in memory.
type Log struct {
	*Logs
	namespace uint32
	state     atomic.Pointer[logState] // what it points to is never changed
	// closed is up to when clients' writes are refused, durable up to when all that were accepted are on disk.
	closed, durable hlc.Clock
	// inlined is up to when heads are stored whole, because their entries may be removed.
	inlined hlc.Clock
	recent  recentRows
	// addedAt is when a row was last added, in seconds since 1970.
	addedAt atomic.Int64
	Delays  changelog.Delays
}

// logState is what the disk has of a log besides its rows.
type logState struct {
	// since is the epoch in which the log was turned on, or 0 before it has begun. began is the greatest version that may have been
	// stored without a row.
	since uint64
	began hlc.Timestamp
	// trimmed is up to when rows were removed.
	trimmed hlc.Timestamp
	// reserved is at least the closed timestamp.
	reserved hlc.Timestamp
	// copied replaces began for the vnodes whose rows came from other nodes.
	copied map[uint32]hlc.Timestamp
	// traces is set once a watch has asked for expiries: see traces.go.
	traces bool
	// rounds is set once the log may have the entries of rounds: see rounds.go.
	rounds bool
}

// tracesMark and roundsMark stand in the place of a vnode in the encoding of a state that has traces or rounds.
const tracesMark, roundsMark = math.MaxUint32, math.MaxUint32 - 1

// Of returns the log of a namespace, or nil if it has none.
func (l *Logs) Of(namespace uint32) *Log {
	log, _ := l.all.Load(namespace)
	found, _ := log.(*Log)
	return found
}

// Open returns the log of a namespace, which it makes if there is none.
func (l *Logs) Open(namespace uint32) *Log {
	if log := l.Of(namespace); log != nil {
		return log
	}
	fresh := &Log{Logs: l, namespace: namespace}
	fresh.state.Store(&logState{})
	log, _ := l.all.LoadOrStore(namespace, fresh)
	return log.(*Log)
}

// All returns the logs by their namespaces.
func (l *Logs) All() map[uint32]*Log {
	out := map[uint32]*Log{}
	l.all.Range(func(namespace, log any) bool {
		out[namespace.(uint32)] = log.(*Log)
		return true
	})
	return out
}

// Since returns the epoch with which Begin was last called, or 0.
func (l *Log) Since() uint64 { return l.state.Load().since }

// Begin notes that the log, which was turned on in an epoch, has a row for every record that is stored with a version after a time.
// Only the first call for an epoch counts.
func (l *Log) Begin(since uint64, after hlc.Timestamp) error {
	return l.change(func(s *logState) {
		if s.since < since {
			s.since, s.began, s.copied, s.traces = since, after, nil, false
		}
	})
}

// Begins returns the time after which the log has all rows of a vnode.
func (l *Log) Begins(vnode uint32) hlc.Timestamp {
	s := l.state.Load()
	began, copied := s.copied[vnode]
	if !copied {
		began = s.began
	}
	return max(began, s.trimmed)
}

// Copied notes that the log has got all rows of a vnode after a time from other nodes. It returns when these are on disk.
// REQUIRES: Begin was called.
func (l *Log) Copied(vnode uint32, after hlc.Timestamp) error {
	return l.change(func(s *logState) {
		if s.copied = maps.Clone(s.copied); s.copied == nil {
			s.copied = map[uint32]hlc.Timestamp{}
		}
		s.copied[vnode] = after
	})
}

// Closed returns the closed timestamp, up to which clients' writes must be refused. The log may be nil.
// REQUIRES: for that purpose, between GC.BeginApply and End.
func (l *Log) Closed() hlc.Timestamp {
	if l == nil {
		return 0
	}
	return l.closed.Last()
}

// closeAhead is how much more than the closed timestamp the disk gets, so that most closings write nothing. After a restart the log
// is closed that far, which must not be much later than the present.
const closeAhead = time.Second

// Close closes the log up to a time. When it returns, the rows of all writes that were accepted before are on disk, and a restart
// does not open it again.
func (l *Log) Close(upTo hlc.Timestamp) error {
	if upTo <= l.durable.Last() {
		return nil
	}
	if upTo > l.state.Load().reserved && !mutant.On("feed-restart") {
		err := l.change(func(s *logState) { s.reserved = max(s.reserved, upTo+hlc.At(closeAhead.Milliseconds())) })
		if err != nil {
			return err
		}
	}
	l.closed.Observe(upTo)
	if !mutant.On("feed-gate") {
		l.store.GC.applies.wait()
	}
	if err := l.store.waitInflight(); err != nil {
		return err
	}
	l.durable.Observe(upTo)
	return nil
}

// change changes the state on disk, and then in memory.
func (l *Log) change(change func(*logState)) error {
	l.writing.Lock()
	defer l.writing.Unlock()
	next := *l.state.Load()
	change(&next)
	b := l.store.db.NewBatch()
	defer b.Close()
	key, _ := namespaceRange(kindLog, l.namespace)
	if err := errors.Join(b.Set(key, next.encode(), nil), l.store.commitSync(b)); err != nil {
		return fmt.Errorf("write the state of the log of namespace %d: %w", l.namespace, err)
	}
	l.state.Store(&next)
	return nil
}

// Drop removes the log with all its rows. It may do nothing while a vnode is being filled or wiped.
// REQUIRES: no request uses it.
func (l *Log) Drop() error {
	if done, err := l.inlineHeads(hlc.Max); !done {
		return err
	}
	l.writing.Lock()
	defer l.writing.Unlock()
	b := l.store.db.NewBatch()
	defer b.Close()
	key, _ := namespaceRange(kindLog, l.namespace)
	lower, upper := namespaceRange(kindRow, l.namespace)
	if err := errors.Join(b.Delete(key, nil), b.DeleteRange(lower, upper, nil), l.store.commitSync(b)); err != nil {
		return fmt.Errorf("drop the log of namespace %d: %w", l.namespace, err)
	}
	l.store.Disk.deleted.note(keyRange{string(lower), string(upper)})
	l.all.Delete(l.namespace)
	return nil
}

// encode writes format(1), then as uvarints: since began trimmed reserved, and vnode and time for each one that was copied.
func (s *logState) encode() []byte {
	b := []byte{1}
	for _, v := range [...]uint64{s.since, uint64(s.began), uint64(s.trimmed), uint64(s.reserved)} {
		b = binary.AppendUvarint(b, v)
	}
	for vnode, after := range s.copied {
		b = binary.AppendUvarint(binary.AppendUvarint(b, uint64(vnode)), uint64(after))
	}
	if s.traces {
		b = append(binary.AppendUvarint(b, tracesMark), 0)
	}
	if s.rounds {
		b = append(binary.AppendUvarint(b, roundsMark), 0)
	}
	return b
}

func decodeLogState(b []byte) (*logState, error) {
	b, err := decodeFormat("state of a log", b)
	var numbers []uint64
	for len(b) > 0 {
		v, n := binary.Uvarint(b)
		if n <= 0 {
			break
		}
		numbers, b = append(numbers, v), b[n:]
	}
	if err != nil || len(b) > 0 || len(numbers) < 4 || len(numbers)%2 != 0 {
		return nil, errors.Join(err, fmt.Errorf("%w: state of a log", ErrCorrupt))
	}
	s := &logState{numbers[0], hlc.Timestamp(numbers[1]), hlc.Timestamp(numbers[2]), hlc.Timestamp(numbers[3]), map[uint32]hlc.Timestamp{}, false, false}
	for i := 4; i < len(numbers); i += 2 {
		s.copied[uint32(numbers[i])] = hlc.Timestamp(numbers[i+1])
	}
	_, s.traces = s.copied[tracesMark]
	_, s.rounds = s.copied[roundsMark]
	delete(s.copied, tracesMark)
	delete(s.copied, roundsMark)
	return s, nil
}

// load reads the states of all logs. After a crash there may be rows of a log that has no state yet.
func (l *Logs) load() error {
	err := l.store.each([]byte{kindLog}, []byte{kindLog + 1}, func(key, value []byte) (bool, error) {
		s, err := decodeLogState(value)
		if err != nil || len(key) != 5 {
			return false, errors.Join(err, fmt.Errorf("%w: key %x", ErrCorrupt, key))
		}
		log := l.Open(binary.BigEndian.Uint32(key[1:]))
		log.state.Store(s)
		log.closed.Observe(s.reserved)
		return true, nil
	})
	// Damaged rows must not keep the store from opening: a scrub finds them.
	_ = l.store.seekPlaces(kindRow, Place{}, func(p Place) []byte {
		l.Open(p.Namespace)
		_, next := namespaceRange(kindRow, p.Namespace)
		return next
	})
	return err
}
