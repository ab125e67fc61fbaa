// Package view is the state of a cluster as several commands show it: its nodes, namespaces and history, and whether
// every key can be read and written. It has no commands.
package view

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"syscall"
	"time"

	"google.golang.org/grpc"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// OldStatus is the age from which on a node is asked directly for its status.
const OldStatus = 10 * time.Second

// Cluster is the cluster as one of its processes sees it.
type Cluster struct {
	Topology      *topology.Topology
	Nodes         []Node         // by name
	Slots         map[uint64]int // by incarnation
	Orchestrators []*adminv1.ObservedOrchestrator
	AnsweredBy    string
	// Controlled is set if an orchestrator answered.
	Controlled bool
	// Conditions are what the orchestrators report as long as it holds, such as missing redundancy.
	Conditions []*topologyv1.Condition
	Losses     []clusterstate.Loss
	heldBack   []uint64
}

// Drained reports whether somebody drained a node.
func (v *Cluster) Drained(incarnation uint64) bool {
	return slices.Contains(v.heldBack, incarnation)
}

func (v *Cluster) IsDrainedReporting(n *Node) bool {
	return n.Role == topology.Reporting && v.Drained(n.Incarnation)
}

// Node is what is known about a node.
type Node struct {
	*topology.Node
	health topologyv1.NodeHealth_State
	reason string
	// sinceMs is when the health changed last, in milliseconds since 1970; 0 if that is not known.
	sinceMs uint64
	Gossip  string
	Checks  []*adminv1.HealthCheck
	// Status is nil if the node has never answered; age is how old it is.
	Status *adminv1.NodeStatus
	Age    time.Duration
	// refuses is set if the node's address refused a connection.
	refuses bool
}

// sinceMillis returns when a node's health changed last, 0 if that is not known. What the orchestrators
// agreed on comes first: it outlives their leader, and the process that answers may have started later.
func sinceMillis(h *topologyv1.NodeHealth, found []*topologyv1.FoundHealth) uint64 {
	for _, f := range found {
		if f.GetIncarnation() == h.GetIncarnation() && f.GetState() == h.GetState() && f.GetSinceMs() > 0 {
			return f.GetSinceMs()
		}
	}
	return h.GetSinceMs()
}

// Pick returns the nodes that keep accepts.
func (v *Cluster) Pick(keep func(*Node) bool) (out []*Node) {
	for i := range v.Nodes {
		if n := &v.Nodes[i]; keep(n) {
			out = append(out, n)
		}
	}
	return out
}

// NamesOf returns the names of the nodes that keep accepts.
func (v *Cluster) NamesOf(keep func(*Node) bool) []string {
	return topology.Convert(v.Pick(keep), func(n *Node) string { return n.Name })
}

func (v *Cluster) All() []*Node { return v.Pick(func(*Node) bool { return true }) }

// Probe reports whether the node's address accepts a connection. If it refuses one, the node counts as down.
func (n *Node) Probe(ctx context.Context, dial rpc.Dialer) bool {
	conn, err := dial(ctx, n.Address)
	if n.refuses = errors.Is(err, syscall.ECONNREFUSED); err == nil {
		conn.Close()
	}
	return err == nil
}

// SetStatus takes the status that the node's address has answered with just now, or nil. Another node may have the address by now.
func (n *Node) SetStatus(s *adminv1.NodeStatus) {
	if s.GetIncarnation() == n.Incarnation {
		n.Status, n.Age = s, 0
	}
}

// UnhealthySince returns since when the orchestrators have found the node unhealthy, if they have and the time is known.
func (n *Node) UnhealthySince() (time.Time, bool) {
	return time.UnixMilli(int64(n.sinceMs)), n.health == topologyv1.NodeHealth_STATE_UNHEALTHY && n.sinceMs > 0
}

func AskStatus(ctx context.Context, cc *grpc.ClientConn) (*adminv1.NodeStatus, error) {
	resp, err := adminv1.NewStatusServiceClient(cc).GetNodeStatus(ctx, &adminv1.GetNodeStatusRequest{})
	return resp.GetStatus(), err
}

// Availability returns what a node can do for requests, as far as is known here.
func (n *Node) Availability() topology.Availability {
	s := topology.AvailabilityOf(&topologyv1.NodeHealth{State: n.health, Reason: n.reason}, n.Status)
	if n.refuses {
		s.Down = "nobody listens at " + n.Address
	}
	return s
}

// Down returns why a node cannot take part in quorums, or "".
func (n *Node) Down() string { return n.Availability().Down }

func (n *Node) Healthy() bool { return n.health == topologyv1.NodeHealth_STATE_HEALTHY }

// StateText is what a node does, as far as is known.
func (n *Node) StateText() string {
	text := topology.StateText(n.Status.GetState())
	if n.Status != nil && (n.refuses || n.health == topologyv1.NodeHealth_STATE_UNHEALTHY) {
		return "was " + text
	}
	return text
}

// HealthText is a node's health in one word.
func (n *Node) HealthText() string {
	switch n.health {
	case topologyv1.NodeHealth_STATE_HEALTHY:
		return "healthy"
	case topologyv1.NodeHealth_STATE_UNHEALTHY:
		return "unhealthy"
	}
	return "unknown"
}

// Remarks returns what is wrong with a node that is up. Each text continues a sentence that begins with the
// node's name.
func (n *Node) Remarks() (out []string) {
	clockSaid := false
	for _, l := range n.Availability().Limitations {
		if !slices.Contains(out, l.GetReason()) {
			out = append(out, l.GetReason())
		}
		clockSaid = clockSaid || l.GetKind() == adminv1.Limitation_KIND_COORDINATES_NO_WRITES
	}
	if why := n.Status.GetClockProblem(); why != "" && !clockSaid {
		out = append(out, "warns: "+why)
	}
	if len(n.Status.GetQuarantines()) > 0 {
		out = append(out, "does not answer reads of some vnodes: it lost records to bit rot, and is copying them from the other replicas")
	}
	// The orchestrators repeat what the node says about itself.
	said := func(before string) bool { return gist(before) == gist(cmp.Or(n.reason, n.Status.GetReason())) }
	if why := cmp.Or(n.reason, n.Status.GetReason()); why != "" && n.Healthy() && !slices.ContainsFunc(out, said) {
		out = append(out, "has a problem: "+why) // not "is healthy": it may have died a moment ago
	}
	return out
}

// gist is a text without its figures, which change from one check to the next.
func gist(text string) string {
	if i := strings.IndexAny(text, "(:"); i >= 0 {
		return text[:i]
	}
	return text
}

// WriteReasons writes, below a table of nodes, why nodes are down, what is wrong with others, and which ones
// are being filled.
func (v *Cluster) WriteReasons(w io.Writer) {
	for _, n := range v.All() {
		if why := n.Down(); why != "" {
			fmt.Fprintf(w, "%s is down: %s\n", n.Name, why)
		} else {
			for _, text := range n.Remarks() {
				fmt.Fprintf(w, "%s %s\n", n.Name, text)
			}
		}
		if text := FillingText(n.Status); text != "" {
			fmt.Fprintf(w, "%s is being filled: %s\n", n.Name, text)
		}
	}
}

// FillingText says how many of the vnodes that a node is being filled with are complete, and what it waits
// for. It is "" for a node that is not being filled.
func FillingText(st *adminv1.NodeStatus) string {
	all := st.GetFillings()
	if len(all) == 0 {
		return ""
	}
	complete, waits := 0, ""
	for _, f := range all {
		if f.GetComplete() {
			complete++
		} else if waits == "" {
			waits = f.GetWaitsFor()
		}
	}
	if waits != "" {
		waits = ", waits: " + waits
	}
	return fmt.Sprintf("%d/%d vnodes%s", complete, len(all), waits)
}

// ClusterOf returns the state that a process has answered with.
func ClusterOf(resp *adminv1.GetClusterStatusResponse) (*Cluster, error) {
	t, err := topology.FromProto(resp.GetTopology())
	if err != nil {
		return nil, err
	}
	v := &Cluster{
		Topology: t, Slots: t.SlotCounts(quorum.MaxN), Orchestrators: resp.GetOrchestrators(),
		AnsweredBy: resp.GetAnsweredBy(), Controlled: resp.GetControlPlaneAvailable(),
		Conditions: resp.GetConditions(), Losses: topology.Convert(resp.GetLosses(), clusterstate.LossFromProto), heldBack: resp.GetHeldBack(),
	}
	observed := map[uint64]*adminv1.ObservedNode{}
	for _, o := range resp.GetNodes() {
		observed[o.GetHealth().GetIncarnation()] = o
	}
	for i := range t.Nodes {
		n := &t.Nodes[i]
		o := observed[n.Incarnation]
		v.Nodes = append(v.Nodes, Node{
			Node: n, health: o.GetHealth().GetState(), reason: o.GetHealth().GetReason(),
			sinceMs: sinceMillis(o.GetHealth(), resp.GetFound()), Gossip: o.GetGossip(), Checks: o.GetChecks(),
			Status: o.GetStatus(), Age: display.Millis(o.GetAgeMs()),
		})
	}
	slices.SortFunc(v.Nodes, func(a, b Node) int {
		return cmp.Or(display.CompareNames(a.Name, b.Name), cmp.Compare(a.Incarnation, b.Incarnation))
	})
	return v, nil
}

// CopiesOn counts the copies for reports that a node has.
func CopiesOn(t *topology.Topology, incarnation uint64) (n int) {
	for i := range t.Ring {
		for _, c := range t.Ring[i].Copies {
			if c.Node == incarnation {
				n++
			}
		}
	}
	return n
}

// HealthLine is a node's health, since when, and why.
func (n *Node) HealthLine() string {
	text := n.HealthText()
	if n.sinceMs > 0 {
		text += " since " + display.LocalTime(n.sinceMs)
	}
	if n.reason != "" {
		text += ": " + n.reason
	}
	if why := n.Down(); n.refuses {
		text += "; " + why
	}
	return text
}

// UnreachableBy returns the names of the healthy nodes that report that they cannot reach a node.
func (v *Cluster) UnreachableBy(incarnation uint64) []string {
	return v.NamesOf(func(n *Node) bool { return n.Healthy() && slices.Contains(n.Status.GetUnreachable(), incarnation) })
}

// Newest returns the last events, as many as limit says; 0 is all.
func Newest(all []*topologyv1.Change, limit int) []*topologyv1.Change {
	if limit > 0 && len(all) > limit {
		return all[len(all)-limit:]
	}
	return all
}
