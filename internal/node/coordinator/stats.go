package coordinator

import (
	"sync"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/node/admission"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// window is how long a latency counts. Percentiles are over the last one to two windows.
const window = 30 * time.Second

// snapshotAge is how long rates and percentiles are reused: every orchestrator asks for them
// again and again, and merging histograms costs more than the rest of a node's status.
const snapshotAge = 2 * time.Second

// Stats keeps the rates and latencies of a coordinator's requests.
type Stats struct {
	classes [admission.Kinds]classStats
}

type classStats struct {
	mu            sync.Mutex
	total, errors uint64
	// current and previous are histograms of microseconds, in windows.
	current, previous *hdrhistogram.Histogram
	began             time.Time
	previousLen       time.Duration
	// latest was computed at latestAt.
	latest   Snapshot
	latestAt time.Time
}

// Snapshot has the figures of one class of requests.
type Snapshot struct {
	PerSecond     float64
	P50, P99      time.Duration
	Total, Errors uint64
}

func newStats() *Stats {
	s := &Stats{}
	for i := range s.classes {
		c := &s.classes[i]
		c.current, c.previous = newHistogram(), newHistogram()
		c.began = time.Now()
	}
	return s
}

// newHistogram covers 1 µs to a minute with two digits.
func newHistogram() *hdrhistogram.Histogram { return hdrhistogram.New(1, 60_000_000, 2) }

func (s *Stats) record(op admission.Kind, now time.Time, took time.Duration, err error) {
	c := &s.classes[op]
	c.mu.Lock()
	defer c.mu.Unlock()
	c.rotate(now)
	c.total++
	if err != nil {
		c.errors++
	}
	_ = c.current.RecordValue(min(max(took.Microseconds(), 1), 60_000_000)) // within range
}

// rotate starts a new window when the present one is over.
// REQUIRES: c.mu is held.
func (c *classStats) rotate(now time.Time) {
	if age := now.Sub(c.began); age >= window {
		c.current, c.previous = c.previous, c.current
		c.current.Reset()
		if c.previousLen = age; age >= 2*window {
			c.previous.Reset()
			c.previousLen = 0
		}
		c.began = now
	}
}

func (s *Stats) snapshot(op admission.Kind) Snapshot {
	c := &s.classes[op]
	c.mu.Lock()
	defer c.mu.Unlock()
	if now := time.Now(); now.Sub(c.latestAt) >= snapshotAge {
		c.rotate(now)
		both := newHistogram()
		both.Merge(c.current)
		both.Merge(c.previous)
		c.latest = Snapshot{
			PerSecond: float64(both.TotalCount()) / max((now.Sub(c.began)+c.previousLen).Seconds(), 1),
			P50:       time.Duration(both.ValueAtQuantile(50)) * time.Microsecond,
			P99:       time.Duration(both.ValueAtQuantile(99)) * time.Microsecond,
		}
		c.latestAt = now
	}
	c.latest.Total, c.latest.Errors = c.total, c.errors
	return c.latest
}

// refusalWindow is how long a refusal counts as recent, at least; at most twice as long.
const refusalWindow = 10 * time.Second

// refusals counts the requests that were refused because a bound was reached.
type refusals struct {
	prometheus.Counter
	mu                sync.Mutex
	current, previous int
	began             time.Time // of the current window
}

func (r *refusals) Inc() { r.Add(1) }

func (r *refusals) Add(n float64) {
	r.Counter.Add(n)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.rotate()
	r.current += int(n)
}

// recent returns how many requests were refused in the last one to two windows.
func (r *refusals) recent() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.rotate()
	return r.current + r.previous
}

// rotate starts a new window when the present one is over.
// REQUIRES: r.mu is held.
func (r *refusals) rotate() {
	now := time.Now()
	age := now.Sub(r.began)
	if age < refusalWindow {
		return
	}
	if r.previous = r.current; age >= 2*refusalWindow {
		r.previous = 0
	}
	r.current, r.began = 0, now
}

// Refused returns how many requests this node refused as overload in the last 10 to 20 s.
func (c *Coordinator) Refused() int { return c.metrics.refused.recent() }

// metrics are the coordinator's for Prometheus.
type metrics struct {
	requests *prometheus.HistogramVec
	// succeeded are those of requests with code OK, by operation.
	succeeded  [admission.Kinds]prometheus.Observer
	refused    *refusals
	notEnough  prometheus.Counter
	unknown    prometheus.Counter
	staleEpoch prometheus.Counter
	// belowPromise counts the writes that got a new version.
	belowPromise prometheus.Counter
	// overtaken counts the writes that got a new version since the key had a later one.
	overtaken prometheus.Counter
	repairs   prometheus.Counter
	hedged    prometheus.Counter
}

func newMetrics(reg prometheus.Registerer) *metrics {
	counter := func(name, help string) prometheus.Counter {
		c := prometheus.NewCounter(prometheus.CounterOpts{Namespace: "kvasir", Subsystem: "coordinator", Name: name, Help: help})
		reg.MustRegister(c)
		return c
	}
	m := &metrics{
		requests: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Namespace: "kvasir", Subsystem: "coordinator", Name: "request_duration_seconds",
			Help:    "Time from a client's request to its answer, by operation and result code.",
			Buckets: prometheus.ExponentialBuckets(0.0001, 2, 17),
		}, []string{"operation", "code"}),
		refused:      &refusals{Counter: counter("requests_refused_total", "Requests refused because a limit was reached.")},
		notEnough:    counter("not_enough_replicas_total", "Requests refused because too few replicas were live, or had disk space for the value."),
		unknown:      counter("outcome_unknown_total", "Writes with fewer acknowledgements than needed."),
		staleEpoch:   counter("stale_epochs_total", "Attempts that a replica refused because they were routed by an outdated topology (epoch)."),
		belowPromise: counter("below_promise_total", "Write attempts that a replica refused because it no longer accepts versions that old."),
		overtaken:    counter("overtaken_writes_total", "Writes that were sent again with a later version, since the key had one from a node whose clock is ahead."),
		repairs:      counter("read_repairs_total", "Reads that found stale replicas and repaired them."),
		hedged:       counter("hedged_reads_total", "Hedged reads: reads that asked one more replica because another was late."),
	}
	reg.MustRegister(m.requests)
	for op := range admission.Kinds {
		m.succeeded[op] = m.requests.WithLabelValues(op.String(), codes.OK.String())
	}
	return m
}

func (m *metrics) observe(op admission.Kind, took time.Duration, err error) {
	if err == nil {
		m.succeeded[op].Observe(took.Seconds())
		return
	}
	m.requests.WithLabelValues(op.String(), kverror.AsError(err).Code.String()).Observe(took.Seconds())
}

// roundMetrics are those of conditional namespaces.
type roundMetrics struct {
	// requests counts changes by what became of them.
	requests *prometheus.CounterVec
	// count is how many rounds a key needed until all changes of a batch had an outcome.
	count    prometheus.Histogram
	refusals *prometheus.CounterVec
	settled  *prometheus.CounterVec
	// transactions counts them by what became of them, ended the locks that somebody else had to end.
	transactions, ended           *prometheus.CounterVec
	failedFlushes, large, chained prometheus.Counter
	localReads                    prometheus.Counter
	crossBatches                  prometheus.Histogram
}

func newRoundMetrics(reg prometheus.Registerer) *roundMetrics {
	opts := func(name, help string) prometheus.CounterOpts {
		return prometheus.CounterOpts{Namespace: "kvasir", Subsystem: "conditional", Name: name, Help: help}
	}
	m := &roundMetrics{
		requests: prometheus.NewCounterVec(opts("requests_total", "Writes in conditional namespaces, by outcome."), []string{"outcome"}),
		count: prometheus.NewHistogram(prometheus.HistogramOpts{
			Namespace: "kvasir", Subsystem: "conditional", Name: "rounds", Help: "Consensus rounds that writes of a key needed. More than 1 means that other nodes wrote the key at the same time.",
			Buckets: []float64{1, 2, 3, 5, 10, 20, 50},
		}),
		refusals:     prometheus.NewCounterVec(opts("refusals_total", "Consensus rounds that had to start again, by reason: promise (another round was ahead), epoch (the topology changed), chain (a round that skipped the prepare phase failed) or stale_rows (this node lacked rows of a partition)."), []string{"why"}),
		settled:      prometheus.NewCounterVec(opts("settled_total", "Keys that were written again because no majority of the replicas had the same record, by who noticed: get or repair."), []string{"by"}),
		transactions: prometheus.NewCounterVec(opts("transactions_total", "Attempts of transactions, by outcome."), []string{"outcome"}),
		ended:        prometheus.NewCounterVec(opts("locks_ended_total", "Locks of transactions that another request had to resolve, by result: carried_out, removed, or recovered for the lock of a shard."), []string{"how"}),
		large:        prometheus.NewCounter(opts("large_programs_total", "Commands, scripts and transactions that were too large for one consensus round, and ran while their partition was locked.")),
		crossBatches: prometheus.NewHistogram(prometheus.HistogramOpts{
			Namespace: "kvasir", Subsystem: "conditional", Name: "cross_shard_batch_size", Buckets: prometheus.ExponentialBuckets(1, 4, 4),
			Help: "Commands, scripts and transactions that shared one transaction across shards, which this node has coordinated.",
		}),
		chained:       prometheus.NewCounter(opts("chained_rounds_total", "Consensus rounds that skipped the prepare phase, because they followed a round of the same node.")),
		localReads:    prometheus.NewCounter(opts("local_reads_total", "Redis commands and pipelines that the proposer has answered from its cache, without a round trip.")),
		failedFlushes: prometheus.NewCounter(opts("failed_flushes_total", "Failed background attempts to store the rows that a partition's head record holds. The head record keeps the rows.")),
	}
	reg.MustRegister(m.requests, m.count, m.refusals, m.settled, m.transactions, m.ended, m.failedFlushes, m.large, m.chained, m.localReads, m.crossBatches)
	return m
}
