package feed

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// This file adds expiries to a watch (rule 22). The watch follows the ordered stream with a queue of the values that expire next. What was
// written before its position, or has not fitted into the queue, comes from a search of the replicas.

const (
	// minExpiryBytes is the least share of Config.ExpiryBytes.
	minExpiryBytes = 64 << 10
	// A search begins searchMargin, and twice the time of the last one, before its result is needed.
	searchMargin = 10 * time.Second
)

// expiries is the state of a watch that delivers them.
//
// Invariant ExpiryMissesNothing: every expiry before complete has been delivered or is in the queue, unless its value is written after seen.
type expiries struct {
	origin   origin
	queue    *expiryQueue
	complete deadline
	// seen is how far the ordered stream has been applied. The changes up to began are left to the search.
	seen, began hlc.Timestamp
	// newest is the latest version that has been applied. It may follow seen: a large program stands at the time of its lock (rule 18).
	newest hlc.Timestamp
	locks  lockedTimes
	// search is nil unless one runs. took is the time of the last one.
	search *search
	took   time.Duration
	// These are for an unordered watch. ahead has the last change of each key that was delivered with an expiry, until the ordered stream has
	// it, too. withheld are the changes that wait for an expiry of their key.
	ahead    map[string]*change
	withheld map[string][]*change
}

// isTraced reports whether a watch of this node needs a log to keep traces. All readers then say so, which also reaches the replicas that
// were down when the watch began.
func (s *Service) isTraced(o origin) bool {
	if s.expiryWatches.Load() == 0 {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.traced[o] > 0
}

func (s *Service) countExpiryWatches(o origin, more int) {
	s.expiryWatches.Add(int64(more))
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.traced[o] += more; s.mu.traced[o] == 0 {
		delete(s.mu.traced, o)
	}
}

func (s *Service) expiryRoom() int {
	return max(s.cfg.ExpiryBytes/int(max(1, s.expiryWatches.Load())), min(minExpiryBytes, s.cfg.ExpiryBytes))
}

// beginExpiries makes the watch deliver the expiries after a time, if it was asked to. The ordered stream has to continue from there.
func (w *watch) beginExpiries(after hlc.Timestamp) error {
	if !w.req.GetExpiries() || after == 0 && len(w.req.GetToken()) > 0 { // a list follows
		return nil
	}
	return w.restartExpiries(deadlineAfter(after), after)
}

// restartExpiries makes the watch deliver the expiries from a deadline on, while its ordered stream continues after some time.
func (w *watch) restartExpiries(from deadline, position hlc.Timestamp) error {
	w.endExpiries()
	if w.doubtful == nil {
		w.doubtful = map[*kvv1.Change]*expiry{}
	}
	w.countExpiryWatches(w.origin, 1)
	w.expiries = &expiries{
		origin: w.origin, queue: newExpiryQueue(deadline{}, w.expiryRoom), complete: from, seen: min(position, from.time()-1), began: position,
		locks: lockedTimes{rule: w.rule}, ahead: map[string]*change{}, withheld: map[string][]*change{},
	}
	if !w.inOrder { // it must not wait for replicas
		return nil
	}
	return w.await(w.keepTraces)
}

func (w *watch) endExpiries() {
	if x := w.expiries; x != nil {
		if x.search != nil {
			x.search.cancel()
		}
		w.countExpiryWatches(x.origin, -1)
		w.expiries = nil
	}
}

// tracks reports whether the ordered stream leads to expiries now. The watermarks of a preview mean nothing.
func (w *watch) tracks() bool {
	return w.expiries != nil && w.preview == nil && w.cleared == nil && w.expiryErr == nil
}

// track adds the expiries that precede a change of the ordered stream, and then takes that into account.
func (w *watch) track(c *change) {
	if !w.tracks() || c.at > w.until || (c.at <= w.expiries.began && !c.Late) {
		return
	}
	x := w.expiries
	w.expireUpTo(c.at)
	x.queue.apply(c, w.heads)
	x.locks.see(c)
	x.newest = max(x.newest, c.version.Latest())
	x.complete = earlier(x.complete, x.queue.limit)
	if x.search != nil {
		x.search.touch(c.Key, w.isClearing(c))
	}
	if first := x.ahead[string(c.Key)]; first != nil && first.at <= c.at {
		delete(x.ahead, string(c.Key))
	}
	waiting := x.withheld[string(c.Key)]
	delete(x.withheld, string(c.Key))
	for _, c := range waiting {
		w.deliverAfterExpiry(c)
	}
}

// expireUpTo adds the expiries up to a time, before which the ordered stream has no more changes. An ordered watch waits for searches.
func (w *watch) expireUpTo(t hlc.Timestamp) {
	if !w.tracks() {
		return
	}
	x := w.expiries
	place := x.seen
	x.seen = max(x.seen, min(t, w.until))
	end := deadlineAfter(min(x.seen, w.until))
	for {
		w.adoptSearch()
		for e := x.queue.takeBefore(earlier(end, x.complete)); e != nil; e = x.queue.takeBefore(earlier(end, x.complete)) {
			e.doubtful = e.doubtful || x.locks.covers(e)
			w.addExpiry(e, place)
		}
		if !w.inOrder || !x.complete.before(end) || w.expiryErr != nil {
			return
		}
		w.startSearch()
		w.expiryErr = w.awaitSearch()
		if w.expiryErr != nil {
			return
		}
	}
}

// awaitSearch sends what the watch has, since there may be many more searches, and returns when the present one has ended.
func (w *watch) awaitSearch() error {
	if len(w.changes) > 0 {
		w.spans.earlier = 0
		if err := w.send(&kvv1.WatchResponse{}); err != nil {
			return err
		}
	}
	s := w.expiries.search
	return w.awaitDone(s.done, s.stalled)
}

// expireFor adds the expiries up to the position of the next watermark. It returns an earlier one if some of them are not known yet.
func (w *watch) expireFor(p position) position {
	x := w.expiries
	if x == nil {
		return p
	}
	if w.tracks() {
		w.expireUpTo(p.watermark)
		x.locks.forget(changelog.Before(min(x.seen, x.complete.time()), changelog.LookBack))
		w.due = w.due || (w.inOrder && len(w.changes) > 0) // the client holds back the last changes until it sees what follows
		soon := hlc.At(x.seen.Millis() + (searchMargin + 2*x.took).Milliseconds())
		if due := x.complete.time(); due <= w.until && (due <= x.seen || due < soon && x.queue.bytes <= w.expiryRoom()/2) {
			w.startSearch()
		}
	}
	p.watermark = min(p.watermark, x.complete.time()-1)
	p.allRead = min(p.allRead, p.watermark)
	return p
}

// addExpiry adds the change of an expiry, which is late if the stream has been at a later place.
func (w *watch) addExpiry(e *expiry, place hlc.Timestamp) {
	at := e.time()
	if w.inOrder {
		at = max(at, place)
	}
	pb := &kvv1.Change{
		Key: []byte(e.key), Expired: true, ByMembers: e.byMembers, WithoutValue: true, Late: at > e.time(),
		Version:     &kvv1.Version{Timestamp: uint64(e.version.Time), Incarnation: e.version.Incarnation, ChangedMs: uint64(e.version.Changed)},
		ExpiresAtMs: uint64(w.cfg.Clock.ForClients(e.millis)), Timestamp: uint64(at), TimeMs: uint64(w.cfg.Clock.ForClients(at.Millis())),
	}
	if e.doubtful && !mutant.On("expiry-unverified") {
		w.doubtful[pb] = e
	}
	w.changes = append(w.changes, pb)
}

// expireBeforeList adds the expiries that the watch skips with a list, as far as the replicas still know them, and sends them.
func (w *watch) expireBeforeList() error {
	if !w.req.GetExpiries() {
		return nil
	}
	from := deadlineAfter(w.watermark)
	if x := w.expiries; x != nil {
		from = earlier(from, earlier(x.complete, deadlineAfter(x.seen)))
	}
	w.expiryErr, w.expiriesListed = nil, w.watermark
	if err := w.restartExpiries(from, w.watermark); err != nil {
		return err
	}
	if w.expireUpTo(w.watermark); len(w.changes) == 0 {
		return w.expiryErr
	}
	return w.send(&kvv1.WatchResponse{})
}

// firstPromised returns the time from which the watch either delivers each expiry, or sends a list because the logs have a gap.
func (w *watch) firstPromised() hlc.Timestamp { return max(w.expiriesListed, w.baseline) + 1 }

// verifyExpiries removes those unsent expiries that turn out to be false.
func (w *watch) verifyExpiries() error {
	if len(w.doubtful) == 0 || w.expiryErr != nil {
		return w.expiryErr
	}
	ns, err := w.current()
	if err != nil {
		return err
	}
	err = w.await(func(ctx context.Context) error {
		return each(ctx, maps.Values(w.doubtful), func(ctx context.Context, e *expiry) error {
			expired, err := w.hasExpired(ctx, w.origin, ns, e, w.expiries.seen)
			e.doubtful = !expired
			if _, lacking := errors.AsType[*gapError](err); lacking && e.time() < w.firstPromised() {
				return nil
			}
			return err
		})
	})
	if err != nil {
		return err
	}
	w.changes = slices.DeleteFunc(w.changes, func(pb *kvv1.Change) bool {
		e := w.doubtful[pb]
		delete(w.doubtful, pb)
		return e != nil && e.doubtful
	})
	return nil
}

// deliverAfterExpiry delivers an unordered change, unless an expiry of its key may precede it. Only the ordered stream can tell, so the
// change then waits for that.
func (w *watch) deliverAfterExpiry(c *change) {
	x := w.expiries
	if !w.tracks() || (w.heads && partition.IsReserved(c.Key)) {
		w.deliver(c)
		return
	}
	key := string(c.Key)
	precedes := func(millis int64) bool { return hlc.At(millis) > x.seen && hlc.At(millis) <= c.at }
	waits := len(x.withheld[key]) > 0
	if last := x.ahead[key]; last != nil {
		waits = waits || precedes(last.expiresAt)
	} else {
		for e := x.queue.byKey[key]; e != nil; e = e.next {
			waits = waits || precedes(e.millis)
		}
	}
	if waits {
		x.withheld[key] = append(x.withheld[key], c)
		return
	}
	if c.at > x.seen && (c.expiresAt != 0 || x.ahead[key] != nil) {
		x.ahead[key] = c
	}
	w.deliver(c)
}

// forgetWithheld is called when a watch leaves its shared reader. The next reader repeats these changes, since no watermark has passed them.
func (w *watch) forgetWithheld() {
	if x := w.expiries; x != nil {
		clear(x.withheld)
		clear(x.ahead)
	}
}

// await runs something, and keeps the stream alive meanwhile.
func (w *watch) await(do func(context.Context) error) (err error) {
	ctx, cancel := context.WithCancel(w.stream.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		err = do(ctx)
	}()
	broken := w.awaitDone(done, func() string { return "" })
	cancel()
	<-done
	return cmp.Or(broken, err)
}

// awaitDone keeps the stream alive until a channel is closed. stalled says why that may take long.
func (w *watch) awaitDone(done <-chan struct{}, stalled func() string) error {
	for began := time.Now(); ; {
		err := w.wait(w.stream.Context(), done)
		if err != nil || isClosed(done) {
			return err
		}
		why := stalled()
		if why == "" {
			w.moved = time.Now()
		}
		if time.Since(began) > slowConsumerTimeout {
			w.dropReader()
		}
		_, err = w.current()
		if err = cmp.Or(err, w.keepAlive(why)); err != nil {
			return err
		}
	}
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
