package feed

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

const (
	// closeInterval is the longest step by which closed timestamps advance.
	closeInterval = 500 * time.Millisecond
	// A reader that holds aheadBytes asks only those nodes that it waits for.
	aheadBytes = 4 << 20
	// closedOnlyFor is how long a reader reads only closed rows, once the open ones have exceeded Config.SharedReaderBytes.
	closedOnlyFor  = 10 * time.Second
	logCallTimeout = 5 * time.Second
	retryBackoff   = 250 * time.Millisecond
	// gatherInterval is how long rows gather in a log while nobody needs them before they are closed. A call for each would take as many
	// messages as its write has.
	gatherInterval = 50 * time.Millisecond
)

// pageBytes is what one node is asked for.
var pageBytes = uint32(metamorphic.Limit("feed.pageBytes", 512<<10, 16<<10))

// errReplaced: the namespace has another log by now, or none.
var errReplaced = errors.New("the log of the namespace was replaced")

// gapError says that the logs lack changes after a position.
type gapError struct{ begins, needed hlc.Timestamp }

func (e *gapError) Error() string {
	return fmt.Sprintf("the log begins at %s, after %s", e.begins, e.needed)
}

// reader reads the logs of some keys from a position on. One goroutine uses it. It has one call under way for each node.
//
// Invariant WatchMissesNothing: when next returns a position, every acknowledged write up to its watermark has been returned. A preview
// reader does not keep it.
type reader struct {
	*Service
	origin   origin
	keys     selection
	keysOnly bool
	// preview says that the reachable logs are enough: see preview.go.
	preview bool
	// unordered says that the consumer needs only batch.unordered, in any order, and as fast as possible.
	unordered bool
	// follow says that rows are read as they arrive, and not only once they are closed. It does not hold before followAgainAt.
	follow        bool
	followAgainAt time.Time
	// gathers says that it follows with pauses of gatherInterval.
	gathers bool

	position
	// fresh says that the position has no baseline from the logs yet, and is not closed yet.
	fresh bool
	// read is the time up to which rows have been evaluated. The consumer already has those up to began, or does not need them.
	read, began hlc.Timestamp
	// gap says that not all logs were read after position.allRead.
	gap bool

	*sources
	replies chan reply
	// drainedAt is when the reader last handled all replies. Lookups may take long, so slow nodes are detected by this time.
	drainedAt time.Time
	rows      rowSet
	emitter
	// These are for conditional namespaces. carriedUntil is the greatest changelog.Step.CarriedUntil so far.
	sequencer    changelog.Sequencer
	carriedLocks carriedLocks
	carriedUntil hlc.Timestamp
	// failure is why rows could not be evaluated. It is tried again at retryAt.
	failure error
	retryAt time.Time
}

type reply struct {
	source *source
	call   *replicav1.Changes
	// assured is what the log had to close when the call was sent.
	assured hlc.Timestamp
	result  *replicav1.ChangesResult
	err     error
}

type batch struct {
	// unordered has the changes for watches that deliver them as they happen, ordered those up to the new watermark.
	unordered, ordered []*change
	position
}

func (s *Service) newReader(o origin, ns *topology.Namespace, keys selection, from position) *reader {
	r := &reader{Service: s, origin: o, keys: keys, position: from, read: from.watermark, began: from.watermark, gap: from.allRead < from.watermark}
	if ns.Conditional {
		r.read = changelog.Before(from.watermark, changelog.LookBack)
		r.sequencer.Began = from.watermark
	}
	r.emitter = newEmitter(s.cfg.Clock)
	return r
}

// untilNextPoll returns how long it is until a node may have to be asked.
func (r *reader) untilNextPoll() time.Duration {
	wait := min(r.untilNextClose(), retryBackoff)
	for _, s := range r.byNode {
		if s.asked.IsZero() && !s.next.IsZero() {
			wait = min(wait, time.Until(s.next))
		}
	}
	return wait
}

// next returns once there are changes or the position has moved, or at a deadline. Errors are errReplaced, a gapError, or that of ctx.
func (r *reader) next(ctx context.Context, deadline time.Time) (b batch, _ error) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for before, fresh := r.position, r.fresh; ; {
		for r.drainedAt = time.Now(); len(r.replies) > 0; {
			r.handleReply(ctx, <-r.replies)
		}
		if err := r.applyTopology(); err != nil {
			return b, err
		}
		r.pollSources()
		r.emitQuorumAcked(&b)
		again, err := r.advance(ctx, &b)
		progressed := len(b.unordered)+len(b.ordered) > 0 || r.position != before || r.fresh != fresh
		if b.position = r.position; err != nil || progressed || !time.Now().Before(deadline) {
			return b, err
		}
		if again {
			continue
		}
		timer.Reset(min(r.untilNextPoll(), time.Until(deadline)))
		select {
		case <-ctx.Done():
			return b, ctx.Err()
		case <-timer.C:
		case a := <-r.replies:
			r.handleReply(ctx, a)
		}
	}
}

// applyTopology restarts the reading of all logs if a new topology has other sources.
func (r *reader) applyTopology() error {
	if r.sources != nil && r.cfg.Fence.Topology() == r.topology {
		return nil
	}
	t, ns, err := r.logOf(r.origin)
	if err != nil {
		return err
	}
	if r.sources != nil && r.unchangedIn(t, ns) {
		r.topology, r.namespace = t, ns
		return nil
	}
	if mutant.On("feed-first") && r.sources != nil {
		r.gap = false
	}
	r.restart(t, ns)
	return nil
}

// restart forgets the rows that have not been evaluated. Replies to earlier calls go to a channel that nobody reads.
func (r *reader) restart(t *topology.Topology, ns *topology.Namespace) {
	r.sources = newSources(t, ns, r.keys.vnodes(t, ns))
	r.replies, r.rows = make(chan reply, len(r.byNode)), rowSet{}
	if r.unordered && !ns.Conditional {
		r.rows.passed = map[record.Version]struct{}{}
	}
}

// following reports whether rows are read before they are closed.
func (r *reader) following() bool { return r.follow && !time.Now().Before(r.followAgainAt) }

// pollSources sends a call to each node that has none and may have something new.
func (r *reader) pollSources() {
	if r.rows.bytes > r.cfg.SharedReaderBytes && r.following() {
		r.followAgainAt = time.Now().Add(closedOnlyFor)
		r.restart(r.topology, r.namespace)
	}
	now, closing, traced := time.Now(), r.wantedClosed(), r.isTraced(r.origin)
	if r.follow && !r.following() && r.read < changelog.Before(r.assuredClosed(r.namespace), closedOnlyFor/2) {
		r.followAgainAt = now.Add(closeInterval) // not before it has caught up
	}
	for _, s := range r.byNode {
		if !s.asked.IsZero() || now.Before(s.next) {
			continue
		}
		s.next = time.Time{}
		op := &replicav1.Changes{
			Namespace: r.namespace.ID, Vnodes: s.vnodes, OtherVnodes: s.moving, Start: r.keys.start, End: r.keys.end, KeysOnly: r.keysOnly,
			After: uint64(max(s.through, r.read)), Close: uint64(closing), LimitBytes: pageBytes, SkippedSites: r.keys.skippedSites, KeepTraces: traced,
		}
		if r.unordered {
			op.LimitBytes = aheadBytes
		}
		switch {
		case r.following() && len(s.vnodes) > 0 && s.unread != 0:
			op.After = uint64(s.unread)
		case r.following() && len(s.vnodes) > 0:
			op.Follow, op.Cursor = true, s.followCursor
			if s.followCursor != 0 && s.isReadFor(closing) {
				op.WaitMs = uint32(r.untilNextClose().Milliseconds())
			}
		case s.isReadFor(closing) || s.through > r.read && r.rows.bytes > aheadBytes:
			continue
		default:
			op.Until, s.followCursor, s.unread = uint64(closing), 0, 0
			if s.span != 0 {
				op.Until = min(op.Until, op.After+uint64(s.span))
			}
		}
		r.send(s, op, now)
	}
}

func (r *reader) send(s *source, op *replicav1.Changes, now time.Time) {
	s.asked = now
	replies, assured := r.replies, r.assuredClosed(r.namespace)
	done := func(answer *replicav1.Reply, err error) { replies <- reply{s, op, assured, answer.GetChanges(), err} }
	err := errDown
	if r.cfg.Peers.Alive(s.node) {
		err = r.cfg.Peers.Go(s.node, &replicav1.Call{Epoch: r.topology.Epoch, Operation: &replicav1.Call_Changes{Changes: op}}, now.Add(logCallTimeout), done)
	}
	if err != nil {
		done(nil, err)
	}
}

var (
	errDown      = errors.New("the node is down")
	errSlowClock = errors.New("the clock of the node is behind")
)

func (r *reader) handleReply(ctx context.Context, a reply) {
	s, res, err := a.source, a.result, a.err
	if err == nil && hlc.Timestamp(res.GetClosed()) < min(hlc.Timestamp(a.call.GetClose()), a.assured) {
		err = errSlowClock
	}
	if err == nil {
		err = r.rows.add(res.GetRows(), r.read)
	}
	if s.asked, s.failure = (time.Time{}), err; err != nil {
		s.followCursor, s.unread, s.next = 0, 0, time.Now().Add(retryBackoff)
		r.refreshTopology(ctx, err, s.node)
		return
	}
	if len(res.GetBegins()) > 0 {
		s.begins = res.GetBegins()
	}
	for _, begins := range res.GetBegins() {
		if r.fresh {
			r.baseline = max(r.baseline, hlc.Timestamp(begins))
		}
	}
	if s.unread == 0 { // rows that arrive from here on may be missing in later pages, and come with this cursor
		s.followCursor, s.closed = res.GetCursor(), hlc.Timestamp(res.GetClosed())
		s.wanted = hlc.Timestamp(a.call.GetClose())
	}
	if r.unordered && a.call.GetUntil() != 0 {
		s.adaptSpan(a.call, res)
	}
	switch cut := hlc.Timestamp(res.GetCut()); {
	case cut == 0 && a.call.GetUntil() != 0:
		s.through = min(hlc.Timestamp(a.call.GetUntil()), s.closed)
	case cut == 0:
		s.through, s.unread = s.closed, 0
	case cut <= s.closed:
		s.through, s.followCursor = cut, 0
	default:
		s.through, s.unread = s.closed, cut
	}
	if r.gathers && a.call.GetWaitMs() > 0 && s.isReadFor(r.wantedClosed()) {
		s.next = time.Now().Add(min(gatherInterval, r.untilNextClose()))
	}
}

// refreshTopology fetches the topology if a node has failed because it has a newer one.
func (s *Service) refreshTopology(ctx context.Context, err error, node uint64) {
	if epoch := kverror.NewerEpoch(err); epoch > s.cfg.Fence.Topology().Epoch {
		ctx, cancel := context.WithTimeout(ctx, closeInterval)
		defer cancel()
		_ = s.cfg.Refresh(ctx, epoch, node) // the next call fails again
	}
}

// live reports whether all nodes that answer send their rows as they arrive.
func (r *reader) live() bool {
	for _, s := range r.byNode {
		if s.responsive(r.drainedAt) && len(s.vnodes) > 0 && (s.followCursor == 0 || s.unread != 0) {
			return false
		}
	}
	return true
}

func (r *reader) answers(s *source) bool { return s.responsive(r.drainedAt) }

// enough reports whether the reader can continue with the logs of some slots.
func (r *reader) enough(logs quorum.Set) bool {
	if r.preview {
		return r.worthPreview(logs)
	}
	return r.isCover(logs)
}

// advance evaluates the rows that enough logs have closed, and then those that were skipped. again says that there is more to do at once.
func (r *reader) advance(ctx context.Context, b *batch) (again bool, _ error) {
	from, now := r.neededAfter(), r.drainedAt
	if begins := r.coveredFrom(r.isCover); begins > from {
		return false, &gapError{begins, r.watermark}
	}
	if r.preview {
		if r.rows.maxNeed = r.previewNeed(); r.rows.maxNeed == 0 {
			return false, nil
		}
	}
	to, all := r.through(from, r.enough)
	// A fresh reader that holds many rows from before its position has to evaluate them, or it would never ask for the rest.
	if r.fresh = r.fresh && to < r.watermark; r.fresh && r.rows.bytes <= aheadBytes || now.Before(r.retryAt) {
		return false, nil
	}
	// A node that is a moment behind is waited for. Otherwise its rows would have to be read again.
	for _, s := range r.byNode {
		if s.responsive(now) {
			to = min(to, s.through)
		}
	}
	var err error
	switch {
	case to > r.read:
		// Consumers skip older versions of a deleted key until a watermark has passed the deletion, so one has to come in between.
		closed := min(to, r.wantedClosed())
		to = min(r.settledUpTo(closed), r.rows.firstRegression(r.cfg.Clock.Now())-1)
		err = r.advanceWatermark(ctx, to, closed, all < to && !r.preview, b)
	case r.gap && r.allResponsive(now) && r.read >= r.watermark:
		err = r.rereadSkipped(ctx, b)
		again = err == nil
	default:
		return false, nil
	}
	if _, lacking := err.(*gapError); lacking {
		return false, err
	}
	if r.failure = err; err != nil {
		r.retryAt = time.Now().Add(retryBackoff)
	}
	return again, ctx.Err()
}

// stalled returns why the watermark does not advance, or "" if it does.
func (r *reader) stalled() string {
	if r.sources == nil {
		return ""
	}
	if r.since(r.watermark) < changelog.MaxLag+2*slowNodeTimeout { // other failures may pass in a moment
		for _, s := range r.byNode {
			if s.failure == errDown {
				return r.stallReason(r.neededAfter(), func(s *source) bool { return s.failure != errDown }, r.enough)
			}
		}
		return ""
	}
	if why := r.stallReason(r.neededAfter(), r.answers, r.enough); why != "" {
		return why
	}
	if r.failure != nil {
		return kverror.AsError(r.failure).Message
	}
	return ""
}
