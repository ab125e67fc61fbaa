package console

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/present/view"
)

var requestPage = &page{
	name: "request", Title: "Request", Link: "request",
	update: func(l *pageView) (any, error) { // only the notice changes
		_, _, err := l.usableNamespaces()
		return nil, err
	},
	still: []string{"form", "result"}, once: drawRequest,
}

const (
	// maxJobs bounds the traced requests and simulations under way, and traceTimeout all that one traced request asks the cluster.
	maxJobs      = 4
	traceTimeout = 20 * time.Second
	// replicaTimeout is how long a single replica may take, and each read that is only made to compare quorums.
	replicaTimeout = time.Second
	// valueWidth is how many bytes of a key or a value are shown.
	valueWidth = 60
	// foundBytes is how much of the value of a get is shown.
	foundBytes = 1 << 10
)

var errBusy = errors.New("the console is busy with the requests of others, and has done nothing: try again in a moment")

// request is the form for a traced request, with its result.
type request struct {
	Namespace, Key, Value, Quorum string
	Names                         []string
	NoKeys, NoValues              string
	// Done is set if a request was made, or refused for the Problem. Timeline is nil if there is none.
	Done, Write bool
	Problem     error
	Headline    string
	// Found is the value that a get has found, or nil. Absent is set if it has found none, and Agreed if all replicas had it.
	Found          *excerpt
	Absent, Agreed bool
	// Record is the key as the page Data writes it.
	Record   string
	Timeline *view.Timeline
	Lanes    lanes
	Choices  []choice
	Command  string
	// Caveat says what the choices leave out, or what a get may have changed.
	Caveat    string
	succeeded bool
}

// choice is what another quorum would have meant.
type choice struct {
	Quorum, Took, Reads string
	Spare               int
	Chosen              bool
}

func (l *pageView) usableNamespaces() (*topology.Topology, []*topology.Namespace, error) {
	t, seen, err := l.namespaces()
	if err == nil && len(seen) == 0 {
		err = errNoNamespace
	}
	return t, seen, err
}

func drawRequest(l *pageView) (any, error) {
	t, seen, err := l.usableNamespaces()
	if err != nil {
		return nil, err
	}
	q := &request{
		Namespace: l.form.Get("namespace"), Key: cmp.Or(l.form.Get("key"), "console-test"), Value: "hello", Quorum: l.form.Get("quorum"),
		NoKeys: l.cfg.NoKeys, NoValues: l.noValues(),
	}
	if l.form.Has("value") {
		q.Value = l.form.Get("value")
	}
	for i, ns := range seen {
		if i < maxRows || ns.Name == q.Namespace {
			q.Names = append(q.Names, ns.Name)
		}
	}
	q.Namespace = cmp.Or(q.Namespace, q.Names[0])
	// A link must not read or write, so the action only counts in the body of a POST.
	action := l.request.PostForm.Get("action")
	if q.Done, q.Write = l.request.Method == http.MethodPost && action != "", action == "put"; q.Done {
		q.Problem = l.limited(func() error { return q.execute(l, t) })
	}
	return q, nil
}

// limited runs a job unless too many are under way.
func (s *server) limited(job func() error) error {
	defer s.jobs.Add(-1)
	if s.jobs.Add(1) > maxJobs {
		return errBusy
	}
	return job()
}

// execute makes the request with the rights of the viewer, in whose name audit logs note it.
func (q *request) execute(l *pageView, t *topology.Topology) (err error) {
	if q.NoKeys != "" {
		return errors.New(q.NoKeys)
	}
	call := getCall(q.Namespace, []byte(q.Key))
	if q.Write {
		call = putCall(q.Namespace, []byte(q.Key))
	}
	q.Command, q.Record = q.command(), keyText([]byte(q.Key))
	done, err := l.viewer.Begin(call)
	if err != nil {
		return err
	}
	if done != nil {
		defer func() {
			if q.succeeded { // even if its timeline is missing
				done(nil)
			} else {
				done(err)
			}
		}()
	}
	ns := t.Namespace(q.Namespace)
	if ns == nil {
		return display.MissingError{What: "namespace", Name: q.Namespace}
	}
	ctx, cancel := context.WithTimeout(l.request.Context(), traceTimeout)
	defer cancel()
	c, err := l.cfg.OpenClient(ctx)
	if err != nil {
		return err
	}
	defer c.Close()
	if q.Write {
		return q.put(ctx, l, c, t, ns)
	}
	return q.get(ctx, l, c, t, ns)
}

func (q *request) command() string {
	command, letter, operands := "kvctl get --read-repair off", "r", " "+parse.ShellWord(q.Key)
	if q.Write {
		command, letter, operands = "kvctl put", "w", operands+" "+parse.ShellWord(q.Value)
	}
	if q.Quorum != "" {
		command += fmt.Sprintf(" --%s %s", letter, parse.ShellWord(q.Quorum))
	}
	return command + " -n " + parse.ShellWord(q.Namespace) + " --trace --" + operands
}

// options returns those of the request. An empty quorum is that of the namespace.
func (q *request) options(option func(string) client.CallOption, quorum string, more ...client.CallOption) []client.CallOption {
	if quorum != "" {
		more = append(more, option(quorum))
	}
	return append(more, client.Namespace(q.Namespace), client.Traced())
}

// put writes once. Its timeline has the time of each acknowledgement, and so answers for every W.
func (q *request) put(ctx context.Context, l *pageView, c *client.Client, t *topology.Topology, ns *topology.Namespace) error {
	receipt, err := c.Put(ctx, []byte(q.Key), []byte(q.Value), q.options(client.W, q.Quorum, client.WithoutRetries())...)
	err = q.trace(ctx, c, receipt, view.OfWrite, err)
	if q.Timeline == nil {
		return err
	}
	// To show the records is to read them. A viewer who may only write is not refused for that.
	if l.viewer.May(q.Namespace, topology.Read) == nil {
		if done, refused := l.viewer.Begin(getCall(q.Namespace, []byte(q.Key))); refused == nil {
			if q.Lanes.addRecords(q.records(ctx, c, t, ns)); done != nil {
				done(nil)
			}
		}
	}
	if ns.Conditional { // W cannot be chosen
		return err
	}
	if ns.Reporting.Copies > 0 || ns.AlsoN != 0 {
		q.Caveat = "A put may also wait for copies for reports, or for a change of N, W or R. These times leave that out."
	}
	acknowledged := q.Lanes.acknowledged(t, ns, t.VnodeOf(ns, []byte(q.Key)))
	for w := 1; w <= ns.N; w++ {
		took := "fails"
		if w <= len(acknowledged) {
			took = millisText(acknowledged[w-1])
		}
		q.Choices = append(q.Choices, choice{fmt.Sprint("W=", w), took, quorum.StrengthOf(ns.N, w, ns.Need(ns.R)).String(), ns.N - w, w == q.Timeline.Receipt.Needed})
	}
	return err
}

// get reads without repair, and then once more with each other R: a read asks only as many replicas as it needs.
func (q *request) get(ctx context.Context, l *pageView, c *client.Client, t *topology.Topology, ns *topology.Namespace) error {
	records := q.records(ctx, c, t, ns)
	if q.Caveat = "These gets repair nothing."; ns.Conditional {
		q.Caveat = "In a conditional namespace, a get of a majority makes replicas agree that differ."
	}
	read := func(ctx context.Context, r string) (client.Value, error) {
		v, err := c.Get(ctx, []byte(q.Key), q.options(client.R, r, client.Repair(client.RepairOff), clientopt.Raw())...)
		if v.Value = partition.Shown(v.Value); errors.Is(err, client.ErrNotFound) {
			err = nil
		}
		return v, err
	}
	v, err := read(ctx, q.Quorum)
	if q.Absent = err == nil && v.Value == nil; v.Value != nil && q.NoValues == "" {
		q.Found = excerptOf(v.Value, foundBytes)
	}
	err = q.trace(ctx, c, v.Receipt, view.OfRead, err)
	if q.Timeline == nil {
		return err
	}
	// The value is above the lanes, so they repeat it only if the replicas differ.
	q.Agreed = q.Found != nil && len(records) > 1 && !slices.ContainsFunc(records, func(r record) bool { return !r.known || r.version != v.Receipt.Version })
	if q.Lanes.addRecords(records); q.Agreed {
		for _, l := range q.Lanes.Lanes {
			l.Record = ""
		}
	}
	for r := 1; r <= ns.N; r++ {
		next := choice{fmt.Sprint("R=", r), "fails", quorum.StrengthOf(ns.N, ns.Need(ns.W), r).String(), ns.N - r, r == q.Timeline.Receipt.Needed}
		if ns.Conditional && r > ns.N/2 {
			next.Reads = view.ReadsText(ns)
		}
		if next.Chosen && err == nil {
			next.Took = q.Lanes.Took
		} else if !next.Chosen {
			ctx, cancel := context.WithTimeout(ctx, replicaTimeout)
			if v, err := read(ctx, strconv.Itoa(r)); err == nil {
				timeline, _ := view.FetchTimeline(ctx, c, v.Receipt, view.OfRead)
				next.Took = newLanes(timeline.Events).Took
			} else if ctx.Err() != nil {
				next.Took = "over " + display.DurationText(replicaTimeout)
			}
			cancel()
		}
		q.Choices = append(q.Choices, next)
	}
	return err
}

// trace fetches the timeline of a request that has ended with an error or without. It returns what there is to say.
func (q *request) trace(ctx context.Context, c *client.Client, receipt client.Receipt, kind view.TracedKind, failed error) error {
	if e, ok := errors.AsType[*client.Error](failed); ok {
		receipt = e.Receipt
	}
	if q.succeeded = failed == nil; failed != nil && receipt.TraceID == 0 {
		return failed
	}
	timeline, err := view.FetchTimeline(ctx, c, receipt, kind)
	if err != nil {
		return cmp.Or(failed, fmt.Errorf("the request succeeded, but %w", err))
	}
	if failed != nil && !slices.ContainsFunc(timeline.Events, func(e client.Event) bool { return e.Kind == "sent" }) {
		return failed // it was refused, so it says nothing about the replicas
	}
	q.Timeline, q.Lanes = &timeline, newLanes(timeline.Events)
	if key := display.Shortened([]byte(q.Key), valueWidth); failed == nil && q.Write {
		q.Headline = fmt.Sprintf("the put of %s was answered after %s, when %d of %d replicas had it", key, q.Lanes.Took, receipt.Needed, receipt.N)
	} else if failed == nil {
		q.Headline = fmt.Sprintf("the get of %s was answered after %s, when %d of %d replicas had replied", key, q.Lanes.Took, receipt.Needed, receipt.N)
	}
	return failed
}

// record is what one replica holds of the key.
type record struct {
	node, text string
	version    client.Version
	known      bool
}

// records reads the key from each replica by itself.
func (q *request) records(ctx context.Context, c *client.Client, t *topology.Topology, ns *topology.Namespace) []record {
	if !t.Formed() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, replicaTimeout)
	defer cancel()
	nodes, _ := t.WriteTargets(t.VnodeOf(ns, []byte(q.Key)), ns)
	out := make([]record, len(nodes))
	var reads sync.WaitGroup
	for i, node := range nodes {
		reads.Go(func() {
			v, err := c.Get(ctx, []byte(q.Key), client.Namespace(q.Namespace), client.FromReplica(fmt.Sprint("#", node)), client.WithoutRetries(), clientopt.Raw())
			v.Value = partition.Shown(v.Value)
			r := record{node: t.NodeName(node), version: v.Receipt.Version, known: true}
			switch {
			case errors.Is(err, client.ErrNotFound):
				r.text = "no value"
			case err != nil:
				r.text, r.known = "its record is not known", false
			case q.NoValues != "":
				r.text = fmt.Sprintf("%s, version %s", display.SizeText(len(v.Value)), r.version)
			default:
				r.text = fmt.Sprintf("%s, version %s", display.Shortened(v.Value, valueWidth), r.version)
			}
			out[i] = r
		})
	}
	reads.Wait()
	return out
}
