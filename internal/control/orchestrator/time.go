package orchestrator

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

const (
	// leastTimeAhead is by how many milliseconds versions have to be ahead of the nodes' clocks. Less is over before
	// the leader knows of it.
	leastTimeAhead = 10_000
	// timeMargin is added to that, in milliseconds. A node may have stored versions that no other node has seen, as
	// far ahead as clocks differ and replicas accept. It is less than the time that nodes have waited by then, in
	// which nothing expired.
	timeMargin = 2_000
	// clocksDiffer is how far clocks that agree may be from the median of the others, in milliseconds.
	clocksDiffer = 250
	// clocksSettle is how long nodes have to be up. Machines that have just started may get the right time a moment
	// later.
	clocksSettle = 2 * time.Minute
)

// keepTime returns the command by which the time of the cluster continues after the nodes' clocks were set back. Until
// then no node writes, since new versions would be below stored ones.
//
// A majority of the members has to be in this state, with clocks that agree. The time continues from the greatest
// version that two nodes know. A single node may have had a wrong clock, and must not take the others along.
func keepTime(s *clusterstate.State, v view) *topologyv1.Command {
	type ahead struct{ wall, version int64 }
	var found []ahead
	t := s.Topology
	members := t.Members() // spares may know no versions
	for _, n := range members {
		status := v.status(n.Incarnation)
		if !v.healthy(n.Incarnation) || !v.fresh(n.Incarnation) || status.GetUptimeMs() < uint64(clocksSettle.Milliseconds()) ||
			status.GetClockOffsetMs() > clocksDiffer || status.GetClockOffsetMs() < -clocksDiffer {
			continue
		}
		wall := int64(status.GetSampledAtMs())
		if version := wall + status.GetClockLeadMs(); version-t.Settings.TimeAhead.Time(wall) > leastTimeAhead {
			found = append(found, ahead{wall, version})
		}
	}
	if len(found) <= len(members)/2 {
		return nil
	}
	slices.SortFunc(found, func(a, b ahead) int { return cmp.Compare(b.version, a.version) })
	from := found[0]
	if len(members) > 2 {
		from = found[1]
	}
	by := time.Duration(from.version-from.wall+timeMargin) * time.Millisecond
	if by > t.Settings.MaxTimeAhead {
		return nil
	}
	next := t.Settings
	next.TimeAhead = hlc.SlewFrom(from.wall, by.Milliseconds())
	return command(t, subjectSettings, "", fmt.Sprintf("the nodes' clocks were set back: the cluster's time continues %s ahead of them, and meets them at %s",
		by.Round(time.Second), time.UnixMilli(next.TimeAhead.Until).UTC().Format(time.RFC3339)), clusterstate.SettingsMutation(next))
}
