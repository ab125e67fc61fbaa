package redis

import (
	"strconv"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/sentinel"
)

// This file has what ROLE, INFO and HELLO say about replication. There is no replication stream, so every offset is 0.

// mode returns redis_mode.
func (c *conn) mode() string {
	if c.atSentinelPort() {
		return "sentinel"
	}
	if c.atClusterPort() {
		return "cluster"
	}
	return "standalone"
}

// isStandby reports whether the namespace is a standby. Load balancers and libraries then look for the master elsewhere.
func (c *conn) isStandby() bool {
	ns := c.cfg.Topology().Namespace(c.namespace)
	return ns != nil && ns.IsCopy()
}

// helloRole returns the role for HELLO, which has other words than ROLE.
func (c *conn) helloRole() string {
	if c.port == sentinel.ReplicaPort {
		return "replica"
	}
	return "master"
}

// role serves ROLE.
func role(c *call) any {
	switch {
	case c.atSentinelPort():
		s, _ := c.asSentinel()
		return []any{"sentinel", topology.Convert(s.Masters(), func(name string) any { return name })}
	case c.isStandby():
		return []any{"slave", "", 0, "connected", -1}
	case c.atClusterPort():
		return []any{"master", 0, []any{}}
	}
	view, _ := c.viewBy(c.watcher.View)
	if c.port == sentinel.ReplicaPort {
		host, port := masterOf(view)
		if view.CutOff {
			return []any{"slave", host, port, "connect", 0}
		}
		return []any{"slave", host, port, "connected", 0}
	}
	var replicas []any
	for _, n := range view.Replicas {
		if !view.CutOff {
			host, port := n.HostAndPort(sentinel.ReplicaPort)
			replicas = append(replicas, []any{host, port, "0"})
		}
	}
	return []any{"master", 0, replicas}
}

// masterOf returns the address of the master, or "" and 0 if the namespace does not exist.
func masterOf(view sentinel.View) (host string, port int) {
	host, number := view.Master.HostAndPort(sentinel.RedisPort)
	port, _ = strconv.Atoi(number)
	return host, port
}

// replicationInfo returns the section of INFO. The Redis port lists no replicas here, because some libraries would connect to them
// directly, also if they were given a load balancer.
func (c *call) replicationInfo() []any {
	switch {
	case c.isStandby():
		return []any{"role", "slave", "connected_slaves", c.liveReplicas() - 1}
	case c.port != sentinel.ReplicaPort:
		return []any{"role", "master", "connected_slaves", c.liveReplicas() - 1}
	}
	view, _ := c.viewBy(c.watcher.View)
	host, port := masterOf(view)
	link := "up"
	if view.CutOff {
		link = "down"
	}
	return []any{
		"role", "slave", "master_host", host, "master_port", port, "master_link_status", link, "master_sync_in_progress", 0,
		"slave_repl_offset", 0, "slave_read_only", 0, "connected_slaves", 0,
	}
}

// liveReplicas returns how many replicas of each key of the namespace are alive, and at least 1. Libraries pass connected_slaves to WAIT,
// so a replica that is down must not count, whichever key they have written.
func (c *call) liveReplicas() int {
	t := c.cfg.Topology()
	ns := t.Namespace(c.namespace)
	down := map[uint64]bool{}
	for i := range t.Nodes {
		if id := t.Nodes[i].Incarnation; !c.cfg.Alive(id) {
			down[id] = true
		}
	}
	if ns == nil || !t.Formed() || len(down) == 0 {
		return c.replicas()
	}
	least := ns.N
	for _, vnode := range t.VnodesOf(ns) {
		live := 0
		for _, slot := range t.Slots(vnode, ns.N) {
			if !down[slot.Read] {
				live++
			}
		}
		least = min(least, live)
	}
	return max(least, 1)
}
