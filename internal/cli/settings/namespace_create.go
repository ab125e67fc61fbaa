package settings

import (
	"cmp"
	"context"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/playground"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/database"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

const redisValueBytes = "16MiB"

func NamespaceCreate(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	f := &namespaceFlags{}
	var conditional, database0, redis bool
	var rule string
	cmd := &cobra.Command{
		Use:   "create NAME",
		Short: "Create a namespace",
		Long: `Creates a namespace of one of two kinds. kvctl namespace set converts it later, while it serves.

A plain one has the fastest puts and gets, and the last write wins. The defaults are N=3, or the
number of data nodes until there are three; W and R quorum; read repair blocking, with chance 0;
hints on; no TTL; reporting off; audit off; feed off.

One with --redis can do everything: counters, locks, transactions, watches, and the hashes, sets,
lists, sorted sets and streams of Redis. It is short for --conditional --partition none --feed 10m.
For programs that use {tags}, add --partition tag, which spreads them over the cluster. For a cache,
add --max-bytes SIZE --when-full evict; its feed then has no values.

With --conditional alone, a write can depend on what is stored, and reads are linearizable. Each
write is a round of consensus among the key's replicas, so W and R are always quorum. A round takes
two round trips, or one while the key is busy.

With --partition, keys that belong together share a vnode, so a scan of them asks only that one. In
a conditional namespace, a transaction or script within a partition takes one round:

  key          each key is a partition by itself
  prefix:/:2   the key up to its second /, such as user/42/ of user/42/cart
  tag          the part in braces, as in Redis Cluster: 42 of user:{42}:cart
  none         the whole namespace is one partition

With --database-0 the namespace is conditional, too, and becomes database 0 for clients of Redis, so
that they can use INCR, SET NX, EXPIRE and locks without a SELECT. What they have stored in the
namespace that was database 0 stays there. Users who have a home keep it (kvctl user set).
With both flags, it also has the databases 1 to 15, except where a namespace has that number as its
name, and max_value_bytes rises from its default to 16MiB.

A new cluster has the namespace redis as database 0. A new conditional namespace of that name
replaces it, or keeps its records if it has some. A new namespace playground replaces the one of
kvctl dev, as long as that has no records.`,
		Example: `  kvctl namespace create orders
  kvctl namespace create events --n 5 --w 40% --r one --read-repair async --ttl 7d
  kvctl namespace create accounts --redis
  kvctl namespace create carts --redis --partition prefix:/:2
  kvctl namespace create shop --feed 24h
  kvctl namespace create redis --redis --database-0`,
		RunE: func(cmd *cobra.Command, args []string) error {
			settings := f.settings(cmd)
			if redis {
				if !cmd.Flags().Changed("partition") {
					rule = "none"
				} else if rule == "key" {
					return errRedisByKey
				}
				settings.FeedMs = cmp.Or(settings.FeedMs, new(uint64(topology.RedisFeed.Milliseconds())))
				if settings.GetEvict() && settings.GetFeedMs() > 0 && !cmd.Flags().Changed("feed") { // it would be larger than the cache
					settings.FeedValues = cmp.Or(settings.FeedValues, new(false))
				}
			}
			if conditional || database0 || redis {
				settings.Conditional = new(true)
			}
			if rule != "key" {
				settings.Partition = &rule
			}
			if err := refuseToHide(cmd.Context(), cluster, args[0]); err != nil {
				return err
			}
			var resp *adminv1.CreateNamespaceResponse
			err := playground.Claim(cmd.Context(), cluster, args[0], func() (err error) {
				resp, err = cluster.Leader().CreateNamespace(cmd.Context(), &adminv1.CreateNamespaceRequest{Name: args[0], Settings: settings})
				return err
			})
			if err != nil && args[0] == topology.RedisNamespace && kverror.AsError(err).Code == codes.AlreadyExists {
				resp, err = createOverDatabase0(cmd.Context(), term, cluster, settings, err)
			}
			if err != nil {
				return err
			}
			if database0 {
				values := map[string]string{topology.KeyDatabase0: args[0]}
				if t, err := cluster.Topology(cmd.Context()); err == nil && redis && t.Settings.MaxValueBytes == topology.DefaultSettings().MaxValueBytes {
					values["max_value_bytes"] = redisValueBytes
					resp.Warnings = append(resp.Warnings, "max_value_bytes is now "+redisValueBytes+", for all namespaces; nodes with less than 1 GiB of memory need a lower one")
				}
				if _, err := cluster.Leader().UpdateSettings(cmd.Context(), &adminv1.UpdateSettingsRequest{Values: values}); err != nil {
					return terminal.Reworded(err, "namespace %s was created, but is not database 0: %s. Then run kvctl config set %s %[1]s",
						args[0], err, topology.KeyDatabase0)
				}
			}
			return printChanged(term, "created", resp.GetNamespace(), resp.GetEpoch(), resp.GetWarnings(), nil)
		},
	}
	f.add(cmd)
	cmd.Flags().StringVar(&rule, "partition", "key", "the `RULE` for partition keys: key, prefix:SEPARATOR:COUNT, tag or none")
	cmd.Flags().BoolVar(&conditional, "conditional", false, "let writes have conditions, and make reads linearizable")
	cmd.Flags().BoolVar(&redis, "redis", false, "make it one Redis database, with collections")
	cmd.Flags().BoolVar(&database0, "database-0", false, "make it database 0 for clients of Redis; includes --conditional")
	return cmd
}

// refuseToHide returns an error if a new namespace would take the number of a database that has keys.
func refuseToHide(ctx context.Context, cluster *connect.Connection, name string) error {
	n, isNumber := database.Parse(name)
	if !isNumber || n == 0 {
		return nil
	}
	t, err := cluster.Topology(ctx)
	if err != nil || t.Namespace(name) != nil || !database.In(t.Namespace(t.Database0())) {
		return err
	}
	c, err := cluster.OpenClient(ctx, cluster.Timeout)
	if err != nil {
		return nil // the orchestrators can create a namespace while the nodes are down
	}
	defer c.Close()
	for _, err := range c.Scan(ctx, client.Range{Prefix: n.Prefix(), Limit: 1, KeysOnly: true}, client.Namespace(t.Database0()), client.NoSnapshot()) {
		if err == nil { // an operator may lack the right to read
			return terminal.Usagef("clients of Redis have keys in database %s of namespace %s, which a namespace %[1]s would hide: choose another name, or empty that database with FLUSHDB", name, t.Database0())
		}
	}
	return nil
}
