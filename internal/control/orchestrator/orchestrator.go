// Package orchestrator is the control plane: a few processes that agree on the topology through Raft, run health checks on
// the nodes, and distribute the topology. The leader runs a reconciler loop, as a Kubernetes controller does: it compares
// the observed state with the desired one and proposes the next step. No read or write passes through the orchestrators, and
// nodes serve requests without them. See DESIGN.md.
package orchestrator

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/kvasirdb/kvasir/internal/control/cutover"
	"github.com/kvasirdb/kvasir/internal/control/provision"
	"github.com/kvasirdb/kvasir/internal/control/raftgroup"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/sys/boottime"
	"github.com/kvasirdb/kvasir/internal/sys/cgroup"
	"github.com/kvasirdb/kvasir/internal/sys/masterkey"
	"github.com/kvasirdb/kvasir/internal/transport/access"
	"github.com/kvasirdb/kvasir/internal/transport/admin"
	"github.com/kvasirdb/kvasir/internal/transport/atrest"
	"github.com/kvasirdb/kvasir/internal/transport/gossip"
	"github.com/kvasirdb/kvasir/internal/transport/port"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
	"github.com/kvasirdb/kvasir/internal/transport/witness"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// Orchestrator is a running orchestrator.
type Orchestrator struct {
	cfg       Config
	transport rpc.Transport
	started   time.Time
	machine   *machine
	raft      *raftgroup.Raft
	health    *probes
	load      loadHistory
	scaling   scaling
	measuring measuring
	// lossForecast finds out whether the loss of a node would fit on the disks.
	lossForecast lossForecast
	copies       copyWatch
	backups      backups
	archive      archive
	cutovers     *cutover.Runner
	positions    *witness.Keeper
	reported     reported
	gossip       *gossip.Gossip

	listener, adminListener net.Listener
	server                  *grpc.Server
	healthServer            *health.Server
	registry                *prometheus.Registry

	// leading is the term in which this orchestrator, as the leader, has applied everything that
	// was committed before. In another term it must wait for that again.
	leading atomic.Uint64
	// seen is the greatest epoch that a node of this cluster has reported, seenAt how long after started that was.
	seen   atomic.Uint64
	seenAt atomic.Int64
	// older is a cluster that these orchestrators do not know, but whose nodes send them requests,
	// or nil.
	older atomic.Pointer[olderCluster]
	// unfounded is why this leader has last refused to found the cluster, or nil.
	unfounded atomic.Pointer[string]
	// saidBehind is set once the log says that this leader refuses changes. Only the control loop
	// uses it.
	saidBehind bool
	// lastEarlyProbe is when the control loop last had the nodes probed early. Only the control loop uses
	// it.
	lastEarlyProbe time.Time
	// membership holds a token while the leader changes the orchestrators.
	membership chan struct{}
	stopping   chan struct{}
	stopOnce   sync.Once
	cancel     context.CancelFunc
	workers    sync.WaitGroup
	// masterKeys are what the key's source had at the start.
	masterKeys masterkey.Keys
	keyKeeper  *atrest.Keeper
}

// Start starts an orchestrator and returns once it takes part in Raft.
func Start(cfg Config) (*Orchestrator, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	security, err := cfg.TLS.Open(cfg.Logger, cfg.ReachedAt()...)
	if err != nil {
		return nil, err
	}
	cfg.Seams.setDefaults(security)
	if cfg.Seams.ReadKeys == nil {
		cfg.Seams.ReadKeys = cfg.Encryption.Read
	}
	masterKeys, err := atrest.KeysFor(context.Background(), cfg.Seams.FS, cfg.DataDir, cfg.Seams.ReadKeys)
	if err != nil {
		return nil, err
	}
	if r := cfg.Recovery; r != nil && r.Topology.Settings.RequireEncryption == topology.On && len(masterKeys) == 0 {
		return nil, atrest.Unencrypted("orchestrator", cfg.Name)
	}
	o := &Orchestrator{
		cfg: cfg, transport: rpc.Transport{Dial: cfg.Seams.Dial, Identify: cfg.Seams.Identify, Security: security, Logger: cfg.Logger}, started: time.Now(),
		machine: &machine{seams: cfg.Seams, fatal: cfg.Fatal}, stopping: make(chan struct{}), registry: admin.NewRegistry(cfg.Software),
		membership: make(chan struct{}, 1), masterKeys: masterKeys,
	}
	self, _ := cfg.Self()
	o.transport.Ports = &port.Set{
		Addresses: [...]string{port.GRPC: self.Address, port.Admin: self.AdminAddress}, Orchestrator: true, MemoryBytes: cgroup.Read().MemoryBytes, Logger: cfg.Logger,
	}
	o.health = newProbes(o)
	o.measuring.o, o.backups.o, o.archive.o = o, o, o
	o.copies.clock, o.cutovers = cfg.Seams.BootClock, o.newCutovers()
	run, cancel := context.WithCancel(context.Background())
	o.cancel = cancel
	if cfg.Seams.Metrics != nil {
		cfg.Seams.Metrics(o.registry)
	}
	admin.RegisterTLS(o.registry, security)
	admin.RegisterPorts(o.registry, o.transport.Ports)
	cfg.AuditLog.Register(o.registry)
	o.workers.Go(func() { security.Watch(run) })
	if err := o.open(run); err != nil {
		o.Stop()
		return nil, err
	}
	return o, nil
}

func (s *Seams) setDefaults(security *secure.TLS) {
	if s.FS == nil {
		s.FS = vfs.Default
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
	if s.Raft == nil {
		s.Raft = func(bind, advertise string) (raft.StreamLayer, error) {
			streams, err := raftgroup.NewTCPStreamLayer(bind, advertise)
			if err != nil {
				return nil, err
			}
			return raftgroup.Secured(streams, security), nil
		}
	}
	if s.WallClock == nil {
		s.WallClock = func() int64 { return time.Now().UnixMilli() }
	}
	if s.BootClock == nil {
		s.BootClock = boottime.Now
	}
}

// open starts the parts in the order in which they need each other.
func (o *Orchestrator) open(run context.Context) error {
	var err error
	// Ports come first, so that a port in use is reported before anything is changed on disk.
	if o.listener, err = o.cfg.Seams.Listen(o.cfg.Listen); err != nil {
		return err
	}
	if o.adminListener, err = o.cfg.Seams.Listen(o.cfg.AdminListen); err != nil {
		return err
	}
	if err := o.openRaft(); err != nil {
		return err
	}
	o.keyKeeper = o.newKeyKeeper()
	o.workers.Go(func() { o.keyKeeper.Run(run) })
	if o.positions, err = witness.OpenKeeper(witness.KeeperConfig{
		FS: o.cfg.Seams.FS, Dir: o.cfg.DataDir, Cluster: o.clusterID, Removed: func(node uint64) bool { return o.machine.topology().Removed(node) }, Logger: o.cfg.Logger,
	}); err != nil {
		return err
	}
	o.workers.Go(func() { o.positions.Run(run) })
	o.describe(o.registry)
	o.describeRing(o.registry)
	o.backups.describe(o.registry)
	o.archive.describe(o.registry)
	o.registry.MustRegister(clusterCollector{o})
	guard := access.New(access.Config{Topology: o.machine.topology, Security: o.transport.Security, Logger: o.cfg.Logger, Metrics: o.registry, Audit: o.cfg.AuditLog})
	server := admin.Server{
		Registry: o.registry, Ready: o.refusal, Routes: []admin.Route{{Pattern: "GET /targets", Handler: o.serveTargets}},
		Security: o.transport.Security, Ports: o.transport.Ports,
	}
	if o.cfg.Console != nil {
		server.Console = o.cfg.Console(guard, o.transport)
	}
	if admin.HasTLS(o.cfg.AdminTLS, o.cfg.TLS) {
		server.Admit = guard.Admit
	}
	o.workers.Go(func() {
		if err := server.Serve(run, o.adminListener); err != nil {
			o.cfg.Fatal(err)
		}
	})
	self, _ := o.cfg.Self()
	o.workers.Go(func() { o.transport.Security.FindExposure(run, o.listener, self.Address) })
	o.workers.Go(func() { o.lead(run) })
	o.workers.Go(func() { o.abdicateWhenSlow(run) })
	o.workers.Go(func() { o.keepVersion(run) })
	o.workers.Go(func() { o.keepMembership(run) })
	o.workers.Go(func() { o.startGossipAndProbes(run) })
	o.workers.Go(func() { o.backups.run(run) })
	o.workers.Go(func() { o.archive.run(run) })
	o.workers.Go(func() { o.cutovers.Run(run) })
	if o.cfg.Provisioner != nil {
		o.workers.Go(func() { newProvisioning(o).run(run) })
	}
	if operator, ok := o.cfg.Provisioner.(provision.Operator); ok {
		o.workers.Go(func() { o.operate(run, operator) })
	}
	o.startServer(guard)
	return nil
}

func (o *Orchestrator) openRaft() error {
	self, _ := o.cfg.Self()
	streams, err := o.cfg.Seams.Raft(o.cfg.RaftListen, self.RaftAddress)
	if err != nil {
		return err
	}
	servers := topology.Convert(o.cfg.Peers, func(p Peer) raftgroup.Server { return raftgroup.Server{Name: p.Name, Address: p.RaftAddress} })
	group := ""
	if r := o.cfg.Recovery; r != nil {
		group = r.Topology.Recovery
	}
	o.raft, err = raftgroup.Open(raftgroup.Config{
		Name: o.cfg.Name, Servers: servers, Join: o.cfg.Join, Group: group, FS: o.cfg.Seams.FS, Dir: o.cfg.DataDir, MasterKeys: o.masterKeys, Streams: streams,
		HeartbeatTimeout: o.cfg.ElectionTimeout, ElectionTimeout: o.cfg.ElectionTimeout, LeaderLease: o.cfg.ElectionTimeout / 2,
		RequiresKey: o.requiresKey, Logger: o.cfg.Logger, Fatal: o.raftFailed, CheckCommand: o.machine.checkCommand,
	}, o.machine)
	if errors.Is(err, raftgroup.ErrOtherGroup) {
		return fmt.Errorf("recover: %s belongs to an orchestrator of another generation: give this one an empty data_dir, and make sure that the other one is not started again: %w", o.cfg.DataDir, err)
	}
	return err
}

// startGossipAndProbes starts gossip and health checks once the cluster has been founded.
func (o *Orchestrator) startGossipAndProbes(run context.Context) {
	for changed := o.machine.changed(); o.machine.topology() == nil; changed = o.machine.changed() {
		select {
		case <-run.Done():
			return
		case <-changed:
		}
	}
	if err := o.startGossip(); err != nil {
		o.cfg.Fatal(err)
		return
	}
	o.workers.Go(func() {
		<-run.Done()
		o.gossip.Leave(time.Second) // the others notice without it, too
		if err := o.gossip.Close(); err != nil {
			o.cfg.Logger.Warn("cannot leave gossip", "err", err)
		}
	})
	o.workers.Go(func() { o.load.run(run, o.machine.topology, o.health.of) })
	o.health.run(run)
}

func (o *Orchestrator) startGossip() error {
	self, _ := o.cfg.Self()
	// An orchestrator of another generation with the same name is another member.
	name := "o." + o.cfg.Name
	if g := topology.Generation(o.machine.topology().Epoch); g > 0 {
		name += fmt.Sprintf(".%d", g)
	}
	transport, err := o.cfg.Seams.Gossip(o.cfg.GossipListen)
	if err != nil {
		return err
	}
	o.gossip, err = gossip.Start(gossip.Config{
		Name: name, Cluster: o.machine.topology().ClusterID, Bind: o.cfg.GossipListen, Advertise: self.GossipAddress,
		Transport: transport, Logger: o.cfg.Logger, Meta: gossip.Meta{Epoch: o.machine.topology().Epoch}, SecretKey: o.cfg.gossipKey(),
		Seeds: func() []string {
			var out []string
			for _, p := range o.members() {
				if p.Name != o.cfg.Name && p.GossipAddress != "" {
					out = append(out, p.GossipAddress)
				}
			}
			for _, n := range o.machine.topology().Nodes {
				out = append(out, n.GossipAddress)
			}
			return out
		},
	})
	return err
}

// clusterID returns the identity of the cluster, or "" before it has been founded.
func (o *Orchestrator) clusterID() string {
	if t := o.machine.topology(); t != nil {
		return t.ClusterID
	}
	return ""
}

func (o *Orchestrator) startServer(guard *access.Guard) {
	transport := o.transport
	transport.Cluster = o.clusterID
	o.workers.Go(func() { o.follow(guard) })
	o.server = transport.NewServer(grpc.ChainUnaryInterceptor(guard.Unary, o.forwardToLeader), grpc.ChainStreamInterceptor(guard.Stream))
	o.healthServer = health.NewServer()
	healthv1.RegisterHealthServer(o.server, o.healthServer)
	adminv1.RegisterAccessServiceServer(o.server, guard.Service())
	adminv1.RegisterControlServiceServer(o.server, controlService{o: o})
	adminv1.RegisterStatusServiceServer(o.server, statusService{o: o})
	adminv1.RegisterPositionServiceServer(o.server, o.positions)
	adminv1.RegisterEncryptionServiceServer(o.server, o.keyKeeper)
	adminv1.RegisterProcessServiceServer(o.server, rpc.Process{
		Name: o.cfg.Name, Software: o.cfg.Software, RunID: rand.Text(), Started: o.started, Ready: o.refusal, BeginRestart: o.cfg.Restart,
		Topology: o.machine.topology,
	})
	topologyv1.RegisterTopologyServiceServer(o.server, topologyService{o: o})
	o.workers.Go(func() {
		if err := o.server.Serve(transport.Ports.Listen(port.GRPC, o.listener)); err != nil && !errors.Is(err, grpc.ErrServerStopped) {
			o.cfg.Fatal(fmt.Errorf("serve %s: %w", o.cfg.Listen, err))
		}
	})
	o.cfg.Logger.Info("serving", "name", o.cfg.Name, "address", o.cfg.Listen, "orchestrators", len(o.cfg.Peers))
}

// follow tells the guard of each new topology until the orchestrator stops.
func (o *Orchestrator) follow(guard *access.Guard) {
	for {
		changed := o.machine.changed()
		guard.Follow(o.machine.topology())
		select {
		case <-changed:
		case <-o.stopping:
			return
		}
	}
}

// handOver makes another orchestrator the leader if this one leads, so that the others do not have
// to notice its end first.
func (o *Orchestrator) handOver() {
	if !o.raft.IsLeader() || len(voters(o.members())) == 1 {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), o.cfg.ElectionTimeout)
	defer cancel()
	if err := o.raft.HandOver(ctx); err != nil {
		o.cfg.Logger.Warn("could not hand over leadership: the other orchestrators elect a leader", "err", err)
	}
}

// Stop stops the orchestrator and returns when everything has ended.
func (o *Orchestrator) Stop() {
	o.stopOnce.Do(func() {
		close(o.stopping)
		if o.healthServer != nil {
			o.healthServer.Shutdown()
		}
		o.cancel()
		if o.server != nil {
			o.server.Stop()
		}
		for _, l := range []net.Listener{o.listener, o.adminListener} {
			if l != nil {
				l.Close() // a server may have closed it before
			}
		}
		// Raft comes first, because the control loop may be waiting for it.
		if o.raft != nil {
			if err := o.raft.Close(); err != nil {
				o.cfg.Logger.Error("cannot close Raft", "err", err)
			}
		}
		o.workers.Wait()
	})
}

// Run runs an orchestrator until ctx ends.
func Run(ctx context.Context, cfg Config) error {
	o, err := Start(cfg)
	if err != nil {
		return err
	}
	<-ctx.Done()
	cfg.Logger.Info("stopping")
	o.handOver()
	o.Stop()
	cfg.Logger.Info("stopped")
	return nil
}
