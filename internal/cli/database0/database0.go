// Package database0 lets the namespace redis, which a new cluster has as database 0, give way to one that the user chooses. It has no
// commands. It never drops a namespace that has records, and never touches a database 0 that somebody has chosen.
package database0

import (
	"context"
	"errors"
	"slices"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

const (
	name = topology.RedisNamespace
	// setAside is the name of its successor before they change places, and its own name afterwards.
	setAside = name + "-replaced"
	// ID is the identifier of a database 0 that was created together with the ring.
	ID = topology.FoundingNamespaceID + 1
)

// Original reports whether database 0 is still the namespace redis that the cluster was founded with. The first namespace that a user
// has added to an older cluster can look the same, so the history of the settings decides.
func Original(ctx context.Context, cluster *connect.Connection, t *topology.Topology) bool {
	ns := t.Namespace(name)
	if ns == nil || ns.ID != ID || t.Database0() != name || ns.Standby.Role != topology.Unpaired {
		return false
	}
	resp, err := cluster.Leader().ListSettings(ctx, &adminv1.ListSettingsRequest{})
	versions := resp.GetVersions()
	if err != nil || len(versions) == 0 || versions[0].GetSettings().GetVersion() > 1 {
		return false
	}
	return !slices.ContainsFunc(versions, func(v *topologyv1.SettingsVersion) bool { return v.GetSettings().GetDatabase_0() != name })
}

// Unused reports whether database 0 is the original one, and has no records.
func Unused(ctx context.Context, cluster *connect.Connection, t *topology.Topology) bool {
	return Original(ctx, cluster, t) && cluster.IsEmpty(ctx, name)
}

// Replace puts another conditional namespace into the place of the unused database 0. create makes it under a temporary name. The
// permissions, homes and limits stay with the name redis.
func Replace(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, create func(name string) error) error {
	if err := create(setAside); err != nil {
		return err
	}
	resp, err := cluster.Leader().RenameNamespace(ctx, &adminv1.RenameNamespaceRequest{Name: name, To: setAside, Swap: true})
	if err != nil {
		return terminal.Reworded(err, "the new namespace is still called %s: %s. Then run kvctl namespace swap %s %[1]s", setAside, err, name)
	}
	dropIfEmpty(ctx, term, cluster, setAside, resp.GetEpoch())
	return nil
}

// GiveWay makes another namespace database 0, and drops the unused one that the cluster was founded with. Users who had that as their home
// get default, as in a cluster that was founded without it.
func GiveWay(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, t *topology.Topology, successor string) error {
	if err := moveHomes(ctx, cluster); err != nil {
		return err
	}
	resp, err := cluster.Leader().UpdateSettings(ctx, &adminv1.UpdateSettingsRequest{Values: map[string]string{topology.KeyDatabase0: Setting(successor)}})
	if err != nil {
		return err
	}
	dropIfEmpty(ctx, term, cluster, t.NamespaceByID(ID).Name, resp.GetAfter().GetEpoch())
	return nil
}

// Setting returns the value of redis.database_0 that stands for a namespace.
func Setting(namespace string) string {
	if namespace == topology.DefaultNamespace {
		return "-"
	}
	return namespace
}

func moveHomes(ctx context.Context, cluster *connect.Connection) error {
	resp, err := cluster.Leader().GetAccess(ctx, &adminv1.GetAccessRequest{})
	if err != nil {
		return err
	}
	change := &adminv1.ChangeAccessRequest{}
	for _, u := range resp.GetAccess().GetUsers() {
		if u.GetHome() == ID {
			edit := connect.OfUser(u.GetName())
			edit.Edit = &adminv1.AccessEdit_Home{Home: topology.DefaultNamespace}
			change.Edits = append(change.Edits, edit)
		}
	}
	if len(change.Edits) > 0 {
		_, err = cluster.Leader().ChangeAccess(ctx, change)
	}
	return err
}

// dropIfEmpty drops the former database 0. Nodes write to it until they have applied an epoch, so it is checked for records again after that.
func dropIfEmpty(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, former string, epoch uint64) {
	err := cluster.AwaitEpoch(ctx, epoch)
	if err == nil && !cluster.IsEmpty(ctx, former) {
		err = errors.New("clients may have written to it in the meantime")
	}
	if err == nil {
		_, err = cluster.Leader().DropNamespace(ctx, &adminv1.DropNamespaceRequest{Name: former})
	}
	if err != nil {
		term.Warn("the former database 0 remains as namespace %s: %s. If it has no records, run kvctl namespace drop %[1]s", former, err)
	}
}
