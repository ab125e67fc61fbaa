package coordinator

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/scantoken"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/admission"
	"github.com/kvasirdb/kvasir/internal/node/coordinator/request"
	"github.com/kvasirdb/kvasir/internal/node/fairshare"
	"github.com/kvasirdb/kvasir/internal/node/labels"
	"github.com/kvasirdb/kvasir/internal/node/snapshot"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/slowlog"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// Limits of one page of a scan. For each page, replicas search every vnode in every level of their stores, which costs as much as
// reading a few thousand small records, and more in a larger store. So pages grow: each may have as many records as all before it.
// Programs rely on a usual page fitting into a batch. Only a few pages at a time may be large, since small records take several times
// their size in memory.
const (
	usualPageRecords = maxBatchOperations
	usualPageBytes   = 1 << 20
	largePageRecords = 40_000
	largePageBytes   = 2 << 20
	maxLargePages    = 2
)

var firstPageRecords = metamorphic.Limit("coordinator.firstPageRecords", 1000, 8)

// Scan returns one page of a namespace's records in key order. Each record is what a quorum read of its
// key would have returned at some moment during the scan, unless a snapshot is read. In a conditional namespace, a page within a partition is
// one moment.
func (c *Coordinator) Scan(ctx context.Context, r *kvv1.ScanRequest) (*kvv1.ScanResponse, error) {
	return c.scanPage(ctx, r, false)
}

// ScanForFeed is Scan for the snapshot of a watch or a link.
func (c *Coordinator) ScanForFeed(ctx context.Context, r *kvv1.ScanRequest) (*kvv1.ScanResponse, error) {
	return c.scanPage(ctx, r, true)
}

func (c *Coordinator) scanPage(ctx context.Context, r *kvv1.ScanRequest, forFeed bool) (_ *kvv1.ScanResponse, err error) {
	unmetered := forFeed || (r.GetRaw() && slowlog.CollectorOf(ctx) == nil) // the raw scans that come through no gateway are backups
	run, a := c.ownGoroutine(ctx), new(admitting(admission.Demand{Kind: admission.Scan, Verb: "scan", Key: r.GetPrefix(), Keys: 1, Unmetered: unmetered, MemoryBytes: usualPageBytes}))
	if err := a.begin(run, r, Limits{Arrived: time.Now()}); err != nil {
		return nil, err
	}
	defer func() { a.end(err) }()
	_, ns, err := c.namespaceRetry(run, r.GetNamespace())
	if err != nil {
		return nil, err
	}
	spec, err := c.quorumOf("read_quorum", r.GetReadQuorum(), ns)
	if err != nil {
		return nil, err
	}
	if err := c.cfg.Clock.CheckOffset(); err != nil {
		return nil, err
	}
	group, r := splitGroup(r)
	s, err := c.newScan(run, r, ns, spec)
	if err != nil {
		return nil, err
	}
	s.forFeed = forFeed
	if r.GetByVnodes() {
		defer s.keepToGroup(group)()
	}
	scans := c.scans
	if s.head != nil { // it takes about as long as a few gets, so it waits for its turn
		scans = c.partitionScans
	}
	if s.head != nil || c.Admission.Spares(ns) {
		if err := scans.Acquire(ctx, 1); err != nil {
			return nil, err
		}
	} else if !scans.TryAcquire(1) {
		c.metrics.refused.Inc()
		return nil, admission.Overloaded(maxScans, "it serves %d scans, the most that it accepts", maxScans)
	}
	defer scans.Release(1)
	if r.GetLargePages() && s.returned > usualPageRecords && c.largePages.TryAcquire(1) {
		defer c.largePages.Release(1)
		s.room, s.roomBytes = int(min(s.returned, largePageRecords)), largePageBytes
	}
	if err := s.read(); err != nil {
		return nil, err
	}
	if err := labels.Check(r.GetLabels(), s.page.Records...); err != nil {
		return nil, err
	}
	if err := c.observeTimestamp(run, s.newest); err != nil {
		return nil, err
	}
	a.ReplyBytes = s.page.SizeVT()
	return s.page, nil
}

func (s *scan) read() error {
	takesSnapshot := s.req.GetTakeSnapshot() && s.decided && !s.done && s.c.cfg.Fence.Topology().CheckSnapshots(s.ns) == nil
	switch {
	case s.req.GetSnapshot() != 0:
		return s.readKeptSnapshot(s.req.GetSnapshot())
	case takesSnapshot && s.forFeed: // the snapshot of a standby's view may be older than the position of the watch
		return s.readNewSnapshot()
	case takesSnapshot:
		return s.readFirstPage()
	case s.done || !s.decided || !s.ns.HasHeads():
	case s.head != nil:
		return s.readPartition(s.head)
	case s.returned == 0 && !mutant.On("scan-without-flush"): // the first page, or one that a user asks for much later
		if err := s.flushHeads(s.ns); err != nil {
			return err
		}
	}
	return s.readPage()
}

func (s *scan) readPage() error {
	for s.late = time.Now().Add(time.Until(s.run.deadline) / 2); !s.done; {
		if err := retryOnStaleEpoch(s.run, s.round); err != nil {
			return err
		}
	}
	return nil
}

// scan is the state of one page.
type scan struct {
	c    *Coordinator
	run  *run
	req  *kvv1.ScanRequest
	spec quorum.Spec
	mode topology.ReadRepair
	ns   *topology.Namespace
	// fallback applies where too few slots are live for spec.
	fallback kvv1.Fallback
	// vnodes are those that may have keys of the range, in order. head is set if these share a partition.
	vnodes []uint32
	head   []byte
	// digests is set while the replicas of a partition are expected to agree, so that only one sends its records.
	digests bool
	// heads is set if the scan lists open heads in order to flush them.
	heads bool
	// The range is [start, end). last is the last key that this page has read, or nil.
	start, end, last []byte
	// returned also counts the records of earlier pages.
	returned uint64
	// room is how many records the page may have, roomBytes their size, and bytes the size of those that it has.
	room      int
	roomBytes int
	bytes     int
	nowMilli  int64
	failed    []uint64 // nodes that did not answer this scan
	newest    hlc.Timestamp
	page      *kvv1.ScanResponse
	// late is when the page ends with what it has. Most of what it reads may be deleted, or differ between
	// replicas and have to be read again key by key.
	late time.Time
	// decided is as in getRequest.
	decided bool
	// spare is where the next records of the page are put.
	spare []scanRecord
	// visit, if it is set, gets all records instead of the page, also dead ones.
	visit func(key []byte, rec record.Record)
	done  bool
	// settles is set for SettleNamespace, and forFeed for ScanForFeed.
	settles, forFeed bool
	// snapshot is nil unless one is read. lostImages has the errors of the nodes that no longer have it.
	snapshot   *snapshot.Snapshot
	lostImages map[uint64]error
	// needsAllValues is set once the replica that sends the values has turned out to be stale.
	needsAllValues bool
}

func (c *Coordinator) newScan(run *run, r *kvv1.ScanRequest, ns *topology.Namespace, spec quorum.Spec) (*scan, error) {
	s := &scan{c: c, run: run, req: r, ns: ns, spec: spec, fallback: r.GetFallback(), mode: repairMode(r.GetReadRepair(), ns), page: &kvv1.ScanResponse{}}
	for field, b := range map[string][]byte{"prefix": r.GetPrefix(), "start": r.GetStart(), "end": r.GetEnd()} {
		if len(b) > topology.MaxKeyBytes {
			return nil, badRequest(field, len(b), topology.MaxKeyBytes, "%s has %d bytes: the limit is %d", field, len(b), topology.MaxKeyBytes)
		}
	}
	if err := s.selectRange(); err != nil {
		return nil, err
	}
	if len(r.GetResumeToken()) > 0 {
		last, returned, err := scantoken.Decode(r.GetResumeToken())
		if err != nil {
			return nil, kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "%s", err).With("field", "resume_token")
		}
		s.returned = returned
		s.skipThrough(last)
	}
	s.room, s.roomBytes = int(min(max(s.returned, uint64(firstPageRecords)), usualPageRecords)), usualPageBytes
	if ns.Conditional {
		s.decided, s.mode = spec.Or(ns.R).Need(ns.N) >= quorum.Majority.Need(ns.N), topology.RepairOff
	}
	s.nowMilli = max(c.cfg.Clock.Now(), hlc.Timestamp(r.GetToken()).Millis())
	s.done = len(s.end) > 0 && bytes.Compare(s.start, s.end) >= 0
	return s, nil
}

// part is what one node is asked for in a round, and what it replied.
type part struct {
	node         uint64
	full, header []uint32
	entries      []*replicav1.Entry
	truncated    bool
	digest       uint64
	err          error
}

// asked has the parts that contain a vnode, and whether any of their slots moves.
type asked struct {
	parts  []*part
	moving bool
}

// How much a part is asked for at least. All of only a few records may be deleted, which the first round of a page does not expect.
const (
	minScanRecords = 256
	minScanBytes   = 128 << 10
	// spareRecords are asked for besides the share of a part.
	spareRecords = 2
)

// round asks the replicas of every vnode for the next range of keys and emits the records on which they
// agree, as far as all replies reach.
func (s *scan) round() error {
	t, ns, err := s.c.namespace(s.ns.Name)
	if err != nil {
		return err
	}
	placedAlike := ns.Partition == s.ns.Partition && ns.ShardVnodes == s.ns.ShardVnodes
	if !placedAlike || (s.snapshot != nil && ns.ID != s.ns.ID) {
		return errSwapped(ns.Name)
	}
	if s.last != nil {
		s.skipThrough(s.last)
	}
	s.page.Epoch = t.Epoch
	parts, asked, err := s.assign(t, ns)
	if err != nil {
		return err
	}
	if err := s.ask(t, ns, parts); err != nil {
		return err
	}
	retry := false
	for _, p := range parts {
		if p.err != nil {
			s.failed = append(s.failed, p.node)
			s.noteLostImage(p)
			retry = true
		}
	}
	if retry {
		return nil // the next round asks other replicas, or finds too few
	}
	if s.heads {
		return s.flushListed(parts)
	}
	if s.digests {
		full := asked[0].parts[:1]
		if slices.ContainsFunc(parts, func(p *part) bool { return p.digest != full[0].digest || p.truncated != full[0].truncated }) {
			s.digests = false
			return nil
		}
		parts, asked[0].parts = full, full
	}
	return s.merge(t, parts, asked)
}

// assign chooses the nodes to ask for every vnode: one for whole records, the others for headers.
func (s *scan) assign(t *topology.Topology, ns *topology.Namespace) ([]*part, []asked, error) {
	if s.snapshot != nil {
		return s.assignImages()
	}
	alive := func(n uint64) bool { return s.c.cfg.Peers.Alive(n) && !slices.Contains(s.failed, n) }
	goal := ns.Goal(s.spec.Or(ns.R), s.c.regionIn(t, ns))
	parts := map[uint64]*part{}
	vnodes := make([]asked, len(s.vnodes))
	chosen := map[[quorum.MaxN]quorum.Slot]asked{} // in a small cluster, many vnodes have the same slots
	for at, v := range s.vnodes {
		slots := t.Slots(v, ns.N)
		var same [quorum.MaxN]quorum.Slot
		copy(same[:], slots)
		a, known := chosen[same]
		if !known {
			order := slices.DeleteFunc(s.c.readOrder(slots), func(i int) bool { return !alive(slots[i].Read) })
			live := setOf(order)
			ask := (&keyRead{replicaQuery: replicaQuery{namespace: ns}, job: s.readJob(nil), goal: goal}).chooseGoal(live)
			if !ask.MetBy(live) {
				return nil, nil, shortOf(&ask, live, slots, t, alive)
			}
			for _, slot := range ask.Prefer(order)[:ask.Need] {
				n := slots[slot].Read
				if parts[n] == nil {
					parts[n] = &part{node: n}
				}
				a.parts, a.moving = append(a.parts, parts[n]), a.moving || slots[slot].Write[1] != 0
			}
			chosen[same] = a
		}
		vnodes[at], a.parts[0].full = a, append(a.parts[0].full, v)
		for _, p := range a.parts[1:] {
			p.header = append(p.header, v)
		}
	}
	return slices.Collect(maps.Values(parts)), vnodes, nil
}

func (s *scan) readJob(key []byte) readJob {
	return readJob{namespace: s.req.GetNamespace(), key: key, quorum: s.spec, fallback: s.fallback, repair: s.mode}
}

// wanted is how many records are still wanted on this page.
func (s *scan) wanted() int {
	n := s.room - len(s.page.Records)
	if limit := s.req.GetLimit(); limit > 0 {
		n = min(n, int(min(limit-min(limit, s.returned), largePageRecords)))
	}
	return n
}

// ask sends the parts to their nodes and collects the replies. Keys are spread evenly over the vnodes, so a part is asked for its
// share of the page, and an eighth more for chance. The rest would be read in vain.
func (s *scan) ask(t *topology.Topology, ns *topology.Namespace, parts []*part) error {
	type reply struct {
		*part
		*replicav1.Reply
		err error
	}
	replies := make(chan reply, len(parts))
	next, least := 0, uint32(0)
	if s.last != nil {
		least = minScanRecords
	}
	ask := func(bool) {
		p := parts[next]
		next++
		share := func(all int) uint32 { return uint32(min(all, all*(len(p.full)+len(p.header))/len(s.vnodes)*9/8)) }
		sent := time.Now()
		done := func(r *replicav1.Reply, err error) {
			s.run.lastReplier.Store(p.node)
			replies <- reply{p, r, err}
			if err == nil {
				s.c.cfg.Window.Observe(fairshare.Sample{Node: p.node, Bytes: r.SizeVT(), Sent: sent, Allowance: s.c.diskAllowance(p.node), Shared: r.GetShared()})
			}
			s.run.wake()
		}
		if err := s.c.cfg.Peers.Go(p.node, &replicav1.Call{Epoch: t.Epoch, Operation: &replicav1.Call_Scan{Scan: &replicav1.Scan{
			Namespace: ns.ID, Start: s.start, End: s.end, FullVnodes: p.full, HeaderVnodes: p.header,
			Limit: max(share(s.wanted())+spareRecords, least), LimitBytes: max(share(s.roomBytes), minScanBytes), KeysOnly: s.req.GetKeysOnly(),
			Reverse: s.req.GetReverse(), OpenHeads: s.heads, Digest: s.digests, Snapshot: s.page.GetSnapshot(),
		}}}, s.run.deadline, done); err != nil {
			done(nil, err)
		}
	}
	replied, failed := 0, 0
	_, err := s.run.gather(&request.Gathering{Candidates: len(parts), Want: len(parts), All: true}, time.Now(), ask, func() (int, int, error) {
		for len(replies) > 0 {
			r := <-replies
			if r.part.err = r.err; r.err != nil {
				failed++
				continue
			}
			replied++
			r.entries, r.truncated, r.digest = r.GetScan().GetEntries(), r.GetScan().GetTruncated(), r.GetScan().GetDigest()
		}
		return replied, failed, nil
	})
	if err != nil {
		return readFailed(0, len(parts), ns.N, err)
	}
	for _, p := range parts {
		if epoch := kverror.NewerEpoch(p.err); epoch > 0 {
			return &staleError{p.err, epoch, p.node}
		}
	}
	return nil
}

// merge emits the records of a round in key order.
func (s *scan) merge(t *topology.Topology, parts []*part, vnodes []asked) error {
	bound := s.bound(parts)
	s.reserve(len(parts[0].entries))
	for {
		key := s.nextKey(parts)
		if key == nil || bound != nil && s.precedes(bound, key) {
			break
		}
		if s.full() {
			return nil
		}
		v := vnodes[0]
		if len(vnodes) > 1 {
			at, _ := slices.BinarySearch(s.vnodes, t.VnodeOf(s.ns, key))
			v = vnodes[at]
		}
		if s.snapshot != nil {
			rec, whole, err := s.takeGreatest(v.parts, key)
			if err != nil || !whole {
				s.needsAllValues = true // the next round begins with this key
				return err
			}
			s.emit(key, rec)
			continue
		}
		agreed, rec, err := take(v.parts, key)
		if err != nil {
			return err
		}
		if s.settles {
			if !agreed {
				if err := s.settle(t, key); err != nil {
					return err
				}
			}
		} else if s.decided && (!agreed || v.moving || s.expiresSoon(rec) || rec.Locked()) {
			p, d, err := s.c.readThroughLock(s.run, s.req.GetNamespace(), key, hlc.At(s.nowMilli), nil)
			if err != nil {
				return err
			}
			// By an earlier time, a value could be shown that has expired for another client.
			rec, s.nowMilli = d.record, max(s.nowMilli, p.now.Millis(), d.record.Version.Time.Millis())
		} else if !s.decided && (!agreed || v.moving && s.mode == topology.RepairBlocking || expiresNear(rec, s.nowMilli)) {
			// Its replicas differ, or only one node of a moving slot was asked, or clocks may disagree on its expiry.
			// A quorum read of the key decides, and repairs.
			res, err := s.c.read(s.run, s.readJob(key))
			if err != nil {
				return err
			}
			if res, s.nowMilli, err = s.c.evaluateExpiry(s.run, res, s.nowMilli); err != nil {
				return err
			}
			if !mutant.On("scan-believes-one") {
				rec = res.winner
			}
		}
		s.emit(key, rec)
	}
	if bound == nil {
		s.done = true
		return nil
	}
	s.last = bound
	if !s.full() && (len(s.page.Records) >= max(s.room/2, firstPageRecords) || s.bytes > s.roomBytes/2) {
		s.cut() // another round would cost as much as the next page, and bring less
	}
	return nil
}

// maxSkew bounds how far the clocks of nodes that answer each other can differ.
const maxSkew = 5 * time.Second

// expiresSoon reports whether clocks may disagree on whether a record has expired.
func (s *scan) expiresSoon(rec record.Record) bool {
	return rec.ExpiresAt != 0 && time.Duration(rec.ExpiresAt-s.nowMilli).Abs() < time.Duration(maxSkew.Milliseconds())
}

// full ends the page if it has as many records as it may have or is late, with a resume token if more may follow.
func (s *scan) full() bool {
	limit := s.req.GetLimit()
	if limit > 0 && s.returned >= limit {
		s.done = true
		return true
	}
	if len(s.page.Records) >= s.room || s.bytes >= s.roomBytes || s.last != nil && !s.late.IsZero() && time.Until(s.late) < 0 {
		s.cut()
		return true
	}
	return false
}

// cut ends the page with a resume token for the next one.
// REQUIRES: s.last is set.
func (s *scan) cut() {
	s.page.ResumeToken = scantoken.Encode(s.last, s.returned)
	s.done = true
}

// nextKey returns the first key that a part has left, or nil.
func (s *scan) nextKey(parts []*part) []byte {
	var key []byte
	for _, p := range parts {
		if len(p.entries) > 0 && (key == nil || s.precedes(p.entries[0].GetKey(), key)) {
			key = p.entries[0].GetKey()
		}
	}
	return key
}

// take removes a key from the parts that contain its vnode. It reports whether all of them gave the same record, and returns that
// record, whole if one gave it whole.
func take(parts []*part, key []byte) (agreed bool, rec record.Record, err error) {
	agreed = true
	seen := 0
	for _, p := range parts {
		if len(p.entries) == 0 || !bytes.Equal(p.entries[0].GetKey(), key) {
			agreed = false
			continue
		}
		r, err := record.Decode(p.entries[0].GetRecord())
		p.entries = p.entries[1:]
		if err != nil {
			return false, rec, err
		}
		if seen > 0 && record.CompareHeaders(rec, r) != 0 {
			agreed = false
		}
		if seen == 0 || len(r.Payload) > 0 {
			rec = r
		}
		seen++
	}
	if seen == 0 {
		return false, rec, fmt.Errorf("key %q came from a node that was not asked for its vnode", key)
	}
	return agreed, rec, nil
}

type scanRecord struct {
	record  kvv1.ScanRecord
	version kvv1.Version
}

// reserve allocates up to n records at once.
func (s *scan) reserve(n int) {
	n = max(min(n, s.wanted()), 1)
	s.spare, s.page.Records = make([]scanRecord, n), slices.Grow(s.page.Records, n)
}

// emit adds a live record to the page.
func (s *scan) emit(key []byte, rec record.Record) {
	s.last = key
	s.newest = max(s.newest, rec.Version.Latest())
	if s.visit != nil {
		s.visit(key, rec)
		s.bytes += len(key) + len(rec.Payload) + 32
		return
	}
	if !rec.IsLive(s.nowMilli) {
		return
	}
	if len(s.spare) == 0 {
		s.reserve(len(s.page.Records) + 1)
	}
	out, version, v := &s.spare[0].record, &s.spare[0].version, rec.Written()
	version.Timestamp, version.Incarnation, version.ChangedMs = uint64(v.Time), v.Incarnation, uint64(v.Changed)
	s.spare, out.Key, out.Version, out.ExpiresAtMs = s.spare[1:], key, version, uint64(s.c.cfg.Clock.ForClients(rec.ExpiresAt))
	if !s.req.GetKeysOnly() {
		if out.Value = rec.Payload; s.ns.HasHeads() && !s.req.GetRaw() {
			out.Value, out.Type = partition.Shown(rec.Payload), partition.TypeOf(rec.Payload)
		}
	}
	s.page.Records = append(s.page.Records, out)
	s.returned++
	s.bytes += len(key) + len(rec.Payload) + 32
}
