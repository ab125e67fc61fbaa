package sentinel

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
)

// Sentinel answers one client.
type Sentinel struct {
	View View
	// Names are the master names that clients may ask for.
	Names []string
	// Connected is the port of the client.
	Connected Port
}

// subcommand is a subcommand of SENTINEL that Kvasir serves.
type subcommand struct {
	// named is set if a master name follows it. Otherwise nothing does.
	named bool
	// needsMaster is set if it fails while the view names no master.
	needsMaster bool
	reply       func(s Sentinel, name string) any
}

var subcommands = map[string]subcommand{
	"masters":                 {reply: Sentinel.masters},
	"myid":                    {reply: Sentinel.myID},
	"help":                    {reply: Sentinel.help},
	"ckquorum":                {named: true, reply: Sentinel.checkQuorum},
	"master":                  {named: true, needsMaster: true, reply: Sentinel.master},
	"get-master-addr-by-name": {named: true, needsMaster: true, reply: Sentinel.masterAddress},
	"replicas":                {named: true, needsMaster: true, reply: Sentinel.replicas},
	"sentinels":               {named: true, needsMaster: true, reply: Sentinel.sentinels},
}

// aliases has the names of Valkey, and of old versions of Redis.
var aliases = map[string]string{
	"primaries": "masters", "primary": "master", "get-primary-addr-by-name": "get-master-addr-by-name", "slaves": "replicas",
	"is-primary-down-by-addr": "is-master-down-by-addr",
}

const (
	changeNames    = "every master name means the namespace of the connection: change the names with kvctl config set " + topology.KeySentinelNames
	changeSettings = "Sentinel mode has no settings of its own: see those of the cluster with kvctl config show"
	noPromotion    = "no replica is ever promoted: to move clients to another node, stop the master's node, for example with kvctl dev kill"
	useHealth      = "the nodes keep no state as Sentinels: see the state of the cluster with kvctl health"
)

// unsupported says what to do instead of the other subcommands of Redis.
var unsupported = map[string]string{
	"monitor": changeNames, "remove": changeNames,
	"set": changeSettings, "config": changeSettings, "flushconfig": changeSettings, "debug": changeSettings,
	"failover": noPromotion, "simulate-failure": noPromotion,
	"reset": useHealth, "info-cache": useHealth, "pending-scripts": useHealth, "is-master-down-by-addr": useHealth,
}

// Reply returns the reply to SENTINEL.
// REQUIRES: args has the command's name, and at least one more word.
func (s Sentinel) Reply(args [][]byte) any {
	given := strings.ToLower(string(args[1][:min(len(args[1]), 128)]))
	what := given
	if original, isAlias := aliases[given]; isAlias {
		what = original
	}
	if advice, known := unsupported[what]; known {
		return engine.Errorf("ERR SENTINEL %s is not supported, because %s", strings.ToUpper(given), advice)
	}
	sub, known := subcommands[what]
	switch {
	case !known:
		return engine.Errorf("ERR unknown subcommand '%.128s'. Try SENTINEL HELP.", args[1])
	case !sub.named && len(args) == 2:
		return sub.reply(s, "")
	case !sub.named || len(args) != 3:
		return engine.Errorf("ERR wrong number of arguments for 'sentinel|%s' command", given)
	case !slices.Contains(s.Names, string(args[2])):
		return engine.Errorf("ERR No such master with that name: use %s, or add yours with kvctl config set %s", strings.Join(s.Names, " or "), topology.KeySentinelNames)
	case sub.needsMaster && s.View.StandbyOf != "":
		return engine.Errorf("IDONTKNOW this cluster has the standby: ask a node of cluster %s", s.View.StandbyOf)
	case sub.needsMaster && s.View.CutOff:
		return engine.Error("IDONTKNOW this node reaches no majority of the replicas: ask another one")
	}
	return sub.reply(s, string(args[2]))
}

// Masters returns the master names for which the Sentinel names a master.
func (s Sentinel) Masters() []string {
	if !s.View.HasMaster() {
		return nil
	}
	return s.Names
}

// masters never fails, because some libraries turn to the next Sentinel only if they get no error.
func (s Sentinel) masters(string) any { return topology.Convert(s.Masters(), s.master) }

func (s Sentinel) master(name string) any {
	v := s.View
	return describe(name, v.Master, RedisPort, "master", "role-reported", "master", "num-slaves", strconv.Itoa(len(v.Replicas)),
		"num-other-sentinels", strconv.Itoa(len(v.sentinels(s.Connected))), "quorum", strconv.Itoa(v.quorum))
}

func (s Sentinel) masterAddress(string) any {
	host, port := s.View.Master.HostAndPort(RedisPort)
	return []any{host, port}
}

func (s Sentinel) replicas(string) any {
	host, port := s.View.Master.HostAndPort(RedisPort)
	return topology.Convert(s.View.Replicas, func(n Node) any {
		return describe(n.Addresses[ReplicaPort], n, ReplicaPort, "slave", "role-reported", "slave",
			"master-link-status", "ok", "master-host", host, "master-port", port, "slave-repl-offset", "0")
	})
}

func (s Sentinel) sentinels(string) any {
	p := sentinelPort(s.Connected)
	return topology.Convert(s.View.sentinels(p), func(n Node) any { return describe(n.Addresses[p], n, p, "sentinel") })
}

// describe returns an entry of SENTINEL MASTERS, REPLICAS or SENTINELS.
func describe(name string, n Node, p Port, flags string, more ...any) engine.Map {
	host, port := n.HostAndPort(p)
	return append(engine.Map{"name", name, "ip", host, "port", port, "runid", RunID(n.Addresses[p]), "flags", flags}, more...)
}

// myID returns the runid by which the other Sentinels list this one.
func (s Sentinel) myID(string) any { return RunID(s.View.self.Addresses[sentinelPort(s.Connected)]) }

func (s Sentinel) checkQuorum(string) any {
	v := s.View
	if v.answered < v.quorum {
		return engine.Errorf("NOQUORUM %d usable Sentinels. This node must reach %d replicas of the namespace: see kvctl health", v.answered, v.quorum)
	}
	return engine.Status(fmt.Sprintf("OK %d usable Sentinels. Quorum and failover authorization can be reached", v.answered))
}

func (Sentinel) help(string) any {
	return topology.Convert([]string{
		"SENTINEL <subcommand> [<master-name>]. Subcommands are:",
		"GET-MASTER-ADDR-BY-NAME <master-name>, GET-PRIMARY-ADDR-BY-NAME <master-name>",
		"    Return the host and port of the node that runs the writes of the namespace.",
		"MASTER <master-name>, PRIMARY <master-name>",
		"    Describe that node.",
		"MASTERS, PRIMARIES",
		"    Describe that node once for each master name.",
		"REPLICAS <master-name>, SLAVES <master-name>",
		"    List the replica ports of the other nodes that store the namespace.",
		"SENTINELS <master-name>",
		"    List other nodes that answer as Sentinels.",
		"CKQUORUM <master-name>",
		"    Check that this node reaches a majority of the nodes that store the namespace.",
		"MYID",
		"    Return the ID by which other nodes list this Sentinel.",
		"HELP",
		"    Print this help.",
	}, func(line string) any { return engine.Status(line) })
}

// Info returns the section Sentinel of INFO: names of fields, each followed by its value.
func (s Sentinel) Info() []any {
	v := s.View
	fields := []any{"sentinel_masters", len(s.Masters()), "sentinel_tilt", 0}
	for i, name := range s.Masters() {
		fields = append(fields, fmt.Sprint("master", i), fmt.Sprintf("name=%s,status=ok,address=%s,slaves=%d,sentinels=%d",
			name, v.Master.Addresses[RedisPort], len(v.Replicas), len(v.sentinels(s.Connected))+1))
	}
	return fields
}
