// Package access has the commands for users, roles, tokens and certificates.
package access

import (
	"cmp"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/transport/authority"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

func UserAdd(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	c := accessChange{term: term, cluster: cluster}
	return c.addFlags(&cobra.Command{
		Use: "add USER", Short: "Add a user",
		Long: `Adds a user, who is a person or an application. A new user has no permissions.

If the user logs in with a certificate, the user's name must match the name in the certificate. That
is the name given to kvctl tls issue client. For other certificates it is the first URI, or else the
common name.`,
		Example: `  kvctl user add alice
  kvctl user add shop-backend`,
		RunE: func(cmd *cobra.Command, args []string) error {
			edit, name, dir := connect.OfUser(args[0]), parse.ShellWord(args[0]), ""
			if at, err := cluster.Resolve(); err == nil {
				dir = cmp.Or(authority.Of(at.TLS.Cert), defaultAuthority)
			}
			edit.Edit = &adminv1.AccessEdit_Add{Add: &adminv1.AddEdit{}}
			c.next = fmt.Sprintf(`
%[1]s has no permissions yet:
  kvctl user grant %[2]s read,write -n NAMESPACE
and no certificate, token or password, unless you have issued one before:
  kvctl tls issue client %[2]s%[3]s
  kvctl user token add %[2]s
  kvctl user password %[2]s
`, args[0], name, dirFlag(dir))
			return c.apply(cmd.Context(), edit)
		},
	})
}

func UserSet(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	c, home := accessChange{term: term, cluster: cluster}, ""
	cmd := c.addFlags(&cobra.Command{
		Use: "set USER", Short: "Change which namespace a user gets as Redis database 0",
		Long: `Changes the home of a user: the namespace that the user's Redis clients get as database 0. At first,
the home is chosen by the first permission that the user is granted.

Open connections switch to the new home at once. No records are moved. The user also needs a
permission for the new namespace.`,
		Example: "  kvctl user set shop-backend --home shop",
		RunE: func(cmd *cobra.Command, args []string) error {
			if home == "" {
				return terminal.Usagef("say which namespace becomes the user's database 0, as with --home shop")
			}
			edit := connect.OfUser(args[0])
			edit.Edit = &adminv1.AccessEdit_Home{Home: home}
			return c.apply(cmd.Context(), edit)
		},
	})
	cmd.Flags().Var(terminal.NameFlag(&home, ""), "home", "the namespace that becomes database 0")
	return cmd
}

func UserRm(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	c := accessChange{term: term, cluster: cluster}
	return c.addFlags(term.AddYes(&cobra.Command{
		Use: "rm USER", Short: "Remove a user, with all tokens",
		Long: `Removes a user with all permissions, tokens and the password. The user's connections are closed at
once. kvctl user rollback can restore the permissions, but neither the tokens nor the password.

On a terminal, the command asks for confirmation. Without a terminal, --yes is required.`,
		Example: "  kvctl user rm alice --yes",
		RunE: func(cmd *cobra.Command, args []string) error {
			if !c.dryRun {
				if err := term.Confirm(fmt.Sprintf("Do you want to remove user %s, with all tokens and the password?", args[0])); err != nil {
					return err
				}
			}
			edit := connect.OfUser(args[0])
			edit.Edit = &adminv1.AccessEdit_Remove{Remove: &adminv1.RemoveEdit{}}
			return c.apply(cmd.Context(), edit)
		},
	}))
}

func UserGrant(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return grantCommand(term, cluster, &cobra.Command{
		Use: "grant USER PERMISSIONS", Short: "Grant permissions to a user",
		Long: "Grants permissions to a user, in addition to the permissions that the user has.\n\n" + grantWords,
		Example: `  kvctl user grant alice read,write -n shop
  kvctl user grant alice read -n '*'
  kvctl user grant alice operate`,
	}, connect.OfUser, connect.SetGrant)
}

func UserRevoke(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return grantCommand(term, cluster, &cobra.Command{
		Use: "revoke USER PERMISSIONS", Short: "Revoke permissions of a user",
		Long: `Revokes permissions of a user, also on open connections. The user keeps permissions that come from a
role or from a grant for all namespaces, and the command says so.

` + grantWords,
		Example: `  kvctl user revoke alice write -n shop
  kvctl user revoke alice operate`,
	}, connect.OfUser, setRevoke)
}

func userRole(term *terminal.Terminal, cluster *connect.Connection, use, short string, set func(*adminv1.AccessEdit, string)) *cobra.Command {
	c := accessChange{term: term, cluster: cluster}
	return c.addFlags(&cobra.Command{
		Use: use + " USER ROLE", Short: short, Example: fmt.Sprintf("  kvctl user role %s alice readers", use),
		RunE: func(cmd *cobra.Command, args []string) error {
			edit := connect.OfUser(args[0])
			set(edit, args[1])
			return c.apply(cmd.Context(), edit)
		},
	})
}

func UserRoleGive(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return userRole(term, cluster, "give", "Give a user a role, with all its permissions", func(e *adminv1.AccessEdit, role string) {
		e.Edit = &adminv1.AccessEdit_GiveRole{GiveRole: role}
	})
}

func UserRoleTake(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return userRole(term, cluster, "take", "Take a role from a user", func(e *adminv1.AccessEdit, role string) {
		e.Edit = &adminv1.AccessEdit_TakeRole{TakeRole: role}
	})
}

func (v *accessView) userDoc(u *topologyv1.User) display.Object {
	return display.Object{
		"name", u.GetName(), "roles", u.GetRoles(),
		"grants", v.grants(u.GetGrants()), // without those of the roles
		"tokens", topology.Convert(u.GetTokens(), func(t *topologyv1.Token) display.Object {
			return display.Object{"id", t.GetId(), "created_at", display.TimeDoc(t.GetCreatedMs()), "expires_at", display.OptionalTime(t.GetExpiresMs())}
		}),
		"password", u.GetPasswordHash() != "",
		"home", v.namespace(u.GetHome()), // for clients of Redis that select none, or "" if the user may not use any records
	}
}

func UserLs(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return &cobra.Command{
		Use: "ls", Short: "List the users", Example: "  kvctl user ls\n  kvctl user ls -o json",
		RunE: func(cmd *cobra.Command, _ []string) error {
			v, err := viewAccess(cmd.Context(), cluster)
			if err != nil {
				return err
			}
			t := display.NewTable("NAME", "ROLES", "OWN PERMISSIONS", ">TOKENS", "PASSWORD")
			for _, u := range v.GetUsers() {
				roles, rights := cmp.Or(strings.Join(u.GetRoles(), ", "), "-"), grantsText(v.grants(u.GetGrants()))
				t.Add(u.GetName(), roles, rights, len(u.GetTokens()), display.YesNo(u.GetPasswordHash() != ""))
			}
			return term.PrintList(topology.Convert(v.GetUsers(), v.userDoc), t, "there are no users yet: add one with kvctl user add")
		},
	}
}

func UserShow(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return &cobra.Command{
		Use: "show USER", Short: "Show a user's permissions, and how the user logs in",
		Long: `Shows a user's own permissions, the permissions of the user's roles, and the user's tokens. The home
is the namespace that the user's Redis clients get unless they select another one.

Certificates are not listed. Every certificate with the user's name is accepted, unless it was
revoked.`,
		Example: "  kvctl user show alice",
		RunE: func(cmd *cobra.Command, args []string) error {
			v, err := viewAccess(cmd.Context(), cluster)
			if err != nil {
				return err
			}
			u, err := named(v.GetUsers(), "user", args[0])
			if err != nil {
				return err
			}
			return term.Print(v.userDoc(u), func(w io.Writer) { v.writeUser(w, u) })
		},
	}
}

func (v *accessView) writeUser(w io.Writer, u *topologyv1.User) {
	display.Fields(w, "name", u.GetName(), "roles", cmp.Or(strings.Join(u.GetRoles(), ", "), "-"), "password", display.YesNo(u.GetPasswordHash() != ""),
		"home", cmp.Or(v.namespace(u.GetHome()), "-"))
	rights := display.NewTable("PERMISSIONS", "NAMESPACE", "THROUGH")
	add := func(grants []*topologyv1.Grant, through string) {
		for _, g := range v.grants(grants) {
			rights.Add(strings.Join(g.Rights, ","), g.Namespace, through)
		}
	}
	add(u.GetGrants(), "-")
	for _, name := range u.GetRoles() {
		if r, err := named(v.GetRoles(), "role", name); err == nil {
			add(r.GetGrants(), "role "+name)
		}
	}
	if len(rights.Rows) == 0 {
		fmt.Fprintf(w, "\n%s has no permissions yet: kvctl user grant %s read -n NAMESPACE\n", u.GetName(), parse.ShellWord(u.GetName()))
	}
	rights.WriteBelow(w)
	tokens := display.NewTable("TOKEN", "CREATED", "EXPIRES")
	for _, t := range u.GetTokens() {
		tokens.Add(t.GetId(), display.TimeDoc(t.GetCreatedMs()), display.TextOr(display.OptionalTime(t.GetExpiresMs()), "never"))
	}
	tokens.WriteBelow(w)
}

func UserHistory(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return &cobra.Command{
		Use: "history", Short: "Show how users, roles and permissions changed", Example: "  kvctl user history",
		RunE: func(cmd *cobra.Command, _ []string) error {
			resp, err := cluster.Leader().GetAccess(cmd.Context(), &adminv1.GetAccessRequest{})
			if err != nil {
				return err
			}
			docs, t := []display.Object{}, display.NewTable(">VERSION", ">EPOCH", "WHEN", "BY", "WHAT")
			for _, v := range resp.GetVersions() {
				at := display.TimeDoc(v.GetAtMs())
				docs = append(docs, display.Object{"version", v.GetVersion(), "epoch", v.GetEpoch(), "at", at, "by", v.GetBy(), "what", v.GetWhat()})
				t.Add(v.GetVersion(), topology.EpochString(v.GetEpoch()), at, cmp.Or(v.GetBy(), "-"), v.GetWhat())
			}
			return term.Print(docs, t.Write)
		},
	}
}

func UserRollback(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	c := accessChange{term: term, cluster: cluster}
	return c.addFlags(&cobra.Command{
		Use: "rollback VERSION", Short: "Restore the users, roles and permissions of an earlier version",
		Long: `Restores the users, roles and permissions of an earlier version, as a new version. kvctl user
history lists the versions. Tokens, passwords and revoked certificates are not rolled back, so a
token that was removed stays invalid.`,
		Example: "  kvctl user rollback 12 --dry-run\n  kvctl user rollback 12",
		RunE: func(cmd *cobra.Command, args []string) error {
			version, err := terminal.ParseVersion(args[0], "users and permissions", "kvctl user history")
			if err != nil {
				return err
			}
			return c.print(cmd.Context(), &adminv1.ChangeAccessRequest{RollbackTo: version})
		},
	})
}
