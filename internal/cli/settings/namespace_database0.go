package settings

import (
	"cmp"
	"context"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/database0"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// createOverDatabase0 serves a request to create the namespace redis, which the cluster has refused because it exists. If the cluster was
// only founded with it, it is replaced while it has no records. With records, it gets the settings, unless these need a conversion.
func createOverDatabase0(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, settings *adminv1.NamespaceSettings, refusal error) (*adminv1.CreateNamespaceResponse, error) {
	const name = topology.RedisNamespace
	t, err := cluster.Topology(ctx)
	if err != nil || !settings.GetConditional() || !database0.Original(ctx, cluster, t) {
		return nil, refusal
	}
	rule, err := partition.Parse(cmp.Or(settings.GetPartition(), "key"))
	switch {
	case err != nil:
		return nil, terminal.UsageError{Err: err}
	case cluster.IsEmpty(ctx, name):
		err = database0.Replace(ctx, term, cluster, func(temporary string) error {
			_, err := cluster.Leader().CreateNamespace(ctx, &adminv1.CreateNamespaceRequest{Name: temporary, Settings: settings})
			return err
		})
	case rule != t.Namespace(name).Partition:
		err = terminal.Reworded(refusal, "namespace %s exists already as database 0, and has records: convert it with kvctl namespace set %[1]s %s", name, flagsOf(rule))
	default:
		term.Sayf("namespace %s is database 0 already, and keeps its records", name)
	}
	if err != nil {
		return nil, err
	}
	// A replacement needs this, too, because limits stay with the name.
	resp, err := cluster.Leader().UpdateNamespace(ctx, &adminv1.UpdateNamespaceRequest{Name: name, Settings: settings})
	return &adminv1.CreateNamespaceResponse{Namespace: resp.GetNamespace(), Epoch: resp.GetEpoch(), Warnings: resp.GetWarnings()}, err
}

// offerDefaultToRedis follows kvctl namespace set default --redis, after which Redis clients expect the records of default. So default
// becomes database 0, unless that would hide records from them or undo somebody's choice.
func offerDefaultToRedis(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection) error {
	const name = topology.DefaultNamespace
	t, err := cluster.Topology(ctx)
	if err != nil || t.Database0() == name {
		return err
	}
	if !t.Namespace(name).HasHeads() || !database0.Unused(ctx, cluster, t) { // with --wait=false, it is still plain
		term.Sayf("database 0 is still namespace %s for Redis clients that have no other home. To give them %s instead, run kvctl config set %s -",
			t.Database0(), name, topology.KeyDatabase0)
		return nil
	}
	if err := database0.GiveWay(ctx, term, cluster, t, name); err != nil {
		return terminal.Reworded(err, "namespace %s was converted, but is not database 0: %s. Then run the command again", name, err)
	}
	term.Sayf("namespace %s is now database 0 for Redis clients, in place of the empty namespace %s", name, t.Database0())
	return nil
}
