package view

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// sumUse adds up what the nodes report of each namespace, and returns the busiest first.
func sumUse(reports []*adminv1.NamespaceUse) []*adminv1.NamespaceUse {
	sums := map[uint32]*adminv1.NamespaceUse{}
	for _, u := range reports {
		s := cmp.Or(sums[u.GetNamespaceId()], &adminv1.NamespaceUse{NamespaceId: u.GetNamespaceId()})
		s.GetsPerSecond, s.PutsPerSecond, s.ScansPerSecond = s.GetsPerSecond+u.GetsPerSecond, s.PutsPerSecond+u.PutsPerSecond, s.ScansPerSecond+u.ScansPerSecond
		s.ReadBytesPerSecond, s.WrittenBytesPerSecond = s.ReadBytesPerSecond+u.ReadBytesPerSecond, s.WrittenBytesPerSecond+u.WrittenBytesPerSecond
		s.Busy, s.RefusedPerSecond, s.SizeBytes = s.Busy+u.Busy, s.RefusedPerSecond+u.RefusedPerSecond, max(s.SizeBytes, u.SizeBytes)
		s.Requests, s.Slow, s.Aborted, s.Limited = s.Requests+u.Requests, s.Slow+u.Slow, s.Aborted+u.Aborted, s.Limited+u.Limited
		sums[s.NamespaceId] = s
	}
	return slices.SortedFunc(maps.Values(sums), func(a, b *adminv1.NamespaceUse) int {
		return cmp.Or(cmp.Compare(b.Busy, a.Busy), cmp.Compare(a.NamespaceId, b.NamespaceId))
	})
}

// BusiestNamespaces returns the use of the namespaces whose requests take most time, as a table and as documents.
func BusiestNamespaces(t *topology.Topology, reports []*adminv1.NamespaceUse, limit int) (*display.Table, []display.Object) {
	tab := display.NewTable("NAMESPACE", ">GETS/S", ">PUTS/S", ">SCANS/S", ">READ/S", ">WRITTEN/S", ">IN FLIGHT", ">REFUSED/S", ">SLOW", "SIZE")
	sums := sumUse(reports)
	return tab, topology.Convert(sums[:min(limit, len(sums))], func(u *adminv1.NamespaceUse) display.Object {
		name, size := namespaceName(t, u.NamespaceId), ""
		if ns := t.NamespaceByID(u.NamespaceId); ns != nil && ns.Limits.MaxBytes > 0 {
			size = display.SizeText(u.SizeBytes) + " of " + display.SizeText(ns.Limits.MaxBytes)
		}
		tab.Add(name, display.RateText(u.GetsPerSecond), display.RateText(u.PutsPerSecond), display.RateText(u.ScansPerSecond), display.SizeText(int64(u.ReadBytesPerSecond)),
			display.SizeText(int64(u.WrittenBytesPerSecond)), fmt.Sprintf("%.1f", u.Busy), display.RateText(u.RefusedPerSecond), display.CountText(u.Slow+u.Aborted), cmp.Or(size, "no limit"))
		return display.Object{
			"name", name, "gets_per_second", display.Number(u.GetsPerSecond), "puts_per_second", display.Number(u.PutsPerSecond), "scans_per_second", display.Number(u.ScansPerSecond),
			"read_bytes_per_second", display.Number(u.ReadBytesPerSecond), "written_bytes_per_second", display.Number(u.WrittenBytesPerSecond), "in_flight", display.Number(u.Busy),
			"refused_per_second", display.Number(u.RefusedPerSecond), "slow", u.Slow, "aborted", u.Aborted, "rate_limited", u.Limited, "size_bytes,omitempty", u.SizeBytes,
		}
	})
}

const leastSlow, slowShare, fewSlow = 10, 100, 3

// suffers reports whether the slow requests of a minute are worth a word. The slower they are, the fewer a client can make, so a few
// count if they are half of all.
func suffers(u *adminv1.NamespaceUse) bool {
	return u.Slow >= leastSlow && u.Slow*slowShare >= u.Requests || u.Slow >= fewSlow && 2*u.Slow >= u.Requests
}

// troubleDoc is what the users of a namespace suffer from although its replicas work. The counts are of the last minute.
type troubleDoc struct {
	Namespace  string `json:"namespace"`
	Slow       uint64 `json:"slow_requests,omitempty"`
	Aborted    uint64 `json:"aborted_requests,omitempty"`
	Limited    uint64 `json:"rate_limited_requests,omitempty"`
	SizeBytes  uint64 `json:"size_bytes,omitempty"`
	LimitBytes uint64 `json:"limit_bytes,omitempty"`
}

func (v *Cluster) troubles() (out []troubleDoc) {
	var reports []*adminv1.NamespaceUse
	for _, n := range v.Pick(func(n *Node) bool { return n.Down() == "" }) {
		reports = append(reports, n.Status.GetTroubled()...)
	}
	for _, u := range sumUse(reports) {
		ns := v.Topology.NamespaceByID(u.NamespaceId)
		if ns == nil {
			continue
		}
		d := troubleDoc{Aborted: u.Aborted, Limited: u.Limited}
		if suffers(u) {
			d.Slow = u.Slow
		}
		if ns.Limits.Near(u.SizeBytes) {
			d.SizeBytes, d.LimitBytes = u.SizeBytes, ns.Limits.MaxBytes
		}
		if d != (troubleDoc{}) {
			d.Namespace = ns.Name
			out = append(out, d)
		}
	}
	return out
}

func (d troubleDoc) slow() bool { return d.Slow+d.Aborted > 0 }

func (d troubleDoc) full() bool { return d.LimitBytes > 0 && d.SizeBytes >= d.LimitBytes }

// advice has a sentence for each trouble.
func (d troubleDoc) advice() (out []string) {
	name, size, limit := parse.ShellWord(d.Namespace), display.SizeText(d.SizeBytes), display.SizeText(d.LimitBytes)
	switch {
	case d.full():
		out = append(out, fmt.Sprintf("namespace %s has reached its size limit of %s, and refuses writes that add data: delete keys, or use kvctl namespace set %[1]s --max-bytes SIZE", name, limit))
	case d.LimitBytes > 0:
		out = append(out, fmt.Sprintf("namespace %s has %s, and will refuse writes at %s: delete keys, or use kvctl namespace set %[1]s --max-bytes SIZE", name, size, limit))
	}
	if d.Limited > 0 {
		out = append(out, fmt.Sprintf("the rate limit of namespace %s has delayed or refused %s in the last minute: send less, or use kvctl namespace set %[1]s --max-rate-per-node N",
			name, display.Plural(d.Limited, "request")))
	}
	var counts []string
	if d.Slow > 0 {
		counts = append(counts, display.Plural(d.Slow, "slow request"))
	}
	if d.Aborted > 0 {
		counts = append(counts, display.Plural(d.Aborted, "aborted request"))
	}
	if counts != nil {
		out = append(out, fmt.Sprintf("namespace %s has had %s in the last minute: see why with kvctl slow", name, display.Enumeration(counts, "and")))
	}
	return out
}
