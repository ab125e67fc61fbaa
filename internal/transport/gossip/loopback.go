package gossip

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
)

// Debian and Ubuntu give a machine's own name the address 127.0.1.1 in /etc/hosts. Members tell each other addresses, not names,
// so a process that advertised this one would make the others probe themselves. Once a seed is on another machine, such a process
// advertises the address from which its machine sends to that seed.

// hostOf returns the host of host:port, or "".
func hostOf(address string) string {
	host, _, _ := net.SplitHostPort(address)
	return host
}

func isLoopback(host string) bool {
	ip, err := netip.ParseAddr(host)
	return err == nil && ip.IsLoopback()
}

// reachableHost returns the address to advertise instead of a loopback address, or "" if no seed is known to be on another machine.
// It returns present if that is a possible result, so that a machine on several networks does not change between them. The result
// is a loopback address if the process listens only there.
func (c Config) reachableHost(ctx context.Context, bind net.IP, present string) (host string) {
	ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
	defer cancel()
	for _, seed := range c.Seeds() {
		for _, address := range c.resolve(ctx, seed) {
			if isLoopback(hostOf(address)) {
				continue
			}
			if !bind.IsUnspecified() {
				return bind.String()
			}
			conn, err := net.Dial("udp", address) // this sends nothing: the system only chooses the route
			if err != nil {
				continue
			}
			source := conn.LocalAddr().(*net.UDPAddr).IP.String()
			conn.Close()
			if present == "" || source == present {
				return source
			}
			if host == "" {
				host = source
			}
		}
	}
	return host
}

// loopbackWarning says what follows if the name in advertise resolves to a loopback address, and reachableHost has returned host.
func loopbackWarning(advertise, host string) string {
	name := hostOf(advertise)
	if isLoopback(host) {
		return fmt.Sprintf("%s resolves to a loopback address, and gossip listens only there: other machines cannot reach it. "+
			"Give %[1]s the machine's address in /etc/hosts, or listen on 0.0.0.0", name)
	}
	return fmt.Sprintf("%s resolves to a loopback address, so gossip uses %s, from which this machine reaches the others. "+
		"To choose another address, give it to %[1]s in /etc/hosts", name, host)
}

// hostsFile looks up names without asking a name server.
var hostsFile = net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) { return nil, errors.ErrUnsupported }}

// CheckAddress returns a warning if /etc/hosts gives the name in advertise a loopback address while one of the others is on another
// machine, or "". All are host:port, as Bind, Advertise and Seeds of Config. Name servers are asked only about the others, and only
// if the name has such an address.
func CheckAddress(ctx context.Context, bind, advertise string, others []string) string {
	name := hostOf(advertise)
	if addresses, _ := hostsFile.LookupHost(ctx, name); net.ParseIP(name) != nil || !slices.ContainsFunc(addresses, isLoopback) {
		return ""
	}
	ip, err := resolveBind(bind)
	if err != nil {
		return ""
	}
	c := Config{Seeds: func() []string { return others }}.withDefaults()
	if host := c.reachableHost(ctx, ip.IP, ""); host != "" {
		return loopbackWarning(advertise, host)
	}
	return ""
}
