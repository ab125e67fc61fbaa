package console

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/present/view"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

var nowPage = &page{name: "now", Title: "Now", Link: "./", live: []string{"health", "advice", "slow", "nodes", "events"}, update: drawNow}

const (
	// fewNodes get a row each, and a colour each in the ring. Of more nodes, so many get a row unless all are asked for.
	fewNodes = 12
	// fewLines bounds each list of sentences, fewEvents the history.
	fewLines  = 6
	fewEvents = 8
)

type nowData struct {
	Status, Summary string
	// Findings say what is wrong, Advice what to do, and Course what the cluster does by itself.
	Findings, Advice, Course []string
	Operations               []*view.OperationDoc
	// Nodes are those that get a row, of Count. Zones are set if some do not.
	Nodes []nodeRow
	Count int
	Zones []zoneMarks
	// Span is the time that the curves of the nodes show, or "" if they are not known.
	Span string
	// Oldest is the age of the oldest figures, if that is worth saying.
	Oldest        string
	Orchestrators []mark
	Events        events
	// Slow is set while requests are slow. Linked is set if a link with another cluster is interrupted or far behind.
	Slow   *view.SlowReport
	Linked bool
}

// mark is a process with its state, which is a status of health or "unknown".
type mark struct{ Name, Status, Remark string }

type zoneMarks struct {
	Name  string
	Nodes []mark
}

type nodeRow struct {
	mark
	Zone string
	// Figures is set if the following are known.
	Figures                    bool
	CPU, Disk, Load, P99, Path string
}

func drawNow(l *pageView) (any, error) {
	s, err := l.state()
	if err != nil {
		return nil, err
	}
	health := s.health
	d := &nowData{Status: health.Status, Summary: health.Summary, Count: len(s.Nodes)}
	if operations, err := l.session.operations.get(l.ctx); err == nil {
		health.BackupProblems = view.BackupProblems(s.Topology, operations.GetBackup(), l.now)
		d.Operations = underWay(s.Topology, slices.Concat(operations.GetOperations(), operations.GetBackups()))
	} else if s.Topology.Settings.Backup.Target != "" {
		health.BackupProblems = []string{"whether regular backups succeed is not known while the orchestrators' leader does not answer"}
	}
	// The summary names the nodes that are down, and their rows say why.
	d.Findings, d.Course = slices.Concat(few(view.Shortfalls(health.Namespaces)), few(health.Remarks())), replacements(s, l.now)
	d.Advice = slices.Concat(adviceOnDownNodes(s), few(health.Advice()))
	for _, c := range s.Conditions {
		if slices.Contains(view.CapacityConditions, c.GetKind()) {
			continue // the advice says that
		}
		if !slices.Contains([]string{clusterstate.ConditionRedundancy, clusterstate.ConditionProvision, clusterstate.ConditionStandby, clusterstate.ConditionReplicas}, c.GetKind()) { // the findings say that
			d.Course = append(d.Course, c.GetText())
		}
	}
	d.Linked = slices.ContainsFunc(health.Links, func(l view.LinkDoc) bool { return l.Interrupted() || l.FarBehind() })
	if health.Slow() {
		d.addSlow(l, s.Topology)
	}
	d.addNodes(l, s)
	d.Orchestrators = topology.Convert(s.Orchestrators, func(o *adminv1.ObservedOrchestrator) mark {
		if !o.GetReachable() {
			return mark{o.GetName(), view.HealthUnavailable, "does not answer"}
		}
		return mark{o.GetName(), view.HealthOK, o.GetStatus().GetRaftState()}
	})
	d.Events = l.events(fewEvents, func(c *topologyv1.Change) bool { return c.GetSubject() != "move" })
	return d, nil
}

func (d *nowData) addSlow(l *pageView, t *topology.Topology) {
	requests, _ := l.session.slow.get(l.ctx) // the advice names kvctl slow
	if len(requests) == 0 {
		return
	}
	d.Slow = new(view.ReportSlow(t, topology.Convert(requests, func(r view.SlowRequest) view.SlowRequest {
		r.SlowRequest = proto.CloneOf(r.SlowRequest) // all viewers share it
		if l.cfg.NoKeys != "" {
			r.Key, r.User, r.Address = nil, "", ""
		} else if !l.mayRead(t, r.GetNamespaceId()) {
			r.Key = nil
		}
		return r
	}), fewEvents))
}

// few shortens a list of sentences.
func few(lines []string) []string {
	if len(lines) <= fewLines {
		return lines
	}
	return append(slices.Clone(lines[:fewLines-1]), fmt.Sprintf("and %d more like these", len(lines)-fewLines+1))
}

func underWay(t *topology.Topology, all []*adminv1.ObservedOperation) (out []*view.OperationDoc) {
	for _, o := range all {
		if o.GetOperation().GetEndedMs() == 0 {
			out = append(out, view.NewOperationDoc(t, o))
		}
	}
	return out
}

func adviceOnDownNodes(s *state) []string {
	switch down := s.NamesOf(func(n *view.Node) bool { return n.Down() != "" && n.LostEpoch == 0 }); len(down) {
	case 0:
		return nil
	case 1:
		return []string{fmt.Sprintf("read the log of %s and start it again; see its last checks with kvctl node status %[1]s", down[0])}
	default:
		return []string{"read the logs of the nodes that are down, and start them again; see the last checks of one with kvctl node status " + down[0]}
	}
}

// replacements says when the orchestrators replace the nodes that are unhealthy. If something keeps them from that, a condition says so.
func replacements(s *state, now time.Time) (out []string) {
	after := s.Topology.Settings.ReplaceAfter
	if !s.Controlled || slices.ContainsFunc(s.Conditions, func(c *topologyv1.Condition) bool {
		return c.GetKind() == clusterstate.ConditionFrozen || c.GetKind() == clusterstate.ConditionThaw
	}) {
		return nil
	}
	var names, others []string
	for _, n := range s.All() {
		since, unhealthy := n.UnhealthySince()
		switch left := since.Add(after).Sub(now).Round(time.Second); {
		case !unhealthy || s.Slots[n.Incarnation] == 0:
		case after == 0:
			names = append(names, n.Name)
		case left > 0 && out == nil:
			out = append(out, fmt.Sprintf("unless %s returns within %s, the orchestrators replace it if another node can take its data (replace_after is %s)",
				n.Name, display.DurationText(left), display.DurationText(after)))
		case left > 0:
			others = append(others, n.Name+" has "+display.DurationText(left))
		}
	}
	if names != nil {
		return []string{"the orchestrators do not replace " + strings.Join(few(names), ", ") + ", because replace_after is 0s"}
	}
	if others != nil {
		out = append(out, "of the other nodes that are down, "+strings.Join(few(others), ", "))
	}
	return out
}

func markOf(n *view.Node) mark {
	switch remarks := n.Remarks(); {
	case n.Down() != "":
		return mark{n.Name, view.HealthUnavailable, "down: " + n.Down()}
	case len(remarks) > 0:
		return mark{n.Name, view.HealthDegraded, remarks[0]}
	case n.Status == nil:
		return mark{n.Name, "unknown", "has not reported its state yet"}
	case len(n.Status.GetFillings()) > 0:
		return mark{n.Name, view.HealthOK, "is being filled: " + view.FillingText(n.Status)}
	case n.Role == topology.Reporting:
		return mark{n.Name, view.HealthOK, "serves reports"}
	}
	return mark{Name: n.Name, Status: view.HealthOK}
}

func (d *nowData) addNodes(l *pageView, s *state) {
	nodes := s.All()
	if len(nodes) > fewNodes && !l.form.Has("all") {
		d.Zones = zonesOf(nodes)
		well := func(n *view.Node) string { return display.YesNo(markOf(n).Status == view.HealthOK) }
		slices.SortStableFunc(nodes, func(a, b *view.Node) int { return cmp.Compare(well(a), well(b)) })
		nodes = nodes[:fewNodes]
	}
	load, err := l.session.load.get(l.ctx)
	if err == nil {
		d.Span = load.spanText()
	}
	paths, oldest := load.sparklines(topology.Convert(nodes, func(n *view.Node) uint64 { return n.Incarnation })), time.Duration(0)
	for i, n := range nodes {
		row, st := nodeRow{mark: markOf(n), Zone: n.Zone, Path: paths[i]}, n.Status
		if row.Figures = st != nil && n.Down() == ""; row.Figures {
			oldest = max(oldest, n.Age)
			row.CPU = display.PercentText(st.GetCpuUtilization())
			row.Disk = display.PercentText(float64(st.GetDiskUsedBytes()) / float64(max(1, st.GetDiskUsedBytes()+st.GetDiskAvailableBytes())))
			row.Load = display.RateText(view.OperationsPerSecond(st))
			row.P99 = display.MicroText(max(st.GetGet().GetP99Us(), st.GetPut().GetP99Us()))
		}
		d.Nodes = append(d.Nodes, row)
	}
	if oldest >= view.OldStatus {
		d.Oldest = display.DurationText(oldest.Round(time.Second))
	}
}

func zonesOf(nodes []*view.Node) (zones []zoneMarks) {
	for _, n := range nodes {
		i, found := slices.BinarySearchFunc(zones, n.Zone, func(z zoneMarks, name string) int { return display.CompareNames(z.Name, name) })
		if !found {
			zones = slices.Insert(zones, i, zoneMarks{Name: n.Zone})
		}
		zones[i].Nodes = append(zones[i].Nodes, markOf(n))
	}
	return zones
}
