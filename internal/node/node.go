// Package node is the process that holds records. It opens the data directory, registers with the
// orchestrators, and connects the packages below it to each other and to a server. How records and the cluster are
// handled is decided in those packages.
package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/memberlist"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/space"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/gateway/redis"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/pubsub"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/roster"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/scriptshare"
	"github.com/kvasirdb/kvasir/internal/node/admission"
	"github.com/kvasirdb/kvasir/internal/node/antientropy"
	"github.com/kvasirdb/kvasir/internal/node/backupjob"
	"github.com/kvasirdb/kvasir/internal/node/clusterlink"
	"github.com/kvasirdb/kvasir/internal/node/coordinator"
	"github.com/kvasirdb/kvasir/internal/node/copier"
	"github.com/kvasirdb/kvasir/internal/node/fairshare"
	"github.com/kvasirdb/kvasir/internal/node/feed"
	"github.com/kvasirdb/kvasir/internal/node/handoff"
	"github.com/kvasirdb/kvasir/internal/node/pace"
	"github.com/kvasirdb/kvasir/internal/node/partitionsize"
	"github.com/kvasirdb/kvasir/internal/node/peers"
	"github.com/kvasirdb/kvasir/internal/node/procstat"
	"github.com/kvasirdb/kvasir/internal/node/quota"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/node/reporting"
	"github.com/kvasirdb/kvasir/internal/node/scrub"
	"github.com/kvasirdb/kvasir/internal/node/slownode"
	"github.com/kvasirdb/kvasir/internal/node/snapshot"
	"github.com/kvasirdb/kvasir/internal/node/stalecopy"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/node/sweeper"
	"github.com/kvasirdb/kvasir/internal/node/topocache"
	"github.com/kvasirdb/kvasir/internal/node/usage"
	"github.com/kvasirdb/kvasir/internal/redis/script"
	"github.com/kvasirdb/kvasir/internal/sys/boottime"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/sys/masterkey"
	"github.com/kvasirdb/kvasir/internal/transport/access"
	"github.com/kvasirdb/kvasir/internal/transport/admin"
	"github.com/kvasirdb/kvasir/internal/transport/atrest"
	"github.com/kvasirdb/kvasir/internal/transport/gossip"
	"github.com/kvasirdb/kvasir/internal/transport/port"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/slowlog"
	"github.com/kvasirdb/kvasir/internal/transport/witness"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// Node is a running node.
type Node struct {
	// What it was started with. processHash is that of cfg.
	cfg         Config
	processHash uint64
	started     time.Time
	transport   rpc.Transport
	registry    *prometheus.Registry

	// Its ports.
	listener, adminListener net.Listener
	gateways                gateways
	server                  *grpc.Server
	health                  *health.Server

	// The data directory. seal and directory are as they were on disk when the node started.
	store       *storage.Store
	id          identity
	seal        *adminv1.Seal // or nil
	directory   stalecopy.DirectoryState
	hints       *replica.Hints
	assignments *handoff.Assignments
	scrubber    *scrub.Scrubber
	partitions  *partitionsize.Monitor
	sweeper     *sweeper.Sweeper
	quota       *quota.Monitor
	interpreter *redis.Interpreter
	// copyGuard finds out whether this directory is an old copy, and positions is a witness for those of other nodes.
	copyGuard *stalecopy.Guard
	positions *witness.Keeper
	// namespaces are those of the topology when the records of dropped ones were last deleted.
	namespaces []uint32

	// The cluster: what was agreed, by which clock, and who may ask for what.
	registrar  *registrar
	fence      *replica.Fence
	clock      *replica.Clock
	topologies *topocache.Cache
	leader     leaderConn
	guard      *access.Guard
	// wrongEpoch is the epoch for which the disk had another topology than the cluster agreed on, or 0.
	wrongEpoch uint64

	// The other nodes.
	gossip  *gossip.Gossip
	peers   *peers.Links
	pool    *rpc.Pool
	hub     *pubsub.Hub
	scripts *scriptshare.Service
	// hasUserCertLinks is set while there may be connections to other nodes that were made with the certificate of a user.
	hasUserCertLinks atomic.Bool
	watched          struct {
		sync.Mutex
		changed chan struct{} // closed and replaced when the health of a peer changes
		health  map[uint64]peerHealth
	}

	// What serves requests, and what keeps replicas equal and complete.
	replica     *replica.Replica
	coordinator *coordinator.Coordinator
	images      *snapshot.Images
	snapshots   *snapshot.Taker
	feed        *feed.Service
	logKeeper   *replica.LogKeeper
	links       *clusterlink.Service
	copier      *copier.Service
	leases      *reporting.Leases
	replayer    *handoff.Replayer
	repairer    *antientropy.Repairer
	collector   *antientropy.Collector
	filler      *handoff.Filler
	copies      *handoff.CopyCompleter

	// How namespaces and background jobs share it.
	pacer pace.Pacer
	// masterKeys are what the key's source had at the start.
	masterKeys masterkey.Keys
	keyKeeper  *atrest.Keeper
	window     *fairshare.Window
	usage      *usage.Ledger
	slowLog    *slowlog.Log

	// Its condition. built is set once every part above is there, removed is why the cluster no longer accepts the data
	// directory, and stalled is why the node serves nothing until its disk works again.
	built            atomic.Bool
	removed, stalled atomic.Pointer[string]
	// behind is what the node has missed and waits for before it reports that it is ready, or nil.
	// keepReason is why a node that was removed does not start over yet, or nil.
	behind, keepReason atomic.Pointer[string]
	disk               atomic.Pointer[space.Disk]
	process            *procstat.Sampler
	slow               *slownode.Monitor

	// Its end. stopping is closed when a stop begins. The goroutine that writes hints ends after the other workers.
	stopping, outdated chan struct{}
	markOutdated       func() // closes outdated
	stopOnce           sync.Once
	cancel, endHints   context.CancelFunc
	workers, hinting   sync.WaitGroup
}

// Start starts a node and returns when it serves. A node that has never been registered waits for an
// orchestrator first. Others start without one.
func Start(ctx context.Context, cfg Config) (*Node, error) {
	given := cfg
	cfg.Complete()
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if files := port.OpenFiles(); files < port.LeastOpenFiles {
		return nil, fmt.Errorf("the limit on open files is too low: it is %d, and a node needs at least %d; raise the hard limit (systemd: LimitNOFILE=, Docker: --ulimit nofile=, shell: ulimit -Hn)", files, port.LeastOpenFiles)
	}
	if cfg.Seams.FS == nil && cfg.DiskWaits != nil {
		cfg.Seams.FS = procstat.TimedFS{FS: vfs.Default, Waits: cfg.DiskWaits}
	}
	cfg.Seams.setDefaults()
	if cfg.Seams.ReadKeys == nil {
		cfg.Seams.ReadKeys = cfg.Encryption.Read
	}
	masterKeys, err := atrest.KeysFor(ctx, cfg.Seams.FS, cfg.DataDir, cfg.Seams.ReadKeys)
	if err != nil {
		return nil, err
	}
	security, err := cfg.TLS.Open(cfg.Logger, cfg.ReachedAt()...)
	if err != nil {
		return nil, err
	}
	n := &Node{
		cfg: cfg, masterKeys: masterKeys, processHash: cfg.hash(), transport: rpc.Transport{Dial: cfg.Seams.Dial, Identify: cfg.Seams.Identify, Security: security, Logger: cfg.Logger, LargeCalls: cfg.Background},
		started: time.Now(), stopping: make(chan struct{}), outdated: make(chan struct{}), registry: admin.NewRegistry(cfg.Software),
	}
	n.transport.Ports = cfg.ports()
	n.transport.Budget = admission.NewBudget(cfg.MemoryBytes)
	n.markOutdated = sync.OnceFunc(func() { close(n.outdated) })
	n.watched.changed = make(chan struct{})
	if cfg.ReadyWhen == readyWhenCaughtUp {
		n.behind.Store(new("it has not asked the other nodes yet"))
	}
	n.hasUserCertLinks.Store(n.transport.NotAProcess() != "")
	run, cancel := context.WithCancel(context.Background())
	n.cancel = cancel
	if cfg.Seams.Metrics != nil {
		cfg.Seams.Metrics(n.registry)
	}
	admin.RegisterTLS(n.registry, security)
	admin.RegisterPorts(n.registry, n.transport.Ports)
	cfg.AuditLog.Register(n.registry)
	n.workers.Go(func() { security.Watch(run) })
	if err := n.open(ctx, run); err != nil {
		if n.Stop(); err == errStartOver {
			return Start(ctx, given)
		}
		return nil, err
	}
	return n, nil
}

func (s *Seams) setDefaults() {
	if s.FS == nil {
		s.FS = vfs.Default
	}
	if s.Backups == nil {
		s.Backups = func(name string) (backup.Target, error) { return backup.OpenTarget(name, os.Getenv) }
	}
	if s.Listen == nil {
		s.Listen = rpc.Listen
	}
	if s.Dial == nil {
		s.Dial = rpc.NetDialer
	}
	if s.Gossip == nil {
		s.Gossip = func(string) (memberlist.Transport, error) { return nil, nil }
	}
	if s.WallClock == nil {
		s.WallClock = func() int64 { return time.Now().UnixMilli() }
	}
	if s.BootClock == nil {
		s.BootClock = boottime.Now
	}
}

// open creates the parts of the node in the order in which they need each other.
func (n *Node) open(ctx, run context.Context) error {
	var err error
	// Ports come first, so that the error of a busy one comes before anything is changed.
	if n.listener, err = n.cfg.Seams.Listen(n.cfg.Listen); err != nil {
		return err
	}
	if n.adminListener, err = n.cfg.Seams.Listen(n.cfg.AdminListen); err != nil {
		return err
	}
	if err := n.gateways.listen(&n.cfg); err != nil {
		return err
	}
	if err := n.openStore(); err != nil {
		return err
	}
	if err := n.awaitReservation(ctx); err != nil {
		return err
	}
	n.guard = access.New(access.Config{
		Topology: n.fence.Topology, Security: n.transport.Security, Logger: n.cfg.Logger, Metrics: n.registry, Audit: n.cfg.AuditLog,
		Refresh: func(ctx context.Context, epoch uint64) error { return n.topologies.Refresh(ctx, epoch) },
	})
	server := admin.Server{Registry: n.registry, Ready: n.readiness, Security: n.transport.Security, Ports: n.transport.Ports}
	if n.cfg.Console != nil {
		server.Console = n.cfg.Console(n.guard, n.transport)
	}
	if admin.HasTLS(n.cfg.AdminTLS, n.cfg.TLS) {
		server.Admit = n.guard.Admit
	}
	n.workers.Go(func() {
		if err := server.Serve(run, n.adminListener); err != nil {
			n.cfg.Fatal(err)
		}
	})
	n.workers.Go(func() { n.transport.Security.FindExposure(run, n.listener, n.cfg.Advertise) })
	registered, objection, err := n.registerAtStart(ctx)
	if err != nil {
		return err
	}
	n.keyKeeper = n.newKeyKeeper()
	if err := n.serve(run, registered, objection); err != nil {
		return err
	}
	return n.copyGuard.WaitUntilAsked(ctx)
}

// serve creates the parts that serve requests, and starts all goroutines. registered and objection are the result of the registration.
func (n *Node) serve(run context.Context, registered bool, objection string) error {
	cfg := &n.cfg
	n.clock = replica.NewClock(cfg.Seams.WallClock, n.store.Reserved(), n.store.ReserveClock, cfg.Logger)
	if cfg.Seams.CPU == nil {
		n.process = procstat.NewSampler(cfg.CPULimit)
	} else {
		n.process = procstat.NewSimulated(cfg.Seams.CPU)
	}
	n.topologies = n.topologyCache()
	n.topologies.WrongEpoch.Store(n.wrongEpoch)
	n.leader = leaderConn{dial: n.transport, addresses: n.topologies.Orchestrators}
	n.topologies.Adopted, n.topologies.Prepare, n.topologies.Cleanup = n.adopted, n.prepare, n.cleanup
	n.pool = rpc.NewPool()
	n.partitions = partitionsize.New(partitionsize.Config{Pacer: &n.pacer, Self: n.id.Incarnation, Store: n.store, Topology: n.fence.Topology, Logger: cfg.Logger, Metrics: n.registry})
	stalled := func() time.Duration { present, _ := n.store.Disk.Stalls(); return present }
	n.window, n.usage = fairshare.New(cfg.Background, n.registry), usage.New(n.fence.Topology, n.registry)
	n.slowLog = slowlog.New(n.usage.NoteSlow)
	n.images = n.newImages()
	n.replica = replica.New(replica.Config{
		Self: n.id.Incarnation, Pacer: &n.pacer, Store: n.store, Clock: n.clock, Fence: n.fence, Hints: n.hints, Logger: cfg.Logger,
		CatchUp: func(ctx context.Context, epoch uint64, address string) error {
			return n.topologies.Refresh(ctx, epoch, address)
		},
		Refuse: n.refuse, Load: n.load, Open: n.assignments.Open, Address: cfg.Advertise, Pool: n.pool, Cursor: n.serveCursor, Applied: n.topologies.Applied,
		Images: n.images, Window: n.window, PartitionFull: n.partitions.Full, Stalled: stalled, MaxStalledBytes: cfg.maxStalledBytes(),
		Relay: func(call *replicav1.Call, done func(*replicav1.RelayResult)) { n.coordinator.Relay(call, done) },
		Propose: func(epoch uint64, op *replicav1.Propose, done func(*replicav1.ProposeResult)) {
			n.coordinator.Propose(epoch, op, done)
		},
	})
	n.peers = peers.New(peers.Config{
		Self: n.id.Incarnation, Pacer: &n.pacer, Cluster: n.id.ClusterID, Address: cfg.Advertise, Clock: n.clock, Pool: n.pool, Cached: n.replica.ReadCached, Health: n.topologies.Observed,
		SlowChanged: n.detectHealthChanges, NoneIsSlow: cfg.Seams.NoneIsSlow,
		Link: rpc.LinkConfig{Transport: n.meteredTransport(), WallClock: cfg.Seams.WallClock}, Intercept: cfg.Seams.Intercept,
		Handle: func(ctx context.Context, _ time.Time, calls []*replicav1.Call, reply func(*replicav1.Reply)) func() {
			return n.replica.Handle(ctx, cfg.Advertise, calls, reply)
		},
	})
	n.slow = slownode.New(slownode.Config{
		IsNear: n.isInRegion, Syncs: n.store.Disk.SampleSyncs, RoundTrips: n.peers.SampleRoundTrips, Busy: n.process.Busy,
		Changed: n.announce, Logger: cfg.Logger,
	})
	n.hub = pubsub.New(pubsub.Config{Cluster: n.id.ClusterID, Incarnation: n.id.Incarnation, BootID: n.registrar.bootID, Peers: n.peers.Reachable, Metrics: n.registry})
	n.gateways.roster = roster.New(roster.Config{Cluster: n.id.ClusterID, Incarnation: n.id.Incarnation, Peers: n.peers.Reachable})
	n.scripts = scriptshare.New(scriptshare.Config{Cluster: n.id.ClusterID, Peers: n.peers.Reachable})
	n.scripts.BeginTask = func() script.Task { return new(cfg.Background.Begin()) }
	n.leases = reporting.NewLeases(reporting.Config{
		Self: n.id.Incarnation, Name: cfg.Name, Cluster: n.id.ClusterID, Store: n.store, Fence: n.fence, Clock: n.clock, BootClock: cfg.Seams.BootClock,
		Leader: adminv1.NewControlServiceClient(n.leader), Refresh: n.topologies.Refresh, Refuse: n.refuse, Logger: cfg.Logger, Metrics: n.registry,
	})
	n.snapshots = n.newTaker()
	n.coordinator = coordinator.New(coordinator.Config{
		Self: n.id.Incarnation, Fence: n.fence, Clock: n.clock, Hints: n.hints, Peers: n.peers, Full: n.peers.Full,
		Slow: n.peers.Slow, SlowSyncs: n.peers.SlowSyncs,
		Refresh: n.refreshFrom,
		Refuse:  n.refuseClients, Stalled: stalled, Metrics: n.registry, Evict: n.leases.Evict, Pool: n.pool, BootClock: cfg.Seams.BootClock,
		MemoryBytes: cfg.MemoryBytes, Cores: n.process.Limits.Load().Cores,
		Reads:  func() uint64 { cached, stored := n.store.Reads(); return cached + stored },
		Stored: n.store.Get, Sample: n.store.Census.Sample, PartitionFull: n.partitions.Full,
		Observer: &n.gateways.crossings, Snapshots: n.snapshots, Budget: n.transport.Budget, Pacer: &n.pacer,
		Window: n.window, Usage: n.usage, SlowLog: n.slowLog, Size: func(namespace uint32) uint64 { return n.quota.Size(namespace) },
		Interpret: func(ctx context.Context, namespace string, program []byte, tx *coordinator.Tx) (caspaxos.Verdict, []byte) {
			if sweeper.Owns(program) {
				return sweeper.Interpret(program, tx)
			}
			return n.interpreter.Run(ctx, namespace, program, tx)
		},
	})
	n.gateways.cursors.Ask, n.gateways.cursors.Share = n.lookupCursor, n.shareCursor
	n.interpreter = redis.NewInterpreter(redis.Config{
		Topology: n.fence.Topology, Run: n.coordinator.Run, Get: kvService{Coordinator: n.coordinator, node: n}.Get, ReadWhole: n.coordinator.ReadWhole,
		Hub: n.hub, Scripts: n.scripts, Cursors: &n.gateways.cursors, Lookups: &n.gateways.lookups, Crossings: &n.gateways.crossings,
	})
	n.sweeper = sweeper.New(sweeper.Config{
		Self: n.id.Incarnation, Pacer: &n.pacer, Store: n.store, NewTimers: &n.store.NewTimers, Topology: n.fence.Topology, Coordinator: n.coordinator, NowMillis: n.clock.Now, Logger: cfg.Logger, Metrics: n.registry,
	})
	n.quota = quota.New(quota.Config{
		Self: n.id.Incarnation, Pacer: &n.pacer, Cluster: n.id.ClusterID, Store: n.store, Topology: n.fence.Topology, Alive: n.peers.Alive, Conn: n.peers.Conn,
		Coordinator: n.coordinator, Sweep: n.sweeper.SweepPages, NowMillis: n.clock.Now, Logger: cfg.Logger, Metrics: n.registry,
	})
	n.logKeeper = replica.NewLogKeeper(n.replica)
	n.feed = feed.New(feed.Config{
		Fence: n.fence, Clock: n.clock, Peers: n.peers, Scan: n.coordinator.ScanForFeed,
		Current: n.coordinator.Current, Preempt: n.coordinator.Preempt, Refresh: n.refreshFrom, Refuse: n.refuseClients, Metrics: n.registry,
		FlushHeads: n.coordinator.FlushHeads, SharedReaderBytes: 2 * cfg.bufferBytes(),
	})
	n.replayer = handoff.New(handoff.Config{Self: n.id.Incarnation, Fence: n.fence, Hints: n.hints, Peers: n.peers, Settle: n.coordinator.Settle, Logger: cfg.Logger})
	n.repairer = antientropy.New(antientropy.Config{
		Self: n.id.Incarnation, Pacer: &n.pacer, Fence: n.fence, Store: n.store, Peers: n.peers, Logger: cfg.Logger, Metrics: n.registry,
		Clock: func() hlc.Timestamp { return hlc.At(n.clock.Now()) }, Settle: n.coordinator.Settle, CleanupTxns: n.coordinator.CleanupTxns,
	})
	n.copier = &copier.Service{Config: copier.Config{
		Self: n.id.Incarnation, Topology: n.fence.Topology, Clock: n.clock, Coordinator: n.coordinator, Refresh: n.topologies.Refresh, Applied: n.topologies.Applied,
		Connect: n.newClient, Dial: cfg.Seams.Dial, BytesPerSecond: cfg.MoveBytesPerSecond, Pacer: &n.pacer, Usage: n.usage,
		Snapshots: n.snapshots, CheckSpace: n.checkSpaceForCopies,
	}}
	n.collector = antientropy.NewCollector(antientropy.CollectorConfig{
		Self: n.id.Incarnation, Pacer: &n.pacer, Fence: n.fence, Store: n.store, Peers: n.peers, Logger: cfg.Logger, Metrics: n.registry,
		Sync: n.repairer.Sync, Paused: n.repairer.Paused, MayCertify: n.copier.MayCertify,
	})
	n.links = clusterlink.New(clusterlink.Config{
		Self: n.id.Incarnation, Topology: n.fence.Topology, Clock: n.clock, Coordinator: n.coordinator, Feed: n.feed, Collector: n.collector,
		Alive: n.peers.Alive, Reachable: n.peers.Reachable,
		Leader: adminv1.NewControlServiceClient(n.leader), Connect: n.newClient, Dial: cfg.Seams.Dial, Logger: cfg.Logger, Metrics: n.registry,
	})
	n.filler = handoff.NewFiller(handoff.FillerConfig{
		Self: n.id.Incarnation, Pacer: &n.pacer, Store: n.store, Assignments: n.assignments, Fence: n.fence, Peers: n.peers, Logger: cfg.Logger, Metrics: n.registry,
		Applied: n.peers.Applied, Changed: n.topologies.Changed, Load: n.load, ObserveTimestamp: n.clock.ObserveTimestamp,
		BytesPerSecond: cmp.Or(cfg.Seams.FillBytesPerSecond, cfg.MoveBytesPerSecond), CommitDelay: cfg.MoveCommitDelay, BatchBytes: cfg.Seams.BatchBytes,
		Now: func() hlc.Timestamp { return hlc.At(n.clock.Now()) }, Log: n.replica.Log,
		Cores: n.process.Limits.Load().Cores,
		Verify: func(ctx context.Context, t *topology.Topology, place storage.Place, peer uint64) error {
			_, err := n.repairer.Sync(ctx, t, place, peer)
			return err
		},
	})
	n.copies = handoff.NewCopyCompleter(handoff.CopyCompleterConfig{Filler: n.filler, Leased: n.leases.Covers, FlushHeads: n.coordinator.FlushHeads, Clock: cfg.Seams.BootClock})
	n.scrubber = scrub.New(scrub.Config{
		DataDir: cfg.DataDir, Cycle: cfg.ScrubCycle, BytesPerSecond: cfg.ScrubBytesPerSecond, Store: n.store, Fence: n.fence, Repairer: n.repairer, Logger: cfg.Logger, Fatal: cfg.Fatal,
	})
	var err error
	if n.copyGuard, err = stalecopy.NewGuard(stalecopy.Config{
		Self: n.id.Incarnation, Cluster: n.id.ClusterID, BootID: n.registrar.bootID, Store: n.store, Fence: n.fence, Transport: n.transport, Logger: cfg.Logger,
		Orchestrators: n.topologies.Orchestrators, Link: n.peers.Link, Serves: n.peers.Serves, Learn: n.topologies.AdoptFrom,
		Changed: func() { n.updateHealth(); n.announce() }, Restart: n.markOutdated,
	}, n.directory, registered, objection); err != nil {
		return err
	}
	if n.positions, err = witness.OpenKeeper(witness.KeeperConfig{
		FS: cfg.Seams.FS, Dir: cfg.DataDir, Cluster: func() string { return n.id.ClusterID }, Removed: func(node uint64) bool { return n.fence.Topology().Removed(node) }, Logger: cfg.Logger,
	}); err != nil {
		return err
	}
	n.workers.Go(func() { n.positions.Run(run) })
	n.measureDisk()
	n.registerMetrics()
	n.adopted(n.fence.Topology())
	if err := n.startGossip(); err != nil {
		return err
	}
	n.built.Store(true)
	n.startServer()
	n.startWorkers(run)
	n.startGateways()
	return nil
}

// refreshFrom fetches a topology of at least an epoch from a peer, or from any node if peer is 0.
func (n *Node) refreshFrom(ctx context.Context, epoch, peer uint64) error {
	if p := n.fence.Topology().Node(peer); p != nil {
		return n.topologies.Refresh(ctx, epoch, p.Address)
	}
	return n.topologies.Refresh(ctx, epoch)
}

func (n *Node) startGossip() error {
	transport, err := n.cfg.Seams.Gossip(n.cfg.GossipListen)
	if err != nil {
		return err
	}
	n.gossip, err = gossip.Start(gossip.Config{
		Name: peers.GossipName(n.id.Incarnation), Cluster: n.id.ClusterID, Bind: n.cfg.GossipListen, Advertise: n.cfg.GossipAdvertise,
		Transport: transport, Logger: n.cfg.Logger, Meta: n.meta(), SecretKey: n.cfg.gossipKey(),
		Seeds: func() []string {
			t := n.fence.Topology()
			out := topology.Convert(t.Orchestrators, func(o topology.Orchestrator) string { return o.GossipAddress })
			for _, p := range t.Nodes {
				if p.Incarnation != n.id.Incarnation {
					out = append(out, p.GossipAddress)
				}
			}
			return out
		},
	})
	if err != nil {
		return err
	}
	n.peers.Gossip.Store(n.gossip)
	return nil
}

func (n *Node) meta() gossip.Meta {
	s, _ := n.state()
	slow := n.slow.State()
	return gossip.Meta{
		Incarnation: n.id.Incarnation, Epoch: n.fence.Topology().Epoch, State: byte(s), Full: n.store.Disk.RefusesRecords() != "",
		Disk: slow.Disk.Level, Network: slow.Network.Level, Low: n.disk.Load().Low(),
	}
}

// announce sends the state of the node to the others by gossip.
func (n *Node) announce() {
	if g := n.peers.Gossip.Load(); g != nil {
		g.SetMeta(n.meta())
	}
}

func (n *Node) startServer() {
	transport := n.transport
	transport.Cluster = func() string { return n.id.ClusterID }
	n.server = transport.NewServer(grpc.ChainUnaryInterceptor(n.guard.Unary, n.forwardToLeader), grpc.ChainStreamInterceptor(n.guard.Stream))
	n.health = health.NewServer()
	healthv1.RegisterHealthServer(n.server, n.health)
	kvv1.RegisterKVServiceServer(n.server, kvService{Coordinator: n.coordinator, node: n})
	kvv1.RegisterFeedServiceServer(n.server, n.feed)
	replicav1.RegisterClusterLinkServiceServer(n.server, n.links)
	replicav1.RegisterReplicaServiceServer(n.server, replicaService{node: n})
	replicav1.RegisterImageServiceServer(n.server, n.images)
	if n.cfg.role() == topology.Reporting {
		kvv1.RegisterReportServiceServer(n.server, reporting.NewService(n.leases, n.copies, n.snapshots, n.coordinator.ReadWhole))
	}
	topologyv1.RegisterTopologyServiceServer(n.server, topologyService{node: n})
	adminv1.RegisterAccessServiceServer(n.server, n.guard.Service())
	adminv1.RegisterControlServiceServer(n.server, controlService{node: n})
	adminv1.RegisterStatusServiceServer(n.server, statusService{node: n})
	adminv1.RegisterUsageServiceServer(n.server, usageService{node: n})
	adminv1.RegisterQuotaServiceServer(n.server, &n.quota.Aggregator)
	adminv1.RegisterRepairServiceServer(n.server, repairService{node: n})
	adminv1.RegisterBackupServiceServer(n.server, &backupjob.Service{Config: backupjob.Config{
		Name: n.cfg.Name, DataDir: n.cfg.DataDir, KeyFile: n.cfg.BackupKeyFile, BytesPerSecond: n.cfg.MoveBytesPerSecond, Store: n.store, Fence: n.fence,
		Refresh: n.topologies.Refresh, OpenTarget: n.cfg.Seams.Backups, Connect: n.newClient, Logger: n.cfg.Logger,
		BufferBytes: n.cfg.bufferBytes(),
	}})
	adminv1.RegisterCopierServiceServer(n.server, n.copier)
	adminv1.RegisterRecoveryServiceServer(n.server, recoveryService{node: n})
	adminv1.RegisterPositionServiceServer(n.server, n.positions)
	adminv1.RegisterChannelServiceServer(n.server, n.hub)
	adminv1.RegisterRosterServiceServer(n.server, n.gateways.roster)
	adminv1.RegisterScriptServiceServer(n.server, n.scripts)
	adminv1.RegisterTunnelServiceServer(n.server, rpc.NewTunnel(n.transport.Dial, n.tunnelTarget))
	adminv1.RegisterEncryptionServiceServer(n.server, n.keyKeeper)
	adminv1.RegisterProcessServiceServer(n.server, rpc.Process{
		Name: n.cfg.Name, Software: n.cfg.Software, RunID: n.registrar.bootID, Started: n.started, Ready: n.ready, BeginRestart: n.cfg.Restart,
		Topology: n.fence.Topology,
	})
	n.updateHealth()
	n.workers.Go(func() {
		if err := n.server.Serve(transport.Ports.Listen(port.GRPC, n.listener)); err != nil && !errors.Is(err, grpc.ErrServerStopped) {
			n.cfg.Fatal(fmt.Errorf("serve %s: %w", n.cfg.Listen, err))
		}
	})
	n.cfg.Logger.Info("serving", "name", n.cfg.Name, "incarnation", n.id.Incarnation, "address", n.cfg.Advertise)
}

func (n *Node) startWorkers(run context.Context) {
	must := func(ctx context.Context, work func(context.Context) error) func() {
		return func() {
			if err := work(ctx); err != nil && ctx.Err() == nil {
				n.cfg.Fatal(err)
			}
		}
	}
	// Workers that send records to others, or decide by them, must not work with an old copy of the data directory.
	voting, end := context.WithCancel(run)
	voter := func(work func(context.Context) error) {
		n.workers.Go(func() {
			if chans.Await(run, n.copyGuard.Voting()) {
				must(voting, work)()
			}
		})
	}
	n.workers.Go(must(run, func(ctx context.Context) error { return n.copyGuard.Run(ctx, end) }))
	hints, endHints := context.WithCancel(context.Background())
	n.endHints = endHints
	n.hinting.Go(must(hints, n.hints.Run))
	n.workers.Go(must(run, n.clock.Run))
	n.workers.Go(func() { n.peers.WatchGossip(run) })
	n.workers.Go(func() { n.renewConnections(run) })
	n.workers.Go(func() { n.scripts.CopyFromPeers(run) })
	voter(n.replayer.Run)
	voter(n.repairer.Run)
	n.workers.Go(func() { n.partitions.Run(run) })
	n.workers.Go(func() { n.sweeper.Run(run) })
	n.workers.Go(func() { n.keepCensuses(run) })
	n.workers.Go(func() { n.scrubber.Run(run) })
	n.workers.Go(func() { n.scrubber.Repair(run) })
	voter(func(ctx context.Context) error { n.quota.Run(ctx); return nil })
	voter(n.completeOverdue)
	n.workers.Go(func() { n.sweepImages(run) })
	n.workers.Go(func() { n.images.Backfill(run, n.topologies.Applied, n.cfg.Logger) })
	voter(n.collector.Run)
	voter(n.links.Run)
	voter(n.filler.Run)
	n.workers.Go(func() { n.leases.RunEvictions(run) })
	if n.cfg.role() == topology.Reporting {
		voter(n.copies.Run)
		n.workers.Go(func() { n.leases.KeepAlive(run) })
	}
	n.workers.Go(func() { n.sweep(run) })
	n.workers.Go(func() { n.logKeeper.Run(run) })
	n.workers.Go(func() { n.topologies.Run(run) })
	n.workers.Go(func() { n.topologies.Persist(run) })
	n.workers.Go(func() { n.process.Run(run, n.everySecond) })
	n.workers.Go(func() { n.watchDisk(run) })
	n.workers.Go(func() { n.keyKeeper.Run(run) })
	n.workers.Go(func() { n.slow.Run(run) })
	n.workers.Go(func() { n.sizeCaches(run) })
	n.workers.Go(func() { n.keepRegistered(run) })
	n.workers.Go(func() { n.reachMinVersion(run) })
	if n.cfg.ReadyWhen == readyWhenCaughtUp {
		n.workers.Go(func() { n.catchUp(run) })
	}
	if n.cfg.OnRemoved == onRemovedStartOver {
		n.workers.Go(func() { n.watchForRemoval(run) })
	}
}

// everySecond updates what changes slowly. It must not wait for the disk.
func (n *Node) everySecond() {
	n.detectStall()
	n.updateHealth()
	n.detectHealthChanges()
	n.peers.Trim()
	n.window.Tick()
	n.usage.Tick()
	n.announce()
	if n.fence.Topology().Settings.Access == topology.AccessOn {
		n.topologies.Contact.LogChanges(time.Now(), n.cfg.Logger)
	}
}

// ready returns why the node does not serve, or nil.
func (n *Node) ready() error {
	if chans.IsClosed(n.stopping) {
		return errors.New("stopping")
	}
	if !n.built.Load() {
		if why := n.keepReason.Load(); why != nil {
			return errors.New(*why)
		}
		return errors.New("waits for an orchestrator")
	}
	if s, reason := n.state(); s != adminv1.NodeStatus_STATE_SERVING {
		return fmt.Errorf("%s: %s", topology.StateText(s), reason)
	}
	if !n.peers.Settled() {
		return errors.New("connects to its peers")
	}
	return n.clock.CheckOffset() // if it may not, clients have to go to other nodes
}

func (n *Node) updateHealth() {
	s := healthv1.HealthCheckResponse_SERVING
	if n.ready() != nil {
		s = healthv1.HealthCheckResponse_NOT_SERVING
	}
	n.health.SetServingStatus("", s)
	n.health.SetServingStatus(kvv1.KVService_ServiceDesc.ServiceName, s)
}

// Stop stops the node and returns when all its goroutines have ended. It waits for requests that are being
// served, at most for Config.DrainTimeout. Nothing acknowledged is lost.
func (n *Node) Stop() {
	n.stopOnce.Do(func() {
		close(n.stopping)
		n.gateways.stop()
		if n.server != nil {
			n.drain()
		}
		n.cancel()
		if n.gossip != nil {
			if err := n.gossip.Close(); err != nil {
				n.cfg.Logger.Warn("cannot leave gossip", "err", err)
			}
		}
		if n.server != nil {
			n.server.Stop()
		}
		for _, l := range []net.Listener{n.listener, n.adminListener} {
			if l != nil {
				l.Close() // closed already where a server had it
			}
		}
		n.workers.Wait()
		// No requests come from here on. Links are closed first, then what they call, then the disk.
		if n.coordinator != nil {
			n.feed.Close()
			n.snapshots.Close()
			n.images.Close()
			n.coordinator.Close()
			if n.endHints != nil {
				n.endHints() // what the last writes left undone is kept by now
				n.hinting.Wait()
			}
			n.hub.Close()
			n.peers.Close()
			n.pool.Close()
		}
		if n.store != nil {
			if err := n.store.Close(); err != nil {
				n.cfg.Logger.Error("cannot close the data directory", "err", err)
			}
		}
	})
}

// drain makes clients use other nodes, and waits for the requests that have begun.
func (n *Node) drain() {
	n.updateHealth()
	n.announce()
	ctx, cancel := context.WithTimeout(context.Background(), n.cfg.DrainTimeout)
	defer cancel()
	if err := n.coordinator.Admission.Drain(ctx); err != nil {
		n.cfg.Logger.Warn("stopping before every request was served", "err", err)
	}
	n.gossip.Leave(time.Second) // best effort: the others notice anyway
}

// Run runs a node until ctx ends. If its data directory is outdated, Run starts it again with an empty one.
func Run(ctx context.Context, cfg Config) error {
	for {
		n, err := Start(ctx, cfg)
		if err != nil {
			if ctx.Err() != nil {
				return nil // told to stop while it was starting
			}
			return err
		}
		select {
		case <-ctx.Done():
			cfg.Logger.Info("stopping")
			n.Stop()
			cfg.Logger.Info("stopped")
			return nil
		case <-n.Outdated():
			n.Stop()
		}
	}
}

// Outdated returns a channel that is closed when the data directory is an old copy or was removed from the cluster, and the node
// is to be stopped and started again. It then begins with an empty directory.
func (n *Node) Outdated() <-chan struct{} { return n.outdated }
