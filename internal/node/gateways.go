package node

import (
	"context"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/gateway/httpkv"
	"github.com/kvasirdb/kvasir/internal/gateway/redis"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/crossing"
	"github.com/kvasirdb/kvasir/internal/gateway/redis/roster"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/transport/port"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// gateways serve clients that do not speak gRPC. They share a client of the cluster, since that finds out what became of
// a write when a node fails. This node coordinates most of its requests. The zero value is a node that has no such port.
type gateways struct {
	crossings                   crossing.Sampler
	redisListener, httpListener net.Listener
	cursors                     engine.Cursors
	lookups                     engine.Lookups
	roster                      *roster.Roster
	client                      atomic.Pointer[client.Client]
	reader                      clientopt.Reader[client.Value]
	end                         context.CancelFunc
	serving                     sync.WaitGroup
}

func (g *gateways) listen(cfg *Config) (err error) {
	if cfg.RedisListen != "" {
		g.redisListener, err = cfg.Seams.Listen(cfg.RedisListen)
	}
	if cfg.HTTPListen != "" && err == nil {
		g.httpListener, err = cfg.Seams.Listen(cfg.HTTPListen)
	}
	return err
}

// ports returns the ports of a node.
func (c *Config) ports() *port.Set {
	return &port.Set{
		Addresses:   [...]string{port.GRPC: c.Advertise, port.Redis: c.advertised(c.RedisListen), port.HTTP: c.advertised(c.HTTPListen), port.Admin: c.AdminAdvertise},
		MemoryBytes: c.MemoryBytes, Logger: c.Logger,
	}
}

// advertised returns the address at which clients reach a gateway. One that listens on all addresses is reached by the host that the
// node advertises.
func (c *Config) advertised(listen string) string {
	if number := portIn(listen); number != "" && rpc.CheckAddress(listen, true) != nil {
		return net.JoinHostPort(secure.HostIn(c.Advertise), number)
	}
	return listen
}

// portIn returns the port of an address, or "" if it has none.
func portIn(address string) string {
	_, number, _ := net.SplitHostPort(address)
	return number
}

// besideRedis returns the address of a port on the host of redis_listen, or "" for port 0.
func (c *Config) besideRedis(number int) string {
	if number == 0 {
		return ""
	}
	return net.JoinHostPort(secure.HostIn(c.RedisListen), strconv.Itoa(number))
}

// stop returns when the requests that have begun are answered.
func (g *gateways) stop() {
	if g.end != nil {
		g.end()
		g.serving.Wait()
	}
	if c := g.client.Load(); c != nil {
		c.Close()
	}
	for _, l := range []net.Listener{g.redisListener, g.httpListener} {
		if l != nil {
			l.Close() // closed already where a server had it
		}
	}
}

func (n *Node) startGateways() {
	g := &n.gateways
	if g.redisListener == nil && g.httpListener == nil {
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	g.end = cancel
	g.serving.Go(func() { n.connectGateways(ctx) })
	serve := func(run func(context.Context, net.Listener) error, l net.Listener) {
		g.serving.Go(func() {
			if err := run(ctx, l); err != nil {
				n.cfg.Fatal(err)
			}
		})
	}
	if g.redisListener != nil {
		sentinelAddress := n.addRedisPort("redis_sentinel_port", n.cfg.besideRedis(n.cfg.RedisSentinelPort))
		replicaAddress := n.addRedisPort("redis_replica_port", n.cfg.besideRedis(n.cfg.RedisReplicaPort))
		clusterAddress := n.addRedisPort("redis_cluster_listen", n.cfg.RedisClusterListen)
		serve(redis.New(redis.Config{
			Client: g.client.Load, Topology: n.fence.Topology, Run: n.coordinator.Run, Cursors: &g.cursors, Hub: n.hub, Scripts: n.scripts, Guard: n.guard,
			Hold: n.coordinator.Hold, Transport: n.transport, Pool: n.pool, Logger: n.cfg.Logger, Metrics: n.registry, Software: n.cfg.Software, Grace: n.cfg.DrainTimeout,
			MemoryBytes: n.cfg.MemoryBytes, Lookups: &g.lookups, Roster: g.roster, SharesReads: n.coordinator.SharesReads, SlowLog: n.slowLog, Quota: n.quota,
			Crossings: &g.crossings, AwaitThrottle: n.coordinator.Admission.AwaitThrottle, Reader: &g.reader,
			DeleteUpTo: n.coordinator.DeleteUpTo, LatestMillis: func() int64 { return max(n.clock.Now()+2*replica.MaxOffset, n.clock.Last().Millis()) },
			Slow: n.peers.Slow, HealthChanged: n.healthChanged, Alive: n.peers.Alive, SentinelAddress: sentinelAddress, ReplicaAddress: replicaAddress,
			ClusterAddress: clusterAddress, Local: n.coordinator,
			Get: kvService{Coordinator: n.coordinator, node: n}.Get, ReadWhole: n.coordinator.ReadWhole,
		}).Serve, g.redisListener)
	}
	if g.httpListener != nil {
		serve(httpkv.New(httpkv.Config{
			Client: g.client.Load, Service: kvService{Coordinator: n.coordinator, node: n}, Topology: n.fence.Topology, Ready: n.ready,
			Wall: n.clock.Wall, Timestamp: n.clock.Last, CheckClock: n.clock.CheckOffset, Guard: n.guard, Transport: n.transport, Hosts: append([]string{n.cfg.Advertise}, n.cfg.HTTPHosts...),
			Logger: n.cfg.Logger, Metrics: n.registry, Grace: n.cfg.DrainTimeout, SlowLog: n.slowLog,
		}).Serve, g.httpListener)
	}
}

// addRedisPort lets the Redis listener also accept at another address, and returns the address for clients, or "".
//
// A port that cannot be opened does not stop the node. The chart, Compose and kvctl dev set these ports for existing clusters, too, where
// another program may have them. The node does not name such a port to clients.
func (n *Node) addRedisPort(setting, listen string) string {
	if listen == "" {
		return ""
	}
	l, err := n.cfg.Seams.Listen(listen)
	if err != nil {
		n.cfg.Logger.Error("cannot open a port for Sentinel mode or cluster mode, so the node runs without it: free the port or change the setting, and restart the node",
			"setting", setting, "err", err)
		return ""
	}
	n.gateways.redisListener = port.Merge(n.gateways.redisListener, l)
	return n.cfg.advertised(listen)
}

// newClient returns a client of the cluster that has the certificate of this node.
func (n *Node) newClient(ctx context.Context, options ...client.Option) (*client.Client, error) {
	files := n.cfg.TLS
	return client.New(ctx, []string{n.cfg.Advertise}, append(options, client.WithTLSFiles(files.Cert, files.Key, files.CA), client.WithDialer(n.cfg.Seams.Dial))...)
}

func (n *Node) connectGateways(ctx context.Context) {
	var options []client.Option
	if n.cfg.role() == topology.Data {
		serve := kvService{Coordinator: n.coordinator, node: n}.serveLocal
		own := rpc.OwnNode{Incarnation: n.id.Incarnation, Address: n.cfg.Advertise, Started: n.started, Wall: n.clock.Wall, Serve: serve}
		options = append(options, clientopt.OwnNode(own, &n.gateways.reader))
	}
	for {
		c, err := n.newClient(ctx, options...)
		if err == nil {
			n.gateways.client.Store(c)
			return
		}
		if ctx.Err() == nil {
			n.cfg.Logger.Warn("cannot serve Redis and HTTP clients yet", "err", err)
		}
		if !chans.Await(ctx, time.After(time.Second)) {
			return
		}
	}
}
