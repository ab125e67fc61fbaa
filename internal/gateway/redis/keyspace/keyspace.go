// Package keyspace implements Redis keyspace notifications from the feed of a
// namespace. It is a read-only client of the cluster, and knows nothing of channels, subscribers or rights.
package keyspace

import (
	"context"
	"errors"
	"iter"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/redis/collection"
)

// Cluster is what a notifier needs of a client.Client.
type Cluster interface {
	Watch(context.Context, client.Range, ...client.CallOption) iter.Seq2[client.Change, error]
	Scan(context.Context, client.Range, ...client.CallOption) iter.Seq2[client.Record, error]
	Get(context.Context, []byte, ...client.CallOption) (client.Value, error)
}

// Config is the configuration of a notifier. All fields are required.
type Config struct {
	Cluster   Cluster
	Namespace string
	// Collections is set if the namespace can have any. Their values name their events.
	Collections bool
	// Emit gets the events, one at a time. It must neither wait nor call the notifier, because a lock keeps them in order.
	Emit func(event string, key []byte)
	// Missed is called if keys may have gone without an event: after a flush of many keys, or a scan that was too late for some expiries.
	Missed func()
	// RoomBytes returns how much memory the keys that will expire may take.
	RoomBytes func() int
	Logger    *slog.Logger
}

// Notifier emits the events of a namespace.
//
// Expiry is no change in the feed. So the notifier remembers the keys that expire soonest, from the feed and from a scan, and reads
// each of them when its time has come. Without that read, a session that was prolonged at the last moment would be reported as
// expired, because the feed tells of it a little later.
type Notifier struct {
	cfg   Config
	begun chan struct{}
	// wanted is closed by EnableExpired.
	wanted chan struct{}
	// scanned is closed when the first scan is complete.
	scanned chan struct{}
	mu      struct {
		sync.Mutex
		expiries *expiries // nil until they are wanted
		// scanBy is until when AwaitExpiries waits for the first scan.
		scanBy time.Time
		// group has the latest changes, which share a timestamp, until timer ends it.
		group   []client.Change
		deletes bool
		timer   *time.Timer
	}
}

// New returns a notifier.
func New(cfg Config) *Notifier {
	return &Notifier{cfg: cfg, begun: make(chan struct{}), wanted: make(chan struct{}), scanned: make(chan struct{})}
}

// Begun returns a channel that is closed once all further writes will be emitted.
func (f *Notifier) Begun() <-chan struct{} { return f.begun }

// EnableExpired makes the notifier emit the event expired, too. That costs a scan of the namespace, and a read for each event.
func (f *Notifier) EnableExpired() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.mu.expiries == nil {
		f.mu.expiries = newExpiries()
		f.mu.scanBy = time.Now().Add(firstScanWait)
		close(f.wanted)
	}
}

// AwaitExpiries waits a little for the first scan, which cannot see the keys that expire before it reaches them. Each key that expires
// after this call has its event, or is followed by Config.Missed.
// REQUIRES: EnableExpired was called.
func (f *Notifier) AwaitExpiries(ctx context.Context) {
	f.mu.Lock()
	scanBy := f.mu.scanBy
	f.mu.Unlock()
	select {
	case <-f.scanned:
	case <-time.After(time.Until(scanBy)):
	case <-ctx.Done():
	}
}

// Run emits events until ctx ends, or until the watch fails: the error is that of client.Watch. It fails rather than skip changes.
func (f *Notifier) Run(ctx context.Context) error {
	var helpers sync.WaitGroup
	defer helpers.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var since time.Time // zero until the watch has begun
	var cleared uint64  // the version of the last flush, which has a change for each shard
	keys := client.Range{KeysOnly: true}
	if f.cfg.Collections {
		keys = client.Range{End: collection.NotesEnd()}
		defer f.endGroup()
	}
	for change, err := range f.cfg.Cluster.Watch(ctx, keys, client.Namespace(f.cfg.Namespace), client.NoList(), clientopt.Raw(), clientopt.RangeTombstones()) {
		switch {
		case err != nil:
			return err
		case change.Kind == client.Watermark && since.IsZero():
			since = hlc.Timestamp(change.Now).Time().Add(-clockDifference)
			close(f.begun)
			helpers.Go(func() { f.repeat(ctx, scanInterval, f.scanner()) })
			helpers.Go(func() { f.repeat(ctx, checkInterval, f.checkDue) })
		case !change.Late && hlc.Timestamp(change.Timestamp).Time().Before(since):
			// A young watch that loses a node receives the changes of some seconds before it began.
		case change.Kind == client.Stored && f.cfg.Collections && partition.IsTombstonesKey(change.Key):
			if change.Version.Timestamp != cleared {
				cleared = change.Version.Timestamp
				f.clear(change)
			}
		case change.Kind == client.Stored, change.Kind == client.Deleted:
			f.add(change)
		}
	}
	return errors.New("the watch has ended")
}

// clear follows a flush of many keys. As in Redis, these have no events.
func (f *Notifier) clear(c client.Change) {
	f.mu.Lock()
	f.emitGroup()
	if x := f.mu.expiries; x != nil {
		all := partition.DecodeRangeTombstones(c.Value)
		for _, e := range x.of {
			if all.At([]byte(e.key)) == all.Latest() && e.version.Timestamp < c.Version.Timestamp {
				x.remove(e)
			}
		}
	}
	f.mu.Unlock()
	f.cfg.Missed()
}

// The changes of a transaction come together, but in no order. They wait for groupTime, or until there are maxGroup, because one of them may
// be the note of a RENAME. That is likelier after a deletion, so they then wait for deletionTime.
const (
	groupTime, deletionTime = 10 * time.Millisecond, 100 * time.Millisecond
	maxGroup                = 1024
)

func (f *Notifier) add(c client.Change) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if n := len(f.mu.group); n > 0 && (f.mu.group[0].Timestamp != c.Timestamp || n == maxGroup) {
		f.emitGroup()
	}
	f.mu.deletes = f.mu.deletes || c.Kind == client.Deleted
	wait := groupTime
	if f.mu.deletes {
		wait = deletionTime
	}
	switch f.mu.group = append(f.mu.group, c); {
	case !f.cfg.Collections:
		f.emitGroup()
	case f.mu.timer == nil:
		f.mu.timer = time.AfterFunc(wait, f.endGroup)
	default:
		f.mu.timer.Reset(wait)
	}
}

func (f *Notifier) endGroup() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.emitGroup()
}

// REQUIRES: f.mu is held.
func (f *Notifier) emitGroup() {
	var renamed map[string]string
	changes := slices.DeleteFunc(f.mu.group, func(c client.Change) bool {
		isNote := f.cfg.Collections && partition.IsPage(c.Key)
		if from, to := collection.Renamed(c.Value); isNote && len(to) > 0 {
			if renamed == nil {
				renamed = map[string]string{}
			}
			renamed[string(from)], renamed[string(to)] = "rename_from", "rename_to"
		}
		return isNote
	})
	if renamed != nil { // rename_from comes first
		slices.SortStableFunc(changes, func(a, b client.Change) int { return strings.Compare(renamed[string(a.Key)], renamed[string(b.Key)]) })
	}
	for _, c := range changes {
		f.emitChange(c, renamed[string(c.Key)])
	}
	f.mu.group, f.mu.deletes = nil, false
}

// emitChange emits the events of a change. renamed is that of a RENAME of its key in the same transaction, or "".
// REQUIRES: f.mu is held.
func (f *Notifier) emitChange(c client.Change, renamed string) {
	if x := f.mu.expiries; x != nil {
		if old := x.of[string(c.Key)]; old != nil && old.version.Compare(c.Version) < 0 && old.at.Before(c.Time) {
			f.emitExpired(old) // the key was written again before its turn to be read
		}
		x.note(c.Key, c.Version, c.ExpiresAt, f.cfg.RoomBytes())
		if f.cfg.Collections {
			x.noteValue(c.Key, c.Version, c.Value)
		}
	}
	switch {
	case renamed != "" && c.Kind == client.Deleted == (renamed == "rename_from"):
		f.cfg.Emit(renamed, c.Key)
		return
	case c.Kind == client.Deleted:
		f.cfg.Emit("del", c.Key)
		return
	case c.Version.Changed == 0 && c.Timestamp <= c.Version.Timestamp: // a change of an expiry is later than its value
		if t, event := collection.Describe(c.Value); t != collection.TypeString {
			for one := range strings.FieldsSeq(event) {
				f.cfg.Emit(one, c.Key)
			}
			return
		}
		f.cfg.Emit("set", c.Key)
	case c.ExpiresAt.IsZero():
		f.cfg.Emit("persist", c.Key)
	}
	if !c.ExpiresAt.IsZero() {
		f.cfg.Emit("expire", c.Key)
	}
}

const (
	// clockDifference is how far the clocks of two nodes that accept writes may be apart.
	clockDifference = 500 * time.Millisecond
	// checkInterval is how often keys are read whose time has come, and checkKeys how many at once.
	checkInterval = 100 * time.Millisecond
	checkKeys     = 64
	// retryAfter is when a read is repeated that has failed, or has found the value because clocks differ.
	retryAfter = 500 * time.Millisecond
	// maxFeedDelay is how long the feed may take to deliver a write that a read has found.
	maxFeedDelay = 10 * time.Second
	// scanInterval is the least pause between scans. A scan begins scanMargin, and twice the time of the last one, before it is
	// needed.
	scanInterval = time.Second
	scanMargin   = 10 * time.Second
	// firstScanWait is enough for the first scan of a small namespace.
	firstScanWait = time.Second
)

// repeat does something again and again, once expiries are wanted.
func (f *Notifier) repeat(ctx context.Context, pause time.Duration, do func(context.Context)) {
	select {
	case <-f.wanted:
	case <-ctx.Done():
	}
	for ctx.Err() == nil {
		do(ctx)
		select {
		case <-time.After(pause):
		case <-ctx.Done():
		}
	}
}

// checkDue reads the keys whose time has come, and emits events for those that have expired.
func (f *Notifier) checkDue(ctx context.Context) {
	for ctx.Err() == nil {
		f.mu.Lock()
		x := f.mu.expiries
		x.trim(f.cfg.RoomBytes())
		due := x.takeDue(time.Now(), checkKeys)
		f.mu.Unlock()
		if len(due) == 0 {
			return
		}
		values, errs := make([]client.Value, len(due)), make([]error, len(due))
		var reads sync.WaitGroup
		for i, e := range due {
			reads.Go(func() {
				values[i], errs[i] = f.cfg.Cluster.Get(ctx, []byte(e.key), client.Namespace(f.cfg.Namespace), clientopt.Raw())
			})
		}
		reads.Wait()
		for i, e := range due {
			f.evaluateExpiry(e, values[i], errs[i])
		}
	}
}

// evaluateExpiry acts on the read of a key whose time has come.
func (f *Notifier) evaluateExpiry(e *expiry, v client.Value, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	x, found, missing := f.mu.expiries, v.Receipt.Version, errors.Is(err, client.ErrNotFound)
	switch {
	case x.of[e.key] != e: // the feed has delivered a later write meanwhile
	case err == nil && found == e.version && !v.ExpiresAt.Equal(e.at): // in a conditional namespace, a new expiry keeps the version
		x.note([]byte(e.key), found, v.ExpiresAt, f.cfg.RoomBytes())
	case err != nil && !missing, err == nil && found == e.version:
		x.putBack(e, time.Now().Add(retryAfter))
	case found == e.version:
		x.remove(e)
		f.emitExpired(e)
	case e.overwritten: // a scan has found it just before a write that the feed had already delivered
		x.remove(e)
	default: // the feed will show whether the write came before the expiry
		e.overwritten = true
		x.putBack(e, time.Now().Add(maxFeedDelay))
	}
}

// scanner returns a function that scans the namespace for keys that expire: at first, and then before those expire for which there
// was no room. It must be before, since a scan does not return what has expired.
func (f *Notifier) scanner() func(context.Context) {
	complete, took := false, time.Duration(0)
	first := true   // no scan was complete yet
	missed := false // keys may have expired unseen since the last complete scan
	return func(ctx context.Context) {
		began := time.Now()
		f.mu.Lock()
		x := f.mu.expiries
		horizon, scanBy := x.horizon, f.mu.scanBy
		needed := !complete || !horizon.IsZero() && horizon.Sub(began) < scanMargin+2*took && x.bytes <= f.cfg.RoomBytes()/2
		if needed {
			x.horizon = time.Time{}
		}
		f.mu.Unlock()
		if !needed {
			return
		}
		complete, took = f.scan(ctx) == nil, time.Since(began) // why it fails, the watch or the health of the cluster tell
		if !horizon.IsZero() && time.Now().After(horizon) {
			f.cfg.Logger.Warn("some expired events may be missing: more keys expire at once than the node can remember", "namespace", f.cfg.Namespace)
			missed = true
		}
		if !complete {
			missed = true
			return
		}
		if first {
			first = false
			close(f.scanned)
			missed = missed || !time.Now().Before(scanBy)
		}
		if missed {
			f.cfg.Missed()
			missed = false
		}
	}
}

func (f *Notifier) scan(ctx context.Context) error {
	for rec, err := range f.cfg.Cluster.Scan(ctx, client.Range{KeysOnly: true}, client.Namespace(f.cfg.Namespace), client.NoSnapshot()) {
		if err != nil {
			return err
		}
		if rec.ExpiresAt.IsZero() {
			continue
		}
		f.mu.Lock()
		// Since the page was read, the value may have expired and had its event, or the feed may have delivered another expiry.
		if known := f.mu.expiries.of[string(rec.Key)]; rec.ExpiresAt.After(time.Now()) && (known == nil || known.version != rec.Version) {
			f.mu.expiries.note(rec.Key, rec.Version, rec.ExpiresAt, f.cfg.RoomBytes())
		}
		f.mu.Unlock()
	}
	return f.scanHashes(ctx)
}
