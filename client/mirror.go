package client

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"iter"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// Mirror is a copy of a range of keys in memory, which follows their changes. Reading it takes no request, and also works
// while the cluster cannot be reached: Watermark says how old the copy may be. It is safe for concurrent use.
//
// The mirror of a conditional namespace changes by whole transactions, within a second after they were made. Other mirrors change key by
// key, within milliseconds. The values that it returns must not be modified.
type Mirror struct {
	cancel context.CancelCauseFunc
	// now is the clock by which values expire.
	now func() time.Time
	// listed is closed once the first list is complete, and ended once the mirror no longer follows changes.
	listed, ended chan struct{}
	// mayTear is set by NoSnapshot. whole says that changes wait in held for the next watermark. Only follow uses these.
	mayTear, whole bool
	held           []Change
	mu             struct {
		sync.RWMutex
		records   *mirrorRecords
		watermark time.Time
		err       error
		listeners map[*mirrorListener]struct{}
	}
}

// mirrorListener has the keys that have changed since a loop over Mirror.Changes last looked. Mirror.mu guards them.
type mirrorListener struct {
	keys map[string]struct{}
	wake chan struct{}
}

// mirrorAhead is how many changes are read ahead of the one that is applied, and so how many values are read at once.
const mirrorAhead = 32

// Mirror copies a range into memory, and keeps the copy up to date until Close. The namespace needs a feed. If that keeps no
// values, the mirror gets each changed value by itself, unless Range.KeysOnly is set. Such values may show a part of a transaction, so in a
// conditional namespace this needs NoSnapshot, which makes the mirror change key by key. So does the mirror of a conditional standby.
//
// Mirror returns when it has all present records; ctx only limits that. It uses the options Namespace, Share, Interrupted and NoSnapshot.
// Range.Limit must be 0. Errors are those of Watch.
func (c *Client) Mirror(ctx context.Context, keys Range, opts ...CallOption) (*Mirror, error) {
	cc, err := c.config("Mirror", ofMirrors, opts)
	if err = cmp.Or(err, checkUnlimited("Mirror", keys)); err != nil {
		return nil, err
	}
	ns := c.view.Load().topology.Namespace(cmp.Or(cc.Namespace, topology.DefaultNamespace))
	if ns != nil && ns.Conditional {
		if err := checkMirror(ns, keys, cc.NoSnapshot); err != nil {
			return nil, err
		}
	}
	keys.Prefix, keys.Start, keys.End = bytes.Clone(keys.Prefix), bytes.Clone(keys.Start), bytes.Clone(keys.End)
	following := func(to *callConfig) {
		to.Namespace = cc.Namespace
		to.Watch = clientopt.Watch{FromStart: true, Share: cc.Watch.Share, Shares: cc.Watch.Shares, Interrupted: cc.Watch.Interrupted, OrdersSnapshots: !cc.NoSnapshot}
	}
	var get valueGetter
	if !keys.KeysOnly {
		get = func(ctx context.Context, key []byte) (Record, error) {
			kind := ""
			v, err := c.Get(ctx, key, Namespace(cc.Namespace), R("quorum"))
			if e, ok := errors.AsType[*Error](err); ok && e.Reason == kverror.ReasonWrongType { // a watch would have its label
				v, err = c.Get(ctx, key, Namespace(cc.Namespace), R("quorum"), clientopt.Raw())
				kind, v.Value = collectionType(partition.TypeOf(v.Value)), partition.Shown(v.Value)
			}
			return Record{Value: v.Value, Version: v.Receipt.Version, ExpiresAt: v.ExpiresAt, Type: kind}, err
		}
	}
	return startMirror(ctx, func(ctx context.Context) iter.Seq2[Change, error] { return c.Watch(ctx, keys, following) }, get, c.now, cc.NoSnapshot)
}

// checkMirror returns an error if the mirror of a conditional namespace would show something else than it was asked for.
func checkMirror(ns *topology.Namespace, keys Range, mayTear bool) error {
	getsValues := ns.Feed.KeysOnly && !keys.KeysOnly
	switch {
	case ns.HasStandbyView() && getsValues: // its gets may read a snapshot from before the change
		return invalid("namespace", "the mirror of a standby needs a feed with values: turn them on with kvctl namespace set --feed-values")
	case mayTear:
	case ns.HasStandbyView():
		return invalid("namespace", "a standby changes key by key, so its mirror cannot show whole transactions: mirror the primary, or pass NoSnapshot")
	case getsValues:
		return errFeedWithoutValues()
	}
	return nil
}

func errFeedWithoutValues() error {
	return invalid("namespace", "the feed of the namespace keeps no values, so a mirror cannot show whole transactions: turn the values on with kvctl namespace set --feed-values, or pass NoSnapshot")
}

type valueGetter func(ctx context.Context, key []byte) (Record, error)

// startMirror starts two goroutines: one reads the watch, and the other applies what it read. Between them is a queue of
// mirrorAhead changes; when that is full, the watch waits. get is nil if values are not wanted.
func startMirror(ctx context.Context, watch func(context.Context) iter.Seq2[Change, error], get valueGetter, now func() time.Time, mayTear bool) (*Mirror, error) {
	run, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	m := &Mirror{now: now, cancel: cancel, listed: make(chan struct{}), ended: make(chan struct{}), mayTear: mayTear}
	m.mu.listeners = map[*mirrorListener]struct{}{}
	queue := make(chan queuedChange, mirrorAhead)
	go func() {
		defer close(queue)
		cancel(readAhead(run, watch(run), get, queue))
	}()
	go m.follow(run, queue)
	select {
	case <-m.listed:
		return m, nil
	case <-m.ended:
		return nil, m.Err()
	case <-ctx.Done():
		m.Close()
		return nil, ctx.Err()
	}
}

// queuedChange is a change, or where it will arrive once its value has been read.
type queuedChange struct {
	Change
	completed chan completedChange
}

type completedChange struct {
	Change
	err error
}

// readAhead queues the changes of a watch, and returns the error that ends it.
func readAhead(ctx context.Context, watch iter.Seq2[Change, error], get valueGetter, queue chan<- queuedChange) error {
	for change, err := range watch {
		if err != nil {
			return err
		}
		next := queuedChange{Change: change}
		if change.Kind == Stored && change.WithoutValue && get != nil {
			completed := make(chan completedChange, 1)
			go func() { completed <- complete(ctx, change, get) }()
			next.completed = completed
		}
		queue <- next
	}
	return ctx.Err()
}

// complete replaces a change without a value by the present record of its key. A node only sends a change once a majority
// has it, so a read of a majority finds it, or a later one. MinVersion would fail for ever if the key was deleted and collected since.
func complete(ctx context.Context, c Change, get valueGetter) completedChange {
	for pause := minBackoff; ; pause = min(2*pause, maxBackoff) {
		v, err := get(ctx, c.Key)
		if v.Version.Compare(c.Version) > 0 {
			c.Version, c.Timestamp = v.Version, max(c.Timestamp, v.Version.Timestamp)
		}
		switch {
		case err == nil:
			c.Value, c.Type, c.ExpiresAt = v.Value, v.Type, v.ExpiresAt
			return completedChange{Change: c}
		case errors.Is(err, ErrNamespaceNotFound), errors.Is(err, ErrNotAllowed), errors.Is(err, ErrInvalidArgument), errors.Is(err, ErrClosed):
			return completedChange{err: err}
		case errors.Is(err, ErrNotFound):
			c.Kind = Deleted
			return completedChange{Change: c}
		}
		select {
		case <-ctx.Done():
			return completedChange{err: ctx.Err()}
		case <-time.After(pause):
		}
	}
}

// follow applies changes until the queue is closed.
func (m *Mirror) follow(run context.Context, queue <-chan queuedChange) {
	defer close(m.ended)
	expiries := time.NewTicker(time.Second)
	defer expiries.Stop()
	var list *mirrorRecords // under way: readers keep the former records until it is complete
	for failed := false; ; {
		select {
		case <-expiries.C:
			m.mu.Lock()
			if m.mu.records != nil {
				m.mu.records.expire(m.now(), m.notify)
			}
			m.mu.Unlock()
		case next, more := <-queue:
			if !more {
				m.mu.Lock()
				m.mu.err = context.Cause(run)
				m.mu.Unlock()
				return
			}
			if next.completed != nil {
				got := <-next.completed
				if m.whole {
					got.err = errFeedWithoutValues()
				}
				if next.Change = got.Change; got.err != nil {
					m.cancel(got.err)
					failed = true // a later watermark would cover the change that is missing
				}
			}
			if !failed {
				list = m.apply(next.Change, list)
			}
		}
	}
}

// apply applies a change to the list that is under way, or else to the records that readers see. It returns the list.
func (m *Mirror) apply(c Change, list *mirrorRecords) *mirrorRecords {
	switch {
	case c.Kind == Listing:
		return newMirrorRecords()
	case list != nil && c.Kind != Listed:
		list.apply(c)
		return list
	case list != nil:
		m.whole, m.held = c.IsSnapshot && !m.mayTear && !mutant.On("mirror-tears"), nil
	case m.whole && c.Kind != Watermark:
		m.held = append(m.held, c)
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	switch former := m.mu.records; {
	case list != nil && former == nil:
		m.mu.records = list
		close(m.listed)
	case list != nil:
		if mutant.On("feed-sweep") {
			for _, r := range former.present {
				list.apply(Change{Kind: Stored, Key: []byte(r.key), Value: r.value, Version: r.version})
			}
		}
		if m.mu.records = list; len(m.mu.listeners) > 0 {
			list.differences(former, m.notify)
		}
	case former == nil: // no list has begun yet
	case c.Kind == Watermark && c.Timestamp == 0 && c.Stalled != "":
		m.mu.watermark = time.Time{}
	case c.Kind == Watermark:
		for _, held := range m.held {
			if former.apply(held) {
				m.notify(string(held.Key))
			}
		}
		m.held, m.mu.watermark = nil, c.Time
		former.forgetDeletions(c.Timestamp)
	case former.apply(c):
		m.notify(string(c.Key))
	}
	return nil
}

// notify notes for all listeners that a key has changed. REQUIRES: m.mu is locked.
func (m *Mirror) notify(key string) {
	for l := range m.mu.listeners {
		l.keys[key] = struct{}{}
		select {
		case l.wake <- struct{}{}:
		default:
		}
	}
}

// Get returns the record of a key, and whether there is one. Values expire by the clock of this machine.
func (m *Mirror) Get(key []byte) (Record, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	r := m.mu.records.present[string(key)]
	if r == nil || r.expired(m.now()) {
		return Record{}, false
	}
	return r.record(), true
}

// All returns the records that the mirror has when the loop begins, in the order of their keys. The loop does not hold changes up.
func (m *Mirror) All() iter.Seq[Record] {
	return func(yield func(Record) bool) {
		m.mu.RLock()
		all := slices.AppendSeq(make([]*mirrorRecord, 0, len(m.mu.records.present)), maps.Values(m.mu.records.present))
		m.mu.RUnlock()
		now := m.now()
		slices.SortFunc(all, compareMirrorRecords)
		for _, r := range all {
			if !r.expired(now) && !yield(r.record()) {
				return
			}
		}
	}
}

// Len returns the number of records.
func (m *Mirror) Len() int {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return len(m.mu.records.present) - m.mu.records.expiring.due(m.now(), 0)
}

// Watermark returns the time up to which the mirror has every acknowledged write, or a later one of its key. It is less than a
// second ago while all is well. It is zero for a moment after the first list,
// and for as long as the records are only those of the reachable replicas, as when the mirror began while a region was cut off.
func (m *Mirror) Watermark() time.Time {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.watermark
}

// Changes yields the keys that have changed, in key order; Get says what they hold now. The first round of the loop comes at once
// and has all present keys, so no change is missed. Each further round has the keys that were stored, deleted or have expired
// since the last one began. A slow loop gets more keys in a round, and does not delay the mirror.
//
// The loop ends with ctx, or with the mirror: see Err.
func (m *Mirror) Changes(ctx context.Context) iter.Seq[[][]byte] {
	return func(yield func([][]byte) bool) {
		l := &mirrorListener{keys: map[string]struct{}{}, wake: make(chan struct{}, 1)}
		m.mu.Lock()
		m.mu.listeners[l] = struct{}{}
		for key := range m.mu.records.present {
			l.keys[key] = struct{}{}
		}
		m.mu.Unlock()
		defer func() {
			m.mu.Lock()
			defer m.mu.Unlock()
			delete(m.mu.listeners, l)
		}()
		for first := true; ; first = false {
			if keys := m.take(l); (first || len(keys) > 0) && !yield(keys) {
				return
			}
			select {
			case <-l.wake:
			case <-ctx.Done():
				return
			case <-m.ended:
				return
			}
		}
	}
}

// take returns the keys of a listener, and leaves it none.
func (m *Mirror) take(l *mirrorListener) [][]byte {
	m.mu.Lock()
	changed := l.keys
	l.keys = map[string]struct{}{}
	m.mu.Unlock()
	keys := make([][]byte, 0, len(changed))
	for key := range changed {
		keys = append(keys, []byte(key))
	}
	slices.SortFunc(keys, bytes.Compare)
	return keys
}

// Err returns nil while the mirror follows the changes, or tries to. Otherwise it returns why the mirror has ended: ErrClosed,
// or an error of Watch, for example because the feed was turned off. The records stay as they were then.
func (m *Mirror) Err() error {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.err
}

// Close ends the mirror, and waits for that. It can be called more than once, and always returns nil.
func (m *Mirror) Close() error {
	m.cancel(ErrClosed)
	<-m.ended
	return nil
}
