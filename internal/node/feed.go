package node

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvasirdb/kvasir/internal/node/feed"
	"github.com/kvasirdb/kvasir/internal/node/replica"
)

// newFeed creates what keeps the logs of changes, and what serves watches.
func (n *Node) newFeed() {
	n.logKeeper = replica.NewLogKeeper(n.replica)
	n.feed = feed.New(feed.Config{
		Fence: n.fence, Clock: n.clock, Peers: n.peers, Current: n.coordinator.Current, Scan: n.coordinator.Scan,
		Refresh: n.refreshFrom, Refuse: n.refuseClients, Metrics: n.registry,
	})
	opts := func(name, help string) prometheus.Opts {
		return prometheus.Opts{Namespace: "kvasir", Subsystem: "feed", Name: name, Help: help}
	}
	n.registry.MustRegister(
		prometheus.NewGaugeFunc(prometheus.GaugeOpts(opts("log_bytes", "Space that the logs of changes take on the disk.")), func() float64 {
			bytes, _ := n.logKeeper.Use()
			return float64(bytes)
		}),
		prometheus.NewGaugeFunc(prometheus.GaugeOpts(opts("log_oldest_seconds", "Age of the oldest change in the logs.")), func() float64 {
			_, oldest := n.logKeeper.Use()
			return oldest.Seconds()
		}),
		prometheus.NewCounterFunc(prometheus.CounterOpts(opts("refused_writes_total", "Writes that had to get a new version, because they came when their time was closed.")), func() float64 {
			return float64(n.replica.RefusedClosed())
		}),
	)
}
