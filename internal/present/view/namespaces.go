package view

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// SettingsLike returns the settings that make a new namespace like another one. It is writable and has no limits, so that it can be filled.
// REQUIRES: ns comes from Topology.Portable, or the caller sets N.
func SettingsLike(ns *topologyv1.Namespace) *adminv1.NamespaceSettings {
	s := &adminv1.NamespaceSettings{
		N: &ns.N, ReadRepair: &ns.ReadRepair, RepairChance: &ns.RepairChance, Hints: &ns.Hints, TtlMs: &ns.TtlMs, Audit: &ns.Audit,
		Conditional: &ns.Conditional,
	}
	if ns.GetN() < topology.DefaultN && topology.NChoice(ns.GetNChoice()) != topology.NChosen {
		majority := quorum.Majority.String()
		if ns.GetWriteQuorum() == majority && ns.GetReadQuorum() == majority && ns.GetRegions() == "" {
			s.N = nil
		} else { // its quorums may be meant for this N, so the orchestrators have to raise it
			s.AutomaticN = true
		}
	}
	if ns.GetPartition() != "" {
		s.Partition = &ns.Partition
	}
	if !ns.GetConditional() { // otherwise they cannot be chosen
		s.WriteQuorum, s.ReadQuorum = &ns.WriteQuorum, &ns.ReadQuorum
		if placed, err := topology.NamespaceFromProto(ns); err == nil && placed.Placed() {
			s.WriteQuorum, s.ReadQuorum = new(placed.W.String()), new(placed.R.String())
		}
	}
	if r := ns.GetReporting(); r.GetCopies() > 0 {
		s.ReportingPolicy, s.ReportingCopies, s.ReportingTimeoutMs = &r.Policy, &r.Copies, &r.TimeoutMs
	}
	return s
}

func NamespaceDocs(t *topology.Topology) []display.Object {
	return topology.Convert(t.Namespaces, func(ns topology.Namespace) display.Object { return NamespaceDocIn(t, &ns) })
}

// NamespaceDocIn is NamespaceDoc with what depends on the cluster.
func NamespaceDocIn(t *topology.Topology, ns *topology.Namespace) display.Object {
	return append(NamespaceDoc(ns), "n_grows,omitempty", GrowthNote(t, ns) != "")
}

func NamespaceDoc(ns *topology.Namespace) display.Object {
	return display.Object{
		"name", ns.Name, "id", ns.ID, "n", ns.N, "w", ns.W.String(), "r", ns.R.String(), "w_needs", ns.Need(ns.W), "r_needs", ns.Need(ns.R),
		"strength", ns.Strength().String(), "read_repair", ns.ReadRepair.String(), "repair_chance", ns.RepairChance,
		"hints", ns.Hints, "ttl_ms", ns.TTL.Milliseconds(), "changed_epoch", ns.ChangedEpoch,
		// While N, or W and R, change, writes need these as well.
		"also_n,omitempty", ns.AlsoN, "also_w,omitempty", ns.AlsoW.String(), "also_r,omitempty", ns.AlsoR.String(),
		// The number of copies and the timeout are 0 if reporting is off.
		"reporting", ns.Reporting.Policy.String(), "reporting_copies", ns.Reporting.Copies,
		"reporting_timeout_ms", ns.Reporting.Timeout.Milliseconds(),
		"audit", ns.Audit.String(), "conditional", ns.Conditional, "partition", ns.Partition.String(),
		"feed_ms", ns.Feed.Keep.Milliseconds(), "feed_values", ns.Feed.On() && !ns.Feed.KeysOnly, "read_only,omitempty", ns.ReadOnly,
		"proposer_region,omitempty", ns.ProposerRegion,
		"kind", ns.KindText(), "standby_role,omitempty", ns.Standby.Role.String(), "standby_peer,omitempty", ns.Standby.Peer,
		"max_bytes,omitempty", ns.Limits.MaxBytes, "evicts,omitempty", ns.Limits.Evict, "max_rate_per_node,omitempty", ns.Limits.MaxRatePerNode,
	}
}

// ReadsText says what reads of a namespace promise.
func ReadsText(ns *topology.Namespace) string {
	if ns.Conditional {
		return "linearizable"
	}
	return ns.StrengthText()
}

// NamespaceSize is about how much one replica of a namespace has.
type NamespaceSize struct{ Keys, Bytes uint64 }

// SizesOf adds up what some nodes hold, by namespace. Of the replicas of a vnode, the largest counts. That is an estimate, which may
// have records that were deleted. So a namespace with a limit gets the bytes that are counted against it.
func SizesOf(nodes []*adminv1.GetNodeUseResponse, counted []*adminv1.NamespaceUse) map[uint32]NamespaceSize {
	largest, sizes := map[[2]uint32]NamespaceSize{}, map[uint32]NamespaceSize{}
	for _, use := range nodes {
		for _, v := range use.GetVnodes() {
			place := [2]uint32{v.GetNamespaceId(), v.GetVnode()}
			largest[place] = NamespaceSize{max(largest[place].Keys, v.GetKeys()), max(largest[place].Bytes, v.GetBytes())}
		}
	}
	for place, s := range largest {
		sizes[place[0]] = NamespaceSize{sizes[place[0]].Keys + s.Keys, sizes[place[0]].Bytes + s.Bytes}
	}
	exact := map[uint32]uint64{}
	for _, use := range counted {
		if id := use.GetNamespaceId(); use.GetSizeBytes() > exact[id] {
			exact[id], sizes[id] = use.GetSizeBytes(), NamespaceSize{sizes[id].Keys, use.GetSizeBytes()}
		}
	}
	return sizes
}

// NamespaceNotes returns phrases about the part that a namespace plays in its cluster.
func NamespaceNotes(t *topology.Topology, ns *topology.Namespace) (notes []string) {
	if ns.Name == t.Database0() {
		notes = append(notes, "database 0")
	}
	if note := GrowthNote(t, ns); note != "" {
		notes = append(notes, note)
	}
	if of := t.NamespaceByID(ns.Replaces); of != nil {
		notes = append(notes, "is being filled to replace "+of.Name)
	} else if t.Replacement(ns.ID) != nil && !ns.IsCopy() {
		notes = append(notes, "is being converted")
	}
	if ns.Standby.Role == topology.Primary {
		notes = append(notes, "has a standby in "+ns.Standby.Peer)
	} else if ns.Standby.Role != topology.Unpaired {
		notes = append(notes, "standby of "+ns.Standby.Peer)
	}
	return notes
}

// WriteNamespaces writes a table of the first namespaces. Without sizes, it lacks that column.
func WriteNamespaces(w io.Writer, t *topology.Topology, first int, sizes map[uint32]NamespaceSize) {
	columns := []string{"NAME", "KIND", ">N", "W", "R", "READS", "TTL", "FEED", "NOTES"}
	if sizes != nil {
		columns = slices.Insert(columns, 2, ">SIZE")
	}
	tab, starred := display.NewTable(columns...), false
	for i := range min(first, len(t.Namespaces)) {
		ns := &t.Namespaces[i]
		reads, writes, feed := ReadsText(ns), display.QuorumText(ns.W, ns.N), "off"
		if ns.Strength() == quorum.StrongWhileNotReplaced {
			reads, starred = "strong*", true
		}
		if !ns.Writable() {
			writes = "read-only"
		}
		if ns.Feed.On() {
			feed = display.DurationText(ns.Feed.Keep)
		}
		notes := cmp.Or(strings.Join(NamespaceNotes(t, ns), ", "), "-")
		row := []any{ns.Name, ns.KindText(), ns.N, writes, display.QuorumText(ns.R, ns.N), reads, TTLText(ns.TTL), feed, notes}
		if sizes != nil {
			row = slices.Insert(row, 2, any(display.SizeText(sizes[ns.ID].Bytes)))
		}
		tab.Add(row...)
	}
	tab.Write(w)
	if starred {
		fmt.Fprintf(w, "\n* %s\n", quorum.StrongWhileNotReplaced)
	}
}

func ChanceText(p float64) string { return strconv.FormatFloat(p*100, 'g', 4, 64) + "%" }

func TTLText(d time.Duration) string {
	if d == 0 {
		return "none"
	}
	return display.DurationText(d)
}
