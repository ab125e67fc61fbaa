package feed

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cespare/xxhash/v2"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// This file finds the expiries of values that were written before the position of a watch (rules 23 and 24).

const (
	// maxSearchedVnodes is how many vnodes the watches of a node search at once.
	maxSearchedVnodes = 8
	// touchedBits is the size of the filter for the keys that are written during a search.
	touchedBits = 1 << 20
)

// search runs beside its watch.
type search struct {
	*Service
	origin origin
	keys   selection
	// position is that of the watch when the search began. Later writes are left to the watch, but it may have passed some of those up
	// to newest, and dropped their expiries.
	position, newest hlc.Timestamp
	began            time.Time
	cancel           context.CancelFunc
	// done is closed when found is complete. Until then the search tries again after each failure.
	done    chan struct{}
	failure atomic.Pointer[error]
	// slow has the nodes that have failed. They are asked last.
	slow sync.Map
	mu   sync.Mutex
	// found is guarded by mu.
	found *expiryQueue
	// logsBegin is after when the search has read the logs. It is valid once done is closed.
	logsBegin hlc.Timestamp
	// touched is a Bloom filter of the keys whose changes the watch has passed meanwhile, or nil. touchedAll is set after range tombstones.
	// Only the watch uses them.
	touched    []uint64
	touchedAll bool
}

func (w *watch) newSearch(cancel context.CancelFunc) *search {
	x := w.expiries
	return &search{
		Service: w.Service, origin: x.origin, keys: w.keys.ofUsers(w.rule), position: x.seen, newest: max(x.seen, x.newest), began: time.Now(), cancel: cancel,
		done: make(chan struct{}), found: newExpiryQueue(x.complete, w.expiryRoom),
	}
}

// startSearch begins a search for the expiries that the queue may lack, unless one runs.
func (w *watch) startSearch() {
	x := w.expiries
	if x.search != nil {
		return
	}
	ctx, cancel := context.WithCancel(w.stream.Context())
	s := w.newSearch(cancel)
	x.search, x.queue.limit = s, noDeadline
	w.metrics.searches.Inc()
	w.running.Go(func() {
		if s.run(ctx) == nil {
			close(s.done)
		}
	})
}

// adoptSearch adds the result of a search to the queue, if there is one.
func (w *watch) adoptSearch() {
	x := w.expiries
	s := x.search
	if s == nil || !isClosed(s.done) {
		return
	}
	s.cancel()
	x.search, x.took = nil, time.Since(s.began)
	// The stream may be far ahead of the expiries, so its reader need not meet this gap.
	if needed := max(s.found.from.time(), w.firstPromised()); s.logsBegin >= needed {
		w.expiryErr = &gapError{begins: s.logsBegin, needed: needed}
		return
	}
	x.queue.limit = earlier(x.queue.limit, s.found.limit)
	for _, e := range s.found.heap {
		e.doubtful = e.doubtful || s.isTouched(e.key)
		x.queue.add(e)
	}
	x.complete = x.queue.limit
}

func (s *search) touch(key []byte, all bool) {
	if s.touched == nil {
		s.touched = make([]uint64, touchedBits/64)
	}
	bit := xxhash.Sum64(key) % touchedBits
	s.touched[bit/64] |= 1 << (bit % 64)
	s.touchedAll = s.touchedAll || all
}

func (s *search) isTouched(key string) bool {
	bit := xxhash.Sum64String(key) % touchedBits
	return s.touchedAll || (s.touched != nil && s.touched[bit/64]&(1<<(bit%64)) != 0)
}

// stalled returns why the search does not advance, or "".
func (s *search) stalled() string {
	if err := s.failure.Load(); err != nil {
		return "cannot search for expiries: " + kverror.AsError(*err).Message
	}
	return ""
}

// retry repeats something until it succeeds, or ctx ends.
func (s *search) retry(ctx context.Context, do func(*topology.Topology, *topology.Namespace) error) error {
	for {
		t, ns, err := s.logOf(s.origin)
		if err == nil {
			err = do(t, ns)
		}
		if err == nil {
			s.failure.Store(nil)
			return nil
		}
		s.failure.Store(&err)
		if !chans.Await(ctx, time.After(retryBackoff)) {
			return ctx.Err()
		}
	}
}

// logOf returns the namespace of a log, or errReplaced.
func (s *Service) logOf(o origin) (*topology.Topology, *topology.Namespace, error) {
	t := s.cfg.Fence.Topology()
	ns := t.NamespaceByID(uint32(o.namespace))
	if ns == nil || originOf(t, ns) != o {
		return nil, nil, errReplaced
	}
	return t, ns, nil
}

// run returns nil when the search is complete, or else the error of ctx.
func (s *search) run(ctx context.Context) error {
	var vnodes []uint32
	majority := 0
	err := s.retry(ctx, func(t *topology.Topology, ns *topology.Namespace) error {
		if t.Version < topology.VersionExpiries {
			return s.scan(ctx, t, ns)
		}
		vnodes, majority = s.keys.vnodes(t, ns), quorum.Majority.Need(ns.N)
		return nil
	})
	if err != nil {
		return err
	}
	err = each(ctx, slices.Values(vnodes), func(ctx context.Context, v uint32) error {
		return s.retry(ctx, func(t *topology.Topology, ns *topology.Namespace) error { return s.searchVnode(ctx, t, ns, v) })
	})
	if err != nil {
		return err
	}
	for _, e := range s.found.heap {
		e.confirmed = e.votes.Len() >= majority
		e.doubtful = !e.confirmed
	}
	// Replicas may get recent writes out of order, and the head of a partition may have replaced a row before anybody stored it.
	needed := min(s.position, s.found.from.time()-1)
	span := logSpan{origin: s.origin, keys: s.keys, after: changelog.Before(needed, changelog.LookBack), needed: needed, until: min(s.position, s.found.limit.time())}
	return s.retry(ctx, func(_ *topology.Topology, ns *topology.Namespace) error {
		locks := lockedTimes{rule: ns.Partition}
		begins, err := s.readLog(ctx, ns, span, func(c *change) {
			if c.at <= s.position && !mutant.On("expiry-without-look-back") {
				s.found.apply(c, ns.HasHeads())
				locks.see(c)
			}
		})
		for _, e := range s.found.heap {
			e.doubtful = e.doubtful || e.time() <= begins || locks.covers(e)
		}
		s.logsBegin = begins
		return err
	})
}

// scan takes the place of the search during an upgrade, for the events of Redis. It misses the values that have expired already.
func (s *search) scan(ctx context.Context, t *topology.Topology, ns *topology.Namespace) error {
	for req := (&kvv1.ScanRequest{Namespace: ns.Name, KeysOnly: true}); ; {
		short, cancel := context.WithTimeout(ctx, logCallTimeout)
		page, err := s.cfg.Scan(short, req)
		cancel()
		for _, rec := range page.GetRecords() {
			key, v := rec.GetKey(), rec.GetVersion()
			version := record.Version{Time: hlc.Timestamp(v.GetTimestamp()), Incarnation: v.GetIncarnation(), Changed: int64(v.GetChangedMs())}
			if vnode := t.VnodeOf(ns, key); s.keys.has(vnode, key) && version.Latest() <= s.position {
				s.found.add(&expiry{deadline: deadline{s.cfg.Clock.FromClients(int64(rec.GetExpiresAtMs())), string(key)}, vnode: vnode, version: version})
			}
		}
		if req.ResumeToken = page.GetResumeToken(); len(req.ResumeToken) == 0 {
			return err
		}
	}
}

// searchVnode searches a cover of a vnode, and a majority if it can.
func (s *search) searchVnode(ctx context.Context, t *topology.Topology, ns *topology.Namespace, vnode uint32) (failures error) {
	select {
	case s.searchSlots <- struct{}{}:
		defer func() { <-s.searchSlots }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if err := s.cfg.FlushHeads(ctx, ns, vnode); err != nil {
		return err
	}
	slots, cover := t.Slots(vnode, ns.N), ns.Cover()
	var first, last []int
	for i := range slots {
		slot := (i + int(vnode)) % len(slots)
		node := slots[slot].Read
		if _, slow := s.slow.Load(node); slow && s.cfg.Peers.Alive(node) {
			last = append(last, slot)
		} else if node != 0 && s.cfg.Peers.Alive(node) {
			first = append(first, slot)
		}
	}
	// A log that is too short may lack traces. If no cover of longer ones is left, the watch sends a list.
	var searched, long quorum.Set
	for _, slot := range append(first, last...) {
		if cover.MetBy(long) && searched.Len() >= quorum.Majority.Need(ns.N) {
			break
		}
		node := slots[slot].Read
		begins, err := s.searchReplica(ctx, t, ns, vnode, slot, node)
		if err != nil {
			s.slow.Store(node, true)
			failures = errors.Join(failures, fmt.Errorf("%s: %w", t.NodeName(node), err))
			continue
		}
		searched |= 1 << slot
		if begins < s.found.from.time() {
			long |= 1 << slot
		}
	}
	if !cover.MetBy(searched) {
		return errors.Join(fmt.Errorf("only %d of the %d replicas of a vnode can be read", searched.Len(), len(slots)), failures)
	}
	return nil
}

// searchReplica reads the stored values of a replica, and then its traces. So it misses none that becomes a trace meanwhile. It returns
// when the log begins.
func (s *search) searchReplica(ctx context.Context, t *topology.Topology, ns *topology.Namespace, vnode uint32, slot int, node uint64) (begins hlc.Timestamp, _ error) {
	for _, rows := range []replicav1.Changes_Rows{replicav1.Changes_ROWS_STORED, replicav1.Changes_ROWS_TRACES} {
		start, after := s.keys.start, s.found.from.time()-1
		for more := true; more; {
			s.mu.Lock()
			until := s.found.limit.time()
			s.mu.Unlock()
			res, err := s.call(ctx, t, node, &replicav1.Changes{
				Namespace: ns.ID, Vnodes: []uint32{vnode}, Start: start, End: s.keys.end, After: uint64(after), Until: uint64(until),
				Rows: rows, KeepTraces: true, LimitBytes: pageBytes,
			})
			if err == nil {
				err = s.addFound(ns, slot, res.GetRows())
			}
			if err != nil {
				return 0, err
			}
			for _, b := range res.GetBegins() {
				begins = max(begins, hlc.Timestamp(b))
			}
			if rows == replicav1.Changes_ROWS_STORED {
				start = res.GetNextKey()
				more = len(start) > 0
			} else {
				after = hlc.Timestamp(res.GetCut())
				more = after != 0
			}
		}
	}
	return begins, nil
}

// call sends a call to a node, and waits for the result.
func (s *Service) call(ctx context.Context, t *topology.Topology, node uint64, op *replicav1.Changes) (*replicav1.ChangesResult, error) {
	reply, err := replica.Send(s.cfg.Peers, node, &replicav1.Call{Epoch: t.Epoch, Operation: &replicav1.Call_Changes{Changes: op}}, time.Now().Add(logCallTimeout))(ctx)
	s.refreshTopology(ctx, err, node)
	return reply.GetChanges(), err
}

func (s *search) addFound(ns *topology.Namespace, slot int, rows []*replicav1.Row) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, pb := range rows {
		row, err := changelog.Decode(pb.GetVnode(), hlc.Timestamp(pb.GetTime()), pb.GetKey(), pb.GetContent())
		if err != nil {
			return err
		}
		written := row.Record.Version.Latest()
		if written > s.newest || ns.Partition.Reserves(row.Key) {
			continue
		}
		e := &expiry{deadline: deadline{row.Record.ExpiresAt, string(row.Key)}, vnode: row.Vnode, version: row.Record.Version, byMembers: row.ByMembers && ns.HasHeads()}
		if written <= s.position {
			e.votes = quorum.Set(row.Votes(slot)) & quorum.First(ns.N)
		}
		s.found.add(e)
	}
	return nil
}

// keepTraces returns once a cover of each vnode of the watch keeps traces. A watch gives out no token before.
func (w *watch) keepTraces(ctx context.Context) error {
	t, ns, err := w.logOf(w.origin)
	if err != nil {
		return err
	}
	from := newSources(t, ns, w.keys.vnodes(t, ns))
	type answer struct {
		*source
		keeps bool
	}
	answers, kept := make(chan answer, len(from.byNode)), map[*source]bool{}
	for _, s := range from.byNode {
		w.running.Go(func() {
			var res *replicav1.ChangesResult
			if w.cfg.Peers.Alive(s.node) { // a failure counts as a node that is down
				res, _ = w.call(ctx, t, s.node, &replicav1.Changes{Namespace: ns.ID, Vnodes: s.vnodes, After: 1, Until: 1, Close: 1, KeepTraces: true})
			}
			answers <- answer{s, res.GetKeepsTraces()}
		})
	}
	keeps := func(s *source) bool { return kept[s] }
	for range from.byNode {
		a := <-answers
		kept[a.source] = a.keeps
		if from.everyVnode(keeps, from.isCover) {
			return nil
		}
	}
	return errCannotBegin(from.stallReason(hlc.Max, keeps, from.isCover))
}

// logSpan is a part of the ordered stream of some keys: that after one time, and at least up to another.
type logSpan struct {
	origin       origin
	keys         selection
	after, until hlc.Timestamp
	// The changes up to needed are not worth waiting for a replica that is down.
	needed hlc.Timestamp
	// goesOn, unless it is nil, says whether the span continues after a time from until on.
	goesOn func(hlc.Timestamp) bool
}

func (s logSpan) endsAt(t hlc.Timestamp) bool {
	return t >= s.until && (s.goesOn == nil || !s.goesOn(t))
}

// readLog visits the changes of a span. It skips what the logs no longer have, and returns after when it has visited all.
func (s *Service) readLog(ctx context.Context, ns *topology.Namespace, span logSpan, visit func(*change)) (after hlc.Timestamp, _ error) {
	after = span.after
	for r := (*reader)(nil); after < span.until && (r == nil || !span.endsAt(r.watermark)); {
		if r == nil {
			r = s.newReader(span.origin, ns, span.keys, position{watermark: after, allRead: after})
			r.keysOnly = !ns.HasHeads() // range tombstones and lifespans are in values
		}
		before := r.watermark
		b, err := r.next(ctx, time.Now().Add(closeInterval))
		if gap, lacking := errors.AsType[*gapError](err); lacking {
			r, after = nil, max(gap.begins, r.watermark)
			continue
		}
		if err != nil {
			return 0, err
		}
		for _, c := range b.ordered {
			visit(c)
		}
		if r.watermark > before {
			continue
		}
		if begins := min(r.latestBeginning(), span.needed); begins > r.watermark && !r.allResponsive(r.drainedAt) {
			r, after = nil, begins
		} else if why := r.stalled(); why != "" {
			return 0, kverror.Errorf(codes.Unavailable, kverror.ReasonNotEnoughReplicas, "%s", why)
		}
	}
	return after, nil
}
