package console

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
)

// lanes are a timeline as a picture: a bar for each replica, and a line at the time of the answer.
type lanes struct {
	Lanes []*lane
	// Took is the time of the answer, and Answer its place. Places are percentages of the width.
	Took, Answer string
}

type lane struct {
	Node string
	// Kind is "in-time", "late", "failed", or "idle" if the replica was not asked.
	Kind, Text   string
	Start, Width string
	Record       string
	Stale        bool
	sent, ended  time.Duration
}

func millisText(d time.Duration) string { return fmt.Sprintf("%.2f ms", display.MillisDoc(d)) }

func newLanes(events []client.Event) lanes {
	out, answered, end := lanes{Took: unknown}, time.Duration(0), time.Microsecond
	for _, e := range events {
		end = max(end, e.At)
		if e.Kind == "answered" {
			out.Took, answered = millisText(e.At), e.At
		}
		if e.Node == "" {
			continue
		}
		switch l := out.of(e.Node); {
		case e.Kind == "sent" && l.Kind == "idle":
			l.Kind, l.Text, l.sent, l.ended = "failed", "no answer", e.At, -1
		case e.Kind == "sent": // a second round
			l.Kind, l.Text, l.ended = "failed", "no answer", -1
		case e.Kind == "failed":
			l.Kind, l.Text, l.ended = "failed", "failed: "+e.Detail, e.At
		case e.Kind == "hint":
			l.Kind, l.Text, l.ended = "failed", e.Detail, cmp.Or(max(l.ended, 0), l.sent)
		case e.Kind == "late" || e.Kind == "replied" && answered > 0:
			l.Kind, l.Text, l.ended = "late", millisText(e.At)+", after the answer", e.At
		case e.Kind == "promised" && l.ended < 0:
			l.Kind, l.Text, l.ended = "late", millisText(e.At)+", only a promise", e.At
		case e.Kind == "acknowledged" || e.Kind == "replied":
			l.Kind, l.Text, l.ended = "in-time", millisText(e.At), e.At
		}
	}
	place := func(d time.Duration) string { return fmt.Sprintf("%.1f%%", 99*float64(d)/float64(end)) }
	for _, l := range out.Lanes {
		if l.ended < 0 {
			l.ended = end
		}
		l.Start, l.Width = place(l.sent), place(max(l.ended-l.sent, end/200))
	}
	out.Answer = place(answered)
	return out
}

// of returns the lane of a node, and adds it if it is missing.
func (ls *lanes) of(node string) *lane {
	i, found := slices.BinarySearchFunc(ls.Lanes, node, func(l *lane, node string) int { return display.CompareNames(l.Node, node) })
	if !found {
		ls.Lanes = slices.Insert(ls.Lanes, i, &lane{Node: node, Kind: "idle", Text: "not asked"})
	}
	return ls.Lanes[i]
}

func (ls *lanes) addRecords(records []record) {
	for _, r := range records {
		l := ls.of(r.node)
		l.Record = r.text
		l.Stale = r.known && slices.ContainsFunc(records, func(other record) bool { return other.version.Compare(r.version) > 0 })
	}
}

// acknowledged returns when the slots of a vnode had a write, earliest first. A slot that moves has it when both of its nodes have.
func (ls *lanes) acknowledged(t *topology.Topology, ns *topology.Namespace, vnode uint32) (times []time.Duration) {
	ends := topology.Convert(ls.Lanes, func(l *lane) time.Duration { return l.ended })
	slices.Sort(ends)
	for _, slot := range t.Slots(vnode, ns.N) {
		if i := slices.IndexFunc(ends, func(at time.Duration) bool {
			return slot.Live(func(node uint64) bool { return ls.had(t.NodeName(node), at) })
		}); i >= 0 {
			times = append(times, ends[i])
		}
	}
	slices.Sort(times)
	return times
}

// had reports whether a node had acknowledged at a time.
func (ls *lanes) had(node string, at time.Duration) bool {
	return slices.ContainsFunc(ls.Lanes, func(l *lane) bool {
		return l.Node == node && l.ended <= at && (l.Kind == "in-time" || l.Kind == "late")
	})
}
