package node

import (
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
)

// visitUsage calls visit for each place that the node holds and has records in, with the approximate
// size. It ends early when the node stops.
func (n *Node) visitUsage(visit func(storage.Place, storage.Use)) error {
	t := n.fence.Topology()
	held, err := n.store.Held()
	for _, p := range held {
		if chans.IsClosed(n.stopping) {
			return nil
		}
		if ns := t.NamespaceByID(p.Namespace); ns != nil && t.Holds(n.id.Incarnation, p.Vnode, ns) {
			visit(p, n.store.Use(p))
		}
	}
	return err
}

// usageCollector provides metrics of what a node holds. It counts for each scrape. If a node has records in so
// many places that counting takes long, a scrape gets the last result.
type usageCollector struct {
	*Node
	ask chan struct{} // signalled to start a count
	mu  struct {
		sync.Mutex
		sum storage.Use
		// counted is closed when the next count has ended, and replaced.
		counted chan struct{}
		// again is when the next count may begin.
		again time.Time
	}
}

// registerUsageMetrics registers metrics of what the node holds, and starts the goroutine that counts.
func (n *Node) registerUsageMetrics() {
	c := &usageCollector{Node: n, ask: make(chan struct{}, 1)}
	c.mu.counted = make(chan struct{})
	n.registry.MustRegister(c)
	n.workers.Go(c.run)
}

const (
	// countTimeout is how long a scrape waits for a count.
	countTimeout = 2 * time.Second
	// countShare says how long the result of a slow count is used: this many times as long as the count took.
	countShare = 20
)

var (
	slotsDesc   = prometheus.NewDesc("kvasir_node_slots", "Vnode slots of this node.", nil, nil)
	recordsDesc = prometheus.NewDesc("kvasir_node_records", "Approximate number of records in the vnodes that this node holds, including tombstones.", nil, nil)
	bytesDesc   = prometheus.NewDesc("kvasir_node_data_bytes", "Approximate bytes of keys and records in the vnodes that this node holds.", nil, nil)
)

func (c *usageCollector) Describe(out chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{slotsDesc, recordsDesc, bytesDesc} {
		out <- d
	}
}

func (c *usageCollector) Collect(out chan<- prometheus.Metric) {
	sum := c.newest()
	slots := c.fence.Topology().SlotCounts(quorum.MaxN)[c.id.Incarnation]
	for desc, value := range map[*prometheus.Desc]float64{slotsDesc: float64(slots), recordsDesc: float64(sum.Records), bytesDesc: float64(sum.Bytes)} {
		out <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, value)
	}
}

// newest returns the result of a new count, or of the last one if counting takes long.
func (c *usageCollector) newest() storage.Use {
	c.mu.Lock()
	counted, due := c.mu.counted, !time.Now().Before(c.mu.again)
	c.mu.Unlock()
	if due {
		chans.Signal(c.ask)
		select {
		case <-counted:
		case <-time.After(countTimeout):
		case <-c.stopping:
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.sum
}

func (c *usageCollector) run() {
	for {
		select {
		case <-c.stopping:
			return
		case <-c.ask:
			c.count()
		}
	}
}

func (c *usageCollector) count() {
	var sum storage.Use
	began := time.Now()
	err := c.visitUsage(func(_ storage.Place, u storage.Use) {
		sum.Records += u.Records
		sum.Bytes += u.Bytes
	})
	if err != nil {
		c.cfg.Logger.Warn("cannot count what this node holds", "err", err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if took := time.Since(began); took > countTimeout/20 {
		c.mu.again = time.Now().Add(countShare * took)
	}
	c.mu.sum = sum
	close(c.mu.counted)
	c.mu.counted = make(chan struct{})
}
