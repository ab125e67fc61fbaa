package storage

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/blob"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/sstable/colblk"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// A blob file has no keys. So a scrub first checks its blocks in order, and only if one is damaged, follows the tables that point into the
// file to learn which keys are lost. Those are cut out of the tables. The damaged bytes stay until the file is rewritten, but nothing leads
// to them.

// blobFile is a blob file of the store. Tables know it by an id, which stays when it is rewritten under another name.
type blobFile struct {
	id   uint64
	name string
}

// blobFiles returns all blob files.
func (e *engine) blobFiles() (files []blobFile, _ error) {
	for {
		// Only Pebble's version has the names. It must not be read after its last user has released it, so an iterator holds it.
		version := e.db.DebugCurrentVersion()
		it, err := e.db.NewIter(nil)
		if err != nil {
			return nil, err
		}
		if version == e.db.DebugCurrentVersion() {
			for f := range version.BlobFiles.All() {
				files = append(files, blobFile{uint64(f.FileID), f.Physical.FileNum.String() + blobSuffix})
			}
			return files, it.Close()
		}
		it.Close() // it was not used
	}
}

// scrubBlobs checks all blob files, or only suspects if there are any.
func (r *BitRot) scrubBlobs(ctx context.Context, throttle func(context.Context, int) error, suspects map[string]string) (bytes uint64, _ error) {
	files, err := r.blobFiles()
	for i := 0; i < len(files) && err == nil; i++ {
		if suspects != nil && suspects[files[i].name] == "" {
			continue
		}
		var n uint64
		n, err = r.checkBlob(ctx, files[i], throttle, func(t *table) error {
			_, err := r.scrubTable(ctx, t, throttle)
			return err
		})
		bytes += n
	}
	return bytes, err
}

// damagedBlob is a blob file with some damage. reader is nil if nothing of it can be read.
type damagedBlob struct {
	blobFile
	reader *blob.FileReader
	damage error
}

// checkBlob reads a blob file. If it is damaged, checkBlob calls inspect for each table that points into it.
func (r *BitRot) checkBlob(ctx context.Context, file blobFile, throttle func(context.Context, int) error, inspect func(*table) error) (bytes uint64, _ error) {
	b := &damagedBlob{blobFile: file}
	switch f, err := r.openContent(filepath.Join(r.cfg.Dir, file.name), vfs.SequentialReadsOption); {
	case errors.Is(err, fs.ErrNotExist):
		if files, err := r.blobFiles(); !slices.Contains(files, file) {
			return 0, err // a compaction has replaced it
		}
		b.damage = err
	case err != nil:
		if err := r.unlessDamage(file.name, err); err != nil {
			return 0, err
		}
		b.damage = err
	default:
		defer f.Close()
		throttled := &throttledFile{File: f, ctx: ctx, throttle: throttle}
		if b.reader, b.damage = newBlobReader(ctx, throttled); b.damage == nil {
			b.damage = readBlocks(ctx, b.reader)
		}
		bytes = throttled.read
		if err := r.unlessDamage(file.name, throttled.failed); err != nil || b.damage == nil {
			return bytes, err
		}
	}
	return bytes, r.eachTableOf(file, func(t *table) error {
		t.blob = b
		return inspect(t)
	})
}

// eachTableOf calls visit for each table that points into a blob file, until that fails.
func (r *BitRot) eachTableOf(file blobFile, visit func(*table) error) error {
	tables, err := r.tables()
	for i := 0; i < len(tables) && err == nil; i++ {
		if containsID(tables[i].GetBlobReferenceFiles(), file.id) {
			err = visit(newTable(&tables[i]))
		}
	}
	return err
}

func containsID[ID ~uint64](ids []ID, id uint64) bool { return slices.Contains(ids, ID(id)) }

// newBlobReader reads the footer of a blob file. The reader uses no cache, and holds nothing but the file.
func newBlobReader(ctx context.Context, f vfs.File) (*blob.FileReader, error) {
	readable, err := sstable.NewSimpleReadable(f)
	if err != nil {
		return nil, err
	}
	return blob.NewFileReader(ctx, readable, blob.FileReaderOptions{})
}

// readBlocks checks the checksums of all blocks of a blob file.
func readBlocks(ctx context.Context, r *blob.FileReader) error {
	index, err := r.ReadIndexBlock(ctx, block.NoReadEnv, nil)
	if err != nil {
		return err
	}
	defer index.Release()
	const headerBytes, offsetsColumn = 4, 1 // of the index, in pebbleFormat
	var d colblk.BlockDecoder
	d.Init(index.BlockData(), headerBytes)
	offsets := colblk.DecodeColumn(&d, offsetsColumn, d.Rows()+1, colblk.DataTypeUint, colblk.DecodeUnsafeUints)
	for i := range d.Rows() {
		b, err := r.ReadValueBlock(ctx, block.NoReadEnv, nil, block.Handle{Offset: offsets.At(i), Length: offsets.At(i+1) - offsets.At(i) - block.TrailerLen})
		if err != nil {
			return err
		}
		b.Release()
	}
	return nil
}

// checkRewrite returns an error if the rewrite of a blob file that has just begun would meet damage. In the file, that makes Pebble panic.
// In a table, it makes Pebble abandon its output, with a descriptor and a goroutine.
func (r *BitRot) checkRewrite() error {
	r.checking.Lock()
	defer r.checking.Unlock()
	if err := r.closing.Err(); err != nil {
		return err
	}
	file := *r.rewriting.Load()
	if err := r.eachTableOf(file, r.checkLiveness); err != nil {
		return err
	}
	_, err := r.checkBlob(r.closing, file, unthrottled, func(t *table) error {
		if _, err := r.readTable(r.closing, t, unthrottled); err != nil {
			return err
		}
		switch {
		case t.damage != nil:
			r.reportDamage(file.name, t.damage.Error())
		case t.info.Virtual: // the rewrite would also copy the values that were cut out of it
			r.reportDamage(tableName(t.info), t.blob.damage.Error())
		default:
			return nil
		}
		return fmt.Errorf("%w in %s", ErrCorrupt, file.name)
	})
	return err
}

// checkLiveness reads what a rewrite needs of a table: the block that lists which values the table points to.
func (r *BitRot) checkLiveness(t *table) error {
	t.livenessOnly = true
	if _, err := r.readTable(r.closing, t, unthrottled); err != nil || t.damage == nil {
		return err
	}
	r.reportDamage(tableName(t.info), t.damage.Error())
	return fmt.Errorf("%w in %s", ErrCorrupt, tableName(t.info))
}

// reportBlobDamage has a blob file inspected if an error says that a block of it is damaged. Pebble only reports that for tables.
func (r *BitRot) reportBlobDamage(err error) {
	if !pebble.IsCorruptionError(err) {
		return
	}
	if number := fileInError.FindStringSubmatch(err.Error()); number != nil {
		if _, missing := r.disk.Stat(filepath.Join(r.cfg.Dir, number[1]+blobSuffix)); missing == nil {
			r.reportDamage(number[1]+blobSuffix, err.Error())
		}
	}
}

// blobSource lets the iterator of a table fetch values from one blob file. Its type parameters stand for types of Pebble that have no
// public names.
type blobSource[ID, FileNum comparable] struct {
	ids  []ID
	from *damagedBlob
}

func newBlobSource[ID, FileNum comparable](ids []ID, _ FileNum, from *damagedBlob) blobSource[ID, FileNum] {
	return blobSource[ID, FileNum]{ids, from}
}

func (s blobSource[ID, _]) BlobFileIDByID(i blob.ReferenceID) ID { return s.ids[i] }

func (s blobSource[ID, _]) IDByBlobFileID(id ID) (blob.ReferenceID, bool) {
	i := slices.Index(s.ids, id)
	return blob.ReferenceID(i), i >= 0
}

func (s blobSource[ID, FileNum]) Lookup(ID) (only FileNum, ok bool) { return only, true }

func (s blobSource[_, FileNum]) GetValueReader(context.Context, FileNum) (blob.ValueReader, func(), error) {
	if s.from.reader == nil {
		return nil, nil, s.from.damage
	}
	return s.from.reader, func() {}, nil
}
