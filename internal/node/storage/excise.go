package storage

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// maxFailedCuts allows for a fault that passes, and for damage that only the cut has met.
const maxFailedCuts = 3

// exciseQuarantined removes what is left of the ranges in quarantine, then has what is left of the damaged tables
// rewritten. If cuts keep failing, the store is damaged as a whole. After other errors more
// may have to be inspected before the next try.
func (r *BitRot) exciseQuarantined(ctx context.Context) error {
	before, err := r.partialTables()
	if err != nil {
		return err
	}
	for _, q := range union(r.quarantines.List()) {
		if err := r.commit(func() error { return r.flush(ctx) }); err != nil {
			return err // what is cut out of the log would be cut out again by a flush
		}
		if err := r.checkAndExcise(ctx, &q); err != nil {
			return err
		}
		err := r.quarantines.change(func(l []Quarantine) []Quarantine {
			for i := range l {
				l[i].Cut = l[i].Cut || bytes.Compare(q.lower, l[i].lower) <= 0 && bytes.Compare(l[i].upper, q.upper) <= 0
			}
			return l
		})
		if err != nil {
			return err
		}
	}
	return r.rewriteRemnants(ctx, before)
}

// union joins the ranges that are to be cut out where they overlap: damage of one may
// lie where another ends.
func union(l []Quarantine) (out []Quarantine) {
	l = slices.DeleteFunc(slices.Clone(l), func(q Quarantine) bool { return q.Cut })
	slices.SortFunc(l, func(a, b Quarantine) int { return bytes.Compare(a.lower, b.lower) })
	for _, q := range l {
		if n := len(out); n == 0 || bytes.Compare(out[n-1].upper, q.lower) < 0 {
			out = append(out, q)
		} else if bytes.Compare(out[n-1].upper, q.upper) < 0 {
			out[n-1].upper = q.upper
		}
	}
	return out
}

func (r *BitRot) checkAndExcise(ctx context.Context, q *Quarantine) error {
	r.cutting.Store(true)
	defer r.cutting.Store(false)
	if err := r.checkSeeks(ctx, q.ends); err != nil {
		return err
	}
	err := r.excise(context.WithoutCancel(ctx), q) // a cancelled read is a failed one: see tableReadFailed
	if err == nil {
		r.failedCuts.Store(0)
	} else if r.failedCuts.Add(1) >= maxFailedCuts {
		r.setDamage(fmt.Sprintf("%s cannot be cut out: %s", q, err))
	}
	return err
}

// tableReadFailed ends the process if the caller is a seek of Excise. Pebble would take the failure for the end of the table, and drop all
// records on that side of the cut, which no quarantine covers. It offers no way to stop the cut, but has written nothing of it yet.
func (e *engine) tableReadFailed(path string, err error) {
	if calledBy(".determineLeftTableBounds", ".determineRightTableBounds") {
		e.fatal(fmt.Errorf("cannot read %s while damage is cut out: %w: the cut was not made, and nothing more is lost; start the node again, and check its disk", path, err))
	}
}

func (r *BitRot) excise(ctx context.Context, q *Quarantine) error {
	if err := r.logs.skipLostRows(q); err != nil {
		return err
	}
	defer r.hurry()()
	off := r.latches.suspend(keyRange{string(q.lower), string(q.upper)})
	err := r.commit(func() error { return r.db.Excise(ctx, pebble.KeyRange{Start: q.lower, End: q.upper}) })
	off.resume()
	r.trees.forget(q.Covers)
	r.census.forget(q.Covers)
	// This replica no longer has what it had when it promised: a certificate must not be issued as if
	// nothing had changed.
	r.gc.states.Range(func(p, e any) bool {
		if q.Covers(p.(Place)) {
			e.(*gcEntry).lateJoins.Add(1)
		}
		return true
	})
	return errors.Join(err, r.logs.skipLostRows(q)) // again, for the rows that have come meanwhile
}

// ends returns the keys that Excise seeks in a table which the range cuts in two or shortens: the last one
// below the range, and the first one from its end on.
func (q *Quarantine) ends(t *pebble.SSTableInfo) (below, from []byte) {
	if bytes.Compare(t.Smallest.UserKey, q.upper) >= 0 || bytes.Compare(q.lower, t.Largest.UserKey) > 0 {
		return nil, nil
	}
	if bytes.Compare(t.Smallest.UserKey, q.lower) < 0 {
		below = q.lower
	}
	if bytes.Compare(q.upper, t.Largest.UserKey) <= 0 {
		from = q.upper
	}
	return below, from
}

// checkSeeks reads from the disk, without caches, the places in the tables that Pebble is about to read. If a
// table cannot be read it has that inspected and returns ErrCorrupt. Pebble would make more of the damage:
// Excise would drop the rest of the table without an error. An Ingest into a range of which the log has
// records, too, would look for the new file's level in a flush that fails again and again.
func (r *BitRot) checkSeeks(ctx context.Context, seeks func(*pebble.SSTableInfo) (below, from []byte)) error {
	tables, err := r.tables()
	if err != nil {
		return err
	}
	for i := range tables {
		t := &tables[i]
		below, from := seeks(t)
		if below == nil && from == nil {
			continue
		}
		err := r.seek(ctx, t, below, from)
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err != nil {
			r.corruptions.Add(1)
			r.suspect(tableName(t), err.Error())
			return fmt.Errorf("%w: %s: %w", ErrCorrupt, tableName(t), err)
		}
	}
	return nil
}

// seek reads a table, or this part of one, right below one key and from another one on, unless they are nil.
func (r *BitRot) seek(ctx context.Context, info *pebble.SSTableInfo, below, from []byte) error {
	f, err := r.openContent(filepath.Join(r.cfg.Dir, tableName(info)), vfs.RandomReadsOption)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // a compaction has replaced it
	}
	if err != nil {
		return err
	}
	readable, err := sstable.NewSimpleReadable(f)
	if err != nil {
		return errors.Join(err, f.Close())
	}
	reader, err := sstable.NewReader(ctx, readable, r.options.MakeReaderOptions())
	if err != nil {
		return errors.Join(err, readable.Close())
	}
	it, values, err := newTable(info).iterate(reader)
	if err != nil {
		return errors.Join(err, reader.Close())
	}
	if below != nil {
		it.SeekLT(below, 0)
		err = it.Error()
	}
	if from != nil {
		it.SeekGE(from, 0)
		err = errors.Join(err, it.Error())
	}
	return errors.Join(err, it.Close(), values.Close(), reader.Close())
}

// partialTables returns the numbers of the tables that are parts of others.
func (r *BitRot) partialTables() (map[string]bool, error) {
	tables, err := r.tables()
	nums := map[string]bool{}
	for i := range tables {
		if tables[i].Virtual {
			nums[tables[i].FileNum.String()] = true
		}
	}
	return nums, err
}

// rewriteRemnants has what is left of cut tables rewritten, so that damaged bytes leave the disk, but leaves alone
// what was a part of a table before. None of those bytes is read any more. Damage that is met on the way
// is inspected like any other.
func (r *BitRot) rewriteRemnants(ctx context.Context, before map[string]bool) error {
	tables, err := r.tables()
	if err != nil {
		return err
	}
	for i := range tables {
		t := &tables[i]
		if !t.Virtual || before[t.FileNum.String()] || !r.live(t) {
			continue
		}
		if err := r.rewrite(ctx, t); err != nil && ctx.Err() == nil {
			r.cfg.Logger.Warn("what is left of a damaged table cannot be rewritten yet", "dir", r.cfg.Dir, "table", tableName(t), "err", err)
		}
	}
	return ctx.Err()
}

// flush writes the memtables to tables. It does not wait for that once the store is given up: a flush that has met damage never ends.
func (r *BitRot) flush(ctx context.Context) error {
	defer r.hurry()()
	flushed, err := r.db.AsyncFlush()
	if err != nil {
		return err
	}
	select {
	case <-flushed:
		return nil
	case <-r.damaged:
		return fmt.Errorf("%w: %s", ErrCorrupt, r.Damage())
	case <-ctx.Done():
		return ctx.Err()
	}
}
