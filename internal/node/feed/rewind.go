package feed

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// A list shows the present. If the watch ends at an earlier time, the list leaves out the records that were written since, and this file
// finds in the log what those keys, and the deleted ones, had at the end of the watch (rule 20).

// maxRewoundBytes bounds the keys that have changed since, with their earlier records.
const maxRewoundBytes = 32 << 20

// rewound has the last change up to the end of a watch for each key that has changed since, or nil if the log has shown none so far.
type rewound struct {
	byKey map[string]*change
	bytes int
}

// remember notes a change of a key, unless a later one is known.
func (changed *rewound) remember(key string, c *change) {
	former := changed.byKey[key]
	if former != nil && former.version.Compare(c.version) > 0 {
		return
	}
	if former != nil {
		changed.bytes -= former.sizeBytes()
	}
	changed.byKey[key] = c
	changed.bytes += c.sizeBytes()
}

// rewindList completes a list that was read at a time after the end of the watch.
func (w *watch) rewindList(ctx context.Context, ns *topology.Namespace, listedAt hlc.Timestamp) error {
	if err := w.awaitSlot(ctx); err != nil {
		return err
	}
	defer func() { <-w.catchUpSlots }()
	changed := rewound{byKey: map[string]*change{}}
	err := w.replay(ctx, ns, w.until, listedAt, func(c *change) error {
		if w.isClearing(c) && c.at > w.until && w.clears(c) {
			return w.errCannotRewind("FLUSHDB or FLUSHALL has deleted many keys since")
		}
		_, known := changed.byKey[string(c.Key)]
		if known || c.at <= w.until || w.isClearing(c) || (w.labels && partition.IsPage(c.Key)) {
			return nil
		}
		changed.byKey[string(c.Key)] = nil
		return w.grow(&changed, 64+len(c.Key))
	})
	if gap, lacking := errors.AsType[*gapError](err); lacking {
		return w.errCannotRewind("the log only reaches back to %s", w.timeText(gap.begins))
	}
	if err != nil || len(changed.byKey) == 0 {
		return err
	}
	begins, err := w.findEarlier(ctx, ns, &changed)
	if err != nil {
		return err
	}
	for _, key := range slices.Sorted(maps.Keys(changed.byKey)) {
		c, isLock := changed.byKey[key], w.heads && partition.IsLock([]byte(key))
		switch {
		case w.heads && partition.IsHolderKey([]byte(key)):
		case c == nil && begins != 0 && !isLock:
			return w.errCannotRewind("key %s has changed since, and the log does not show what it had before %s", parse.Quote(key), w.timeText(begins))
		case c == nil || c.Deleted:
		case isLock:
			return w.errCannotRewind("a large command was storing its writes at that time")
		case c.WithoutValue && !w.req.GetKeysOnly():
			return w.errCannotRewind("key %s has changed since, and the feed keeps no values", parse.Quote(key))
		default:
			w.deliver(c)
		}
	}
	return nil
}

// findEarlier reads the log up to the end of the watch. It returns when the log begins, or 0 if it has all writes of the namespace.
func (w *watch) findEarlier(ctx context.Context, ns *topology.Namespace, changed *rewound) (begins hlc.Timestamp, _ error) {
	for {
		err := w.replay(ctx, ns, begins, w.until, func(c *change) error {
			_, wanted := changed.byKey[string(c.Key)]
			switch {
			case c.at > w.until:
			case w.isClearing(c) && c.WithoutValue:
				return w.errCannotRewind("FLUSHDB or FLUSHALL has deleted many keys, and the log does not show which")
			case w.isClearing(c):
				changed.rewindClearing(c)
			case wanted:
				changed.remember(string(c.Key), c.detached())
			}
			return w.grow(changed, 0)
		})
		gap, lacking := errors.AsType[*gapError](err)
		if !lacking {
			return begins, err
		}
		begins = gap.begins
		for key, c := range changed.byKey { // the part that was trimmed meanwhile may have had later changes
			if c != nil {
				changed.byKey[key], changed.bytes = nil, changed.bytes-c.sizeBytes()
			}
		}
	}
}

func (w *watch) grow(changed *rewound, bytes int) error {
	changed.bytes += bytes
	if changed.bytes > maxRewoundBytes {
		return w.errCannotRewind("more than %d MiB of them have changed since", maxRewoundBytes>>20)
	}
	return nil
}

// replay visits the ordered changes after one time, at least up to another.
func (w *watch) replay(ctx context.Context, ns *topology.Namespace, after, until hlc.Timestamp, visit func(*change) error) error {
	r := w.newReader(w.origin, ns, w.keys, position{watermark: after, allRead: after})
	r.keysOnly = w.req.GetKeysOnly()
	for r.watermark < until {
		before := r.watermark
		b, err := w.nextOf(ctx, r)
		if err != nil {
			return err
		}
		for _, c := range b.ordered {
			if c.averted != 0 {
				continue
			}
			if err := visit(c); err != nil {
				return err
			}
		}
		if r.watermark > before {
			w.moved = time.Now()
		}
		if err := w.keepAlive(r.stalled()); err != nil {
			return err
		}
	}
	return nil
}

// awaitSlot takes one of the slots for catch-up readers.
func (w *watch) awaitSlot(ctx context.Context) error {
	for {
		select {
		case w.catchUpSlots <- struct{}{}:
			return nil
		case <-ctx.Done():
		case <-time.After(closeInterval):
		}
		if err := cmp.Or(ctx.Err(), w.keepAlive("")); err != nil {
			return err
		}
	}
}

func (w *watch) errCannotRewind(format string, args ...any) error {
	return kverror.Errorf(codes.FailedPrecondition, kverror.ReasonTokenTooOld,
		"the records of namespace %s cannot be listed as they were at %s: %s. End the watch now or later, or restore a backup to that time",
		w.namespace, w.timeText(w.until), fmt.Sprintf(format, args...))
}
