package capacity

import (
	"cmp"
	"maps"
	"slices"
)

// launchZones returns the zones in which to launch nodes. Each is the one with the fewest nodes at
// that point, and of several the first by name. A zone whose last nodes leave still counts. Without
// nodes, all zones are "".
func launchZones(o *Observation, n int) []string {
	have := map[string]int{}
	for _, node := range o.Nodes {
		have[node.Zone] += 0
		if !node.Leaving {
			have[node.Zone]++
		}
	}
	for _, zone := range o.Launching {
		have[zone]++
	}
	names := slices.Sorted(maps.Keys(have))
	out := make([]string, n)
	if len(names) == 0 {
		return out
	}
	for i := range out {
		out[i] = slices.MinFunc(names, func(a, b string) int { return have[a] - have[b] })
		have[out[i]]++
	}
	return out
}

// leavers returns the nodes to drain. Each is from the zone with the most nodes at that point, so
// that the zones stay as even as possible. Nodes without slots come first, then the newest.
func leavers(o *Observation, n int) []uint64 {
	zones := map[string][]*Node{}
	for i := range o.Nodes {
		if node := &o.Nodes[i]; !node.Leaving {
			zones[node.Zone] = append(zones[node.Zone], node)
		}
	}
	names := slices.Sorted(maps.Keys(zones))
	for _, of := range zones {
		slices.SortFunc(of, func(a, b *Node) int {
			if a.Member != b.Member {
				if b.Member {
					return -1
				}
				return 1
			}
			return cmp.Compare(b.Incarnation, a.Incarnation)
		})
	}
	var out []uint64
	mayLeave := func(n *Node) bool { return !n.Fixed }
	for range n {
		names = slices.DeleteFunc(names, func(zone string) bool { return !slices.ContainsFunc(zones[zone], mayLeave) })
		zone := slices.MaxFunc(names, func(a, b string) int { return len(zones[a]) - len(zones[b]) })
		i := slices.IndexFunc(zones[zone], mayLeave)
		out = append(out, zones[zone][i].Incarnation)
		zones[zone] = slices.Delete(zones[zone], i, i+1)
	}
	return out
}
