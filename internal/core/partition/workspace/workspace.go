// Package workspace holds the writes of a program that is too large for a Paxos round, while its partitions are locked, and turns them into
// a redo log. It sends no message and reads no clock. DESIGN.md explains the protocol.
package workspace

import (
	"bytes"
	"cmp"
	"iter"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// Store has the stored rows of the partition.
type Store interface {
	// Own returns the encoded row that this node's replica has, or nil. It may be stale.
	Own(key []byte) []byte
	// Majority returns the greatest rows of a majority.
	Majority(*partition.Query) (partition.Page, error)
	// Stage returns when a majority has stored a new row.
	Stage(key, value []byte) error
}

// Partition is one that is locked for a program.
type Partition struct {
	Store   Store
	HeadKey []byte
	// Head has the rows of the head that has taken the lock, and any others that are known to be right.
	Head partition.Rows
	// NoRoom is as in caspaxos.Found.
	NoRoom caspaxos.Verdict
}

// Config is what a workspace needs. All fields but Averts are required.
type Config struct {
	Rule       partition.Rule
	Partitions []Partition
	// Version is that of the lock. Its time is the one by which values have expired.
	Version record.Version
	// MaxBytes bounds the memory of the workspace.
	MaxBytes int
	// Averts is called with the expiry of each live value that the program replaces or deletes.
	Averts func(expiresAt int64)
}

// A segment is what one round applies. It has segmentWrites writes or segmentBytes, or one larger write. It also ends once it replaces rows
// of replacedBytes, because replicas read those in the time of the round.
var (
	segmentWrites = metamorphic.Limit("workspace.segmentWrites", 4096, 7)
	segmentBytes  = metamorphic.Limit("workspace.segmentBytes", caspaxos.MaxRoundBytes*3/4, 4<<10)
)

const (
	replacedBytes = 16 << 20
	// MaxRowBytes keeps the head that applies a write within caspaxos.MaxProposalBytes. A larger one could never be rolled forward.
	MaxRowBytes = caspaxos.MaxProposalBytes - 4*caspaxos.MaxRoundBytes
	// writeBytes is about the memory of a write without its key and value.
	writeBytes = 112
)

// Workspace is the rows as one run of a program sees them.
type Workspace struct {
	cfg    Config
	reader *Reader
	writes map[string]write
	// added are the keys of users that had no row.
	added []string
	// bytes is the memory of the writes, and pageBytes that of the pages among them which are not staged.
	bytes, pageBytes int
	// logs has one for each of Config.Partitions.
	logs []partition.Log
	// segment is the staged one that was last read, and segmentKey its key.
	segment, segmentKey []byte
	// Ended, unless its verdict is 0, is the outcome whatever the program returns.
	Ended caspaxos.Outcome
}

// write is the last one of a key. If it is in a segment, staged is 1 + the number of that, and the value is not in memory.
type write struct {
	value     []byte
	expiresAt int64
	staged    int32
	// replaces is 1 + the size of the value in the key's row, or in its earlier write in the log. It is 0 if there is neither.
	replaces int32
}

// Run runs a program until it has seen no stale row, and stages its writes if it returns Applied. The result has a log for each partition.
// newID returns a random number. After an error, the caller must give up the locks.
func Run(cfg Config, newID func() uint64, program func(*Workspace) (caspaxos.Verdict, []byte)) (caspaxos.Outcome, []partition.Log, error) {
	r, empty := NewReader(cfg.Rule, cfg.MaxBytes), make([]partition.Log, len(cfg.Partitions))
	for _, p := range cfg.Partitions {
		r.Add(p)
	}
	for ; ; r.Again() {
		w := &Workspace{cfg: cfg, reader: r, writes: map[string]write{}}
		for range cfg.Partitions {
			w.logs = append(w.logs, partition.Log{ID: newID()})
		}
		var o caspaxos.Outcome
		if o.Verdict, o.Reply = program(w); w.Ended.Verdict != 0 {
			o = w.Ended
		}
		switch r.Confirm(); {
		case r.Err != nil:
			return o, empty, r.Err
		case r.Stale:
		case o.Verdict != caspaxos.Applied:
			return o, empty, nil
		default:
			w.stage(true) // pages first: a scan that sees a new owner must not see old pages (rule 6)
			w.stage(false)
			return o, w.logs, r.Err
		}
	}
}

// Apply is caspaxos.Tx.Apply.
func (w *Workspace) Apply(c *caspaxos.Change) (o caspaxos.Outcome, ok bool) {
	from := w.reader.of(c.Key)
	if from == nil {
		w.Lacks(c.Key)
	}
	if w.Ended.Verdict != 0 || w.reader.Err != nil {
		return o, false
	}
	page, last := partition.IsPage(c.Key), w.writes[string(c.Key)]
	found := caspaxos.Found{NoRoom: from.NoRoom, Lifespans: partition.Lifespans{}}
	if w.Changes(c.Key) {
		found.Record = w.recordOf(from, c.Key, last, c.Verb == caspaxos.Check)
	} else if found.Record = from.read(c.Key, page && c.Verb == caspaxos.Check); found.Record.Kind != 0 {
		last.replaces = int32(1 + len(found.Record.Payload))
	}
	o, next := found.State(w.NowMillis()).Try(c, w.cfg.Version)
	switch {
	case o.Verdict != caspaxos.Applied:
		w.Ended = caspaxos.Outcome{Verdict: o.Verdict, Lock: o.Lock, LockedKey: bytes.Clone(o.LockedKey)}
	case c.Verb == caspaxos.Check:
		o.Version = found.Record.Written()
	default:
		if expiresAt := found.Record.ExpiresAt; expiresAt > w.NowMillis() && w.cfg.Averts != nil {
			w.cfg.Averts(expiresAt)
		}
		w.put(c.Key, page, last, next)
	}
	return o, w.Ended.Verdict == 0 && w.reader.Err == nil
}

// Lacks ends the program because the partition of a key is not locked. The verdict is Declined, and LockedKey is that key.
func (w *Workspace) Lacks(key []byte) {
	if w.Ended.Verdict == 0 {
		w.Ended = caspaxos.Outcome{Verdict: caspaxos.Declined, LockedKey: bytes.Clone(key)}
	}
}

// End ends the program with a verdict, unless it has ended before.
func (w *Workspace) End(v caspaxos.Verdict) { w.Ended.Verdict = cmp.Or(w.Ended.Verdict, v) }

func (w *Workspace) put(key []byte, page bool, last write, rec record.Record) {
	next := write{expiresAt: rec.ExpiresAt, replaces: last.replaces}
	if rec.Kind == record.Value {
		if next.value = rec.Payload; next.value == nil {
			next.value = []byte{}
		}
	}
	if !w.Changes(key) {
		if w.bytes += writeBytes + len(key); !page && last.replaces == 0 {
			w.added = append(w.added, string(key))
		}
	}
	grown := len(next.value) - len(last.value)
	if w.writes[string(key)], w.bytes = next, w.bytes+grown; page {
		if w.pageBytes += grown; next.value == nil && next.replaces == 0 { // nobody has seen it
			delete(w.writes, string(key))
			w.bytes -= writeBytes + len(key)
		}
	}
	if w.pageBytes > w.cfg.MaxBytes/4 {
		if w.reader.Confirm(); w.reader.Stale {
			w.End(caspaxos.Aborted) // it runs again anyway
		} else {
			w.stage(true)
		}
	}
	if w.bytes > w.cfg.MaxBytes || len(key)+len(next.value) > MaxRowBytes {
		w.End(caspaxos.TooLarge)
	}
}

// recordOf returns the record of a write. One that is staged has its value only if that is needed.
func (w *Workspace) recordOf(from *partitionReader, key []byte, last write, needsValue bool) record.Record {
	if number := int(last.staged) - 1; number >= 0 && needsValue {
		segmentKey := partition.SegmentKey(from.HeadKey, w.logs[from.index].ID, number)
		if !bytes.Equal(segmentKey, w.segmentKey) {
			w.segment, w.segmentKey = from.fromMajority(segmentKey).Payload, segmentKey
		}
		for staged := range partition.Writes(w.segment) {
			if bytes.Equal(staged.Key, key) {
				last.value = staged.Value
			}
		}
	}
	rec := record.Record{Kind: record.Value, Payload: last.value, ExpiresAt: last.expiresAt, Ledger: &record.Ledger{Written: w.cfg.Version}}
	if last.value == nil {
		rec.Kind = record.Tombstone
	}
	return rec
}

// stage adds the writes of pages or of other keys to the log, and forgets their values. A page that is written again appears twice in the
// log, which only backups see. The keys of users stay in memory until the end.
func (w *Workspace) stage(pages bool) {
	keys := make([][]string, len(w.logs))
	for key, one := range w.writes {
		if one.staged == 0 && partition.IsPage([]byte(key)) == pages {
			i := w.reader.of([]byte(key)).index
			keys[i] = append(keys[i], key)
		}
	}
	for i, to := range w.cfg.Partitions {
		w.stageAt(to, &w.logs[i], keys[i])
	}
	w.pageBytes = 0
}

func (w *Workspace) stageAt(to Partition, log *partition.Log, keys []string) {
	slices.Sort(keys)
	for len(keys) > 0 && w.reader.Err == nil {
		var segment []byte
		for n, replaced := 0, 0; len(keys) > 0 && n < segmentWrites && replaced < replacedBytes; n, keys = n+1, keys[1:] {
			one := w.writes[keys[0]]
			if replaced += int(one.replaces); n > 0 && len(segment)+len(one.value) >= segmentBytes {
				break
			}
			segment = partition.Write{Key: []byte(keys[0]), Value: one.value, ExpiresAt: one.expiresAt}.Append(segment)
			w.writes[keys[0]], w.bytes = write{staged: int32(log.Segments + 1), replaces: int32(1 + len(one.value))}, w.bytes-len(one.value)
		}
		if !mutant.On("segment-not-staged") || log.Segments != 1 {
			w.reader.Err = to.Store.Stage(partition.SegmentKey(to.HeadKey, log.ID, log.Segments), segment)
		}
		log.Segments++
	}
}

// Changes implements partition.Changed.
func (w *Workspace) Changes(key []byte) bool {
	_, written := w.writes[string(key)]
	return written
}

// Added implements partition.Changed.
func (w *Workspace) Added() iter.Seq[string] { return slices.Values(w.added) }

// ScanKeys is partition.ScanKeys for the program. It reports false if the program has to end.
func (w *Workspace) ScanKeys(q partition.Query, yield func(key []byte, sure bool) bool) (stoppedAt []byte, ok bool) {
	for _, head := range w.cfg.Rule.Heads() {
		if w.reader.of(head) == nil {
			w.Lacks(head)
			return nil, false
		}
	}
	return w.reader.ScanKeys(q, w, yield)
}
