// Package table stores the values of a Go type as records with a key and with indexes.
//
//	users, err := table.Open(ctx, c, table.Schema[User]{
//		Name: "user",
//		Key:  func(u User) table.Key { return table.Key{u.ID} },
//		Indexes: []table.Index[User]{
//			{Name: "email", Unique: true, Key: func(u User) table.Key { return table.Key{u.Email} }},
//		},
//	})
//	err = users.Insert(ctx, User{ID: 7, Email: "zoe@example.com"})
//	zoe, err := users.Find(ctx, "email", "zoe@example.com")
//
// A record and its index entries change in one transaction, so a table needs a conditional namespace. The package uses only the public
// methods of the client. DESIGN.md says how an index is added while the table is in use.
package table

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"

	"github.com/kvasirdb/kvasir/client"
)

// Errors to match with errors.Is. A missing record is client.ErrNotFound, and a wrong argument client.ErrInvalidArgument.
var (
	// ErrExists: Insert has found a record with the same key. Nothing was written.
	ErrExists = errors.New("record exists")
	// ErrDuplicate: another record has the same values in a unique index. Nothing was written.
	ErrDuplicate = errors.New("duplicate in a unique index")
	// ErrIndexNotReady: the index has not been added, is still building, or is being dropped.
	ErrIndexNotReady = errors.New("index is not ready")
	// ErrOutdatedSchema: the table has an index that the schema does not declare, so a write could not maintain it. Nothing was written.
	ErrOutdatedSchema = errors.New("schema is outdated")
	// ErrIndexDamaged: CheckIndex has found entries that do not match the records.
	ErrIndexDamaged = errors.New("index is damaged")
)

// Schema describes a table. If V is a pointer to a protobuf message, records are stored in the binary form of protobuf, and otherwise as JSON.
type Schema[V any] struct {
	// Name consists of letters, digits, "_" and "-". The keys of the table begin with it.
	Name string
	// Namespace is that of the table. If it is empty, the table is in the default namespace of the client.
	Namespace string
	// Key returns the primary key of a record.
	Key     func(V) Key
	Indexes []Index[V]
}

// Index describes an index of a table.
type Index[V any] struct {
	// Name consists of letters, digits, "_" and "-".
	Name string
	// Unique refuses a record if another one has the same key in this index.
	Unique bool
	// Key returns the key of a record in this index, or nil to leave the record out. It must depend only on the record. To change the
	// function, add an index with another name.
	Key func(V) Key
}

// Table is an open table. Each of its writes is a transaction. It is safe for concurrent use.
type Table[V any] struct {
	c      *client.Client
	schema Schema[V]
	// namespace is the option of all calls.
	namespace []client.CallOption
}

// Open returns a table, and creates it if it does not exist. A new table has all indexes of the schema. An existing table gets a further
// one by AddIndex.
func Open[V any](ctx context.Context, c *client.Client, schema Schema[V]) (*Table[V], error) {
	schema.Indexes = slices.Clone(schema.Indexes)
	if err := schema.validate(); err != nil {
		return nil, err
	}
	t := &Table[V]{c: c, schema: schema}
	if schema.Namespace != "" {
		t.namespace = []client.CallOption{client.Namespace(schema.Namespace)}
	}
	if err := t.createCatalog(ctx); err != nil {
		return nil, fmt.Errorf("open table %s: %w", schema.Name, err)
	}
	return t, nil
}

var validName = regexp.MustCompile(`^[A-Za-z0-9_-]{1,64}$`)

func (s *Schema[V]) validate() error {
	if !validName.MatchString(s.Name) || s.Key == nil {
		return invalid("table %q needs a function Key, and a name of 1 to 64 letters, digits, _ and -", s.Name)
	}
	names := map[string]bool{}
	for _, index := range s.Indexes {
		if !validName.MatchString(index.Name) || index.Key == nil {
			return invalid("index %q of table %s needs a function Key, and a name of 1 to 64 letters, digits, _ and -", index.Name, s.Name)
		}
		if names[index.Name] {
			return invalid("table %s has two indexes named %s", s.Name, index.Name)
		}
		names[index.Name] = true
	}
	return nil
}

// index returns the index that the schema declares with a name.
func (t *Table[V]) index(name string) (Index[V], error) {
	for _, index := range t.schema.Indexes {
		if index.Name == name {
			return index, nil
		}
	}
	return Index[V]{}, invalid("the schema of table %s declares no index %q", t.schema.Name, name)
}

func invalid(format string, args ...any) error {
	return fmt.Errorf("%w: %s", client.ErrInvalidArgument, fmt.Sprintf(format, args...))
}

// In returns the table as a part of a transaction, which must be one of the table's namespace. Call In once for each table in the function
// of a transaction: each result that writes takes one of the transaction's 100 keys.
func (t *Table[V]) In(tx *client.Transaction) *Tx[V] {
	return &Tx[V]{table: t, tx: tx, catalogKey: t.catalogKey(rand.IntN(catalogCopies))}
}

// transact runs a transaction on this table alone.
func (t *Table[V]) transact(ctx context.Context, run func(*Tx[V]) error) error {
	return t.c.Transaction(ctx, func(tx *client.Transaction) error { return run(t.In(tx)) }, t.namespace...)
}

// Get returns the record with a primary key, or client.ErrNotFound.
func (t *Table[V]) Get(ctx context.Context, key ...any) (record V, _ error) {
	stored, err := t.recordKey(key)
	if err != nil {
		return record, err
	}
	found, err := t.c.Get(ctx, stored, t.namespace...)
	if err != nil {
		return record, err
	}
	return decode[V](stored, found.Value)
}

// Find is Tx.Find in a transaction of its own.
func (t *Table[V]) Find(ctx context.Context, index string, key ...any) (record V, _ error) {
	err := t.transact(ctx, func(tx *Tx[V]) (err error) {
		record, err = tx.Find(ctx, index, key...)
		return err
	})
	return record, err
}

// Insert is Tx.Insert in a transaction of its own.
func (t *Table[V]) Insert(ctx context.Context, record V, opts ...client.CallOption) error {
	return t.transact(ctx, func(tx *Tx[V]) error { return tx.Insert(ctx, record, opts...) })
}

// Put is Tx.Put in a transaction of its own.
func (t *Table[V]) Put(ctx context.Context, record V, opts ...client.CallOption) error {
	return t.transact(ctx, func(tx *Tx[V]) error { return tx.Put(ctx, record, opts...) })
}

// Delete is Tx.Delete in a transaction of its own.
func (t *Table[V]) Delete(ctx context.Context, key ...any) error {
	return t.transact(ctx, func(tx *Tx[V]) error { return tx.Delete(ctx, key...) })
}
