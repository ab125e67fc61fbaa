package connect

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// OfUser and OfRole return a change of a user or a role that does not say yet what changes.
func OfUser(name string) *adminv1.AccessEdit {
	return &adminv1.AccessEdit{Of: &adminv1.AccessEdit_User{User: name}}
}

func OfRole(name string) *adminv1.AccessEdit {
	return &adminv1.AccessEdit{Of: &adminv1.AccessEdit_Role{Role: name}}
}

func SetGrant(e *adminv1.AccessEdit, g *adminv1.NamedGrant) {
	e.Edit = &adminv1.AccessEdit_Grant{Grant: g}
}

// completionTimeout bounds how long the cluster may take to return names, while a person waits for the shell. If
// it does not answer in time, the shell offers nothing, and there is no message.
const completionTimeout = 300 * time.Millisecond

// Completions returns the possible values of a word on the command line.
type Completions func(cmd *cobra.Command) []string

func Words(all ...string) Completions { return func(*cobra.Command) []string { return all } }

// Completed returns names from the cluster's topology.
func (c *Connection) Completed(names func(*topology.Topology) []string) Completions {
	return func(cmd *cobra.Command) []string {
		ctx, cancel := context.WithTimeout(cmd.Context(), completionTimeout)
		defer cancel()
		t, err := c.Topology(ctx)
		if err != nil {
			return nil
		}
		return names(t)
	}
}

// Users and Roles return names that only those who may operate the cluster can get.
func (c *Connection) Users(cmd *cobra.Command) []string {
	return topology.Convert(c.access(cmd).GetUsers(), (*topologyv1.User).GetName)
}

func (c *Connection) Roles(cmd *cobra.Command) []string {
	return topology.Convert(c.access(cmd).GetRoles(), (*topologyv1.AccessRole).GetName)
}

func (c *Connection) access(cmd *cobra.Command) *topologyv1.Access {
	ctx, cancel := context.WithTimeout(cmd.Context(), completionTimeout)
	defer cancel()
	resp, _ := c.Leader().GetAccess(ctx, &adminv1.GetAccessRequest{}) // without an answer there are no names
	return resp.GetAccess()
}

func (d ConfigDir) ContextNames(*cobra.Command) []string {
	all, err := d.LoadContexts()
	if err != nil {
		return nil
	}
	return all.Names()
}

func (c Completions) Complete(cmd *cobra.Command, _ []string, typed string) ([]string, cobra.ShellCompDirective) {
	fits := slices.DeleteFunc(slices.Clone(c(cmd)), func(s string) bool { return !strings.HasPrefix(s, typed) })
	return fits, cobra.ShellCompDirectiveNoFileComp
}

// NamespaceOf finds a namespace.
func NamespaceOf(t *topology.Topology, name string) (*topology.Namespace, error) {
	if ns := t.Namespace(name); ns != nil {
		return ns, nil
	}
	return nil, kverror.AsError(topology.ErrNamespaceNotFound(name))
}

// Has reports whether there is a thing of some kind with a name.
func (c *Connection) Has(ctx context.Context, kind, name string) (bool, error) {
	switch kind {
	case "namespace", "node":
		t, err := c.Topology(ctx)
		if err != nil {
			return false, err
		}
		return kind == "namespace" && t.Namespace(name) != nil || kind == "node" && t.Resolve(name) != nil, nil
	case "user", "role":
		resp, err := c.Leader().GetAccess(ctx, &adminv1.GetAccessRequest{})
		if e := kverror.AsError(err); e != nil && e.Code == codes.PermissionDenied {
			return false, nil // who may not see users cannot remove them either
		}
		if err != nil {
			return false, err
		}
		names := topology.Convert(resp.GetAccess().GetUsers(), (*topologyv1.User).GetName)
		if kind == "role" {
			names = topology.Convert(resp.GetAccess().GetRoles(), (*topologyv1.AccessRole).GetName)
		}
		return slices.Contains(names, name), nil
	case "context":
		return slices.Contains(c.Config.ContextNames(nil), name), nil
	case "backup": // it is named by its directory or bucket; keys may look like a path, too
		info, err := os.Stat(name)
		return err == nil && info.IsDir() && filepath.IsAbs(name) || strings.Contains(name, "://"), nil
	}
	return false, nil
}
