package view

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
)

// traceWait is how long the coordinator waits for slow replicas, and traceSlack the time that its answer may take in
// addition.
const (
	traceWait  = 5 * time.Second
	traceSlack = 2 * time.Second
)

// TracedKind says whether a read or a write was traced.
type TracedKind bool

const (
	OfWrite TracedKind = false
	OfRead  TracedKind = true
)

// Timeline is the course of one traced request.
type Timeline struct {
	kind     TracedKind
	Receipt  client.Receipt
	Events   []client.Event
	complete bool
}

// FetchTimeline fetches the timeline of a request. With an error it has no events.
func FetchTimeline(ctx context.Context, c *client.Client, r client.Receipt, kind TracedKind) (t Timeline, err error) {
	ctx, cancel := context.WithTimeout(ctx, traceWait+traceSlack)
	defer cancel()
	t = Timeline{kind: kind, Receipt: r}
	if t.Events, t.complete, err = c.Trace(ctx, r, traceWait); err != nil {
		err = fmt.Errorf("the timeline is not available from %s: %w", r.Coordinator, err)
	}
	return t, err
}

// Doc is the timeline in the document of the request. It is complete if every replica has answered or failed.
func (t Timeline) Doc() display.Object {
	return display.Object{"trace,omitempty", topology.Convert(t.Events, func(e client.Event) display.Object {
		return display.Object{
			"at_ms", display.MillisDoc(e.At), "node", cmp.Or(e.Node, t.Receipt.Coordinator), "kind", strings.ReplaceAll(e.Kind, " ", "_"), "detail", e.Detail,
		}
	}), "trace_complete", t.complete}
}

// Write writes the timeline for people, and explains the quorum.
func (t Timeline) Write(w io.Writer) {
	if len(t.Events) > 0 {
		t.WriteEvents(w, t.Receipt.Coordinator)
	}
	fmt.Fprintln(w)
	display.Fields(w, t.Facts()...)
	if !t.complete && len(t.Events) > 0 {
		fmt.Fprintf(w, "\nsome replicas had not answered after %s\n", display.DurationText(traceWait))
	}
}

// Facts explain the quorum, as names and texts in turn.
func (t Timeline) Facts() []string {
	r := t.Receipt
	letter, verb, others, fate := "W", "had the write", "other replicas", t.otherReplicas()
	if t.kind == OfRead {
		letter, verb, others, fate = "R", "had answered", "stale replicas", t.staleReplicas()
	}
	version := r.Version.String()
	if r.Version.IsZero() {
		version = "none"
	}
	strength := strengthLine(t.kind, r.Strength)
	if r.StrongIn != "" {
		strength = fmt.Sprintf("strong in %s, eventual elsewhere", r.StrongIn)
	}
	if r.Regions != "" {
		verb += ", in " + display.Enumeration(strings.Split(r.Regions, ","), "and")
	}
	return []string{
		"quorum", fmt.Sprintf("%s=%d of N=%d: the answer was sent as soon as %s %s", letter, r.Needed, r.N, display.Plural(r.Needed, "replica"), verb),
		others, fate,
		"strength", strength,
		"version", fmt.Sprintf("%s, in vnode %d, epoch %d", version, r.Vnode, r.Epoch),
	}
}

// WriteEvents writes each event on a line.
func (t Timeline) WriteEvents(w io.Writer, coordinator string) {
	fmt.Fprintf(w, "\ntimeline since %s received the request:\n\n", coordinator)
	t.Table().Write(w)
}

// Table has a row for each event.
func (t Timeline) Table() *display.Table {
	tab := display.NewTable(">TIME", "NODE", "WHAT", "DETAIL")
	for _, e := range t.Events {
		tab.Add(fmt.Sprintf("%.2f ms", display.MillisDoc(e.At)), cmp.Or(e.Node, "(coordinator)"), e.Kind, e.Detail)
	}
	return tab
}

// nodesWith counts the nodes that had an event of a kind.
func (t Timeline) nodesWith(kind string) int {
	nodes := map[string]bool{}
	for _, e := range t.Events {
		if e.Kind == kind && !strings.HasPrefix(e.Detail, "no room for a hint") {
			nodes[e.Node] = true
		}
	}
	return len(nodes)
}

// otherReplicas says what happened at the replicas that a write did not wait for.
func (t Timeline) otherReplicas() string {
	var parts []string
	for _, p := range []struct{ kind, text string }{
		{"late", "acknowledged after the answer"},
		{"failed", "did not acknowledge"},
		{"hint", "will get the write later, from a hint"},
	} {
		if n := t.nodesWith(p.kind); n > 0 {
			parts = append(parts, fmt.Sprintf("%d %s", n, p.text))
		}
	}
	if len(parts) == 0 {
		return "none: all replicas had acknowledged"
	}
	return strings.Join(parts, "; ")
}

// staleReplicas says which stale replicas a read found, and what it did about them.
func (t Timeline) staleReplicas() string {
	stale, sent := t.nodesWith("stale"), t.nodesWith("repair")
	switch {
	case stale+sent == 0:
		return "none was found"
	case sent == 0:
		return fmt.Sprintf("%d found, and not repaired", stale)
	}
	return fmt.Sprintf("%d found; %d received the newer record; %d had it before the answer was sent", stale, sent, t.Receipt.Repaired)
}

// strengthLine says what a strength means for the reader or writer.
func strengthLine(kind TracedKind, s client.Strength) string {
	switch {
	case s == client.Strong && kind == OfWrite:
		return "strong: all later reads with the namespace's R see this write or a newer one"
	case s == client.Strong:
		return "strong: the answer includes every write that was acknowledged before the read began"
	case s == client.Eventual && kind == OfWrite:
		return "eventual: until all replicas have it, reads with the namespace's R may miss this write"
	case s == client.Eventual:
		return "eventual: the answer may miss writes that these replicas do not have yet"
	}
	return s.String() + ": R+W is greater than N, but R and W are not both majorities"
}
