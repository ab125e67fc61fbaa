// Package coordinator serves the requests of clients with Dynamo-style quorums and read repair (DeCandia et al., 2007), with CASPaxos in
// conditional namespaces, and with parallel commits for transactions. The files are named by protocol: read_, write_, paxos_, partition_,
// txn_, scan. It stores nothing: the replica of its own node is one peer among others. DESIGN.md describes how a request is served.
package coordinator

import (
	"cmp"
	"context"
	"math"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/fairqueue"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/node/admission"
	"github.com/kvasirdb/kvasir/internal/node/fairshare"
	"github.com/kvasirdb/kvasir/internal/node/pace"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/node/snapshot"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/node/usage"
	"github.com/kvasirdb/kvasir/internal/transport/access"
	"github.com/kvasirdb/kvasir/internal/transport/budget"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/slowlog"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// Config is what a coordinator works with.
type Config struct {
	Self  uint64
	Fence *replica.Fence
	Clock *replica.Clock
	Hints *replica.Hints
	Peers replica.Peers
	// Full returns the nodes that are known to have no disk space for new values, nil if there are none.
	Full func() map[uint64]bool
	// Slow reports whether the disk or the network of a node is much slower than those of most nodes. Default: never.
	Slow func(node uint64) bool
	// SlowSyncs returns a bound on how long the syncs of a node take while they are slow, and otherwise 0. Default: always 0.
	SlowSyncs func(node uint64) time.Duration
	// Refresh fetches a topology of at least this epoch from a peer, or from any node if peer is 0.
	Refresh func(ctx context.Context, epoch, peer uint64) error
	// Evict asks the orchestrators to evict a copy that writes wait for. It does not block,
	// and is called repeatedly.
	Evict func(Laggard)
	// BootClock is boottime.Now. Only namespaces with local reads need it.
	BootClock func() time.Duration
	// Refuse returns why the node must not serve now, or nil.
	Refuse func() error
	// Stalled returns for how long commits have been waiting for flushes or compactions, 0 if they are not.
	Stalled func() time.Duration
	// Reads returns how many reads of single keys this node's replica has served.
	Reads func() uint64
	// Stored returns the encoded record that this node's replica has of a key. May be nil.
	Stored func(namespace, vnode uint32, key []byte) ([]byte, error)
	// Sample is storage.Censuses.Sample. May be nil.
	Sample func(storage.Place, []partition.KeyRange, int64, [][]byte) (key []byte, keys int)
	// PartitionFull is as in replica.Config.
	PartitionFull func(p storage.Place, partition []byte) bool
	// Interpret runs the programs of Run, also those that other nodes pass on. May be nil.
	Interpret func(ctx context.Context, namespace string, program []byte, tx *Tx) (_ caspaxos.Verdict, reply []byte)
	// Budget, Pacer, Window, Usage and SlowLog are shared with other parts of the node. Default: ones of the coordinator's own.
	Budget  *budget.Budget
	Pacer   *pace.Pacer
	Window  *fairshare.Window
	Usage   *usage.Ledger
	SlowLog *slowlog.Log
	// Snapshots may be nil if no request asks for one.
	Snapshots *snapshot.Taker
	// Observer may be nil.
	Observer Observer
	// Size returns that of a namespace with a size limit, in the whole cluster. Only such namespaces need it.
	Size func(namespace uint32) uint64
	// Pool runs the requests that have to wait. May be nil.
	Pool *rpc.Pool
	// Metrics registers the coordinator's metrics.
	Metrics prometheus.Registerer
	// MemoryBytes is how much memory the process may use, or 0 if that is not known.
	MemoryBytes uint64
	// Cores is how many the process may use. Default 1.
	Cores float64
}

const (
	// requestTimeout bounds a request without a deadline.
	requestTimeout = 5 * time.Second
	// writeTimeout bounds how long a replica may take to acknowledge a write, even if the client no longer waits.
	writeTimeout = 5 * time.Second
	// slowRead is how long a read waits before it asks another replica regardless of the hedging budget.
	slowRead = 250 * time.Millisecond
	// maxInFlightBytes bounds the writes and repairs under way, and maxScans the scans that are served at once.
	maxInFlightBytes = 256 << 20
	maxScans         = 32
)

// Coordinator serves requests. It is safe for concurrent use.
type Coordinator struct {
	// Admission lets its requests in.
	Admission *admission.Controller

	cfg                               Config
	scans, partitionScans, largePages *semaphore.Weighted
	// writing is how many bytes of writes and repairs are under way.
	writing atomic.Int64
	bulk    *bulkWindow
	// background counts work that outlives its request.
	background sync.WaitGroup
	checks     *semaphore.Weighted // bounds the comparisons with slots beyond R
	coroutines coroutines
	latency    latencies
	// spare takes from the budget for asking another replica.
	spare              func() bool
	queues             keyQueues
	known              knownRegisters
	backlog            backlog
	resolved           resolvedTxns
	resolveBatcher     resolveBatcher
	cross              crossQueues
	confirmations      confirmations
	rounds             *roundMetrics
	hot, hotPartitions hotKeys
	vnodeLoads         vnodeLoads
	traces             traces
	// large lets one large program run at a time. Namespaces take turns.
	large   *fairqueue.Queue[uint32]
	stats   *Stats
	metrics *metrics
	// crowdedAt is the ballot of a round that has found the node crowded.
	crowdedAt atomic.Uint64
}

// New returns a coordinator. Close must be called.
func New(cfg Config) *Coordinator {
	if cfg.Window == nil {
		cfg.Window, cfg.Usage = fairshare.New(nil, cfg.Metrics), usage.New(cfg.Fence.Topology, cfg.Metrics)
		cfg.SlowLog = slowlog.New(cfg.Usage.NoteSlow)
	}
	if cfg.Slow == nil {
		cfg.Slow = func(uint64) bool { return false }
	}
	if cfg.SlowSyncs == nil {
		cfg.SlowSyncs = func(uint64) time.Duration { return 0 }
	}
	c := &Coordinator{
		cfg:            cfg,
		scans:          semaphore.NewWeighted(maxScans),
		partitionScans: semaphore.NewWeighted(maxScans),
		largePages:     semaphore.NewWeighted(maxLargePages),
		checks:         semaphore.NewWeighted(256),
		bulk:           newBulkWindow(max(int(math.Ceil(cfg.Cores)), 1), cfg.Reads),
		large:          fairqueue.New[uint32](fairqueue.Config{Capacity: 1}),
		stats:          newStats(),
		metrics:        newMetrics(cfg.Metrics),
	}
	c.spare = c.latency.spend
	c.traces.byID = map[uint64]*trace{}
	c.queues.waiting, c.queues.blocked, c.resolved.cleaning = map[namespacedKey][]*keyChange{}, map[namespacedKey]*lockWaiters{}, map[namespacedKey]bool{}
	c.queues.idle, c.backlog.bytes = map[namespacedKey]*run{}, map[namespacedKey]int64{}
	c.cross.byNamespace, c.cross.running, c.cross.refusing = map[uint32]*crossQueue{}, map[uint64]bool{}, map[uint32][]byte{}
	c.known.byKey, c.known.limit = map[namespacedKey]*knownRegister{}, usualKnownBytes
	c.rounds = newRoundMetrics(cfg.Metrics)
	cfg.Metrics.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Namespace: "kvasir", Subsystem: "conditional", Name: "cache_bytes", Help: "Memory used to cache the records and rows of this node's own consensus rounds.",
	}, func() float64 { return float64(c.CachedBytes()) }), prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Namespace: "kvasir", Subsystem: "coordinator", Name: "hottest_key_ratio", Help: "Share of the requested keys that the hottest key accounts for, over about the last ten seconds.",
	}, c.hot.hottest), prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Namespace: "kvasir", Subsystem: "partition", Name: "busiest_keys_per_second", Help: "Keys per second that this node is asked for in its busiest partition.",
	}, c.busiestPartition))
	c.Admission = admission.New(admission.Config{
		Topology: cfg.Fence.Topology, OnAdvance: cfg.Fence.OnAdvance, Refuse: cfg.Refuse, Stalled: cfg.Stalled, Size: cfg.Size,
		Refused: func(requests int) { c.metrics.refused.Add(float64(requests)) }, MaxQueuedBytes: int(c.inFlightLimit()),
		Budget: cmp.Or(cfg.Budget, admission.NewBudget(cfg.MemoryBytes)), Pacer: cmp.Or(cfg.Pacer, new(pace.Pacer)),
		Window: cfg.Window, Usage: cfg.Usage, SlowLog: cfg.SlowLog, Metrics: cfg.Metrics,
	})
	return c
}

// Close waits for the work that outlives its requests. That ends, because every call of a replica has a
// deadline.
// REQUIRES: no request is being served, and none follows.
func (c *Coordinator) Close() {
	c.background.Wait()
	c.sendConfirmations()
	c.coroutines.close()
}

// Stats returns the rates and latencies of requests. Deletes and batches count as puts.
func (c *Coordinator) Stats() (gets, puts, scans Snapshot) {
	return c.stats.snapshot(admission.Get), c.stats.snapshot(admission.Put), c.stats.snapshot(admission.Scan)
}

func (c *Coordinator) chance(p float64) bool { return p > 0 && rand.Float64() < p }

// Trace returns the timeline of a traced request, after waiting for its late replicas.
func (c *Coordinator) Trace(ctx context.Context, r *kvv1.TraceRequest) (*kvv1.TraceResponse, error) {
	tr := c.traces.get(r.GetTraceId())
	if tr == nil || !access.MaySee(ctx, tr.user) {
		return nil, kverror.Errorf(codes.NotFound, "TRACE_NOT_FOUND", "trace %x not found: this node keeps only the newest %d traces", r.GetTraceId(), maxTraces)
	}
	wait := min(time.Duration(r.GetWaitMs())*time.Millisecond, maxTraceWait)
	select {
	case <-tr.done:
	case <-ctx.Done():
	case <-time.After(wait):
	}
	events, complete := tr.snapshot()
	return &kvv1.TraceResponse{Events: events, Complete: complete}, nil
}

// InFlight is how much a coordinator is serving, and its bounds.
type InFlight struct {
	Requests, MaxRequests     int64
	Limit                     int64 // of requests, at present
	WriteBytes, MaxWriteBytes int64
}

// InFlight returns what is being served now.
func (c *Coordinator) InFlight() InFlight {
	return InFlight{
		Requests: c.Admission.Busy(), MaxRequests: admission.MaxRequests, Limit: c.Admission.Limit(),
		WriteBytes: c.writing.Load(), MaxWriteBytes: c.inFlightLimit(),
	}
}
