package settings

import (
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/operation"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func NamespaceSet(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	var set topology.NamespaceSettings
	var ifEpoch uint64
	var allowEventual, wait bool
	kind := &conversion{term: term, cluster: cluster}
	cmd := &cobra.Command{
		Use:   "set NAME",
		Short: "Change the settings of a namespace",
		Long: `Changes the given settings, and keeps the others.

--redis, --conditional, --shards and --partition convert the namespace to another kind (see kvctl
namespace create). An operation copies the records online, and then pauses requests for about a
second to switch to the copy. The command waits for the switch. The nodes need disk space for the
copy, and the switch needs every node. If the copy cannot keep up, writes are slowed down until the
switch. The old records stay in the namespace NAME-before until you drop it. With --redis, default
also becomes database 0 for Redis clients, if the namespace redis of a new cluster has no records.

--shards N spreads the keys over N shards, so that the namespace grows with the cluster. Every
command continues to work, on any keys. --shards 1 goes back to one partition. Without a number,
Kvasir chooses one by the nodes and by the size of the namespace, and says why. A namespace of
another kind also becomes one of the kind redis.

A conversion by --partition that splits partitions first observes the requests for 10 s. If some of
them would fail afterwards, it is refused unless you add --force, and the message names a rule that
works. --dry-run makes the same checks, and shows the disk space, the time, the largest partitions,
and the Redis commands that would cross partitions or shards.

Changing N starts an operation (see kvctl operation) that adds or removes one replica of each key at
a time, while reads and writes continue; --wait shows its progress. If W and R are counts, strong
reads may become weaker; the change is then refused without --allow-eventual. An N that
you set stays as it is. With --n auto, N grows to 3 with the cluster again.

Changing W or R also starts an operation, unless reads are eventual before and after it. During the
change writes need both the old and the new W, until no node reads with the old R. If reads will ask
fewer replicas, the replicas first copy missing records from each other. The operation waits for
every node that could still serve with the old quorums, even if it is down; with R=one that is each
replica.

With --reporting, reporting nodes (kvnode --role reporting) keep copies for reports. With block and
degrade a write is acknowledged only when the copies in sync have it. If a copy does not answer,
block fails the write at its deadline, and degrade evicts the copy after --reporting-timeout:
reports are refused until it has caught up. With best_effort no write waits, and no report is exact.
--reporting-copies alone means block. See kvctl reporting status.

With --audit, nodes that have an audit log (kvnode --audit.file) record who wrote the namespace's
records (writes), or also who read them (all). Refused requests are always recorded.

With --feed, the replicas keep a change feed for that long, which kvctl watch reads. The feed begins
when it is turned on, and --feed off deletes it. With --feed-values=false it has only keys and
versions, and takes less disk space. The setting max_feed_bytes limits the feeds of each node.

With --read-only, all writes are refused until --read-only=false. The command needs every node that
has slots, and compares the keys of all replicas. Once it has succeeded, a backup or export has
every acknowledged write. Records still expire.

With --proposer-region, the nodes of that region run all rounds of a conditional namespace while one
of them is alive: choose the one where most writes come from.

With --max-bytes, writes that add data are refused at that size, until keys are deleted or expire.
With --when-full evict the namespace is a cache instead: the records that were written longest ago
are deleted to free space, even if they have no TTL. With --max-rate-per-node, requests above the
rate are delayed, and then refused.

--if-changed-epoch protects against changes by others: the change is refused, with exit code 5,
unless the namespace was last changed in that epoch (see kvctl namespace show).`,
		Example: `  kvctl namespace set default --redis
  kvctl namespace set jobs --shards
  kvctl namespace set jobs --shards 12 --dry-run
  kvctl namespace set orders --w all --r one
  kvctl namespace set orders --hints off --read-repair off
  kvctl namespace set orders --ttl 30d --if-changed-epoch 12
  kvctl namespace set orders --n 5 --wait
  kvctl namespace set orders --feed 24h
  kvctl namespace set orders --read-only
  kvctl namespace set cache --max-bytes 10GiB --when-full evict
  kvctl namespace set orders --reporting degrade --reporting-timeout 200ms`,
		RunE: func(cmd *cobra.Command, args []string) error {
			args = kind.shards.without(args)
			r := &adminv1.UpdateNamespaceRequest{
				Name: args[0], Settings: set.Proto(), IfChangedEpoch: ifEpoch, AllowEventual: allowEventual,
			}
			if converts, err := kind.parse(cmd, args[0], r); err != nil {
				return err
			} else if converts {
				isDefault := args[0] == topology.DefaultNamespace && !kind.request.DryRun
				if err := kind.run(cmd.Context(), r, wait || !cmd.Flags().Changed("wait")); err != nil || !isDefault || !kind.redis {
					return err
				}
				return offerDefaultToRedis(cmd.Context(), term, cluster)
			}
			if proto.Size(r.GetSettings()) == 0 {
				return terminal.Usagef("no setting is given: want at least one of --redis, --shards, %s", strings.Join(flagNames(topology.NamespaceSettingRows()), ", "))
			}
			resp, err := cluster.Leader().UpdateNamespace(cmd.Context(), r)
			if err != nil {
				return err
			}
			if resp.GetNamespace().GetReporting().GetCopies() > 0 {
				warnNoReporting(cmd.Context(), term, cluster)
			}
			if r.GetSettings().GetReadOnly() {
				if err := settleReadOnly(cmd.Context(), term, cluster, args[0], resp.GetEpoch()); err != nil {
					return terminal.Reworded(err, "namespace %s is set to read-only, but a copy of it may still miss writes: %s. "+
						"Run the command again, or allow writes with --read-only=false", args[0], err)
				}
			}
			if op := resp.GetOperation(); op != nil && wait {
				return operation.Follow(cmd.Context(), term, cluster, op.GetId())
			}
			return printChanged(term, "changed", resp.GetNamespace(), resp.GetEpoch(), resp.GetWarnings(), resp.GetOperation())
		},
	}
	addSettingFlags(cmd, &set, topology.ChangedByConversion)
	kind.addFlags(cmd)
	cmd.Flags().BoolVar(&allowEventual, "allow-eventual", false, "with --n: allow strong reads to become weaker")
	cmd.Flags().BoolVar(&wait, "wait", false, "with --n, --w or --r: "+operation.WaitWords+"; a conversion waits unless you give --wait=false")
	cmd.Flags().Uint64Var(&ifEpoch, "if-changed-epoch", 0, "refuse the change unless the namespace was last changed in this epoch; 0 for any")
	return cmd
}

// warnNoReporting says how to get a reporting node if there is none.
func warnNoReporting(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection) {
	t, err := cluster.Topology(ctx)
	if err == nil && !slices.ContainsFunc(t.Nodes, func(n topology.Node) bool { return n.Role == topology.Reporting }) {
		term.Warn("there is no reporting node for the copies yet: " +
			"start one with kvnode --role reporting, or with kvctl dev add --reporting")
	}
}
