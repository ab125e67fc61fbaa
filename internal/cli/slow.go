package cli

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/present/view"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func slowCommand(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	namespace, since, limit := "", time.Duration(0), 12
	cmd := &cobra.Command{
		Use:   "slow",
		Short: "Show slow requests, and why they were slow",
		Long: `Shows why requests were slow or aborted, and lists the slowest requests for each cause: with the
command, key, user and address, and where the time went. A request is slow if it takes longer than
the setting slow_request, which is 100ms by default.

Each node keeps its last 1,024 slow requests in memory, and records at most 10 a second for each
namespace and cause. You see the requests of the namespaces that you may read. With the permission
operate you see the requests of all namespaces, but keys only where you may read.`,
		Example: `  kvctl slow
  kvctl slow -n orders --since 1h --limit 50
  kvctl slow -o json`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			t, nodes, err := connect.AskEach(cmd.Context(), term, cluster, nil, func(ctx context.Context, cc *grpc.ClientConn) (*adminv1.GetSlowRequestsResponse, error) {
				return adminv1.NewUsageServiceClient(cc).GetSlowRequests(ctx, &adminv1.GetSlowRequestsRequest{Namespace: namespace})
			})
			if err == nil && namespace != "" {
				_, err = connect.NamespaceOf(t, namespace)
			}
			if err != nil {
				return err
			}
			var requests []view.SlowRequest
			for _, n := range nodes {
				requests = append(requests, view.SlowRequestsOf(n.Name, n.Answer, since)...)
			}
			report, threshold := view.ReportSlow(t, requests, limit), display.DurationText(t.Settings.SlowRequest)
			return term.Print(display.Object{"count", len(requests), "causes", report.Causes, "requests", report.Docs}, func(w io.Writer) {
				if len(requests) == 0 {
					fmt.Fprintf(w, "no request has taken longer than %s in the last %s\nto see quicker ones from now on: kvctl config set slow_request %s\n",
						threshold, display.DurationText(since), max(t.Settings.SlowRequest/5, time.Millisecond))
					return
				}
				display.Lines(w, report.Causes)
				report.Table.WriteBelow(w)
			})
		},
	}
	fl := cmd.Flags()
	fl.VarP(terminal.NameFlag(&namespace, ""), "namespace", "n", "show only this namespace")
	fl.Var(terminal.DurationFlag(&since, 5*time.Minute, time.Second), "since", "how far to look back")
	fl.Var(terminal.CountFlag(&limit, 0, 100_000), "limit", "number of requests to list at most (default 12)")
	return cmd
}
