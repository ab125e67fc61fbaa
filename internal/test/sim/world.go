// Package sim runs whole clusters in one process and in virtual time: the real nodes and orchestrators, with a simulated
// network, simulated disks, and clocks of their own. Tests run it in a synctest bubble.
package sim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/raft"
	"google.golang.org/grpc"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/control/orchestrator"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/test/sim/simnet"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// The ports of nodes for clients other than those of gRPC.
const (
	redisPort = ":7404"
	httpPort  = ":7405"
)

// Config describes a cluster.
type Config struct {
	Seed          uint64
	Nodes         int
	Orchestrators int
	// Reporting is the number of reporting nodes: report1 and so on.
	Reporting int
	// Zones is the number of zones. Default 1.
	Zones int
	// Vnodes is the number of vnodes. Default 16.
	Vnodes int
	// MaxHints is how many hints a node keeps. Default: that of any cluster.
	MaxHints int64
	// Redis makes nodes serve clients of Redis.
	Redis bool
	// DiskBytes is the capacity of each node's disk. Without it, a disk is never full, unless Break says so.
	DiskBytes int64
	// Node, when set, changes the settings of each node.
	Node func(*node.Config)
	// Orchestrator, when set, changes the settings of each orchestrator.
	Orchestrator func(*orchestrator.Config)
	// SyncDelay draws how long a sync of a node's write-ahead log takes. Default 0, and always unless replay.Active holds.
	SyncDelay func(name string) time.Duration
	// CPU returns the share of its CPU that each node uses. Without it, nodes are idle.
	CPU func() float64
	// Starting, when set, is called before a process starts again.
	Starting func(name string)
	Logger   *slog.Logger
	// Backups returns the target that a node finds under a name.
	Backups func(node, name string) (backup.Target, error)
	// Beside, when set, is the last of the clusters whose network this one shares.
	Beside *World
	// fleet, when set, puts the control loops to work.
	fleet *fleet
}

// World is a cluster with its network, disks and clocks.
type World struct {
	t   testing.TB
	cfg Config
	Net *simnet.Network
	// subnet is the second byte of its addresses.
	subnet    int
	processes map[string]*process
	rng       *rand.Rand
	// orchestrators are the addresses of those that AddOrchestrator has added.
	orchestrators []string
	// The loads and faults of a run connect at the same time.
	mu struct {
		sync.Mutex
		clients int
		conns   []*grpc.ClientConn
	}
	// users has the user at each client's host: see ClientAs.
	users sync.Map
}

// process is a node or orchestrator with its host and disk. It need not be running.
type process struct {
	w       *World
	name    string
	host    string
	disk    *vfs.MemFS
	trouble trouble
	space   space
	// offset is by how many milliseconds its wall clock is ahead.
	offset atomic.Int64
	boot   bootClock
	// run starts it. live is the running instance, or nil.
	run  func(*instance) (stop func(), err error)
	live *instance
	// rng draws what a crash leaves on its disk.
	rng     *rand.Rand
	started bool
	// These are the settings of a node from its next start on.
	zone, node, role string
	// deafTo reports whether gossip with a host is lost. Nil: with none.
	deafTo atomic.Pointer[func(host string) bool]
	// recovery is given to an orchestrator at each start, or nil.
	recovery *clusterstate.State
	// joins is the setting join_existing of an orchestrator, unless it has a recovery.
	joins bool
}

// instance is one run of a process. What it still does after its end has no effect.
type instance struct {
	p     *process
	ended atomic.Bool
	// died is closed when the instance has ended because of its disk.
	dead  atomic.Bool
	died  chan struct{}
	stop  func()
	err   error
	ready chan struct{} // closed when run has returned
	// starting ends when the instance is to give up starting.
	starting context.Context
	cancel   context.CancelFunc
}

// New starts a cluster, and returns when every process serves.
func New(t testing.TB, cfg Config) *World {
	t.Helper()
	cfg.Zones = cmp.Or(cfg.Zones, 1)
	cfg.Vnodes = cmp.Or(cfg.Vnodes, 16)
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	w := &World{
		t: t, cfg: cfg, Net: simnet.New(cfg.Seed), processes: map[string]*process{},
		rng: rand.New(rand.NewPCG(cfg.Seed, 0xd15c)),
	}
	if cfg.Beside != nil {
		w.Net, w.subnet = cfg.Beside.Net, cfg.Beside.subnet+1
	}
	var peers []orchestrator.Peer
	for i, name := range numbered("orch", cfg.Orchestrators) {
		peers = append(peers, peerAt(name, fmt.Sprintf("10.%d.1.%d", w.subnet, i+1)))
	}
	for i, p := range peers {
		w.addOrchestrator(p.Name, fmt.Sprintf("10.%d.1.%d", w.subnet, i+1), peers)
	}
	for i := range cfg.Nodes {
		w.AddNode(fmt.Sprintf("node%d", i+1), fmt.Sprintf("z%d", i%cfg.Zones+1))
	}
	// Nodes start in order, so that nodeI has incarnation I.
	for i := range cfg.Orchestrators {
		w.begin(w.processes[fmt.Sprintf("orch%d", i+1)])
	}
	for i := range cfg.Nodes {
		w.Start(fmt.Sprintf("node%d", i+1))
	}
	for _, p := range peers {
		if err := w.await(w.processes[p.Name]); err != nil {
			t.Fatalf("%s does not start: %v", p.Name, err)
		}
	}
	for i, name := range numbered("report", cfg.Reporting) {
		w.AddNode(name, fmt.Sprintf("z%d", i%cfg.Zones+1))
		w.process(name).role = topology.Reporting.String()
		w.Start(name)
	}
	return w
}

// numbered returns the names of n processes or clients, such as node1 to node3.
func numbered(prefix string, n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprint(prefix, i+1))
	}
	return names
}

// peerAt returns an orchestrator with its addresses on a host.
func peerAt(name, host string) orchestrator.Peer {
	return orchestrator.Peer{Name: name, Address: host + ":7390", AdminAddress: host + ":7391", GossipAddress: host + ":7392", RaftAddress: host + ":7393"}
}

func (w *World) addOrchestrator(name, host string, peers []orchestrator.Peer) {
	p := &process{w: w, name: name, host: host, disk: vfs.NewCrashableMem(), rng: w.stream("crash of " + name)}
	p.run = func(in *instance) (func(), error) {
		cfg := orchestrator.Defaults()
		cfg.Name, cfg.DataDir, cfg.Peers = name, "data", peers
		cfg.Listen, cfg.AdminListen, cfg.GossipListen, cfg.RaftListen = host+":7390", host+":7391", host+":7392", host+":7393"
		cfg.Bootstrap.FoundingNodes, cfg.Bootstrap.Vnodes = w.cfg.Nodes, w.cfg.Vnodes
		cfg.Bootstrap.Settings.HealthChecks = topology.HealthChecks{Interval: time.Second, Timeout: 500 * time.Millisecond, HealthyThreshold: 2, UnhealthyThreshold: 3}
		cfg.Bootstrap.Settings.Database0, cfg.Bootstrap.Settings.RedisValueBytes = "", 0 // a world has only the namespaces that its test uses
		if w.cfg.MaxHints > 0 {
			cfg.Bootstrap.Settings.MaxHints = w.cfg.MaxHints
		}
		cfg.ElectionTimeout, cfg.Recovery = 500*time.Millisecond, p.recovery
		cfg.Join = p.joins && p.recovery == nil
		if w.cfg.fleet != nil {
			w.cfg.fleet.configure(&cfg, in)
		}
		cfg.Logger, cfg.Software, cfg.Fatal = w.logger(name), "sim", in.fatal
		cfg.Seams = orchestrator.Seams{
			FS: in.faulty(p.disk), Listen: in.listen, Dial: in.dial, Identify: w.identify, WallClock: p.wall, BootClock: p.boot.now,
			Gossip: func(bind string) (memberlist.Transport, error) { return newGossipTransport(in, bind) },
			Raft:   func(bind, _ string) (raft.StreamLayer, error) { return newRaftStreams(in, bind) },
		}
		if w.cfg.Orchestrator != nil {
			w.cfg.Orchestrator(&cfg)
		}
		o, err := orchestrator.Start(cfg)
		if err != nil {
			return nil, err
		}
		return o.Stop, nil
	}
	w.processes[name] = p
}

// AddOrchestrator adds an orchestrator of another control plane. It does not start it.
func (w *World) AddOrchestrator(name string) {
	h := fmt.Sprintf("10.%d.1.%d", w.subnet, len(w.processes)+1)
	w.orchestrators = append(w.orchestrators, h+":7390")
	w.addOrchestrator(name, h, []orchestrator.Peer{peerAt(name, h)})
}

// AddJoiner adds an orchestrator that knows only itself and waits to be added to the cluster. It does not start it.
func (w *World) AddJoiner(name string) {
	h := fmt.Sprintf("10.%d.1.%d", w.subnet, len(w.processes)+1)
	w.addOrchestrator(name, h, []orchestrator.Peer{peerAt(name, h)})
	w.process(name).joins = true
}

// MoveOrchestrator gives a stopped orchestrator another host, and a configuration that names only itself. It keeps its disk.
func (w *World) MoveOrchestrator(name, host string) {
	disk := w.process(name).disk
	w.addOrchestrator(name, host, []orchestrator.Peer{peerAt(name, host)})
	w.process(name).disk, w.process(name).joins = disk, true
}

// Recover makes an orchestrator start with a recovery.
func (w *World) Recover(name string, s *clusterstate.State) { w.process(name).recovery = s }

// AddNode adds a node, and does not start it.
func (w *World) AddNode(name, zone string) {
	host := fmt.Sprintf("10.%d.0.%d", w.subnet, len(w.processes)+1)
	p := &process{w: w, name: name, host: host, disk: vfs.NewCrashableMem(), rng: w.stream("crash of " + name), zone: zone, node: name}
	p.run = func(in *instance) (func(), error) {
		cfg := node.Defaults()
		cfg.Name, cfg.Zone, cfg.DataDir = p.node, p.zone, "data"
		if p.role != "" {
			cfg.Role = p.role
		}
		cfg.Listen, cfg.AdminListen, cfg.GossipListen = host+":7400", host+":7401", host+":7402"
		if w.cfg.Redis {
			cfg.RedisListen = host + redisPort
		}
		cfg.CacheBytes, cfg.RecordCacheBytes, cfg.MemTableBytes = 1<<20, 1<<20, 1<<20
		for i := range w.cfg.Orchestrators {
			cfg.Orchestrators = append(cfg.Orchestrators, fmt.Sprintf("10.%d.1.%d:7390", w.subnet, i+1))
		}
		cfg.Orchestrators = append(cfg.Orchestrators, w.orchestrators...)
		cfg.Logger, cfg.Software, cfg.Fatal = w.logger(name), "sim", in.fatal
		cfg.Seams = node.Seams{
			FS: in.faulty(in.slowed(p.disk)), Listen: in.listen, Dial: in.dial, Identify: w.identify, WallClock: p.wall, BootClock: p.boot.now,
			BatchBytes: 100, CPU: w.cpu(p), Backups: func(target string) (backup.Target, error) { return w.cfg.Backups(name, target) },
			Gossip: func(bind string) (memberlist.Transport, error) { return newGossipTransport(in, bind) },
		}
		if w.cfg.Node != nil {
			w.cfg.Node(&cfg)
		}
		return in.runNode(cfg)
	}
	w.processes[name] = p
}

// runNode does what node.Run does.
func (in *instance) runNode(cfg node.Config) (stop func(), _ error) {
	n, err := node.Start(in.starting, cfg)
	if err != nil {
		return nil, err
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for {
			select {
			case <-in.starting.Done():
				n.Stop()
				return
			case <-n.Outdated():
			}
			n.Stop()
			if n, err = node.Start(in.starting, cfg); err != nil {
				if in.starting.Err() == nil {
					in.fatal(err)
				}
				return
			}
		}
	}()
	return func() { <-ended }, nil
}

// Rezone changes the zone of a node from its next start on.
func (w *World) Rezone(name, zone string) { w.processes[name].zone = zone }

// stream returns random numbers for one purpose. They do not depend on what is drawn for others.
func (w *World) stream(purpose string) *rand.Rand { return streamOf(w.cfg.Seed, purpose) }

func (w *World) cpu(p *process) func() float64 {
	switch {
	case w.cfg.fleet != nil:
		return func() float64 { return w.cfg.fleet.cpu(p.host) }
	case w.cfg.CPU != nil:
		return w.cfg.CPU
	}
	// Left to measure, a node would divide real CPU time by virtual time, and be busy on a slow machine.
	return func() float64 { return 0 }
}

func (w *World) logger(name string) *slog.Logger { return w.cfg.Logger.With("process", name) }

func (p *process) wall() int64 { return time.Now().UnixMilli() + p.offset.Load() }

func (in *instance) listen(address string) (net.Listener, error) {
	if in.ended.Load() {
		return nil, net.ErrClosed
	}
	return in.p.w.Net.Listen(address)
}

func (in *instance) dial(ctx context.Context, address string) (net.Conn, error) {
	if in.ended.Load() {
		return nil, net.ErrClosed
	}
	conn, err := in.p.w.Net.Dialer(in.p.host)(ctx, address)
	if err == nil && in.ended.Load() {
		// The crash came before the network knew of this attempt. The instance would tell witnesses what it writes to a disk
		// that was thrown away, and they would take its successor for an old copy.
		conn.Close()
		return nil, net.ErrClosed
	}
	return conn, err
}

func (w *World) begin(p *process) {
	if w.cfg.Starting != nil && p.started {
		w.cfg.Starting(p.name)
	}
	p.started = true
	in := &instance{p: p, ready: make(chan struct{}), died: make(chan struct{})}
	in.starting, in.cancel = context.WithCancel(context.Background())
	p.live = in
	go func() {
		defer close(in.ready)
		in.stop, in.err = p.run(in)
	}()
}

// await returns when a process that has begun to start serves, or why it does not.
func (w *World) await(p *process) error {
	select {
	case <-p.live.ready:
	case <-time.After(time.Minute):
		return errors.New("does not start within a minute")
	}
	if err := p.live.err; err != nil {
		p.live = nil
		return err
	}
	return nil
}

func (w *World) process(name string) *process {
	w.t.Helper()
	p := w.processes[name]
	if p == nil {
		w.t.Fatalf("there is no process %s", name)
	}
	return p
}

// Start starts a process, and returns when it serves.
func (w *World) Start(name string) {
	w.t.Helper()
	if err := w.TryStart(name); err != nil {
		w.t.Fatalf("%s does not start: %v", name, err)
	}
}

// Crash is a way in which a process can crash.
type Crash int

const (
	// Kill is kill -9: everything that was written stays, synced or not.
	Kill Crash = iota
	// PowerCut loses half of what was written and not synced.
	PowerCut
)

// Crash ends a process at once.
func (w *World) Crash(name string, how Crash) {
	w.t.Helper()
	p := w.process(name)
	in := p.live
	in.ended.Store(true)
	w.Net.Crash(p.host)
	unsynced := 100
	if how == PowerCut {
		unsynced = 50
	}
	// The old instance keeps the old disk, so what it still does has no effect.
	p.disk = p.disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: unsynced, RNG: p.rng})
	p.live = nil
	w.end(in)
}

// Stop ends a process as SIGTERM does.
func (w *World) Stop(name string) {
	w.t.Helper()
	p := w.process(name)
	in := p.live
	p.live = nil
	w.end(in)
	in.ended.Store(true)
}

func (w *World) end(in *instance) {
	in.cancel()
	<-in.ready
	if in.stop != nil {
		in.stop()
	}
}

// Wipe gives a stopped process an empty disk.
func (w *World) Wipe(name string) { w.process(name).disk = vfs.NewCrashableMem() }

// Disk returns a process's disk.
func (w *World) Disk(name string) vfs.FS { return w.process(name).disk }

// SetClock sets by how much a process's wall clock is ahead.
func (w *World) SetClock(name string, ahead time.Duration) {
	w.process(name).offset.Store(ahead.Milliseconds())
}

// SetRate sets how fast a process's boot-time clock runs. 1 is right.
func (w *World) SetRate(name string, rate float64) { w.process(name).boot.setRate(rate) }

// bootClock is a boot-time clock. It continues while its process is down, and is never set.
type bootClock struct {
	mu   sync.Mutex
	at   time.Time
	sum  time.Duration
	rate float64 // 0: right
}

func (c *bootClock) now() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.advance()
}

// REQUIRES: c.mu is held.
func (c *bootClock) advance() time.Duration {
	now := time.Now()
	if !c.at.IsZero() {
		rate := c.rate
		if rate == 0 {
			rate = 1
		}
		c.sum += time.Duration(float64(now.Sub(c.at)) * rate)
	}
	c.at = now
	return c.sum
}

func (c *bootClock) setRate(rate float64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.advance()
	c.rate = rate
}

// Host returns the host of a process.
func (w *World) Host(name string) string { return w.process(name).host }

// Isolate cuts a process off from all others, in both directions.
func (w *World) Isolate(name string) { w.Partition([]string{name}) }

// Reconnect undoes Isolate.
func (w *World) Reconnect(name string) { w.Join([]string{name}) }

// Endpoints returns the addresses of all nodes.
func (w *World) Endpoints() (out []string) {
	if fl := w.cfg.fleet; fl != nil && fl.r.topologies.latest() != nil { // the control loops launch and end nodes
		for _, n := range fl.r.topologies.latest().Nodes {
			out = append(out, n.Address)
		}
		return out
	}
	for _, name := range numbered("node", w.cfg.Nodes) {
		out = append(out, w.Host(name)+":7400")
	}
	return out
}

// Operator is the user of clients and connections for which no other one is named.
const Operator = "operator"

// hostOf returns a new host for a client of a user.
func (w *World) hostOf(user string) string {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.clients++
	host := fmt.Sprintf("10.%d.2.%d", w.subnet, w.mu.clients)
	w.users.Store(host, user)
	return host
}

// identify returns the name at the other end of a connection, which is a process or a client's user.
func (w *World) identify(conn net.Conn) (name string, process bool) {
	host := hostOf(conn.RemoteAddr().String())
	if user, ok := w.users.Load(host); ok {
		return user.(string), false
	}
	return host, true
}

// Dialer returns the function that opens the connections of a new client of a user.
func (w *World) Dialer(user string) func(ctx context.Context, address string) (net.Conn, error) {
	return w.Net.Dialer(w.hostOf(user))
}

// Client connects a client.
func (w *World) Client(opts ...client.Option) *client.Client {
	w.t.Helper()
	return w.ClientAs(Operator, opts...)
}

// ClientAs connects a client of a user.
func (w *World) ClientAs(user string, opts ...client.Option) *client.Client {
	w.t.Helper()
	c, err := client.New(context.Background(), w.Endpoints(), append(opts, client.WithDialer(w.Dialer(user)))...)
	if err != nil {
		w.t.Fatal(err)
	}
	return c
}

// ClientOf connects a client that reaches only one node.
func (w *World) ClientOf(node string) *client.Client {
	w.t.Helper()
	own, dial := w.process(node).host+":7400", w.Dialer(Operator)
	c, err := client.New(context.Background(), []string{own}, client.WithDialer(func(ctx context.Context, address string) (net.Conn, error) {
		if address != own {
			return nil, fmt.Errorf("%s is out of reach", address)
		}
		return dial(ctx, address)
	}))
	if err != nil {
		w.t.Fatal(err)
	}
	return c
}

// Redis connects a client of Redis to a node. The caller must close the connection.
func (w *World) Redis(node string) *resp.Conn {
	w.t.Helper()
	conn, err := w.Dialer(Operator)(context.Background(), w.process(node).host+redisPort)
	if err != nil {
		w.t.Fatal(err)
	}
	return resp.New(conn)
}

// Control returns the control service of a process.
func (w *World) Control(name string) adminv1.ControlServiceClient {
	w.t.Helper()
	return w.ControlAs(Operator, name)
}

// ControlAs returns the control service of a process for a user.
func (w *World) ControlAs(user, name string) adminv1.ControlServiceClient {
	w.t.Helper()
	return adminv1.NewControlServiceClient(w.ConnAs(user, name))
}

// Conn returns a connection to a process's gRPC server. It is closed with the world.
func (w *World) Conn(name string) *grpc.ClientConn {
	w.t.Helper()
	return w.ConnAs(Operator, name)
}

// ConnAs is Conn for a user.
func (w *World) ConnAs(user, name string) *grpc.ClientConn {
	w.t.Helper()
	port := ":7400"
	if w.process(name).node == "" {
		port = ":7390"
	}
	cc, err := rpc.Transport{Dial: w.Dialer(user)}.NewConn(w.process(name).host + port)
	if err != nil {
		w.t.Fatal(err)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.conns = append(w.mu.conns, cc)
	return cc
}

// TryStart is Start for processes that may refuse to start.
func (w *World) TryStart(name string) error {
	p := w.process(name)
	w.begin(p)
	return w.await(p)
}

// CopyDisk returns a copy of a process's disk.
func (w *World) CopyDisk(name string) *vfs.MemFS {
	return w.process(name).disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: w.rng})
}

// Mute drops a node's gossip with the hosts for which deaf returns true. Nil undoes it.
func (w *World) Mute(name string, deaf func(host string) bool) {
	if deaf == nil {
		w.process(name).deafTo.Store(nil)
		return
	}
	w.process(name).deafTo.Store(&deaf)
}

// at returns the process that serves at an address.
func (w *World) at(address string) *process {
	for _, p := range w.processes {
		if strings.HasPrefix(address, p.host+":") {
			return p
		}
	}
	return nil
}

// SetDisk replaces the disk of a stopped process.
func (w *World) SetDisk(name string, disk *vfs.MemFS) { w.process(name).disk = disk }

// Close stops every process, and leaves their goroutines time to end.
func (w *World) Close() {
	w.StopAll()
	time.Sleep(time.Minute)
}

// StopAll is Close without the wait, for a world that runs in real time.
func (w *World) StopAll() {
	w.mu.Lock()
	conns := w.mu.conns
	w.mu.Unlock()
	for _, cc := range conns {
		cc.Close()
	}
	for _, p := range w.processes {
		if p.live != nil {
			w.Stop(p.name)
		}
	}
}
