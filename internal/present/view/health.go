package view

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// The results of health.
const (
	HealthOK          = "ok"
	HealthDegraded    = "degraded"
	HealthUnavailable = "unavailable"
)

// HealthDoc says whether every key can be read and written.
type HealthDoc struct {
	Status string `json:"status"`
	// Summary is the result in one sentence.
	Summary               string `json:"summary"`
	ControlPlaneAvailable bool   `json:"control_plane_available"`
	// ControlProblems say why the cluster cannot be changed, and what to do.
	ControlProblems []string         `json:"control_problems"`
	NodesDown       []display.Object `json:"nodes_down"`
	ClocksOff       []display.Object `json:"clocks_off"`
	// Limitations are what nodes that are up cannot do, such as storing values on a full disk.
	Limitations []display.Object `json:"limitations"`
	// SlowOrchestrators are those whose disks keep being slow.
	SlowOrchestrators []display.Object `json:"slow_orchestrators,omitempty"`
	// Disconnected are nodes that are up and cannot reach others that are up.
	Disconnected []display.Object `json:"disconnected"`
	// Spares are the data nodes that hold no data.
	Spares []string `json:"spares"`
	// PlainText are the processes to which other machines can connect without TLS.
	PlainText []string `json:"plain_text"`
	// AccessUnchecked is set if the cluster has TLS, but does not enforce permissions. It does not change the status.
	AccessUnchecked bool `json:"access_unchecked,omitempty"`
	// ExpiringLogins are the certificates and tokens of users that expire soon. They do not change the status.
	ExpiringLogins []expiringDoc `json:"expiring_logins"`
	// ExpiringProcesses are the same for nodes and orchestrators.
	ExpiringProcesses []expiringProcessDoc `json:"expiring_processes,omitempty"`
	// LargePartitions are those that near their limit, or have reached it. They do not change the status.
	LargePartitions []largePartitionDoc `json:"large_partitions,omitempty"`
	// BusyShards are near the limit of one core. They do not change the status.
	BusyShards []busyShardDoc `json:"busy_shards,omitempty"`
	// Troubles are those of namespaces with slow or aborted requests, or near their limits. Only one that is full changes the status.
	Troubles []troubleDoc `json:"troubled_namespaces,omitempty"`
	// RegionsCutOff are those in which all nodes are down. MisplacedSlots are not in their regions yet.
	RegionsCutOff  []string `json:"regions_cut_off,omitempty"`
	MisplacedSlots int      `json:"misplaced_slots,omitempty"`
	// Links are those with other clusters.
	Links []LinkDoc `json:"links,omitempty"`
	// Provisioner says what that of Kubernetes waits for, or cannot do. It does not change the status.
	Provisioner []string `json:"provisioner,omitempty"`
	// Standbys has a sentence for each one that is far behind.
	Standbys []string `json:"standbys,omitempty"`
	// CapacityWarnings say what cannot move, or could not after a failure, for lack of nodes or disk space. They do not change the status.
	CapacityWarnings []string `json:"capacity_warnings,omitempty"`
	// EncryptionWarnings are about keys that are missing. They do not change the status.
	EncryptionWarnings []string `json:"encryption_warnings,omitempty"`
	// BackupProblems say what is wrong with the regular backups. They do not change the status.
	BackupProblems []string             `json:"backup_problems"`
	Namespaces     []NamespaceHealthDoc `json:"namespaces"`
	// down and remarks are lines about nodes that are down, and about others.
	down, remarks []string
	joins         bool // the orchestrators give slots to spares
	lacksReplicas bool // some namespace does
}

// Assess says what can be served now.
func (v *Cluster) Assess() HealthDoc {
	d := HealthDoc{
		Status: HealthOK, ControlPlaneAvailable: v.Controlled, ControlProblems: v.ControlProblems(),
		NodesDown: []display.Object{}, ClocksOff: []display.Object{}, Limitations: []display.Object{}, Disconnected: []display.Object{},
		Spares: v.spares(), PlainText: v.plainText(), ExpiringLogins: v.expiring(), ExpiringProcesses: v.expiringProcesses(), BackupProblems: []string{},
		LargePartitions: v.largePartitions(), BusyShards: v.busyShards(), Troubles: v.troubles(), Links: v.links(), joins: v.Topology.Settings.JoinsAuto(),
	}
	d.RegionsCutOff, d.MisplacedSlots = v.regionsCutOff(), v.Topology.Misplaced(v.Topology.Settings.Layout())
	for _, region := range d.RegionsCutOff {
		d.down = append(d.down, fmt.Sprintf("region %s is cut off: none of its nodes answers, and no node is replaced until it is back", region))
	}
	for _, n := range v.All() {
		d.addNode(n, n.Availability(), v.Topology.Formed())
	}
	for _, o := range v.Orchestrators {
		d.addOrchestrator(o.GetStatus())
	}
	availability := v.Evaluator(func(*Node) bool { return true })
	for _, c := range availability.Cuts() {
		node, from := v.Topology.NodeName(c.Node), topology.Convert(c.From, v.Topology.NodeName)
		slices.SortFunc(from, display.CompareNames)
		d.Disconnected = append(d.Disconnected, display.Object{"node", node, "from", from})
		d.remarks = append(d.remarks, fmt.Sprintf("node %s has no connection to %s", node, strings.Join(from, ", ")))
	}
	d.remarks = append(d.remarks, topology.Convert(d.Links, LinkDoc.String)...)
	for _, c := range v.Conditions {
		if c.GetKind() == clusterstate.ConditionProvision {
			d.Provisioner = strings.Split(c.GetText(), "\n")
		} else if c.GetKind() == clusterstate.ConditionStandby {
			d.Standbys = strings.Split(c.GetText(), "\n")
		}
	}
	d.remarks = slices.Concat(d.remarks, d.Provisioner, d.Standbys)
	d.CapacityWarnings = v.capacityWarnings()
	d.EncryptionWarnings = v.encryptionWarnings()
	d.Namespaces = NamespaceHealth(v.Topology, availability)
	v.assessReplicas(&d)
	if d.lacksReplicas {
		d.Status = HealthDegraded
	}
	if len(d.NodesDown)+len(d.Limitations)+len(d.Disconnected)+len(d.ControlProblems)+len(d.SlowOrchestrators) > 0 || slices.ContainsFunc(d.Links, LinkDoc.Interrupted) {
		d.Status = HealthDegraded
	}
	if slices.ContainsFunc(d.Links, LinkDoc.FarBehind) || len(d.Standbys) > 0 || slices.ContainsFunc(d.Troubles, troubleDoc.full) {
		d.Status = HealthDegraded
	}
	if !v.Topology.Formed() || len(d.Failures()) > 0 {
		d.Status = HealthUnavailable
	}
	d.Summary = v.summary(&d)
	return d
}

// Evaluator returns a judge for the nodes as they are now, except that those count as down that keep refuses.
func (v *Cluster) Evaluator(keep func(*Node) bool) *topology.ServiceEvaluator {
	availability := make(map[uint64]topology.Availability, len(v.Nodes))
	for _, n := range v.Pick(keep) {
		availability[n.Incarnation] = n.Availability()
	}
	return v.Topology.Evaluator(availability)
}

// summary names the gravest problem, and says what works.
func (v *Cluster) summary(d *HealthDoc) string {
	service := "every key can be read and written"
	if d.Status == HealthUnavailable {
		service = "some keys cannot be read or written"
	} else if i := slices.IndexFunc(d.Troubles, troubleDoc.full); i >= 0 {
		service = "namespace " + d.Troubles[i].Namespace + " is full, but every key can be read and deleted"
	} else if d.Slow() {
		service += ", but some requests are slow"
	}
	slow := v.NamesOf(func(n *Node) bool { return n.Status.GetSlowForMs() > 0 })
	switch down := v.NamesOf(func(n *Node) bool { return n.Down() != "" }); {
	case !v.Topology.Formed():
		return "the ring has not formed yet; no key can be read or written"
	case len(d.RegionsCutOff) > 0:
		return "region " + strings.Join(d.RegionsCutOff, " is cut off, and region ") + " is cut off; " + service
	case len(down) == 1:
		return down[0] + " is down; " + service
	case len(down) > maxNamed:
		return display.Plural(len(down), "node") + " are down; " + service
	case len(down) > 1:
		return display.Enumeration(down, "and") + " are down; " + service
	case len(d.ControlProblems) > 0:
		return "the cluster cannot be changed; " + service
	case len(d.Disconnected) > 0:
		return "some nodes cannot reach each other; " + service
	case len(slow) == 1:
		return slow[0] + " is slow; " + service
	case len(slow) > 1:
		return display.Plural(len(slow), "node") + " are slow; " + service
	case len(d.SlowOrchestrators) > 0:
		return "an orchestrator has a slow disk; " + service
	case len(d.Limitations) > 0:
		return "some nodes refuse a part of their work; " + service
	case slices.ContainsFunc(d.Links, LinkDoc.Interrupted):
		return "a link with another cluster is interrupted; " + service
	case slices.ContainsFunc(d.Links, LinkDoc.FarBehind):
		return "a link with another cluster is far behind; " + service
	case d.lacksReplicas:
		return "some keys have too few replicas to survive the failure of a node; " + service
	}
	return service
}

func (v *Cluster) regionsCutOff() []string {
	up := v.NamesOf(func(n *Node) bool { return n.Down() == "" })
	return v.Topology.CutOff(func(n *topology.Node) bool { return !slices.Contains(up, n.Name) })
}

// addNode adds the problems of a node.
func (d *HealthDoc) addNode(n *Node, s topology.Availability, ringFormed bool) {
	if s.Down != "" {
		d.NodesDown = append(d.NodesDown, display.Object{"node", n.Name, "reason", s.Down})
		waitsForRing := !ringFormed && strings.HasPrefix(s.Down, topology.StateText(adminv1.NodeStatus_STATE_STARTING))
		if waitsForRing {
			d.down = append(d.down, fmt.Sprintf("node %s is %s", n.Name, s.Down))
		} else if !slices.Contains(d.RegionsCutOff, n.Region) {
			d.down = append(d.down, fmt.Sprintf("node %s is down: %s", n.Name, s.Down))
		}
		return
	}
	if why := n.Status.GetClockProblem(); why != "" { // it may still coordinate requests
		d.ClocksOff = append(d.ClocksOff, display.Object{"node", n.Name, "coordinates", n.Status.GetClockOk(), "reason", why})
	}
	for _, l := range s.Limitations {
		kind := strings.ToLower(strings.TrimPrefix(l.GetKind().String(), "KIND_")) // such as stores_no_values
		d.Limitations = append(d.Limitations, display.Object{"node", n.Name, "kind", kind, "reason", l.GetReason()})
	}
	for _, text := range n.Remarks() {
		d.remarks = append(d.remarks, fmt.Sprintf("node %s %s", n.Name, text))
	}
}

// addOrchestrator adds the problems of an orchestrator.
func (d *HealthDoc) addOrchestrator(s *adminv1.OrchestratorStatus) {
	if s.GetSlowForMs() == 0 {
		return
	}
	d.SlowOrchestrators = append(d.SlowOrchestrators, display.Object{"orchestrator", s.GetName(), "sync_ms", s.GetSlowSyncMs()})
	d.remarks = append(d.remarks, fmt.Sprintf("orchestrator %s has a slow disk: a sync takes %s; check whether the volume is throttled, shared or failing",
		s.GetName(), time.Duration(s.GetSlowSyncMs())*time.Millisecond))
}

// spares returns the data nodes that hold no data, except for drained ones.
func (v *Cluster) spares() []string {
	return v.NamesOf(func(n *Node) bool {
		return v.Topology.Formed() && n.Role == topology.Data && n.LostEpoch == 0 && n.Down() == "" &&
			!v.Topology.HasDataOn(n.Incarnation) && !v.Drained(n.Incarnation)
	})
}

// plainText returns the names of the processes to which other machines can connect without TLS.
func (v *Cluster) plainText() []string {
	names := v.NamesOf(func(n *Node) bool { return n.Status.GetAccess().GetPlainText() })
	for _, o := range v.Orchestrators {
		if o.GetStatus().GetAccess().GetPlainText() {
			names = append(names, o.GetName())
		}
	}
	return names
}

// Slow reports whether requests are slow or were aborted.
func (d *HealthDoc) Slow() bool { return slices.ContainsFunc(d.Troubles, troubleDoc.slow) }

// Failures says what cannot be served.
func (d *HealthDoc) Failures() []string {
	return Alike(d.Namespaces, (*NamespaceHealthDoc).failures)
}

// Write writes the result as text. People get the summary, and plain words. Scripts get the lines that they may rely on: they may
// count those that say "is down".
func (d *HealthDoc) Write(w io.Writer, forPeople bool) {
	first, namespaces := d.Status, d.served()
	if forPeople {
		first, namespaces = d.Status+": "+d.Summary, Shortfalls(d.Namespaces)
	}
	display.Lines(w, slices.Concat([]string{first}, d.down, d.remarks, namespaces, d.Advice()))
}

// Remarks says what is wrong with nodes that are up, and how the links and the provisioner are.
func (d *HealthDoc) Remarks() []string { return d.remarks }

// served says which namespaces meet their quorums.
func (d *HealthDoc) served() []string {
	return Alike(d.Namespaces, func(ns *NamespaceHealthDoc) []string {
		if !ns.Served() {
			return nil
		}
		return []string{fmt.Sprintf("all %s meet W=%d and R=%d of N=%d, with %d live slots at least",
			display.Plural(ns.Vnodes, "vnode"), ns.W, ns.R, ns.N, ns.fewestWriting)}
	})
}

// Advice says what people should do.
func (d *HealthDoc) Advice() []string {
	zones := Alike(d.Namespaces, func(ns *NamespaceHealthDoc) []string {
		if ns.SharingZones == 0 {
			return nil
		}
		return []string{fmt.Sprintf("%d of %s have their replicas in fewer zones than possible: "+
			"kvctl ring plan shows the moves that correct this",
			ns.SharingZones, display.Plural(ns.Vnodes, "vnode"))}
	})
	out := slices.Concat(d.CapacityWarnings, zones)
	out = append(out, slices.Concat(topology.Convert(d.Troubles[:min(len(d.Troubles), maxNamed)], troubleDoc.advice)...)...)
	if more := len(d.Troubles) - maxNamed; more > 0 {
		out = append(out, display.Plural(more, "more namespace")+" like these: see kvctl health -o json")
	}
	if d.MisplacedSlots > 0 {
		out = append(out, topology.MisplacedText(d.MisplacedSlots))
	}
	if len(d.Spares) > 0 {
		how := "to change that: kvctl ring apply --add " + strings.Join(d.Spares, ",")
		if d.joins {
			how = "the orchestrators will change that when no other operation is in progress"
		}
		out = append(out, fmt.Sprintf("nodes without data: %s; %s", strings.Join(d.Spares, ", "), how))
	}
	if len(d.PlainText) > 0 {
		out = append(out, fmt.Sprintf("other machines can connect without TLS to %s: "+
			"set tls.cert, tls.key and tls.ca there, or let only trusted machines reach them", strings.Join(d.PlainText, ", ")))
	}
	if d.AccessUnchecked {
		out = append(out, "the setting access is not on, so every client with a certificate may do everything: see \"An existing cluster\" in docs/operate/access.md")
	}
	out = append(out, d.EncryptionWarnings...)
	out = append(out, topology.Convert(d.ExpiringProcesses, expiringProcessDoc.String)...)
	return slices.Concat(out, topology.Convert(d.ExpiringLogins, expiringDoc.String), topology.Convert(d.LargePartitions, largePartitionDoc.String),
		topology.Convert(d.BusyShards, busyShardDoc.String), d.BackupProblems, d.ControlProblems)
}
