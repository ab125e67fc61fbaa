package access

import (
	"cmp"
	"io"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func UserWhoami(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return &cobra.Command{
		Use: "whoami", Short: "Show which user you are logged in as, and your permissions",
		Long: `Asks one endpoint which user the certificate or token of kvctl belongs to, and which permissions
that user has. This needs no permission.`,
		Example: "  kvctl user whoami",
		RunE: func(cmd *cobra.Command, _ []string) error {
			resp, err := adminv1.NewAccessServiceClient(cluster).WhoAmI(cmd.Context(), &adminv1.WhoAmIRequest{})
			if err != nil {
				return err
			}
			grants := topology.Convert(resp.GetGrants(), func(g *adminv1.NamedGrant) grantDoc { return grantDocOf(g.GetNamespace(), g.GetRights()) })
			access, explained := topology.AccessMode(resp.GetMode()).String(), ""
			switch access {
			case topology.AccessOff.String():
				explained = ": the cluster does not check permissions"
			case topology.AccessWarn.String():
				explained = ": the cluster only logs what it would refuse"
			}
			doc := display.Object{
				"user", resp.GetUser(), "process", resp.GetProcess(), "known", resp.GetKnown(), "access", access, "grants", grants,
			}
			return term.Print(doc, func(w io.Writer) {
				display.Fields(w, "user", cmp.Or(resp.GetUser(), "-"), "permissions", ownRights(resp, grants), "access", access+explained)
			})
		},
	}
}

// ownRights says what the user of kvctl may do once rights are checked.
func ownRights(r *adminv1.WhoAmIResponse, grants []grantDoc) string {
	switch {
	case r.GetProcess():
		return "everything, with the certificate of a node or an orchestrator"
	case r.GetUser() == "":
		return "none: kvctl has shown neither a certificate nor a token"
	case !r.GetKnown():
		return "none: the cluster does not know this user; an operator can add it with kvctl user add " + parse.ShellWord(r.GetUser())
	case len(grants) == 0:
		return "none: an operator can grant some with kvctl user grant " + parse.ShellWord(r.GetUser())
	}
	return grantsText(grants)
}
