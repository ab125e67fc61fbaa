package view

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// LinkDoc is the link of a namespace with another cluster.
type LinkDoc struct {
	Link      string `json:"link"`
	Namespace string `json:"namespace"`
	// Prefix is quoted unless it is plain text.
	Prefix string `json:"prefix"`
	// Direction is both, out or in.
	Direction         string  `json:"direction"`
	State             string  `json:"state"`
	Problem           string  `json:"problem"`
	BehindMs          *uint64 `json:"behind_ms"`
	OtherSideBehindMs *uint64 `json:"other_side_behind_ms"`
	InterruptedMs     uint64  `json:"interrupted_ms"`
	Conflicts         uint64  `json:"conflicts"`
}

// DescribeLink returns a link with its status, which is nil if no node has reported one yet.
func DescribeLink(l topology.Link, s *adminv1.LinkStatus) LinkDoc {
	s = cmp.Or(s, &adminv1.LinkStatus{State: topology.LinkStarting})
	d := LinkDoc{
		Link: l.Name, Namespace: l.Namespace, Prefix: display.Quoted([]byte(l.Prefix)), Direction: "both", State: s.State, Problem: s.Problem,
		BehindMs: s.BehindMs, OtherSideBehindMs: s.PeerBehindMs, InterruptedMs: s.InterruptedMs, Conflicts: s.Conflicts + s.PeerConflicts,
	}
	switch {
	case !l.Receives:
		d.Direction = "out"
	case !l.Sends:
		d.Direction = "in"
	}
	if d.FarBehind() && d.Problem == "" {
		from, to := d.Link, "this cluster"
		if s.GetPeerBehindMs() > s.GetBehindMs() {
			from, to = to, from
		}
		d.Problem = fmt.Sprintf("%s is far behind, and lacks writes that %s took %s ago. If that lasts, check the bandwidth between the clusters, and their load",
			to, from, display.MillisText(max(s.GetBehindMs(), s.GetPeerBehindMs())/1000*1000))
	}
	return d
}

// FarBehind reports whether writes travel, but take long in some direction.
func (d LinkDoc) FarBehind() bool {
	far := func(ms *uint64) bool { return ms != nil && *ms > uint64(topology.LinkFarBehind.Milliseconds()) }
	return !d.Interrupted() && (far(d.BehindMs) || far(d.OtherSideBehindMs))
}

// Interrupted reports whether writes do not travel, and will not in a moment.
func (d LinkDoc) Interrupted() bool {
	return d.State != topology.LinkRunning && d.State != topology.LinkCopying && d.State != topology.LinkStarting
}

func (d LinkDoc) String() string {
	text := fmt.Sprintf("link %s of namespace %s is %s", d.Link, d.Namespace, d.State)
	switch {
	case d.Interrupted() && d.InterruptedMs >= 1000:
		text = fmt.Sprintf("link %s of namespace %s has been %s for %s", d.Link, d.Namespace, d.State, display.MillisText(d.InterruptedMs/1000*1000))
	case d.BehindMs != nil:
		text += fmt.Sprintf(", %s behind", display.MillisText(*d.BehindMs))
	}
	if d.Conflicts > 0 {
		text += fmt.Sprintf(", with %s so far", display.Plural(d.Conflicts, "conflict"))
	}
	return strings.TrimSuffix(text+": "+d.Problem, ": ")
}

func (v *Cluster) links() []LinkDoc {
	statuses := map[uint64]*adminv1.LinkStatus{}
	for _, n := range v.Pick(func(n *Node) bool { return n.Down() == "" }) {
		for _, s := range n.Status.GetLinks() {
			statuses[s.GetId()] = s
		}
	}
	return topology.Convert(v.Topology.Links, func(l topology.Link) LinkDoc { return DescribeLink(l, statuses[l.ID]) })
}
