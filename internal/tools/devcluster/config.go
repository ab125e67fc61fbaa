package devcluster

import (
	"cmp"
	"fmt"
	"io/fs"
	"net"
	"path/filepath"
	"runtime"
	"strconv"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/kvasirdb/kvasir/internal/sys/atomicfile"
	"github.com/kvasirdb/kvasir/internal/sys/masterkey"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// The keys below are settings of the processes. They are repeated here, and a test compares them to the real ones,
// because kvctl must not be linked with storage and Raft.

type nodeConfig struct {
	Name          string   `yaml:"name"`
	Zone          string   `yaml:"zone"`
	Region        string   `yaml:"region,omitempty"`
	Role          string   `yaml:"role,omitempty"`
	DataDir       string   `yaml:"data_dir"`
	Orchestrators []string `yaml:"orchestrators"`
	Listen        string   `yaml:"listen"`
	AdminListen   string   `yaml:"admin_listen"`
	GossipListen  string   `yaml:"gossip_listen"`
	RedisListen   string   `yaml:"redis_listen,omitempty"`
	SentinelPort  int      `yaml:"redis_sentinel_port,omitempty"`
	ReplicaPort   int      `yaml:"redis_replica_port,omitempty"`
	ClusterListen string   `yaml:"redis_cluster_listen,omitempty"`
	HTTPListen    string   `yaml:"http_listen,omitempty"`
	// Advertise and AdminAdvertise are the addresses for others, if the node listens at different ones.
	Advertise      string  `yaml:"advertise,omitempty"`
	AdminAdvertise string  `yaml:"admin_advertise,omitempty"`
	CPULimit       float64 `yaml:"cpu_limit,omitempty"`

	TLS       secure.TLSFiles `yaml:"tls,omitempty"`
	AdminTLS  string          `yaml:"admin_tls,omitempty"`
	GossipKey string          `yaml:"gossip_key,omitempty"`
	Insecure  string          `yaml:"insecure,omitempty"`

	Encryption masterkey.Source `yaml:"encryption,omitempty"`
}

type orchestratorConfig struct {
	Name            string          `yaml:"name"`
	DataDir         string          `yaml:"data_dir"`
	Listen          string          `yaml:"listen"`
	AdminListen     string          `yaml:"admin_listen"`
	GossipListen    string          `yaml:"gossip_listen"`
	RaftListen      string          `yaml:"raft_listen"`
	Peers           []peer          `yaml:"peers"`
	Bootstrap       bootstrap       `yaml:"bootstrap"`
	ElectionTimeout time.Duration   `yaml:"election_timeout"`
	Provisioner     *provisioner    `yaml:"provisioner,omitempty"`
	TLS             secure.TLSFiles `yaml:"tls,omitempty"`
	AdminTLS        string          `yaml:"admin_tls,omitempty"`
	GossipKey       string          `yaml:"gossip_key,omitempty"`

	Encryption masterkey.Source `yaml:"encryption,omitempty"`
}

type provisioner struct {
	Kind          string        `yaml:"kind"`
	LaunchTimeout time.Duration `yaml:"launch_timeout"`
	Process       processes     `yaml:"process"`
}

type processes struct {
	Dir    string `yaml:"dir"`
	BinDir string `yaml:"bin_dir"`
}

type peer struct {
	Name          string `yaml:"name"`
	Address       string `yaml:"address"`
	AdminAddress  string `yaml:"admin_address"`
	GossipAddress string `yaml:"gossip_address"`
	RaftAddress   string `yaml:"raft_address"`
}

type bootstrap struct {
	FoundingNodes    int               `yaml:"founding_nodes"`
	Vnodes           int               `yaml:"vnodes,omitempty"`
	HealthChecks     healthChecks      `yaml:"health_checks"`
	ReplaceAfter     time.Duration     `yaml:"replace_after"`
	AutoScalingGroup *autoScalingGroup `yaml:"auto_scaling_group,omitempty"`
	Redis            *redis            `yaml:"redis,omitempty"`
	Access           string            `yaml:"access,omitempty"`
	Regions          string            `yaml:"regions,omitempty"`

	RequireEncryption string `yaml:"require_encryption,omitempty"`
}

type redis struct {
	Database0 string `yaml:"database_0"`
}

type autoScalingGroup struct {
	MinCapacity       int           `yaml:"min_capacity"`
	MaxCapacity       int           `yaml:"max_capacity"`
	TargetCPU         string        `yaml:"target_cpu_utilization"`
	ScaleUpCooldown   time.Duration `yaml:"scale_up_cooldown"`
	ScaleDownCooldown time.Duration `yaml:"scale_down_cooldown"`
}

type healthChecks struct {
	Interval           time.Duration `yaml:"interval"`
	Timeout            time.Duration `yaml:"timeout"`
	HealthyThreshold   int           `yaml:"healthy_threshold"`
	UnhealthyThreshold int           `yaml:"unhealthy_threshold"`
}

// On a single machine a process answers at once or has ended, so the limits are lower than in a real network.
var devHealthChecks = healthChecks{Interval: time.Second, Timeout: 500 * time.Millisecond, HealthyThreshold: 2, UnhealthyThreshold: 3}

const (
	devElectionTimeout = 500 * time.Millisecond
	// devReplaceAfter leaves time to look at a dead node, and to start it again. With --autonomy people want to see it replaced.
	devReplaceAfter      = 5 * time.Minute
	devReplaceAfterAlone = 20 * time.Second
	devLaunchTimeout     = 30 * time.Second
)

// autonomous returns the rules for the number of nodes with --autonomy. Their times are short, because on a single
// machine load changes within seconds, and a node starts as quickly.
func (s Settings) autonomous() *autoScalingGroup {
	return &autoScalingGroup{MinCapacity: s.Nodes, MaxCapacity: 4 * s.Nodes, TargetCPU: "70%", ScaleUpCooldown: 15 * time.Second, ScaleDownCooldown: 15 * time.Second}
}

// replaceAfter is the time after which others replace a dead node.
func (s Settings) replaceAfter() time.Duration {
	if s.Autonomy {
		return cmp.Or(s.ReplaceAfter, devReplaceAfterAlone)
	}
	return cmp.Or(s.ReplaceAfter, devReplaceAfter)
}

// allowance returns how many cores count as 100% utilization of a node; 0 stands for all. Nodes on the same
// machine share its cores, so without a lower number no node would ever seem busy. With --autonomy, each has an
// equal part for the highest possible number of nodes.
func (s Settings) allowance(cores int) float64 {
	if s.CPULimit > 0 || !s.Autonomy {
		return s.CPULimit
	}
	return float64(cores) / float64(s.autonomous().MaxCapacity)
}

// configFor returns the configuration of a process.
func (st *state) configFor(dir, binDir string, m member, s security) any {
	var peers []peer
	var orchestrators []string
	for _, p := range st.Processes {
		if p.Role == RoleOrchestrator {
			orchestrators = append(orchestrators, p.clientAddr())
			peers = append(peers, peer{p.Name, p.clientAddr(), p.adminAddr(), p.gossipAddr(), p.raftAddr()})
		}
	}
	if m.Role == RoleOrchestrator {
		c := orchestratorConfig{
			Name: m.Name, DataDir: dataDir(dir, m.Name),
			Listen: m.clientAddr(), AdminListen: m.adminAddr(), GossipListen: m.gossipAddr(), RaftListen: m.raftAddr(),
			Peers:           peers,
			Bootstrap:       bootstrap{FoundingNodes: st.Settings.Nodes, Vnodes: st.Settings.Vnodes, HealthChecks: devHealthChecks, ReplaceAfter: st.Settings.replaceAfter()},
			ElectionTimeout: devElectionTimeout,
			TLS:             s.tls, AdminTLS: s.adminTLS, GossipKey: s.gossipKey, Encryption: s.encryption,
		}
		c.Bootstrap.Regions = st.Settings.layout()
		if name := st.Settings.Database0; name != "" {
			c.Bootstrap.Redis = &redis{name}
		}
		if st.Settings.Secure {
			c.Bootstrap.Access = "on"
		}
		if st.Settings.Encrypt {
			c.Bootstrap.RequireEncryption = "on"
		}
		if st.Settings.Autonomy {
			c.Bootstrap.AutoScalingGroup = st.Settings.autonomous()
			c.Provisioner = &provisioner{Kind: "process", LaunchTimeout: devLaunchTimeout, Process: processes{dir, binDir}}
		}
		return c
	}
	role := m.Role
	if role == RoleData {
		role = "" // the default
	}
	c := nodeConfig{
		Name: m.Name, Zone: m.Zone, Region: st.Settings.regionOf(m), Role: role, DataDir: dataDir(dir, m.Name), Orchestrators: orchestrators,
		Listen: m.clientAddr(), AdminListen: m.adminAddr(), GossipListen: m.gossipAddr(), RedisListen: m.gatewayAddr(redisPort), HTTPListen: m.gatewayAddr(httpPort),
		SentinelPort: m.gatewayPort(sentinelPort), ReplicaPort: m.gatewayPort(replicaPort), ClusterListen: m.gatewayAddr(clusterPort),
		CPULimit: st.Settings.allowance(runtime.NumCPU()), TLS: s.tls, AdminTLS: s.adminTLS, GossipKey: s.gossipKey, Encryption: s.encryption,
	}
	if s.insecure {
		const at = "0.0.0.0"
		c.Insecure = "on"
		c.Listen, c.Advertise = net.JoinHostPort(at, strconv.Itoa(m.Port)), c.Listen
		c.AdminListen, c.AdminAdvertise = net.JoinHostPort(at, strconv.Itoa(m.Port+1)), c.AdminListen
		c.RedisListen = net.JoinHostPort(at, strconv.Itoa(m.Port+redisPort)) // containers have low ports
		c.ClusterListen = net.JoinHostPort(at, strconv.Itoa(m.Port+clusterPort))
		c.HTTPListen = net.JoinHostPort(at, strconv.Itoa(m.Port+httpPort))
	}
	return c
}

// writeConfig writes the configuration file of a process. insecure is Options.Insecure.
func (st *state) writeConfig(dir, binDir string, m member, insecure bool) error {
	s, err := st.securityOf(dir, m.Name)
	if err != nil {
		return err
	}
	s.insecure = insecure
	if s.encryption, err = st.encryptionOf(dir); err != nil {
		return err
	}
	b, err := yaml.Marshal(st.configFor(dir, binDir, m, s))
	if err != nil {
		return fmt.Errorf("cannot encode the configuration of %s: %w", m.Name, err)
	}
	header := fmt.Sprintf("# Configuration of %s. kvctl dev writes this file at every start, so changes are lost.\n", m.Name)
	mode := fs.FileMode(0o644)
	if s.gossipKey != "" {
		mode = 0o600
	}
	return atomicfile.Write(configPath(dir, m.Name), append([]byte(header), b...), mode)
}

func configPath(dir, name string) string { return filepath.Join(dir, name+".yaml") }
func logPath(dir, name string) string    { return filepath.Join(dir, name+".log") }
func dataDir(dir, name string) string    { return filepath.Join(dir, name) }
