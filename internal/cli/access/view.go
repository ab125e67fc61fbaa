package access

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// accessView is who may do what, with the names of the namespaces.
type accessView struct {
	*topologyv1.Access
	topology *topology.Topology
}

func viewAccess(ctx context.Context, cluster *connect.Connection) (*accessView, error) {
	resp, err := cluster.Leader().GetAccess(ctx, &adminv1.GetAccessRequest{})
	if err != nil {
		return nil, err
	}
	t, err := cluster.Topology(ctx)
	return &accessView{resp.GetAccess(), t}, err
}

// named finds a user or a role by its name.
func named[T interface{ GetName() string }](all []T, kind, name string) (found T, _ error) {
	for _, x := range all {
		if x.GetName() == name {
			return x, nil
		}
	}
	return found, display.MissingError{What: kind, Name: name}
}

// usersWith returns the names of the users who have a role.
func (v *accessView) usersWith(role string) []string {
	names := []string{}
	for _, u := range v.GetUsers() {
		if slices.Contains(u.GetRoles(), role) {
			names = append(names, u.GetName())
		}
	}
	return names
}

// grantDoc gives rights for a namespace, or with "*" for all of them and the cluster.
type grantDoc struct {
	Namespace string   `json:"namespace"`
	Rights    []string `json:"rights"`
}

func grantDocOf(namespace string, rights []topologyv1.Right) grantDoc {
	return grantDoc{namespace, strings.Split(topology.RightsFromProto(rights).String(), ",")}
}

func (v *accessView) grants(all []*topologyv1.Grant) []grantDoc {
	return topology.Convert(all, func(g *topologyv1.Grant) grantDoc {
		return grantDocOf(cmp.Or(v.namespace(g.GetNamespace()), topology.AllNamespaces), g.GetRights())
	})
}

// namespace returns the name of a namespace, or "" for 0.
func (v *accessView) namespace(id uint32) string {
	if ns := v.topology.NamespaceByID(id); ns != nil {
		return ns.Name
	} else if id != 0 {
		return fmt.Sprintf("#%d", id) // it was dropped, or created a moment ago
	}
	return ""
}

// grantsText writes grants on one line.
func grantsText(all []grantDoc) string {
	if len(all) == 0 {
		return "-"
	}
	return strings.Join(topology.Convert(all, func(g grantDoc) string {
		if slices.Equal(g.Rights, []string{topology.Operate.String()}) {
			return g.Rights[0]
		}
		return strings.Join(g.Rights, ",") + " on " + g.Namespace
	}), "; ")
}
