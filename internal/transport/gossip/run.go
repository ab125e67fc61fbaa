package gossip

import (
	"fmt"
	"net"
	"slices"
	"strconv"

	"github.com/hashicorp/memberlist"
)

// run is the library at work under one address. It cannot change its address, so a new
// address needs a new run. To the others that looks like a restart of the process.
type run struct {
	list *memberlist.Memberlist
	// address is the host:port that the others are told.
	address string
}

// begin starts a run.
func (g *Gossip) begin(conf *memberlist.Config) error {
	conf.Transport = &transport{g.ports, g.stopping}
	conf.Events = g.table.restart()
	list, err := memberlist.Create(conf)
	if err != nil {
		return fmt.Errorf("cannot start gossip: %w", err)
	}
	g.run.Store(&run{list, list.LocalNode().Address()})
	g.conf = conf
	return nil
}

// follow starts a new run if the name that is advertised resolves to another address than before, as it
// does for a container that changes networks, or a host that is given another address. Otherwise
// the others would keep sending to the old address, which another process may have by now.
func (g *Gossip) follow() {
	now := g.run.Load()
	addresses := g.advertised()
	if len(addresses) == 0 {
		return
	}
	if g.unresolved {
		g.unresolved = false
		g.cfg.Logger.Info("the name that this process advertises resolves now", "advertise", g.cfg.Advertise, "address", addresses[0])
	}
	if slices.Contains(addresses, now.address) {
		return
	}
	g.cfg.Logger.Info("this process has a new address: gossip restarts", "was", now.address, "is", addresses[0])
	conf := *g.conf
	if host, port, err := net.SplitHostPort(addresses[0]); err == nil {
		conf.AdvertiseAddr = host
		conf.AdvertisePort, _ = strconv.Atoi(port)
	}
	if isLoopback(hostOf(now.address)) {
		// The processes of this machine still reach it at that address, so they would never give it up.
		_ = now.list.Leave(spreadTimeout) // after the timeout, most have been told
	}
	_ = now.list.Shutdown() // its transport does not fail
	if err := g.begin(&conf); err != nil {
		g.cfg.Logger.Warn("gossip cannot restart; retrying", "err", err)
	}
}

// advertised returns the addresses at which the process can be reached now, the one to
// advertise first; none if that is not known.
func (g *Gossip) advertised() []string {
	if g.cfg.Transport != nil {
		ip, port, err := g.cfg.Transport.FinalAdvertiseAddr("", 0)
		if err != nil {
			return nil
		}
		return []string{net.JoinHostPort(ip.String(), strconv.Itoa(port))}
	}
	host, _, err := net.SplitHostPort(g.cfg.Advertise)
	if err != nil || net.ParseIP(host) != nil {
		return nil
	}
	port := strconv.Itoa(g.conf.AdvertisePort)
	addresses := g.cfg.resolve(g.stopping, net.JoinHostPort(host, port))
	if len(addresses) == 0 || !isLoopback(hostOf(addresses[0])) {
		return addresses
	}
	present := hostOf(g.run.Load().address)
	reachable := g.cfg.reachableHost(g.stopping, net.ParseIP(g.conf.BindAddr), present)
	switch {
	case reachable == "" && isLoopback(present):
		return addresses
	case reachable == "":
		return nil // the names of the others may not resolve for a while
	case !g.warnedOfLoopback:
		g.warnedOfLoopback = true
		g.cfg.Logger.Warn(loopbackWarning(g.cfg.Advertise, reachable))
	}
	return []string{net.JoinHostPort(reachable, port)}
}
