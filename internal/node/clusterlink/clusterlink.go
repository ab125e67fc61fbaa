// Package clusterlink is asynchronous multi-master replication between clusters. Each cluster pulls the feeds of the others, and joins the
// records with the versions that they have (last write wins). Tombstones stay until they are stable in all clusters, as in Golding's
// timestamped anti-entropy (1992). Comments cite the rules of DESIGN.md.
package clusterlink

import (
	"context"
	"iter"
	"log/slog"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/antientropy"
	"github.com/kvasirdb/kvasir/internal/node/coordinator"
	"github.com/kvasirdb/kvasir/internal/node/feed"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// Config configures a Service. All fields are required.
type Config struct {
	Self        uint64
	Topology    func() *topology.Topology
	Clock       *replica.Clock
	Coordinator *coordinator.Coordinator
	Feed        *feed.Service
	Collector   *antientropy.Collector
	// Alive and Reachable are about the other nodes of this cluster: see package peers.
	Alive     func(node uint64) bool
	Reachable iter.Seq2[uint64, grpc.ClientConnInterface]
	Leader    adminv1.ControlServiceClient
	// Connect returns a client of this cluster. Dial opens connections to other clusters.
	Connect func(context.Context, ...client.Option) (*client.Client, error)
	Dial    rpc.Dialer
	Logger  *slog.Logger
	Metrics prometheus.Registerer
}

// Service does one node's part of all links, and serves other clusters. It is safe for concurrent use.
type Service struct {
	replicav1.UnimplementedClusterLinkServiceServer
	cfg     Config
	metrics metrics
	states  stateStore
	// supervised has a *adminv1.LinkStatus for the identifier of each link that this node supervises.
	supervised sync.Map
}

// New returns a service. Run does the work.
func New(cfg Config) *Service {
	s := &Service{cfg: cfg, metrics: newMetrics(cfg.Metrics)}
	s.states.topology = cfg.Topology
	return s
}

// assignInterval is how often a node checks which tasks are its own.
const assignInterval = 500 * time.Millisecond

// task is work that one node does for the cluster. It starts again if any of its fields changes.
type task struct {
	kind      taskKind
	namespace uint32
	term      uint64
	link      topology.Link // not for collecting
	share     int           // for pulling
}

type taskKind int

const (
	supervising taskKind = iota
	pulling
	collecting
)

// maxShares bounds how many nodes pull for a link.
const maxShares = 16

// sharesOf returns into how many shares a new link divides its keys. Fewer than one for each node make for larger batches.
func sharesOf(t *topology.Topology) int { return min((len(t.Members())+2)/3, maxShares) }

// tasks returns the tasks of this node. They follow from which nodes are alive, so two nodes may have the same for a while.
func (s *Service) tasks() map[task]bool {
	t := s.cfg.Topology()
	if len(t.Links) == 0 {
		return nil
	}
	own, members := map[task]bool{}, t.Members()
	assign := func(k task, turn uint64) {
		for i := range uint64(len(members)) {
			if n := members[(turn+i)%uint64(len(members))].Incarnation; s.cfg.Alive(n) {
				own[k] = n == s.cfg.Self
				return
			}
		}
	}
	for _, l := range t.Links {
		assign(task{supervising, l.NamespaceID, l.Term, l, 0}, uint64(l.NamespaceID))
		if t.WhyStopped(&l) != "" {
			continue
		}
		assign(task{kind: collecting, namespace: l.NamespaceID, term: l.Term}, uint64(l.NamespaceID))
		for share := 0; share < maxShares && l.Receives && !l.Paused; share++ {
			assign(task{pulling, l.NamespaceID, l.Term, l, share}, l.ID+uint64(share))
		}
	}
	return own
}

// Run does the tasks of this node until ctx ends.
func (s *Service) Run(ctx context.Context) error {
	defer s.states.close()
	var workers sync.WaitGroup
	defer workers.Wait()
	running := map[task]context.CancelFunc{}
	for tick := time.Tick(assignInterval); chans.Await(ctx, tick); {
		wanted := s.tasks()
		if wanted != nil && !s.states.connect(ctx, s.cfg.Connect) {
			continue
		}
		for k, stop := range running {
			if !wanted[k] {
				stop()
				delete(running, k)
			}
		}
		for k, own := range wanted {
			if own && running[k] == nil {
				ctx, stop := context.WithCancel(ctx)
				running[k] = stop
				workers.Go(func() { s.do(ctx, k) })
			}
		}
	}
	return nil
}

func (s *Service) do(ctx context.Context, k task) {
	switch k.kind {
	case supervising:
		s.supervise(ctx, &k.link)
	case pulling:
		s.pull(ctx, &k.link, k.share)
	case collecting:
		s.collect(ctx, k.namespace, k.term)
	}
}

func (s *Service) now() hlc.Timestamp { return hlc.At(s.cfg.Clock.Now()) }

// sleep reports false if ctx ends first.
func sleep(ctx context.Context, d time.Duration) bool { return chans.Await(ctx, time.After(d)) }
