package redis

import (
	"context"
	"crypto/sha256"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/pubsub"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/roster"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/transport/port"
)

// Each node answers as a Sentinel would, so that clients in Sentinel mode need no load balancer. Any node could serve as their master. They
// get the first replica of their namespace's first partition that answers and is not slow, which is also the node that runs its rounds. The nodes need not
// agree, and nothing is promoted.

// sentinelTimeout is how long a replica may take to answer before it is passed over.
const sentinelTimeout = 500 * time.Millisecond

// sentinelView has the addresses of the replicas that answer, with the master first.
type sentinelView struct {
	addresses []string
	// cutOff is set if they are no majority. The client should then ask another node.
	cutOff bool
}

// look asks the replicas of a namespace.
func (s *Server) look(ctx context.Context, t *topology.Topology, ns *topology.Namespace) (v sentinelView) {
	ctx, cancel := context.WithTimeout(ctx, sentinelTimeout)
	defer cancel()
	replicas := topology.Convert(t.Proposers(ns, partition.HeadKey(nil)), func(s quorum.Slot) uint64 { return s.Read })
	slow := slices.DeleteFunc(slices.Clone(replicas), func(node uint64) bool { return !s.cfg.Slow(node) })
	replicas = append(slices.DeleteFunc(replicas, func(node uint64) bool { return slices.Contains(slow, node) }), slow...)
	ports, _ := s.cfg.Roster.Ask(ctx, &roster.Request{}, func(node uint64) bool { return slices.Contains(replicas, node) })
	answered := 0
	for i, node := range append(replicas, s.cfg.Roster.Self()) {
		if ports[node] != nil && i < len(replicas) {
			answered++
		}
		if address := ports[node].GetAddress(); address != "" && !slices.Contains(v.addresses, address) {
			v.addresses = append(v.addresses, address)
		}
	}
	v.cutOff = 2*answered <= len(replicas) || v.addresses == nil
	return v
}

// watchMasters renews the views every second, and as soon as the health of a node changes, until one of the contexts ends.
func (s *Server) watchMasters(ctx, work context.Context) {
	for tick := time.Tick(time.Second); ctx.Err() == nil && work.Err() == nil; {
		healthChanged := s.cfg.HealthChanged()
		s.renewViews(ctx)
		select {
		case <-tick:
		case <-healthChanged:
		case <-ctx.Done():
		}
	}
}

// renewViews renews the views that clients have asked for, and announces new masters.
func (s *Server) renewViews(ctx context.Context) {
	for id, before := range s.views.Range {
		t, old := s.cfg.Topology(), before.(sentinelView)
		ns := t.NamespaceByID(id.(uint32))
		if ns == nil {
			s.views.Delete(id)
			continue
		}
		v := s.look(ctx, t, ns)
		if v.cutOff {
			v.addresses = old.addresses
		}
		if s.views.Store(id, v); v.cutOff || old.addresses == nil || old.addresses[0] == v.addresses[0] {
			continue
		}
		for _, name := range t.Settings.MasterNames() {
			words := slices.Concat([]string{name}, hostAndPort(old.addresses[0]), hostAndPort(v.addresses[0]))
			s.cfg.Hub.Notify(&pubsub.Message{NamespaceId: ns.Lineage(), Channel: []byte("+switch-master"), Payload: []byte(strings.Join(words, " "))}, "")
		}
	}
}

func hostAndPort(address string) []string {
	host, port, _ := net.SplitHostPort(address) // the node has checked it
	return []string{host, port}
}

// describeServer returns an entry of SENTINEL MASTERS, REPLICAS or SENTINELS.
func describeServer(name, address, flags string, more ...any) engine.Map {
	at := hostAndPort(address)
	return append(engine.Map{"name", name, "ip", at[0], "port", at[1], "runid", runID(address), "flags", flags}, more...)
}

func runID(of ...any) string { return fmt.Sprintf("%.20x", sha256.Sum256(fmt.Append(nil, of...))) }

func sentinel(c *call) any {
	t, what := c.cfg.Topology(), strings.ToLower(string(c.args[1]))
	ns, names := t.Namespace(c.namespace), t.Settings.MasterNames()
	switch {
	case !slices.Contains([]string{"masters", "master", "get-master-addr-by-name", "sentinels", "replicas", "slaves"}, what):
		return unknownSubcommand(c.args)
	case what == "masters" != (len(c.args) == 2) || len(c.args) > 3:
		return wrongArity("sentinel|" + what)
	case ns == nil:
		return errorReply(topology.ErrNamespaceNotFound(c.namespace))
	case what != "masters" && !slices.Contains(names, string(c.args[2])):
		return engine.Errorf("ERR No such master with that name: use %s, or add yours with kvctl config set %s", strings.Join(names, " or "), topology.KeySentinelNames)
	}
	known, ok := c.views.Load(ns.ID)
	if !ok {
		known, _ = c.views.LoadOrStore(ns.ID, c.look(c.ctx, t, ns))
	}
	v := known.(sentinelView)
	if ns.IsCopy() && what != "masters" {
		return engine.Errorf("IDONTKNOW this cluster has the standby: ask a node of cluster %s", ns.Standby.Peer)
	} else if ns.IsCopy() || v.cutOff && what == "masters" { // some libraries turn to the next Sentinel only if they get no error
		return []any{}
	} else if v.cutOff {
		return engine.Error("IDONTKNOW this node reaches no majority of the replicas: ask another one")
	}
	master := func(name string) any {
		others := strconv.Itoa(len(v.addresses) - 1)
		return describeServer(name, v.addresses[0], "master", "role-reported", "master", "num-slaves", "0", "num-other-sentinels", others, "quorum", strconv.Itoa(ns.N/2+1))
	}
	switch what {
	case "masters":
		return topology.Convert(names, master)
	case "master":
		return master(string(c.args[2]))
	case "get-master-addr-by-name":
		return topology.Convert(hostAndPort(v.addresses[0]), func(word string) any { return word })
	case "sentinels":
		others := slices.DeleteFunc(slices.Clone(v.addresses), func(address string) bool { return address == c.cfg.Transport.Ports.Addresses[port.Redis] })
		return topology.Convert(others, func(address string) any { return describeServer(address, address, "sentinel") })
	}
	return []any{} // libraries then read from the master. They would refuse a replica whose ROLE is master
}

// role serves ROLE. There is no stream of replication, and so no offset in it.
func role(c *call) any {
	if c.isStandby() {
		return []any{"slave", "", 0, "connected", -1}
	}
	return []any{"master", -1, []any{}}
}

// isStandby reports whether the namespace is a standby. Load balancers and libraries then look for the master elsewhere.
func (c *conn) isStandby() bool {
	ns := c.cfg.Topology().Namespace(c.namespace)
	return ns != nil && ns.IsCopy()
}
