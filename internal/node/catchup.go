package node

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// Values of the setting ready_when.
const (
	readyWhenServing  = "serving"
	readyWhenCaughtUp = "caught_up"
)

const (
	catchUpInterval = 500 * time.Millisecond
	// catchUpTimeout is after how long a node is ready although it still misses records. It serves meanwhile, and a supervisor that
	// waited for ever would never upgrade the others.
	catchUpTimeout = 10 * time.Minute
)

// readiness is what /readyz says. A supervisor restarts the next node when this one is ready. With ready_when: caught_up it has
// to wait until this one has what it missed, or vnodes would have a single complete replica left.
func (n *Node) readiness() error {
	if err := n.ready(); err != nil {
		return err
	}
	if why := n.behind.Load(); why != nil {
		return errors.New("serves, and catches up: " + *why)
	}
	return nil
}

// catchUp ends n.behind once. Later hints do not make the node unready again, or a busy cluster would have no ready nodes.
func (n *Node) catchUp(run context.Context) {
	defer n.behind.Store(nil)
	var serving time.Time
	for tick := time.Tick(catchUpInterval); chans.Await(run, tick); {
		if n.ready() != nil {
			continue
		}
		if serving.IsZero() {
			serving = time.Now()
		}
		why := n.missingData(run, n.fence.Topology())
		switch {
		case why == "":
			return
		case time.Since(serving) >= catchUpTimeout:
			n.cfg.Logger.Warn("this node reports that it is ready, although it has not caught up", "reason", why, "waited", catchUpTimeout)
			return
		}
		n.behind.Store(&why)
	}
}

// missingData returns what the node still has to get, or "". Nodes that are down cannot give it anything, and are left out.
func (n *Node) missingData(ctx context.Context, t *topology.Topology) string {
	self := n.id.Incarnation
	if vnodes := len(t.Incoming(self)); vnodes > 0 {
		return fmt.Sprintf("vnodes are being filled (%d)", vnodes)
	}
	if t.IsFilling(self) {
		return "copies for reports are being filled"
	}
	for _, other := range t.Nodes {
		if other.Name == n.cfg.Name && other.Incarnation < self && t.HasDataOn(other.Incarnation) {
			return fmt.Sprintf("it has not taken over the slots of #%d yet", other.Incarnation)
		}
		// Name servers give the old address of a node that has just moved for half a minute.
		if !n.peers.Alive(other.Incarnation) && n.topologies.Observed(other.Incarnation).GetState() == topologyv1.NodeHealth_STATE_HEALTHY {
			return "it does not reach " + other.Name + ", which is healthy"
		}
	}
	if n.topologies.Observed(self).GetState() == topologyv1.NodeHealth_STATE_UNHEALTHY {
		return "the orchestrators still consider it unhealthy"
	}
	ctx, cancel := context.WithTimeout(ctx, orchestratorTimeout)
	defer cancel()
	for peer, conn := range n.peers.Reachable {
		switch hints, err := adminv1.NewRepairServiceClient(conn).ListHints(ctx, &adminv1.ListHintsRequest{Target: self}); {
		case err != nil:
			return fmt.Sprintf("%s has not said whether it keeps hints for it: %v", t.NodeName(peer), err)
		case len(hints.GetGroups()) > 0:
			return t.NodeName(peer) + " keeps hints for it"
		}
	}
	return ""
}
