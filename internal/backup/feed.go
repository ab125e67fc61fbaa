package backup

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// Feed is the log of changes of one namespace. All times are those of versions, so the clock of this machine does not matter.
type Feed interface {
	// ID identifies the namespace, whose name may pass to another one.
	ID() uint32
	// Now returns a time that is later than all writes so far, by a second or two.
	Now(ctx context.Context) (hlc.Timestamp, error)
	// Changes returns changes in the order of their times, and watermarks. It ends with an error only, which matches
	// client.ErrTokenTooOld if the log lacks changes.
	Changes(ctx context.Context, from Mark) iter.Seq2[client.Change, error]
	// Check returns an error if the name no longer belongs to the namespace. It matches ErrDropped if no namespace has the name.
	Check(ctx context.Context) error
}

// Mark is a place in a feed: a watermark, or just a time.
type Mark struct {
	Time  hlc.Timestamp `json:"time"`
	Token []byte        `json:"token,omitempty"`
	// ReadAt is a time by which the watermark had been sent.
	ReadAt hlc.Timestamp `json:"-"`
}

const (
	// leadTime is how long before a scan the feed is read from. A write that is under way when the scan begins has an earlier
	// version, and the scan may miss it. Its coordinator gives it up within this time.
	leadTime = 15 * time.Second
	// maxStall is how long a watermark may stand still.
	maxStall = 2 * time.Minute
	// maxPending is how many bytes of changes may wait for their watermark.
	maxPending = 256 << 20
)

func shifted(t hlc.Timestamp, by time.Duration) hlc.Timestamp {
	return hlc.At(t.Millis() + by.Milliseconds())
}

// lastMillisecond returns the last millisecond that is complete at a time.
func lastMillisecond(t hlc.Timestamp) time.Time { return time.UnixMilli((t + 1).Millis() - 1) }

// begin returns the present time, and the mark from which the feed has every write that a scan from now on may miss. If the feed was
// turned on a moment ago, it waits until there is such a mark.
func begin(ctx context.Context, f Feed) (now hlc.Timestamp, from Mark, err error) {
	for began := time.Now(); ; {
		if now, err = f.Now(ctx); err != nil {
			return 0, Mark{}, err
		}
		from = Mark{Time: shifted(now, -leadTime)}
		// Only a watermark that has advanced shows that the logs were read.
		err = follow(ctx, f, from, func(change) error { return nil }, func(m Mark) (bool, error) { return m.Time <= from.Time, nil })
		if !errors.Is(err, client.ErrTokenTooOld) || time.Since(began) > 2*leadTime {
			return now, from, err
		}
		select {
		case <-ctx.Done():
			return 0, Mark{}, ctx.Err()
		case <-time.After(time.Second):
		}
	}
}

// errNoValues is the error for changes from a time when the feed kept no values. They are as good as missing.
var errNoValues = fmt.Errorf("%w: the log has changes without their values", client.ErrTokenTooOld)

// follow yields the changes and watermarks of a feed, until reached wants no more. It keeps each change back until a watermark has
// reached it: after a stream broke in the middle of a transaction, the next one may send an earlier watermark first.
func follow(ctx context.Context, f Feed, from Mark, add func(change) error, reached func(Mark) (more bool, _ error)) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stall := time.AfterFunc(maxStall, cancel)
	defer stall.Stop()
	last, why := hlc.Timestamp(0), "no node sends one"
	var pending []change
	size := 0
	for c, err := range f.Changes(ctx, from) {
		switch {
		case err != nil && !stall.Stop():
			return fmt.Errorf("the watermark of the feed has not advanced for %s: %s", maxStall, why)
		case err != nil:
		case c.Kind == client.Watermark:
			mark, more := Mark{Time: hlc.Timestamp(c.Timestamp), Token: c.Token, ReadAt: shifted(hlc.Timestamp(c.Now), clockSkew)}, false
			if c.Stalled != "" {
				why = c.Stalled
			}
			if mark.Time <= last {
				continue
			}
			stall.Stop() // the target may take its time
			pending = slices.DeleteFunc(pending, func(c change) bool {
				if c.time <= mark.Time && err == nil {
					size, err = size-c.size(), add(c)
				}
				return c.time <= mark.Time
			})
			if err != nil {
				return err
			}
			if more, err = reached(mark); !more {
				return err
			}
			last = mark.Time
			stall.Reset(maxStall)
		case c.Kind == client.Stored && c.WithoutValue:
			err = errNoValues
		default:
			pending = append(pending, changeOf(c))
			if size += pending[len(pending)-1].size(); size > maxPending {
				err = fmt.Errorf("the feed has sent more than %d MiB without a watermark", maxPending>>20)
			}
		}
		if err != nil {
			return err
		}
	}
	return errors.New("the feed has ended")
}

// HasMoments reports whether the feed of a namespace can bring a backup to a point in time.
func HasMoments(ns *topology.Namespace) bool {
	return ns.Feed.On() && !ns.Feed.KeysOnly && !ns.HasStandbyView()
}

// clusterFeed is the Feed of a namespace of a cluster.
type clusterFeed struct {
	cluster   *Cluster
	namespace *topology.Namespace
}

func (f clusterFeed) ID() uint32 { return f.namespace.ID }

// clockSkew is by how much versions may be ahead of the clock of a node that serves clients.
const clockSkew = time.Second

var errNoWatermark = fmt.Errorf("no node has sent a watermark of the feed for %s: kvctl health shows whether enough replicas are up", maxStall)

func (f clusterFeed) Now(ctx context.Context) (hlc.Timestamp, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, maxStall, errNoWatermark)
	defer cancel()
	for c, err := range f.cluster.Client.Watch(ctx, client.Range{KeysOnly: true}, client.Namespace(f.namespace.Name), client.NoList(), clientopt.RangeTombstones()) {
		if err != nil && errors.Is(context.Cause(ctx), errNoWatermark) {
			return 0, errNoWatermark
		}
		if err != nil {
			return 0, f.explain(ctx, err)
		}
		if c.Kind == client.Watermark {
			return shifted(hlc.Timestamp(c.Now), clockSkew), nil
		}
	}
	return 0, errors.New("the feed has ended")
}

func (f clusterFeed) Changes(ctx context.Context, from Mark) iter.Seq2[client.Change, error] {
	return func(yield func(client.Change, error) bool) {
		t, err := f.cluster.Latest(ctx) // the clocks may have been set back since an archive began
		if err != nil {
			yield(client.Change{}, err)
			return
		}
		wall := time.UnixMilli(t.Settings.TimeAhead.Wall(from.Time.Millis()))
		for c, err := range f.cluster.Client.Watch(ctx, client.Range{},
			client.Namespace(f.namespace.Name), client.From(from.Token), client.FromTime(wall), client.InOrder(), client.NoList(), clientopt.Raw(), clientopt.RangeTombstones()) {
			if err != nil {
				err = f.explain(ctx, err)
			}
			if !yield(c, err) {
				return
			}
		}
	}
}

// explain returns the reason for the failure of a watch. After a swap, the node only says that the token does not fit the log.
func (f clusterFeed) explain(ctx context.Context, err error) error {
	if errors.Is(err, client.ErrNamespaceNotFound) {
		return ErrDropped
	}
	if errors.Is(err, client.ErrTokenTooOld) {
		if failed := f.Check(ctx); failed != nil {
			return failed
		}
	}
	return err
}

func (f clusterFeed) Check(ctx context.Context) error {
	err := f.cluster.checkName(ctx, f.namespace)
	if errors.Is(err, client.ErrNamespaceNotFound) {
		return ErrDropped
	}
	return err
}
