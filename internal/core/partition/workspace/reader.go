package workspace

import (
	"bytes"
	"maps"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// After maxSpeculations runs on the rows of its own replica, a program asks a majority for each. Rows are confirmed once their keys have
// confirmBytes.
var (
	maxSpeculations = metamorphic.Limit("workspace.maxSpeculations", 8, 1)
	confirmBytes    = metamorphic.Limit("workspace.confirmBytes", 128<<10, 256)
)

// reader reads rows by speculation, as a round does. But it confirms them in batches and keeps only the stale ones, so a program can read
// more than fits into memory.
type reader struct {
	cfg Config
	// tombstones are those that the head carries. Stored rows may lack them.
	tombstones partition.RangeTombstones
	// unconfirmed has the times of the rows that were read from this node's replica. corrected has the right ones of those that were stale.
	unconfirmed                      map[string]hlc.Timestamp
	corrected                        map[string][]byte
	unconfirmedBytes, correctedBytes int
	runs                             int
	// lastKey and last are the row that was read last. Most writes follow a read of their key.
	lastKey []byte
	last    record.Record
	// stale is set once the run has used a stale row. err is the first failure.
	stale bool
	err   error
}

func newReader(cfg Config) *reader {
	return &reader{cfg: cfg, tombstones: cfg.Head.RangeTombstones(), unconfirmed: map[string]hlc.Timestamp{}, corrected: map[string][]byte{}}
}

// again prepares the next run.
func (r *reader) again() { r.runs, r.stale, r.lastKey = r.runs+1, false, nil }

func (r *reader) speculates() bool {
	return r.runs < maxSpeculations && r.correctedBytes < r.cfg.MaxBytes/4
}

// read returns the record of a key. Its kind is 0 if there is none. If one is expected, a replica that has none is not believed.
func (r *reader) read(key []byte, expected bool) record.Record {
	if !bytes.Equal(key, r.lastKey) {
		r.last, r.lastKey = r.lookUp(key, expected), append(r.lastKey[:0], key...)
	}
	return r.last
}

func (r *reader) lookUp(key []byte, expected bool) record.Record {
	if row, carried := r.cfg.Head.Find(key); carried {
		return r.decode(row)
	} else if encoded, known := r.corrected[string(key)]; known {
		return r.decode(partition.Row{Key: key, Record: encoded})
	} else if !r.speculates() {
		return r.fromMajority(key)
	}
	encoded := r.cfg.Store.Own(key)
	if encoded == nil && expected {
		return r.fromMajority(key)
	}
	r.unconfirmed[string(key)] = record.TimeOf(encoded)
	if r.unconfirmedBytes += len(key) + 16; r.unconfirmedBytes > confirmBytes {
		r.confirm()
	}
	return r.decode(partition.Row{Key: key, Record: encoded})
}

func (r *reader) decode(row partition.Row) (rec record.Record) {
	if row.Record != nil && r.err == nil && !r.tombstones.Deletes(row.Key, row.Record) {
		rec, r.err = row.Decode()
	}
	return rec
}

func (r *reader) fromMajority(key []byte) (rec record.Record) {
	r.readEach([][]byte{key}, false, func(row partition.Row) bool {
		rec = r.decode(row)
		return true
	})
	return rec
}

// confirm compares the rows that were read with those of a majority.
func (r *reader) confirm() {
	if mutant.On("large-rows-not-confirmed") {
		clear(r.unconfirmed)
	}
	var stale [][]byte
	r.readEach(topology.Convert(slices.Sorted(maps.Keys(r.unconfirmed)), func(key string) []byte { return []byte(key) }), true, func(row partition.Row) bool {
		if row.Time() != r.unconfirmed[string(row.Key)] {
			stale = append(stale, row.Key)
		}
		return true
	})
	r.readEach(stale, false, func(row partition.Row) bool {
		r.corrected[string(row.Key)], r.correctedBytes = bytes.Clone(row.Record), r.correctedBytes+len(row.Key)+len(row.Record)+64
		return r.speculates()
	})
	clear(r.unconfirmed)
	r.unconfirmedBytes, r.stale = 0, r.stale || len(stale) > 0
}

// readEach visits the stored rows of some keys, which are in order, until visit returns false. Those that are absent have no record.
func (r *reader) readEach(keys [][]byte, headers bool, visit func(partition.Row) bool) {
	for len(keys) > 0 && r.err == nil {
		q := &partition.Query{Keys: keys, KeysOnly: headers}
		var page partition.Page
		for page, r.err = r.cfg.Store.Majority(q); r.err == nil && len(keys) > 0 && q.Covers(page.Last, keys[0]); keys = keys[1:] {
			row, _ := page.Rows.Find(keys[0])
			if row.Key = keys[0]; !visit(row) {
				return
			}
		}
	}
}
