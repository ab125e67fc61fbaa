// Package keyspace implements Redis keyspace notifications from the feed of a
// namespace. It is a read-only client of the cluster, and knows nothing of channels, subscribers or rights.
package keyspace

import (
	"context"
	"errors"
	"iter"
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
}

// Config is the configuration of a notifier. All fields are required.
type Config struct {
	Cluster   Cluster
	Namespace string
	// Collections is set if the namespace can have any. Their values name their events.
	Collections bool
	// Emit gets the events, one at a time. It must neither wait nor call the notifier, because a lock keeps them in order.
	Emit func(event string, key []byte)
	// Missed is called after a flush of many keys, which have gone without an event.
	Missed func()
}

// Notifier emits the events of a namespace.
type Notifier struct {
	cfg   Config
	begun chan struct{}
	// wanted is closed by EnableExpired.
	wanted chan struct{}
	want   sync.Once
	mu     struct {
		sync.Mutex
		// group has the latest changes, which share a timestamp, until timer ends it.
		group   []client.Change
		deletes bool
		timer   *time.Timer
	}
}

// New returns a notifier.
func New(cfg Config) *Notifier {
	return &Notifier{cfg: cfg, begun: make(chan struct{}), wanted: make(chan struct{})}
}

// Begun returns a channel that is closed once all further writes will be emitted.
func (f *Notifier) Begun() <-chan struct{} { return f.begun }

// EnableExpired makes the notifier emit the event expired, too, for each key that expires from now on. That costs a search of the namespace.
func (f *Notifier) EnableExpired() { f.want.Do(func() { close(f.wanted) }) }

// clockDifference is how far the clocks of two nodes that accept writes may be apart.
const clockDifference = 500 * time.Millisecond

// Run emits events until ctx ends, or until the watch fails: the error is that of client.Watch. It fails rather than skip changes.
func (f *Notifier) Run(ctx context.Context) error {
	var since time.Time // zero until the watch has begun
	var cleared uint64  // the version of the last flush, which has a change for each shard
	keys := client.Range{KeysOnly: true}
	if f.cfg.Collections {
		keys = client.Range{End: collection.NotesEnd()}
		defer f.endGroup()
	}
	options := []client.CallOption{client.Namespace(f.cfg.Namespace), client.NoList(), clientopt.Raw(), clientopt.RangeTombstones(), clientopt.ExpiriesOnce(f.wanted)}
	for change, err := range f.cfg.Cluster.Watch(ctx, keys, options...) {
		switch {
		case err != nil:
			return err
		case change.Kind == client.Watermark && since.IsZero():
			since = hlc.Timestamp(change.Now).Time().Add(-clockDifference)
			close(f.begun)
		case !change.Late && hlc.Timestamp(change.Timestamp).Time().Before(since):
			// A young watch that loses a node receives the changes of some seconds before it began.
		case change.Kind == client.Stored && f.cfg.Collections && partition.IsTombstonesKey(change.Key):
			if change.Version.Timestamp != cleared {
				cleared = change.Version.Timestamp
				f.endGroup() // as in Redis, a flush of many keys has no events
				f.cfg.Missed()
			}
		case change.Kind == client.Stored, change.Kind == client.Deleted, change.Kind == client.Expired:
			f.add(change)
		}
	}
	return errors.New("the watch has ended")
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
	switch {
	case c.Kind == client.Expired && string(c.Value) == clientopt.ByMembers:
		// The sweeper removes expired fields, so the feed has their hexpired. But the record of a hash expires with its last field.
		f.cfg.Emit("hexpired", c.Key)
		f.cfg.Emit("del", c.Key)
		return
	case c.Kind == client.Expired:
		f.cfg.Emit("expired", c.Key)
		return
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
