package partition

import (
	"bytes"
	"iter"
	"maps"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/record"
)

// Changed is what a round or a program has changed on top of the stored rows and those of the head.
type Changed interface {
	// Changes reports whether a key may have changed.
	Changes(key []byte) bool
	// Added yields at least the keys that had no row.
	Added() iter.Seq[string]
}

// Changes implements Changed.
func (r *Round) Changes(key []byte) bool { return r.rows[string(key)] != nil }

// Added implements Changed.
func (r *Round) Added() iter.Seq[string] { return maps.Keys(r.rows) }

// Carried returns the rows of the head that the round has found.
func (r *Round) Carried() Rows { return r.carried }

// ScanKeys yields the keys of a range that may have a value, in order, until yield returns false. Unless sure is set, the caller has to
// read the key: it has changed, is locked, or expires. stored reads a page of stored rows. stoppedAt is the last key that a step has
// covered if it ends early, and else nil.
func ScanKeys(q Query, stored func(*Query) (Page, error), head Rows, changed Changed, yield func(key []byte, sure bool) bool) (stoppedAt []byte, _ error) {
	for q.KeysOnly = true; bytes.Compare(q.Start, q.End) < 0; {
		page, err := stored(&q)
		if err != nil {
			return nil, err
		}
		var added Rows
		for key := range changed.Added() {
			if q.Covers(page.Last, []byte(key)) {
				added = append(added, Row{Key: []byte(key)})
			}
		}
		slices.SortFunc(added, func(a, b Row) int { return bytes.Compare(a.Key, b.Key) })
		for _, row := range merge(q.Overlay(page, head).Rows, slices.CompactFunc(added, func(a, b Row) bool { return bytes.Equal(a.Key, b.Key) }), always) {
			sure := false
			if row.Record != nil && !changed.Changes(row.Key) {
				rec, err := row.Decode()
				if err != nil {
					return nil, err
				} else if rec.Kind != record.Value && !rec.Locked() {
					continue
				}
				sure = rec.ExpiresAt == 0 && !rec.Locked()
			}
			if !yield(row.Key, sure) {
				return nil, nil
			}
		}
		if len(page.Last) == 0 {
			break
		}
		if q.IsStep {
			return page.Last, nil
		}
		q.Start = append(slices.Clip(page.Last), 0)
	}
	return nil, nil
}
