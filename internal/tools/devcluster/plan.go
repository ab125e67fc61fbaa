package devcluster

import (
	"errors"
	"fmt"
	"math"
	"net"
	"slices"
	"strconv"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// Host is the address on which every process listens, unless Options.Insecure is set. So a development cluster is not
// reachable from other machines.
const Host = "127.0.0.1"

// portStride is the distance between the first ports of two nodes.
const portStride = 10

// MaxNodes bounds the data nodes of a development cluster.
const MaxNodes = 100

// MaxReporting bounds the reporting nodes of a development cluster.
const MaxReporting = 9

// Roles of processes.
const (
	RoleData         = "data"
	RoleReporting    = "reporting"
	RoleOrchestrator = "orchestrator"
)

// Settings are chosen when a cluster is created, and never change.
type Settings struct {
	// Nodes is the number of data nodes at the start, 1 to MaxNodes.
	Nodes int `json:"nodes"`
	// Orchestrators is 1, 3 or 5.
	Orchestrators int `json:"orchestrators"`
	// Reporting is the number of reporting nodes, 0 to MaxReporting.
	Reporting int `json:"reporting,omitempty"`
	// Zones is the number of zones that the nodes are spread over, 1 to Nodes.
	Zones int `json:"zones"`
	// Port is the first port of node 1, from which all others follow.
	Port int `json:"port"`
	// Autonomy is set if the orchestrators launch and end nodes by themselves, and give them slots.
	Autonomy bool `json:"autonomy,omitempty"`
	// ReplaceAfter is the time after which other nodes replace a dead one. Default: 5 minutes, or 20 s with Autonomy.
	ReplaceAfter time.Duration `json:"replace_after,omitempty"`
	// Vnodes is the number of vnodes, a power of two. Default: that of kvorch.
	Vnodes int `json:"vnodes,omitempty"`
	// CPULimit is how many cores count as 100% utilization of a node. For 0 see allowance.
	CPULimit float64 `json:"cpu_limit,omitempty"`
	// Secure is set if the processes have TLS certificates and the cluster checks who may do what.
	Secure bool `json:"secure,omitempty"`
	// Encrypt is set if the processes encrypt their data directories.
	Encrypt bool `json:"encrypt,omitempty"`
	// Database0 is the conditional namespace that Redis clients use as database 0. Default: that of kvorch.
	Database0 string `json:"database_0,omitempty"`
	// Playground is set if the cluster comes with the namespace topology.PlaygroundNamespace. The caller creates it.
	Playground bool `json:"playground,omitempty"`
	// Regions are those that the nodes are spread over, separated by commas. Zones then counts the zones of each.
	Regions string `json:"regions,omitempty"`
	// Link is set in both clusters of a linked pair. The caller links them.
	Link bool `json:"link,omitempty"`
	// Delay is the time of a round trip between two regions, or to the linked cluster.
	Delay time.Duration `json:"delay,omitempty"`
}

// DefaultZones returns the number of zones for a number of nodes.
func DefaultZones(nodes int) int { return min(nodes, 3) }

// Validate returns an error with every flag that has an impossible value.
func (s Settings) Validate() error {
	var errs []error
	bad := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	if s.Nodes < 1 || s.Nodes > MaxNodes {
		bad("--nodes %d: want 1 to %d", s.Nodes, MaxNodes)
	}
	if s.Orchestrators != 1 && s.Orchestrators != 3 && s.Orchestrators != 5 {
		bad("--orchestrators %d: want 1, 3 or 5", s.Orchestrators)
	}
	if s.Database0 == topology.DefaultNamespace {
		bad("--database-0 %s: leave the flag out, and then run kvctl namespace set default --redis", s.Database0)
	} else if err := topology.CheckName("namespace", s.Database0); s.Database0 != "" && err != nil {
		bad("--database-0: %w", err)
	}
	if s.Reporting < 0 || s.Reporting > MaxReporting {
		bad("--reporting %d: want 0 to %d", s.Reporting, MaxReporting)
	}
	if s.Zones < 1 || s.Zones > max(s.Nodes, 1) {
		bad("--zones %d: want 1 to the number of nodes, %d", s.Zones, s.Nodes)
	}
	if !(s.CPULimit >= 0) || math.IsInf(s.CPULimit, 1) { // NaN is not at least 0
		bad("--cpu-limit %v: want a number of cores, such as 0.5", s.CPULimit)
	}
	lowest, highest := s.Port-portStride*(s.Orchestrators+s.Reporting), s.Port+portStride*(s.Nodes-1)+portsPerNode-1
	if len(errs) == 0 && (lowest < 1 || highest > 65535) {
		bad("--port %d: the cluster would need the ports %d to %d, but only 1 to 65535 exist", s.Port, lowest, highest)
	}
	return errors.Join(append(errs, s.validateRegions())...)
}

// members returns the processes of a new cluster, orchestrators first.
func (s Settings) members() []member {
	var out []member
	for j := 1; j <= s.Orchestrators; j++ {
		out = append(out, member{Name: fmt.Sprintf("orch%d", j), Role: RoleOrchestrator, Port: s.Port - portStride*j})
	}
	for i := 1; i <= s.Nodes; i++ {
		out = append(out, s.node(i, s.zone(i)))
	}
	for i := 1; i <= s.Reporting; i++ { // below the orchestrators, because later nodes are above
		out = append(out, s.reportingNode(i, s.zone(i)))
	}
	return out
}

// reportingNode returns reporting node i, counted from 1.
func (s Settings) reportingNode(i int, zone string) member {
	return member{Name: fmt.Sprintf("report%d", i), Role: RoleReporting, Zone: zone, Port: s.Port - portStride*(s.Orchestrators+i)}
}

// node returns data node i, counted from 1.
func (s Settings) node(i int, zone string) member {
	return member{Name: fmt.Sprintf("node%d", i), Role: RoleData, Zone: zone, Port: s.Port + portStride*(i-1)}
}

// zone returns the zone of node i. The regions take turns, and so do the zones.
func (s Settings) zone(i int) string {
	if regions := s.RegionNames(); len(regions) > 0 {
		return fmt.Sprintf("%s.z%d", regions[(i-1)%len(regions)], (i-1)/len(regions)%s.Zones+1)
	}
	return fmt.Sprintf("z%d", (i-1)%s.Zones+1)
}

// nextNode returns the node with the lowest free number, for data or for reports. Without a zone, the zones take turns.
func (s Settings) nextNode(members []member, zone string, reporting bool) (member, error) {
	node, most := s.node, MaxNodes
	if reporting {
		node, most = s.reportingNode, MaxReporting
	}
	i := 1
	for slices.ContainsFunc(members, func(m member) bool { return m.Name == node(i, "").Name }) {
		i++
	}
	if zone == "" {
		zone = s.zone(i)
	}
	if err := topology.CheckName("zone", zone); err != nil {
		return member{}, fmt.Errorf("--zone: %w", err)
	}
	m := node(i, zone)
	if s.Regions != "" && !slices.Contains(s.RegionNames(), s.regionOf(m)) {
		return member{}, fmt.Errorf("--zone %s: want a zone of a region, such as %s", zone, s.zone(1))
	}
	if i > most || m.Port+portsPerNode-1 > 65535 || m.Port < 1024 {
		return member{}, fmt.Errorf("%s is not possible: a development cluster has at most %d nodes and %d reporting nodes, and ports from 1024 to 65535", m.Name, MaxNodes, MaxReporting)
	}
	return m, nil
}

// member is a planned process, with its name and ports.
type member struct {
	Name string `json:"name"`
	Role string `json:"role"`
	// Zone is empty for orchestrators.
	Zone string `json:"zone,omitempty"`
	// Port is the first of its ports.
	Port int `json:"port"`
}

// portsPerNode is the number of consecutive ports that a data node needs. Orchestrators have a fourth one.
const portsPerNode = 3

// The distances from the first port of a node to those for clients of Redis and of HTTP.
const (
	redisPort = 4
	httpPort  = 5
	// A node also starts if another program has one of these three ports, so they are not among its listeners.
	sentinelPort = 6
	replicaPort  = 3
	clusterPort  = 7
)

func (m member) clientAddr() string { return address(m.Port) }
func (m member) adminAddr() string  { return address(m.Port + 1) }
func (m member) gossipAddr() string { return address(m.Port + 2) }

// gatewayPort returns the port at one of those distances, or 0. It only exists for nodes, and not above the last port that there is.
func (m member) gatewayPort(distance int) int {
	if m.Role == RoleOrchestrator || m.Port+distance > 65535 {
		return 0
	}
	return m.Port + distance
}

// gatewayAddr returns the address of gatewayPort, or "".
func (m member) gatewayAddr(distance int) string {
	if m.gatewayPort(distance) == 0 {
		return ""
	}
	return address(m.Port + distance)
}

// raftAddr only exists for orchestrators.
func (m member) raftAddr() string { return address(m.Port + 3) }

// listeners returns all ports of the process.
func (m member) listeners() []listener {
	out := []listener{
		{m.Name, "gRPC", "tcp", m.Port},
		{m.Name, "admin HTTP", "tcp", m.Port + 1},
		{m.Name, "gossip", "tcp", m.Port + 2},
		{m.Name, "gossip", "udp", m.Port + 2},
	}
	if m.Role == RoleOrchestrator {
		out = append(out, listener{m.Name, "Raft", "tcp", m.Port + 3})
	}
	if m.gatewayAddr(redisPort) != "" {
		out = append(out, listener{m.Name, "Redis", "tcp", m.Port + redisPort})
	}
	if m.gatewayAddr(httpPort) != "" {
		out = append(out, listener{m.Name, "HTTP", "tcp", m.Port + httpPort})
	}
	return out
}

// binary returns the name of the executable.
func (m member) binary() string {
	if m.Role == RoleOrchestrator {
		return "kvorch"
	}
	return "kvnode"
}

// startOrder sorts orchestrators first, then data nodes, then reporting nodes, each by number.
func startOrder(a, b member) int {
	order := []string{RoleOrchestrator, RoleData, RoleReporting}
	switch i, j := slices.Index(order, a.Role), slices.Index(order, b.Role); {
	case i != j:
		return i - j
	case a.Role == RoleData:
		return a.Port - b.Port
	}
	return b.Port - a.Port
}

// showOrder sorts nodes before orchestrators, and each in the order in which they start.
func showOrder(a, b member) int {
	if (a.Role == RoleOrchestrator) != (b.Role == RoleOrchestrator) {
		return -startOrder(a, b)
	}
	return startOrder(a, b)
}

func address(port int) string { return net.JoinHostPort(Host, strconv.Itoa(port)) }
