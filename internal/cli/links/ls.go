package links

import (
	"cmp"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/present/view"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func Ls(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return &cobra.Command{
		Use:   "ls",
		Short: "List the links, and how far behind they are",
		Long: `Lists the links of this cluster. BEHIND is how long writes of the other cluster take to arrive here.
CONFLICTS counts the writes that have lost against a concurrent write in either cluster.

  starting  the clusters have not contacted each other yet
  copying   new writes arrive, and older records are being copied
  running   writes arrive; an extra line says if they take more than a minute
  paused    paused with kvctl link pause, in either cluster
  cut       the other cluster does not answer
  stalled   something else is wrong, and an extra line says what
  stopped   the link needs kvctl link reset`,
		Example: `  kvctl link ls
  kvctl link ls -o json`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			own, err := ownSide(cmd.Context(), cluster)
			if err != nil {
				return err
			}
			statuses, _, err := own.statuses(cmd.Context())
			if err != nil {
				return err
			}
			return printLinks(term, own.t.Links, statuses)
		},
	}
}

func printLinks(term *terminal.Terminal, links []topology.Link, statuses map[uint64]*adminv1.LinkStatus) error {
	table := display.NewTable("LINK", "NAMESPACE", "PREFIX", "DIRECTION", "STATE", ">BEHIND", ">OTHER SIDE BEHIND", ">CONFLICTS")
	text := func(ms *uint64) string {
		if ms == nil {
			return "-"
		}
		return display.MillisText(*ms)
	}
	docs := topology.Convert(links, func(l topology.Link) view.LinkDoc { return view.DescribeLink(l, statuses[l.ID]) })
	return term.Print(docs, func(w io.Writer) {
		if len(docs) == 0 {
			term.Say("this cluster has no link")
			return
		}
		for _, d := range docs {
			table.Add(d.Link, d.Namespace, cmp.Or(d.Prefix, "-"), d.Direction, d.State, text(d.BehindMs), text(d.OtherSideBehindMs), display.CountText(d.Conflicts))
		}
		table.Write(w)
		for _, d := range docs {
			if d.Problem != "" {
				fmt.Fprintln(w, d)
			}
		}
	})
}
