package settings

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/present/view"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// maxPartitions is how many partitions a node reports.
const maxPartitions = 256

func NamespacePartitions(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	limit := 10
	cmd := &cobra.Command{
		Use:   "partitions",
		Short: "List the largest and the busiest partitions",
		Long: `Lists the largest and the busiest partitions of all namespaces that have a partition rule.
Each shard of a sharded namespace is a partition.

Sizes are estimates for one replica, which the nodes make in the background. They include deleted
records until garbage collection removes them. At max_partition_bytes (kvctl config show), a
partition refuses more records. Rates count keys and scans, sampled over the last 10 to 20 seconds.`,
		Example: `  kvctl namespace partitions
  kvctl namespace partitions --limit 50 -o json`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			t, nodes, err := connect.AskEach(cmd.Context(), term, cluster, nil, func(ctx context.Context, cc *grpc.ClientConn) (*adminv1.GetHotKeysResponse, error) {
				return adminv1.NewStatusServiceClient(cc).GetHotKeys(ctx, &adminv1.GetHotKeysRequest{Limit: maxPartitions})
			})
			if err != nil {
				return err
			}
			reports := topology.Convert(nodes, func(n connect.Answered[*adminv1.GetHotKeysResponse]) *adminv1.GetHotKeysResponse { return n.Answer })
			largest, largestDocs := view.LargestPartitions(t, reports, limit)
			busiest, busiestDocs := view.BusiestPartitions(t, reports, limit)
			return term.Print(display.Object{"limit_bytes", t.Settings.MaxPartitionBytes, "largest", largestDocs, "busiest", busiestDocs}, func(w io.Writer) {
				if !t.HasPartitions() {
					fmt.Fprintln(w, "no namespace has partitions: see --partition in kvctl namespace create --help")
					return
				}
				writeOr(w, largest, "no partition has been measured yet")
				fmt.Fprintln(w)
				writeOr(w, busiest, "no partition has had many requests in the last 20 s")
			})
		},
	}
	cmd.Flags().Var(terminal.CountFlag(&limit, 1, maxPartitions), "limit", "how many partitions each list has")
	return cmd
}

func writeOr(w io.Writer, t *display.Table, empty string) {
	if len(t.Rows) == 0 {
		fmt.Fprintln(w, empty)
		return
	}
	t.Write(w)
}
