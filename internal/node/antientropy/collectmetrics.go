package antientropy

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvasirdb/kvasir/internal/node/storage"
)

// collectMetrics count what collecting dead records has come to.
type collectMetrics struct {
	certificates, compactions prometheus.Counter
	void                      *prometheus.CounterVec
}

func newCollectMetrics(r prometheus.Registerer, store *storage.Store) collectMetrics {
	opts := func(name, help string) prometheus.CounterOpts {
		return prometheus.CounterOpts{Namespace: "kvasir", Subsystem: "collect", Name: name, Help: help}
	}
	m := collectMetrics{
		certificates: prometheus.NewCounter(opts("certificates_total", "Garbage collection certificates that this node has issued as the leader of a vnode. A certificate allows replicas to remove deleted records.")),
		compactions:  prometheus.NewCounter(opts("compactions_total", "Vnodes that were compacted because garbage collection removed much of their data.")),
		void:         prometheus.NewCounterVec(opts("void_rounds_total", "Rounds of garbage collection that ended without a certificate, by reason."), []string{"reason"}),
	}
	r.MustRegister(m.certificates, m.compactions, m.void,
		prometheus.NewCounterFunc(opts("removed_records_total", "Deleted and expired records that garbage collection removed from this node's disk."),
			func() float64 { return float64(store.Removals().Removed) }),
		prometheus.NewCounterFunc(opts("skipped_records_total", "Late repairs that delivered records which garbage collection had already removed."),
			func() float64 { return float64(store.Removals().Skipped) }))
	return m
}
