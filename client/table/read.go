package table

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/kvasirdb/kvasir/client"
)

// Query selects records by their primary keys, or by their keys in an index. They come in the order of those keys, and records with the
// same key in an index in the order of their primary keys.
type Query struct {
	// Index is the name of an index, or empty for the primary key.
	Index string
	// Match has the first parts of the keys. If it is empty, all records match.
	Match Key
	// From and Before bound the parts that follow Match: from From on, and up to but without Before. An empty one sets no bound.
	From, Before Key
	// Limit is the greatest number of records. If it is 0, a page has 100, and Tx.List returns all.
	Limit int
	// Reverse begins with the last key.
	Reverse bool
}

const defaultPageSize = 100

// parallelRequests is how many requests one call has under way at once.
const parallelRequests = 16

// rangeOf returns the keys of the records or entries that a query selects.
func (t *Table[V]) rangeOf(q Query) (r client.Range, err error) {
	prefix := t.recordPrefix()
	if q.Index != "" {
		if _, err := t.index(q.Index); err != nil {
			return r, err
		}
		prefix = t.entryPrefix(q.Index)
	}
	r.Limit = q.Limit
	if r.Prefix, err = q.Match.appendTo(prefix); err != nil {
		return r, err
	}
	bound := func(k Key) ([]byte, error) {
		if len(k) == 0 {
			return nil, nil
		}
		return k.appendTo(bytes.Clone(r.Prefix))
	}
	if r.Start, err = bound(q.From); err != nil {
		return r, err
	}
	r.End, err = bound(q.Before)
	return r, err
}

func (q Query) direction() []client.CallOption {
	if q.Reverse {
		return []client.CallOption{client.Reverse()}
	}
	return nil
}

// Page returns a page of the records that a query selects, and the token of the next page. Pass an empty token for the first page. The next
// token is empty only at the end, and is safe to give to a browser: see client.Client.ScanPage.
//
// Each record matches the query when it is read. A page is no snapshot: a record whose key in the index changes meanwhile may be missed or come
// twice, and leaves its page shorter than the limit. Tx.List has no such anomalies.
func (t *Table[V]) Page(ctx context.Context, q Query, token string) (records []V, next string, _ error) {
	if q.Limit == 0 {
		q.Limit = defaultPageSize
	}
	keys, err := t.rangeOf(q)
	if err != nil {
		return nil, "", err
	}
	var listed indexListing
	if q.Index != "" {
		if listed, err = t.readyListing(ctx, q.Index); err != nil {
			return nil, "", err
		}
	}
	found, nextToken, err := t.c.ScanPage(ctx, keys, []byte(token), slices.Concat(t.namespace, q.direction())...)
	if err != nil {
		return nil, "", err
	}
	if q.Index == "" {
		records, err = decodeAll[V](found)
	} else {
		records, err = t.follow(ctx, q.Index, listed, found)
	}
	if err != nil {
		return nil, "", err
	}
	return records, string(nextToken), nil
}

// readyListing returns what the catalog says of an index, or an error unless the index is ready.
func (t *Table[V]) readyListing(ctx context.Context, name string) (indexListing, error) {
	c, err := t.getCatalog(ctx)
	if err != nil {
		return indexListing{}, err
	}
	return c.Indexes[name], t.checkReady(c, name)
}

// follow returns the records of some entries, except those that have changed their entry since. listed is from before the entries were read.
// If the index was dropped since, some entries may have been missing.
func (t *Table[V]) follow(ctx context.Context, name string, listed indexListing, entries []client.Record) ([]V, error) {
	rows := make([]row[V], len(entries))
	requests, ctx := errgroup.WithContext(ctx)
	requests.SetLimit(parallelRequests)
	requests.Go(func() error {
		c, err := t.getCatalog(ctx)
		if err != nil {
			return err
		}
		return t.checkUnchanged(c, name, listed)
	})
	for i, entry := range entries {
		requests.Go(func() error {
			found, err := t.c.Get(ctx, entry.Value, t.namespace...)
			if err == nil || errors.Is(err, client.ErrNotFound) {
				rows[i], err = rowOf[V](entry.Value, found)
			}
			return err
		})
	}
	if err := requests.Wait(); err != nil {
		return nil, err
	}
	return t.matching(name, entries, rows)
}

// matching returns the records of the rows that have the entry with the same number.
func (t *Table[V]) matching(name string, entries []client.Record, rows []row[V]) ([]V, error) {
	index, _ := t.index(name) // the caller has checked it
	records := make([]V, 0, len(rows))
	for i, r := range rows {
		entry, err := t.entryKey(index, r)
		if err != nil {
			return nil, err
		}
		if bytes.Equal(entry, entries[i].Key) {
			records = append(records, r.record)
		}
	}
	return records, nil
}

func decodeAll[V any](found []client.Record) (records []V, err error) {
	records = make([]V, len(found))
	for i, r := range found {
		if records[i], err = decode[V](r.Key, r.Value); err != nil {
			return nil, err
		}
	}
	return records, nil
}

// Get returns the record with a primary key, or client.ErrNotFound.
func (tx *Tx[V]) Get(ctx context.Context, key ...any) (record V, _ error) {
	stored, err := tx.table.recordKey(key)
	if err != nil {
		return record, err
	}
	return tx.get(ctx, stored)
}

func (tx *Tx[V]) get(ctx context.Context, key []byte) (record V, _ error) {
	found, err := tx.tx.Get(ctx, key)
	if err != nil {
		return record, err
	}
	return decode[V](key, found.Value)
}

// Find returns the record with a key in a unique index, or client.ErrNotFound.
func (tx *Tx[V]) Find(ctx context.Context, index string, key ...any) (record V, _ error) {
	t := tx.table
	declared, err := t.index(index)
	if err != nil {
		return record, err
	}
	if !declared.Unique {
		return record, invalid("the index %s of table %s is not unique: use a Query", index, t.schema.Name)
	}
	entry, err := Key(key).appendTo(t.entryPrefix(index))
	if err != nil {
		return record, err
	}
	c, found, err := tx.read(ctx, entry)
	if err != nil {
		return record, err
	}
	if err := t.checkReady(c, index); err != nil {
		return record, err
	}
	if found[0].Value == nil {
		return record, client.ErrNotFound
	}
	return tx.get(ctx, found[0].Value)
}

// List returns the records that a query selects. The transaction begins again if that result changes before the commit. The limits are those
// of client.Transaction.Scan. With an index, each record also takes one of the transaction's 100 keys.
func (tx *Tx[V]) List(ctx context.Context, q Query) ([]V, error) {
	keys, err := tx.table.rangeOf(q)
	if err != nil {
		return nil, err
	}
	scanned, err := tx.tx.Scan(ctx, keys, q.direction()...)
	if err != nil {
		return nil, err
	}
	if q.Index == "" {
		return decodeAll[V](scanned)
	}
	recordKeys := make([][]byte, len(scanned))
	for i, entry := range scanned {
		recordKeys[i] = entry.Value
	}
	c, found, err := tx.read(ctx, recordKeys...)
	if err != nil {
		return nil, fmt.Errorf("read the %d records of the query: %w", len(scanned), err)
	}
	if err := tx.table.checkReady(c, q.Index); err != nil {
		return nil, err
	}
	rows := make([]row[V], len(found))
	for i := range rows {
		if rows[i], err = rowOf[V](recordKeys[i], found[i]); err != nil {
			return nil, err
		}
	}
	return tx.table.matching(q.Index, scanned, rows)
}
