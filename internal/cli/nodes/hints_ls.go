package nodes

import (
	"cmp"
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func HintsLs(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	var target string
	cmd := &cobra.Command{
		Use:   "ls [NODE]",
		Short: "List the hints that nodes keep, by vnode",
		Long: `Lists the hints that all nodes keep, or that the given node keeps. OLDEST is an upper bound on the
age of a vnode's hints.

The second table shows the limits of each node, and the hints that it has lost since its process
started: dropped hints exceeded the limits, and expired hints became too old. Repair delivers these
records to the other nodes instead.`,
		Example: `  kvctl hints ls
  kvctl hints ls node2
  kvctl hints ls --target node3
  kvctl hints ls -o json`,
		RunE: func(cmd *cobra.Command, args []string) error {
			request := &adminv1.ListHintsRequest{}
			if target != "" {
				t, err := cluster.Topology(cmd.Context())
				if err != nil {
					return err
				}
				n, err := connect.ResolveNode(t, target)
				if err != nil {
					return err
				}
				request.Target = n.Incarnation
			}
			list := func(ctx context.Context, cc *grpc.ClientConn) (*adminv1.ListHintsResponse, error) {
				return adminv1.NewRepairServiceClient(cc).ListHints(ctx, request)
			}
			t, nodes, err := connect.AskEach(cmd.Context(), term, cluster, args, list)
			if err != nil {
				return err
			}
			hints := display.NewTable("NODE", "FOR", "NAMESPACE", ">VNODE", ">RECORDS", ">SIZE", ">OLDEST")
			sums := display.NewTable("NODE", ">RECORDS", ">OF", ">SIZE", ">OF", ">MAX AGE", ">DROPPED", ">EXPIRED")
			docs := topology.Convert(nodes, func(n connect.Answered[*adminv1.ListHintsResponse]) display.Object {
				return describeHints(t, n.Name, n.Answer, hints, sums)
			})
			return term.Print(docs, func(w io.Writer) {
				if len(hints.Rows) > 0 {
					hints.Write(w)
					fmt.Fprintln(w)
				}
				sums.Write(w)
			})
		},
	}
	cmd.Flags().StringVar(&target, "target", "", "only hints for this node")
	return cmd
}

// describeHints returns the hints that a node keeps as a document, and adds them to two tables: one of hints and one of nodes.
func describeHints(t *topology.Topology, node string, r *adminv1.ListHintsResponse, hints, sums *display.Table) display.Object {
	sums.Add(node, display.CountText(r.GetCount()), display.CountText(r.GetMaxCount()), display.SizeText(r.GetBytes()), display.SizeText(r.GetMaxBytes()),
		display.MillisText(r.GetMaxAgeMs()), display.CountText(r.GetDropped()), display.CountText(r.GetExpired()))
	return display.Object{
		"node", node, "records", r.GetCount(), "size_bytes", r.GetBytes(), "max_hints", r.GetMaxCount(), "max_hint_bytes", r.GetMaxBytes(),
		"max_hint_age_ms", r.GetMaxAgeMs(), "dropped", r.GetDropped(), "expired", r.GetExpired(), "sampled_at", display.TimeDoc(r.GetSampledAtMs()),
		"hints", topology.Convert(r.GetGroups(), func(g *adminv1.HintGroup) display.Object {
			target, age := t.NodeName(g.GetTarget()), ageText(r.GetSampledAtMs(), g.GetOldestMs())
			hints.Add(node, target, cmp.Or(g.GetNamespace(), "(dropped)"), g.GetVnode(), display.CountText(g.GetCount()), display.SizeText(g.GetBytes()), age)
			return display.Object{
				"for", target, "namespace", g.GetNamespace(), "vnode", g.GetVnode(), "records", g.GetCount(), "size_bytes", g.GetBytes(),
				"oldest_at", display.TimeDoc(g.GetOldestMs()),
			}
		}),
	}
}
