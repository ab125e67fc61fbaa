package orchestrator

import (
	"strconv"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// clusterCollector exports how well the cluster can be served by the nodes that this orchestrator
// considers healthy. It computes the metrics for every scrape, and has none before the ring has
// formed.
type clusterCollector struct{ *Orchestrator }

// namedNamespaces is how many namespaces have series of their own: the oldest. The choice must be
// the same on all orchestrators, because alerts compare what several of them report about a
// namespace. The others are only counted.
const namedNamespaces = 100

var (
	nodeHealthyDesc = prometheus.NewDesc("kvasir_cluster_node_healthy", "1 for a registered node that this orchestrator considers healthy, else 0.", []string{"node", "incarnation"}, nil)
	degradedDesc    = prometheus.NewDesc("kvasir_cluster_degraded_vnodes", "Vnodes with fewer live replicas than the largest N.", nil, nil)
	shortDesc       = prometheus.NewDesc("kvasir_cluster_short_vnodes", "Vnodes with so few live voting replicas that a lost replica cannot be rebuilt. A rebuild needs N−q+1 replicas, where q is a majority.", nil, nil)
	unwritablesDesc = prometheus.NewDesc("kvasir_cluster_unwritable_namespaces", "Namespaces in which some vnodes cannot be written with the default W.", nil, nil)
	unreadablesDesc = prometheus.NewDesc("kvasir_cluster_unreadable_namespaces", "Namespaces in which some vnodes cannot be read with the default R.", nil, nil)
	unwritableDesc  = prometheus.NewDesc("kvasir_cluster_unwritable_vnodes", "Vnodes that have too few writable replicas for the namespace's default W. Reported for the 100 oldest namespaces.", []string{"namespace"}, nil)
	unreadableDesc  = prometheus.NewDesc("kvasir_cluster_unreadable_vnodes", "Vnodes that have too few readable replicas for the namespace's default R. Reported for the 100 oldest namespaces.", []string{"namespace"}, nil)
)

func (c clusterCollector) Describe(out chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{nodeHealthyDesc, degradedDesc, shortDesc, unwritablesDesc, unreadablesDesc, unwritableDesc, unreadableDesc} {
		out <- d
	}
}

func (c clusterCollector) Collect(out chan<- prometheus.Metric) {
	t := c.machine.topology()
	if t == nil || !t.Formed() {
		return
	}
	gauge := func(d *prometheus.Desc, value int, labels ...string) {
		out <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, float64(value), labels...)
	}
	healthy := make(map[uint64]bool, len(t.Nodes))
	for _, n := range t.Nodes {
		healthy[n.Incarnation] = c.health.healthy(n.Incarnation)
		gauge(nodeHealthyDesc, int(oneIf(healthy[n.Incarnation])), n.Name, strconv.FormatUint(n.Incarnation, 10))
	}
	up := func(incarnation uint64) bool { return healthy[incarnation] }
	gauge(degradedDesc, t.Degraded(up))
	gauge(shortDesc, t.ShortVnodes(up))
	evaluator := t.Evaluator(c.health.availabilities())
	unwritables, unreadables := 0, 0
	for i := range t.Namespaces {
		s := evaluator.Service(&t.Namespaces[i])
		unwritable := max(s.NotWritable, s.HeldUp)
		if unwritable > 0 {
			unwritables++
		}
		if s.NotReadable > 0 {
			unreadables++
		}
		if i < namedNamespaces {
			gauge(unwritableDesc, unwritable, t.Namespaces[i].Name)
			gauge(unreadableDesc, s.NotReadable, t.Namespaces[i].Name)
		}
	}
	gauge(unwritablesDesc, unwritables)
	gauge(unreadablesDesc, unreadables)
}

// registerGauge registers a gauge that is computed for every scrape.
func registerGauge(reg prometheus.Registerer, subsystem, name, help string, value func() float64) {
	reg.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{Namespace: "kvasir", Subsystem: subsystem, Name: name, Help: help}, value))
}

// oneIf returns the value of a gauge that says yes or no.
func oneIf(yes bool) float64 {
	if yes {
		return 1
	}
	return 0
}

// ofState makes a gauge of the agreed state. It is 0 before the cluster is founded.
func (o *Orchestrator) ofState(value func(*clusterstate.State) float64) func() float64 {
	return func() float64 {
		if s := o.machine.state.Load(); s != nil {
			return value(s)
		}
		return 0
	}
}

// describe registers the gauges of an orchestrator.
func (o *Orchestrator) describe(reg prometheus.Registerer) {
	gauge := func(name, help string, f func() float64) { registerGauge(reg, "orchestrator", name, help, f) }
	gauge("leader", "1 while this orchestrator is the leader.", func() float64 { return oneIf(o.leads()) })
	gauge("slow_disk_seconds", "Duration of a disk sync while the disk is persistently slow, otherwise 0.", func() float64 {
		disk := o.raft.Disk()
		return oneIf(disk.Chronic > 0) * disk.Delay.Seconds()
	})
	gauge("term", "Raft term.", func() float64 { return float64(o.raft.Status().Term) })
	gauge("applied_index", "Last entry of the Raft log that was applied.", func() float64 { return float64(o.raft.Status().Applied) })
	gauge("epoch", "Epoch (version number) of the agreed topology.", o.ofState(func(s *clusterstate.State) float64 { return float64(s.Topology.Epoch) }))
	gauge("nodes", "Registered nodes.", o.ofState(func(s *clusterstate.State) float64 { return float64(len(s.Topology.Nodes)) }))
	gauge("unhealthy_nodes", "Nodes that this orchestrator considers unhealthy.", o.ofState(func(s *clusterstate.State) float64 {
		return float64(len(s.Topology.NodesWhere(func(n *topology.Node) bool { return !o.health.healthy(n.Incarnation) })))
	}))
}

// describeRing registers the gauges of the agreed ring.
func (o *Orchestrator) describeRing(reg prometheus.Registerer) {
	gauge := func(name, help string, f func(*clusterstate.State) float64) {
		registerGauge(reg, "ring", name, help, o.ofState(f))
	}
	gauge("imbalance_ratio", "Slots of the node with the most slots, divided by the mean of the nodes that have slots; 1 is even, and 0 means that the ring has not formed.", func(s *clusterstate.State) float64 {
		return s.Topology.Imbalance()
	})
	gauge("losses", "Times that nodes were given up as lost although some vnodes had too few replicas left.", func(s *clusterstate.State) float64 {
		return float64(len(s.Losses))
	})
	gauge("last_loss_timestamp_seconds", "When nodes were last given up as lost with too few replicas left, in seconds since 1970; 0: never.", func(s *clusterstate.State) float64 {
		if n := len(s.Losses); n > 0 {
			return float64(s.Losses[n-1].AtMillis) / 1000
		}
		return 0
	})
	gauge("copies_in_sync", "Copies of vnodes on reporting nodes that are in sync.", func(s *clusterstate.State) float64 {
		inSync, _ := countCopies(s.Topology)
		return float64(inSync)
	})
	gauge("copies_out_of_sync", "Copies of vnodes on reporting nodes that are not in sync, of namespaces whose writes wait for them.", func(s *clusterstate.State) float64 {
		_, out := countCopies(s.Topology)
		return float64(out)
	})
	gauge("node_loss_does_not_fit", "1 while the other nodes lack the disk space to replace a node if it fails.", func(s *clusterstate.State) float64 {
		return oneIf(s.Condition(clusterstate.ConditionHeadroom) != "")
	})
	gauge("moves_left", "Moves of the current operation that are not finished.", func(s *clusterstate.State) float64 {
		if op := s.Active(); op != nil {
			return float64(op.Left())
		}
		return 0
	})
}
