package redis

import (
	"context"
	"net"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/pubsub"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/sentinel"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/transport/port"
)

// This file connects package sentinel to the connections of the server.

// portOf returns the port at which a connection has arrived. The ports of a node share one host.
func (s *Server) portOf(conn net.Conn) sentinel.Port {
	switch number := portNumberIn(conn.LocalAddr().String()); number {
	case "":
	case portNumberIn(s.cfg.SentinelAddress):
		return sentinel.SentinelPort
	case portNumberIn(s.cfg.ReplicaAddress):
		return sentinel.ReplicaPort
	}
	return sentinel.RedisPort
}

func portNumberIn(address string) string {
	_, number, _ := net.SplitHostPort(address)
	return number
}

func (c *conn) atSentinelPort() bool { return c.port == sentinel.SentinelPort }

// notAtSentinelPort is the error for a command that uses keys or publishes. It begins as the error of a real Sentinel.
func (c *call) notAtSentinelPort() engine.Error {
	return engine.Errorf("ERR unknown command '%s' at the Sentinel port: use a client in Sentinel mode, or the Redis port at %s",
		c.def.Name, c.cfg.Transport.Ports.Addresses[port.Redis])
}

// newSentinelHub returns the hub of the Sentinel port, which has no peers and only carries events. Lettuce subscribes to * at each
// Sentinel, and would otherwise get all messages of the application.
func newSentinelHub() *pubsub.Hub {
	return pubsub.New(pubsub.Config{Peers: func(func(uint64, grpc.ClientConnInterface) bool) {}, Metrics: prometheus.NewRegistry()})
}

// hubAt returns the hub that has the subscribers of a port.
func (s *Server) hubAt(p sentinel.Port) *pubsub.Hub {
	if p == sentinel.SentinelPort {
		return s.sentinelHub
	}
	return s.cfg.Hub
}

func (s *Server) newWatcher() *sentinel.Watcher {
	return sentinel.NewWatcher(sentinel.Config{
		Topology: s.cfg.Topology, Roster: s.cfg.Roster, Slow: s.cfg.Slow, HealthChanged: s.cfg.HealthChanged,
		Announce: func(ns *topology.Namespace, p sentinel.Port, e sentinel.Event) {
			s.hubAt(p).Notify(&pubsub.Message{NamespaceId: ns.Lineage(), Channel: []byte(e.Channel), Payload: []byte(e.Payload)}, "")
		},
	})
}

// asSentinel returns the Sentinel of the connection's namespace, whose changes the node announces from then on. It reports false if the
// namespace does not exist.
func (c *conn) asSentinel() (sentinel.Sentinel, bool) {
	view, ok := c.viewBy(c.watcher.Watch)
	return sentinel.Sentinel{View: view, Names: c.cfg.Topology().Settings.MasterNames(), Connected: c.port}, ok
}

func (c *conn) viewBy(look func(context.Context, *topology.Topology, *topology.Namespace) sentinel.View) (sentinel.View, bool) {
	t := c.cfg.Topology()
	ns := t.Namespace(c.namespace)
	if ns == nil {
		return sentinel.View{CutOff: true}, false
	}
	return look(c.ctx, t, ns), true
}

// sentinelCommand serves SENTINEL.
func sentinelCommand(c *call) any {
	s, ok := c.asSentinel()
	if !ok {
		return errorReply(topology.ErrNamespaceNotFound(c.namespace))
	}
	return s.Reply(c.args)
}
