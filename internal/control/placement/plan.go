package placement

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// Change says which nodes are to have slots.
type Change struct {
	// Strategy is one of the constants. By StrategyReplace the one node that is added gets the
	// slots of the one that is removed. StrategyCopysets converts the ring if no node is added or
	// removed, unless OnlyKeepsSets is set.
	Strategy      string
	OnlyKeepsSets bool
	// Weighs is set if StrategyCopysets is to balance bytes, not numbers of slots.
	Weighs bool
	// Add are spares that get slots. More is how many other nodes get some, too: spares first, then
	// nodes that are still to be started, in Zone or, without one, each in the zone with the
	// fewest.
	Add  []uint64
	More int
	Zone string
	// Remove are nodes whose slots go to others. If they Leave the cluster, they may be spares.
	Remove []uint64
	Leave  bool
	// Loads are those of all nodes. They count where bytes do.
	Loads []*adminv1.VnodeLoad
}

// Plan is a change of the ring, and what it makes of the nodes.
type Plan struct {
	// Moves have no From where a slot is new.
	Moves         []clusterstate.Move
	Slots         int
	Nodes         []PlannedNode // that have slots before or after
	Before, After Evenness
	// Data says how evenly bytes are spread; nil where there are none, or no node says.
	Data *DataEvenness
	// Forced are the zones whose nodes cannot have the same as all others.
	Forced  []string
	Crowded []Crowding
	// SharingBefore and SharingAfter have an entry for each N that the plan is about, except 1.
	SharingBefore, SharingAfter []Sharing
	// Bytes is about how much the moves copy, Takes about how long they take; nil and 0 where no
	// node says what it holds.
	Bytes *uint64
	Takes time.Duration

	size   func(clusterstate.Move) uint64
	layout quorum.Layout
}

// PlannedNode is what a node has before and after a plan.
type PlannedNode struct {
	Name   string `json:"node"`
	Zone   string `json:"zone"`
	Region string `json:"region,omitempty"`
	// Exists is false for a node that is still to be started.
	Exists bool `json:"exists"`
	Before int  `json:"slots_before"`
	After  int  `json:"slots_after"`
	// These are null where no node says what it holds.
	BytesBefore *uint64 `json:"bytes_before"`
	BytesAfter  *uint64 `json:"bytes_after"`

	ID uint64 `json:"-"`
	// Receives is how many slots are copied to the node, ReceivesBytes what they hold.
	Receives      int    `json:"-"`
	ReceivesBytes uint64 `json:"-"`

	member bool // it counts in the end even if it gets no slot
	moves  int  // into and out of the node
}

// DataEvenness says how evenly bytes are spread before and after a plan.
type DataEvenness struct {
	Bytes  uint64   `json:"bytes"`
	Before Evenness `json:"before"`
	After  Evenness `json:"after"`
}

// Crowding counts the vnodes that have two of their first N replicas in one zone, before and after
// a plan that leaves slots in so many Zones.
type Crowding struct{ N, Before, After, Zones int }

// Plan plans a change. An error that is no
// *TooFewNodesError says what is wrong with the change.
func (c *Change) Plan(t *topology.Topology, held Holdings) (*Plan, error) {
	nodes, err := c.nodes(t)
	if err != nil {
		return nil, err
	}
	var members []Node
	for _, n := range nodes {
		if n.member {
			members = append(members, n.node())
		}
	}
	current := Of(t)
	next := current
	switch {
	case c.Strategy == StrategyReplace:
		next = Substitute(current, c.Remove[0], c.Add[0])
	case c.Leave && !slices.ContainsFunc(Members(t), func(n Node) bool { return slices.Contains(c.Remove, n.ID) }):
		// Spares leave: the others keep what they have.
	default:
		if next, err = c.place(t, members, held); err != nil {
			return nil, err
		}
	}
	p := newPlan(t, nodes, current, next, held)
	p.Moves = Moves(current, next)
	p.size = func(m clusterstate.Move) uint64 { return held.slot(t, int(m.Vnode), m.Slot) }
	p.estimate(held != nil)
	uses := append(Uses(t), len(next[0])) // what nobody uses yet counts for the shares, too
	forced := map[string]bool{}
	for _, n := range slices.Compact(slices.Sorted(slices.Values(uses))) {
		for zone, s := range Shares(members, len(next), n) {
			if s.Forced {
				forced[zone] = true
			}
		}
		p.crowding(current, next, n, n)
	}
	p.Forced = slices.Collect(maps.Keys(forced))
	p.SharingBefore = SharingOf(current, p.nodes(PlannedNode.had), Uses(t)...)
	p.SharingAfter = SharingOf(next, members, Uses(t)...)
	return p, nil
}

func (c *Change) place(t *topology.Topology, members []Node, held Holdings) (Assignment, error) {
	sizes := Sizes{Held: held.Weights(t, c.Loads), Weighs: c.Strategy != StrategyCopysets || c.Weighs}
	if c.Strategy != StrategyCopysets || c.ChangesNodes() {
		return Place(t, c.Strategy, members, sizes)
	}
	next, err := c.reduceSets(copysetsOf(t, members, sizes.weights()), Of(t))
	if err != nil {
		return nil, err
	}
	return spreadShards(t, c.Strategy, members, next, sizes.Held)
}

// reduceSets is StrategyCopysets for a ring that keeps its nodes.
func (c *Change) reduceSets(copysets Copysets, current Assignment) (Assignment, error) {
	if !c.OnlyKeepsSets {
		return copysets.Convert(current)
	}
	next, err := copysets.Place(current)
	if err != nil {
		return nil, err
	}
	// The limit on moves gives way if the ring would lose what it has.
	before, after := sharingOf(current, copysets.Nodes, len(current[0])), sharingOf(next, copysets.Nodes, len(next[0]))
	if !before.Scattered() && after.Sets > before.Sets {
		return copysets.Convert(current)
	}
	return next, nil
}

// ChangesNodes reports whether a node is added or removed.
func (c *Change) ChangesNodes() bool { return len(c.Add)+c.More+len(c.Remove) > 0 }

// PlanReplicas plans another N of a namespace as the orchestrators make it: N changes by one at a
// time, and present slots stay.
func PlanReplicas(t *topology.Topology, ns *topology.Namespace, n int, held Holdings) (*Plan, error) {
	width := n
	for i := range t.Namespaces {
		if o := &t.Namespaces[i]; o.ID != ns.ID {
			width = max(width, o.Wide())
		}
	}
	current := Of(t)
	next := slices.Clone(current)
	for w := len(current[0]) + 1; w <= width; w++ {
		var err error
		if next, err = WidenRing(t, next, Members(t), w); err != nil {
			return nil, err
		}
	}
	for v := range next {
		next[v] = next[v][:width]
	}
	nodes, _ := (&Change{}).nodes(t)
	p := newPlan(t, nodes, current, next, nil)
	for v := range next {
		for s := ns.N; s < n; s++ {
			p.Moves = append(p.Moves, clusterstate.Move{Vnode: uint32(v), Slot: s, To: next[v][s]})
		}
	}
	own := slices.IndexFunc(t.Namespaces, func(o topology.Namespace) bool { return o.ID == ns.ID })
	p.size = func(m clusterstate.Move) uint64 {
		if held == nil {
			return 0
		}
		return held[own][m.Vnode]
	}
	p.estimate(held != nil)
	p.crowding(current, next, ns.N, n)
	p.SharingBefore, p.SharingAfter = SharingOf(current, Members(t), ns.N), SharingOf(next, Members(t), n)
	return p, nil
}

// nodes returns the data nodes, and those that are still to be started, in order of number.
func (c *Change) nodes(t *topology.Topology) (out []PlannedNode, _ error) {
	has := map[uint64]bool{}
	for _, n := range t.Members() { // slots of a directory that another one replaces are that one's
		has[t.Resolve(n.Name).Incarnation] = true
	}
	last := uint64(0)
	for i := range t.Nodes {
		n := &t.Nodes[i]
		if last = n.Incarnation; n.Role != topology.Data {
			continue // it has no slots
		}
		s := PlannedNode{Name: n.Name, Zone: n.Zone, Region: n.Region, Exists: true, ID: n.Incarnation, member: has[n.Incarnation]}
		if slices.Contains(c.Remove, s.ID) {
			if !s.member && (!c.Leave || c.Strategy == StrategyReplace) {
				return nil, fmt.Errorf("%s has no slots: there is nothing to remove", s.Name)
			}
			s.member = false
		}
		if slices.Contains(c.Add, s.ID) {
			if has[s.ID] {
				return nil, fmt.Errorf("%s has slots already: only spares can be added", s.Name)
			}
			s.member = true
		}
		out = append(out, s)
	}
	more := c.More
	for i := range out {
		if n := &out[i]; more > 0 && !n.member && !has[n.ID] && t.Resolve(n.Name).Incarnation == n.ID {
			n.member = true
			more--
		}
	}
	zones := map[string]int{} // how many members they have, or had
	for _, n := range out {
		switch {
		case n.member:
			zones[n.Zone]++
		case has[n.ID]:
			zones[n.Zone] += 0
		}
	}
	for i := range more {
		zone := c.Zone
		if zone == "" {
			zone = slices.MinFunc(slices.Sorted(maps.Keys(zones)), func(a, b string) int { return zones[a] - zones[b] })
		}
		zones[zone]++
		out = append(out, PlannedNode{Name: fmt.Sprint("new", i+1), Zone: zone, Region: t.RegionOfZone(zone), ID: last + uint64(i) + 1, member: true})
	}
	return out, nil
}

func (s *PlannedNode) node() Node { return Node{s.ID, s.Zone, s.Region} }

// newPlan returns a plan with what it makes of some nodes.
func newPlan(t *topology.Topology, nodes []PlannedNode, current, next Assignment, held Holdings) *Plan {
	p := &Plan{layout: t.Settings.Layout()}
	was, will := loads(t, current, held), loads(t, next, held)
	data := &DataEvenness{}
	for _, n := range nodes {
		before, after := was[n.ID], will[n.ID]
		if before.slots+after.slots == 0 && !n.member {
			continue
		}
		n.Before, n.After = before.slots, after.slots
		if held != nil {
			n.BytesBefore, n.BytesAfter = &before.bytes, &after.bytes
		}
		p.Slots += after.slots
		data.Bytes += after.bytes
		p.Nodes = append(p.Nodes, n)
	}
	p.Before, data.Before = evenness(p.nodes(PlannedNode.had), was)
	p.After, data.After = evenness(p.nodes(PlannedNode.has), will)
	if data.Bytes > 0 {
		p.Data = data
	}
	return p
}

func (s PlannedNode) had() bool { return s.Before > 0 }
func (s PlannedNode) has() bool { return s.After > 0 || s.member }

func (p *Plan) nodes(which func(PlannedNode) bool) (out []Node) {
	for _, n := range p.Nodes {
		if which(n) {
			out = append(out, n.node())
		}
	}
	return out
}

// crowding notes in how many vnodes replicas share a zone: the first was before, the first n in the
// end.
func (p *Plan) crowding(current, next Assignment, was, n int) {
	share := func(a Assignment, nodes []Node, n int) (vnodes, zones int) {
		if zones = len(newZones(nodes).names); zones < n && p.layout.IsZero() {
			return len(a), zones
		}
		return CrowdedIn(p.layout, a, nodes, n), zones
	}
	c := Crowding{N: n}
	c.Before, _ = share(current, p.nodes(PlannedNode.had), was)
	c.After, c.Zones = share(next, p.nodes(PlannedNode.has), n)
	p.Crowded = append(p.Crowded, c)
}

const (
	// moveBandwidth is what a node takes in at most in a second, if nobody set it otherwise.
	moveBandwidth = 64 << 20
	// moveRound is how long topology.MovesPerNode moves of a node take at least.
	moveRound = 2 * time.Second
	// A replica that is new takes no steps of its own: a node fills copiesPerNode at a time, and so
	// many take copyRound at least.
	copiesPerNode = 4
	copyRound     = 200 * time.Millisecond
)

// estimate finds out how much the moves copy, and about how long they take: as long as those of
// the busiest node.
func (p *Plan) estimate(known bool) {
	nodes := make(map[uint64]*PlannedNode, len(p.Nodes))
	for i := range p.Nodes {
		nodes[p.Nodes[i].ID] = &p.Nodes[i]
	}
	sum := uint64(0)
	for _, m := range p.Moves {
		to, size := nodes[m.To], p.size(m)
		sum += size
		to.Receives++
		to.ReceivesBytes += size
		if m.From != 0 {
			to.moves++
			nodes[m.From].moves++
		}
	}
	if !known {
		return
	}
	p.Bytes = &sum
	for _, n := range nodes {
		rounds := time.Duration((n.moves + clusterstate.MovesPerNode - 1) / clusterstate.MovesPerNode)
		copies := time.Duration((n.Receives + copiesPerNode - 1) / copiesPerNode)
		p.Takes = max(p.Takes, rounds*moveRound, copies*copyRound, time.Duration(float64(n.ReceivesBytes)/moveBandwidth*float64(time.Second)))
	}
	p.Takes = (p.Takes + time.Second - 1).Truncate(time.Second) // it is a guess, no more exact than that
}

// Stage is a stage of a plan: moves that run side by side.
type Stage struct {
	Stage int     `json:"stage"`
	Moves int     `json:"moves"`
	Bytes *uint64 `json:"bytes"`
	// MaxOverMean is that of the slots after it, DataMaxOverMean that of the bytes.
	MaxOverMean     float64  `json:"max_over_mean"`
	DataMaxOverMean *float64 `json:"data_max_over_mean"`
}

// Stages returns the stages in which the moves are made, and how even each leaves the nodes.
func (p *Plan) Stages() []Stage {
	has := map[uint64]load{}
	for _, n := range p.Nodes {
		has[n.ID] = load{slots: n.Before}
		if n.BytesBefore != nil {
			has[n.ID] = load{n.Before, *n.BytesBefore}
		}
	}
	out := []Stage{}
	for i, moves := range clusterstate.Stages(p.Moves) {
		s, sum := Stage{Stage: i + 1, Moves: len(moves)}, uint64(0)
		for _, m := range moves {
			size, from, to := p.size(m), has[m.From], has[m.To]
			sum += size
			has[m.From], has[m.To] = load{from.slots - 1, from.bytes - size}, load{to.slots + 1, to.bytes + size}
		}
		slots, data := evenness(p.nodes(func(n PlannedNode) bool { return n.member || has[n.ID].slots > 0 }), has)
		s.MaxOverMean = slots.MaxOverMean
		if p.Bytes != nil {
			s.Bytes = &sum
		}
		if p.Data != nil {
			s.DataMaxOverMean = &data.MaxOverMean
		}
		out = append(out, s)
	}
	return out
}
