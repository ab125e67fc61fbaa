package backups

import (
	"cmp"
	"context"
	"fmt"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// sayMissingRights names the rights for a namespace that users and roles had when the backup was made, and lack for the
// restored one. They are not granted without asking: somebody may have taken one back between the backup and the loss of
// the namespace.
func sayMissingRights(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, m *backup.Manifest, was, name string) {
	if m.Cluster == nil {
		return
	}
	commands, err := missingRights(ctx, cluster, m.Cluster, was, name)
	if err != nil {
		term.Warn("it is not known whether applications have their permissions for namespace %s: %s", name, kverror.AsError(err).Message)
	}
	if len(commands) == 0 {
		return
	}
	term.Sayf(rightsAreMissing, was)
	for _, c := range commands {
		term.Say("  " + c)
	}
}

const rightsAreMissing = "When the backup was made, users or roles had permissions for namespace %s that they do not have now, " +
	"because dropping a namespace deletes its permissions. " +
	"Unless they were revoked before that (see kvctl user history), grant them again:"

// missingRights returns the commands that grant the rights.
func missingRights(ctx context.Context, cluster *connect.Connection, s *backup.State, was, name string) (commands []string, _ error) {
	v, err := connect.Fetch(ctx, cluster)
	if err != nil {
		return nil, err
	}
	ns := v.Topology.Namespace(name)
	if ns == nil || name != was && v.Topology.Namespace(was) != nil {
		return nil, nil // the rights belong to the namespace that is still there, and remain with its name after a swap
	}
	resp, err := cluster.Leader().GetAccess(ctx, &adminv1.GetAccessRequest{})
	if err != nil {
		return nil, err
	}
	users, roles := map[string]topology.Rights{}, map[string]topology.Rights{} // the rights that those who exist have now
	note := func(now map[string]topology.Rights, name string, grants []*topologyv1.Grant) {
		now[name] = 0
		for _, g := range grants {
			if g.GetNamespace() == 0 || g.GetNamespace() == ns.ID {
				now[name] |= topology.RightsFromProto(g.GetRights())
			}
		}
	}
	for _, u := range resp.GetAccess().GetUsers() {
		note(users, u.GetName(), u.GetGrants())
	}
	for _, r := range resp.GetAccess().GetRoles() {
		note(roles, r.GetName(), r.GetGrants())
	}
	for _, b := range s.Access {
		e := &adminv1.AccessEdit{}
		if err := (protojson.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(b, e); err != nil {
			return nil, err
		}
		if e.GetGrant().GetNamespace() != was {
			continue
		}
		now, kind := users, "user"
		if e.GetRole() != "" {
			now, kind = roles, "role"
		}
		has, exists := now[cmp.Or(e.GetUser(), e.GetRole())]
		if lacks := topology.RightsFromProto(e.GetGrant().GetRights()) &^ has; exists && lacks != 0 {
			commands = append(commands, fmt.Sprintf("kvctl %s grant %s %s -n %s",
				kind, parse.ShellWord(cmp.Or(e.GetUser(), e.GetRole())), lacks, name))
		}
	}
	return commands, nil
}
