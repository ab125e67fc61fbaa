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
	var set topology.NamespaceSettings
	var database0, redis bool
	var shards shardsFlag
	cmd := &cobra.Command{
		Use:   "create NAME",
		Short: "Create a namespace",
		Long: `Creates a namespace. Choose one of three kinds; kvctl namespace set can convert it later, online.

plain (no flag) has the fastest puts and gets. Of concurrent writes, the last one wins. The defaults
are N=3, or the number of data nodes until there are three; W and R quorum; read repair blocking,
with chance 0; hints on; no TTL; reporting off; audit off; feed off.

redis (--redis) supports everything: counters, locks, transactions, watches, and the hashes, sets,
lists, sorted sets and streams of Redis. It is short for --conditional --partition none --feed 10m,
so all keys are in one partition, which does not spread over more nodes. For a cache, add
--max-bytes SIZE --when-full evict; the change feed then stores no values.

--shards N is --redis with the keys spread over N shards, so that the namespace grows with the
cluster. Every command works as in one partition, on any keys. Without a number, Kvasir chooses one.

conditional (--conditional) lets a write depend on the stored value, and has linearizable reads.
Each write is a round of consensus among the key's replicas, so W and R are always quorum. A round
takes two round trips, or one while the key is busy.

--partition says which keys are stored together, on the same replicas. A scan within a partition
asks only those replicas. In a conditional namespace, a transaction or script within a partition
takes one round. The rules are:

  key          each key is a partition by itself (the default)
  prefix:/:2   the key up to its second /, such as user/42/ of user/42/cart
  tag          the part in braces, as in Redis Cluster: 42 of user:{42}:cart
  none         the whole namespace is one partition

--database-0 makes the namespace conditional, and makes it database 0 for Redis clients, so that
they can use INCR, SET NX, EXPIRE and locks without a SELECT. Their existing keys stay in the
namespace that was database 0 before. Users who have a home namespace keep it (kvctl user set).
With --redis and --database-0, the namespace also has the databases 1 to 15, except where another
namespace has that number as its name, and max_value_bytes rises from its default to 16MiB.

A new cluster has the namespace redis as database 0. If you create a conditional namespace with that
name, it replaces the existing one if that is empty, and otherwise keeps the records. Likewise, a
new namespace playground replaces the empty playground of kvctl dev.`,
		Example: `  kvctl namespace create orders
  kvctl namespace create events --n 5 --w 40% --r one --read-repair async --ttl 7d
  kvctl namespace create accounts --redis
  kvctl namespace create jobs --shards 12
  kvctl namespace create carts --redis --partition prefix:/:2
  kvctl namespace create shop --feed 24h
  kvctl namespace create redis --redis --database-0`,
		RunE: func(cmd *cobra.Command, args []string) error {
			args = shards.without(args)
			settings := set.Proto()
			if shards.given {
				if set.Conditional != nil && !*set.Conditional {
					return errPlainShards
				}
				t, err := cluster.FormedTopology(cmd.Context())
				if err != nil {
					return err
				}
				rule, err := shards.ruleFor(cmd.Context(), term, cluster, t, nil)
				if err != nil {
					return err
				}
				redis, settings.Partition = true, new(rule.String())
			}
			if redis {
				settings.Partition = cmp.Or(settings.Partition, new("none"))
				if settings.GetPartition() == "key" {
					return errRedisByKey
				}
				if settings.GetEvict() && settings.FeedMs == nil { // a feed with values would be larger than the cache
					settings.FeedValues = cmp.Or(settings.FeedValues, new(false))
				}
				settings.FeedMs = cmp.Or(settings.FeedMs, new(uint64(topology.RedisFeed.Milliseconds())))
			}
			if database0 || redis {
				settings.Conditional = new(true)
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
					resp.Warnings = append(resp.Warnings, "max_value_bytes is now "+redisValueBytes+", for all namespaces")
				}
				if _, err := cluster.Leader().UpdateSettings(cmd.Context(), &adminv1.UpdateSettingsRequest{Values: values}); err != nil {
					return terminal.Reworded(err, "namespace %s was created, but is not database 0: %s. Then run kvctl config set %s %[1]s",
						args[0], err, topology.KeyDatabase0)
				}
			}
			return printChanged(term, "created", resp.GetNamespace(), resp.GetEpoch(), resp.GetWarnings(), nil)
		},
	}
	addSettingFlags(cmd, &set, topology.ChangedAfterCreation)
	showDefaults(cmd)
	cmd.Flags().BoolVar(&redis, "redis", false, "create a namespace of the kind redis, with collections, transactions and scripts")
	shards.addTo(cmd, "spread the keys over this many shards, 1 to 256; includes --redis")
	cmd.Flags().BoolVar(&database0, "database-0", false, "make the namespace database 0 for Redis clients; includes --conditional")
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
			return terminal.Usagef("Redis clients have keys in database %s of namespace %s, which a namespace %[1]s would hide: choose another name, or empty that database with FLUSHDB", name, t.Database0())
		}
	}
	return nil
}
