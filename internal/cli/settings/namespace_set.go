package settings

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/agreed"
	"github.com/kvasirdb/kvasir/internal/cli/console"
	"github.com/kvasirdb/kvasir/internal/cli/operation"
	"github.com/kvasirdb/kvasir/internal/cli/reach"
	"github.com/kvasirdb/kvasir/internal/cli/view"
	"github.com/kvasirdb/kvasir/internal/quorum"
	"github.com/kvasirdb/kvasir/internal/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

func NamespaceCreate(term *console.Terminal, cluster *reach.Connection) *cobra.Command {
	f := &namespaceFlags{}
	var conditional, database0 bool
	cmd := &cobra.Command{
		Use:   "create NAME",
		Short: "Create a namespace",
		Long: `Creates a namespace. The defaults are N=3, or the number of data nodes if there are fewer; W and R
quorum; read repair blocking, with chance 0; hints on; no TTL; reporting off; audit off;
feed off.

With --conditional, a write can depend on what is stored: kvctl put --if-absent, kvctl incr, and
locks in the client library. Each write then is a round of consensus among the key's replicas, which
takes one more round trip, and all reads are linearizable. W and R are always quorum. This cannot be
changed later.

With --database-0 the namespace is conditional, too, and becomes database 0 for clients of Redis, so
that they can use INCR, SET NX, EXPIRE and locks without a SELECT. What they have stored in the
namespace that was database 0 stays there. Users who have a home keep it (kvctl user show).`,
		Example: `  kvctl namespace create orders
  kvctl namespace create events --n 5 --w 40% --r one --read-repair async --ttl 7d
  kvctl namespace create accounts --conditional
  kvctl namespace create shop --feed 24h
  kvctl namespace create redis --database-0`,
		RunE: func(cmd *cobra.Command, args []string) error {
			settings := f.settings(cmd)
			if conditional || database0 {
				settings.Conditional = new(true)
			}
			resp, err := cluster.Leader().CreateNamespace(cmd.Context(), &adminv1.CreateNamespaceRequest{Name: args[0], Settings: settings})
			if err != nil {
				return err
			}
			if database0 {
				values := map[string]string{topology.KeyDatabase0: args[0]}
				if _, err := cluster.Leader().UpdateSettings(cmd.Context(), &adminv1.UpdateSettingsRequest{Values: values}); err != nil {
					return console.Reworded(err, "namespace %s was created, but is not database 0: %s. Then run kvctl config set %s %[1]s",
						args[0], err, topology.KeyDatabase0)
				}
			}
			return printChanged(term, "created", resp.GetNamespace(), resp.GetEpoch(), resp.GetWarnings(), nil)
		},
	}
	f.add(cmd)
	cmd.Flags().BoolVar(&conditional, "conditional", false, "let writes have conditions, and make reads linearizable")
	cmd.Flags().BoolVar(&database0, "database-0", false, "make it database 0 for clients of Redis; includes --conditional")
	return cmd
}

func NamespaceSet(term *console.Terminal, cluster *reach.Connection) *cobra.Command {
	f := &namespaceFlags{}
	var ifEpoch uint64
	var allowEventual, wait bool
	cmd := &cobra.Command{
		Use:   "set NAME",
		Short: "Change the settings of a namespace",
		Long: `Changes the given settings, and keeps the others.

Changing N starts an operation (see kvctl operation) that adds or removes one replica of each key at
a time, while reads and writes continue; --wait shows its progress. If W and R are counts, strong
reads may become weaker; the change is then refused without --allow-eventual.

Changing W or R also starts an operation, unless reads are eventual before and after it. During the
change writes need both the old and the new W, until no node reads with the old R. If reads will ask
fewer replicas, the replicas first copy missing records from each other. The operation waits for
every node that could still serve with the old quorums, even if it is down; with R=one that is each
replica.

With --reporting, reporting nodes (kvnode --role reporting) keep copies for reports. With block and
degrade a write is acknowledged only when the copies in sync have it. If a copy does not answer,
block fails the write at its deadline, and degrade evicts the copy after --reporting-timeout:
reports are refused until it has caught up. With best_effort no write waits, and no report is exact.
--reporting-copies alone means block. See kvctl reporting status.

With --audit, nodes that have an audit log (kvnode --audit.file) note in it who wrote which
namespace's records (writes), or also who read them (all). Refused requests are always noted.

With --feed, the replicas keep a log of changes for so long, which kvctl watch reads. The log begins
when it is turned on, and --feed off deletes it. With --feed-values=false it has only keys and
versions, and takes less space. The setting max_feed_bytes limits the logs of each node.

--if-changed-epoch protects against changes by others: the change is refused, with exit code 5,
unless the namespace was last changed in that epoch (see kvctl namespace show).`,
		Example: `  kvctl namespace set orders --w all --r one
  kvctl namespace set orders --hints off --read-repair off
  kvctl namespace set orders --ttl 30d --if-changed-epoch 12
  kvctl namespace set orders --n 5 --wait
  kvctl namespace set orders --feed 24h
  kvctl namespace set orders --reporting degrade --reporting-timeout 200ms`,
		RunE: func(cmd *cobra.Command, args []string) error {
			r := &adminv1.UpdateNamespaceRequest{
				Name: args[0], Settings: f.settings(cmd), IfChangedEpoch: ifEpoch, AllowEventual: allowEventual,
			}
			if proto.Size(r.GetSettings()) == 0 {
				return console.Usagef("no setting is given: want at least one of --n, --w, --r, --read-repair, --repair-chance, --hints, --ttl, " +
					"--reporting, --reporting-copies, --reporting-timeout, --audit, --feed, --feed-values")
			}
			resp, err := cluster.Leader().UpdateNamespace(cmd.Context(), r)
			if err != nil {
				return err
			}
			if resp.GetNamespace().GetReporting().GetCopies() > 0 {
				warnNoReporting(cmd.Context(), term, cluster)
			}
			if op := resp.GetOperation(); op != nil && wait {
				return operation.Follow(cmd.Context(), term, cluster, op.GetId())
			}
			return printChanged(term, "changed", resp.GetNamespace(), resp.GetEpoch(), resp.GetWarnings(), resp.GetOperation())
		},
	}
	f.add(cmd)
	cmd.Flags().BoolVar(&allowEventual, "allow-eventual", false, "with --n: allow that strong reads become weaker")
	cmd.Flags().BoolVar(&wait, "wait", false, "with --n, --w or --r: "+operation.WaitWords)
	cmd.Flags().Uint64Var(&ifEpoch, "if-changed-epoch", 0, "refuse the change unless the namespace was last changed in this epoch; 0 for any")
	return cmd
}

// warnNoReporting says how to get a reporting node if there is none.
func warnNoReporting(ctx context.Context, term *console.Terminal, cluster *reach.Connection) {
	t, err := cluster.Topology(ctx)
	if err == nil && !slices.ContainsFunc(t.Nodes, func(n topology.Node) bool { return n.Role == topology.Reporting }) {
		term.Warn("there is no reporting node for the copies yet: " +
			"start one with kvnode --role reporting, or with kvctl dev add --reporting")
	}
}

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
}

func (f *namespaceFlags) add(cmd *cobra.Command) {
	l := cmd.Flags()
	l.Var(console.CountFlag(&f.n, 1, quorum.MaxN), "n",
		fmt.Sprintf("replicas of each key, 1 to %d, and not more than there are data nodes in the ring", quorum.MaxN))
	l.Var(console.QuorumFlag(&f.w), "w", "default write quorum: "+console.QuorumWords)
	l.Var(console.QuorumFlag(&f.r), "r", "default read quorum: "+console.QuorumWords)
	l.Var(console.RepairFlag(&f.repair), "read-repair", "what reads do about stale replicas: blocking, async or off")
	l.Var(console.ChanceFlag(&f.chance), "repair-chance", "chance that a read also compares the replicas beyond R, as 10% or 0.1")
	l.Var(console.OnOffFlag(&f.hints), "hints", "keep records for replicas that are down: on or off")
	l.Var(console.DurationFlag(&f.ttl, 0, 0), "ttl", "default time to live: 500ms, 30m, 12h, 7d; 0 for no limit")
	l.Var(console.Parsed(&f.reporting, "policy", topology.ParseReportingPolicy), "reporting",
		"copies for reports, and whether writes wait for them: block, degrade, best_effort or off")
	l.Var(console.CountFlag(&f.reportingCopies, 1, topology.MaxReportingCopies), "reporting-copies",
		fmt.Sprintf("copies of each key for reports, 1 to %d, each on another reporting node", topology.MaxReportingCopies))
	l.Var(console.DurationFlag(&f.reportingTimeout, 0, topology.MinReportingTimeout), "reporting-timeout",
		fmt.Sprintf("how long a write waits for a copy before degrade evicts it, %s to %s",
			topology.MinReportingTimeout, topology.MaxReportingTimeout))
	l.Var(console.Parsed(&f.audit, "mode", topology.ParseAuditMode), "audit",
		"requests for records that the audit logs of the nodes contain: off, writes or all")
	l.Var(console.Parsed(&f.feed, "duration|off", parseFeed), "feed", "how long changes are kept for kvctl watch: 30m, 24h, 7d, or off")
	l.BoolVar(&f.feedValues, "feed-values", true, "keep the values of changes; with --feed-values=false only their keys")
}

// parseFeed reads how long changes are kept. The cluster checks the limits.
func parseFeed(s string) (time.Duration, error) {
	if s == "off" {
		return 0, nil
	}
	d, err := console.ParseDuration(s)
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
	} {
		if cmd.Flags().Changed(name) {
			set()
		}
	}
	return s
}

// printChanged prints a namespace after a change, and the operation that the change started, if any. Warnings
// go to stderr.
func printChanged(term *console.Terminal, done string, pb *topologyv1.Namespace, epoch uint64, warnings []string, op *topologyv1.Operation) error {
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
		console.Fields(w, namespaceFields(&ns)...)
		if op == nil {
			return
		}
		what := fmt.Sprintf("N from %d to %d", op.GetFromN(), op.GetTargetN())
		if op.GetKind() == agreed.KindQuorums {
			what = fmt.Sprintf("W and R from %s and %s to %s and %s",
				op.GetFromWriteQuorum(), op.GetFromReadQuorum(), op.GetTargetWriteQuorum(), op.GetTargetReadQuorum())
		}
		fmt.Fprintf(w, "\noperation %d changes %s; follow it with: kvctl operation show %d --wait\n", op.GetId(), what, op.GetId())
	})
}
