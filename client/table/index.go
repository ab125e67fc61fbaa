package table

import (
	"bytes"
	"context"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
)

// AddIndex builds an index that the schema declares, while the table is in use. It returns when lookups can use the index, and at once if they
// already can. From its start, programs that do not declare the index can no longer write: so upgrade all programs first.
//
// After an error the index stays incomplete, and writes keep maintaining it. Call AddIndex again, or DropIndex. The error is ErrDuplicate, and
// names two records, if they have the same key in a unique index. Several programs may call AddIndex at the same time.
func (t *Table[V]) AddIndex(ctx context.Context, name string) error {
	index, err := t.index(name)
	if err != nil {
		return err
	}
	var listed indexListing
	err = t.transact(ctx, func(tx *Tx[V]) error {
		c, _, err := tx.read(ctx)
		if err != nil {
			return err
		}
		switch c.Indexes[name].State {
		case "":
			c.add(name, index.Unique, building)
			tx.putCatalog(c)
		case dropping:
			return t.checkReady(c, name)
		}
		listed = c.Indexes[name]
		return t.checkDeclared(name, listed)
	})
	if err != nil || listed.State == ready {
		return err
	}
	err = t.forEach(ctx, t.recordPrefix(), func(ctx context.Context, tx *Tx[V], key []byte) error { return tx.addEntry(ctx, index, listed, key) })
	if err != nil {
		return err
	}
	return t.transact(ctx, func(tx *Tx[V]) error {
		c, _, err := tx.readUnchanged(ctx, name, listed)
		if err != nil || c.Indexes[name].State == ready {
			return err
		}
		c.Indexes[name] = indexListing{ready, listed.Unique, listed.Generation}
		tx.putCatalog(c)
		return nil
	})
}

// addEntry gives a record its entry in an index that is building (rule 4 of DESIGN.md).
func (tx *Tx[V]) addEntry(ctx context.Context, index Index[V], listed indexListing, key []byte) error {
	r, entry, err := tx.readEntryKey(ctx, index, listed, key)
	if err != nil || entry == nil || mutant.On("index-not-filled") {
		return err
	}
	if index.Unique {
		owner, err := tx.ownerOf(ctx, entry)
		if err != nil || bytes.Equal(owner, key) {
			return err
		}
		if owner != nil {
			return errDuplicate(index.Name, key, owner)
		}
	}
	tx.putEntry(entry, r)
	return nil
}

// readEntryKey reads a record, and returns its row and the key that its entry must have, or nil.
func (tx *Tx[V]) readEntryKey(ctx context.Context, index Index[V], listed indexListing, key []byte) (r row[V], entry []byte, _ error) {
	_, found, err := tx.readUnchanged(ctx, index.Name, listed, key)
	if err != nil {
		return r, nil, err
	}
	if r, err = rowOf[V](key, found[0]); err != nil {
		return r, nil, err
	}
	entry, err = tx.table.entryKey(index, r)
	return r, entry, err
}

// DropIndex deletes an index while the table is in use. The schema need not declare it. From its start, programs that do not declare the
// index can write. If the table lacks the index, DropIndex does nothing. After an error, call it again.
func (t *Table[V]) DropIndex(ctx context.Context, name string) error {
	var listed indexListing
	err := t.transact(ctx, func(tx *Tx[V]) error {
		c, _, err := tx.read(ctx)
		if err != nil {
			return err
		}
		listed = c.Indexes[name]
		if listed.State == building || listed.State == ready {
			listed.State = dropping
			c.Indexes[name] = listed
			tx.putCatalog(c)
		}
		return nil
	})
	if err != nil || listed.State == "" {
		return err
	}
	// If the catalog changes meanwhile, another call has completed the work.
	whileDropping := func(ctx context.Context, tx *Tx[V], write func(catalog)) error {
		c, _, err := tx.read(ctx)
		if err == nil && c.Indexes[name] == listed {
			write(c)
		}
		return err
	}
	err = t.forEach(ctx, t.entryPrefix(name), func(ctx context.Context, tx *Tx[V], entry []byte) error {
		return whileDropping(ctx, tx, func(catalog) { tx.tx.Delete(entry) })
	})
	if err != nil {
		return err
	}
	return t.transact(ctx, func(tx *Tx[V]) error {
		return whileDropping(ctx, tx, func(c catalog) {
			delete(c.Indexes, name)
			tx.putCatalog(c)
		})
	})
}

// CheckIndex compares a ready index with the records, while the table is in use. The error is ErrIndexDamaged, and names a key, if they differ.
// That happens only if the table's keys were written without this package, or if the function of the index has changed. To repair an
// index, drop it and add it again.
func (t *Table[V]) CheckIndex(ctx context.Context, name string) error {
	index, err := t.index(name)
	if err != nil {
		return err
	}
	listed, err := t.readyListing(ctx, name)
	if err != nil {
		return err
	}
	err = t.forEach(ctx, t.recordPrefix(), func(ctx context.Context, tx *Tx[V], key []byte) error { return tx.checkRecord(ctx, index, listed, key) })
	if err != nil {
		return err
	}
	return t.forEach(ctx, t.entryPrefix(name), func(ctx context.Context, tx *Tx[V], entry []byte) error {
		return tx.checkEntry(ctx, index, listed, entry)
	})
}

func (tx *Tx[V]) checkRecord(ctx context.Context, index Index[V], listed indexListing, key []byte) error {
	r, entry, err := tx.readEntryKey(ctx, index, listed, key)
	if err != nil || entry == nil {
		return err
	}
	found, err := tx.tx.GetAll(ctx, entry)
	if err != nil {
		return err
	}
	if !bytes.Equal(found[0].Value, key) {
		return fmt.Errorf("%w: the record %q lacks its entry %q: drop the index %s and add it again", ErrIndexDamaged, key, entry, index.Name)
	}
	// While a cluster catches up with clocks that were set back, it converts times of expiry, and rounds them.
	if found[0].ExpiresAt.Sub(r.expiresAt).Abs() > time.Millisecond {
		return fmt.Errorf("%w: the record %q and its entry %q expire at different times: drop the index %s and add it again", ErrIndexDamaged, key, entry, index.Name)
	}
	return nil
}

func (tx *Tx[V]) checkEntry(ctx context.Context, index Index[V], listed indexListing, entry []byte) error {
	owner, err := tx.ownerOf(ctx, entry)
	if err != nil || owner == nil {
		return err
	}
	_, wanted, err := tx.readEntryKey(ctx, index, listed, owner)
	if err != nil || bytes.Equal(wanted, entry) {
		return err
	}
	return fmt.Errorf("%w: the entry %q does not match the record %q: drop the index %s and add it again", ErrIndexDamaged, entry, owner, index.Name)
}

// readUnchanged is read for a step of a call that has begun when the catalog listed an index in some way (rule 6).
func (tx *Tx[V]) readUnchanged(ctx context.Context, name string, listed indexListing, keys ...[]byte) (catalog, []client.Value, error) {
	c, found, err := tx.read(ctx, keys...)
	if err != nil {
		return c, nil, err
	}
	return c, found, tx.table.checkUnchanged(c, name, listed)
}

// checkUnchanged returns an error if an index was dropped after the catalog listed it as building or ready.
func (t *Table[V]) checkUnchanged(c catalog, name string, listed indexListing) error {
	if now := c.Indexes[name]; now.Generation != listed.Generation || now.State == dropping {
		return fmt.Errorf("%w: the index %s of table %s was dropped during the call", ErrIndexNotReady, name, t.schema.Name)
	}
	return nil
}

// keysPerPage is how many keys forEach scans at once.
const keysPerPage = 1000

// forEach runs a transaction for each key with a prefix. With several keys in one transaction, a busy record would make the others begin
// again, and large records would exceed the size of a transaction.
func (t *Table[V]) forEach(ctx context.Context, prefix []byte, step func(ctx context.Context, tx *Tx[V], key []byte) error) error {
	for token := []byte(nil); ; {
		page, next, err := t.c.ScanPage(ctx, client.Range{Prefix: prefix, Limit: keysPerPage, KeysOnly: true}, token, t.namespace...)
		if err != nil {
			return err
		}
		steps, stepCtx := errgroup.WithContext(ctx)
		steps.SetLimit(parallelRequests)
		for _, found := range page {
			steps.Go(func() error {
				return t.transact(stepCtx, func(tx *Tx[V]) error { return step(stepCtx, tx, found.Key) })
			})
		}
		if err := steps.Wait(); err != nil || len(next) == 0 {
			return err
		}
		token = next
	}
}
