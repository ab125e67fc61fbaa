package secure

import (
	"context"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/transport/resolver"
)

// FindExposure finds out whether other machines can connect to a server without TLS, given its listener and the host:port at
// which others reach it. If so, it logs a warning, and Exposed returns true from then on.
//
// The warning is for people who run a cluster on several machines. Nobody needs it who tries Kvasir on one machine, be it
// on loopback or in containers.
func (s *TLS) FindExposure(ctx context.Context, l net.Listener, advertise string) {
	at, ok := l.Addr().(*net.TCPAddr) // the networks of simulations have other addresses
	if !ok || at.IP.IsLoopback() || s.config() != nil || isInDocker() && bridged(ownAddresses(), addressesOf(ctx, advertise)) {
		return
	}
	s.exposed.Store(true)
	s.logger.Warn("other machines can connect to this process without TLS, and read and change everything: set tls.cert, tls.key and tls.ca, or let only trusted machines reach it",
		"listen", at, "advertise", advertise)
}

// Exposed reports whether other machines can connect without TLS, as far as FindExposure knows.
func (s *TLS) Exposed() bool { return s.exposed.Load() }

func isInDocker() bool {
	_, err := os.Stat("/.dockerenv")
	return err == nil
}

// bridgePools are the networks that Docker divides among its bridges, unless it is configured otherwise. Other machines reach
// such addresses only through published ports. Networks that connect several machines have others.
var bridgePools = []netip.Prefix{netip.MustParsePrefix("172.16.0.0/12"), netip.MustParsePrefix("192.168.0.0/16")}

// bridged reports whether a container is reached by other containers of its machine only, given its own addresses and those
// that it advertises. A container that other machines reach advertises the address of its machine.
func bridged(own, advertised []netip.Addr) bool {
	return len(advertised) > 0 &&
		!slices.ContainsFunc(advertised, func(a netip.Addr) bool { return !a.IsLoopback() && !slices.Contains(own, a) }) &&
		!slices.ContainsFunc(own, func(a netip.Addr) bool {
			return !a.IsLoopback() && !a.IsLinkLocalUnicast() && !slices.ContainsFunc(bridgePools, func(p netip.Prefix) bool { return p.Contains(a) })
		})
}

// ownAddresses returns the addresses of the network interfaces.
func ownAddresses() (out []netip.Addr) {
	all, err := net.InterfaceAddrs()
	if err != nil {
		return nil
	}
	for _, a := range all {
		if p, err := netip.ParsePrefix(a.String()); err == nil {
			out = append(out, p.Addr().Unmap())
		}
	}
	return out
}

// lookupTimeout bounds how long the host that a process advertises is looked up.
const lookupTimeout = 30 * time.Second

// addressesOf returns the addresses of the host in a host:port, or none if it cannot be looked up.
func addressesOf(ctx context.Context, address string) (out []netip.Addr) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		return nil
	}
	found, err := resolver.Lookup(ctx, host)
	if err != nil {
		return nil
	}
	for _, a := range found {
		if ip, err := netip.ParseAddr(a); err == nil {
			out = append(out, ip.Unmap())
		}
	}
	return out
}
