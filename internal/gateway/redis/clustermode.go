package redis

import (
	"bytes"
	"maps"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/cluster"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
)

// This file connects package cluster to the connections of the server.

// clusterSession is what a connection has at the cluster port.
type clusterSession struct {
	redirects cluster.Redirects
	// pipelines is set once the client has sent a command on keys together with other commands.
	pipelines bool
}

// newClusterSession returns nil unless a connection has arrived at the cluster port.
func (s *Server) newClusterSession(conn net.Conn) *clusterSession {
	if number := portNumberIn(conn.LocalAddr().String()); number == "" || number != portNumberIn(s.cfg.ClusterAddress) {
		return nil
	}
	return &clusterSession{}
}

func (c *conn) atClusterPort() bool { return c.cluster != nil }

func (s *Server) newSlotWatcher() *cluster.Watcher {
	return cluster.NewWatcher(cluster.Config{
		Address: s.cfg.ClusterAddress, Topology: s.cfg.Topology, Roster: s.cfg.Roster,
		Alive: s.cfg.Alive, Slow: s.cfg.Slow, HealthChanged: s.cfg.HealthChanged, Renewed: s.releaseClusterEvents, Logger: s.cfg.Logger,
	})
}

// slotMap returns the map of the connection's namespace, or nil if that does not exist.
func (c *conn) slotMap() *cluster.Map { return c.slotMaps.Map(c.ctx, c.namespace) }

const clusterTraits = engine.Plain | engine.Connection | engine.NoScript | engine.NoMulti

// clusterCommands exist only at the cluster port, so they are not in the table of the engine. Some applications ask every server for
// CLUSTER, and name their keys differently if it answers.
var clusterCommands = []*engine.Command{
	{Name: "asking", Arity: 1, Traits: clusterTraits},
	{Name: "cluster", Arity: -2, Traits: clusterTraits},
	{Name: "readonly", Arity: 1, Traits: clusterTraits},
	{Name: "readwrite", Arity: 1, Traits: clusterTraits},
}

// command returns the row for a command at the connection's port, or nil.
func (c *conn) command(args [][]byte) *engine.Command {
	if def := engine.Find(args); def != nil || !c.atClusterPort() {
		return def
	}
	return clusterCommandNamed(args[0])
}

// commands returns all commands of the connection's port.
func (c *conn) commands() []*engine.Command {
	if c.atClusterPort() {
		return append(engine.Commands(), clusterCommands...)
	}
	return engine.Commands()
}

func clusterCommandNamed(name []byte) *engine.Command {
	for _, def := range clusterCommands {
		if bytes.EqualFold(name, []byte(def.Name)) {
			return def
		}
	}
	return nil
}

// clusterCommand serves CLUSTER.
func clusterCommand(c *call) any {
	m := c.slotMap()
	if m == nil {
		return errorReply(topology.ErrNamespaceNotFound(c.namespace))
	}
	if m.Ranges != nil && c.asksLikePhpredis() {
		return m.SlotsForPhpredis()
	}
	return m.Reply(c.args)
}

// asksLikePhpredis reports whether the command is CLUSTER SLOTS in capitals, from a client that uses RESP2 and has not named its library.
// That excludes ioredis, which would drop a master that is also listed as a replica.
func (c *call) asksLikePhpredis() bool {
	isAnonymous := !c.resp3 && c.library == ""
	return isAnonymous && len(c.args) == 2 && string(c.args[0]) == "CLUSTER" && string(c.args[1]) == "SLOTS"
}

// acknowledge serves ASKING, READONLY and READWRITE. They change nothing, because every node serves every key.
func acknowledge(*call) any { return engine.OK }

// clusterTips tell clients to send a command to each master, and how to combine the replies. MGET, MSET and DEL have no tips, because
// clients would split them by slot, and they are atomic here.
var clusterTips = map[string]engine.Flags{
	"dbsize":    {"request_policy:all_shards", "response_policy:agg_sum"},
	"flushall":  {"request_policy:all_shards", "response_policy:all_succeeded"},
	"flushdb":   {"request_policy:all_shards", "response_policy:all_succeeded"},
	"info":      {"request_policy:all_shards", "response_policy:special"},
	"keys":      {"request_policy:all_shards"},
	"randomkey": {"request_policy:all_shards", "response_policy:special"},
	"scan":      {"request_policy:special", "response_policy:special"},
}

// redirect returns MOVED if the commands that have just arrived should get that instead of running, and otherwise "".
//
// A redirected command runs after those that the client has sent behind it. So a command is only redirected if it has arrived alone, and
// a write only if the client has always waited for its replies.
func (c *conn) redirect(commands [][][]byte) engine.Error {
	if !c.atClusterPort() || len(commands) == 0 {
		return ""
	}
	if len(commands) > 1 {
		c.cluster.pipelines = c.cluster.pipelines || slices.ContainsFunc(commands, func(args [][]byte) bool { return len(routingKeys(args)) > 0 })
		return ""
	}
	args := commands[0]
	keys := routingKeys(args)
	if len(keys) == 0 || !c.mayRedirect() {
		return ""
	}
	if c.cluster.pipelines && engine.Find(args).TraitsOf(args).Has(engine.Writes) {
		return ""
	}
	slot := partition.KeySlot(keys[0])
	if slices.ContainsFunc(keys[1:], func(key []byte) bool { return partition.KeySlot(key) != slot }) {
		return ""
	}
	c.locate()
	m := c.slotMap()
	if m == nil {
		return ""
	}
	return c.cluster.redirects.Moved(m, slot, time.Now())
}

// routingKeys returns the keys of a command that another connection could run as well.
func routingKeys(args [][]byte) [][]byte {
	def := engine.Find(args)
	if def == nil || !def.Fits(args) || def.Has(engine.Connection) {
		return nil
	}
	return def.Keys(args)
}

// mayRedirect reports whether the client has logged in, and has nothing under way that is tied to this connection.
func (c *conn) mayRedirect() bool {
	inTransaction := c.queue != nil || len(c.watches) > 0
	return c.caller != nil && !inTransaction && !c.caching && c.replies == repliesOn && !c.selectFailed && !c.onlyListens()
}

// serveLibrariesAtMaster is serveLibraries at the cluster port. Clients send FUNCTION LOAD and FUNCTION DELETE to each master, but the
// masters share their libraries. So these commands also succeed if another master has done their work.
func (c *call) serveLibrariesAtMaster() any {
	reply := c.serveLibraries()
	encoded, _ := reply.(engine.Encoded)
	if c.def.Name != "function" || !bytes.HasPrefix(encoded, []byte("-")) {
		return reply
	}
	failure := strings.TrimSpace(string(encoded[1:]))
	if failure == "ERR Library not found" {
		return engine.OK
	}
	name, exists := strings.CutSuffix(strings.TrimPrefix(failure, "ERR Library '"), "' already exists")
	if exists && strings.EqualFold(string(c.args[1]), "load") && c.hasLibrary(name, c.args[len(c.args)-1]) {
		return name
	}
	return reply
}

// hasLibrary reports whether the namespace has a library with exactly some code.
func (c *call) hasLibrary(name string, code []byte) bool {
	r, err := c.executeWithLibraries(c.program(bytes.Fields([]byte("function list withcode libraryname " + name))))
	return err == nil && bytes.Contains(r.Reply, engine.AppendReply(nil, code, c.resp3))
}

// clusterLabel precedes the labels of the subscriptions to events at the cluster port. No namespace has a space in its name.
const clusterLabel = "cluster "

// newClusterEvents returns the filter by which a feed notifies the subscribers at the cluster port.
func (s *Server) newClusterEvents(f *feed) *cluster.EventFilter {
	return &cluster.EventFilter{
		Current: func() *cluster.Map { return s.slotMaps.Known(f.namespace) },
		Deliver: func(e cluster.Event) { f.notify(s.cfg.Hub, clusterLabel, e.Name, e.Database, e.Key) },
	}
}

func (s *Server) releaseClusterEvents() {
	s.feeds.mu.Lock()
	all := slices.Collect(maps.Values(s.feeds.of))
	s.feeds.mu.Unlock()
	for _, f := range all {
		f.clusterEvents.Release(time.Now())
	}
}
