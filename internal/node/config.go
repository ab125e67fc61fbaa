package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net"
	"net/http"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/memberlist"
	"github.com/prometheus/client_golang/prometheus"
	"go.yaml.in/yaml/v3"

	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/peers"
	"github.com/kvasirdb/kvasir/internal/sys/background"
	"github.com/kvasirdb/kvasir/internal/sys/masterkey"
	"github.com/kvasirdb/kvasir/internal/transport/access"
	"github.com/kvasirdb/kvasir/internal/transport/admin"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// Config holds the process settings of a node. The settings that the whole cluster shares, such as
// namespaces, limits and health checks, are in the topology. The help tags describe the settings, and DefaultsFor has
// their defaults. An advertised address defaults to the listen address, which must then name a host.
type Config struct {
	Name          string   `yaml:"name" help:"name of the node (required)"`
	Zone          string   `yaml:"zone" help:"failure domain of the node, such as a rack or availability zone; replicas are spread over zones; may change between starts"`
	Region        string   `yaml:"region,omitempty" help:"region of the node, in a cluster with the setting regions; default: the region of the other nodes of its zone"`
	Role          string   `yaml:"role" help:"data, or reporting: hold copies for reports only, and serve no reads and writes; a data directory keeps its role"`
	DataDir       string   `yaml:"data_dir" help:"data directory (required)"`
	Orchestrators []string `yaml:"orchestrators" help:"gRPC addresses of orchestrators, host:port (required)"`

	Listen             string   `yaml:"listen" help:"host:port for clients and nodes (gRPC)"`
	AdminListen        string   `yaml:"admin_listen" help:"host:port for health, metrics and the console (HTTP)"`
	GossipListen       string   `yaml:"gossip_listen" help:"host:port for gossip (TCP and UDP)"`
	RedisListen        string   `yaml:"redis_listen,omitempty" help:"host:port for Redis clients, such as 0.0.0.0:7404; empty: none"`
	RedisSentinelPort  int      `yaml:"redis_sentinel_port,omitempty" help:"port that answers as a Redis Sentinel, on the host of redis_listen, such as 7406; 0: none"`
	RedisReplicaPort   int      `yaml:"redis_replica_port,omitempty" help:"port for Sentinel clients that read from replicas, on the host of redis_listen, such as 7403; 0: none"`
	RedisClusterListen string   `yaml:"redis_cluster_listen,omitempty" help:"host:port for Redis Cluster clients, such as 0.0.0.0:7407; needs redis_listen; empty: none"`
	HTTPListen         string   `yaml:"http_listen,omitempty" help:"host:port for HTTP clients, such as 0.0.0.0:7405; empty: none"`
	HTTPHosts          []string `yaml:"http_hosts,omitempty" help:"host names that http_listen accepts without TLS, besides IP addresses, localhost and the host of advertise"`
	Advertise          string   `yaml:"advertise" help:"host:port at which others reach listen (default: listen)"`
	AdminAdvertise     string   `yaml:"admin_advertise" help:"host:port at which others reach admin_listen"`
	GossipAdvertise    string   `yaml:"gossip_advertise" help:"host:port at which others reach gossip_listen"`

	CacheBytes          int64         `yaml:"cache_bytes" help:"size of the block cache, in bytes; by default smaller with less than 1 GiB of memory, and larger with more than 2 GiB"`
	RecordCacheBytes    int64         `yaml:"record_cache_bytes" help:"size of the cache of records that are read often or were written recently, in bytes; 0: none"`
	MemTableBytes       int64         `yaml:"memtable_bytes" help:"size of one memtable, in bytes"`
	MinBlobBytes        int           `yaml:"min_blob_bytes,omitempty" help:"size from which records go to blob files: faster writes, slower scans and backups; 0: from 2 MiB"`
	CPULimit            float64       `yaml:"cpu_limit" help:"CPU cores that count as 100% utilization; 0: what the control groups (cgroups) allow, or all cores"`
	MinFreeDiskBytes    int64         `yaml:"min_free_disk_bytes" help:"free disk space below which writes are refused; 0: a twentieth of the disk, at most 1 GiB"`
	ScrubCycle          time.Duration `yaml:"scrub_cycle" help:"how often all data on disk is read to find bit rot"`
	ScrubBytesPerSecond int64         `yaml:"scrub_bytes_per_second" help:"minimum rate at which data is read to find bit rot, in bytes per second"`
	// The node receives less than MoveBytesPerSecond, down to 1 MiB, while commits are slow: they take more than twice as long
	// as usual, and at least MoveCommitDelay longer. With a delay of 0, slow commits are ignored.
	MoveBytesPerSecond int           `yaml:"move_bytes_per_second" help:"maximum rate at which the node receives data that moves to it, in bytes per second"`
	MoveCommitDelay    time.Duration `yaml:"move_commit_delay" help:"how much slower commits may become before the node throttles data that moves to it; 0: no limit"`

	DiskStallAfter time.Duration `yaml:"disk_stall_after" help:"how long a disk sync may take before the node stops serving requests, until the disk responds again"`
	DrainTimeout   time.Duration `yaml:"drain_timeout" help:"how long a shutdown waits for requests in progress"`
	ReadyWhen      string        `yaml:"ready_when,omitempty" help:"when /readyz answers 200 after a start: serving, or caught_up: once the node also has the writes that it missed"`
	OnRemoved      string        `yaml:"on_removed,omitempty" help:"what the node does if the cluster has removed it: exit at its next start, or start_over with an empty data directory"`
	// TLS names three PEM files, or none. It protects gRPC and Raft. Gossip is protected by GossipKey.
	TLS           secure.TLSFiles  `yaml:"tls"`
	AdminTLS      string           `yaml:"admin_tls,omitempty" onoff:"true" help:"on: admin_listen has TLS and asks for a certificate, a token or a password, except for /livez and /readyz; off: it needs no login; auto: on if the process has TLS"`
	Encryption    masterkey.Source `yaml:"encryption,omitempty"`
	BackupKeyFile string           `yaml:"backup_key_file,omitempty" help:"file with the key that encrypts scheduled backups (see kvctl backup key); the same on every node"`
	GossipKey     string           `yaml:"gossip_key" help:"16, 24 or 32 bytes in base64 that encrypt gossip; the same on every process"`

	// The fields below are set by the program, not by the operator.

	// MemoryBytes is how much memory the process may use, or 0 if that is not known.
	MemoryBytes uint64 `yaml:"-"`
	// Background counts long computations, so that the process can add processors for them. May be nil.
	Background *background.Tasks `yaml:"-"`
	// DiskWaits counts the nanoseconds that system calls on files take, for the same purpose. May be nil.
	DiskWaits *atomic.Int64 `yaml:"-"`
	// ProbeDirectReads is that of storage.Config.
	ProbeDirectReads func() error `yaml:"-"`
	// AuditLog gets who changes the cluster, logs in or is refused something. May be nil.
	AuditLog *access.AuditLog `yaml:"-"`
	// Console returns the web pages of the admin port, or nil. May be nil.
	Console func(*access.Guard, rpc.Transport) http.Handler `yaml:"-"`
	// Logger is required. Software is the version of the program.
	Logger   *slog.Logger `yaml:"-"`
	Software string       `yaml:"-"`
	// Fatal is called when the disk fails. It must not return in production.
	Fatal func(error) `yaml:"-"`
	// Restart begins a restart of the process by ending the context of Run. It returns an error if the
	// process could not start again. Nil if the process cannot be restarted.
	Restart func(context.Context, topology.Version) error `yaml:"-"`
	// Seams holds what simulations replace. Production uses the zero value.
	Seams Seams `yaml:"-"`
}

// Seams holds what connects a node to the world: files, network and clocks. Simulations replace them. A nil
// field means the real one.
type Seams struct {
	FS     vfs.FS
	Listen func(address string) (net.Listener, error)
	Dial   rpc.Dialer
	// Identify is rpc.Transport.Identify.
	Identify func(net.Conn) (name string, process bool)
	// Gossip returns the transport for an address to bind.
	Gossip func(bind string) (memberlist.Transport, error)
	// WallClock returns milliseconds since 1970.
	WallClock func() int64
	// BootClock is boottime.Now.
	BootClock func() time.Duration
	// BatchBytes is the size from which a vnode moves in files instead of batches. Small stores never reach it.
	BatchBytes int
	// FillBytesPerSecond replaces MoveBytesPerSecond for vnodes that move here, so that scans alone can be slow.
	FillBytesPerSecond int
	// Intercept is peers.Config.Intercept.
	Intercept func(peers.Send) peers.Send
	// Backups returns the target of a name.
	Backups func(name string) (backup.Target, error)
	// CPU returns the share of its CPU that the process uses, since simulated processes share a real one.
	CPU func() float64
	// NoneIsSlow is peers.Config.NoneIsSlow.
	NoneIsSlow bool
	// ReadKeys is Encryption.Read.
	ReadKeys func(context.Context) (masterkey.Keys, error)
	// Metrics is called with the registry of the node, before its parts register.
	Metrics func(*prometheus.Registry)
	// Version is the highest cluster version that the node supports, so that it passes for another release.
	Version topology.Version
}

func (s *Seams) version() topology.Version { return cmp.Or(s.Version, topology.MaxVersion) }

// Defaults returns a configuration with every default filled in.
func Defaults() Config {
	return Config{
		Zone: "default", Role: topology.Data.String(), AdminTLS: "auto", ReadyWhen: readyWhenServing, OnRemoved: onRemovedExit,
		Listen: "0.0.0.0:7400", AdminListen: "0.0.0.0:7401", GossipListen: "0.0.0.0:7402",
		CacheBytes: 128 << 20, RecordCacheBytes: 128 << 20, MemTableBytes: 32 << 20,
		ScrubCycle: 7 * 24 * time.Hour, ScrubBytesPerSecond: 4 << 20,
		MoveBytesPerSecond: 64 << 20, MoveCommitDelay: 2 * time.Millisecond,
		DiskStallAfter: 10 * time.Second, DrainTimeout: 10 * time.Second,
	}
}

// Complete fills in empty fields whose defaults depend on other fields.
func (c *Config) Complete() {
	c.Advertise = cmp.Or(c.Advertise, c.Listen)
	c.AdminAdvertise = cmp.Or(c.AdminAdvertise, c.AdminListen)
	c.GossipAdvertise = cmp.Or(c.GossipAdvertise, c.GossipListen)
}

// Validate returns an error that names every key with an impossible value.
// REQUIRES: Complete was called.
func (c *Config) Validate() error {
	var errs []error
	bad := func(key string, err error) {
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", key, err))
		}
	}
	want := func(key string, value any, allowed string, ok bool) {
		if !ok {
			bad(key, fmt.Errorf("%v: want %s", value, allowed))
		}
	}
	bad("name", topology.CheckName("node", c.Name))
	bad("zone", topology.CheckName("zone", c.Zone))
	if c.Region != "" {
		bad("region", quorum.CheckRegion(c.Region))
	}
	if c.role() == 0 {
		bad("role", fmt.Errorf("%q: want data or reporting", c.Role))
	}
	if c.DataDir == "" {
		bad("data_dir", errors.New("is required"))
	}
	if len(c.Orchestrators) == 0 {
		bad("orchestrators", errors.New("at least one gRPC address is required"))
	}
	for _, a := range c.Orchestrators {
		bad("orchestrators", rpc.CheckAddress(a, true))
	}
	bad("listen", rpc.CheckAddress(c.Listen, false))
	bad("admin_listen", rpc.CheckAddress(c.AdminListen, false))
	bad("gossip_listen", rpc.CheckAddress(c.GossipListen, false))
	if c.RedisListen != "" {
		bad("redis_listen", rpc.CheckAddress(c.RedisListen, false))
	}
	want("redis_sentinel_port", c.RedisSentinelPort, "0 to 65535", c.RedisSentinelPort >= 0 && c.RedisSentinelPort <= math.MaxUint16)
	want("redis_replica_port", c.RedisReplicaPort, "0 to 65535", c.RedisReplicaPort >= 0 && c.RedisReplicaPort <= math.MaxUint16)
	want("redis_replica_port", c.RedisReplicaPort, "another port than redis_sentinel_port", c.RedisReplicaPort == 0 || c.RedisReplicaPort != c.RedisSentinelPort)
	if c.RedisClusterListen != "" {
		bad("redis_cluster_listen", rpc.CheckAddress(c.RedisClusterListen, false))
		// The server tells its ports apart by their numbers.
		taken := []string{portIn(c.RedisListen), strconv.Itoa(c.RedisSentinelPort), strconv.Itoa(c.RedisReplicaPort)}
		want("redis_cluster_listen", c.RedisClusterListen, "another port than redis_listen, redis_sentinel_port and redis_replica_port",
			!slices.Contains(taken, portIn(c.RedisClusterListen)))
	}
	if c.HTTPListen != "" {
		bad("http_listen", rpc.CheckAddress(c.HTTPListen, false))
	}
	bad("advertise", rpc.CheckAddress(c.Advertise, true))
	bad("admin_advertise", rpc.CheckAddress(c.AdminAdvertise, true))
	bad("gossip_advertise", rpc.CheckAddress(c.GossipAdvertise, true))
	want("record_cache_bytes", c.RecordCacheBytes, "0 or more", c.RecordCacheBytes >= 0)
	want("cache_bytes", c.CacheBytes, "at least 1048576", c.CacheBytes >= 1<<20)
	want("memtable_bytes", c.MemTableBytes, "1048576 to 1073741824", c.MemTableBytes >= 1<<20 && c.MemTableBytes <= 1<<30)
	want("min_blob_bytes", c.MinBlobBytes, "0 or more", c.MinBlobBytes >= 0)
	bad("cache_bytes", c.checkCaches())
	want("cpu_limit", c.CPULimit, "0 (automatic) or more", c.CPULimit >= 0 && !math.IsInf(c.CPULimit, 1)) // NaN is not at least 0
	want("min_free_disk_bytes", c.MinFreeDiskBytes, "0 (automatic) or more", c.MinFreeDiskBytes >= 0)
	want("scrub_cycle", c.ScrubCycle, "1m to 8760h", c.ScrubCycle >= time.Minute && c.ScrubCycle <= 365*24*time.Hour)
	want("scrub_bytes_per_second", c.ScrubBytesPerSecond, "at least 1024", c.ScrubBytesPerSecond >= 1<<10)
	want("move_bytes_per_second", c.MoveBytesPerSecond, "65536 to 68719476736", c.MoveBytesPerSecond >= 64<<10 && c.MoveBytesPerSecond <= 64<<30)
	want("move_commit_delay", c.MoveCommitDelay, "0s to 1m", c.MoveCommitDelay >= 0 && c.MoveCommitDelay <= time.Minute)
	want("disk_stall_after", c.DiskStallAfter, "1s to 10m", c.DiskStallAfter >= time.Second && c.DiskStallAfter <= 10*time.Minute)
	want("drain_timeout", c.DrainTimeout, "0s to 10m", c.DrainTimeout >= 0 && c.DrainTimeout <= 10*time.Minute)
	want("ready_when", c.ReadyWhen, "serving or caught_up", c.ReadyWhen == readyWhenServing || c.ReadyWhen == readyWhenCaughtUp)
	want("on_removed", c.OnRemoved, "exit or start_over", c.OnRemoved == onRemovedExit || c.OnRemoved == onRemovedStartOver)
	bad("tls", c.TLS.Check())
	bad("encryption", c.Encryption.Check(c.DataDir))
	bad("admin_tls", admin.CheckTLS(c.AdminTLS, c.TLS))
	_, err := rpc.DecodeKey(c.GossipKey)
	bad("gossip_key", err)
	return errors.Join(errs...)
}

// ReachedAt returns the addresses at which TLS connections reach the node.
// REQUIRES: Complete was called.
func (c *Config) ReachedAt() []string {
	if admin.HasTLS(c.AdminTLS, c.TLS) {
		return []string{c.Advertise, c.AdminAdvertise}
	}
	return []string{c.Advertise}
}

// role returns the role that Role names, or 0.
func (c *Config) role() topology.Role {
	for _, r := range []topology.Role{topology.Data, topology.Reporting} {
		if c.Role == r.String() {
			return r
		}
	}
	return 0
}

// hash returns a hash that is equal on nodes with equal settings. It leaves out settings that differ on each
// node, such as the name. Of secrets and their files it only includes whether they are set.
func (c Config) hash() uint64 {
	c.Name, c.Zone, c.Region, c.DataDir = "", "", "", ""
	c.RedisListen, c.RedisClusterListen, c.HTTPListen, c.HTTPHosts = "", "", "", nil
	c.RedisSentinelPort, c.RedisReplicaPort = 0, 0
	c.ReadyWhen, c.OnRemoved = "", "" // they are about the supervisor
	c.Listen, c.AdminListen, c.GossipListen, c.Advertise, c.AdminAdvertise, c.GossipAdvertise = "", "", "", "", "", ""
	c.Orchestrators = slices.Sorted(slices.Values(c.Orchestrators))
	if c.GossipKey != "" {
		c.GossipKey = "set"
	}
	if c.Encryption.IsSet() {
		c.Encryption = masterkey.Source{KeyFile: "set"}
	}
	if admin.HasTLS(c.AdminTLS, c.TLS) {
		c.AdminTLS = "on"
	} else {
		c.AdminTLS = "" // as on nodes of versions that do not have it
	}
	if c.TLS != (secure.TLSFiles{}) {
		set := secure.TLSFiles{Cert: "set"}
		if c.TLS.PeerCA != "" {
			set.PeerCA = "set"
		}
		c.TLS = set
	}
	b, err := yaml.Marshal(c)
	if err != nil { // a struct of texts and numbers has a YAML
		panic(fmt.Sprintf("node: hash the configuration: %v", err))
	}
	return xxhash.Sum64(b)
}

// gossipKey returns the key that gossip is encrypted with, or nil.
// REQUIRES: Validate returned nil.
func (c *Config) gossipKey() []byte {
	key, _ := rpc.DecodeKey(c.GossipKey)
	return key
}
