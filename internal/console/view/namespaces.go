package view

import (
	"fmt"
	"io"
	"strconv"
	"time"

	"github.com/kvasirdb/kvasir/internal/console/display"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// SettingsLike returns the settings that make a new namespace like another one. It is writable and has no limits, so that it can be filled.
func SettingsLike(ns *topologyv1.Namespace) *adminv1.NamespaceSettings {
	s := &adminv1.NamespaceSettings{
		N: &ns.N, ReadRepair: &ns.ReadRepair, RepairChance: &ns.RepairChance, Hints: &ns.Hints, TtlMs: &ns.TtlMs, Audit: &ns.Audit,
		Conditional: &ns.Conditional,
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
	return display.Convert(t.Namespaces, func(ns topology.Namespace) display.Object { return NamespaceDoc(&ns) })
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
		"one_round_trip,omitempty", ns.OneRoundTrip, "proposer_region,omitempty", ns.ProposerRegion,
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

func WriteNamespaces(w io.Writer, all []topology.Namespace) {
	t := display.NewTable("NAME", ">N", "W", "R", "READS", "READ REPAIR", "HINTS", "TTL", "REPORTING")
	starred := false
	for i := range all {
		ns := &all[i]
		reads := ReadsText(ns)
		if ns.Strength() == quorum.StrongWhileNotReplaced {
			reads, starred = "strong*", true
		}
		repair := ns.ReadRepair.String()
		if ns.RepairChance > 0 {
			repair += " " + ChanceText(ns.RepairChance)
		}
		writes := display.QuorumText(ns.W, ns.N)
		if ns.ReadOnly {
			writes = "read-only"
		}
		t.Add(ns.Name, ns.N, writes, display.QuorumText(ns.R, ns.N), reads,
			repair, display.OnOff(ns.Hints), TTLText(ns.TTL), ns.Reporting.Policy)
	}
	t.Write(w)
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
