package topology

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
)

// This file is about one cluster over several regions. DESIGN.md has the rules.

// Layout returns the regions that the slots are to be in.
func (s Settings) Layout() quorum.Layout {
	l, _ := quorum.ParseLayout(s.Regions) // Validate has checked it
	return l
}

var layouts = formOf(writeWords, func(text string) (string, error) {
	text, _ = readWords(text)
	l, err := quorum.ParseLayout(text)
	return l.String(), err
}, func(text string) bool {
	_, err := quorum.ParseLayout(text)
	return err == nil
}, "regions with their replicas, such as eu=3,us=3")

// Where returns the zone of a node for people, with its region unless the name of the zone begins with that.
func (n *Node) Where() string {
	if strings.HasPrefix(n.Zone, n.Region) {
		return n.Zone
	}
	return n.Region + "/" + n.Zone
}

// RegionOf returns the region of a node, or "".
func (t *Topology) RegionOf(incarnation uint64) string {
	if n := t.Node(incarnation); n != nil {
		return n.Region
	}
	return ""
}

// RegionAt returns the region of the node at an address, or "".
func (t *Topology) RegionAt(address string) string {
	if i := slices.IndexFunc(t.Nodes, func(n Node) bool { return n.Address == address }); i >= 0 {
		return t.Nodes[i].Region
	}
	return ""
}

// RegionOfZone returns the region that all nodes of a zone are in, or "".
func (t *Topology) RegionOfZone(zone string) string {
	regions := slices.Compact(Convert(t.NodesWhere(func(n *Node) bool { return n.Zone == zone && n.Region != "" }), func(n *Node) string { return n.Region }))
	if len(regions) != 1 {
		return ""
	}
	return regions[0]
}

// Misplaced counts the slots that are not in their regions of a layout.
func (t *Topology) Misplaced(l quorum.Layout) (count int) {
	for region, slots := range l.Regions(quorum.MaxN) {
		away := func(node uint64) bool { return t.Node(node) != nil && t.RegionOf(node) != region }
		for i := range t.Ring {
			for j, s := range t.Ring[i].Slots {
				if slots.Has(j) && (away(s.Node) || away(s.Incoming)) {
					count++
				}
			}
		}
	}
	return count
}

// CutOff returns the regions in which all nodes are silent, spares included.
func (t *Topology) CutOff(silent func(*Node) bool) (regions []string) {
	for region := range t.Settings.Layout().Regions(quorum.MaxN) {
		nodes := t.NodesWhere(func(n *Node) bool { return n.Region == region })
		if len(nodes) > 0 && !slices.ContainsFunc(nodes, func(n *Node) bool { return !silent(n) }) {
			regions = append(regions, region)
		}
	}
	return regions
}

// checkLayout returns an error if the cluster cannot change to a layout.
func (t *Topology) checkLayout(l quorum.Layout) (warnings []string, _ error) {
	if l == t.Settings.Layout() {
		return nil, nil
	}
	if !t.Formed() {
		if l.Width() > t.FoundingNodes {
			return nil, fmt.Errorf("%s needs %d founding nodes", l, l.Width())
		}
		return nil, nil
	}
	if i := slices.IndexFunc(t.Namespaces, func(ns Namespace) bool { return ns.Placed() }); i >= 0 {
		return nil, fmt.Errorf("the quorums of namespace %s have places: first set its W and R to quorum", t.Namespaces[i].Name)
	}
	members, misplaced := t.Members(), t.Misplaced(l)
	for _, n := range members {
		switch {
		case l.IsZero():
		case l.Slots(n.Region, quorum.MaxN) == 0:
			return nil, fmt.Errorf("node %s is in none of these regions: start it with the setting region, or drain it", n.Name)
		case misplaced > 0 && n.Region != members[0].Region: // two slots of a vnode might have to change places
			return nil, errors.New("slots cannot change between regions that have data: keep the order of the first slots, as in eu=1,us=1 and eu=3,us=3")
		}
	}
	for region, slots := range l.Regions(t.Width()) {
		if have := len(t.NodesWhere(func(n *Node) bool { return n.Role == Data && n.Region == region })); have < slots.Len() {
			return nil, fmt.Errorf("region %s has %d data nodes, and needs %d: start them first", region, have, slots.Len())
		}
	}
	if misplaced > 0 {
		warnings = []string{MisplacedText(misplaced)}
	}
	return warnings, nil
}

// MisplacedText tells people what to do about misplaced slots.
func MisplacedText(slots int) string {
	return fmt.Sprintf("%d slots are not in their regions yet, so quorums cannot have places: move them with kvctl ring apply --add NODES", slots)
}

// LayoutInUse returns the layout of the settings once all slots are in their regions, and the zero one before.
func (t *Topology) LayoutInUse() quorum.Layout {
	if l := t.Settings.Layout(); t.Misplaced(l) == 0 {
		return l
	}
	return quorum.Layout{}
}

// Placed reports whether a default quorum of the namespace has a place.
func (ns *Namespace) Placed() bool {
	return ns.W.Place() != "" || ns.R.Place() != "" || ns.AlsoW.Place() != "" || ns.AlsoR.Place() != ""
}

// Goal returns what a quorum asks for, at a coordinator in a region.
func (ns *Namespace) Goal(q quorum.Spec, region string) quorum.Goal {
	return ns.Layout.Goal(q, ns.N, region)
}

// Need returns how many slots a quorum asks for at least.
func (ns *Namespace) Need(q quorum.Spec) int { return ns.Goal(q, "").Need }

// NearSources returns the other slots in the region of a slot, and from how many of them it must be rebuilt: no other region may have the
// writes of this one. A namespace without places needs none of them in particular.
func (ns *Namespace) NearSources(slot int) (near quorum.Set, need int) {
	if slot < 0 || mutant.On("filled-from-any-region") {
		return 0, 0
	}
	region := ns.Layout.Slots(ns.Layout.RegionOf(slot), ns.N)
	if near = region &^ (1 << slot); ns.Placed() && region.Has(slot) {
		need = min(rebuiltFrom(region.Len()), near.Len())
	}
	return near, need
}

// RateRead rates a read against the default writes of all regions, and against those of one.
func (ns *Namespace) RateRead(r quorum.Goal, region string) (everywhere, there quorum.Strength) {
	if least := ns.LeastWrites(); ns.W.Place() == "" || least < ns.Need(ns.W) {
		everywhere = quorum.StrengthOf(ns.N, least, r.Need)
		return everywhere, everywhere
	}
	return ns.rate(r, ns.W, region)
}

// RateWrite rates a write against the default reads of all regions, and against those of one.
func (ns *Namespace) RateWrite(w quorum.Goal, region string) (everywhere, there quorum.Strength) {
	return ns.rate(w, ns.R, region)
}

func (ns *Namespace) rate(g quorum.Goal, against quorum.Spec, region string) (everywhere, there quorum.Strength) {
	if against.Place() == "" {
		everywhere = quorum.StrengthOf(ns.N, g.Need, against.Need(ns.N))
		return everywhere, everywhere
	}
	everywhere = quorum.Strong
	for other := range ns.Layout.Regions(ns.N) {
		everywhere = min(everywhere, quorum.Rate(g, ns.Goal(against, other)))
	}
	return everywhere, quorum.Rate(g, ns.Goal(against, region))
}

// strengths rates default reads against the default writes of all regions, and against those of their own.
func (ns *Namespace) strengths() (everywhere, within quorum.Strength) {
	everywhere, within = ns.RateWrite(ns.Goal(ns.W, ""), "")
	for region := range ns.Layout.Regions(ns.N) {
		all, own := ns.RateWrite(ns.Goal(ns.W, region), region)
		everywhere, within = min(everywhere, all), min(within, own)
	}
	return everywhere, within
}

// StrengthText says for people what default reads promise.
func (ns *Namespace) StrengthText() string {
	everywhere, within := ns.strengths()
	if everywhere == quorum.Eventual && within == quorum.Strong {
		return "strong within a region, eventual between regions"
	}
	return everywhere.String()
}
