package orchestrator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/control/provision"
	"github.com/kvasirdb/kvasir/internal/core/ring"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/sys/masterkey"
	"github.com/kvasirdb/kvasir/internal/transport/access"
	"github.com/kvasirdb/kvasir/internal/transport/admin"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// Peer is an orchestrator, with the addresses at which others reach it.
type Peer struct {
	Name          string `yaml:"name"`
	Address       string `yaml:"address"`
	AdminAddress  string `yaml:"admin_address"`
	GossipAddress string `yaml:"gossip_address"`
	RaftAddress   string `yaml:"raft_address"`
}

// Bootstrap configures a new cluster. It has no effect once the cluster has been founded.
type Bootstrap struct {
	// FoundingNodes is how many data nodes must have registered before the ring forms.
	// Default 3.
	FoundingNodes int `yaml:"founding_nodes" help:"data nodes that must have registered before the ring forms"`
	// Vnodes is the number of vnodes, a power of two. Default 256.
	Vnodes int `yaml:"vnodes" help:"number of vnodes, a power of two; fixed for the life of the cluster"`
	// Administrator and AppTokenSHA256, unless they are "", give the cluster its first users.
	Administrator  string `yaml:"administrator" help:"first user, who may do everything"`
	AppTokenSHA256 string `yaml:"app_token_sha256" help:"SHA-256 hash, in hex, of a token for a first user named app, who may read and write namespace default and database 0"`
	// PrometheusTokenSHA256, unless it is "", adds a user who has no permissions, and can therefore only read metrics.
	PrometheusTokenSHA256 string `yaml:"prometheus_token_sha256" help:"SHA-256 hash, in hex, of a token for a first user named prometheus, who may only read metrics"`
	// Access takes the place of Settings.Access, because its default depends on TLS: auto, off, warn or on. Default auto.
	Access string `yaml:"access" onoff:"true" help:"whether users need permissions: off, on, or warn, which only logs what would be refused; auto: on if the orchestrator has TLS"`
	// Settings are the first settings of the cluster. In files they are beside the keys above. Without
	// min_capacity and max_capacity, which is the default, there is no auto-scaling group.
	Settings topology.Settings `yaml:",inline"`
}

// Config holds an orchestrator's process settings.
type Config struct {
	// Name is one of Peers. Required.
	Name string `yaml:"name" help:"name of this orchestrator, which must be listed in peers (required)"`
	// DataDir is the directory of the Raft store. Required.
	DataDir string `yaml:"data_dir" help:"directory of the Raft store (required)"`
	// Listen, AdminListen, GossipListen and RaftListen are the host:port to listen on.
	// Defaults 0.0.0.0:7390 to 0.0.0.0:7393.
	Listen       string `yaml:"listen" help:"host:port for nodes, clients and kvctl (gRPC)"`
	AdminListen  string `yaml:"admin_listen" help:"host:port for health, metrics and the console (HTTP)"`
	GossipListen string `yaml:"gossip_listen" help:"host:port for gossip (TCP and UDP)"`
	RaftListen   string `yaml:"raft_listen" help:"host:port for Raft"`
	// Peers lists the orchestrators that found a cluster, including this one: 1, 3 or 5, the same on each. Afterwards this
	// orchestrator's entry gives its addresses, and the other entries only say where to look for the others.
	Peers []Peer `yaml:"peers" help:"the 1, 3 or 5 orchestrators that create the cluster, each with name, address, admin_address, gossip_address and raft_address (required; only in the file)"`
	// Join is for an orchestrator that is added to a cluster. Peers may then have any length.
	Join bool `yaml:"join_existing,omitempty" help:"never create a new cluster: with an empty data_dir, wait for kvctl orchestrator add; peers needs only this orchestrator"`
	// Bootstrap configures a new cluster.
	Bootstrap Bootstrap `yaml:"bootstrap"`
	// Recover is the path of the file that kvctl recover wrote. The orchestrators of a new
	// generation start with it in empty directories. Afterwards it has no effect.
	Recover string `yaml:"recover" help:"file written by kvctl recover, to begin a new generation of a cluster whose orchestrators are lost; data_dir must be empty"`
	// ElectionTimeout is the least time that an orchestrator waits for its leader before it starts
	// an election. Default 1 s.
	ElectionTimeout time.Duration `yaml:"election_timeout" help:"minimum time without a leader before an election"`
	// HoldVersion, unless it is 0, keeps the version of the cluster from rising above it. It is a setting of the process, because
	// the leader of the previous release could not take it as one of the cluster.
	HoldVersion int `yaml:"hold_version,omitempty" help:"keep the cluster at this version during an upgrade, so that you can go back; 0: raise it once every process supports a higher one"`
	// Provision configures what launches and ends nodes. Default nothing: the orchestrators only
	// recommend.
	Provision provision.Config `yaml:"provisioner"`
	// TLS names PEM files: all three or none. It protects gRPC and Raft. Gossip has a key of its
	// own.
	TLS        secure.TLSFiles  `yaml:"tls"`
	Encryption masterkey.Source `yaml:"encryption,omitempty"`
	// AdminTLS is auto, on or off. Default auto.
	AdminTLS string `yaml:"admin_tls,omitempty" onoff:"true" help:"on: admin_listen has TLS and asks for a certificate, a token or a password, except for /livez and /readyz; off: it needs no login; auto: on if the process has TLS"`
	// GossipKey encrypts gossip: 16, 24 or 32 bytes in base64, the same on all processes.
	GossipKey string `yaml:"gossip_key" help:"16, 24 or 32 bytes in base64 that encrypt gossip; the same on every process"`

	// The process sets these fields, not the operator.

	// AuditLog gets who changes the cluster, logs in or is refused something. May be nil.
	AuditLog *access.AuditLog `yaml:"-"`
	// Console returns the web pages of the admin port, or nil. May be nil.
	Console func(*access.Guard, rpc.Transport) http.Handler `yaml:"-"`
	// Logger is required. Software names the version of the software.
	Logger   *slog.Logger `yaml:"-"`
	Software string       `yaml:"-"`
	// Recovery is the content of the file Recover, or nil.
	Recovery *clusterstate.State `yaml:"-"`
	// Provisioner launches and ends nodes. If it is nil, the orchestrators only recommend.
	Provisioner Provisioner `yaml:"-"`
	// Fatal is called when the disk fails. It must not return in production.
	Fatal func(error) `yaml:"-"`
	// Restart begins a restart of the process by ending the context of Run. It returns an error if
	// the process could not start again. It is nil if the process cannot be restarted.
	Restart func(context.Context, topology.Version) error `yaml:"-"`
	// Seams holds what simulations replace. The zero value is for production.
	Seams Seams `yaml:"-"`
}

// Seams are the parts that a simulation replaces. Nil fields stand for the real ones.
type Seams struct {
	FS     vfs.FS
	Listen func(address string) (net.Listener, error)
	Dial   rpc.Dialer
	// Identify is rpc.Transport.Identify.
	Identify func(net.Conn) (name string, process bool)
	// Gossip and Raft return the transports for an address to bind.
	Gossip func(bind string) (memberlist.Transport, error)
	Raft   func(bind, advertise string) (raft.StreamLayer, error)
	// WallClock returns milliseconds since 1970.
	WallClock func() int64
	// BootClock is boottime.Now.
	BootClock func() time.Duration
	// ReadKeys is Encryption.Read.
	ReadKeys func(context.Context) (masterkey.Keys, error)
	// Metrics is called with the registry of the orchestrator, before its parts register.
	Metrics func(*prometheus.Registry)
	// Version is the highest cluster version that the orchestrator supports, so that it passes for another release.
	Version topology.Version
}

func (s *Seams) version() topology.Version { return cmp.Or(s.Version, topology.MaxVersion) }

// Defaults returns a configuration with every default filled in.
func Defaults() Config {
	first := topology.DefaultSettings()
	first.AutoScalingGroup = topology.DefaultGroup()
	first.AutoScalingGroup.MinCapacity, first.AutoScalingGroup.MaxCapacity = 0, 0
	first.Database0, first.RedisValueBytes = topology.RedisNamespace, topology.HardMaxValue
	return Config{
		Listen: "0.0.0.0:7390", AdminListen: "0.0.0.0:7391", GossipListen: "0.0.0.0:7392", RaftListen: "0.0.0.0:7393",
		ElectionTimeout: time.Second, Provision: provision.Defaults(), AdminTLS: "auto",
		Bootstrap: Bootstrap{FoundingNodes: 3, Vnodes: ring.DefaultVnodes, Access: accessAuto, Settings: first},
	}
}

// firstSettings returns the initial settings of the cluster. Errors name the key.
func (c *Config) firstSettings() (topology.Settings, error) {
	b, s := c.Bootstrap, c.Bootstrap.Settings
	if g := s.AutoScalingGroup; g.MinCapacity == 0 && g.MaxCapacity == 0 {
		s.AutoScalingGroup = topology.AutoScalingGroup{}
	}
	s, err := s.With(map[string]string{"access": c.firstAccess()})
	if err != nil {
		return s, err
	}
	_, err = (&topology.Topology{Vnodes: uint32(b.Vnodes), FoundingNodes: b.FoundingNodes}).CheckSettings(s)
	return s, err
}

// Addresses are the addresses at which nodes reach the orchestrators.
func (c *Config) Addresses() []string {
	return topology.Convert(c.Peers, func(p Peer) string { return p.Address })
}

// ReachedAt are the addresses at which TLS connections reach this orchestrator.
func (c *Config) ReachedAt() []string {
	self, _ := c.Self()
	if admin.HasTLS(c.AdminTLS, c.TLS) {
		return []string{self.Address, self.RaftAddress, self.AdminAddress}
	}
	return []string{self.Address, self.RaftAddress}
}

// Self returns this orchestrator's entry in Peers.
func (c *Config) Self() (Peer, bool) {
	i := slices.IndexFunc(c.Peers, func(p Peer) bool { return p.Name == c.Name })
	if i < 0 {
		return Peer{}, false
	}
	return c.Peers[i], true
}

// Validate returns an error that names every key with an invalid value.
func (c *Config) Validate() error {
	var errs []error
	bad := func(key string, err error) {
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", key, err))
		}
	}
	bad("name", topology.CheckName("orchestrator", c.Name))
	if c.DataDir == "" {
		bad("data_dir", errors.New("is required"))
	}
	bad("listen", rpc.CheckAddress(c.Listen, false))
	bad("admin_listen", rpc.CheckAddress(c.AdminListen, false))
	bad("gossip_listen", rpc.CheckAddress(c.GossipListen, false))
	bad("raft_listen", rpc.CheckAddress(c.RaftListen, false))
	if n := len(c.Peers); n == 0 || (!c.Join && n != 1 && n != 3 && n != 5) {
		bad("peers", fmt.Errorf("there are %d: want 1, 3 or 5 orchestrators", n))
	}
	if c.Join && c.Recover != "" {
		bad("join_existing", errors.New("cannot be combined with recover: for a recovery, remove join_existing and list all new orchestrators in peers; after a recovery, remove recover"))
	}
	seen := map[string]bool{}
	for i, p := range c.Peers {
		at := func(field string) string { return fmt.Sprintf("peers[%d].%s", i, field) }
		bad(at("name"), topology.CheckName("orchestrator", p.Name))
		if seen[p.Name] {
			bad(at("name"), fmt.Errorf("%q appears twice", p.Name))
		}
		seen[p.Name] = true
		bad(at("address"), rpc.CheckAddress(p.Address, true))
		bad(at("admin_address"), rpc.CheckAddress(p.AdminAddress, true))
		bad(at("gossip_address"), rpc.CheckAddress(p.GossipAddress, true))
		bad(at("raft_address"), rpc.CheckAddress(p.RaftAddress, true))
	}
	if _, ok := c.Self(); !ok && len(c.Peers) > 0 {
		bad("name", fmt.Errorf("%q is not one of the peers", c.Name))
	}
	if n := c.Bootstrap.FoundingNodes; n < 1 || n > 1000 {
		bad("bootstrap.founding_nodes", fmt.Errorf("%d: want 1 to 1000", n))
	}
	if q := c.Bootstrap.Vnodes; q < 0 || q > ring.MaxVnodes {
		bad("bootstrap.vnodes", fmt.Errorf("%d: want a power of two up to %d", q, ring.MaxVnodes))
	} else {
		bad("bootstrap.vnodes", ring.CheckVnodes(uint32(q)))
	}
	bad("bootstrap", c.Bootstrap.checkUsers())
	s, err := c.firstSettings()
	bad("bootstrap", err)
	if s.Access == topology.AccessOn && c.TLS == (secure.TLSFiles{}) {
		bad("bootstrap.access", errors.New("on needs tls: without certificates no process would let another one in"))
	}
	passesCommand := c.Provision.Kind == provision.KindDocker || c.Provision.Kind == provision.KindExec
	if passesCommand && strings.Contains(strings.Join(c.Encryption.KeyCommand, " "), ",") {
		bad("encryption.key_command", errors.New("launched nodes cannot be given an argument with a comma: put the command into a script"))
	}
	if s.RequireEncryption == topology.On && !c.Encryption.IsSet() {
		bad("bootstrap.require_encryption", errors.New("on needs encryption.key_file or encryption.key_command"))
	}
	if c.ElectionTimeout < 50*time.Millisecond || c.ElectionTimeout > time.Minute {
		bad("election_timeout", fmt.Errorf("%s: want 50ms to 1m", c.ElectionTimeout))
	}
	if c.HoldVersion != 0 && c.HoldVersion < int(topology.MinVersion) {
		bad("hold_version", fmt.Errorf("%d: want %d or more, or 0 to hold none", c.HoldVersion, topology.MinVersion))
	}
	if err := c.Provision.Validate(); err != nil {
		errs = append(errs, err)
	}
	bad("tls", c.TLS.Check())
	bad("encryption", c.Encryption.Check(c.DataDir))
	bad("admin_tls", admin.CheckTLS(c.AdminTLS, c.TLS))
	_, err = rpc.DecodeKey(c.GossipKey)
	bad("gossip_key", err)
	return errors.Join(errs...)
}

// gossipKey returns the key that encrypts gossip, or nil.
// REQUIRES: Validate returned nil.
func (c *Config) gossipKey() []byte {
	key, _ := rpc.DecodeKey(c.GossipKey)
	return key
}
