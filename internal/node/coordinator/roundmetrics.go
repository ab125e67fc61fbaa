package coordinator

import "github.com/prometheus/client_golang/prometheus"

// roundMetrics are those of conditional namespaces.
type roundMetrics struct {
	// requests counts changes by what became of them.
	requests *prometheus.CounterVec
	// count is how many rounds a key needed until all changes that had joined had an outcome.
	count    prometheus.Histogram
	refusals *prometheus.CounterVec
	settled  *prometheus.CounterVec
	// transactions counts them by what became of them, ended the locks that somebody else had to end.
	transactions, ended *prometheus.CounterVec
}

func newRoundMetrics(reg prometheus.Registerer) *roundMetrics {
	opts := func(name, help string) prometheus.CounterOpts {
		return prometheus.CounterOpts{Namespace: "kvasir", Subsystem: "conditional", Name: name, Help: help}
	}
	m := &roundMetrics{
		requests: prometheus.NewCounterVec(opts("requests_total", "Writes in conditional namespaces, by outcome."), []string{"outcome"}),
		count: prometheus.NewHistogram(prometheus.HistogramOpts{
			Namespace: "kvasir", Subsystem: "conditional", Name: "rounds", Help: "Rounds that writes of a key needed. More than 1 means that other nodes wrote the key at the same time.",
			Buckets: []float64{1, 2, 3, 5, 10, 20, 50},
		}),
		refusals:     prometheus.NewCounterVec(opts("refusals_total", "Rounds that had to begin again, by reason: promise (another round was ahead) or epoch (the topology changed)."), []string{"why"}),
		settled:      prometheus.NewCounterVec(opts("settled_total", "Keys that were written again because no majority of the replicas had the same record, by who noticed: get or repair."), []string{"by"}),
		transactions: prometheus.NewCounterVec(opts("transactions_total", "Attempts of transactions, by outcome."), []string{"outcome"}),
		ended:        prometheus.NewCounterVec(opts("locks_ended_total", "Locks of transactions that another request had to end, by how: carried_out or removed."), []string{"how"}),
	}
	reg.MustRegister(m.requests, m.count, m.refusals, m.settled, m.transactions, m.ended)
	return m
}
