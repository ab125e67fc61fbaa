package client

import (
	"context"
	"errors"
	"fmt"

	"github.com/kvasirdb/kvasir/internal/core/parse"
)

// Deletion says which records DeleteRange deletes.
type Deletion struct {
	// Prefix, Start and End select keys like those of Range.
	Prefix, Start, End []byte
	// All must be set to delete every record of a namespace. Otherwise a deletion without Prefix, Start and End is
	// refused, so that a prefix that is empty by mistake deletes nothing.
	All bool
	// Progress, if not nil, is called from time to time with the number of records deleted so far.
	Progress func(deleted int)
}

// DeleteRange deletes the records of a range of keys and returns how many it deleted. It reads the keys page by page,
// in order, and keeps one page in memory. The deadline of ctx is for the whole deletion. It uses the options W, R,
// Namespace and WithoutRetries.
//
// DeleteRange deletes every record that a scan with the same options would return. A record that is written while
// DeleteRange runs may or may not be deleted. This includes a new value of a key that is being deleted at that moment.
//
// After an error the records that were deleted stay deleted, and the error names the key up to which no record is
// left. To continue, make the same call again: it passes quickly over what is deleted.
func (c *Client) DeleteRange(ctx context.Context, d Deletion, opts ...CallOption) (deleted int, err error) {
	if _, err := c.config("DeleteRange", ofRanges, opts); err != nil {
		return 0, err
	}
	bounded := len(d.Prefix)+len(d.Start)+len(d.End) > 0
	switch {
	case !bounded && !d.All:
		return 0, fmt.Errorf("%w: neither Prefix, Start nor End is given: set All to delete every record of the namespace", ErrInvalidArgument)
	case bounded && d.All:
		return 0, fmt.Errorf("%w: All is given together with Prefix, Start or End", ErrInvalidArgument)
	}
	r := Range{Prefix: d.Prefix, Start: d.Start, End: d.End, KeysOnly: true}
	var token, last []byte
	for {
		records, next, err := c.ScanPage(ctx, r, token, opts...)
		for err == nil && len(records) > 0 {
			n := c.batchOfKeys(records)
			var gone int
			gone, err = c.deleteRecords(ctx, records[:n], opts)
			deleted += gone
			if err == nil {
				last, records = records[n-1].Key, records[n:]
				if d.Progress != nil {
					d.Progress(deleted)
				}
			}
		}
		switch {
		case err != nil && deleted == 0:
			return 0, err
		case err != nil && last == nil:
			return deleted, fmt.Errorf("deletion stopped after %d of the records: %w", deleted, err)
		case err != nil:
			return deleted, fmt.Errorf("deletion stopped after %d of the records, with none left up to the key %s: %w", deleted, parse.Quote(string(last)), err)
		case len(next) == 0:
			return deleted, nil
		}
		token = next
	}
}

// batchOfKeys returns how many of some records one batch can delete, at least one.
func (c *Client) batchOfKeys(records []Record) int {
	size, limit := 0, c.view.Load().topology.Settings.MaxBatchBytes
	for i, rec := range records {
		if size += len(rec.Key); size > limit {
			return max(i, 1)
		}
	}
	return len(records)
}

// deleteRecords deletes records that fit into one batch and returns how many of them are deleted.
func (c *Client) deleteRecords(ctx context.Context, records []Record, opts []CallOption) (deleted int, err error) {
	if len(records) == 1 { // its key alone may exceed the limit of a batch
		if _, err := c.Delete(ctx, records[0].Key, opts...); err != nil {
			return 0, err
		}
		return 1, nil
	}
	ops := make([]Operation, len(records))
	for i, rec := range records {
		ops[i] = Operation{Key: rec.Key, Delete: true}
	}
	results, err := c.Batch(ctx, ops, opts...)
	for _, r := range results {
		if r.Err == nil {
			deleted++
		} else if err == nil || errors.Is(r.Err, ErrOutcomeUnknown) {
			err = r.Err
		}
	}
	return deleted, err
}
