package node

import (
	"context"
	"fmt"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/slowness"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// isInRegion reports whether another node is in the region of this one.
func (n *Node) isInRegion(node uint64) bool {
	t := n.fence.Topology()
	return t.RegionOf(node) == t.RegionOf(n.id.Incarnation)
}

// chronicSlowness returns the states of the disk and of the network if people should know of them, and otherwise zero states. Round trips
// that are as slow as those of most nodes are the distance between the machines.
func (n *Node) chronicSlowness() (disk, network slowness.State) {
	s := n.slow.State()
	if s.Disk.Chronic > 0 {
		disk = s.Disk
	}
	if s.Network.Chronic > 0 && s.Network.Level.IsOutlier(n.peers.UsualNetwork()) {
		network = s.Network
	}
	return disk, network
}

// addSlowness adds a disk or a network that keeps being slow to a status.
func (n *Node) addSlowness(s *adminv1.NodeStatus) {
	disk, network := n.chronicSlowness()
	if disk.Chronic > 0 {
		s.Limitations = append(s.Limitations, &adminv1.Limitation{
			Kind:   adminv1.Limitation_KIND_SLOW_DISK,
			Reason: fmt.Sprintf("has a slow disk: a sync takes %s; check whether the volume is throttled, shared or failing", disk.Delay.Round(time.Millisecond)),
		})
	}
	if network.Chronic > 0 {
		s.Limitations = append(s.Limitations, &adminv1.Limitation{
			Kind:   adminv1.Limitation_KIND_SLOW_NETWORK,
			Reason: fmt.Sprintf("has a slow network: a round trip to most other nodes takes %s; check for packet loss and for a saturated link", network.Delay.Round(time.Millisecond)),
		})
	}
	s.SlowForMs = uint64(max(disk.Chronic, network.Chronic).Milliseconds())
}

func (n *Node) registerSlownessMetrics() {
	n.gauge("node", "slow_disk_seconds", "Duration of a disk sync while the disk is persistently slow, otherwise 0.", func() float64 {
		disk, _ := n.chronicSlowness()
		return disk.Delay.Seconds()
	})
	n.gauge("node", "slow_network_seconds", "Round-trip time to most other nodes while it is persistently much longer than theirs, otherwise 0.", func() float64 {
		_, network := n.chronicSlowness()
		return network.Delay.Seconds()
	})
	n.flag("node", "avoided", "1 while consensus rounds and clients are sent to other nodes, because this node is much slower.", func() bool { return n.peers.Slow(n.id.Incarnation) })
}

// awaitReservation returns when the timestamps that the last process has reserved are no longer in the future.
func (n *Node) awaitReservation(ctx context.Context) error {
	now := n.fence.Topology().Settings.TimeAhead.Time(n.cfg.Seams.WallClock())
	left := replica.ReservationLeft(n.store.Reserved(), now)
	if left == 0 {
		return nil
	}
	n.cfg.Logger.Info("waiting until the timestamps have passed that were reserved before the start: the disk was slow, or the clock was set back", "wait", left)
	if !chans.Await(ctx, time.After(left)) {
		return ctx.Err()
	}
	return nil
}
