package topology

import (
	"cmp"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/quorum"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// Service says how well a namespace can be served at present.
type Service struct {
	// NotWritable and NotReadable count the vnodes that cannot reach the default quorums.
	NotWritable, NotReadable int
	// HeldUp counts those whose writes fail because a copy for reports does not accept them.
	HeldUp int
	// FewestWriting is how many of the first N slots could acknowledge a write, in the worst vnode.
	FewestWriting int
}

// Serves reports whether every vnode can be read and written.
func (s Service) Serves() bool { return s.NotWritable+s.NotReadable+s.HeldUp == 0 }

// ServiceEvaluator finds out how well the namespaces of a topology can be served, given what each node
// can do. Nodes, orchestrators and kvctl all use it to say whether reads and writes succeed, so
// that they agree.
type ServiceEvaluator struct {
	t     *Topology
	nodes map[uint64]Availability
	// coordinators are the views of the coordinators. One that can serve a request is enough, since
	// clients try them all.
	coordinators []coordinatorView
	// known are the results so far. Similar namespaces have the same result.
	known map[serviceKey]Service
	// closed are the namespaces of which some node accepts no records of some vnode. quarantines
	// are the vnodes whose reads some node refuses.
	closed      map[uint32]bool
	quarantines []*adminv1.VnodeRange
}

// coordinatorView says what a coordinator can coordinate, and which nodes it cannot reach.
type coordinatorView struct {
	writes, reads bool
	region        string
	cut           []uint64 // the nodes that are up but cannot be reached, sorted
}

// serviceKey has everything that the service of a namespace depends on.
type serviceKey struct {
	wide, n, reads int
	writes         quorum.Goals
}

// Evaluator returns an evaluator, given the availability of each node. Nodes without one are down.
// REQUIRES: t.Formed().
func (t *Topology) Evaluator(nodes map[uint64]Availability) *ServiceEvaluator {
	j := &ServiceEvaluator{t: t, nodes: nodes, known: map[serviceKey]Service{}, closed: map[uint32]bool{}}
	for _, s := range nodes {
		for p := range s.closed {
			j.closed[p.namespace] = true
		}
		j.quarantines = append(j.quarantines, s.quarantines...)
	}
	for i := range t.Nodes {
		n := &t.Nodes[i]
		if n.Role != Data || !j.up(n.Incarnation) {
			continue
		}
		own := nodes[n.Incarnation]
		s := coordinatorView{
			writes: !own.Has(adminv1.Limitation_KIND_COORDINATES_NO_WRITES),
			reads:  !own.Has(adminv1.Limitation_KIND_COORDINATES_NO_READS),
			cut:    j.cutFrom(n.Incarnation),
			region: n.Region,
		}
		same := func(o coordinatorView) bool {
			return o.writes == s.writes && o.reads == s.reads && o.region == s.region && slices.Equal(o.cut, s.cut)
		}
		if (s.writes || s.reads) && !slices.ContainsFunc(j.coordinators, same) {
			j.coordinators = append(j.coordinators, s)
		}
	}
	// A coordinator that reaches all nodes and coordinates everything can serve whatever any other
	// can.
	if i := slices.IndexFunc(j.coordinators, func(s coordinatorView) bool { return s.writes && s.reads && len(s.cut) == 0 && s.region == "" }); i >= 0 {
		j.coordinators = j.coordinators[i : i+1]
	}
	return j
}

func (j *ServiceEvaluator) up(node uint64) bool {
	s, ok := j.nodes[node]
	return ok && s.Down == ""
}

// cutFrom returns the nodes that are up, but have no connection with a node. A connection needs
// both directions, so it is enough if either node reports that it is missing.
func (j *ServiceEvaluator) cutFrom(node uint64) (cut []uint64) {
	own := j.nodes[node].unreached
	for i := range j.t.Nodes {
		other := j.t.Nodes[i].Incarnation
		if other != node && j.up(other) && (slices.Contains(own, other) || slices.Contains(j.nodes[other].unreached, node)) {
			cut = append(cut, other)
		}
	}
	slices.Sort(cut)
	return cut
}

// Cut is a node with other nodes that have no connection with it, although all of them are up.
type Cut struct {
	Node uint64
	From []uint64
}

// Cuts returns the nodes that are up and cannot reach each other. Each pair is listed once, with
// the node that has most such pairs, since the fault is most likely there.
func (j *ServiceEvaluator) Cuts() (out []Cut) {
	var cuts []Cut
	for i := range j.t.Nodes {
		if n := j.t.Nodes[i].Incarnation; j.up(n) {
			if from := j.cutFrom(n); len(from) > 0 {
				cuts = append(cuts, Cut{n, from})
			}
		}
	}
	slices.SortStableFunc(cuts, func(a, b Cut) int { return cmp.Compare(len(b.From), len(a.From)) })
	told := map[uint64]bool{}
	for _, c := range cuts {
		c.From = slices.DeleteFunc(c.From, func(n uint64) bool { return told[n] })
		if told[c.Node] = true; len(c.From) > 0 {
			out = append(out, c)
		}
	}
	return out
}

// Service evaluates a namespace.
func (j *ServiceEvaluator) Service(ns *Namespace) Service {
	if j.alone(ns) {
		return j.service(ns)
	}
	like := serviceKey{wide: ns.Wide(), n: ns.N, reads: ns.Need(ns.R), writes: ns.Writes(quorum.Spec{})}
	s, ok := j.known[like]
	if !ok {
		s = j.service(ns)
		j.known[like] = s
	}
	return s
}

// alone reports whether a namespace has to be evaluated by itself, because some node or region treats it
// differently.
func (j *ServiceEvaluator) alone(ns *Namespace) bool {
	return ns.Reporting.Policy == ReportingBlock || ns.Placed() || j.closed[ns.ID] || slices.ContainsFunc(j.quarantines, func(r *adminv1.VnodeRange) bool {
		return r.GetFirstNamespaceId() <= ns.ID && ns.ID <= r.GetLastNamespaceId()
	})
}

func (j *ServiceEvaluator) service(ns *Namespace) Service {
	s := Service{FewestWriting: ns.N}
	for v := range j.t.Ring {
		one := j.Vnode(ns, uint32(v))
		s = Service{s.NotWritable + one.NotWritable, s.NotReadable + one.NotReadable, s.HeldUp + one.HeldUp, min(s.FewestWriting, one.FewestWriting)}
	}
	return s
}

// Vnode evaluates one vnode of a namespace.
func (j *ServiceEvaluator) Vnode(ns *Namespace, vnode uint32) (s Service) {
	p := vnodePlace{ns.ID, vnode}
	writable, readable, free := false, false, false
	for i := range j.coordinators {
		from := &j.coordinators[i]
		readable = readable || from.reads && j.readable(ns, p, from)
		if from.writes {
			live, enough := j.writable(ns, p, from)
			s.FewestWriting, writable, free = max(s.FewestWriting, live), writable || enough, free || !j.heldUp(ns, p, from)
		}
	}
	if !writable {
		s.NotWritable = 1
	}
	if !readable {
		s.NotReadable = 1
	}
	if !free && ns.Reporting.Policy == ReportingBlock {
		s.HeldUp = 1
	}
	return s
}

// reaches reports whether a node is up and a coordinator can reach it.
func (j *ServiceEvaluator) reaches(from *coordinatorView, node uint64) bool {
	return j.up(node) && !slices.Contains(from.cut, node)
}

// readable reports whether a coordinator can read a vnode with the namespace's R.
func (j *ServiceEvaluator) readable(ns *Namespace, p vnodePlace, from *coordinatorView) bool {
	slots := j.t.Slots(p.vnode, ns.N)
	return quorum.Goals{ns.Goal(ns.R, from.region)}.Met(slots, func(slot int) bool {
		s := j.nodes[slots[slot].Read]
		return j.reaches(from, slots[slot].Read) && s.answers(p)
	})
}

// writable returns how many of the first N slots could acknowledge a coordinator's write, and
// whether that is enough for the namespace's W.
func (j *ServiceEvaluator) writable(ns *Namespace, p vnodePlace, from *coordinatorView) (live int, enough bool) {
	slots := j.t.Slots(p.vnode, ns.Wide())
	takes := func(node uint64) bool { return j.takes(from, node, p) }
	return quorum.LiveSlots(slots[:ns.N], takes), ns.WritesFrom(from.region, quorum.Spec{}).Met(slots, func(slot int) bool { return slots[slot].Live(takes) })
}

func (j *ServiceEvaluator) takes(from *coordinatorView, node uint64, p vnodePlace) bool {
	s := j.nodes[node]
	return j.reaches(from, node) && s.stores(p)
}

// heldUp reports whether a coordinator's write waits for a copy that does not accept it.
func (j *ServiceEvaluator) heldUp(ns *Namespace, p vnodePlace, from *coordinatorView) bool {
	return ns.Reporting.Policy == ReportingBlock && slices.ContainsFunc(j.t.Copies(p.vnode, ns.ID), func(c Copy) bool {
		return c.State.Awaited() && !j.takes(from, c.Node, p)
	})
}

// Degraded counts the vnodes that have fewer live replicas than the largest N. A replica that is
// being filled does not count.
func (t *Topology) Degraded(up func(node uint64) bool) int {
	degraded := 0
	for _, live := range t.LiveReplicas(t.LargestN(), up) {
		if live < t.LargestN() {
			degraded++
		}
	}
	return degraded
}

// LargestN returns the greatest N of a namespace.
func (t *Topology) LargestN() (n int) {
	for _, ns := range t.Widths() {
		n = max(n, ns.N)
	}
	return n
}

// LiveReplicas returns how many of the first n slots of each vnode can answer a read.
func (t *Topology) LiveReplicas(n int, up func(node uint64) bool) []int {
	live := make([]int, len(t.Ring))
	for v := range live {
		live[v] = reading(t.Slots(uint32(v), n), up)
	}
	return live
}

// reading counts the slots that can answer a read.
func reading(slots []quorum.Slot, up func(node uint64) bool) int {
	return countSlots(slots, votingOn(up))
}
