package antientropy

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvasirdb/kvasir/internal/node/storage"
)

type metrics struct {
	rounds, passes, failed, sent, received, foreign prometheus.Counter
}

func newMetrics(reg prometheus.Registerer, store *storage.Store) *metrics {
	counter := func(name, help string) prometheus.Counter {
		c := prometheus.NewCounter(prometheus.CounterOpts{Namespace: "kvasir", Subsystem: "repair", Name: name, Help: help})
		reg.MustRegister(c)
		return c
	}
	reg.MustRegister(
		prometheus.NewCounterFunc(prometheus.CounterOpts{
			Namespace: "kvasir", Subsystem: "repair", Name: "tree_read_bytes_total", Help: "Bytes of records that repair has read to hash them.",
		}, func() float64 { return float64(store.Trees.BytesRead()) }),
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Namespace: "kvasir", Subsystem: "repair", Name: "tree_leaves", Help: "Leaves of Merkle trees in memory.",
		}, func() float64 { return float64(store.Trees.Leaves()) }),
	)
	return &metrics{
		rounds:   counter("rounds_total", "Repair rounds that were completed."),
		passes:   counter("passes_total", "Comparisons of a vnode with all its replicas."),
		failed:   counter("failures_total", "Comparisons of two replicas that failed."),
		sent:     counter("sent_records_total", "Records that this node sent to replicas that lacked them."),
		received: counter("received_records_total", "Records that this node lacked and has fetched."),
		foreign:  counter("foreign_marks_total", "Vnodes that are marked for repair (dirty), and of which this node holds no replica."),
	}
}
