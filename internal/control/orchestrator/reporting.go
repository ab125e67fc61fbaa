package orchestrator

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/control/placement"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

const (
	// leaseDuration is how long a reporting node may answer reports from its copies in sync. The
	// node counts from its request, by its boot-time clock.
	leaseDuration = 2 * time.Second
	// leaseEnds is how long the leader waits, by its own clock, until a lease has expired for
	// certain. The speeds of clocks may differ by a tenth.
	leaseEnds = leaseDuration + leaseDuration/10
	// minRejoinBackoff is how long an evicted copy does not join again. It doubles with each further
	// eviction, up to maxRejoinBackoff, and starts over after twice that without one.
	minRejoinBackoff = 5 * time.Second
	maxRejoinBackoff = 5 * time.Minute
	// maxCopySteps limits the copies that one command changes.
	maxCopySteps = 4096
)

// changeCopies returns the next command that brings the copies on reporting nodes closer to the
// namespaces' rules, or nil.
func changeCopies(s *clusterstate.State, v view) *topologyv1.Command {
	t := s.Topology
	nodes := reportingNodes(s, v)
	steps := copySteps{t: t}
	copied := t.CopiedNamespaces()
	for i := range t.Namespaces {
		ns := &t.Namespaces[i]
		if _, has := slices.BinarySearch(copied, ns.ID); !has && ns.Reporting.Copies == 0 {
			continue
		}
		want := v.placed(t, ns, nodes)
		if want == nil {
			continue
		}
		for vnode := range t.Ring {
			steps.vnode(s, ns, uint32(vnode), want[vnode], v)
		}
	}
	return steps.command()
}

// placed returns the nodes that should have the copies of a namespace, or nil if there are none. It
// remembers the result for the same topology and nodes, because it takes long to compute for many
// vnodes.
func (v view) placed(t *topology.Topology, ns *topology.Namespace, nodes []placement.Node) placement.Assignment {
	find := func() placement.Assignment {
		want, err := placement.Copies(t, ns, nodes)
		if err != nil {
			return nil
		}
		return want
	}
	if v.copies == nil {
		return find()
	}
	w := v.copies
	if w.topology != t || !slices.Equal(w.nodes, nodes) {
		w.topology, w.nodes, w.placed = t, nodes, map[uint32]placement.Assignment{}
	}
	want, known := w.placed[ns.ID]
	if !known {
		want = find()
		w.placed[ns.ID] = want
	}
	return want
}

// reportingNodes returns the reporting nodes that may have copies: those that are not dead, drained
// or leaving.
func reportingNodes(s *clusterstate.State, v view) (out []placement.Node) {
	t := s.Topology
	for i := range t.Nodes {
		if n := &t.Nodes[i]; n.Role == topology.Reporting && !v.lacksFor(t, n.Incarnation) && !leaves(s, n.Incarnation) {
			out = append(out, placement.NodeOf(n))
		}
	}
	return out
}

// lacksFor reports whether a reporting node's copies are lost: it is dead, or another data
// directory has its name.
func (v view) lacksFor(t *topology.Topology, incarnation uint64) bool {
	n := t.Node(incarnation)
	return n == nil || t.Lost(incarnation) || t.Resolve(n.Name) != n || v.dead(t, incarnation)
}

// leaves reports whether people have drained a node or are removing it.
func leaves(s *clusterstate.State, incarnation uint64) bool {
	op := s.Active()
	return s.HeldBack(incarnation) || op != nil && op.State == clusterstate.Running && slices.Contains(op.Remove, incarnation)
}

// copySteps collects changes of copies for one command.
type copySteps struct {
	t       *topology.Topology
	changes []*topologyv1.CopyChange
	what    map[string]int
	nodes   []string
}

// vnode adds the next steps of a vnode's copies. wanted are the nodes that should have one.
func (b *copySteps) vnode(s *clusterstate.State, ns *topology.Namespace, vnode uint32, wanted []uint64, v view) {
	copies := b.t.Copies(vnode, ns.ID)
	covered := len(wanted) > 0
	for _, w := range wanted {
		c, _ := b.t.Copy(vnode, ns.ID, w)
		covered = covered && (c.State == topology.InSync || c.State >= topology.Behind && !ns.Reporting.Waits())
	}
	for _, c := range copies {
		in := slices.Contains(wanted, c.Node)
		goes := !in && mayGo(s, ns, c, len(wanted) > 0, covered, v)
		if next := nextCopy(ns, vnode, c, in, goes, v); next != c.State {
			b.add(ns, vnode, c, next)
		}
	}
	for _, w := range wanted {
		if _, has := b.t.Copy(vnode, ns.ID, w); !has && v.healthy(w) {
			b.add(ns, vnode, topology.Copy{Namespace: ns.ID, Node: w}, topology.Filling)
		}
	}
}

// mayGo reports whether a copy on a node that should not have one can be given up: other copies
// have replaced it, or it is lost and writes should not wait until others have replaced it.
func mayGo(s *clusterstate.State, ns *topology.Namespace, c topology.Copy, others, covered bool, v view) bool {
	switch {
	case ns.Reporting.Policy == topology.ReportingOff, covered:
		return true
	case leaves(s, c.Node), s.Topology.Lost(c.Node):
		return !others
	}
	return v.lacksFor(s.Topology, c.Node) && ns.Reporting.Policy != topology.ReportingBlock
}

// nextCopy returns the next state of a copy, or 0 if it is given up.
//
// Invariant ExactReports: a copy leaves InSync only through Evicting, and that only after its node
// has applied the eviction or any lease that it may have has expired.
func nextCopy(ns *topology.Namespace, vnode uint32, c topology.Copy, in, goes bool, v view) topology.CopyState {
	switch c.State {
	case topology.Filling:
		switch {
		case goes:
			return 0
		case v.filling(c.Node, vnode, c.Namespace, c.Since).GetComplete():
			return topology.Behind
		}
	case topology.Behind:
		switch {
		case goes:
			return 0
		case in && ns.Reporting.Waits() && v.healthy(c.Node) && v.copies.rejoinBackoff(c) == 0:
			return topology.Joining
		}
	case topology.Joining:
		switch {
		case !in, !ns.Reporting.Waits(), !v.healthy(c.Node):
			return topology.Behind
		case copyProgress(vnode, c, v).GetJoined():
			return topology.InSync
		}
	case topology.InSync:
		if goes || !ns.Reporting.Waits() || ns.Reporting.Policy == topology.ReportingDegrade && v.unhealthy(c.Node) {
			return topology.Evicting
		}
	case topology.Evicting:
		if v.epoch(c.Node) >= c.Since || v.copies.age(vnode, c) >= leaseEnds || mutant.On("lease-not-awaited") {
			return topology.Behind
		}
	}
	return c.State
}

// copyProgress returns the status that a reporting node has reported for the present state of a
// copy, or nil.
func copyProgress(vnode uint32, c topology.Copy, v view) *adminv1.CopyProgress {
	for _, p := range v.status(c.Node).GetCopies() {
		if p.GetVnode() == vnode && p.GetNamespaceId() == c.Namespace && p.GetSinceEpoch() == c.Since {
			return p
		}
	}
	return nil
}

// add adds the change of a copy to another state.
func (b *copySteps) add(ns *topology.Namespace, vnode uint32, c topology.Copy, next topology.CopyState) {
	if len(b.changes) == maxCopySteps {
		return
	}
	if b.what == nil {
		b.what = map[string]int{}
	}
	name := b.t.NodeName(c.Node)
	c.State = next
	b.changes = append(b.changes, &topologyv1.CopyChange{Vnode: vnode, Copy: c.Proto()})
	b.nodes = append(b.nodes, name)
	is := next.String()
	if next == 0 {
		is = "given up"
	}
	b.what[fmt.Sprintf("namespace %s on %s: %%d copies %s", ns.Name, name, is)]++
}

// command returns the command, or nil if there are no changes.
func (b *copySteps) command() *topologyv1.Command {
	if len(b.changes) == 0 {
		return nil
	}
	var what []string
	for _, w := range slices.Sorted(maps.Keys(b.what)) {
		what = append(what, fmt.Sprintf(w, b.what[w]))
	}
	return command(b.t, "reporting", eventName(b.nodes), strings.Join(what, "; "),
		&topologyv1.Mutation{Kind: &topologyv1.Mutation_SetCopies{SetCopies: &topologyv1.SetCopies{Changes: b.changes}}})
}

// copiesChange reports whether a copy is about to change its state.
func copiesChange(s *clusterstate.State) bool {
	return s != nil && slices.ContainsFunc(s.Topology.Ring, func(v topology.Vnode) bool {
		return slices.ContainsFunc(v.Copies, func(c topology.Copy) bool { return c.State != topology.InSync && c.State != topology.Behind })
	})
}

// countCopies returns how many copies are in sync, and how many are not although they should be.
func countCopies(t *topology.Topology) (inSync, out int) {
	for i := range t.Ring {
		for _, c := range t.Ring[i].Copies {
			switch {
			case c.State == topology.InSync:
				inSync++
			case t.NamespaceByID(c.Namespace).Reporting.Waits():
				out++
			}
		}
	}
	return inSync, out
}

// ofNode identifies a copy on a node, or, with vnode 0, all copies of a namespace there.
type ofNode struct {
	namespace, vnode uint32
	node             uint64
}

// seenCopy is a copy, and when this leader first saw it in its state.
type seenCopy struct {
	topology.Copy
	at time.Duration
}

// evictions is how often copies were evicted, and when they last were.
type evictions struct {
	times int
	last  time.Duration
}

// copyWatch is what a leader remembers about copies: since when it has seen each in its state, and
// which were evicted. Another leader starts without that, and so considers leases expired later,
// never earlier. A nil copyWatch has seen nothing.
type copyWatch struct {
	clock func() time.Duration
	// placed is the result of view.placed by namespace, for this topology and these nodes. Only the
	// control loop uses these three.
	placed   map[uint32]placement.Assignment
	topology *topology.Topology
	nodes    []placement.Node
	mu       struct {
		sync.Mutex
		term    uint64
		looked  *topology.Topology
		seen    map[ofNode]seenCopy
		evicted map[ofNode]evictions // of all vnodes
	}
}

// observe records the copies of a topology, as the leader of a term.
func (w *copyWatch) observe(term uint64, t *topology.Topology) {
	now := w.clock()
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case w.mu.term != term:
		w.mu.term, w.mu.seen, w.mu.evicted = term, nil, map[ofNode]evictions{}
	case w.mu.looked == t:
		return
	}
	w.mu.looked = t
	seen := make(map[ofNode]seenCopy, len(w.mu.seen))
	struck := map[ofNode]bool{}
	for i := range t.Ring {
		for _, c := range t.Ring[i].Copies {
			of := ofNode{c.Namespace, uint32(i), c.Node}
			was := w.mu.seen[of]
			if was.Copy == c {
				seen[of] = was
				continue
			}
			seen[of] = seenCopy{c, now}
			if c.State == topology.Evicting || c.State == topology.Behind && was.State == topology.Joining {
				struck[ofNode{c.Namespace, 0, c.Node}] = true
			}
		}
	}
	w.mu.seen = seen
	for of := range struck {
		s := w.mu.evicted[of]
		if now-s.last > 2*maxRejoinBackoff {
			s.times = 0
		}
		w.mu.evicted[of] = evictions{s.times + 1, now}
	}
}

// age returns how long this leader has seen a copy in its state.
func (w *copyWatch) age(vnode uint32, c topology.Copy) time.Duration {
	if w == nil {
		return 0
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if s := w.mu.seen[ofNode{c.Namespace, vnode, c.Node}]; s.Copy == c {
		return w.clock() - s.at
	}
	return 0
}

// rejoinBackoff returns how much longer an evicted copy must not join again.
func (w *copyWatch) rejoinBackoff(c topology.Copy) time.Duration {
	if w == nil {
		return 0
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	s := w.mu.evicted[ofNode{c.Namespace, 0, c.Node}]
	if s.times == 0 {
		return 0
	}
	pause := minRejoinBackoff
	for i := 1; i < s.times && pause < maxRejoinBackoff; i++ {
		pause *= 2
	}
	return max(0, s.last+min(pause, maxRejoinBackoff)-w.clock())
}

// GrantLease returns the agreed epoch. It reads the epoch first, and then verifies that this
// orchestrator still leads. So a copy whose eviction is later than the returned epoch was not being
// evicted yet when the node asked.
func (s controlService) GrantLease(ctx context.Context, r *adminv1.GrantLeaseRequest) (*adminv1.GrantLeaseResponse, error) {
	t, err := s.ofCluster(r.GetClusterId())
	if err != nil {
		return nil, err
	}
	if n := t.Node(r.GetIncarnation()); n == nil || n.Role != topology.Reporting || t.Lost(n.Incarnation) {
		return nil, kverror.Errorf(codes.FailedPrecondition, "NO_REPORTING_NODE", "#%d is not a reporting node of this cluster", r.GetIncarnation())
	}
	if err := s.o.raft.VerifyLeader(ctx); err != nil {
		return nil, noLeader()
	}
	return &adminv1.GrantLeaseResponse{Epoch: t.Epoch, DurationMs: uint64(leaseDuration.Milliseconds())}, nil
}

// ofCluster returns the topology if the cluster is the requested one.
func (s controlService) ofCluster(id string) (*topology.Topology, error) {
	t := s.o.machine.topology()
	if t == nil {
		return nil, noLeader()
	}
	if id != t.ClusterID {
		return nil, kverror.Errorf(codes.FailedPrecondition, kverror.ReasonWrongPeer, "this is cluster %s, not %s", t.ClusterID, id)
	}
	return t, nil
}

func (s controlService) EvictCopies(ctx context.Context, r *adminv1.EvictCopiesRequest) (*adminv1.EvictCopiesResponse, error) {
	if _, err := s.ofCluster(r.GetClusterId()); err != nil {
		return nil, err
	}
	epoch := uint64(0)
	a, err := s.o.change(ctx, func(state *clusterstate.State) (*topologyv1.Command, error) {
		epoch = state.Topology.Epoch
		return evict(state.Topology, r)
	})
	switch {
	case err == errNothingToEvict:
		return &adminv1.EvictCopiesResponse{Epoch: epoch}, nil
	case err != nil:
		return nil, err
	}
	return &adminv1.EvictCopiesResponse{Epoch: a.result.Epoch}, nil
}

// errNothingToEvict means that writes no longer wait for the copies.
var errNothingToEvict = errors.New("no write waits for them")

// evict returns the command that evicts all copies of a namespace from a node, because the cause
// that delays writes of one vnode also delays those of the others.
func evict(t *topology.Topology, r *adminv1.EvictCopiesRequest) (*topologyv1.Command, error) {
	ns := t.NamespaceByID(r.GetNamespaceId())
	if ns == nil {
		return nil, errNothingToEvict
	}
	if ns.Reporting.Policy != topology.ReportingDegrade {
		return nil, kverror.Errorf(codes.FailedPrecondition, "REPORTING_BLOCKS", "the reporting policy of namespace %s is %s, so copies that delay writes are not evicted", ns.Name, ns.Reporting.Policy)
	}
	steps := copySteps{t: t}
	for i := range t.Ring {
		c, _ := t.Copy(uint32(i), ns.ID, r.GetIncarnation())
		switch c.State {
		case topology.InSync:
			steps.add(ns, uint32(i), c, topology.Evicting)
		case topology.Joining:
			steps.add(ns, uint32(i), c, topology.Behind)
		}
	}
	cmd := steps.command()
	if cmd == nil {
		return nil, errNothingToEvict
	}
	cmd.Change.What += fmt.Sprintf(": a write at %s has waited for longer than %s", t.NodeName(r.GetHeldUp()), ns.Reporting.Timeout)
	return cmd, nil
}
