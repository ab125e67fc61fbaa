package client

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"iter"
	"math/rand/v2"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/report"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// Report selects the records of a namespace that a report is about. Reports read the copies on reporting nodes, never
// those that serve other requests.
//
// A report contains every write that was acknowledged before it began. That of a conditional namespace reads a snapshot: one
// state, with whole transactions. That of a plain namespace may contain the later of two concurrent writes without the earlier one.
type Report struct {
	// Prefix, Start and End select keys like those of Range.
	Prefix, Start, End []byte
	// Where holds conditions, such as "balance >= 100" or "exists(address.city)", which must all be true. A condition has
	// a field, one of == != < <= > >= ~ (contains) ^= (begins with), and a literal, in quotes if it contains spaces.
	// Fields are @key, @value, @size, @written and @expires, or paths into JSON values in the syntax of gjson. hour(FIELD), day(FIELD),
	// month(FIELD) and year(FIELD) are the periods of a time. Conditions combine, as in "country in (NO, SE) or not (total < 100 and paid == true)".
	Where []string
	// TimeZone is that of periods, and of times that name none: a name such as "Europe/Berlin", or a difference such as "+02:00". The default is UTC.
	TimeZone string
	// MaxStaleness allows copies that are not in sync to answer, if they contain every write that was acknowledged this
	// long before the report began. With 0 only copies in sync answer. Copies that are being filled for the first time
	// never answer.
	MaxStaleness time.Duration
	// Progress, if not nil, is called from time to time with what the report has read so far.
	Progress func(ReportStats)
}

// ReportStats says what a report has read.
type ReportStats struct {
	// Nodes is how many nodes answer the report.
	Nodes int
	// InSync: the report is exact. It contains every write that was acknowledged before it began, and only whole transactions.
	// Otherwise it contains every write that was acknowledged Staleness before that.
	InSync    bool
	Staleness time.Duration
	// Snapshot is the one that the report reads, which further reads can name with At. Without one, the report may contain parts of
	// transactions.
	Snapshot Snapshot
	// Records and Bytes are what was scanned so far.
	Records, Bytes uint64
	// Skipped is how many values were left out of measures because they had the wrong type.
	Skipped uint64
}

// RowOptions says which part of the records ReportRows returns.
type RowOptions struct {
	KeysOnly bool
	// Limit is the greatest number of records, or 0 for all.
	Limit int
}

// ReportRows returns the records of a report in the order of their keys. Only ctx limits its time, but it fails when a
// node sends nothing for the timeout of the client. Before it begins, it waits while copies are coming into sync. It uses
// the options At, NoSnapshot and Namespace.
//
// Errors match ErrNotInSync, ErrNamespaceNotFound, ErrInvalidArgument, ErrUnavailable, ErrOverloaded, ErrTimeout,
// context.Canceled or ErrClosed. After an error, the records before it are only a part of the report.
func (c *Client) ReportRows(ctx context.Context, r Report, rows RowOptions, opts ...CallOption) iter.Seq2[Record, error] {
	return func(yield func(Record, error) bool) {
		if rows.Limit < 0 {
			yield(Record{}, fmt.Errorf("%w: limit is %d: want 0 (all) or more", ErrInvalidArgument, rows.Limit))
			return
		}
		q, err := r.query()
		if err != nil {
			yield(Record{}, err)
			return
		}
		q.What = &kvv1.ReportQuery_Rows{Rows: &kvv1.ReportRows{KeysOnly: rows.KeysOnly, Limit: uint64(rows.Limit), Labels: true}}
		run, err := c.startReport(ctx, r, q, opts)
		if err != nil {
			yield(Record{}, err)
			return
		}
		defer run.close()
		for n := 0; rows.Limit == 0 || n < rows.Limit; n++ {
			row, err := run.next()
			if err == io.EOF {
				break
			}
			if err != nil {
				yield(Record{}, err)
				return
			}
			rec := Record{Key: row.GetKey(), Value: row.GetValue(), Version: versionFromProto(row.GetVersion()), ExpiresAt: expiry(row.GetExpiresAtMs())}
			rec.Type = collectionType(row.GetType())
			if !yield(rec, nil) {
				return
			}
		}
		run.reportProgress()
	}
}

// Group is a group of records, with its measures.
type Group struct {
	Keys     []FieldValue // in the order of groupBy
	Measures []Measure    // in the order of measures
}

// Measure is the result of one measure of a group. The minimum, maximum and average of no values are a MissingValue.
type Measure struct {
	Value FieldValue
	// Count is how many records or values were used, and Skipped how many were left out because they had the wrong type.
	Count, Skipped uint64
}

// ValueKind is the type of a field's value.
type ValueKind uint8

// The kinds, in the order in which values of different kinds sort.
const (
	MissingValue = ValueKind(report.Missing)
	NullValue    = ValueKind(report.Null)
	BooleanValue = ValueKind(report.Boolean)
	NumberValue  = ValueKind(report.Number)
	TextValue    = ValueKind(report.Text)
	// JSONValue is an array or an object.
	JSONValue = ValueKind(report.JSON)
)

// FieldValue is the value of a field, or a measure.
type FieldValue struct {
	Kind ValueKind
	// Text is "true" or "false", a number without an exponent, the text itself, or JSON without spaces. It is empty for
	// missing values and null.
	Text string
}

// groups converts the result of a report.
func groups(in []report.Group) []Group {
	of := func(v report.Value) FieldValue { return FieldValue{ValueKind(v.Type), v.Text} }
	out := make([]Group, len(in))
	for i, g := range in {
		out[i].Keys = topology.Convert(g.Keys, of)
		for _, m := range g.Measures {
			out[i].Measures = append(out[i].Measures, Measure{of(m.Value), m.Count, m.Skipped})
		}
	}
	return out
}

// ReportGroups groups the records that have the same values in the fields groupBy, and computes measures of each group.
// Without groupBy all records are one group. A measure is count, count(FIELD), sum(FIELD), min(FIELD), max(FIELD) or
// avg(FIELD). Sums are exact. Groups are in the order of their values. Options, time limits and errors are those of
// ReportRows.
func (c *Client) ReportGroups(ctx context.Context, r Report, groupBy, measures []string, opts ...CallOption) ([]Group, ReportStats, error) {
	q, err := r.query()
	if err != nil {
		return nil, ReportStats{}, err
	}
	a := &kvv1.ReportAggregate{GroupBy: groupBy}
	for _, text := range measures {
		m, err := report.ParseMeasure(text)
		if err != nil {
			return nil, ReportStats{}, fmt.Errorf("%w: %w", ErrInvalidArgument, err)
		}
		a.Measures = append(a.Measures, m)
	}
	q.What = &kvv1.ReportQuery_Aggregate{Aggregate: a}
	compiled, err := report.Compile(q, time.UTC) // it only merges groups, whose periods the nodes have named
	if err != nil {
		return nil, ReportStats{}, fmt.Errorf("%w: %w", ErrInvalidArgument, err)
	}
	run, err := c.startReport(ctx, r, q, opts)
	if err != nil {
		return nil, ReportStats{}, err
	}
	defer run.close()
	acc := compiled.NewAccumulator(maxReportGroups)
	for _, p := range run.parts {
		for !p.last {
			page, err := run.receive(p)
			if err == nil {
				err = acc.Merge(page.GetGroups())
			}
			if err != nil {
				return nil, run.stats, err
			}
		}
	}
	run.reportProgress()
	return groups(acc.Result()), run.stats, nil
}

// maxReportGroups bounds the groups of a report.
const maxReportGroups = 1_000_000

// query converts the part that all reports have in common.
func (r *Report) query() (*kvv1.ReportQuery, error) {
	if r.MaxStaleness < 0 { // nodes would read it as a very long time
		return nil, invalid("max_staleness_ms", "MaxStaleness is %s: want 0 or more", r.MaxStaleness)
	}
	q := &kvv1.ReportQuery{Prefix: r.Prefix, Start: r.Start, End: r.End, TimeZone: r.TimeZone}
	for _, text := range r.Where {
		w, err := report.ParseCondition(text)
		if err != nil {
			return nil, fmt.Errorf("%w: %w", ErrInvalidArgument, err)
		}
		q.Where = append(q.Where, w)
	}
	return q, nil
}

// reportRun is a report under way.
type reportRun struct {
	client  *Client
	asked   context.Context // of the caller
	ctx     context.Context // it ends with asked, with the client, and when a node is silent
	cancel  context.CancelFunc
	silence time.Duration
	report  Report
	parts   []*reportPart
	stats   ReportStats
}

// reportPart is the part of a report that one node answers.
type reportPart struct {
	node   *topology.Node
	vnodes []uint32
	conn   *grpc.ClientConn
	stream grpc.ServerStreamingClient[kvv1.ReportResponse]
	rows   []*kvv1.ReportRow
	last   bool
}

// startReport asks the nodes and returns when each one has taken its snapshot. A node refuses when its copies have moved
// or wait for a lease; then startReport asks again until the client's retry window closes. The window restarts while
// copies come closer to being in sync: on a busy machine that takes long even for a small namespace.
func (c *Client) startReport(ctx context.Context, r Report, q *kvv1.ReportQuery, opts []CallOption) (_ *reportRun, err error) {
	cc, err := c.config("a report", ofRanges|withSnapshot, opts)
	if err != nil {
		return nil, err
	}
	call := clientopt.Operation{Method: "StartReport", Namespace: cc.Namespace}
	ctx, observed := c.observe(ctx, call)
	defer func() { observed.ended("", err) }()
	began, pause, furthest := time.Now(), minBackoff, 0
	for {
		run, at, err := c.tryReport(ctx, r, q, cc)
		if err == nil {
			return run, nil
		}
		e := kverror.AsError(err)
		if ctx.Err() != nil {
			return nil, (&failures{cause: e, address: at}).timedOut(ctx)
		}
		if c.run.Err() != nil {
			return nil, ErrClosed
		}
		if c.router.IsWrongCluster(at, err) {
			continue
		}
		if progress := copyProgress(c.view.Load().topology, cc.Namespace); progress > furthest {
			began, furthest = time.Now(), progress
		}
		if !isRetryableReport(e) || time.Since(began) >= c.cfg.RetryWindow {
			return nil, publicError(e, at, false)
		}
		select {
		case <-ctx.Done():
		case <-time.After(pause/2 + rand.N(pause)):
		}
		pause = min(2*pause, maxBackoff)
		c.noteRetry(ctx, call, at, e)
		if at != "" {
			c.refresh(at)
		}
	}
}

// copyProgress grows with each step of a copy of the namespace on its way into sync.
func copyProgress(t *topology.Topology, namespace string) (steps int) {
	ns := t.Namespace(namespace)
	if ns == nil || !t.Formed() {
		return 0
	}
	for vnode := range t.Vnodes {
		for _, c := range t.Copies(vnode, ns.ID) {
			steps += int(min(c.State, topology.InSync))
		}
	}
	return steps
}

// isRetryableReport reports whether a report that could not begin may succeed at another attempt.
func isRetryableReport(e *kverror.Error) bool {
	switch e.Reason {
	case kverror.ReasonNotInSync, kverror.ReasonNotOwner, kverror.ReasonOverloaded:
		return true
	}
	return e.Code == codes.Unavailable
}

// tryReport asks the nodes once. at is the address that an error came from.
func (c *Client) tryReport(ctx context.Context, r Report, q *kvv1.ReportQuery, cc *callConfig) (_ *reportRun, at string, _ error) {
	parts, epoch, err := c.reportParts(cc.Namespace, r.MaxStaleness > 0 || cc.Snapshot != 0)
	if err != nil {
		return nil, "", err
	}
	run := &reportRun{client: c, asked: ctx, silence: c.cfg.Timeout, report: r, parts: parts, stats: ReportStats{Nodes: len(parts), InSync: true}}
	var cancel context.CancelFunc
	run.ctx, cancel = context.WithCancel(rpc.MeantFor(ctx, c.view.Load().topology.ClusterID))
	forget := context.AfterFunc(c.run, cancel) // closing the client ends the report
	run.cancel = func() {
		forget()
		cancel()
	}
	request := &kvv1.ReportRequest{
		Namespace: cc.Namespace, Query: q, Epoch: epoch, MaxStalenessMs: uint64(r.MaxStaleness.Milliseconds()), Snapshot: cc.Snapshot, NoSnapshot: cc.NoSnapshot,
	}
	// The first node takes the snapshot that the others read.
	at, err = run.begin(parts[:1], request)
	if err == nil {
		request.Snapshot, request.NoSnapshot = uint64(run.stats.Snapshot), run.stats.Snapshot == 0
		at, err = run.begin(parts[1:], request)
	}
	if err == nil {
		return run, "", nil
	}
	run.close()
	if e := kverror.AsError(err); e.Reason == kverror.ReasonSnapshotGone && cc.Snapshot == 0 { // another one may include this node
		err = kverror.Errorf(codes.Unavailable, kverror.ReasonNoSnapshot, "%s", e.Message)
	}
	return nil, at, err
}

// begin asks the nodes of some parts, and returns when they have said what they read. at is the address that an error came from.
func (run *reportRun) begin(parts []*reportPart, request *kvv1.ReportRequest) (at string, err error) {
	for _, p := range parts {
		request.Vnodes = p.vnodes
		if p.conn, err = run.client.router.Transport().NewConn(p.node.Address); err == nil {
			p.stream, err = kvv1.NewReportServiceClient(p.conn).Report(run.ctx, proto.CloneOf(request))
		}
		if err != nil {
			return p.node.Address, err
		}
	}
	for _, p := range parts {
		resp, err := run.recv(p)
		if err != nil {
			return p.node.Address, err
		}
		s := resp.GetSnapshot()
		run.stats.InSync = run.stats.InSync && s.GetInSync()
		run.stats.Staleness = max(run.stats.Staleness, time.Duration(s.GetStalenessMs())*time.Millisecond)
		run.stats.Snapshot = Snapshot(s.GetTimestamp())
	}
	run.reportProgress()
	return "", nil
}

// reportParts chooses a copy of each vnode, if possible on a healthy node. It prefers copies in sync; with stale it also
// accepts others.
func (c *Client) reportParts(namespace string, stale bool) (parts []*reportPart, epoch uint64, _ error) {
	v := c.view.Load()
	t := v.topology
	ns := t.Namespace(namespace)
	switch {
	case !t.Formed():
		return nil, 0, kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "the ring has not formed yet")
	case ns == nil:
		return nil, 0, kverror.AsError(topology.ErrNamespaceNotFound(namespace))
	}
	byNode := map[uint64]*reportPart{}
	for vnode := range t.Vnodes {
		copies := slices.Clone(t.Copies(vnode, ns.ID))
		if len(copies) == 0 {
			return nil, 0, kverror.Errorf(codes.FailedPrecondition, kverror.ReasonNotInSync, "%s", noCopies(t, ns, vnode))
		}
		rank := func(c topology.Copy) int {
			rank := 2 * int(topology.InSync-min(c.State, topology.InSync))
			if c.State == topology.Evicting {
				rank = 1
			}
			if v.unhealthy[c.Node] {
				rank += 100
			}
			return rank
		}
		turn := int(vnode) % len(copies) // spreads the vnodes over copies that are equally good
		copies = append(copies[turn:len(copies):len(copies)], copies[:turn]...)
		best := slices.MinFunc(copies, func(a, b topology.Copy) int { return cmp.Compare(rank(a), rank(b)) })
		if best.State != topology.InSync && !stale {
			return nil, 0, kverror.Errorf(codes.FailedPrecondition, kverror.ReasonNotInSync,
				"the copy of vnode %d of namespace %s on %s is %s since epoch %s: wait until it is in sync (kvctl reporting status), or allow a staleness (--max-staleness)",
				vnode, ns.Name, t.NodeName(best.Node), best.State, topology.EpochString(best.Since)).With("vnode", vnode).With("state", best.State)
		}
		p := byNode[best.Node]
		if p == nil {
			p = &reportPart{node: t.Node(best.Node)}
			byNode[best.Node] = p
			parts = append(parts, p)
		}
		p.vnodes = append(p.vnodes, vnode)
	}
	return parts, t.Epoch, nil
}

// noCopies returns why a vnode has no copies.
func noCopies(t *topology.Topology, ns *topology.Namespace, vnode uint32) string {
	switch {
	case ns.Reporting.Copies == 0:
		return fmt.Sprintf("namespace %s has no copies for reports: give it some (kvctl namespace set %s --reporting degrade)", ns.Name, ns.Name)
	case !slices.ContainsFunc(t.Nodes, func(n topology.Node) bool { return n.Role == topology.Reporting }):
		return fmt.Sprintf("namespace %s has no copies for reports because there is no reporting node: start one with kvnode --role reporting, or with kvctl dev add --reporting", ns.Name)
	}
	return fmt.Sprintf("no reporting node has a copy of vnode %d of namespace %s yet: wait until it is in sync (kvctl reporting status)", vnode, ns.Name)
}

// recv waits for the next message of a node, at most for the timeout of the client.
func (run *reportRun) recv(p *reportPart) (*kvv1.ReportResponse, error) {
	silent := time.AfterFunc(run.silence, run.cancel)
	resp, err := p.stream.Recv()
	switch e := kverror.AsError(err); {
	case !silent.Stop() && err != nil:
		return nil, kverror.Errorf(codes.DeadlineExceeded, kverror.ReasonDeadline, "reporting node %s has sent nothing for %s", p.node.Name, run.silence)
	case err != nil && e.Code == codes.Canceled && run.timed():
		return nil, kverror.Errorf(codes.DeadlineExceeded, kverror.ReasonDeadline, "the deadline passed before reporting node %s had finished", p.node.Name)
	case err != nil && err != io.EOF && e.Reason == kverror.ReasonLinkBroken:
		return nil, kverror.Errorf(codes.Unavailable, kverror.ReasonLinkBroken, "reporting node %s does not answer: %s", p.node.Name, e.Message)
	}
	return resp, err
}

// timed reports whether a node may have cancelled the report because of its deadline, which the node can notice a moment
// before this client does.
func (run *reportRun) timed() bool {
	_, timed := run.asked.Deadline()
	return timed && run.ctx.Err() == nil
}

// receive returns a node's next page.
func (run *reportRun) receive(p *reportPart) (*kvv1.ReportPage, error) {
	resp, err := run.recv(p)
	if err == io.EOF {
		err = kverror.Errorf(codes.Unavailable, kverror.ReasonLinkBroken, "the response of reporting node %s ended before it was complete", p.node.Name)
	}
	if err != nil {
		switch {
		case run.asked.Err() != nil:
			err = (&failures{cause: kverror.AsError(err), address: p.node.Address}).timedOut(run.asked)
		case run.client.run.Err() != nil:
			err = ErrClosed
		default:
			err = publicError(kverror.AsError(err), p.node.Address, false)
		}
		return nil, err
	}
	page := resp.GetPage()
	p.last = page.GetLast()
	run.stats.Records += page.GetRecordsScanned()
	run.stats.Bytes += page.GetBytesScanned()
	run.stats.Skipped += page.GetValuesSkipped()
	run.reportProgress()
	return page, nil
}

// reportProgress reports the progress.
func (run *reportRun) reportProgress() {
	if run.report.Progress != nil {
		run.report.Progress(run.stats)
	}
}

// next returns the next row in the order of keys, or io.EOF.
func (run *reportRun) next() (*kvv1.ReportRow, error) {
	var first *reportPart
	for _, p := range run.parts {
		for len(p.rows) == 0 && !p.last {
			page, err := run.receive(p)
			if err != nil {
				return nil, err
			}
			p.rows = page.GetRows()
		}
		if len(p.rows) > 0 && (first == nil || bytes.Compare(p.rows[0].GetKey(), first.rows[0].GetKey()) < 0) {
			first = p
		}
	}
	if first == nil {
		return nil, io.EOF
	}
	row := first.rows[0]
	first.rows = first.rows[1:]
	return row, nil
}

// close ends the report at all nodes.
func (run *reportRun) close() {
	run.cancel()
	for _, p := range run.parts {
		if p.conn != nil {
			p.conn.Close()
		}
	}
}
