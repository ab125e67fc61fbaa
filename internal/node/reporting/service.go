package reporting

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/report"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/handoff"
	"github.com/kvasirdb/kvasir/internal/node/labels"
	"github.com/kvasirdb/kvasir/internal/node/snapshot"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/sys/timezone"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

const (
	// maxReports is how many reports a node answers at once.
	maxReports = 4
	// pageRows and pageBytes bound a page of a response.
	pageRows  = 1024
	pageBytes = 256 << 10
	// maxGroups bounds the groups that a report holds in memory.
	maxGroups = 100_000
	// pageInterval is the longest time between two pages, so that the client sees progress.
	pageInterval = 250 * time.Millisecond
	// checkEvery is the number of records after which a report checks whether it is cancelled, or a page is due.
	checkEvery = 64
)

// Service answers reports from this node's copies.
type Service struct {
	kvv1.UnimplementedReportServiceServer
	cfg       *Config
	leases    *Leases
	copies    *handoff.CopyCompleter
	snapshots *snapshot.Taker
	readWhole ReadWhole
	admit     *semaphore.Weighted
	reports   *prometheus.CounterVec
	scanned   prometheus.Counter
}

// NewService returns the service of a reporting node, and registers its metrics.
func NewService(leases *Leases, copies *handoff.CopyCompleter, snapshots *snapshot.Taker, readWhole ReadWhole) *Service {
	s := &Service{
		cfg: &leases.cfg, leases: leases, copies: copies, snapshots: snapshots, readWhole: readWhole, admit: semaphore.NewWeighted(maxReports),
		reports: prometheus.NewCounterVec(prometheus.CounterOpts{
			Namespace: "kvasir", Subsystem: "report", Name: "requests_total", Help: "Reports that this node answered, by outcome.",
		}, []string{"result"}),
		scanned: prometheus.NewCounter(prometheus.CounterOpts{
			Namespace: "kvasir", Subsystem: "report", Name: "records_scanned_total", Help: "Records that reports have read.",
		}),
	}
	s.cfg.Metrics.MustRegister(s.reports, s.scanned)
	return s
}

// Report answers a report.
func (s *Service) Report(r *kvv1.ReportRequest, stream grpc.ServerStreamingServer[kvv1.ReportResponse]) error {
	err := s.report(r, stream)
	result := "ok"
	if err != nil {
		result = kverror.AsError(err).Code.String()
	}
	s.reports.WithLabelValues(result).Inc()
	return err
}

func (s *Service) report(r *kvv1.ReportRequest, stream grpc.ServerStreamingServer[kvv1.ReportResponse]) error {
	ctx := stream.Context()
	if err := s.cfg.Refuse(); err != nil {
		return err
	}
	q, err := compile(r.GetQuery())
	if err != nil {
		return kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "report: %s", err).With("field", "query")
	}
	if !s.admit.TryAcquire(1) {
		return kverror.Errorf(codes.ResourceExhausted, kverror.ReasonOverloaded, "node %s is answering as many reports as it can (%d)", s.cfg.Name, maxReports).With("limit", maxReports).RetryIn(time.Second)
	}
	defer s.admit.Release(1)
	if err := s.cfg.Refresh(ctx, r.GetEpoch()); err != nil {
		return err
	}
	if err := s.cfg.Clock.CheckOffset(); err != nil {
		return err
	}
	c, err := s.open(ctx, r)
	if err != nil {
		return err
	}
	defer c.records.Close()
	if err := stream.Send(&kvv1.ReportResponse{Part: &kvv1.ReportResponse_Snapshot{Snapshot: c.header}}); err != nil {
		return err
	}
	a := &reportRun{service: s, ctx: ctx, stream: stream, query: q, asked: r.GetQuery().GetRows(), nowMillis: c.nowMillis, page: &kvv1.ReportPage{}, sent: time.Now()}
	if q.IsAggregate() {
		a.groups = q.NewAccumulator(maxGroups)
	}
	return a.run(c)
}

func compile(query *kvv1.ReportQuery) (*report.Query, error) {
	zone, err := timezone.Load(cmp.Or(query.GetTimeZone(), "UTC"))
	if err != nil {
		return nil, fmt.Errorf("time_zone %s: %w", parse.Quote(query.GetTimeZone()), err)
	}
	if zone == time.Local {
		return nil, errors.New("time_zone Local would be that of the reporting node: want a name such as Europe/Berlin")
	}
	return report.Compile(query, zone)
}

// copySet is the set of copies that a report is answered from.
type copySet struct {
	header    *kvv1.ReportSnapshot
	namespace uint32
	rule      partition.Rule
	vnodes    []uint32
	since     []uint64 // topology.Copy.Since of each
	// records are those of the copies, and nowMillis is the time by which they expire. check fails if some were lost meanwhile.
	records   *storage.Snapshot
	nowMillis int64
	check     func() error
}

// unchanged reports whether the chosen copies are still the same in a topology. Between the choice and the
// snapshot the node may have removed a copy, or begun to fill it again.
func (c *copySet) unchanged(t *topology.Topology, node uint64) bool {
	for i, v := range c.vnodes {
		if now, ok := t.Copy(v, c.namespace, node); !ok || now.Since != c.since[i] {
			return false
		}
	}
	return true
}

// selectCopies returns the copies to report from, if they may answer.
func (s *Service) selectCopies(r *kvv1.ReportRequest) (*copySet, error) {
	t := s.cfg.Fence.Topology()
	if !t.Formed() {
		return nil, kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "the ring has not formed yet")
	}
	ns := t.Namespace(r.GetNamespace())
	if ns == nil {
		return nil, kverror.AsError(topology.ErrNamespaceNotFound(r.GetNamespace()))
	}
	vnodes := slices.Compact(slices.Sorted(slices.Values(r.GetVnodes())))
	if len(vnodes) == 0 {
		vnodes = s.copiedVnodes(t, ns)
	}
	header := &kvv1.ReportSnapshot{Node: s.cfg.Name, Epoch: t.Epoch, TakenAtMs: uint64(s.cfg.Clock.Wall()), InSync: true, Vnodes: uint32(len(vnodes))}
	out := &copySet{header: header, namespace: ns.ID, rule: ns.Partition, vnodes: vnodes}
	progress := map[uint32]handoff.CopyProgress{}
	for _, p := range s.copies.Progress() {
		if p.Namespace == ns.ID {
			progress[p.Vnode] = p
		}
	}
	maxStaleness := time.Duration(r.GetMaxStalenessMs()) * time.Millisecond
	for _, v := range vnodes {
		if v >= t.Vnodes {
			return nil, kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "vnode %d does not exist: the ring has %d", v, t.Vnodes).With("field", "vnodes")
		}
		c, ok := t.Copy(v, ns.ID, s.cfg.Self)
		out.since = append(out.since, c.Since)
		switch {
		case !ok:
			e := kverror.Errorf(codes.FailedPrecondition, kverror.ReasonNotOwner, "node %s has no copy of vnode %d of namespace %s", s.cfg.Name, v, ns.Name)
			e.Epoch = t.Epoch
			return nil, e
		case s.leases.Covers(t, c):
			continue
		}
		header.InSync = false
		p := progress[v]
		p.Vnode = v
		if c.State == topology.Filling || !p.Known || p.Behind > maxStaleness {
			return nil, s.notInSync(t, ns, c, p, maxStaleness)
		}
		// Rounded up, because the true staleness must not be greater.
		header.StalenessMs = max(header.StalenessMs, uint64(p.Behind.Milliseconds()+1))
	}
	return out, nil
}

// notInSync returns why a copy does not answer.
func (s *Service) notInSync(t *topology.Topology, ns *topology.Namespace, c topology.Copy, p handoff.CopyProgress, maxStaleness time.Duration) error {
	why := fmt.Sprintf("is %s since epoch %s", c.State, topology.EpochString(c.Since))
	if c.State == topology.InSync {
		why = "has no lease: " + s.leases.problem()
	}
	behind, remedy := "it is not known how far behind it is", "wait until it is in sync (kvctl reporting status)"
	if p.Known {
		behind = fmt.Sprintf("it has all writes that were acknowledged more than %s ago", p.Behind.Round(time.Millisecond))
		remedy += fmt.Sprintf(", or allow --max-staleness (%s were allowed)", maxStaleness)
	}
	return kverror.Errorf(codes.FailedPrecondition, kverror.ReasonNotInSync, "the copy of vnode %d of namespace %s on %s %s, and %s: %s", p.Vnode, ns.Name, s.cfg.Name, why, behind, remedy).
		With("vnode", p.Vnode).With("node", s.cfg.Name).With("state", c.State).With("epoch", t.Epoch)
}

// reportRun is a report that is being answered.
type reportRun struct {
	service     *Service
	ctx         context.Context
	stream      grpc.ServerStreamingServer[kvv1.ReportResponse]
	query       *report.Query
	asked       *kvv1.ReportRows
	nowMillis   int64
	partitioned bool
	groups      *report.Accumulator // nil where rows are asked for
	page        *kvv1.ReportPage
	pageBytes   int
	rows        uint64
	sent        time.Time
	seen        int
	skipped     uint64 // values, of those that were sent
	err         error
}

// run reads the records of some copies, and sends what is asked for of them.
func (a *reportRun) run(c *copySet) error {
	a.partitioned = c.rule.Groups()
	if lower, upper, possible := a.query.Bounds(); possible {
		scan := c.records.Scan // rows come in the order of their keys
		if a.groups != nil {
			scan = c.records.ScanVnodes
		}
		err := errors.Join(scan(c.namespace, c.vnodes, lower, c.rule.UserEnd(upper), a.visit), a.err)
		if err == nil {
			err = c.check()
		}
		switch {
		case err != nil && a.ctx.Err() != nil:
			return a.ctx.Err()
		case err != nil:
			return storeError(a.service.cfg.Name, err)
		}
	}
	if a.groups != nil {
		for page := range slices.Chunk(a.groups.Partial(), pageRows) {
			a.page.Groups = page
			if err := a.send(false); err != nil {
				return err
			}
		}
	}
	return a.send(true)
}

// storeError converts the error of a report that was read from a node's store.
func storeError(node string, err error) error {
	switch {
	case errors.Is(err, report.ErrTooLarge):
		return kverror.Errorf(codes.ResourceExhausted, kverror.ReasonReportTooLarge, "%s", err)
	case errors.Is(err, storage.ErrCorrupt):
		return kverror.Errorf(codes.DataLoss, kverror.ReasonCorrupt, "node %s: %s", node, err)
	}
	return err
}

// visit processes a record, and reports whether the report needs more.
func (a *reportRun) visit(_ uint32, key, raw []byte) bool {
	if a.seen++; a.seen%checkEvery == 0 {
		if a.err = a.ctx.Err(); a.err != nil {
			return false
		}
		if time.Since(a.sent) >= pageInterval {
			if a.err = a.send(false); a.err != nil {
				return false
			}
		}
	}
	rec, err := record.Decode(raw)
	if err != nil {
		a.err = fmt.Errorf("%w: record of key %q: %w", storage.ErrCorrupt, key, err)
		return false
	}
	kind := ""
	if a.partitioned && rec.Ledger != nil {
		kind, rec.Payload = partition.TypeOf(rec.Payload), partition.Shown(rec.Payload)
	}
	a.page.RecordsScanned++
	a.page.BytesScanned += uint64(len(key) + len(raw))
	if a.groups != nil {
		_, a.err = a.groups.Add(key, rec, a.nowMillis)
		return a.err == nil
	}
	if !a.query.Match(key, rec, a.nowMillis) {
		return true
	}
	row := a.query.Row(bytes.Clone(key), rec)
	row.Value = bytes.Clone(row.GetValue())
	if !a.asked.GetKeysOnly() {
		row.Type = kind
	}
	if a.err = labels.Check(a.asked.GetLabels(), row); a.err != nil {
		return false
	}
	a.page.Rows = append(a.page.Rows, row)
	a.pageBytes += len(row.GetKey()) + len(row.GetValue())
	a.rows++
	if len(a.page.Rows) >= pageRows || a.pageBytes >= pageBytes {
		a.err = a.send(false)
	}
	return a.err == nil && (a.query.Limit() == 0 || a.rows < a.query.Limit())
}

// send sends the page. A slow client delays only its own report.
func (a *reportRun) send(last bool) error {
	p := a.page
	if a.groups != nil {
		skipped := a.groups.Skipped()
		p.ValuesSkipped, a.skipped = skipped-a.skipped, skipped
	}
	p.Last = last
	a.service.scanned.Add(float64(p.RecordsScanned))
	a.page, a.pageBytes, a.sent = &kvv1.ReportPage{}, 0, time.Now()
	return a.stream.Send(&kvv1.ReportResponse{Part: &kvv1.ReportResponse_Page{Page: p}})
}
