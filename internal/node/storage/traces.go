package storage

import (
	"bytes"
	"errors"

	"github.com/cockroachdb/pebble/v2"

	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// An expiry is no write, so it has no row. A watch that resumes finds it in the stored value, or in the trace that the log gets when that is
// overwritten or collected (rule 23 of internal/node/feed/DESIGN.md). Traces cost a read before each write, so a log keeps them only once a
// watch has asked for expiries.

// KeepsTraces reports whether KeepTraces was called. The log may be nil.
func (l *Log) KeepsTraces() bool { return l != nil && l.state.Load().traces }

// KeepTraces makes the log keep traces for as long as it exists. It returns when that is on disk.
// REQUIRES: Begin was called.
func (l *Log) KeepTraces() error {
	if l.KeepsTraces() {
		return nil
	}
	return l.change(func(s *logState) { s.traces = true })
}

func newTrace(vnode uint32, key []byte, rec record.Record) changelog.Row {
	trace := changelog.NewTrace(vnode, key, rec)
	trace.ByMembers = rec.Ledger != nil && partition.LifespanOf(rec.Payload).EndsByMembers()
	return trace
}

func (l *Log) addTrace(b *pebble.Batch, trace *changelog.Row) error {
	if trace.Time <= l.state.Load().trimmed {
		return nil
	}
	return b.Set(appendRowKey(nil, l.namespace, trace), trace.AppendContent(nil), nil)
}

// writesLock reports whether a write is one of the lock of a large program.
func writesLock(w Write) bool { return w.Decoded.Ledger != nil && partition.IsLock(w.Key) }

// traceReplaced adds a trace to a commit if a write replaces a value that has expired before it. underLock says that the write may be one
// of a large program, which has found the value at an earlier time.
// REQUIRES: the latch of key is held, and the write is not in the batch or the caches yet.
func (s *Store) traceReplaced(c *Commit, key storeKey, w *Write, underLock bool) error {
	l := s.Logs.Of(w.Namespace)
	if !l.KeepsTraces() || (w.Decoded.Ledger != nil && w.Decoded.ExpiresAt == 0 && partition.IsReserved(w.Key)) || mutant.On("expiry-overwritten-without-trace") {
		return nil
	}
	was, err := s.cachedOrReplaced(c, w, key, false)
	if err != nil { // the write must not fail for this, and other replicas have the value, too
		return nil
	}
	if was.expiresAt == 0 || was.expiresAt > w.Decoded.Version.Latest().Millis() || was.version.Compare(w.Decoded.Version) >= 0 {
		return nil
	}
	encoded, err := s.get(key.bytes)
	old, undecodable := record.Decode(encoded)
	if errors.Join(err, undecodable) != nil || changelog.WriteOf(old).ShownBy(w.Decoded) {
		return nil
	}
	trace := newTrace(w.Vnode, w.Key, old)
	// A round may carry a write from before the expiry. But a tombstone with the version of the value comes from a lock that found it expired.
	written := w.Decoded.Written()
	foundExpired := written == old.Written() && w.Decoded.Kind == record.Tombstone
	isCarried := written.Latest() < trace.Time && !foundExpired
	trace.Doubtful = trace.Doubtful || isCarried || (underLock && !mutant.On("trace-ignores-the-lock"))
	return l.addTrace(c.batch, &trace)
}

// traceCollected adds a trace to the batch that removes a dead record, if that is a value.
func (s *Store) traceCollected(b *pebble.Batch, p Place, key, encoded []byte, rec record.Record) error {
	l := s.Logs.Of(p.Namespace)
	if !l.KeepsTraces() || rec.Kind != record.Value || s.RangeTombstones(p).Deletes(key, encoded) || mutant.On("expiry-collected-without-trace") {
		return nil
	}
	trace := newTrace(p.Vnode, key, rec)
	return l.addTrace(b, &trace)
}

// maxSearchedBytes is after how many bytes of records Expiring ends its page.
const maxSearchedBytes = 4 << 20

// Expiring returns the traces that the stored values of the first vnode of a query would leave. next is the Start of the next page, or nil.
func (l *Log) Expiring(q RowQuery) (rows []Row, next []byte, err error) {
	searched, size := 0, 0
	failed := l.store.Scan(l.namespace, q.Vnodes[:min(1, len(q.Vnodes))], q.Start, q.End, func(vnode uint32, key, encoded []byte) bool {
		if searched > maxSearchedBytes || size > q.LimitBytes {
			next = bytes.Clone(key)
			return false
		}
		searched += 64 + len(key) + len(encoded)
		var rec record.Record
		if rec, err = record.Decode(encoded); err != nil || rec.ExpiresAt <= q.After.Millis() || rec.ExpiresAt > q.Until.Millis() {
			return err == nil
		}
		trace := newTrace(vnode, key, rec)
		row := Row{vnode, trace.Time, bytes.Clone(key), trace.AppendContent(nil)}
		rows, size = append(rows, row), size+row.sizeBytes()
		return true
	})
	return rows, next, errors.Join(err, failed)
}
