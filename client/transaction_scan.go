package client

import (
	"bytes"
	"context"
	"errors"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/txn"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// Scan returns the records of a range, after the writes of the transaction so far. The transaction begins again if a key appears in the
// range, changes, expires or is deleted before the commit. With a Limit, only the part up to the last record counts. Scan uses the option
// Reverse. After an error, the function of the transaction should return.
//
// The scans of a transaction may return 1,000 records together. In a namespace of the kind redis, sharded or not, they may have any range.
// With another partition rule, they must all stay within the same partition, and the other keys of the transaction may be anywhere.
func (tx *Transaction) Scan(ctx context.Context, r Range, opts ...CallOption) ([]Record, error) {
	cc := tx.config("a scan of a transaction", withReverse, opts)
	if tx.err != nil {
		return nil, tx.err
	}
	var records []Record
	if records, tx.err = tx.scan(ctx, r, cc); tx.err != nil {
		return nil, tx.err
	}
	return records, nil
}

func (tx *Transaction) scan(ctx context.Context, r Range, cc *callConfig) ([]Record, error) {
	if r.Limit < 0 {
		return nil, invalid("limit", "limit is %d: want 0 (all) or more", r.Limit)
	}
	start, end := record.Bounds(r.Prefix, r.Start, r.End)
	scanned := caspaxos.ScannedRange{Start: bytes.Clone(start), End: bytes.Clone(end)}
	if len(end) > 0 && bytes.Compare(start, end) >= 0 {
		return nil, nil
	}
	written := tx.writtenIn(scanned)
	// Each write may hide a stored record. One record above the limit shows that there are too many.
	wanted := txn.MaxScannedRecords + 1
	if r.Limit > 0 && r.Limit < wanted {
		wanted = min(wanted, r.Limit+len(written))
	}
	keys := Range{Start: start, End: end, Limit: wanted, KeysOnly: r.KeysOnly && len(written) == 0}
	stored, isOneMoment, err := tx.readRange(ctx, keys, cc)
	if err != nil {
		return nil, err
	}
	records, err := tx.overlay(stored, written)
	if err != nil {
		return nil, err
	}
	if r.Limit > 0 && len(records) >= r.Limit {
		if cc.Reverse {
			records = records[len(records)-r.Limit:]
			scanned.Start = bytes.Clone(records[0].Key)
		} else {
			records = records[:r.Limit]
			scanned.End = append(bytes.Clone(records[r.Limit-1].Key), 0)
		}
	}
	isFirstRead := len(tx.reads) == 0 && len(tx.ranges) == 0
	if err := tx.noteRange(scanned, stored); err != nil {
		return nil, err
	}
	if !isFirstRead || !isOneMoment {
		if err := tx.checkReads(ctx); err != nil {
			return nil, err
		}
	}
	if cc.Reverse {
		slices.Reverse(records)
	}
	if r.KeysOnly {
		for i := range records {
			records[i].Value = nil
		}
	}
	return records, nil
}

// readRange returns the stored records in ascending order. They are of one moment if they are one page within a partition.
func (tx *Transaction) readRange(ctx context.Context, r Range, cc *callConfig) (records []Record, isOneMoment bool, _ error) {
	ctx, cancel := tx.c.withDeadline(tx.c.nest(ctx, tx.call))
	defer cancel()
	cc.R = "quorum"
	ns := tx.c.view.Load().topology.Namespace(tx.namespace)
	isOneMoment = ns != nil && ns.Conditional && tx.c.partitionOf(tx.namespace, r) != nil
	for token := []byte(nil); ; isOneMoment = false {
		page, next, err := tx.c.nodePage(ctx, r, cc, token)
		if err != nil {
			return nil, false, err
		}
		records, token = append(records, page...), next
		if len(token) == 0 {
			break
		}
	}
	if cc.Reverse {
		slices.Reverse(records)
	}
	return records, isOneMoment, nil
}

func contains(r caspaxos.ScannedRange, key []byte) bool {
	return bytes.Compare(key, r.Start) >= 0 && (len(r.End) == 0 || bytes.Compare(key, r.End) < 0)
}

// writtenIn returns the keys of a range that the transaction writes.
func (tx *Transaction) writtenIn(r caspaxos.ScannedRange) (keys [][]byte) {
	for _, key := range tx.keys {
		if _, written := tx.writes[key]; written && contains(r, []byte(key)) {
			keys = append(keys, []byte(key))
		}
	}
	return keys
}

// overlay returns stored records, which are in ascending order, as the writes of some keys leave them.
func (tx *Transaction) overlay(stored []Record, written [][]byte) ([]Record, error) {
	records := slices.Clone(stored)
	for _, key := range written {
		var before Value
		at, found := slices.BinarySearchFunc(records, key, func(r Record, key []byte) int { return bytes.Compare(r.Key, key) })
		if found {
			before = Value{Value: append([]byte{}, records[at].Value...), ExpiresAt: records[at].ExpiresAt}
			records = slices.Delete(records, at, at+1)
		}
		v, err := tx.after(key, tx.writes[string(key)], before)
		if err != nil {
			return nil, err
		}
		if v.Value != nil {
			records = slices.Insert(records, at, Record{Key: key, Value: bytes.Clone(v.Value), ExpiresAt: v.ExpiresAt})
		}
	}
	return records, nil
}

// noteRange makes a range a condition of the commit. stored has its records in ascending order, and may have others.
func (tx *Transaction) noteRange(scanned caspaxos.ScannedRange, stored []Record) error {
	digest := caspaxos.NewRangeDigest()
	for _, rec := range stored {
		if contains(scanned, rec.Key) {
			version := record.Version{Time: hlc.Timestamp(rec.Version.Timestamp), Incarnation: rec.Version.Incarnation}
			digest.Add(rec.Key, version, int64(expiresAtMillis(rec.ExpiresAt)))
			scanned.Records++
		}
	}
	scanned.Digest = digest.Sum()
	total := scanned.Records
	for _, earlier := range tx.ranges {
		isSameRange := bytes.Equal(earlier.Start, scanned.Start) && bytes.Equal(earlier.End, scanned.End)
		if isSameRange && !bytes.Equal(earlier.Digest, scanned.Digest) {
			return errChanged
		}
		if isSameRange {
			return nil
		}
		total += earlier.Records
	}
	if total > txn.MaxScannedRecords {
		return invalid("limit", "the scans of a transaction can return %d records together: set Range.Limit, or scan a snapshot outside the transaction", txn.MaxScannedRecords)
	}
	tx.ranges = append(tx.ranges, scanned)
	return nil
}

// rangeChecks returns an operation for each range.
func (tx *Transaction) rangeChecks() (checks []Operation) {
	for _, r := range tx.ranges {
		same := &kvv1.RangeUnchanged{End: r.End, Records: uint32(r.Records), Digest: r.Digest}
		unchanged := func(cc *callConfig) {
			cc.Condition = &kvv1.Condition{When: &kvv1.Condition_RangeUnchanged{RangeUnchanged: same}}
		}
		checks = append(checks, Operation{Key: r.Start, Check: true, If: unchanged})
	}
	return checks
}

// checkReads has a node confirm that all keys and ranges are, at one moment, as they were read. Reading them again one by one would miss
// a key that has appeared and gone in between.
func (tx *Transaction) checkReads(ctx context.Context) error {
	if mutant.On("scans-not-validated") {
		return nil
	}
	checks := tx.rangeChecks()
	for _, key := range tx.keys {
		if v, wasRead := tx.reads[key]; wasRead {
			checks = append(checks, Operation{Key: []byte(key), Check: true, If: ifAsRead(v)})
		}
	}
	_, err := tx.c.Commit(tx.c.nest(ctx, tx.call), checks, tx.target)
	if errors.Is(err, ErrConflict) {
		return errChanged
	}
	return err
}
