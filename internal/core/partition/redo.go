package partition

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"iter"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/assert"
	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/varint"
)

// A program that is too large for a round locks its partition, runs, stages its writes as a redo log, and commits by changing the lock.
// Ordinary rounds then roll the log forward. This file has what those rounds do; workspace/DESIGN.md has the protocol and its rules.

// Lock is the value of the row under LockKey.
type Lock struct {
	// Request is that of the program.
	Request record.Transaction
	// Verdict is 0 until the program has committed. The ledger notes it, with Reply, once the log is rolled forward.
	Verdict caspaxos.Verdict
	Reply   []byte
	// Log has the writes. Its segments before Next are applied.
	Log  Log
	Next int
}

// Log names some staged rows, its segments.
type Log struct {
	ID       uint64
	Segments int
}

// Commit is the end of the program that has taken the lock with a version.
type Commit struct {
	Of record.Version
	Lock
}

// A lock consists of uvarints: the identifier, contents and time of the request; verdict, log, segments, next. The reply follows.
func (l Lock) encode() (b []byte) {
	for _, n := range [...]uint64{l.Request.ID, uint64(l.Request.Contents), uint64(l.Request.Since), uint64(l.Verdict), l.Log.ID, uint64(l.Log.Segments), uint64(l.Next)} {
		b = binary.AppendUvarint(b, n)
	}
	return append(b, l.Reply...)
}

func decodeLock(b []byte) Lock {
	in := varint.Reader{Rest: b}
	l := Lock{Request: record.Transaction{ID: in.Number(), Contents: uint32(in.Number()), Since: hlc.Timestamp(in.Number())}, Verdict: caspaxos.Verdict(in.Number())}
	l.Log, l.Next = Log{in.Number(), int(in.Number())}, int(in.Number())
	l.Reply = in.Rest
	return l
}

// Locks returns the rows of the Lock and of the Holder among those of a head. A head always carries those that are held.
func (rows Rows) Locks() Rows {
	first, _ := slices.BinarySearchFunc(rows, []byte(lockPrefix), func(r Row, prefix []byte) int { return bytes.Compare(r.Key, prefix) })
	end := first
	for end < len(rows) && IsAnyLock(rows[end].Key) {
		end++
	}
	return rows[first:end:end]
}

// IsHeld reports whether a row of Locks locks its partition.
func (r Row) IsHeld() bool { return record.Lasts(r.Record) }

// Lock returns the row of the Lock among those of a head, and whether it is held.
func (rows Rows) Lock() (_ Row, held bool) {
	locks := rows.Locks()
	if len(locks) == 0 || !IsLock(locks[0].Key) {
		return Row{}, false
	}
	return locks[0], locks[0].IsHeld()
}

// HasCommittedLock reports whether the rows of a head show that a redo log is being rolled forward.
func (rows Rows) HasCommittedLock() bool {
	row, held := rows.Lock()
	if !held {
		return false
	}
	rec, err := row.Decode()
	return err != nil || decodeLock(rec.Payload).Verdict != 0
}

// Write is an entry of a redo log. A nil value deletes the key.
type Write struct {
	Key, Value []byte
	ExpiresAt  int64
}

// Append appends the encoding of a write to a segment: the key after its length; 0 for a deletion, or else 1 + expiry and the value after
// its length.
func (w Write) Append(segment []byte) []byte {
	if segment = varint.AppendBytes(segment, w.Key); w.Value == nil {
		return append(segment, 0)
	}
	return varint.AppendBytes(binary.AppendUvarint(segment, uint64(w.ExpiresAt)+1), w.Value)
}

// Writes yields those of a segment, which they alias.
func Writes(segment []byte) iter.Seq[Write] {
	return func(yield func(Write) bool) {
		for in := (varint.Reader{Rest: segment}); len(in.Rest) > 0; {
			w := Write{Key: in.Bytes()}
			if expiry := in.Number(); expiry > 0 {
				if w.ExpiresAt, w.Value = int64(expiry-1), in.Bytes(); w.Value == nil {
					w.Value = []byte{}
				}
			}
			if in.Bad || !yield(w) {
				return
			}
		}
	}
}

// force writes a row, whatever room there is.
func (r *Round) force(w Write, version record.Version) {
	if r.state(w.Key) == nil {
		return
	}
	row, c := r.touched[len(r.touched)-1], caspaxos.Change{Key: w.Key, Verb: caspaxos.Put, Value: w.Value, Expiry: caspaxos.Expiry{At: w.ExpiresAt}}
	if row.found.NoRoom = 0; w.Value == nil {
		c.Verb = caspaxos.Delete
	}
	row.Try(&c, version)
	row.found.NoRoom = r.Found.NoRoom // for the later changes of the round
}

// redo applies the writes of a segment. They replace whole values, so the round needs none of the old ones.
func (r *Round) redo(writes []Write, version record.Version) {
	keys := make([][]byte, len(writes))
	for i, w := range writes {
		keys[i] = w.Key
	}
	headers := r.Headers(keys)
	for _, w := range writes {
		r.stateFrom(headers, w.Key)
		r.force(w, version)
	}
}

// lock locks the partition for a change.
func (r *Round) lock(c *caspaxos.Change, version record.Version) {
	r.force(Write{Key: LockKey(r.HeadKey), Value: Lock{Request: c.Transaction}.encode()}, version)
}

// advance takes the next step for the lock that the round has found (rules 2 to 4, and 7).
func (r *Round) advance(row Row, version record.Version) {
	rec, err := row.Decode()
	if r.err = cmp.Or(r.err, err); r.err != nil {
		return
	}
	lock, next := decodeLock(rec.Payload), Write{Key: row.Key}
	switch {
	case lock.Verdict != 0:
	case r.Retake == rec.Written():
		assert.That(version != r.ballot, "the feed can tell the two locks apart", version)
		r.force(next, version)
		r.force(Write{Key: row.Key, Value: rec.Payload}, r.ballot)
		return
	case r.Commit != nil && (r.Commit.Of == rec.Written() || mutant.On("commit-without-lock")):
		if lock = r.Commit.Lock; lock.Log.Segments > 0 && r.Found.NoRoom == caspaxos.NotWritable {
			lock = Lock{Request: lock.Request, Verdict: caspaxos.NotWritable}
		}
	default: // its proposer has given up, or is taken for dead
		r.force(next, version)
		return
	}
	if lock.Next < lock.Log.Segments {
		key := SegmentKey(r.HeadKey, lock.Log.ID, lock.Next)
		if r.state(key) == nil {
			return
		}
		r.redo(slices.Collect(Writes(r.rows[string(key)].found.Record.Payload)), version)
		r.force(Write{Key: key}, version)
		lock.Next++
	}
	if lock.Next < lock.Log.Segments && !(mutant.On("redo-ends-early") && r.Commit == nil) {
		next.Value = lock.encode()
	} else if lock.Request != (record.Transaction{}) && !mutant.On("redo-not-noted") { // only its home notes a program across partitions
		r.head.Remember(lock.Request, caspaxos.Outcome{Verdict: lock.Verdict, Reply: lock.Reply}, version)
	}
	r.force(next, version)
}
