package peers

import (
	"time"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/slowness"
	"github.com/kvasirdb/kvasir/internal/transport/gossip"
)

// Each node announces how slow it is, and all nodes draw the same conclusion from these levels. If each one judged its peers by itself, two
// could choose different proposers for a partition, whose rounds would refuse each other.

// findSlow compares the levels that nodes have announced.
func (r *selfReports) findSlow(nodes map[uint64]gossip.Meta) {
	var disks, networks []slowness.Level
	for _, m := range nodes {
		disks, networks = append(disks, m.Disk), append(networks, m.Network)
	}
	usualDisk := slowness.Median(disks)
	r.usualNetwork = slowness.Median(networks)
	r.slow, r.slowDisks = map[uint64]bool{}, map[uint64]slowness.Level{}
	for node, m := range nodes {
		if m.Disk > 0 {
			r.slowDisks[node] = m.Disk
		}
		if m.Disk.IsOutlier(usualDisk) || m.Network.IsOutlier(r.usualNetwork) {
			r.slow[node] = true
		}
	}
}

// Slow reports whether the disk or the network of a node, which may be this one, is much slower than those of most nodes. Such a node is
// still alive: it gets writes, and is asked when others fail.
func (p *Links) Slow(node uint64) bool {
	r := p.reports.Load()
	return r != nil && r.slow[node] && !p.cfg.NoneIsSlow && !mutant.On("slow-node-not-avoided")
}

// SlowSyncs returns a bound on how long the syncs of a node take while they are slow, even if those of all nodes are. Otherwise it returns 0.
func (p *Links) SlowSyncs(node uint64) time.Duration {
	if r := p.reports.Load(); r != nil {
		return r.slowDisks[node].Limit()
	}
	return 0
}

// UsualNetwork returns the level of most nodes' networks.
func (p *Links) UsualNetwork() slowness.Level {
	if r := p.reports.Load(); r != nil {
		return r.usualNetwork
	}
	return 0
}

// SampleRoundTrips returns how long round trips have taken since the last call, for each node that answers on its link. It is for one caller.
func (p *Links) SampleRoundTrips(yield func(node uint64, roundTrip time.Duration) bool) {
	for node, l := range p.open {
		if roundTrip := l.SampleRoundTrips(); l.Up() && !yield(node, roundTrip) {
			return
		}
	}
}
