package storage

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"

	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/sys/pebbledir"
)

// pebbleFormat is pinned. Raising it is a decision, since older software cannot
// open the store afterwards.
const pebbleFormat = pebble.FormatValueSeparation

// UsualMemTables is how many memtables a store has under writes: one that fills, and one that is flushed or kept for reuse. Pebble takes
// their memory out of the block cache, so that is made larger by as much. Otherwise writes would evict indexes and filters.
const UsualMemTables = 2

const (
	// stopWritesMemTables is how many memtables may fill before writes wait for a flush.
	stopWritesMemTables = 4
	// compactSublevels is how many sublevels, or flushed memtables, level 0 gathers for a compaction. Each compaction writes all of
	// the level below again, so with Pebble's default of 2, puts take longer. With 4, the pacer would have too little room below maxReadAmp.
	compactSublevels = 3
	// stopWritesSublevels is how many sublevels level 0 may have before writes wait for a compaction.
	stopWritesSublevels = 20
	// lastLevel is that of most records.
	lastLevel = len(pebble.Options{}.Levels) - 1
	// blockBytes is the size of the blocks that most gets read. The levels above the last hold few of the records, but most of the
	// work of compactions, and much of that is done for each block.
	blockBytes      = 4 << 10
	upperBlockBytes = 16 << 10
	// rangeDeleteDelay is how long after a namespace was dropped, or vnodes were wiped, Pebble may begin
	// to remove their tables. By default it waits until writes have filled a memtable, but on a full
	// disk writes are refused.
	rangeDeleteDelay = time.Second
	// stallLimit is how long commits may wait for compactions that fail. Damage is cut out long before
	// that; once commits wait, it no longer can be.
	stallLimit = 2 * time.Minute
)

// pebbleOptions sets Pebble up, and has it tell the parts of the store what happens.
func (s *Store) pebbleOptions() *pebble.Options {
	o := &pebble.Options{
		FS:                 s.cfg.FS,
		Lock:               s.lock,
		FormatMajorVersion: pebbleFormat,
		Merger:             joinMerger,
		MemTableSize:       s.cfg.MemTableBytes,
		WALMinSyncInterval: s.groupCommit.delay,
		Logger:             pebbleLogger{&s.engine},
		EventListener: &pebble.EventListener{
			BackgroundError: s.backgroundError,
			DataCorruption: func(info pebble.DataCorruptionInfo) {
				s.tableReadFailed(info.Path, info.Details)
				s.BitRot.reportDamage(filepath.Base(info.Path), info.String())
			},
			WALCreated: func(pebble.WALCreateInfo) {
				s.Disk.pacer.rotated()
				chans.Signal(s.Disk.pacer.changed)
			},
			BlobFileRewriteBegin: func(info pebble.BlobFileRewriteInfo) {
				s.BitRot.rewriting.Store(&blobFile{uint64(info.Input.BlobFileID), info.Input.DiskFileNum.String() + blobSuffix})
			},
			BlobFileRewriteEnd: func(info pebble.BlobFileRewriteInfo) {
				if info.Err == nil && info.Output.ValueSize >= info.Input.ValueSize {
					s.futileRewriteAt.Store(new(time.Now()))
				}
				if info.Err != nil && s.opened.Load() && s.closing.Err() == nil && !errors.Is(info.Err, pebble.ErrCancelledCompaction) {
					s.retryAt.Store(new(time.Now()))
					s.cfg.Logger.Warn("the space of deleted records in a blob file cannot be freed yet", "dir", s.cfg.Dir, "err", info.Err)
				}
			},
			FlushEnd: func(info pebble.FlushInfo) {
				chans.Signal(s.Disk.pacer.changed)
				// Pebble chooses the level of an ingested file in a flush. Damage that it meets there (see
				// checkSeeks) cannot be cut out, because cutting begins with a flush.
				if info.Err != nil && info.Ingest && pebble.IsCorruptionError(info.Err) {
					s.BitRot.setDamage(fmt.Sprintf("no file can be ingested: %s", info.Err))
				}
			},
			CompactionBegin: func(pebble.CompactionInfo) { chans.Signal(s.Disk.pacer.changed) },
			CompactionEnd: func(info pebble.CompactionInfo) {
				chans.Signal(s.Disk.pacer.changed)
				if info.Err == nil {
					s.Disk.compactionStarved.Store(false)
				}
			},
			WriteStallBegin: func(pebble.WriteStallBeginInfo) {
				s.awaited.add(1)
				s.stalls.begin(time.Now())
			},
			WriteStallEnd: func() {
				s.awaited.add(-1)
				s.stalls.end(time.Now())
			},
		},
		MaxOpenFiles:                openTables(openFileLimit()),
		MemTableStopWritesThreshold: stopWritesMemTables,
		L0CompactionThreshold:       2 * compactSublevels, // Pebble counts each sublevel twice
		L0StopWritesThreshold:       stopWritesSublevels,
		FlushDelayDeleteRange:       rangeDeleteDelay,
		LBaseMaxBytes:               64 << 20,
	}
	o.TargetFileSizes[0] = 2 << 20
	if s.cfg.MinBlobBytes > 0 {
		o.TargetFileSizes[0] = blobFileBytes
	}
	// A compaction deletes what it replaces only at its end. So on a small disk, where it must end with
	// little free space, it writes less at a time.
	if _, total, err := s.Disk.Usage(); err == nil && total > 0 {
		if small := max(1<<20, int64(min(total, 1<<40))/64); small < o.LBaseMaxBytes {
			o.LBaseMaxBytes, o.L0CompactionThreshold = small, compactSublevels
		}
		o.TargetFileSizes[0] = min(o.TargetFileSizes[0], max(128<<10, int64(min(total, 1<<40))/1024))
	}
	o.TargetFileSizes[1] = min(2*o.TargetFileSizes[0], blobFileBytes) // each further level has twice as much
	o.Experimental.SpanPolicyFunc, o.Experimental.ValueSeparationPolicy = s.spanPolicy, s.separationPolicy
	o.Experimental.CompactionScheduler = newScheduler(s.backoff)
	// A cut that waits in the log would be made after a restart, too, without checkSeeks.
	o.Experimental.DisableIngestAsFlushable = s.BitRot.cutting.Load
	// The last level has no filters: Pebble's Get does not use them there. An iterator would, which makes
	// reads of absent keys up to three times as fast, but all others up to a third slower: see
	// BenchmarkLastLevelFilters.
	for i := range o.Levels[:lastLevel] {
		o.Levels[i].FilterPolicy = bloom.FilterPolicy(10)
		if o.Levels[i].BlockSize = upperBlockBytes; s.cfg.MinBlobBytes > 0 {
			o.Levels[i].BlockSize = blockBytes // blob files keep the blocks that their flush has written
		}
	}
	o.Levels[lastLevel].BlockSize, o.Levels[lastLevel].FilterPolicy = blockBytes, pebble.NoFilterPolicy // else it inherits them
	return o
}

// Arguments of openPebble.
const (
	mayCreate = false
	mustExist = true
)

// openPebble opens the database. Its error says which file keeps it from opening.
func (s *Store) openPebble(exists bool) (err error) {
	s.options, s.blocks = s.pebbleOptions(), newBlockCache(&s.cfg)
	s.options.Cache, s.options.ErrorIfNotExists = s.blocks.Cache, exists
	defer s.blocks.Unref() // the database has a reference of its own
	s.options.EnsureDefaults()
	if s.db, err = pebble.Open(s.cfg.Dir, s.options); err != nil {
		return s.openError(err)
	}
	return nil
}

// openError tells damage from the other reasons for which a store does not open.
func (s *Store) openError(err error) error {
	switch {
	case pebbledir.IsDamage(err), errors.Is(err, record.ErrCorrupt):
		return fmt.Errorf("%w in %s: %w", ErrCorrupt, s.cfg.Dir, err)
	case strings.Contains(err.Error(), "unknown format major version"):
		return fmt.Errorf("%w: %s: %w", ErrNewerFormat, s.cfg.Dir, err)
	case noSpace(err):
		return fmt.Errorf("open store in %s: %w: free space, then start the node again; nothing acknowledged is lost", s.cfg.Dir, err)
	}
	return fmt.Errorf("open store in %s: %w", s.cfg.Dir, err)
}

// backgroundError is told why a flush or compaction failed. Pebble tries it again, after engine.backoff.
func (s *Store) backgroundError(err error) {
	switch {
	case !noSpace(err):
		s.retryAt.Store(new(time.Now()))
		s.BitRot.reportBlobDamage(err)
		if stop := s.stopCompact.Load(); stop != nil {
			(*stop)(err)
		}
		level := slog.LevelDebug
		s.failureLog.Do(func() { level = slog.LevelError })
		s.cfg.Logger.Log(context.Background(), level, "flush or compaction failed", "dir", s.cfg.Dir, "err", err, "failures_so_far", s.backgroundFailures.Add(1))
		if collectsTableStats() {
			if table := fileInError.FindStringSubmatch(err.Error()); table != nil && pebble.IsCorruptionError(err) {
				s.BitRot.reportDamage(table[1]+".sst", err.Error())
			}
			s.backoff()
		}
		if stalled, _ := s.Disk.Stalls(); stalled > stallLimit && !noDescriptors(err) {
			s.BitRot.setDamage(fmt.Sprintf("nothing more can be written: %s", err))
		}
	case !s.opened.Load():
		s.diskFailed(err) // opening would wait for space without end
	default: // Disk.refuse has logged it
		s.cfg.Logger.Debug("no space for a flush or compaction", "dir", s.cfg.Dir, "err", err)
	}
}

// fileInError finds the number of a table or blob file in an error about one of its blocks.
var fileInError = regexp.MustCompile(`file ([0-9]{6,}): block`)

// collectsTableStats reports whether the caller is Pebble's collection of table statistics. When that
// meets damage it reports the error nowhere else. It also starts again at once, without opening a file
// or holding a lock, so that only a pause in the caller can slow it down.
func collectsTableStats() bool { return calledBy(".collectTableStats") }

// calledBy reports whether a function on the stack has a name with one of the suffixes.
func calledBy(suffixes ...string) bool {
	pcs := make([]uintptr, 64)
	frames := runtime.CallersFrames(pcs[:runtime.Callers(2, pcs)])
	for {
		f, more := frames.Next()
		if slices.ContainsFunc(suffixes, func(s string) bool { return strings.HasSuffix(f.Function, s) }) {
			return true
		}
		if !more {
			return false
		}
	}
}

// pebbleLogger passes Pebble's messages on; its fatal ones end the store.
type pebbleLogger struct{ *engine }

func (l pebbleLogger) Infof(format string, args ...any) {
	if l.cfg.Logger.Enabled(context.Background(), slog.LevelDebug) {
		l.cfg.Logger.Debug("pebble: " + fmt.Sprintf(format, args...))
	}
}

func (l pebbleLogger) Errorf(format string, args ...any) {
	l.cfg.Logger.Error("pebble: " + fmt.Sprintf(format, args...))
}

func (l pebbleLogger) Fatalf(format string, args ...any) { l.diskFailed(fmt.Errorf(format, args...)) }
