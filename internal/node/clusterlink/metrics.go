package clusterlink

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// metrics are by link and namespace. Only the node that supervises a link has its gauges.
type metrics struct {
	records, conflicts, copies            *prometheus.CounterVec
	up, behind, interrupted, limit, clock *prometheus.GaugeVec
}

func newMetrics(r prometheus.Registerer) metrics {
	labels := []string{"link", "namespace"}
	counter := func(name, help string) *prometheus.CounterVec {
		v := prometheus.NewCounterVec(prometheus.CounterOpts{Namespace: "kvasir", Subsystem: "link", Name: name, Help: help}, labels)
		r.MustRegister(v)
		return v
	}
	gauge := func(name, help string) *prometheus.GaugeVec {
		v := prometheus.NewGaugeVec(prometheus.GaugeOpts{Namespace: "kvasir", Subsystem: "link", Name: name, Help: help}, labels)
		r.MustRegister(v)
		return v
	}
	return metrics{
		records:     counter("records_total", "Records that have come from a linked cluster."),
		conflicts:   counter("conflicts_total", "Writes of a linked cluster that have lost against concurrent writes of this cluster."),
		copies:      counter("copies_total", "Full copies of a share of the keys, made because the feed of a linked cluster lacked the changes that were needed."),
		up:          gauge("up", "1 while a link with another cluster is running or copying, else 0."),
		behind:      gauge("behind_seconds", "How far this cluster is behind a linked one."),
		interrupted: gauge("interrupted_seconds", "For how long a link has been cut, paused or stalled."),
		limit:       gauge("max_age_seconds", "How long a link may be interrupted before it stops (the setting max_link_age)."),
		clock:       gauge("clock_ahead_seconds", "How far the clock of a linked cluster is ahead."),
	}
}

// begin shows the counters of a link at zero. Prometheus would see no increase in a series that appears with its first count.
func (m metrics) begin(l *topology.Link) {
	for _, c := range []*prometheus.CounterVec{m.records, m.conflicts, m.copies} {
		c.WithLabelValues(l.Name, l.Namespace)
	}
}

func (m metrics) show(l *topology.Link, status *adminv1.LinkStatus, limit, clockAhead time.Duration) {
	up := 0.0
	if works(status) {
		up = 1
	}
	m.up.WithLabelValues(l.Name, l.Namespace).Set(up)
	m.behind.WithLabelValues(l.Name, l.Namespace).Set(float64(status.GetBehindMs()) / 1000)
	m.interrupted.WithLabelValues(l.Name, l.Namespace).Set(float64(status.GetInterruptedMs()) / 1000)
	m.limit.WithLabelValues(l.Name, l.Namespace).Set(limit.Seconds())
	m.clock.WithLabelValues(l.Name, l.Namespace).Set(clockAhead.Seconds())
}

func (m metrics) hide(l *topology.Link) {
	for _, g := range []*prometheus.GaugeVec{m.up, m.behind, m.interrupted, m.limit, m.clock} {
		g.DeleteLabelValues(l.Name, l.Namespace)
	}
}
