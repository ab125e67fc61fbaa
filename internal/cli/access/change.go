package access

import (
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// accessChange is a change of who may do what, with the flags of the commands that make one.
type accessChange struct {
	term      *terminal.Terminal
	cluster   *connect.Connection
	dryRun    bool
	ifVersion uint64
	// next is what people may want to do after the change, or "".
	next string
}

// addFlags adds the flags to a command, and returns it.
func (c *accessChange) addFlags(cmd *cobra.Command) *cobra.Command {
	cmd.Flags().BoolVar(&c.dryRun, "dry-run", false, "only show what would change")
	cmd.Flags().Uint64Var(&c.ifVersion, "if-version", 0,
		"refuse the change unless users and permissions are at this version (see kvctl user history); 0 for any")
	return cmd
}

// request has the orchestrators make the change, and warns about what people should know.
func (c *accessChange) request(ctx context.Context, r *adminv1.ChangeAccessRequest) (*adminv1.ChangeAccessResponse, error) {
	r.DryRun, r.IfVersion = c.dryRun, c.ifVersion
	resp, err := c.cluster.Leader().ChangeAccess(ctx, r)
	for _, w := range resp.GetWarnings() {
		c.term.Warn("%s", w)
	}
	if behind := strings.Join(resp.GetBehind(), ", "); behind != "" {
		c.term.Warn("%s could not be reached, and will act on the change when the orchestrators reach it again", behind)
	}
	return resp, err
}

// apply makes all edits or none of them, and shows the result.
func (c *accessChange) apply(ctx context.Context, edits ...*adminv1.AccessEdit) error {
	return c.print(ctx, &adminv1.ChangeAccessRequest{Edits: edits})
}

func (c *accessChange) print(ctx context.Context, r *adminv1.ChangeAccessRequest) error {
	resp, err := c.request(ctx, r)
	if err != nil {
		return err
	}
	doc := display.Object{
		"version", resp.GetVersion(), "epoch", resp.GetEpoch(), "dry_run", c.dryRun, "what", resp.GetWhat(),
		"behind", resp.GetBehind(), // nodes that act on the change when they are reached again
		"warnings", resp.GetWarnings(),
	}
	return c.term.Print(doc, func(w io.Writer) {
		fmt.Fprintln(w, resp.GetWhat())
		if c.dryRun {
			fmt.Fprintf(w, "nothing was changed: this would be version %d\n", resp.GetVersion())
			return
		}
		fmt.Fprint(w, c.next)
		if t, err := c.cluster.Topology(ctx); err == nil && t.Settings.Access != topology.AccessOn {
			fmt.Fprintf(w, "\nThe setting access is %s, so permissions are not enforced yet: see kvctl config set access=on\n", t.Settings.Access)
		}
	})
}

const grantWords = `PERMISSIONS is a list, separated by commas. read, write, report and manage apply to the namespace
that -n names. With -n '*' they apply to all namespaces, including future ones. operate applies to
the cluster as a whole, and does not include the other permissions.`

// grantCommand returns a command that grants rights to a user or role, or revokes them.
func grantCommand(
	term *terminal.Terminal, cluster *connect.Connection, cmd *cobra.Command,
	of func(name string) *adminv1.AccessEdit, set func(*adminv1.AccessEdit, *adminv1.NamedGrant),
) *cobra.Command {
	c, namespace := accessChange{term: term, cluster: cluster}, "default"
	c.addFlags(cmd)
	cmd.Flags().VarP(&terminal.Value[string]{Target: &namespace, Kind: "name", Text: namespace, Parse: func(s string) (string, error) {
		if s == topology.AllNamespaces {
			return s, nil
		}
		return s, topology.CheckName("namespace", s)
	}}, "namespace", "n", "namespace that the permissions apply to; '*' for all")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		rights, err := topology.ParseRights(args[1])
		if err != nil {
			return terminal.UsageError{Err: err}
		}
		if cmd.Flags().Changed("namespace") && namespace != topology.AllNamespaces && rights&topology.Operate != 0 {
			return terminal.Usagef("operate is a permission for the whole cluster, not for a namespace: leave out -n, or name operate in a command of its own")
		}
		var edits []*adminv1.AccessEdit
		add := func(namespace string, rights topology.Rights) {
			if rights != 0 {
				edit := of(args[0])
				set(edit, &adminv1.NamedGrant{Namespace: namespace, Rights: rights.Proto()})
				edits = append(edits, edit)
			}
		}
		add(namespace, rights&topology.OfNamespace)
		add(topology.AllNamespaces, rights&topology.Operate)
		return c.apply(cmd.Context(), edits...)
	}
	return cmd
}

func setRevoke(e *adminv1.AccessEdit, g *adminv1.NamedGrant) {
	e.Edit = &adminv1.AccessEdit_Revoke{Revoke: g}
}
