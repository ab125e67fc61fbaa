package storage

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// maxRecentBytes bounds the rows of a log in memory. A reader that falls further behind reads the disk.
	maxRecentBytes = 4 << 20
	// followedFor is how long after the last reader they are still kept.
	followedFor = 10 * time.Second
)

// recentRows are the rows of a log in the order in which they reached the disk. Rows arrive out of the order of their times, so
// without these a reader would have to read all that is not closed again and again. A cursor is the number of a row.
type recentRows struct {
	wanted atomic.Bool
	mu     struct {
		sync.Mutex
		// first is the number of rows[0]. It begins at random, so that the cursors of another run do not fit.
		first uint64
		rows  []Row
		bytes int
		// arrived is closed by the next row. It is nil while nobody waits.
		arrived chan struct{}
		used    time.Time
	}
}

type followedRow struct {
	log *Log
	row Row
}

// publish adds rows that are on disk to those in memory.
func publish(rows []followedRow) {
	for len(rows) > 0 {
		r := &rows[0].log.recent
		r.mu.Lock()
		for ; len(rows) > 0 && &rows[0].log.recent == r; rows = rows[1:] {
			r.mu.rows = append(r.mu.rows, rows[0].row)
			r.mu.bytes += rows[0].row.sizeBytes()
		}
		for r.mu.bytes > maxRecentBytes || len(r.mu.rows) > 0 && !r.wanted.Load() {
			r.mu.bytes -= r.mu.rows[0].sizeBytes()
			r.mu.rows[0] = Row{}
			r.mu.first, r.mu.rows = r.mu.first+1, r.mu.rows[1:]
		}
		if r.mu.arrived != nil {
			close(r.mu.arrived)
			r.mu.arrived = nil
		}
		r.mu.Unlock()
	}
}

// Follow returns a cursor. Each row is either returned by a Read after this call, or by Recent with that cursor.
func (l *Log) Follow() uint64 {
	r := &l.recent
	r.mu.Lock()
	if !r.wanted.Swap(true) {
		r.mu.first, r.mu.rows, r.mu.bytes = rand.Uint64()>>1+1, nil, 0
	}
	r.mu.used = time.Now()
	cursor := r.mu.first + uint64(len(r.mu.rows))
	r.mu.Unlock()
	l.store.GC.applies.wait() // for those that have not seen that their rows are wanted
	return cursor
}

// Recent returns the selected rows that have arrived since a cursor, however many they are, and the next cursor. That is 0 if the
// rows are no longer in memory.
func (l *Log) Recent(cursor uint64, q RowQuery) (rows []Row, next uint64, err error) {
	r := &l.recent
	r.mu.Lock()
	if skip := cursor - r.mu.first; r.wanted.Load() && skip <= uint64(len(r.mu.rows)) {
		rows, next, r.mu.used = slices.Clone(r.mu.rows[skip:]), r.mu.first+uint64(len(r.mu.rows)), time.Now()
	}
	r.mu.Unlock()
	rows = slices.DeleteFunc(rows, func(r Row) bool {
		_, wanted := slices.BinarySearch(q.Vnodes, r.Vnode)
		return !wanted || r.Time <= q.After || !q.selects(r.Key)
	})
	for i := 0; i < len(rows) && err == nil; i++ {
		rows[i], err = q.shaped(rows[i])
	}
	return rows, next, err
}

// Await returns when Recent has something new for a cursor, or ctx ends.
func (l *Log) Await(ctx context.Context, cursor uint64) {
	r := &l.recent
	r.mu.Lock()
	if cursor != r.mu.first+uint64(len(r.mu.rows)) {
		r.mu.Unlock()
		return
	}
	if r.mu.arrived == nil {
		r.mu.arrived = make(chan struct{})
	}
	arrived := r.mu.arrived
	r.mu.Unlock()
	select {
	case <-arrived:
	case <-ctx.Done():
	}
}

// ReleaseIdle frees the rows in memory if nobody has followed the log lately.
func (l *Log) ReleaseIdle() {
	r := &l.recent
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Since(r.mu.used) > followedFor {
		r.wanted.Store(false)
		r.mu.rows, r.mu.bytes = nil, 0
	}
}
