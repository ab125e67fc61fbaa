// Package feed is change data capture: it serves watches by merging the change logs of the replicas into one stream. As in CockroachDB's
// changefeeds, closed timestamps make a watermark (there, a resolved timestamp) possible, but here there is no leaseholder, so a quorum of
// logs must be closed. It keeps nothing for an absent consumer. Comments cite the rules of DESIGN.md.
package feed

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// Config configures a Service. Fields without a default are required.
type Config struct {
	Fence *replica.Fence
	Clock *replica.Clock
	Peers replica.Peers
	// Current, Preempt, Scan and FlushHeads are those of the coordinator.
	Current    func(ctx context.Context, ns *topology.Namespace, key []byte, fallback kvv1.Fallback) (record.Record, error)
	Preempt    func(ctx context.Context, ns *topology.Namespace, key []byte) error
	Scan       func(context.Context, *kvv1.ScanRequest) (*kvv1.ScanResponse, error)
	FlushHeads func(ctx context.Context, ns *topology.Namespace, vnode uint32) error
	// Refresh fetches a topology of at least this epoch from a peer, or from any node if peer is 0.
	Refresh func(ctx context.Context, epoch, peer uint64) error
	// Refuse returns why the node must not serve now, or nil.
	Refuse  func() error
	Metrics prometheus.Registerer
	// SharedReaderBytes bounds, for each namespace that is watched, the rows that are not closed yet, and the changes that are kept for its
	// watches. Default 32 MiB.
	SharedReaderBytes int
	// ExpiryBytes bounds the coming expiries that all watches remember. Each watch has an equal share, and as much again during a search.
	// Default 64 MiB.
	ExpiryBytes int
}

// Service implements kvv1.FeedServiceServer. It is safe for concurrent use.
type Service struct {
	kvv1.UnimplementedFeedServiceServer
	cfg     Config
	metrics metrics
	// catchUpSlots is a semaphore with one slot for each catch-up reader.
	catchUpSlots chan struct{}
	// searchSlots is one for the replicas that are searched for expiries.
	searchSlots chan struct{}
	// expiryWatches counts the watches that deliver expiries.
	expiryWatches atomic.Int64
	running       sync.WaitGroup // shared readers, tickets and searches
	mu            struct {
		sync.Mutex
		shared  map[sharedKey]*sharedReader
		watches map[*watch]struct{}
		// traced counts the watches of each log that deliver expiries.
		traced map[origin]int
	}
}

// maxWatches bounds the watches of a node, maxCatchUpReaders those among them that are catching up. Each of these holds some pages.
const maxWatches = 10_000

var maxCatchUpReaders = metamorphic.Limit("feed.maxCatchUpReaders", 16, 2)

// New returns a service. Close must be called.
func New(cfg Config) *Service {
	cfg.SharedReaderBytes = metamorphic.Limit("feed.SharedReaderBytes", cmp.Or(cfg.SharedReaderBytes, 32<<20), 64<<10)
	cfg.ExpiryBytes = metamorphic.Limit("feed.ExpiryBytes", cmp.Or(cfg.ExpiryBytes, 64<<20), 8<<10)
	s := &Service{cfg: cfg, catchUpSlots: make(chan struct{}, maxCatchUpReaders), searchSlots: make(chan struct{}, maxSearchedVnodes)}
	s.mu.shared, s.mu.watches, s.mu.traced = map[sharedKey]*sharedReader{}, map[*watch]struct{}{}, map[origin]int{}
	s.register(cfg.Metrics)
	return s
}

// Close waits until all goroutines have ended.
// REQUIRES: no watch is being served, and none follows.
func (s *Service) Close() { s.running.Wait() }

func (s *Service) now() hlc.Timestamp { return hlc.At(s.cfg.Clock.Now()) }

func (s *Service) since(t hlc.Timestamp) time.Duration { return s.now().Time().Sub(t.Time()) }
