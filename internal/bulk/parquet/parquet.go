// Package parquet writes and reads Parquet files of records, in order and with bounded memory. It does not know
// where the records come from.
package parquet

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/parquet-go/parquet-go"
)

// Row is a record.
type Row struct {
	Key, Value []byte
	// WrittenMillis is the time of the record's version, in milliseconds since 1970.
	WrittenMillis int64
	// ExpiresMillis is when the record expires, in milliseconds since 1970, or 0 if it never does. The file then
	// contains null.
	ExpiresMillis int64
}

// ErrNotText is returned for a row that a column of text cannot contain.
var ErrNotText = errors.New("not UTF-8")

// Config says how a file is written.
type Config struct {
	// KeyText and ValueText make columns of text (STRING), which most tools show as text. Rows that are not UTF-8
	// are then refused. Default: columns of bytes.
	KeyText, ValueText bool
	// RowGroupBytes is the size of a row group in bytes of keys and values. The writer keeps a row group in memory,
	// compressed. Default 32 MiB. A file has at most 32767 row groups.
	RowGroupBytes int
	// Fields, if not nil, get columns of their own. They must have seen the values of all rows.
	Fields *Fields
}

const (
	defaultRowGroupBytes = 32 << 20
	// With larger pages than the default of parquet-go, there are fewer to remember until the footer is written.
	pageBytes = 1 << 20
	// allPagesBytes is for the pages that are being filled, one for each column.
	allPagesBytes = 32 << 20
	// rowOverheadBytes is what a row needs in addition to its key and value.
	rowOverheadBytes = 16
)

// plainValues is in the metadata of a file in which no value is the label of a collection. Files of older versions may have labels.
const plainValues = "kvasir.plain_values"

const optionalPresent = 1 // the definition level of a value that is not null

// recordColumns are the first columns of every file.
var recordColumns = []string{"key", "value", "written", "expires"}

func (c Config) schema() *parquet.Schema {
	bytesOrText := map[bool]parquet.Node{false: parquet.Leaf(parquet.ByteArrayType), true: parquet.String()}
	columns := orderedGroup{Group: parquet.Group{
		"key":     bytesOrText[c.KeyText],
		"value":   bytesOrText[c.ValueText],
		"written": parquet.Encoded(parquet.Timestamp(parquet.Millisecond), &parquet.DeltaBinaryPacked),
		"expires": parquet.Optional(parquet.Timestamp(parquet.Millisecond)),
	}, order: slices.Clone(recordColumns)}
	for _, f := range c.Fields.all() {
		columns.Group[f.column] = parquet.Optional(f.node())
		columns.order = append(columns.order, f.column)
	}
	return parquet.NewSchema("columns", columns)
}

// orderedGroup is a group whose columns are not sorted by their names.
type orderedGroup struct {
	parquet.Group
	order []string
}

func (g orderedGroup) Fields() []parquet.Field {
	sorted := g.Group.Fields()
	fields := make([]parquet.Field, len(g.order))
	for i, name := range g.order {
		at, _ := slices.BinarySearchFunc(sorted, name, func(f parquet.Field, name string) int { return strings.Compare(f.Name(), name) })
		fields[i] = sorted[at]
	}
	return fields
}

// Writer writes a file. It is not safe for concurrent use.
type Writer struct {
	cfg       Config
	out       *parquet.GenericWriter[any]
	rows      [1]parquet.Row
	groupSize int // bytes since the last row group ended
}

// NewWriter returns a writer of a file to w. The file is complete after Close.
func NewWriter(w io.Writer, cfg Config) *Writer {
	if cfg.RowGroupBytes <= 0 {
		cfg.RowGroupBytes = defaultRowGroupBytes
	}
	out := parquet.NewGenericWriter[any](w, cfg.schema(),
		parquet.Compression(&parquet.Zstd),
		parquet.PageBufferSize(min(pageBytes, allPagesBytes/(len(recordColumns)+len(cfg.Fields.all())))),
		parquet.SkipPageBounds("value"),
		parquet.KeyValueMetadata(plainValues, "true"),
		parquet.CreatedBy("kvasir", "", ""),
	)
	return &Writer{cfg: cfg, out: out, rows: [1]parquet.Row{make(parquet.Row, 0, 4)}}
}

// Write appends a row, whose bytes are copied. After ErrNotText the next row can be written; after any other error
// the file is useless.
func (w *Writer) Write(r Row) error {
	if err := w.cfg.Check(r); err != nil {
		return err
	}
	expires := parquet.NullValue().Level(0, 0, 3)
	if r.ExpiresMillis != 0 {
		expires = parquet.Int64Value(r.ExpiresMillis).Level(0, optionalPresent, 3)
	}
	w.rows[0] = append(w.rows[0][:0],
		parquet.ByteArrayValue(r.Key).Level(0, 0, 0),
		parquet.ByteArrayValue(r.Value).Level(0, 0, 1),
		parquet.Int64Value(r.WrittenMillis).Level(0, 0, 2),
		expires,
	)
	w.rows[0] = w.cfg.Fields.appendCells(w.rows[0], r.Value)
	if _, err := w.out.WriteRows(w.rows[:]); err != nil {
		return fmt.Errorf("cannot write a parquet row: %w", err)
	}
	if w.groupSize += len(r.Key) + len(r.Value) + rowOverheadBytes; w.groupSize < w.cfg.RowGroupBytes {
		return nil
	}
	w.groupSize = 0
	if err := w.out.Flush(); err != nil {
		return fmt.Errorf("cannot write a parquet row group: %w", err)
	}
	return nil
}

// Check returns ErrNotText for a row that does not fit the columns.
func (c Config) Check(r Row) error {
	if c.KeyText && !utf8.Valid(r.Key) {
		return fmt.Errorf("the key is %w", ErrNotText)
	}
	if c.ValueText && !utf8.Valid(r.Value) {
		return fmt.Errorf("the value is %w", ErrNotText)
	}
	return nil
}

// Close writes the remaining rows and the footer. It does not close the destination.
func (w *Writer) Close() error {
	if err := w.out.Close(); err != nil {
		return fmt.Errorf("cannot complete the parquet file: %w", err)
	}
	return nil
}
