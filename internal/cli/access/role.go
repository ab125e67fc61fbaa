package access

import (
	"cmp"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

func RoleAdd(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	c := accessChange{term: term, cluster: cluster}
	return c.addFlags(&cobra.Command{
		Use: "add ROLE", Short: "Add a role", Example: "  kvctl role add readers",
		RunE: func(cmd *cobra.Command, args []string) error {
			edit := connect.OfRole(args[0])
			edit.Edit = &adminv1.AccessEdit_Add{Add: &adminv1.AddEdit{}}
			c.next = fmt.Sprintf("grant it permissions with: kvctl role grant %[1]s read -n NAMESPACE\n"+
				"give it to users with:     kvctl user role give USER %[1]s\n", args[0])
			return c.apply(cmd.Context(), edit)
		},
	})
}

func RoleRm(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	c := accessChange{term: term, cluster: cluster}
	return c.addFlags(term.AddYes(&cobra.Command{
		Use: "rm ROLE", Short: "Remove a role, and take it from all users",
		Long: `Removes a role, and takes it from all users who have it. On a terminal, the command asks for
confirmation. Without a terminal, --yes is required.`,
		Example: "  kvctl role rm readers --yes",
		RunE: func(cmd *cobra.Command, args []string) error {
			if !term.Yes && !c.dryRun {
				v, err := viewAccess(cmd.Context(), cluster)
				if err == nil {
					_, err = named(v.GetRoles(), "role", args[0])
				}
				if err != nil {
					return err
				}
				question := fmt.Sprintf("Do you want to remove role %s, which %s?", args[0], haveIt(len(v.usersWith(args[0]))))
				if err := term.Confirm(question); err != nil {
					return err
				}
			}
			edit := connect.OfRole(args[0])
			edit.Edit = &adminv1.AccessEdit_Remove{Remove: &adminv1.RemoveEdit{}}
			return c.apply(cmd.Context(), edit)
		},
	}))
}

func haveIt(users int) string {
	switch users {
	case 0:
		return "nobody has"
	case 1:
		return "1 user has"
	}
	return display.Plural(users, "user") + " have"
}

func RoleGrant(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return grantCommand(term, cluster, &cobra.Command{
		Use: "grant ROLE PERMISSIONS", Short: "Grant permissions to a role, and so to all users who have the role",
		Long:    "Grants permissions to a role, in addition to the permissions that it has.\n\n" + grantWords,
		Example: "  kvctl role grant readers read -n '*'",
	}, connect.OfRole, connect.SetGrant)
}

func RoleRevoke(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return grantCommand(term, cluster, &cobra.Command{
		Use: "revoke ROLE PERMISSIONS", Short: "Revoke permissions of a role",
		Long:    "Revokes permissions of a role.\n\n" + grantWords,
		Example: "  kvctl role revoke readers read -n '*'",
	}, connect.OfRole, setRevoke)
}

func (v *accessView) roleDoc(r *topologyv1.AccessRole) display.Object {
	return display.Object{"name", r.GetName(), "grants", v.grants(r.GetGrants()), "users", v.usersWith(r.GetName())}
}

func RoleLs(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return &cobra.Command{
		Use: "ls", Short: "List the roles", Example: "  kvctl role ls",
		RunE: func(cmd *cobra.Command, _ []string) error {
			v, err := viewAccess(cmd.Context(), cluster)
			if err != nil {
				return err
			}
			t := display.NewTable("NAME", "PERMISSIONS", ">USERS")
			for _, r := range v.GetRoles() {
				t.Add(r.GetName(), grantsText(v.grants(r.GetGrants())), len(v.usersWith(r.GetName())))
			}
			return term.PrintList(topology.Convert(v.GetRoles(), v.roleDoc), t, "there are no roles yet: add one with kvctl role add")
		},
	}
}

func RoleShow(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return &cobra.Command{
		Use: "show ROLE", Short: "Show the permissions of a role, and the users who have the role", Example: "  kvctl role show readers",
		RunE: func(cmd *cobra.Command, args []string) error {
			v, err := viewAccess(cmd.Context(), cluster)
			if err != nil {
				return err
			}
			r, err := named(v.GetRoles(), "role", args[0])
			if err != nil {
				return err
			}
			return term.Print(v.roleDoc(r), func(w io.Writer) {
				users := cmp.Or(strings.Join(v.usersWith(r.GetName()), ", "), "-")
				display.Fields(w, "name", r.GetName(), "permissions", grantsText(v.grants(r.GetGrants())), "users", users)
			})
		},
	}
}
