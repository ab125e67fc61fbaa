package cli

import (
	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/access"
	"github.com/kvasirdb/kvasir/internal/cli/backups"
	"github.com/kvasirdb/kvasir/internal/cli/bench"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/dev"
	"github.com/kvasirdb/kvasir/internal/cli/encryption"
	"github.com/kvasirdb/kvasir/internal/cli/importexport"
	"github.com/kvasirdb/kvasir/internal/cli/links"
	"github.com/kvasirdb/kvasir/internal/cli/nodes"
	"github.com/kvasirdb/kvasir/internal/cli/prepare"
	"github.com/kvasirdb/kvasir/internal/cli/records"
	"github.com/kvasirdb/kvasir/internal/cli/recovery"
	"github.com/kvasirdb/kvasir/internal/cli/reports"
	"github.com/kvasirdb/kvasir/internal/cli/ring"
	"github.com/kvasirdb/kvasir/internal/cli/settings"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/cli/watch"
)

// commandGroup is what --help lists under one title.
type commandGroup struct {
	title    string
	commands []connect.NewCommand
}

// commands lists all commands of kvctl. To add one, write a function like nodes.HintsLs in a file that is named
// after the command, and name it here.
func (a *App) commands() []commandGroup {
	dev := func(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
		d := &dev.Commands{Term: term, Config: cluster.Config, Context: &cluster.Context, Getenv: a.Getenv, BinDir: a.BinDir}
		return d.Command()
	}
	version := func(term *terminal.Terminal, _ *connect.Connection) *cobra.Command {
		return versionCommand(term, a.Software)
	}
	return []commandGroup{{"Records", []connect.NewCommand{
		records.Put, records.Get, records.Del, records.TTL, records.Incr,
		records.Append, records.Transaction, records.Lock, records.Scan, watch.Watch, importexport.Import, importexport.Export, importexport.Compare,
		connect.Parent("snapshot", "Take a consistent snapshot of a namespace, for several reads", records.SnapshotHelp, "  kvctl snapshot take -n bank --keep 1h", records.TakeSnapshot),
		connect.Parent("report", "Count, list and sum records on the reporting nodes", reports.ReportHelp, `  kvctl report count -n orders
  kvctl report scan -n orders --prefix 2026/ --where 'total > 1000' --limit 20
  kvctl report aggregate -n orders --by country --measure count --measure 'sum(total)'`,
			reports.ReportCount, reports.ReportScan, reports.ReportAggregate),
	}}, {"Cluster", []connect.NewCommand{
		connect.Parent("cluster", "Prepare a cluster, show its status, or restart it", "",
			"  kvctl cluster prepare kv1 kv2 kv3\n  kvctl cluster status --watch\n  kvctl cluster roll --dry-run",
			prepare.ClusterPrepare, nodes.ClusterStatus, nodes.ClusterRoll),
		connect.Parent("node", "Show nodes, and drain, remove or replace them",
			`Shows the cluster's nodes, and moves their data to other nodes. A node is a kvnode process, which
stores records and serves clients.

Identify a node by its name, or by its incarnation, such as #17. The incarnation is the unique
number that the cluster gives to the node's data directory.`, `  kvctl node ls
  kvctl node status node2
  kvctl node drain node2 --wait`,
			ring.NodeDrain, ring.NodeDecommission, ring.NodeReplace, nodes.NodeLs, nodes.NodeStatus),
		connect.Parent("orchestrator", "Show, add, remove or replace orchestrators", nodes.OrchestratorHelp, `  kvctl orchestrator ls
  kvctl orchestrator add kv4:7390
  kvctl orchestrator replace orch1 kv4:7390`,
			nodes.OrchestratorAdd, nodes.OrchestratorRemove, nodes.OrchestratorReplace, nodes.OrchestratorLs),
		connect.Parent("ring", "Show and change which nodes hold which keys",
			`Shows and changes which nodes hold which keys. The hash of a key is its position (token) on the
ring. The ring is divided into equal ranges, called vnodes. Each vnode has one slot for each
replica, and the slot names the node that holds the replica.`, `  kvctl ring describe greeting
  kvctl ring distribution
  kvctl ring plan --add 1
  kvctl ring apply --add 1 --wait`,
			ring.Show, ring.Describe, ring.Distribution, ring.Plan, ring.Apply),
		connect.Parent("operation", "Show, pause and abort long-running operations",
			`An operation is a change of the ring that moves data in many steps. kvctl ring apply and kvctl node
drain start operations. The orchestrators carry out one operation at a time, and continue it after a
node or an orchestrator crashes. Conversions of namespaces, backups and restores are operations,
too.`, `  kvctl operation ls
  kvctl operation show 3 --wait
  kvctl operation abort 3`,
			ring.OperationLs, ring.OperationShow, ring.OperationPause, ring.OperationResume, ring.OperationAbort),
		connect.Parent("namespace", "Create, show, change and drop namespaces",
			`A namespace is a set of keys with its own settings, like a database in Redis or PostgreSQL.

A plain namespace has the fastest puts and gets, with quorums that you choose. A conditional
namespace (--conditional) supports conditional writes, counters, locks and transactions. A namespace
of the kind redis (--redis) is conditional, and also supports Redis collections and scripts. A plain
namespace can be converted online, with kvctl namespace set NAME --redis.`, `  kvctl namespace ls
  kvctl namespace create shop --redis
  kvctl namespace create events --w one --r one
  kvctl namespace set default --redis`,
			settings.NamespaceLs, settings.NamespaceCreate, settings.NamespaceShow, settings.NamespacePartitions,
			settings.NamespaceSet, settings.NamespaceSwap, settings.NamespaceDrop),
		connect.Parent("backup", "Back up namespaces, and restore them", backups.Help, `  kvctl backup create /mnt/backups
  kvctl backup ls s3://company/kvasir
  kvctl backup restore /mnt/backups -n orders --as orders-restored`,
			backups.Create, backups.Ls, backups.Show, backups.Verify, backups.Restore, backups.Delete, backups.Schedule, backups.Key),
		connect.Parent("link", "Replicate namespaces between clusters, in one or both directions", links.Help, `  kvctl link add us -n orders
  kvctl link ls
  kvctl link rm us`,
			links.Add, links.Ls, links.Pause, links.Resume, links.Rm, links.Reset),
		connect.Parent("standby", "Keep a read-only copy in another cluster, and fail over to it", links.StandbyHelp, `  kvctl standby add west -n orders
  kvctl standby ls
  kvctl standby switch -n orders
  kvctl --context west standby promote -n orders`,
			links.StandbyAdd, links.StandbyLs, links.StandbySwitch, links.StandbyPromote, links.StandbyRm),
		connect.Parent("config", "Show and change the cluster's settings",
			`Shows and changes the settings that all processes of the cluster share. A change takes effect
without a restart, and is stored as a new version of the settings. Each process also has its own
configuration: see kvnode config and kvorch config.`, `  kvctl config show
  kvctl config set replace_after 5m
  kvctl config set -f rules.yaml --dry-run
  kvctl config rollback 3`,
			settings.ConfigShow, settings.ConfigSet, settings.ConfigDiff, settings.ConfigHistory, settings.ConfigRollback, settings.ConfigStatus),
		healthCommand, consoleCommand, topCommand, slowCommand, eventsCommand,
		connect.Parent("capacity", "Show how many nodes the cluster needs, and why",
			`Shows how many data nodes the orchestrators want, and why. With the setting auto_scaling_group, the
orchestrators keep the number of nodes between min_capacity and max_capacity, according to the load
that the nodes report. Without that setting, they do not scale the cluster.`, `  kvctl capacity status
  kvctl capacity explain
  kvctl capacity simulate --curve day --load-per-node 10000 --peak 80000`,
			settings.CapacityStatus, settings.CapacityExplain, settings.CapacityHistory, settings.CapacitySimulate),
		connect.Parent("hints", "Show the writes that nodes keep for unreachable nodes (hinted handoff)",
			`A hint is a write that a node keeps for another node that it could not reach. The hint is delivered
when the other node is back. This is called hinted handoff.`, "  kvctl hints ls",
			nodes.HintsLs),
		connect.Parent("repair", "Show, start and pause the background repair of replicas",
			`Repair (anti-entropy) finds and fixes differences between replicas. Each node is responsible for
some vnodes (ranges of the ring). It compares them with their other replicas in rounds, and the
replicas exchange the records that differ. Repair runs automatically: you need not start it.`, `  kvctl repair status
  kvctl repair start`,
			nodes.RepairStatus, nodes.RepairStart, nodes.RepairPause),
		connect.Parent("gc", "Show why deleted records are still on disk",
			`Garbage collection removes deleted and expired records from disk automatically, once all replicas of
their vnode are known to be equal. That is usually about a minute after the deletion.`, "  kvctl gc explain greeting",
			ring.GCExplain),
		connect.Parent("reporting", "Show the copies of namespaces on reporting nodes", "", "  kvctl reporting status",
			nodes.ReportingStatus),
		connect.Parent("user", "Manage users and their permissions",
			`Manages users and their permissions. A user is a person or an application, and logs in with a
certificate, a token or a password. Permissions are enforced only while the setting access is on.`, `  kvctl user add alice
  kvctl user grant alice read,write -n shop
  kvctl user token add alice
  kvctl config set access warn`,
			access.UserLs, access.UserAdd, access.UserShow, access.UserSet, access.UserRm, access.UserGrant, access.UserRevoke, access.UserPassword, access.UserWhoami, access.UserHistory, access.UserRollback,
			connect.Parent("role", "Give a user roles, and take them back", "", "  kvctl user role give alice readers", access.UserRoleGive, access.UserRoleTake),
			connect.Parent("token", "Add and remove access tokens, with which a user logs in without a certificate", "",
				`  kvctl user token add shop-backend --expires 90d
  kvctl user token rm shop-backend k3f9qa7x`,
				access.UserTokenAdd, access.UserTokenRm)),
		connect.Parent("role", "Manage roles, which give many users the same permissions", "A role is a named set of permissions that many users can have.",
			`  kvctl role add readers
  kvctl role grant readers read -n '*'
  kvctl user role give alice readers`,
			access.RoleLs, access.RoleAdd, access.RoleShow, access.RoleRm, access.RoleGrant, access.RoleRevoke),
		connect.Parent("tls", "Issue and revoke certificates",
			`Issues and revokes the certificates of a cluster. The certificates are signed by the cluster's own
certificate authority (CA), which is a directory on this machine.`, `  kvctl tls init
  kvctl tls issue node kv1 --host kv1
  kvctl tls issue client alice`,
			access.TLSInit, access.TLSIssue, access.TLSRevoke, access.TLSRevoked),
		connect.Parent("encryption", "Create and rotate the keys that encrypt data directories", encryption.Help, `  kvctl encryption key > encryption.key
  kvctl encryption status
  kvctl encryption rotate`,
			encryption.Key, encryption.Status, encryption.Rotate, encryption.Rewrite),
		recovery.Recover, backups.RestoreCommand,
	}}, {"This machine", []connect.NewCommand{
		dev, bench.Bench,
		connect.Parent("context", "Choose which cluster kvctl talks to",
			`A context stores the endpoints and TLS files of a cluster under a name. Commands use the current
context, or the one that --context names.

kvctl dev adds a context for each cluster that it runs: dev for the first cluster, and a name such
as dev-8400 for further ones. Contexts are stored in contexts.yaml, in kvctl's directory below the
user's configuration directory.`, `  kvctl context add shop --endpoints 10.0.0.11:7400,10.0.0.12:7400
  kvctl context ls
  kvctl context use shop`,
			contextLs, contextAdd, contextUse, contextRm),
		version,
	}}}
}
