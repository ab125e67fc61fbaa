package feed

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

const (
	// maxAttachLag is how far behind a watch may be to try to attach to the shared reader.
	maxAttachLag = changelog.MaxLag + sharedRetention
	// maxFuture is how far ahead of this node's clock a watch may begin.
	maxFuture = 10 * time.Second
	// batchDelayPerWatch makes the watches of a busy shared reader wait for more changes, in proportion to their number. The cost is in the
	// number of messages, so a thousand watches cost little more than ten.
	batchDelayPerWatch = 100 * time.Microsecond
	maxBatchDelay      = 250 * time.Millisecond
)

type watch struct {
	*Service
	req       *kvv1.WatchRequest
	namespace string
	keys      selection
	inOrder   bool
	// labels is set if the watch shows only the labels of compound values, and none of their pages.
	labels bool
	// heads is set if the namespace has them, and so may have large programs.
	heads bool
	rule  partition.Rule
	spans spans
	// cleared is set once the watch has met range tombstones for which it needs a list. listedClearing has them while it sends that.
	cleared, listedClearing *change
	// until is the time of the last change to deliver.
	until hlc.Timestamp
	resumeToken
	// preview is nil while the position is that of a cover.
	preview *preview
	// shared is nil until the watch is within maxAttachLag.
	shared *sharedReader
	// own is the catch-up reader, or nil. It holds one of Service.catchUpSlots. A timer may take it away: see transmit.
	own          atomic.Pointer[reader]
	catchUpBegan time.Time
	// ticket is nil unless the watch waits for a catch-up reader.
	ticket *ticket
	// expiries is nil unless the watch delivers them. expiryErr is why it cannot, which the next send returns.
	expiries  *expiries
	expiryErr error
	// expiriesListed is the position of the last list. Expiries up to then are delivered only as far as the replicas still know them.
	expiriesListed hlc.Timestamp
	// doubtful has the unsent expiries that have to be verified.
	doubtful map[*kvv1.Change]*expiry
	sender
	status struct {
		sync.Mutex
		*kvv1.WatchStatus
		watermark hlc.Timestamp
	}
}

// Watch implements kvv1.FeedServiceServer.
func (s *Service) Watch(r *kvv1.WatchRequest, stream grpc.ServerStreamingServer[kvv1.WatchResponse]) error {
	ctx := stream.Context()
	w := &watch{Service: s, req: r, namespace: cmp.Or(r.GetNamespace(), topology.DefaultNamespace), until: hlc.Max}
	w.stream, w.moved, w.sent = stream, time.Now(), time.Now()
	if err := w.check(ctx); err != nil {
		return err
	}
	leave, err := s.addWatch(ctx, w)
	if err != nil {
		return err
	}
	defer leave()
	defer w.detach()
	defer w.endExpiries()
	if err = w.begin(ctx); err == nil && r.GetPeek() {
		if complete, err := w.peek(ctx); complete || err != nil {
			return err
		}
	}
	for {
		if err == nil {
			err = w.follow(ctx)
		}
		gap, lacking := errors.AsType[*gapError](err)
		switch {
		case err == errCleared:
			err = w.listAfterClearing(ctx)
		case lacking && r.GetNoList():
			return w.tooOld(gap)
		case lacking:
			err = w.sendSnapshot(ctx, "log_too_short")
		case err == errReplaced && w.origin == origin{} && r.GetNoList():
			return kverror.Errorf(codes.FailedPrecondition, kverror.ReasonTokenTooOld,
				"the token follows a list that was incomplete, because replicas were out of reach. Without --no-list, all present records are sent first")
		case err == errReplaced && w.origin == origin{}:
			err = w.sendSnapshot(ctx, "incomplete")
		case err == errReplaced && r.GetNoList():
			if _, _, err := w.lookUp(); err != nil {
				return err
			}
			return kverror.Errorf(codes.FailedPrecondition, kverror.ReasonTokenTooOld,
				"namespace %s has been replaced or recovered, or its feed was off meanwhile. Without --no-list, all present records are sent first", w.namespace)
		case err == errReplaced:
			err = w.sendSnapshot(ctx, "replaced")
		default:
			return err
		}
	}
}

func (w *watch) timeText(t hlc.Timestamp) string {
	return time.UnixMilli(w.cfg.Clock.ForClients(t.Millis())).UTC().Format("Jan 2 15:04:05 MST")
}

func (w *watch) tooOld(gap *gapError) error {
	return kverror.Errorf(codes.FailedPrecondition, kverror.ReasonTokenTooOld,
		"the log reaches back to %s, and the watch needs the changes since %s. Without --no-list, all present records are sent first", w.timeText(gap.begins), w.timeText(gap.needed)).
		With("begins_ms", w.cfg.Clock.ForClients(gap.begins.Millis()))
}

func badField(field, format string, args ...any) error {
	return kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, format, args...).With("field", field)
}

// check validates the request, and records what it asks for.
func (w *watch) check(ctx context.Context) error {
	r := w.req
	if err := w.mayServe(); err != nil {
		return err
	}
	for field, b := range map[string][]byte{"prefix": r.GetPrefix(), "start": r.GetStart(), "end": r.GetEnd()} {
		if len(b) > topology.MaxKeyBytes+1 {
			return badField(field, "%s has %d bytes: the limit is %d", field, len(b), topology.MaxKeyBytes)
		}
	}
	switch token, timed := len(r.GetToken()) > 0, r.GetFromMs() != 0; {
	case token && timed || r.GetFromStart() && (token && !r.GetExpiries() || timed):
		return badField("token", "a watch begins at a token, at a time or with all records, and not at several of these")
	case r.GetPeek() && (r.GetUntilMs() == 0 || !token && !timed):
		return badField("peek", "a peek needs until_ms, and a token or a time at which it begins")
	case r.GetPeek() && r.GetExpiries():
		return badField("peek", "a peek has no expiries")
	case r.GetUntilNow() && r.GetUntilMs() == 0:
		return badField("until_now", "until_now needs until_ms")
	case r.GetShare() >= max(1, r.GetShares()):
		return badField("share", "there is no share %d of %d: the first has number 0", r.GetShare(), r.GetShares())
	case timed && r.GetUntilMs() != 0 && r.GetUntilMs() < r.GetFromMs():
		return badField("until_ms", "the watch would end before it begins")
	case timed && w.fromClients(r.GetFromMs()) > w.now()+hlc.At(maxFuture.Milliseconds()):
		return badField("from_ms", "the watch would begin in the future: begin now, or at an earlier time")
	}
	w.keys = selection{start: r.GetPrefix(), end: record.PrefixEnd(r.GetPrefix()), share: r.GetShare(), shares: r.GetShares()}
	if string(r.GetStart()) > string(w.keys.start) {
		w.keys.start = r.GetStart()
	}
	if end := r.GetEnd(); len(end) > 0 && (len(w.keys.end) == 0 || string(end) < string(w.keys.end)) {
		w.keys.end = end
	}
	w.inOrder = r.GetInOrder() || r.GetUntilMs() != 0 || (r.GetExpiries() && !r.GetUnorderedExpiries())
	if r.GetUntilMs() != 0 {
		w.until = hlc.At(w.fromClients(r.GetUntilMs()).Millis()+1) - 1
	}
	// The client may have created the namespace, or turned its feed on, a moment ago.
	short, cancel := context.WithTimeout(ctx, closeInterval)
	defer cancel()
	if err := w.cfg.Refresh(short, r.GetEpoch(), 0); err != nil {
		return kverror.Errorf(codes.Unavailable, kverror.ReasonEpochAhead, "this node cannot fetch the client's epoch %s: %s", topology.EpochString(r.GetEpoch()), err)
	}
	if _, _, err := w.lookUp(); err != nil {
		_ = w.cfg.Refresh(short, w.cfg.Fence.Topology().Epoch+1, 0) // begin says what is missing
	}
	return nil
}

func (w *watch) fromClients(millis uint64) hlc.Timestamp {
	return hlc.At(w.cfg.Clock.FromClients(int64(min(millis, 1<<47))))
}

func (w *watch) mayServe() error { return cmp.Or(w.cfg.Refuse(), w.cfg.Clock.CheckOffset()) }

// lookUp returns the namespace that has the name now, if it has a feed.
func (w *watch) lookUp() (*topology.Topology, *topology.Namespace, error) {
	t := w.cfg.Fence.Topology()
	switch ns := t.Namespace(w.namespace); {
	case !t.Formed():
		return nil, nil, kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "the ring has not formed yet")
	case ns == nil:
		return nil, nil, kverror.AsError(topology.ErrNamespaceNotFound(w.namespace))
	case !ns.Feed.On():
		return nil, nil, kverror.AsError(t.ErrFeedOff(w.namespace))
	default:
		return t, ns, nil
	}
}

// current returns the namespace, or errReplaced if the position is of another log.
func (w *watch) current() (*topology.Namespace, error) {
	t, ns, err := w.lookUp()
	if err == nil && originOf(t, ns) != w.origin {
		err = errReplaced
	}
	return ns, cmp.Or(err, w.mayServe())
}

func (w *watch) setOrigin(t *topology.Topology, ns *topology.Namespace) {
	w.origin, w.heads, w.labels, w.spans = originOf(t, ns), ns.HasHeads(), ns.HasHeads() && !w.req.GetRaw(), spans{}
	w.rule = ns.Partition
}

// begin gives the watch its first position.
func (w *watch) begin(ctx context.Context) error {
	t, ns, err := w.lookUp()
	if err != nil {
		return err
	}
	w.owner = ownerOf(t, w.namespace, w.req)
	w.setOrigin(t, ns)
	if w.req.GetExpiries() && w.inOrder {
		if err := t.NeedVersion(topology.VersionExpiries, "a watch of expiries"); err != nil {
			return kverror.AsError(err)
		}
	}
	switch {
	case w.req.GetFromStart() && len(w.req.GetToken()) == 0:
		return w.sendSnapshot(ctx, "asked")
	case w.req.GetFromMs() != 0:
		at := max(w.fromClients(w.req.GetFromMs()), 1) - 1
		w.position = position{watermark: at, allRead: at}
		return w.beginExpiries(at)
	case len(w.req.GetToken()) == 0:
		return w.beginNow(ctx, ns)
	}
	given, err := decodeToken(w.req.GetToken())
	switch ahead := w.now() + hlc.At(maxFuture.Milliseconds()); {
	case err != nil:
		return err
	case given.owner != w.owner:
		return kverror.Errorf(codes.InvalidArgument, kverror.ReasonTokenForeign, "the token belongs to another cluster, or to other keys: watch the keys that it was made for, or begin again without it")
	case given.since > t.Epoch || given.watermark > ahead:
		return kverror.Errorf(codes.Unavailable, kverror.ReasonEpochAhead, "the token is newer than the topology or the clock of this node")
	}
	w.resumeToken = given
	if err := w.beginExpiries(given.watermark); err != nil || !w.req.GetFromStart() {
		return err
	}
	return w.sendSnapshot(ctx, "asked")
}

// beginNow attaches at the end of the shared reader, and stays attached for as long as it can.
func (w *watch) beginNow(ctx context.Context, ns *topology.Namespace) error {
	asked := w.now()
	if err := w.beginExpiries(asked); err != nil {
		return err
	}
	for {
		if w.shared == nil {
			w.shared = w.acquireShared(w.sharedKey(false), ns)
		}
		state, changed, ok := w.shared.state()
		if state.needsPreview {
			w.beginPreview(resumeToken{}, state.stalled)
			continue
		}
		if s, at := w.shared.cursorAtEnd(); s != (cursor{}) {
			if w.position, w.due = at, true; w.preview != nil {
				if w.preview.held = w.resumeToken; w.inOrder { // it only needs a position at which to wait
					w.endPreview()
					return nil
				}
			}
			s.asked = asked
			return w.streamLive(ctx, s)
		}
		if !ok {
			w.detach()
			changed = nil
		}
		if _, err := w.current(); err != nil {
			return err
		}
		if err := cmp.Or(errCannotBegin(state.stalled), w.wait(ctx, changed), w.keepAlive("")); err != nil {
			return err
		}
	}
}

func (w *watch) sharedKey(gathers bool) sharedKey {
	return sharedKey{w.origin, w.preview != nil, gathers}
}

func (w *watch) detach() {
	if w.shared != nil {
		w.releaseShared(w.shared)
		w.shared = nil
	}
}

// wait returns when a channel is closed, or after closeInterval.
func (w *watch) wait(ctx context.Context, changed <-chan struct{}) error {
	timer := time.NewTimer(closeInterval)
	defer timer.Stop()
	select {
	case <-ctx.Done():
	case <-changed:
	case <-timer.C:
	}
	return ctx.Err()
}

// follow delivers the changes after the position, from the shared reader if that has them and otherwise from a catch-up reader. It returns
// nil at the end of the watch.
func (w *watch) follow(ctx context.Context) error {
	defer w.endCatchUp()
	for !w.ended() {
		ns, err := w.current()
		if err != nil {
			return err
		}
		if s := w.attach(ns); s != (cursor{}) {
			w.endCatchUp()
			err = w.streamLive(ctx, s)
		} else {
			err = w.catchUp(ctx, ns)
		}
		if err != nil {
			return err
		}
	}
	w.due = true
	return w.flush("")
}

// attach returns a cursor of the shared reader, or the zero cursor if the watch has to catch up first.
func (w *watch) attach(ns *topology.Namespace) cursor {
	if w.shared != nil {
		if _, _, running := w.shared.state(); !running {
			w.detach()
		}
	}
	if w.since(w.watermark) > maxAttachLag || w.until < w.now() {
		w.detach()
		return cursor{}
	}
	if w.shared == nil {
		w.shared = w.acquireShared(w.sharedKey(w.inOrder), ns)
	}
	if s := w.shared.cursorAt(w.position, w.inOrder); !w.shared.placedEarlier(w.watermark) {
		return s
	}
	return cursor{}
}

// streamLive delivers the changes of the shared reader. It returns nil when the watch needs another reader, or has reached its end.
func (w *watch) streamLive(ctx context.Context, s cursor) error {
	from, skipped := w.watermark, false
	defer w.forgetWithheld()
	for !w.ended() {
		ns, err := w.current()
		if err != nil {
			return err
		}
		batches, before, state, changed, ok := w.shared.batchesFrom(s.next)
		if !ok || s.asked == 0 && before.watermark < from && w.shared.placedEarlier(from) {
			return nil
		}
		for _, b := range batches {
			if !w.inOrder {
				w.addUnordered(b, s, from)
			} else if w.addAll(w.selected(b.ordered, s, from)) {
				return w.flush(state.stalled)
			}
			if s.next >= s.lateFrom && b.watermark >= w.watermark {
				skipped = skipped || w.skippedLogsReadBy(before)
				if w.watermark, w.baseline = b.watermark, max(w.baseline, b.baseline); !skipped {
					w.allRead = max(w.allRead, b.allRead)
				}
			}
			before, s.next = b.position, s.next+1
		}
		w.due = w.due || w.inOrder && len(w.changes) > 0 // shows the client that the last transaction is whole
		w.hurry(ns)
		if err := w.flush(state.stalled); err != nil || w.switchPreview(ctx, state) || skipped && state.allResponsive {
			return err
		}
		if delay := min(time.Duration(w.watching())*batchDelayPerWatch, maxBatchDelay); delay > 2*time.Millisecond && changed != closedChannel {
			time.Sleep(delay)
		}
		if err := w.wait(ctx, changed); err != nil {
			return err
		}
	}
	return nil
}

// selected returns those changes of the next batch that are for a watch which has attached at a watermark.
func (w *watch) selected(changes []*change, s cursor, attachedAt hlc.Timestamp) (out []*change) {
	for _, c := range s.wanted(changes) {
		if (w.keys.has(c.vnode, c.Key) || (w.isLock(c) || w.isClearing(c)) && w.keys.hasVnode(c.vnode)) && s.delivers(c, attachedAt) {
			out = append(out, c)
		}
	}
	return out
}

// addUnordered adds the next batch to an unordered watch. Its expiries follow from the ordered changes.
func (w *watch) addUnordered(b batch, s cursor, attachedAt hlc.Timestamp) {
	for _, c := range w.selected(b.unordered, s, attachedAt) {
		w.deliverAfterExpiry(c)
	}
	if w.tracks() {
		for _, c := range w.selected(b.ordered, s, attachedAt) {
			w.track(c)
		}
	}
}
