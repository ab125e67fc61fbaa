package storage

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/objstorage"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
)

// Check says what is wrong with a record that decodes, or nil. The key is that of the
// user.
type Check func(p Place, key []byte) error

// Scrub reads every table and blob file on the disk, past all caches, checks its checksums and
// records, and returns how many bytes it has read. Records that are damaged or that
// check rejects are quarantined; other damage is reported by Damage. throttle is called before so
// many bytes are read and may wait. Errors are those of ctx, of throttle, and of the file
// system, unless they count as damage.
func (r *BitRot) Scrub(ctx context.Context, throttle func(context.Context, int) error, check Check) (bytes uint64, err error) {
	return r.scrub(ctx, throttle, check, nil)
}

// scrub checks all files, or only suspects if there are any.
func (r *BitRot) scrub(ctx context.Context, throttle func(context.Context, int) error, check Check, suspects map[string]string) (bytes uint64, err error) {
	tables, err := r.tables()
	if err != nil {
		return 0, err
	}
	var undecided error
	for i := range tables {
		info := &tables[i]
		met := suspects[tableName(info)]
		if suspects != nil && met == "" {
			continue
		}
		found := r.Corruptions()
		t := newTable(info)
		t.check = check
		n, err := r.scrubTable(ctx, t, throttle)
		bytes += n
		if err == nil && met != "" && info.Virtual && r.Corruptions() == found && r.live(info) {
			// The records of this part are sound, but what leads to them may not be.
			err = r.replace(ctx, info, met)
		}
		if errors.Is(err, errStillUnreadable) {
			undecided = err
		} else if err != nil {
			return bytes, err
		}
	}
	n, err := r.scrubBlobs(ctx, throttle, suspects)
	return bytes + n, cmp.Or(err, undecided)
}

// tableName returns the name of the file that a table, or this part of one, is in.
func tableName(info *pebble.SSTableInfo) string { return fmt.Sprintf("%s.sst", info.BackingSSTNum) }

func unthrottled(ctx context.Context, _ int) error { return ctx.Err() }

// scrubTable checks one table, and deals with its damage.
func (r *BitRot) scrubTable(ctx context.Context, t *table, throttle func(context.Context, int) error) (uint64, error) {
	n, err := r.readTable(ctx, t, throttle)
	if err != nil || t.damage == nil {
		return n, err
	}
	r.corruptions.Add(1)
	what := fmt.Sprintf("%s, which holds %x to %x: %s", filepath.Join(r.cfg.Dir, tableName(t.info)), t.info.Smallest.UserKey, t.info.Largest.UserKey, t.damage)
	if t.records {
		return n, r.replace(ctx, t.info, what)
	}
	return n, r.quarantine(t.lower, t.upper, what)
}

// readTable notes in t what is damaged, and returns how many bytes it has read.
func (r *BitRot) readTable(ctx context.Context, t *table, throttle func(context.Context, int) error) (uint64, error) {
	path := filepath.Join(r.cfg.Dir, tableName(t.info))
	f, err := r.openContent(path, vfs.SequentialReadsOption)
	if errors.Is(err, fs.ErrNotExist) {
		if r.live(t.info) { // otherwise a compaction has replaced it
			t.damage = err
		}
		return 0, nil
	}
	if err != nil {
		t.damage = err
		return 0, r.unlessDamage(tableName(t.info), err)
	}
	throttled := &throttledFile{File: f, ctx: ctx, throttle: throttle}
	readable, err := sstable.NewSimpleReadable(throttled)
	if err != nil {
		return 0, errors.Join(fmt.Errorf("scrub %s: %w", path, err), f.Close())
	}
	t.damage = t.read(ctx, readable, r.options.MakeReaderOptions())
	return throttled.read, cmp.Or(r.unlessDamage(tableName(t.info), throttled.failed), ctx.Err())
}

// replace has a compaction rewrite a table whose records are sound, but not what leads to them. If that
// is impossible the records are treated as lost.
func (r *BitRot) replace(ctx context.Context, info *pebble.SSTableInfo, what string) error {
	met := r.Corruptions()
	err := r.rewrite(ctx, info)
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case err == nil:
		r.cfg.Logger.Error("a damaged table was rewritten, its records were sound", "what", what)
		return nil
	case r.Corruptions() != met:
		return nil // it lies above or below a damaged one, which is inspected first
	}
	return r.quarantine(info.Smallest.UserKey, append(bytes.Clone(info.Largest.UserKey), 0), fmt.Sprintf("%s (%s)", what, err))
}

// quarantine notes that records or rows of a range are lost, and returns when that is on disk. If anything else is
// lost, the store is damaged as a whole.
func (r *BitRot) quarantine(lower, upper []byte, what string) error {
	if len(lower) == 0 || lower[0] != kindRecord && lower[0] != kindRow || bytes.Compare(upper, []byte{lower[0] + 1}) > 0 || len(r.quarantines.List()) >= maxQuarantines {
		r.setDamage(what)
		return nil
	}
	err := r.quarantines.add(lower, upper, what)
	chans.Signal(r.attention)
	return err
}

// table is what a scrub finds in a table.
type table struct {
	info *pebble.SSTableInfo
	// check may be nil.
	check Check
	// blob is the blob file whose records are read too, or nil.
	blob *damagedBlob
	// livenessOnly: see checkLiveness.
	livenessOnly bool
	damage       error
	// lower and upper are where damage was found. records is set when all records of
	// the table are sound.
	lower, upper []byte
	records      bool
}

func newTable(info *pebble.SSTableInfo) *table {
	return &table{info: info, lower: info.Smallest.UserKey, upper: append(bytes.Clone(info.Largest.UserKey), 0)}
}

// read checks a table and closes it. What is wrong with it is its error.
func (t *table) read(ctx context.Context, readable objstorage.Readable, options sstable.ReaderOptions) error {
	r, err := sstable.NewReader(ctx, readable, options)
	if err != nil {
		return errors.Join(err, readable.Close())
	}
	if t.livenessOnly {
		b, err := r.ReadBlobRefIndexBlock(ctx, block.NoReadEnv)
		b.Release()
		return errors.Join(err, r.Close())
	}
	return errors.Join(t.readRecords(ctx, r), r.Close())
}

func (t *table) readRecords(ctx context.Context, r *sstable.Reader) error {
	last, err := t.walk(ctx, r, true)
	if err != nil {
		// The damage lies after the last sound key from the front and before the last
		// sound one from the back.
		if first, berr := t.walk(ctx, r, false); berr != nil && ctx.Err() == nil {
			t.between(last, first)
		}
		return err
	}
	if t.info.Virtual {
		return nil // the table's other blocks no longer belong to the store
	}
	if err := r.ValidateBlockChecksums(); err != nil {
		t.records = sound(r.NewRawRangeDelIter(ctx, sstable.NoFragmentTransforms, sstable.NoReadEnv)) && sound(r.NewRawRangeKeyIter(ctx, sstable.NoFragmentTransforms, sstable.NoReadEnv))
		return err
	}
	return nil
}

// sound closes what was opened, if it was.
func sound(it interface{ Close() }, err error) bool {
	if it != nil {
		it.Close()
	}
	return err == nil
}

// between narrows the damage to what lies between two sound keys. Both count as lost:
// older versions of them may be damaged, and the table can be cut there without reading
// what is damaged.
func (t *table) between(last, first []byte) {
	if last != nil {
		t.lower = last
	}
	if first != nil && bytes.Compare(first, t.lower) >= 0 {
		t.upper = append(first, 0)
	}
}

// walk reads a table's records, from one end or the other, and returns the last key
// before something is wrong.
func (t *table) walk(ctx context.Context, r *sstable.Reader, forward bool) (sound []byte, err error) {
	it, values, err := t.iterate(r)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, it.Close(), values.Close()) }()
	first, next := it.First, it.Next
	if !forward {
		first, next = it.Last, it.Prev
		if t.info.Virtual { // then Last panics
			first = seek(it.SeekLT, t.upper)
		}
	}
	for n, kv := 0, first(); kv != nil; n, kv = n+1, next() {
		if n%1024 == 1023 && ctx.Err() != nil {
			return sound, ctx.Err()
		}
		switch {
		case !kv.V.IsBlobValueHandle():
			var value []byte
			if value, _, err = kv.Value(nil); err == nil {
				err = t.checkRecord(kv.K.Kind(), kv.K.UserKey, value)
			}
		case t.blob != nil && t.blob.id == uint64(kv.V.LazyValue().Fetcher.BlobFileID):
			if _, _, err = kv.Value(nil); err != nil {
				err = fmt.Errorf("its records in %s: %w", t.blob.name, err)
			}
		default:
			err = t.checkKey(kv.K.UserKey)
		}
		if err != nil {
			return sound, err
		}
		sound = append(sound[:0], kv.K.UserKey...)
	}
	return sound, it.Error()
}

// iterate returns an iterator over the records of a table, or of this part of one, and its reader of t.blob. Both must be closed.
func (t *table) iterate(r *sstable.Reader) (sstable.Iterator, io.Closer, error) {
	var lower, upper []byte
	if t.info.Virtual {
		lower, upper = t.lower, t.upper
	}
	source := newBlobSource(t.info.GetBlobReferenceFiles(), t.info.BackingSSTNum, t.blob)
	values, blobs := sstable.LoadValBlobContext(source, source, source)
	it, err := r.NewIter(sstable.NoTransforms, lower, upper, blobs)
	return it, values, err
}

// seek binds a seek, whose types have no public names, to a key.
func seek[F ~uint8, T any](to func([]byte, F) T, key []byte) func() T {
	return func() T { return to(key, 0) }
}

// checkRecord says what is wrong with a key and what is stored under it.
func (t *table) checkRecord(kind pebble.InternalKeyKind, key, value []byte) error {
	if len(key) == 0 || key[0] != kindRecord || kind != pebble.InternalKeyKindSet && kind != pebble.InternalKeyKindMerge {
		return nil
	}
	if _, err := record.Decode(value); err != nil {
		return fmt.Errorf("%w: record of key %x: %w", ErrCorrupt, key, err)
	}
	return t.checkKey(key)
}

// checkKey says what is wrong with the key of a record.
func (t *table) checkKey(key []byte) error {
	p, err := decodePlace(key)
	if err != nil || t.check == nil {
		return err
	}
	if err := t.check(p, key[placeKeyLen:]); err != nil {
		return fmt.Errorf("%w: record of key %x: %w", ErrCorrupt, key, err)
	}
	return nil
}

// throttledFile waits before it reads, and keeps what the file system or ctx said.
type throttledFile struct {
	vfs.File
	ctx      context.Context
	throttle func(context.Context, int) error
	read     uint64
	failed   error
}

func (f *throttledFile) ReadAt(b []byte, off int64) (int, error) {
	if err := f.throttle(f.ctx, len(b)); err != nil {
		f.failed = err
		return 0, err
	}
	n, err := f.File.ReadAt(b, off)
	f.read += uint64(n)
	if err != nil && !errors.Is(err, io.EOF) {
		f.failed = err
	}
	return n, err
}
