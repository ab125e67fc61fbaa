package peers

import (
	"context"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/slowness"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/transport/gossip"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// selfReports are what the nodes that gossip calls alive say about themselves, this one included.
type selfReports struct {
	states map[uint64]adminv1.NodeStatus_State
	// full are the nodes whose disks have no room for new values, or nil.
	full map[uint64]bool
	// low are the nodes whose disks are low on space.
	low []uint64
	// slow are the nodes whose disk or network is much slower than those of most nodes.
	slow map[uint64]bool
	// slowDisks has the levels of all disks that are slow.
	slowDisks map[uint64]slowness.Level
	// usualNetwork is the median level of the networks.
	usualNetwork slowness.Level
}

// GossipName returns the name of a node in gossip.
func GossipName(incarnation uint64) string { return gossipPrefix + strconv.FormatUint(incarnation, 10) }

const gossipPrefix = "n"

// tried returns the link to a node if its first attempt to connect has ended, or nil. known is whether the topology has the node.
func (p *Links) tried(node uint64) (_ *replicaLink, known bool) {
	e := p.peer(node)
	if e == nil {
		return nil, false
	}
	if l := e.link.Load(); l != nil && (l.Up() || chans.IsClosed(l.Ready())) {
		return l, true
	}
	return nil, true
}

// Alive reports whether a node is expected to answer. If only gossip denies that, a link decides, and until then it is.
func (p *Links) Alive(node uint64) bool {
	why := p.DownReason(node)
	return why == "" || why == deadByGossip && p.Link(node) != nil
}

const deadByGossip = "is dead according to gossip"

// DownReason returns why a node is not alive, or "". It opens no link.
func (p *Links) DownReason(node uint64) string {
	if node == p.cfg.Self {
		return ""
	}
	l, known := p.tried(node)
	switch {
	case !known:
		return "is not in the topology"
	case l != nil && !l.Up():
		return "does not answer"
	}
	why := p.reportedDown(node)
	if why == "" && l == nil && p.GossipState(node) == "dead" {
		return deadByGossip
	}
	return why
}

// reportedDown returns why a node is not alive by its own word, or else by that of the orchestrators, or "".
func (p *Links) reportedDown(node uint64) string {
	if state, gossips := p.reportedState(node); gossips {
		switch state {
		case adminv1.NodeStatus_STATE_LOST_TAIL, adminv1.NodeStatus_STATE_OLD_COPY, adminv1.NodeStatus_STATE_REMOVED, adminv1.NodeStatus_STATE_STOPPING, adminv1.NodeStatus_STATE_STALLED:
			// The state "starting" is ignored, because it may be out of date.
			return "says that it is " + topology.StateText(state)
		}
		return ""
	}
	if h := p.cfg.Health(node); h.GetState() == topologyv1.NodeHealth_STATE_UNHEALTHY {
		return h.GetReason()
	}
	return ""
}

// MayAnswer reports whether a node answers on its link. Without one, it may unless both gossip and the orchestrators have lost it.
func (p *Links) MayAnswer(node uint64) bool {
	l, known := p.tried(node)
	if l != nil {
		return l.Up()
	}
	_, gossips := p.reportedState(node)
	return known && (gossips || p.reportedDown(node) == "")
}

// reportedState returns the state that a node reports by gossip, if gossip calls it alive.
func (p *Links) reportedState(node uint64) (adminv1.NodeStatus_State, bool) {
	r := p.reports.Load()
	if r == nil {
		return 0, false
	}
	state, ok := r.states[node]
	return state, ok
}

// Serves reports whether a node answers on its link, and reports that it serves.
func (p *Links) Serves(node uint64) bool {
	state, ok := p.reportedState(node)
	l, _ := p.tried(node)
	return ok && state == adminv1.NodeStatus_STATE_SERVING && l != nil && l.Up()
}

// Full returns the nodes whose disks have no room for new values, or nil.
func (p *Links) Full() map[uint64]bool {
	if r := p.reports.Load(); r != nil {
		return r.full
	}
	return nil
}

// Low returns the nodes whose disks are low on space.
func (p *Links) Low() []uint64 {
	if r := p.reports.Load(); r != nil {
		return r.low
	}
	return nil
}

// WatchGossip keeps the reports up to date until ctx ends.
func (p *Links) WatchGossip(ctx context.Context) {
	for g := p.Gossip.Load(); ; {
		next := reportsOf(g.Members())
		if last := p.reports.Swap(next); last != nil && !maps.Equal(last.slow, next.slow) {
			p.cfg.SlowChanged()
		}
		if !chans.Await(ctx, g.Changed()) {
			return
		}
	}
}

func reportsOf(members []gossip.Member) *selfReports {
	r := &selfReports{states: make(map[uint64]adminv1.NodeStatus_State, len(members))}
	nodes := make(map[uint64]gossip.Meta, len(members))
	for _, m := range members {
		digits, isNode := strings.CutPrefix(m.Name, gossipPrefix)
		incarnation, err := strconv.ParseUint(digits, 10, 64)
		if !m.Alive || !isNode || err != nil {
			continue
		}
		nodes[incarnation] = m.Meta
		r.states[incarnation] = adminv1.NodeStatus_State(m.Meta.State)
		if m.Meta.Low {
			r.low = append(r.low, incarnation)
		}
		if m.Meta.Full {
			if r.full == nil {
				r.full = map[uint64]bool{}
			}
			r.full[incarnation] = true
		}
	}
	r.findSlow(nodes)
	return r
}

// Unreachable returns the nodes that do not answer on their links, except for links that have not been tried
// yet. A link needs both directions of the network, so both ends notice a cut in either direction within
// StallAfter and PingInterval. The opinions of other processes are ignored, because orchestrators use the
// result as independent evidence.
func (p *Links) Unreachable() []uint64 {
	return p.linked(func(_ *peer, l *replicaLink) bool { return chans.IsClosed(l.Ready()) && !l.Up() })
}

// Connecting returns the nodes whose links are new and have not been tried yet.
func (p *Links) Connecting() []uint64 {
	return p.linked(func(_ *peer, l *replicaLink) bool { return !chans.IsClosed(l.Ready()) })
}

// Linked returns the nodes to which there are links.
func (p *Links) Linked() []uint64 { return p.linked(func(*peer, *replicaLink) bool { return true }) }

// linked returns the nodes whose links meet a condition, in order.
func (p *Links) linked(meets func(*peer, *replicaLink) bool) (nodes []uint64) {
	for node, e := range *p.peers.Load() {
		if l := e.link.Load(); l != nil && meets(e, l) {
			nodes = append(nodes, node)
		}
	}
	slices.Sort(nodes)
	return nodes
}

// GossipState returns what gossip says about a node: alive, dead or unknown.
func (p *Links) GossipState(node uint64) string {
	if g := p.Gossip.Load(); g != nil {
		switch alive, known := g.Alive(GossipName(node)); {
		case alive:
			return "alive"
		case known:
			return "dead"
		}
	}
	return "unknown"
}
