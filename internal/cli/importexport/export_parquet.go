package importexport

import (
	"bufio"
	"bytes"
	"encoding/gob"
	"errors"
	"fmt"
	"os"

	"github.com/klauspost/compress/s2"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/bulk/parquet"
	"github.com/kvasirdb/kvasir/internal/sys/extsort"
)

// parquetFile writes records as Parquet. The types of its columns have to be known before the first row, and depend on all rows. So
// the rows wait in a temporary file until the last one, unless none of the first ones is a JSON object.
type parquetFile struct {
	out *bufio.Writer
	cfg parquet.Config
	// writer is nil while rows wait: in blocks of the spool, and the latest ones in batch.
	writer     *parquet.Writer
	spool      *extsort.Spool
	blocks     []extsort.Block
	batch      []parquet.Row
	batchBytes int
	hasObjects bool
	// wantsFields is set unless the user has declined the columns of fields.
	wantsFields bool
}

func newParquetFile(out *bufio.Writer, flags *exportFlags) *parquetFile {
	f := &parquetFile{out: out, cfg: parquet.Config{KeyText: flags.text, ValueText: flags.text}, wantsFields: flags.fields}
	if f.wantsFields {
		f.cfg.Fields = &parquet.Fields{}
	} else {
		f.writer = parquet.NewWriter(out, f.cfg)
	}
	return f
}

func (f *parquetFile) add(rec client.Record) error {
	row := parquet.Row{Key: rec.Key, Value: rec.Value, WrittenMillis: rec.Version.Time().UnixMilli()}
	if !rec.ExpiresAt.IsZero() {
		row.ExpiresMillis = rec.ExpiresAt.UnixMilli()
	}
	if err := f.cfg.Check(row); err != nil {
		return refusal{err}
	}
	f.hasObjects = f.hasObjects || f.wantsFields && parquet.IsObject(row.Value)
	if f.writer != nil {
		return f.writer.Write(row)
	}
	f.cfg.Fields.See(row.Value)
	row.Key, row.Value = bytes.Clone(row.Key), bytes.Clone(row.Value)
	f.batch = append(f.batch, row)
	f.batchBytes += len(row.Key) + len(row.Value)
	switch {
	case len(f.batch) < shapeRecords && f.batchBytes < shapeBytes:
		return nil
	case f.hasObjects:
		return f.spill()
	}
	f.cfg.Fields = nil
	return f.writeWaiting()
}

// spill moves the batch into the spool.
func (f *parquetFile) spill() (err error) {
	if f.spool == nil {
		f.spool, err = extsort.NewSpool("", extsort.Codec{
			Seal: func(b []byte) ([]byte, error) { return s2.Encode(nil, b), nil },
			Open: func(b []byte) ([]byte, error) { return s2.Decode(nil, b) },
		})
	}
	var encoded bytes.Buffer
	if err == nil {
		err = gob.NewEncoder(&encoded).Encode(f.batch)
	}
	var block extsort.Block
	if err == nil {
		block, err = f.spool.Write(encoded.Bytes())
	}
	if err != nil {
		return readFailure{fmt.Errorf("cannot keep the rows in %s until their types are known: %w; set TMPDIR, or add --fields=false", os.TempDir(), err)}
	}
	f.blocks = append(f.blocks, block)
	f.batch, f.batchBytes = f.batch[:0], 0
	return nil
}

// writeWaiting begins the file with the rows that have waited.
func (f *parquetFile) writeWaiting() error {
	f.writer = parquet.NewWriter(f.out, f.cfg)
	for _, block := range f.blocks {
		var rows []parquet.Row
		encoded, err := f.spool.Read(block)
		if err == nil {
			err = gob.NewDecoder(bytes.NewReader(encoded)).Decode(&rows)
		}
		if err == nil {
			err = f.writeAll(rows)
		}
		if err != nil {
			return err
		}
	}
	return f.writeAll(f.batch)
}

func (f *parquetFile) writeAll(rows []parquet.Row) error {
	for _, row := range rows {
		if err := f.writer.Write(row); err != nil {
			return err
		}
	}
	return nil
}

func (f *parquetFile) remark() string {
	switch {
	case f.cfg.Fields == nil && f.hasObjects:
		return "the fields of JSON objects have no columns, because the first records are no objects: select the objects with --prefix or --where"
	case f.cfg.Fields != nil && f.cfg.Fields.TooMany:
		return fmt.Sprintf("only the first %d fields of JSON objects have columns: the others are in the column value", parquet.MaxFields)
	}
	return ""
}

func (f *parquetFile) end(complete bool) error {
	defer f.spool.Close()
	if !complete {
		return nil
	}
	if f.writer == nil {
		if err := f.writeWaiting(); err != nil {
			return err
		}
	}
	return errors.Join(f.writer.Close(), f.out.Flush())
}
