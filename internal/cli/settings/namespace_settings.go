package settings

import (
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/present/view"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// namespaceFlags are the settings of a namespace.
type namespaceFlags struct {
	n      int
	w, r   string
	repair topology.ReadRepair
	chance float64
	hints  bool
	ttl    time.Duration

	reporting        topology.ReportingPolicy
	reportingCopies  int
	reportingTimeout time.Duration

	audit topology.AuditMode

	feed       time.Duration
	feedValues bool

	readOnly bool

	proposerRegion string

	maxBytes, maxRate uint64
	evict             bool
}

func (f *namespaceFlags) add(cmd *cobra.Command) {
	l := cmd.Flags()
	l.Var(terminal.Parsed(&f.n, "count|auto", parseN), "n",
		fmt.Sprintf("replicas of each key: 1 to %d, at most one for each node in the ring; auto grows to 3 with the cluster", quorum.MaxN))
	l.Var(terminal.QuorumFlag(&f.w), "w", "default write quorum: "+terminal.QuorumWords)
	l.Var(terminal.QuorumFlag(&f.r), "r", "default read quorum: "+terminal.QuorumWords)
	l.Var(terminal.RepairFlag(&f.repair), "read-repair", "what reads do about stale replicas: blocking, async or off")
	l.Var(terminal.ChanceFlag(&f.chance), "repair-chance", "chance that a read also compares the replicas beyond R, as 10% or 0.1")
	l.Var(terminal.OnOffFlag(&f.hints), "hints", "keep records for replicas that are down: on or off")
	l.Var(terminal.DurationFlag(&f.ttl, 0, 0), "ttl", "default time to live: 500ms, 30m, 12h, 7d; 0 for no limit")
	l.Var(terminal.Parsed(&f.reporting, "policy", topology.ParseReportingPolicy), "reporting",
		"copies for reports, and whether writes wait for them: block, degrade, best_effort or off")
	l.Var(terminal.CountFlag(&f.reportingCopies, 1, topology.MaxReportingCopies), "reporting-copies",
		fmt.Sprintf("copies of each key for reports, 1 to %d, each on another reporting node", topology.MaxReportingCopies))
	l.Var(terminal.DurationFlag(&f.reportingTimeout, 0, topology.MinReportingTimeout), "reporting-timeout",
		fmt.Sprintf("how long a write waits for a copy before degrade evicts it, %s to %s",
			topology.MinReportingTimeout, topology.MaxReportingTimeout))
	l.Var(terminal.Parsed(&f.audit, "mode", topology.ParseAuditMode), "audit",
		"requests for records that the audit logs of the nodes contain: off, writes or all")
	l.Var(terminal.Parsed(&f.feed, "duration|off", parseFeed), "feed", "how long changes are kept for kvctl watch: 30m, 24h, 7d, or off")
	l.BoolVar(&f.feedValues, "feed-values", true, "keep the values of changes; with --feed-values=false only their keys")
	l.Var(terminal.Parsed(&f.proposerRegion, "region|any", parseRegion), "proposer-region", "if conditional: the region whose nodes run the rounds")
	l.Var(terminal.Parsed(&f.maxBytes, "size", parseMaxBytes), "max-bytes", "limit for its keys and values, without replicas: 500MiB, 10GiB; 0 for none")
	l.Var(terminal.Parsed(&f.evict, "refuse|evict", parseWhenFull), "when-full", "at --max-bytes: refuse writes, or evict the records that were written longest ago")
	l.Uint64Var(&f.maxRate, "max-rate-per-node", 0, "keys a second that each node serves, where 4 KiB count as a key; 0 for no limit")
}

// automaticN stands for --n auto.
const automaticN = -1

func parseN(s string) (n int, err error) {
	if s == "auto" {
		return automaticN, nil
	}
	if err := terminal.CountFlag(&n, 1, quorum.MaxN).Set(s); err != nil {
		return 0, fmt.Errorf("%w, or auto", err)
	}
	return n, nil
}

func parseMaxBytes(s string) (uint64, error) {
	n, err := parse.Size(s)
	return uint64(n), err
}

func parseWhenFull(s string) (evict bool, _ error) {
	if s != "refuse" && s != "evict" {
		return false, errors.New("want refuse or evict")
	}
	return s == "evict", nil
}

// parseRegion reads the name of a region. The cluster checks it.
func parseRegion(s string) (string, error) {
	if s == "any" {
		return "", nil
	}
	return s, nil
}

// parseFeed reads how long changes are kept. The cluster checks the limits.
func parseFeed(s string) (time.Duration, error) {
	if s == "off" {
		return 0, nil
	}
	d, err := display.ParseDuration(s)
	if err != nil || d < 0 {
		return 0, errors.New("want how long changes are kept, such as 24h or 7d, or off")
	}
	return d, nil
}

// settings returns the settings whose flags are given.
func (f *namespaceFlags) settings(cmd *cobra.Command) *adminv1.NamespaceSettings {
	s := &adminv1.NamespaceSettings{}
	for name, set := range map[string]func(){
		"n":                 func() { s.N = new(uint32(f.n)) },
		"w":                 func() { s.WriteQuorum = &f.w },
		"r":                 func() { s.ReadQuorum = &f.r },
		"read-repair":       func() { s.ReadRepair = new(topologyv1.ReadRepairMode(f.repair)) },
		"repair-chance":     func() { s.RepairChance = &f.chance },
		"hints":             func() { s.Hints = &f.hints },
		"ttl":               func() { s.TtlMs = new(uint64(f.ttl.Milliseconds())) },
		"reporting":         func() { s.ReportingPolicy = new(topologyv1.ReportingPolicy(f.reporting)) },
		"reporting-copies":  func() { s.ReportingCopies = new(uint32(f.reportingCopies)) },
		"reporting-timeout": func() { s.ReportingTimeoutMs = new(uint64(f.reportingTimeout.Milliseconds())) },
		"audit":             func() { s.Audit = new(topologyv1.AuditMode(f.audit)) },
		"feed":              func() { s.FeedMs = new(uint64(f.feed.Milliseconds())) },
		"feed-values":       func() { s.FeedValues = &f.feedValues },
		"read-only":         func() { s.ReadOnly = &f.readOnly },
		"proposer-region":   func() { s.ProposerRegion = &f.proposerRegion },
		"max-bytes":         func() { s.MaxBytes = &f.maxBytes },
		"when-full":         func() { s.Evict = &f.evict },
		"max-rate-per-node": func() { s.MaxRatePerNode = &f.maxRate },
	} {
		if cmd.Flags().Changed(name) {
			set()
		}
	}
	if f.n == automaticN {
		s.N, s.AutomaticN = nil, true
	}
	return s
}

// printChanged prints a namespace after a change, and the operation that the change started, if any. Warnings
// go to stderr.
func printChanged(term *terminal.Terminal, done string, pb *topologyv1.Namespace, epoch uint64, warnings []string, op *topologyv1.Operation) error {
	ns, err := topology.NamespaceFromProto(pb)
	if err != nil {
		return err
	}
	for _, w := range warnings {
		term.Warn("namespace %s: %s", ns.Name, w)
	}
	doc := append(view.NamespaceDoc(&ns), "epoch", epoch, "warnings", warnings, "operation,omitempty", op.GetId())
	return term.Print(doc, func(w io.Writer) {
		fmt.Fprintf(w, "%s namespace %s in epoch %s\n\n", done, ns.Name, topology.EpochString(epoch))
		display.Fields(w, namespaceFields(&ns, "")...)
		if op == nil {
			return
		}
		what := fmt.Sprintf("N from %d to %d", op.GetFromN(), op.GetTargetN())
		if op.GetKind() == clusterstate.KindQuorums {
			what = fmt.Sprintf("W and R from %s and %s to %s and %s",
				op.GetFromWriteQuorum(), op.GetFromReadQuorum(), op.GetTargetWriteQuorum(), op.GetTargetReadQuorum())
		}
		fmt.Fprintf(w, "\noperation %d changes %s; follow it with: kvctl operation show %d --wait\n", op.GetId(), what, op.GetId())
	})
}
