// Package redis is the Redis gateway: it serves connections over RESP, the Redis serialization protocol, and plans how the engine runs
// their commands. It refuses a command that is atomic in Redis if the namespace cannot make it atomic. See DESIGN.md.
package redis

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/cluster"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/crossing"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/monitor"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/pubsub"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/roster"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/scriptshare"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/sentinel"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/tracking"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/redis/waiting"
	"github.com/kvasirdb/kvasir/internal/transport/access"
	"github.com/kvasirdb/kvasir/internal/transport/budget"
	"github.com/kvasirdb/kvasir/internal/transport/port"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/slowlog"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// Config is the configuration of a server. All fields are required.
type Config struct {
	// Crossings observes programs for a dry run of a conversion. It may be nil.
	Crossings *crossing.Sampler
	// Client returns a client of the cluster that may do everything, or nil while there is none yet.
	Client func() *client.Client
	// Reader belongs to that client, and may be used once Client has returned it. It stays empty on a reporting node.
	Reader *clientopt.Reader[client.Value]
	// Topology returns the topology in use.
	Topology func() *topology.Topology
	// Slow reports whether a node is much slower than most. HealthChanged returns a channel that is closed when that has changed, or a node
	// has died or come back.
	Slow          func(node uint64) bool
	HealthChanged func() <-chan struct{}
	// Alive reports whether a node is expected to answer.
	Alive func(node uint64) bool
	// SentinelAddress, ReplicaAddress and ClusterAddress are the host:port at which clients reach those ports. Each is "" if the node
	// lacks the port. The listener of Serve must also accept their connections.
	SentinelAddress, ReplicaAddress, ClusterAddress string
	// SharesReads is coordinator.Coordinator.SharesReads.
	SharesReads func(_ *topology.Namespace, key []byte) bool
	Local       LocalReader
	// Get serves the gets by which a program reads a snapshot.
	Get func(context.Context, *kvv1.GetRequest) (*kvv1.GetResponse, error)
	// ReadWhole is coordinator.Coordinator.ReadWhole.
	ReadWhole func(_ context.Context, _ *topology.Namespace, read func(snapshot uint64) error) error
	// Run has an Interpreter run a program within a Paxos round: see coordinator.Run.
	Run func(ctx context.Context, ns *topology.Namespace, keys [][]byte, program []byte, commands int, readOnly bool) ([]byte, *kvv1.Receipt, error)
	// Hold makes other writes of some keys wait for a moment: see coordinator.Hold.
	Hold func(ctx context.Context, namespace string, keys [][]byte, age *hlc.Timestamp) (release func())
	// AwaitThrottle is admission.Controller.AwaitThrottle.
	AwaitThrottle func(ctx context.Context, namespace uint32, keys, sizeBytes int) error
	// DeleteUpTo is that of the coordinator. LatestMillis returns a time of the cluster that no node's clock has passed.
	DeleteUpTo   func(ctx context.Context, namespace string, keys [][]byte, until hlc.Timestamp) error
	LatestMillis func() int64
	// Cursors has those of SCAN.
	Cursors *engine.Cursors
	// Lookups counts the hits and misses of this node.
	Lookups *engine.Lookups
	// Roster has the clients of all nodes.
	Roster *roster.Roster
	// Hub has the channels.
	Hub *pubsub.Hub
	// Scripts keeps and runs scripts.
	Scripts *scriptshare.Service
	// SlowLog gets the commands that were slow or aborted.
	SlowLog *slowlog.Log
	// Quota knows the namespaces with a size limit.
	Quota interface {
		Size(namespace uint32) uint64
		Evicted(namespace uint32) uint64
	}
	// Guard checks who may do what.
	Guard *access.Guard
	// Transport secures connections.
	Transport rpc.Transport
	// Pool runs the commands of pipelines.
	Pool    *rpc.Pool
	Logger  *slog.Logger
	Metrics prometheus.Registerer
	// MemoryBytes is how much memory the node may use, or 0 if that is not known.
	MemoryBytes uint64
	// Software is the version of Kvasir.
	Software string
	// Grace is how long a stop waits for commands.
	Grace time.Duration
}

// Server serves the clients of a listener.
type Server struct {
	cfg     Config
	gateway *rpc.Gateway
	started time.Time
	// most is how many clients there may be.
	most    int
	metrics metrics
	env     engine.Env
	// functions is sessionCommands.
	functions  map[string]func(*call) any
	lastID     atomic.Int64
	blocked    atomic.Int64 // clients that wait for replicas or keys
	sizes      budget.Sizes
	turns      *turns
	refusalLog *rate.Limiter
	waiters    waiting.Queues
	keyLocks   keyLocks
	feeds      feeds
	tracked    tracking.Table
	monitors   *monitor.Relay
	primaries  atomic.Pointer[primaries]
	watcher    *sentinel.Watcher
	slotMaps   *cluster.Watcher
	// sentinelHub has the subscribers of the Sentinel port.
	sentinelHub *pubsub.Hub
	// censuses has a *census for the identifiers of the namespaces that clients have asked about.
	censuses sync.Map
	// stopping ends when the server is told to stop, and work when the commands under way have to end.
	stopping, work context.Context
	conns          sync.WaitGroup
	mu             struct {
		sync.Mutex
		open map[net.Conn]struct{}
		// clients are the open ones after their handshakes.
		clients map[int64]*conn
	}
}

// New returns a server.
func New(cfg Config) *Server {
	s := &Server{cfg: cfg, gateway: cfg.Transport.NewGateway(), started: time.Now(), most: rpc.MaxGatewayConns(), metrics: newMetrics(cfg.Metrics), env: newEnv(&cfg), functions: sessionCommands()}
	s.mu.open, s.keyLocks.of = map[net.Conn]struct{}{}, map[string]*keyLock{}
	s.mu.clients = map[int64]*conn{}
	s.turns = newTurns(cfg.MemoryBytes)
	s.refusalLog = rate.NewLimiter(1, 10)
	s.feeds.of = map[uint32]*feed{}
	s.primaries.Store(&primaries{})
	s.watcher, s.sentinelHub = s.newWatcher(), newSentinelHub()
	s.slotMaps = s.newSlotWatcher()
	cfg.Hub.OnSignal(s.wake)
	cfg.Hub.OnRequest(unblockRequest, s.unblock)
	s.monitors = monitor.New(cfg.Hub, s.conns.Go)
	return s
}

// Serve serves clients until ctx ends, and returns when every command that has begun is answered.
func (s *Server) Serve(ctx context.Context, l net.Listener) error {
	work, end := context.WithCancel(context.Background())
	defer end()
	s.stopping, s.work = ctx, work
	l = s.cfg.Transport.Ports.Listen(port.Redis, l)
	abort := func() {
		end()
		s.eachConn(func(conn net.Conn) { conn.Close() })
	}
	defer s.sentinelHub.Close()
	defer s.conns.Wait()
	s.cfg.Roster.Serve(s.describePort)
	watching, endWatch := context.WithCancel(ctx)
	defer endWatch()
	s.conns.Go(func() { s.watcher.Run(watching) })
	if s.cfg.ClusterAddress != "" {
		s.conns.Go(func() { s.slotMaps.Run(watching) })
	}
	for _, task := range []func(context.Context){s.probe, s.watchRoles} {
		s.conns.Go(func() {
			for tick := time.Tick(waiting.ProbeInterval); ctx.Err() == nil && work.Err() == nil; {
				select {
				case <-tick:
					task(ctx)
				case <-ctx.Done():
				}
			}
		})
	}
	context.AfterFunc(ctx, func() {
		l.Close()
		s.eachConn(func(conn net.Conn) { _ = conn.SetReadDeadline(time.Now()) }) // so that it notices; it fails on a closed one
		time.AfterFunc(s.cfg.Grace, abort)
	})
	for pause := time.Millisecond; ; {
		conn, err := l.Accept()
		switch {
		case ctx.Err() != nil:
			if err == nil {
				conn.Close()
			}
			return nil
		case errors.Is(err, net.ErrClosed):
			abort()
			return fmt.Errorf("serve Redis clients: %w", err)
		case err != nil: // too many open files, for example
			s.cfg.Logger.Warn("cannot accept a Redis client", "err", err, "pause", pause)
			select {
			case <-ctx.Done():
			case <-time.After(pause):
			}
			pause = min(2*pause, time.Second)
			continue
		}
		pause = time.Millisecond
		s.conns.Go(func() { s.serveConn(conn) })
	}
}

// serveConn serves a connection.
func (s *Server) serveConn(raw net.Conn) {
	defer raw.Close()
	s.track(raw)
	defer s.untrack(raw)
	if s.stopping.Err() != nil { // the stop may have missed it
		return
	}
	transport, err := s.gateway.Handshake(raw)
	if err != nil {
		if errors.Is(err, rpc.ErrPlainText) {
			port.RefuseRedis(transport, "ERR this port wants TLS: connect with TLS, as redis-cli --tls does")
		}
		return
	}
	defer transport.Close()
	if accepted := port.Of(raw); accepted.Begin() {
		newConn(s, transport, accepted).serve()
	}
}

func (s *Server) track(conn net.Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.open[conn] = struct{}{}
	s.metrics.clients.Inc()
}

func (s *Server) untrack(conn net.Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.mu.open, conn)
	s.metrics.clients.Dec()
}

// enroll lets others find a client until the function is called.
func (s *Server) enroll(c *conn) (leave func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.clients[c.id] = c
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.mu.clients, c.id)
	}
}

// clients returns how many clients there are.
func (s *Server) clients() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.mu.open)
}

func (s *Server) eachConn(do func(net.Conn)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for conn := range s.mu.open {
		do(conn)
	}
}

// metrics are those of a server.
type metrics struct {
	clients            prometheus.Gauge
	commands, refusals *prometheus.CounterVec
	// stats has an entry for each command, and one for nil.
	stats map[*engine.Command]*commandStats
}

type commandStats struct {
	calls, nanos atomic.Int64
	latencies    latencyHistogram
	counter      func() prometheus.Counter
}

func newMetrics(reg prometheus.Registerer) metrics {
	m := metrics{
		clients: prometheus.NewGauge(prometheus.GaugeOpts{
			Namespace: "kvasir", Subsystem: "redis", Name: "clients", Help: "Connections of Redis clients.",
		}),
		commands: prometheus.NewCounterVec(prometheus.CounterOpts{
			Namespace: "kvasir", Subsystem: "redis", Name: "commands_total", Help: "Commands of Redis clients, by name.",
		}, []string{"command"}),
		refusals: prometheus.NewCounterVec(prometheus.CounterOpts{
			Namespace: "kvasir", Subsystem: "redis", Name: "refusals_total", Help: "Commands that Kvasir refused and Redis would have served, by the setting that limits them, or other.",
		}, []string{"limit"}),
	}
	for _, limit := range append(limitSettings, "other") { // so that the first refusal is an increase
		m.refusals.WithLabelValues(limit)
	}
	m.stats = map[*engine.Command]*commandStats{}
	for _, def := range slices.Concat(engine.Commands(), clusterCommands, []*engine.Command{nil}) {
		m.stats[def] = &commandStats{counter: sync.OnceValue(func() prometheus.Counter {
			return m.commands.WithLabelValues(cmp.Or(def, &engine.Command{Name: "unknown"}).Name)
		})}
	}
	reg.MustRegister(m.clients, m.commands, m.refusals)
	return m
}

// count counts a command, which is nil if it is unknown.
func (m *metrics) count(def *engine.Command, took time.Duration) {
	s := m.stats[def]
	s.calls.Add(1)
	s.nanos.Add(int64(took))
	s.latencies.add(took)
	s.counter().Inc()
}
