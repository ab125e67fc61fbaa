package table

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
)

// Tx is a table within a transaction: see Table.In. Its reads see the earlier writes of the transaction. After ErrExists, ErrDuplicate or
// client.ErrNotFound, the transaction can continue.
type Tx[V any] struct {
	table *Table[V]
	tx    *client.Transaction
	// catalogKey is that of the copy which this transaction reads.
	catalogKey []byte
}

// Insert stores a new record. The error is ErrExists if its key has a record, and ErrDuplicate if a unique index refuses it. Insert uses
// the options client.TTL and client.ExpiresAt.
func (tx *Tx[V]) Insert(ctx context.Context, record V, opts ...client.CallOption) error {
	next, err := tx.table.newRow(record)
	if err != nil {
		return err
	}
	return tx.write(ctx, next, false, opts)
}

// Put is Insert, but replaces a record with the same key. The record keeps its expiry unless an option sets another one.
func (tx *Tx[V]) Put(ctx context.Context, record V, opts ...client.CallOption) error {
	next, err := tx.table.newRow(record)
	if err != nil {
		return err
	}
	return tx.write(ctx, next, true, opts)
}

// Delete deletes the record with a primary key, if there is one.
func (tx *Tx[V]) Delete(ctx context.Context, key ...any) error {
	stored, err := tx.table.recordKey(key)
	if err != nil {
		return err
	}
	return tx.write(ctx, row[V]{key: stored}, true, nil)
}

// entryChange is what a write does in one index. A key is nil if the row has no entry.
type entryChange struct {
	index     string
	unique    bool
	old, next []byte
}

// write replaces the row of a key. It writes only after all checks, so that a refusal leaves the transaction as it was.
func (tx *Tx[V]) write(ctx context.Context, next row[V], mayReplace bool, opts []client.CallOption) error {
	c, old, err := tx.readForWrite(ctx, next)
	if err != nil {
		return err
	}
	if old.value != nil && !mayReplace {
		return fmt.Errorf("%w: %q", ErrExists, next.key)
	}
	changes, err := tx.table.entryChanges(c, old, next)
	if err != nil {
		return err
	}
	if err := tx.checkOwners(ctx, next.key, changes); err != nil {
		return err
	}
	if next.expiresAt, err = tx.writeRecord(ctx, next, opts); err != nil {
		return err
	}
	for _, change := range changes {
		isSame := bytes.Equal(change.old, change.next)
		if change.old != nil && !isSame && !mutant.On("old-entry-stays") {
			tx.tx.Delete(change.old)
		}
		if change.next != nil && (!isSame || !old.expiresAt.Equal(next.expiresAt)) {
			tx.putEntry(change.next, next)
		}
	}
	return nil
}

// readForWrite returns the catalog and the row that a write replaces. It also reads the unique entries of the next row, which saves
// checkOwners a round trip.
func (tx *Tx[V]) readForWrite(ctx context.Context, next row[V]) (catalog, row[V], error) {
	keys := [][]byte{next.key}
	for _, index := range tx.table.schema.Indexes {
		entry, err := tx.table.entryKey(index, next)
		if err != nil {
			return catalog{}, row[V]{}, err
		}
		if index.Unique && entry != nil {
			keys = append(keys, entry)
		}
	}
	c, found, err := tx.read(ctx, keys...)
	if err != nil {
		return c, row[V]{}, err
	}
	old, err := rowOf[V](next.key, found[0])
	return c, old, err
}

// entryChanges returns a change for each index that writes have to maintain (rules 1 and 2 of DESIGN.md).
func (t *Table[V]) entryChanges(c catalog, old, next row[V]) (changes []entryChange, _ error) {
	for _, name := range slices.Sorted(maps.Keys(c.Indexes)) {
		listed := c.Indexes[name]
		if listed.State == dropping || (listed.State == building && mutant.On("building-index-not-maintained")) {
			continue
		}
		err := t.checkDeclared(name, listed)
		if err != nil && mutant.On("outdated-schema-writes") {
			continue
		}
		if err != nil {
			return nil, err
		}
		index, _ := t.index(name) // it is declared
		change := entryChange{index: name, unique: index.Unique}
		if change.old, err = t.entryKey(index, old); err != nil {
			return nil, err
		}
		if change.next, err = t.entryKey(index, next); err != nil {
			return nil, err
		}
		changes = append(changes, change)
	}
	return changes, nil
}

// checkOwners refuses a unique entry that belongs to another record. It also keeps the old entry of a change from being deleted if that
// belongs to another record (rule 3).
func (tx *Tx[V]) checkOwners(ctx context.Context, recordKey []byte, changes []entryChange) error {
	for i, change := range changes {
		if !change.unique {
			continue
		}
		owner, err := tx.ownerOf(ctx, change.next)
		if err != nil {
			return err
		}
		if owner != nil && !bytes.Equal(owner, recordKey) && !mutant.On("duplicate-accepted") {
			return errDuplicate(change.index, recordKey, owner)
		}
		if owner, err = tx.ownerOf(ctx, change.old); err != nil {
			return err
		}
		if !bytes.Equal(owner, recordKey) {
			changes[i].old = nil
		}
	}
	return nil
}

// ownerOf returns the key of the record that an entry points to, or nil.
func (tx *Tx[V]) ownerOf(ctx context.Context, entry []byte) ([]byte, error) {
	if entry == nil {
		return nil, nil
	}
	found, err := tx.tx.GetAll(ctx, entry)
	if err != nil {
		return nil, err
	}
	return found[0].Value, nil
}

func errDuplicate(index string, record, other []byte) error {
	return fmt.Errorf("%w: the records %q and %q have the same key in the index %s", ErrDuplicate, record, other, index)
}

// writeRecord stores or deletes a record, and returns when it expires. The record gets that as a point in time, like its entries. With a time
// to live, each partition would count from its own clock, and a record could outlive its entry in a unique index.
func (tx *Tx[V]) writeRecord(ctx context.Context, r row[V], opts []client.CallOption) (expiresAt time.Time, _ error) {
	if r.value == nil {
		tx.tx.Delete(r.key)
		return time.Time{}, nil
	}
	tx.tx.Put(r.key, r.value, append([]client.CallOption{client.TTL(client.KeepTTL)}, opts...)...)
	written, err := tx.tx.Get(ctx, r.key) // needs no request
	if err != nil {
		return time.Time{}, err
	}
	tx.tx.Put(r.key, r.value, expiring(written.ExpiresAt))
	return written.ExpiresAt, nil
}

func (tx *Tx[V]) putEntry(entry []byte, r row[V]) { tx.tx.Put(entry, r.key, expiring(r.expiresAt)) }

// expiring returns the option for a time of expiry, which is zero for never.
func expiring(at time.Time) client.CallOption {
	if at.IsZero() {
		return client.TTL(client.Never)
	}
	return client.ExpiresAt(at)
}
