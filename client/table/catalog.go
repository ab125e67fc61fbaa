package table

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"

	"github.com/kvasirdb/kvasir/client"
)

// catalogCopies is the number of keys that have the catalog of a table. It is a part of the stored format.
const catalogCopies = 64

// catalog says which indexes a table has. It is stored as JSON.
type catalog struct {
	// Generations counts the indexes that were ever added.
	Generations int                     `json:"generations"`
	Indexes     map[string]indexListing `json:"indexes"`
}

// indexListing is what the catalog says of an index. It is zero for an index that the table lacks.
type indexListing struct {
	State      indexState `json:"state"`
	Unique     bool       `json:"unique"`
	Generation int        `json:"generation"`
}

type indexState string

const (
	building indexState = "building"
	ready    indexState = "ready"
	dropping indexState = "dropping"
)

func (c *catalog) add(name string, unique bool, state indexState) {
	c.Generations++
	c.Indexes[name] = indexListing{state, unique, c.Generations}
}

// parseCatalog returns the catalog in the value of one of its copies.
func (t *Table[V]) parseCatalog(value []byte) (catalog, error) {
	if value == nil {
		return catalog{}, fmt.Errorf("table %s has no catalog in this namespace: use the table's namespace, or open the table again if its keys were deleted", t.schema.Name)
	}
	c := catalog{Indexes: map[string]indexListing{}}
	if err := json.Unmarshal(value, &c); err != nil {
		return c, fmt.Errorf("the catalog of table %s is damaged: %w", t.schema.Name, err)
	}
	return c, nil
}

// getCatalog reads the catalog outside a transaction.
func (t *Table[V]) getCatalog(ctx context.Context) (catalog, error) {
	found, err := t.c.Get(ctx, t.catalogKey(rand.IntN(catalogCopies)), t.namespace...)
	if err != nil && !errors.Is(err, client.ErrNotFound) {
		return catalog{}, err
	}
	return t.parseCatalog(found.Value)
}

// read returns the catalog, and the values of some keys.
func (tx *Tx[V]) read(ctx context.Context, keys ...[]byte) (catalog, []client.Value, error) {
	found, err := tx.tx.GetAll(ctx, append([][]byte{tx.catalogKey}, keys...)...)
	if err != nil {
		return catalog{}, nil, err
	}
	c, err := tx.table.parseCatalog(found[0].Value)
	return c, found[1:], err
}

func (tx *Tx[V]) putCatalog(c catalog) {
	value, _ := json.Marshal(c) // it has only strings and numbers
	for number := range catalogCopies {
		tx.tx.Put(tx.table.catalogKey(number), value, client.TTL(client.Never))
	}
}

// createCatalog gives a table a catalog if it has none. No Table writes without a catalog, but records may have been imported. These have no
// entries, so their table begins without indexes.
func (t *Table[V]) createCatalog(ctx context.Context) error {
	return t.transact(ctx, func(tx *Tx[V]) error {
		if _, err := tx.tx.Get(ctx, tx.catalogKey); !errors.Is(err, client.ErrNotFound) {
			return err
		}
		records, _, err := t.c.ScanPage(ctx, client.Range{Prefix: t.recordPrefix(), Limit: 1, KeysOnly: true}, nil, t.namespace...)
		if err != nil {
			return err
		}
		c := catalog{Indexes: map[string]indexListing{}}
		if len(records) == 0 {
			for _, index := range t.schema.Indexes {
				c.add(index.Name, index.Unique, ready)
			}
		}
		tx.putCatalog(c)
		return nil
	})
}

// checkDeclared returns an error unless the schema declares an index as the catalog lists it.
func (t *Table[V]) checkDeclared(name string, listed indexListing) error {
	index, err := t.index(name)
	if err != nil {
		return fmt.Errorf("%w: table %s has the index %s, which this program does not declare: upgrade the program, or drop the index", ErrOutdatedSchema, t.schema.Name, name)
	}
	if index.Unique != listed.Unique {
		return fmt.Errorf("%w: the index %s of table %s was added with Unique set to %t: to change that, add an index with another name", ErrOutdatedSchema, name, t.schema.Name, listed.Unique)
	}
	return nil
}

// checkReady returns an error unless lookups may use an index.
func (t *Table[V]) checkReady(c catalog, name string) error {
	switch listed := c.Indexes[name]; listed.State {
	case ready:
		return t.checkDeclared(name, listed)
	case "":
		return fmt.Errorf("%w: table %s has no index %s yet: call AddIndex", ErrIndexNotReady, t.schema.Name, name)
	case dropping:
		return fmt.Errorf("%w: the index %s of table %s is being dropped: if DropIndex was interrupted, call it again", ErrIndexNotReady, name, t.schema.Name)
	}
	return fmt.Errorf("%w: the index %s of table %s is building: if AddIndex was interrupted, call it again", ErrIndexNotReady, name, t.schema.Name)
}
