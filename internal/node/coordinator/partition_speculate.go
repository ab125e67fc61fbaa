package coordinator

import (
	"bytes"
	"cmp"
	"errors"
	"maps"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// A row that no request has declared would cost a round trip, while the whole partition waits. So a round speculates: it reads such rows
// from this node's replica, and has a majority confirm all of them at once (rule 15 of internal/core/partition/DESIGN.md).

// maxSpeculations is how often a round runs its changes on this node's rows. Each run gets further than the one before.
var maxSpeculations = metamorphic.Limit("coordinator.maxSpeculations", 8, 1)

var errStaleRows = errors.New("the round has run on stale rows")

// speculation has encoded rows by their keys, and nil for those that are absent.
type speculation struct {
	confirmed, unconfirmed map[string][]byte
	// promise is that of garbage collection when the first unconfirmed row was read.
	promise hlc.Timestamp
	runs    int
}

// speculate is partition.Round.Speculate.
func (r *roundRows) speculate(key []byte) (rec record.Record, promise hlc.Timestamp, err error) {
	s, p := &r.speculation, r.prepare
	encoded, confirmed := s.confirmed[string(key)]
	if !confirmed {
		if p.c.cfg.Stored == nil || s.runs == maxSpeculations || r.declared.Covers(r.first.Last, key) {
			return r.stored(key)
		}
		if s.unconfirmed == nil {
			s.unconfirmed, s.promise = map[string][]byte{}, r.promise
		}
		encoded, _ = p.c.cfg.Stored(p.namespace.ID, p.vnode, key) // a row that cannot be read is as stale as a missing one
		s.unconfirmed[string(key)], r.readBytes = encoded, r.readBytes+len(encoded)
	}
	if encoded != nil {
		rec, err = partition.Row{Key: key, Record: encoded}.Decode()
	}
	return rec, r.promise, err
}

// confirm is partition.Round.Confirm. After errStaleRows, the next run gets the right rows.
func (r *roundRows) confirm() error {
	s := &r.speculation
	rows := s.unconfirmed
	if s.unconfirmed = nil; len(rows) == 0 || mutant.On("rows-not-confirmed") {
		return nil
	}
	keys := make([][]byte, 0, len(rows))
	for key := range rows {
		keys = append(keys, []byte(key))
	}
	var stale [][]byte
	err := r.readEach(keys, true, func(key []byte, row partition.Row) {
		if row.Time() != record.TimeOf(rows[string(key)]) {
			stale = append(stale, key)
			delete(rows, string(key))
		}
	})
	if err != nil || len(stale) == 0 && s.promise == r.promise {
		return err
	}
	err = r.readEach(stale, false, func(key []byte, row partition.Row) { rows[string(key)] = row.Record })
	maps.Copy(rows, s.confirmed)
	s.confirmed, s.runs = rows, s.runs+1
	return cmp.Or(err, errStaleRows)
}

// readEach reads stored rows from a majority. Those that are absent are zero. With values, it stops after caspaxos.MaxReadBytes: a program
// that has found rows missing here may have named any number of large ones.
func (r *roundRows) readEach(keys [][]byte, headers bool, visit func(key []byte, row partition.Row)) error {
	slices.SortFunc(keys, bytes.Compare)
	for before := r.readBytes; len(keys) > 0 && (headers || r.readBytes-before <= caspaxos.MaxReadBytes); {
		q := &partition.Query{Keys: firstKeys(keys), KeysOnly: headers}
		page, err := r.askAgain(q)
		if err != nil {
			return err
		}
		for ; len(keys) > 0 && q.Covers(page.Last, keys[0]); keys = keys[1:] {
			row, _ := page.Rows.Find(keys[0])
			visit(keys[0], row)
		}
	}
	return nil
}
