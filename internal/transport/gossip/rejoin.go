package gossip

import (
	"context"
	"math/rand/v2"
	"net"
	"slices"
	"time"
)

// How many seeds are contacted in one round, one after the other: by a process that
// sees no other, and by one that does. The latter looks for members that were cut
// off for so long that both sides have forgotten each other.
const (
	seedsAlone   = 16
	seedsInGroup = 3
)

// resolveTimeout is how long the lookup of a seed's name is waited for. A longer one continues, and the next round finds
// its result.
const resolveTimeout = 2 * time.Second

// lookupRetryInterval is the time between two lookups of the name to advertise until it resolves.
const lookupRetryInterval = time.Second

// rejoin contacts seeds that are not known to be alive, until the loops end.
func (g *Gossip) rejoin() {
	warned := false
	for {
		g.follow()
		if g.unresolved {
			select {
			case <-g.stopping.Done():
				return
			case <-time.After(lookupRetryInterval):
			}
			continue
		}
		alone, reached := g.contactSeeds()
		if failed := alone && !reached; failed != warned {
			warned = failed
			if failed {
				g.cfg.Logger.Warn("gossip reaches no other process of the cluster; retrying")
			}
		}
		// The pause is random, so that processes that were started together do not stay in step.
		pause := rejoinInterval/2 + rand.N(rejoinInterval)
		select {
		case <-g.stopping.Done():
			return
		case <-time.After(pause):
		}
	}
}

// contactSeeds reports whether this process saw no other, and whether it reached a
// seed or had none to contact.
func (g *Gossip) contactSeeds() (alone, reached bool) {
	known := map[string]bool{}
	for _, m := range g.table.list() {
		// Its own entry keeps a process from joining itself.
		if m.Alive {
			known[m.Address] = true
		}
	}
	alone = len(known) <= 1
	limit := seedsInGroup
	if alone {
		limit = seedsAlone
	}
	seeds := slices.Clone(g.cfg.Seeds())
	rand.Shuffle(len(seeds), func(i, j int) { seeds[i], seeds[j] = seeds[j], seeds[i] })
	own := hostOf(g.run.Load().address)
	reached = true
	for _, seed := range seeds {
		for _, addr := range g.cfg.resolve(g.stopping, seed) {
			// A seed on this machine may be known by the address that this process advertises, too.
			if host, port, _ := net.SplitHostPort(addr); known[addr] || isLoopback(host) && known[net.JoinHostPort(own, port)] {
				continue
			}
			if limit == 0 || g.stopping.Err() != nil {
				return alone, reached
			}
			limit--
			// One that answers knows all the others.
			if _, err := g.run.Load().list.Join([]string{addr}); err == nil {
				return alone, true
			}
			reached = false
		}
	}
	return alone, reached
}

// resolve returns the addresses of a seed in the form in which members have theirs. The library
// could resolve names itself, but asks name servers for more than addresses.
func (c Config) resolve(ctx context.Context, seed string) []string {
	host, port, err := net.SplitHostPort(seed)
	if err != nil {
		c.Logger.Debug("bad seed", "seed", seed, "err", err)
		return nil
	}
	if ip := net.ParseIP(host); ip != nil {
		return []string{net.JoinHostPort(ip.String(), port)}
	}
	ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
	defer cancel()
	addrs, err := c.Lookup(ctx, host)
	if err != nil {
		c.Logger.Debug("seed cannot be resolved", "seed", seed, "err", err)
		return nil
	}
	for i, a := range addrs {
		addrs[i] = net.JoinHostPort(a, port)
	}
	return addrs
}
