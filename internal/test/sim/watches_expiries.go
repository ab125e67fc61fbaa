package sim

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/test/invariant"
)

// A consumer remembers all writes across its pauses, which no node does. So these say which expiries it has to be told.

const (
	holdClients = 2
	holdPrefix  = "hold"
	// taken is the value of a hold that a transaction has found live, even if its timestamp follows the expiry.
	taken = "taken"
	// sleepsAfter is how long a consumer watches that then sleeps until the end of the run.
	sleepsAfter = 30 * time.Second
)

// placeHolds writes values that expire. Most of them are written again at about that time.
func (l *linear) placeHolds(rng *rand.Rand, holder int) {
	c := l.r.w.Client(client.WithNamespace(linearSpace))
	defer c.Close()
	var fates sync.WaitGroup
	defer fates.Wait()
	for n := 0; !l.stop.Load(); n++ {
		h := hold{
			key: fmt.Appendf(nil, "%s%d-%d{h%d}", holdPrefix, holder, n, holder), receipt: fmt.Appendf(nil, "%s%d{p%d}", holdPrefix, holder, holder),
			ttl: time.Duration(500+rng.IntN(oneOf(rng, 2000, 40_000, 40_000))) * time.Millisecond,
		}
		fate := oneOf(rng, nil, nil, h.put, h.put, h.delete, h.prolong, h.take)
		at := time.Now().Add(h.ttl + time.Duration(rng.IntN(oneOf(rng, 60, 2000))-40)*time.Millisecond)
		l.writeHold(c, h.key, h.put)
		fates.Go(func() {
			for fate != nil && !l.stop.Load() {
				if !time.Now().Before(at) {
					l.writeHold(c, h.key, fate)
					return
				}
				time.Sleep(min(time.Until(at), time.Second))
			}
		})
		pause(rng, 1)
	}
}

func (l *linear) writeHold(c *client.Client, key []byte, write func(context.Context, *client.Client) error) {
	ctx, cancel := context.WithTimeout(context.Background(), opTimeout)
	defer cancel()
	if write(ctx, c) == nil {
		l.count("write of a hold")
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.failedHolds = append(l.mu.failedHolds, string(key))
}

// mayHaveFailed reports whether a write can be one that no client knows to have succeeded.
func (l *linear) mayHaveFailed(w client.Change, writes []acknowledged) bool {
	key := string(w.Key)
	if !strings.HasPrefix(key, holdPrefix) {
		return !slices.ContainsFunc(writes, func(a acknowledged) bool { return a.Key == key && a.version == w.Version })
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Contains(l.mu.failedHolds, key)
}

// hold is a key that expires. Its receipt is in another partition.
type hold struct {
	key, receipt []byte
	ttl          time.Duration
}

func (h hold) put(ctx context.Context, c *client.Client) error {
	_, err := c.Put(ctx, h.key, []byte("held"), client.TTL(h.ttl))
	return err
}

func (h hold) delete(ctx context.Context, c *client.Client) error {
	_, err := c.Delete(ctx, h.key)
	return err
}

func (h hold) prolong(ctx context.Context, c *client.Client) error {
	_, err := c.SetTTL(ctx, h.key, h.ttl)
	return err
}

func (h hold) take(ctx context.Context, c *client.Client) error {
	_, err := c.Commit(ctx, []client.Operation{{Key: h.key, Value: []byte(taken), If: client.IfPresent()}, {Key: h.receipt, Value: h.key}})
	return err
}

func expiriesOption(inOrder bool) client.CallOption {
	if inOrder {
		return client.Expiries()
	}
	wanted := make(chan struct{})
	close(wanted)
	return clientopt.ExpiriesOnce(wanted)
}

// toldExpiries is what a consumer of expiries was told.
type toldExpiries struct {
	writes map[string][]toldWrite
	// expired has the watermark before each expiry first came.
	expired map[expiringValue]uint64
}

type toldWrite struct {
	client.Change
	listed bool
	toldAt time.Time
}

// wasCollectable reports whether the record of a write had been dead for long when the write was told. The watch has then presumed that the
// write has taken effect, while one that has read it earlier may have known better (rule 17 of the feed).
func (w toldWrite) wasCollectable() bool {
	died := w.ExpiresAt
	if w.Kind == client.Deleted {
		died = time.UnixMilli(hlc.Timestamp(w.Timestamp).Millis())
	}
	return !died.IsZero() && w.toldAt.Sub(died) >= changelog.MinDeadAge
}

type expiringValue struct {
	key       string
	version   client.Version
	expiresAt int64
}

func expiringValueOf(c client.Change) expiringValue {
	return expiringValue{string(c.Key), c.Version, c.ExpiresAt.UnixMilli()}
}

func newToldExpiries() *toldExpiries {
	return &toldExpiries{writes: map[string][]toldWrite{}, expired: map[expiringValue]uint64{}}
}

// note notes a change that has come after a watermark. It does nothing if t is nil.
func (t *toldExpiries) note(c client.Change, mark uint64, listed bool) {
	switch {
	case t == nil:
	case c.Kind == client.Stored, c.Kind == client.Deleted:
		if string(c.Value) != taken {
			c.Value = nil
		}
		t.writes[string(c.Key)] = append(t.writes[string(c.Key)], toldWrite{c, listed, time.Now()})
	case c.Kind == client.Expired:
		if _, known := t.expired[expiringValueOf(c)]; !known {
			t.expired[expiringValueOf(c)] = mark
		}
	}
}

// checkExpiries compares the expiries of a consumer with the writes that the ordered one of its namespace was told.
func (ws *watchers) checkExpiries(c *consumer, mayHaveFailed func(client.Change) bool) {
	if c.expiries == nil {
		return
	}
	ordered := ws.consumers[slices.IndexFunc(ws.consumers, func(o *consumer) bool { return o.namespace == c.namespace && o.inOrder && o.expiries != nil })]
	c.mu.Lock()
	defer c.mu.Unlock()
	if ordered != c {
		ordered.mu.Lock()
		defer ordered.mu.Unlock()
	}
	skipped := slices.Concat(c.skipped, ordered.skipped)
	isPresumed := func(w toldWrite) bool {
		return c.namespace == linearSpace && !w.listed && w.wasCollectable() && !c.wasTold(w.Change) && mayHaveFailed(w.Change)
	}
	for _, key := range slices.Sorted(maps.Keys(ordered.expiries.writes)) {
		writes := ordered.expiries.writes[key]
		presumed := slices.DeleteFunc(slices.Clone(writes), func(w toldWrite) bool { return !isPresumed(w) })
		for _, w := range writes {
			expires := uint64(hlc.At(w.ExpiresAt.UnixMilli()))
			if w.ExpiresAt.IsZero() || expires > min(c.mark, ordered.mark) {
				continue
			}
			replaced, certain := isReplacedInTime(w, expires, writes)
			after, told := c.expiries.expired[expiringValueOf(w.Change)]
			unseen := slices.ContainsFunc(skipped, func(s [2]uint64) bool { return s[0] < expires && s[1] > w.Timestamp })
			switch {
			case !certain:
			case slices.ContainsFunc(presumed, func(p toldWrite) bool { return p.Timestamp >= w.Timestamp && p.Timestamp < expires }):
			case replaced && told && c.expiries.isReplacedLate(w, expires):
			case replaced && told:
				c.r.history.violate(invariant.ExpiryMissesNothing, "%s was told that version %s of %s has expired at %s, but it was replaced in time", c, w.Version, key, w.ExpiresAt)
				return
			case replaced || unseen:
			case !told || after >= expires && w.Timestamp < expires:
				c.r.history.violate(invariant.ExpiryMissesNothing, "%s was not told that version %s of %s has expired at %s before a watermark passed that (told at all: %t)",
					c, w.Version, key, w.ExpiresAt, told)
				return
			default:
				c.r.count(c.r.report.Linear, "expiry checked")
			}
		}
	}
}

// isReplacedLate reports whether the write that replaced a value in time was late for this consumer. For the ordered one, which may have
// read the logs later, it need not have been.
func (t *toldExpiries) isReplacedLate(w toldWrite, expires uint64) bool {
	return slices.ContainsFunc(t.writes[string(w.Key)], func(other toldWrite) bool {
		return other.Late && other.Version.Compare(w.Version) > 0 && other.Version.Timestamp < expires
	})
}

// isReplacedInTime reports whether one of the writes of a key replaces a value before it expires. With late writes, either may be told.
func isReplacedInTime(w toldWrite, expires uint64, writes []toldWrite) (replaced, certain bool) {
	certain = !w.Late
	var next *toldWrite
	for _, other := range writes {
		order := other.Version.Compare(w.Version)
		switch {
		case order < 0 || order == 0 && other.ExpiresAt.Equal(w.ExpiresAt):
		case order == 0 && (w.listed || other.listed): // a list does not say when an expiry was changed
			return false, false
		case other.Late:
			certain = certain && other.Version.Timestamp >= expires
		case order > 0 || other.Timestamp > w.Timestamp:
			if next == nil || other.Timestamp < next.Timestamp {
				next = &other
			}
		}
	}
	if next == nil {
		return false, certain
	}
	isTaken := strings.HasPrefix(string(w.Key), holdPrefix) && string(next.Value) == taken && !next.listed
	return next.Timestamp < expires || isTaken, certain
}
