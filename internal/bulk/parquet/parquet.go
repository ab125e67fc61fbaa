// Package parquet writes and reads Parquet files of records, in order and with bounded memory. It does not know
// where the records come from.
package parquet

import (
	"errors"
	"fmt"
	"io"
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
}

const (
	defaultRowGroupBytes = 32 << 20
	// With larger pages than the default of parquet-go, there are fewer to remember until the footer is written.
	pageBytes = 1 << 20
	// rowOverheadBytes is what a row needs in addition to its key and value.
	rowOverheadBytes = 16
)

// columns are the columns of a file. The tags here and in Config.schema set their compression, zstd.
type columns struct {
	Key     []byte `parquet:"key,zstd"`
	Value   []byte `parquet:"value,zstd"`
	Written int64  `parquet:"written,timestamp(millisecond),delta,zstd"`
	Expires *int64 `parquet:"expires,timestamp(millisecond),zstd"`
}

// plainValues is in the metadata of a file in which no value is the label of a collection. Files of older versions may have labels.
const plainValues = "kvasir.plain_values"

const optionalPresent = 1 // the definition level of a value that is not null

func (c Config) schema() *parquet.Schema {
	var options []parquet.SchemaOption
	if c.KeyText {
		options = append(options, parquet.StructTag(`parquet:"key,string,zstd"`, "Key"))
	}
	if c.ValueText {
		options = append(options, parquet.StructTag(`parquet:"value,string,zstd"`, "Value"))
	}
	return parquet.SchemaOf(columns{}, options...)
}

// Writer writes a file. It is not safe for concurrent use.
type Writer struct {
	cfg       Config
	out       *parquet.GenericWriter[columns]
	rows      [1]parquet.Row
	groupSize int // bytes since the last row group ended
}

// NewWriter returns a writer of a file to w. The file is complete after Close.
func NewWriter(w io.Writer, cfg Config) *Writer {
	if cfg.RowGroupBytes <= 0 {
		cfg.RowGroupBytes = defaultRowGroupBytes
	}
	out := parquet.NewGenericWriter[columns](w, cfg.schema(),
		parquet.PageBufferSize(pageBytes),
		parquet.SkipPageBounds("value"),
		parquet.KeyValueMetadata(plainValues, "true"),
		parquet.CreatedBy("kvasir", "", ""),
	)
	return &Writer{cfg: cfg, out: out, rows: [1]parquet.Row{make(parquet.Row, 0, 4)}}
}

// Write appends a row, whose bytes are copied. After ErrNotText the next row can be written; after any other error
// the file is useless.
func (w *Writer) Write(r Row) error {
	if err := w.check(r); err != nil {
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

func (w *Writer) check(r Row) error {
	if w.cfg.KeyText && !utf8.Valid(r.Key) {
		return fmt.Errorf("the key is %w", ErrNotText)
	}
	if w.cfg.ValueText && !utf8.Valid(r.Value) {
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
