package view

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/gateway/jsondoc"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/transport/slowlog"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// SlowRequest is an entry of the slow log of a node.
type SlowRequest struct {
	*adminv1.SlowRequest
	Node string
}

// SlowRequestsOf returns the entries of a node that are at most so old.
func SlowRequestsOf(node string, log *adminv1.GetSlowRequestsResponse, age time.Duration) (requests []SlowRequest) {
	for _, r := range log.GetRequests() {
		if display.Millis(r.GetAgeMs()) <= age {
			requests = append(requests, SlowRequest{r, node})
		}
	}
	return requests
}

func (r SlowRequest) took() time.Duration { return time.Duration(r.GetTookUs()) * time.Microsecond }

func (r SlowRequest) times() *slowlog.Times {
	return new(slowlog.FromNamed(r.GetSpentUs(), r.GetReplica()))
}

func (r SlowRequest) keyText() string {
	text := "-"
	if r.GetKeyBytes() > 0 {
		text = partialKeyText(r.GetKey(), r.GetKeyBytes())
	}
	if r.GetKeys() > 1 {
		text += fmt.Sprintf(" +%d", r.GetKeys()-1)
	}
	return text
}

func (r SlowRequest) commandText() string {
	if script := r.GetScript(); script != "" {
		return r.GetCommand() + " " + script[:min(len(script), 8)]
	}
	return r.GetCommand()
}

// slowGroup is the slow requests that have one explanation.
type slowGroup struct {
	slowCause
	// requests has the slowest first.
	requests []SlowRequest
}

type slowCause struct {
	cause slowlog.Cause
	// Replicas are slow for all namespaces, and a namespace at all replicas. So only one of these is set.
	namespace uint32
	replica   uint64
}

// groupSlow returns the groups of some requests, first those that have held others up, then those that have lost most time, and last
// those without a known cause.
func groupSlow(requests []SlowRequest) []slowGroup {
	byCause, lost := map[slowCause][]SlowRequest{}, map[slowCause]time.Duration{}
	for _, r := range requests {
		c := slowCause{cause: r.times().Main(r.took()), namespace: r.GetNamespaceId()}
		switch c.cause {
		case slowlog.Disk, slowlog.Replica:
			c.namespace, c.replica = 0, r.GetReplica()
		case slowlog.Processor: // two waits with one remedy
			c.cause = slowlog.Share
		}
		byCause[c], lost[c] = append(byCause[c], r), lost[c]+r.took()
	}
	rank := map[slowlog.Cause]int{slowlog.Program: -1, slowlog.Other: 1}
	causes := slices.SortedFunc(maps.Keys(byCause), func(a, b slowCause) int {
		return cmp.Or(cmp.Compare(rank[a.cause], rank[b.cause]), cmp.Compare(lost[b], lost[a]), cmp.Compare(a.cause, b.cause), cmp.Compare(a.namespace, b.namespace), cmp.Compare(a.replica, b.replica))
	})
	return topology.Convert(causes, func(c slowCause) slowGroup {
		slices.SortStableFunc(byCause[c], func(a, b SlowRequest) int { return cmp.Compare(b.GetTookUs(), a.GetTookUs()) })
		return slowGroup{c, byCause[c]}
	})
}

// commonest returns the text that most requests of a group have.
func (g slowGroup) commonest(text func(SlowRequest) string) (most string) {
	counts := map[string]int{}
	for _, r := range g.requests {
		if counts[text(r)]++; counts[text(r)] > counts[most] {
			most = text(r)
		}
	}
	return most
}

// explain says why the requests of a group were slow, and what to do.
func (g slowGroup) explain(t *topology.Topology) string {
	name, node := namespaceName(t, g.namespace), t.NodeName(g.replica)
	key := g.commonest(SlowRequest.keyText)
	client := g.commonest(func(r SlowRequest) string {
		return strings.TrimSpace(r.GetUser() + " " + r.GetAddress()[:max(strings.LastIndex(r.GetAddress(), ":"), 0)])
	})
	client = cmp.Or(client, "its client")
	switch g.cause {
	case slowlog.Program:
		return fmt.Sprintf("%s on key %s of namespace %s runs for a long time, and holds up its key or partition: let %s do less in one command",
			g.commonest(SlowRequest.commandText), key, name, client)
	case slowlog.Key:
		if others := slices.DeleteFunc(slices.Clone(g.requests), func(r SlowRequest) bool { return r.keyText() == key }); 2*len(others) > len(g.requests) {
			return fmt.Sprintf("requests for various keys of namespace %s wait behind others of their key or partition: see the busiest with kvctl namespace partitions", name)
		}
		return fmt.Sprintf("requests of namespace %s wait behind others for key %s, which is hot or has slow requests: see kvctl top", name, key)
	case slowlog.Lock:
		return fmt.Sprintf("requests of namespace %s wait for transactions that have locked key %s: let fewer transactions use that key", name, key)
	case slowlog.Share:
		return fmt.Sprintf("requests of namespace %s, most from %s, wait because the nodes get more work than they can do: see who sends it with kvctl top", name, client)
	case slowlog.Rate:
		return fmt.Sprintf("requests of namespace %s, most from %s, wait for its rate limit: send less, or use kvctl namespace set %s --max-rate-per-node N", name, client, parse.ShellWord(name))
	case slowlog.Eviction:
		return fmt.Sprintf("namespace %s is written faster than it evicts: write less, or use kvctl namespace set %s --max-bytes SIZE", name, parse.ShellWord(name))
	case slowlog.Cutover:
		return fmt.Sprintf("requests of namespace %s were held or delayed while it was converted or switched: see kvctl events", name)
	case slowlog.Disk:
		return fmt.Sprintf("writes wait for the disk of %s, which is slow or gets more than it can compact: see kvctl node status %[1]s", node)
	case slowlog.Replica:
		if g.replica == 0 {
			return "requests wait for replicas that do not answer in time: see kvctl health"
		}
		return fmt.Sprintf("requests wait for replica %s, which is far away or busy: see kvctl node status %[1]s", node)
	}
	return fmt.Sprintf("%s in namespace %s is slow without waiting for anything: it may use many keys, or the nodes lack CPU; see kvctl top", g.commonest(SlowRequest.commandText), name)
}

// maxExplained bounds the explanations.
const maxExplained = 4

// SlowReport says why requests were slow.
type SlowReport struct {
	// Causes has a sentence for each of the main ones, and Table the slowest requests of each cause.
	Causes []string
	Table  *display.Table
	Docs   []display.Object
}

// ReportSlow returns a report with at most so many requests.
func ReportSlow(t *topology.Topology, requests []SlowRequest, limit int) SlowReport {
	report := SlowReport{Causes: []string{}, Table: display.NewTable(">AGO", ">TOOK", "NAMESPACE", "COMMAND", "KEY", "USER", "ADDRESS", "NODE", "WHERE THE TIME WENT")}
	groups := groupSlow(requests)
	for _, g := range groups[:min(len(groups), maxExplained)] {
		if g.cause == slowlog.Program || 20*len(g.requests) >= len(requests) { // the rest would only distract
			report.Causes = append(report.Causes, fmt.Sprintf("%d of %d: %s", len(g.requests), len(requests), g.explain(t)))
		}
	}
	shown := make([]int, len(groups))
	for i, left := 0, min(limit, len(requests)); left > 0; i = (i + 1) % len(groups) {
		if shown[i] < len(groups[i].requests) {
			shown[i], left = shown[i]+1, left-1
		}
	}
	var rows []SlowRequest
	for i, g := range groups {
		rows = append(rows, g.requests[:shown[i]]...)
	}
	report.Docs = topology.Convert(rows, func(r SlowRequest) display.Object {
		name, times, replica := namespaceName(t, r.GetNamespaceId()), r.times(), ""
		where := times.Describe(r.took(), t.NodeName)
		if r.GetFailure() != "" {
			where += "; " + r.GetFailure()
		}
		report.Table.Add(display.DurationText(display.Millis(r.GetAgeMs()).Round(time.Second)), display.MicroText(r.GetTookUs()), name, r.commandText(), r.keyText(),
			cmp.Or(r.GetUser(), "-"), r.GetAddress(), r.Node, where)
		spent := display.Object{}
		for cause, d := range times.Of {
			spent = append(spent, slowlog.Cause(cause).String()+",omitempty", display.MillisDoc(d))
		}
		if r.GetReplica() != 0 {
			replica = t.NodeName(r.GetReplica())
		}
		return slices.Concat(display.Object{"node", r.Node, "age_ms", r.GetAgeMs(), "took_ms", display.MillisDoc(r.took()), "namespace", name, "command", r.GetCommand(), "script,omitempty", r.GetScript()},
			jsondoc.Bytes("key", r.GetKey()), display.Object{
				"key_bytes", r.GetKeyBytes(), "keys", r.GetKeys(), "user", r.GetUser(), "address", r.GetAddress(), "bytes", r.GetBytes(), "failure,omitempty", r.GetFailure(),
				"cause", times.Main(r.took()).String(), "spent_ms", spent, "replica,omitempty", replica,
			})
	})
	return report
}
