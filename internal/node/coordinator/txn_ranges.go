package coordinator

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"io"
	"slices"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/core/txn"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// This file has the ranges that a transaction has scanned: rule 9 of internal/core/txn/DESIGN.md.

func checksRange(op *kvv1.BatchOperation) bool {
	return op.GetCheck() && op.GetCondition().GetRangeUnchanged() != nil
}

// addRanges gives a transaction the ranges of its request, and a key that guards them.
func (q *commitRequest) addRanges(tx *txnAttempt, t *topology.Topology) error {
	records := 0
	for i, op := range q.GetOperations() {
		if !checksRange(op) {
			continue
		}
		scanned, err := rangeOf(op, tx.namespace)
		if err != nil {
			return aboutKey(err, op.GetKey(), i)
		}
		tx.ranges = append(tx.ranges, scanned)
		records += scanned.Records
	}
	switch n := len(tx.ranges); {
	case n == 0:
		return nil
	case n > txn.MaxKeys:
		return badRequest("operations", n, txn.MaxKeys, "the transaction has scanned %d ranges: the limit is %d", n, txn.MaxKeys)
	case records > txn.MaxScannedRecords:
		return badRequest("operations", records, txn.MaxScannedRecords, "the transaction has scanned %d records: the limit is %d", records, txn.MaxScannedRecords)
	}
	if err := needConditions(t, "a scan in a transaction"); err != nil {
		return err
	}
	if observer := q.c.cfg.Observer; observer != nil {
		observer.ObserveScannedRanges(tx.namespace.Name, tx.ranges)
	}
	return q.chooseGuard(tx)
}

// rangeOf returns the range that an operation checks.
func rangeOf(op *kvv1.BatchOperation, ns *topology.Namespace) (caspaxos.ScannedRange, error) {
	same := op.GetCondition().GetRangeUnchanged()
	scanned := caspaxos.ScannedRange{Start: op.GetKey(), End: ns.Partition.UserEnd(same.GetEnd()), Records: int(same.GetRecords()), Digest: same.GetDigest()}
	writes := op.GetDelete() || op.GetAppend() || op.Increment != nil || len(op.GetValue()) > 0
	switch {
	case writes:
		return scanned, errBadCondition("a condition on a range can only be a check of a transaction")
	case len(scanned.Digest) != sha256.Size:
		return scanned, errBadCondition("the digest of the range has %d bytes: want %d", len(scanned.Digest), sha256.Size)
	case len(scanned.Start) > topology.MaxKeyBytes || len(scanned.End) > topology.MaxKeyBytes+1: // an end may be a key with a further zero
		return scanned, errBadCondition("the start or the end of the range is longer than a key may be: the limit is %d bytes", topology.MaxKeyBytes)
	case len(scanned.End) > 0 && bytes.Compare(scanned.Start, scanned.End) >= 0:
		return scanned, errBadCondition("the range is empty: its end must follow its start")
	}
	return scanned, nil
}

// chooseGuard finds a key of the transaction in the partition of its ranges, or adds one. In a sharded namespace any key does.
func (q *commitRequest) chooseGuard(tx *txnAttempt) error {
	rule := tx.namespace.Partition
	scanned, within := rule.OfRanges(tx.ranges)
	if !within && !rule.IsKeyspace() {
		return kverror.AsError(tx.namespace.ErrNoPartition())
	}
	tx.guard = slices.IndexFunc(tx.keys, func(key []byte) bool {
		p, _ := rule.Of(key)
		return rule.IsKeyspace() || bytes.Equal(p, scanned)
	})
	if tx.guard >= 0 {
		return nil
	}
	key := tx.ranges[0].Start
	if len(key) == 0 {
		key = []byte{0}
	}
	tx.guard, tx.keys = len(tx.keys), append(tx.keys, key)
	q.operations, q.conditions = append(q.operations, -1), append(q.conditions, -1)
	return nil
}

// partition returns the partition that has all keys and ranges of a transaction, or false if there is none.
func (tx *txnAttempt) partition() ([]byte, bool) {
	p, shared := tx.namespace.Partition.OfAll(tx.keys)
	if !shared || len(tx.ranges) == 0 {
		return p, shared
	}
	scanned, within := tx.namespace.Partition.OfRanges(tx.ranges)
	return p, within && bytes.Equal(p, scanned)
}

// hashRanges adds ranges to the hash of what a request asks for.
func hashRanges(h io.Writer, ranges []caspaxos.ScannedRange) {
	for _, r := range ranges {
		for _, field := range [...][]byte{r.Start, r.End, r.Digest} {
			_, _ = h.Write(append(binary.AppendUvarint(nil, uint64(len(field))), field...)) // a hash never fails
		}
	}
}

// mayLockGuard reports whether all other keys are locked. The clock of this node then follows their versions, so the transaction gets
// the version of the guard's lock, and later writes in its ranges get greater ones.
func (tx *txnAttempt) mayLockGuard(r *run, results []lockResult) bool {
	var latest hlc.Timestamp
	for i, result := range results {
		isLocked := result.Err == nil && (result.Verdict == caspaxos.Locked || result.Verdict == caspaxos.Applied)
		if i != tx.guard && !isLocked {
			return false
		}
		latest = max(latest, result.Version.Time)
	}
	return tx.c.observeTimestamp(r, latest) == nil
}

// rangePageBytes bounds a page of keys that compareRanges asks for.
const rangePageBytes = 1 << 20

// compareRanges is the program of a change with ranges.
func (c *Coordinator) compareRanges(ranges []caspaxos.ScannedRange, tx *caspaxos.Tx, rows txRows) caspaxos.Verdict {
	keysOf := func(scanned caspaxos.ScannedRange, yield func(key []byte) bool) bool {
		query := partition.Query{Start: scanned.Start, End: scanned.End, Limit: scanned.Records + 1, LimitBytes: rangePageBytes}
		_, ok := rows.ScanKeys(query, func(key []byte, _ bool) bool { return yield(key) })
		return ok
	}
	return tx.CompareRanges(ranges, keysOf, c.cfg.Clock.ForClients)
}

func errRangeChanged() error {
	return kverror.Errorf(codes.FailedPrecondition, kverror.ReasonConditionFailed,
		"transaction refused: a range that it has scanned has changed; nothing was written, scan it again").With("range", true)
}
