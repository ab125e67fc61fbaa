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

// Reader reads the rows of locked partitions by speculation, as a round does. But it confirms them in batches and keeps only the stale ones,
// so a program can read more than fits into memory.
type Reader struct {
	rule     partition.Rule
	maxBytes int
	// partitions are in the order in which they were added. byKey has them by their partition keys.
	partitions     []*partitionReader
	byKey          map[string]*partitionReader
	correctedBytes int
	runs           int
	// Stale is set once the run has used a stale row. Err is the first failure.
	Stale bool
	Err   error
}

type partitionReader struct {
	*Reader
	Partition
	index int
	// tombstones are those that the head carries. Stored rows may lack them.
	tombstones partition.RangeTombstones
	// unconfirmed has the times of the rows that were read from this node's replica. corrected has the right ones of those that were stale.
	unconfirmed      map[string]hlc.Timestamp
	corrected        map[string][]byte
	unconfirmedBytes int
	// lastKey and last are the row that was read last. Most writes follow a read of their key.
	lastKey []byte
	last    record.Record
}

// NewReader returns a reader without partitions. It takes a quarter of so much memory.
func NewReader(rule partition.Rule, maxBytes int) *Reader {
	return &Reader{rule: rule, maxBytes: maxBytes, byKey: map[string]*partitionReader{}}
}

// Add lets the reader read a further partition.
func (r *Reader) Add(p Partition) {
	added := &partitionReader{
		Reader: r, Partition: p, index: len(r.partitions), tombstones: p.Head.RangeTombstones(),
		unconfirmed: map[string]hlc.Timestamp{}, corrected: map[string][]byte{},
	}
	r.partitions = append(r.partitions, added)
	r.byKey[string(partition.OfHead(p.HeadKey))] = added
}

// of returns the reader of a key's partition, or nil.
func (r *Reader) of(key []byte) *partitionReader {
	p, shared := r.rule.Of(key)
	if !shared {
		return nil
	}
	return r.byKey[string(p)]
}

// Read returns the record of a key, which counts once it is confirmed. Its kind is 0 if there is none.
// REQUIRES: its partition was added.
func (r *Reader) Read(key []byte) record.Record { return r.of(key).read(key, partition.IsPage(key)) }

// Confirm compares the rows that were read with those of a majority, and sets Stale.
func (r *Reader) Confirm() {
	for _, p := range r.partitions {
		p.confirm()
	}
}

// Again prepares the next run.
func (r *Reader) Again() {
	r.runs, r.Stale = r.runs+1, false
	for _, p := range r.partitions {
		p.lastKey = nil
	}
}

// ScanKeys is partition.ScanKeys for all partitions together. It reports false after a failure.
func (r *Reader) ScanKeys(q partition.Query, changed partition.Changed, yield func(key []byte, sure bool) bool) (stoppedAt []byte, ok bool) {
	stoppedAt, err := partition.ScanKeys(q, r.page, nil, changed, yield)
	if err != nil {
		r.Err = err
	}
	return stoppedAt, r.Err == nil
}

func (r *Reader) page(q *partition.Query) (all partition.Page, _ error) {
	for _, p := range r.partitions {
		page, err := p.Store.Majority(q)
		if err != nil {
			return all, err
		}
		all = q.Join(all, q.Overlay(page, p.Head))
	}
	return all, nil
}

func (r *Reader) speculates() bool {
	return r.runs < maxSpeculations && r.correctedBytes < r.maxBytes/4
}

// read returns the record of a key. Its kind is 0 if there is none. If one is expected, a replica that has none is not believed.
func (r *partitionReader) read(key []byte, expected bool) record.Record {
	if !bytes.Equal(key, r.lastKey) {
		r.last, r.lastKey = r.lookUp(key, expected), append(r.lastKey[:0], key...)
	}
	return r.last
}

func (r *partitionReader) lookUp(key []byte, expected bool) record.Record {
	if row, carried := r.Head.Find(key); carried {
		return r.decode(row)
	} else if encoded, known := r.corrected[string(key)]; known {
		return r.decode(partition.Row{Key: key, Record: encoded})
	} else if !r.speculates() {
		return r.fromMajority(key)
	}
	encoded := r.Store.Own(key)
	if encoded == nil && expected {
		return r.fromMajority(key)
	}
	r.unconfirmed[string(key)] = record.TimeOf(encoded)
	if r.unconfirmedBytes += len(key) + 16; r.unconfirmedBytes > confirmBytes {
		r.confirm()
	}
	return r.decode(partition.Row{Key: key, Record: encoded})
}

func (r *partitionReader) decode(row partition.Row) (rec record.Record) {
	if row.Record != nil && r.Err == nil && !r.tombstones.Deletes(row.Key, row.Record) {
		rec, r.Err = row.Decode()
	}
	return rec
}

func (r *partitionReader) fromMajority(key []byte) (rec record.Record) {
	r.readEach([][]byte{key}, false, func(row partition.Row) bool {
		rec = r.decode(row)
		if r.correctedBytes < r.maxBytes/16 && partition.IsPage(key) { // a node without a replica would ask for it in each run
			r.correct(row)
		}
		return true
	})
	return rec
}

func (r *partitionReader) correct(row partition.Row) {
	r.corrected[string(row.Key)] = bytes.Clone(row.Record)
	r.correctedBytes += len(row.Key) + len(row.Record) + 64
}

// confirm compares the rows that were read with those of a majority.
func (r *partitionReader) confirm() {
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
		r.correct(row)
		return r.speculates()
	})
	clear(r.unconfirmed)
	r.unconfirmedBytes, r.Stale = 0, r.Stale || len(stale) > 0
}

// readEach visits the stored rows of some keys, which are in order, until visit returns false. Those that are absent have no record.
func (r *partitionReader) readEach(keys [][]byte, headers bool, visit func(partition.Row) bool) {
	for len(keys) > 0 && r.Err == nil {
		q := &partition.Query{Keys: keys, KeysOnly: headers}
		var page partition.Page
		for page, r.Err = r.Store.Majority(q); r.Err == nil && len(keys) > 0 && q.Covers(page.Last, keys[0]); keys = keys[1:] {
			row, _ := page.Rows.Find(keys[0])
			if row.Key = keys[0]; !visit(row) {
				return
			}
		}
	}
}
