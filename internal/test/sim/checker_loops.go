package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/invariant"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// loops judges the control loops by what was agreed on, and by the calls that the provisioner got. It does not ask the
// loops.
//
//   - There is one log of what was agreed on. Nothing is added to it, and no call is made, while no majority of the
//     orchestrators is connected (MajorityDecides).
//   - A call belongs to a provision that was agreed on and has not ended, and is made by one orchestrator at a time
//     (MajorityDecides).
//   - Nothing that could do harm begins while more than max(1, 30%) of the members are unhealthy. No operation removes
//     more nodes than that, and there is one at a time.
//   - The number of nodes stays within min_capacity and max_capacity.
//   - A node is ended only once it has no slots and has left (NoLostWrite).
//   - A node that answers probes is not replaced, whatever gossip says.
//   - After the faults, the loops come to rest within these rules.
type loops struct {
	r  *run
	h  *History
	mu struct {
		sync.Mutex
		changes    map[uint64]*topologyv1.Change // by number
		recent     []*topologyv1.Change          // too new for alone
		last       uint64
		unhealthy  map[uint64]bool // by incarnation
		ops        map[uint64]*topologyv1.Operation
		provisions map[uint64]*topologyv1.Provision
		living     map[uint64]int // incarnations that may not be given up
		// headless are the times without a majority. The last one may not have ended.
		headless []headless
		// recovered is when the orchestrators were last recovered.
		recovered time.Time
	}
}

type headless struct {
	from, to time.Time // to is when it was last seen to be so
	over     bool
}

// How much later than the event something may be observed.
const (
	// leaderGone is how long a leader may continue without a majority.
	leaderGone = 2 * time.Second
	// seenLate is how long a change may go unnoticed.
	seenLate = time.Second
	// callsEnd is by how much calls of an old and a new leader may overlap.
	callsEnd = time.Second
	// sampleHeads is how often the connections between orchestrators are checked.
	sampleHeads = 200 * time.Millisecond
)

func newLoops(r *run) *loops {
	l := &loops{r: r, h: r.history}
	l.mu.changes, l.mu.unhealthy = map[uint64]*topologyv1.Change{}, map[uint64]bool{}
	l.mu.ops, l.mu.provisions = map[uint64]*topologyv1.Operation{}, map[uint64]*topologyv1.Provision{}
	l.mu.living = map[uint64]int{}
	return l
}

// forget drops what was agreed on, as a recovery of the orchestrators does. l may be nil.
func (l *loops) forget() {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	clear(l.mu.changes)
	clear(l.mu.unhealthy)
	clear(l.mu.ops)
	clear(l.mu.provisions)
	l.mu.recent, l.mu.last, l.mu.recovered = nil, 0, time.Now()
}

func (l *loops) watch(ctx context.Context) {
	var watching sync.WaitGroup
	for _, name := range l.r.orchestrators() {
		orchestrator := topologyv1.NewTopologyServiceClient(l.r.conns[name])
		watching.Go(func() {
			followTopology(ctx, orchestrator, func(t *topology.Topology) { l.r.topologies.see(name, t.Proto()) })
		})
	}
	watching.Go(func() { l.sample(ctx) })
	rng := l.r.w.stream("control loops")
	for ctx.Err() == nil {
		l.follow(ctx, rng)
		time.Sleep(100 * time.Millisecond)
	}
	watching.Wait()
}

// sample notes the times without a majority.
func (l *loops) sample(ctx context.Context) {
	for ctx.Err() == nil {
		time.Sleep(sampleHeads)
		has := l.majority()
		l.mu.Lock()
		n := len(l.mu.headless)
		lasts := n > 0 && !l.mu.headless[n-1].over
		switch {
		case has && lasts:
			l.mu.headless[n-1].over = true
		case lasts:
			l.mu.headless[n-1].to = time.Now()
		case !has:
			l.mu.headless = append(l.mu.headless, headless{from: time.Now(), to: time.Now()})
		}
		l.mu.Unlock()
	}
}

// majority reports whether a majority of the orchestrators runs and is connected.
func (l *loops) majority() bool {
	names, w := l.r.orchestrators(), l.r.w
	ended := l.r.faults.down()
	for _, a := range names {
		reaches := 0
		for _, b := range names {
			if !ended[a] && !ended[b] && (a == b || w.Net.Reaches(w.Host(a), w.Host(b))) {
				reaches++
			}
		}
		if 2*reaches > len(names) {
			return true
		}
	}
	return false
}

// alone reports whether there was certainly no majority at a time.
// REQUIRES: l.mu is held.
func (l *loops) alone(at time.Time) bool {
	return slices.ContainsFunc(l.mu.headless, func(h headless) bool {
		return at.After(h.from.Add(leaderGone)) && at.Add(seenLate).Before(h.to)
	})
}

// alive notes that a node is alive and must not be replaced until done is called.
func (l *loops) alive(incarnation uint64) (done func()) {
	add := func(n int) {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.mu.living[incarnation] += n
	}
	add(1)
	return func() {
		time.Sleep(time.Second) // until what was begun by now has been seen
		add(-1)
	}
}

// registering reports whether a node was launched and has not registered.
func (l *loops) registering() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, p := range l.mu.provisions {
		if clusterstate.ProvisionState(p.GetState()) == clusterstate.Launched {
			return true
		}
	}
	return false
}

// follow reads from any orchestrator what was agreed on since the last call, and judges it.
func (l *loops) follow(ctx context.Context, rng *rand.Rand) {
	names := l.r.orchestrators()
	control := l.r.controls[names[rng.IntN(len(names))]]
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	asked := time.Now()
	l.mu.Lock()
	after := l.mu.last
	l.mu.Unlock()
	changes, err := control.ListChanges(ctx, &adminv1.ListChangesRequest{After: max(after, 5) - 5})
	if err != nil {
		return
	}
	ops, err := control.ListOperations(ctx, &adminv1.ListOperationsRequest{})
	if err != nil {
		return
	}
	provisions, err := control.ListProvisions(ctx, &adminv1.ListProvisionsRequest{})
	if err != nil {
		return
	}
	calls := l.r.fleet.log()
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, o := range ops.GetOperations() {
		l.operation(o.GetOperation())
	}
	for _, p := range provisions.GetProvisions() {
		l.provision(p)
	}
	for _, c := range changes.GetChanges() {
		l.change(c)
	}
	for len(l.mu.recent) > 0 {
		c := l.mu.recent[0]
		at := time.UnixMilli(int64(c.GetAtMs()))
		if time.Since(at) < 2*seenLate {
			break
		}
		if l.alone(at) {
			l.h.violate(invariant.MajorityDecides, "without a majority of the orchestrators it was agreed on: %s", c.GetWhat())
		}
		l.mu.recent = l.mu.recent[1:]
	}
	for i := range calls {
		if calls[i].began.After(l.mu.recovered) {
			l.call(&calls[i], calls[:i], asked)
		}
	}
}

// broke records a broken rule of the control loops that is not among the invariants.
func (l *loops) broke(format string, args ...any) {
	l.h.violate("", "control loops: "+format, args...)
}

// operation judges a new operation.
// REQUIRES: l.mu is held.
func (l *loops) operation(op *topologyv1.Operation) {
	if op.GetKind() == clusterstate.KindConvert { // it runs beside the others
		return
	}
	_, known := l.mu.ops[op.GetId()]
	l.mu.ops[op.GetId()] = op
	if known {
		return
	}
	l.r.count(l.r.report.Loops, "operation "+op.GetKind())
	for _, o := range l.mu.ops {
		if o.GetId() < op.GetId() && (o.GetEndedMs() == 0 || o.GetEndedMs() > op.GetStartedMs()) {
			l.broke("operation %d began while operation %d went on", op.GetId(), o.GetId())
		}
	}
	for _, inc := range op.GetRemove() {
		if l.mu.living[inc] > 0 && op.GetKind() != "shrink" { // any node may leave if fewer are enough
			l.broke("operation %d (%s) gives up #%d, which answers probes", op.GetId(), op.GetTitle(), inc)
		}
	}
}

// REQUIRES: l.mu is held.
func (l *loops) provision(p *topologyv1.Provision) {
	_, known := l.mu.provisions[p.GetId()]
	l.mu.provisions[p.GetId()] = p
	if known {
		return
	}
	for _, o := range l.mu.provisions {
		if o == p || o.GetKind() != p.GetKind() {
			continue
		}
		if o.GetNode() == p.GetNode() && o.GetIncarnation() == p.GetIncarnation() || p.GetKind() == topologyv1.Provision_KIND_LAUNCH && o.GetNode() == p.GetNode() {
			l.broke("provisions %d and %d are both to %s %s", o.GetId(), p.GetId(), clusterstate.ProvisionKind(p.GetKind()), p.GetNode())
		}
		ended := clusterstate.ProvisionState(o.GetState()).Ended()
		if dead := p.GetReplaces(); dead != 0 && o.GetReplaces() == dead && o.GetId() < p.GetId() && (!ended || o.GetChangedMs() > p.GetAtMs()) {
			l.broke("provisions %d and %d are under way at once in the place of #%d", o.GetId(), p.GetId(), dead)
		}
	}
}

// change judges a change that was agreed on.
// REQUIRES: l.mu is held, and operations and provisions are known.
func (l *loops) change(c *topologyv1.Change) {
	if old := l.mu.changes[c.GetNumber()]; old != nil {
		if !proto.Equal(old, c) {
			l.h.violate(invariant.MajorityDecides, "change %d is %q, and was %q", c.GetNumber(), c.GetWhat(), old.GetWhat())
		}
		return
	}
	l.mu.changes[c.GetNumber()] = c
	l.mu.last = max(l.mu.last, c.GetNumber())
	at := time.UnixMilli(int64(c.GetAtMs()))
	if c.GetSubject() != clusterstate.SubjectMove {
		l.h.Note("agreed at %s: %s %s: %s", at.Sub(l.h.began), c.GetSubject(), c.GetName(), c.GetWhat())
	}
	l.mu.recent = append(l.mu.recent, c)
	if c.GetSubject() == "health" {
		l.noteVerdicts(c)
		return
	}
	t := l.r.topologies.before(c.GetEpoch())
	if t == nil || !t.Formed() {
		return
	}
	switch s, facts := c.GetSubject(), c.GetFacts(); {
	case facts.GetOperation() != 0 && (s == "recovery" || s == "capacity" || s == "rebalance"):
		l.calm(t, c)
		l.limits(t, l.mu.ops[facts.GetOperation()])
	case s == "recovery" && facts.GetLaunches() > 0:
		l.calm(t, c)
	case s == "capacity" && facts.GetLaunches() > 0:
		l.launched(t, c)
	}
}

// noteVerdicts notes the health that was agreed on. Without facts, all nodes would seem healthy, and calm would check nothing.
// REQUIRES: l.mu is held.
func (l *loops) noteVerdicts(c *topologyv1.Change) {
	if c.GetFacts() == nil {
		l.broke("the change %q has no facts", c.GetWhat())
	}
	for _, node := range c.GetFacts().GetHealthy() {
		delete(l.mu.unhealthy, node)
	}
	for _, node := range c.GetFacts().GetUnhealthy() {
		l.mu.unhealthy[node] = true
	}
}

// calm checks that few enough members are unhealthy for something to begin.
func (l *loops) calm(t *topology.Topology, c *topologyv1.Change) {
	var bad []string
	members := t.Members()
	for _, n := range members {
		if l.mu.unhealthy[n.Incarnation] {
			bad = append(bad, n.Name)
		}
	}
	if len(bad) > mostSuspect(members) {
		l.broke("%v of %d members are unhealthy, and yet: %s", bad, len(members), c.GetWhat())
	}
}

// mostSuspect returns how many members may be unhealthy, and how many may be removed at once.
func mostSuspect(members []*topology.Node) int { return max(1, len(members)*3/10) }

// limits checks how many nodes an operation removes, and how many stay.
func (l *loops) limits(t *topology.Topology, op *topologyv1.Operation) {
	if n := len(op.GetRemove()); n > mostSuspect(t.Members()) {
		l.broke("operation %d (%s) takes out %d of %d members", op.GetId(), op.GetTitle(), n, len(t.Members()))
	}
	if op.GetKind() != "shrink" {
		return
	}
	stay := 0
	for i := range t.Nodes {
		if n := &t.Nodes[i]; n.Role == topology.Data && t.Resolve(n.Name) == n && !slices.Contains(op.GetRemove(), n.Incarnation) {
			stay++
		}
	}
	if stay < loopsMin {
		l.broke("operation %d (%s) leaves %d nodes, min_capacity is %d", op.GetId(), op.GetTitle(), stay, loopsMin)
	}
}

// launched checks that a decision to launch nodes stays within max_capacity.
func (l *loops) launched(t *topology.Topology, c *topologyv1.Change) {
	n := 0
	for i := range t.Nodes {
		if d := &t.Nodes[i]; d.Role == topology.Data && t.Resolve(d.Name) == d && !l.mu.unhealthy[d.Incarnation] {
			n++
		}
	}
	for _, p := range l.mu.provisions {
		under := p.GetAtMs() <= c.GetAtMs() && (!clusterstate.ProvisionState(p.GetState()).Ended() || p.GetChangedMs() > c.GetAtMs())
		if p.GetKind() == topologyv1.Provision_KIND_LAUNCH && under {
			n++
		}
	}
	if c.GetFacts().GetDesiredNodes() > loopsMax || n > loopsMax {
		l.broke("there come to be %d nodes, max_capacity is %d: %s", n, loopsMax, c.GetWhat())
	}
}

// call judges a call of the provisioner. before are the earlier calls. All provisions that were agreed on before asked
// are known.
// REQUIRES: l.mu is held.
func (l *loops) call(c *call, before []call, asked time.Time) {
	if l.alone(c.began) {
		l.h.violate(invariant.MajorityDecides, "without a majority of the orchestrators: %s", c)
	}
	var p *topologyv1.Provision
	for _, o := range l.mu.provisions {
		if clusterstate.ProvisionKind(o.GetKind()) == c.kind && o.GetNode() == c.node.Name && (c.kind == clusterstate.Launch || o.GetIncarnation() == c.node.Incarnation) {
			p = o
		}
	}
	if p == nil {
		if c.began.Before(asked) {
			l.h.violate(invariant.MajorityDecides, "nobody agreed on the %s", c)
		}
		return
	}
	if ended := time.UnixMilli(int64(p.GetChangedMs())); clusterstate.ProvisionState(p.GetState()).Ended() && c.began.After(ended.Add(callsEnd)) {
		l.h.violate(invariant.MajorityDecides, "the %s began %s after provision %d was %s", c, c.began.Sub(ended), p.GetId(), clusterstate.ProvisionState(p.GetState()))
	}
	ends := 0
	for i := range before {
		b := &before[i]
		under := b.returned.IsZero() || b.returned.After(c.began.Add(callsEnd))
		if !under {
			continue
		}
		if b.kind == c.kind && b.node == c.node && b.by != c.by && (!b.returned.IsZero() || time.Since(c.began) > callsEnd) {
			l.h.violate(invariant.MajorityDecides, "the %s began while another went on: the %s", c, b)
		}
		if b.kind == clusterstate.End && c.kind == clusterstate.End {
			ends++
		}
	}
	if ends >= maxEnds {
		l.broke("%d nodes are being ended as the %s begins", ends, c)
	}
}

// maxEnds is how many nodes may be ended at the same time.
const maxEnds = 4

func (l *loops) ending(c *call) {
	if c.node.Incarnation == 0 {
		return // it never registered
	}
	for range 5 { // what the caller knew arrives
		if t := l.r.topologies.latest(); t.Node(c.node.Incarnation) == nil {
			return
		}
		time.Sleep(100 * time.Millisecond)
	}
	t := l.r.topologies.latest()
	l.h.violate(invariant.NoLostWrite, "the %s, while epoch %d has it, with slots: %v", c, t.Epoch, t.HasDataOn(c.node.Incarnation))
}

// rest waits until the control loops have come to rest, and checks that the rules hold.
func (l *loops) rest() bool {
	last := ""
	for waited := time.Duration(0); waited < settleFor; waited += time.Second {
		time.Sleep(time.Second)
		if last = l.unrest(); last == "" {
			l.r.fleet.setLoad(0) // it stays so
			return true
		}
		if len(l.h.Violations()) > 0 {
			return false
		}
	}
	l.broke("%s after the last fault: %s", settleFor, last)
	return false
}

// unrest describes what is still under way or wrong, or returns "".
func (l *loops) unrest() string {
	ctx, cancel := context.WithTimeout(context.Background(), ringQuestion)
	defer cancel()
	control := l.r.control()
	if op, err := activeOperation(ctx, control); err != nil || op != nil {
		return fmt.Sprintf("operation %d (%s) is under way: %v", op.GetId(), op.GetTitle(), err)
	}
	provisions, err := control.ListProvisions(ctx, &adminv1.ListProvisionsRequest{})
	if err != nil {
		return err.Error()
	}
	for _, p := range provisions.GetProvisions() {
		if state := clusterstate.ProvisionState(p.GetState()); !state.Ended() {
			return fmt.Sprintf("provision %d, the %s of %s, is %s: %s", p.GetId(), clusterstate.ProvisionKind(p.GetKind()), p.GetNode(), state, p.GetProblem())
		}
	}
	s, err := clusterStatus(ctx, control)
	if err != nil {
		return err.Error()
	}
	for _, c := range s.GetConditions() {
		return c.GetKind() + ": " + c.GetText()
	}
	for _, n := range s.GetNodes() {
		if n.GetHealth().GetState() != topologyv1.NodeHealth_STATE_HEALTHY {
			return fmt.Sprintf("#%d is not healthy: %s", n.GetHealth().GetIncarnation(), n.GetHealth().GetReason())
		}
	}
	l.r.topologies.see("orch1", s.GetTopology())
	t := l.r.topologies.latest()
	if n := t.DataNodes(); n < loopsMin || n > loopsMax {
		return fmt.Sprintf("there are %d data nodes, and are to be %d to %d", n, loopsMin, loopsMax)
	}
	if why := l.r.fleet.enough(t.DataNodes()); why != "" {
		return why
	}
	for i := range t.Nodes {
		if t.Nodes[i].Role == topology.Data && !t.HasDataOn(t.Nodes[i].Incarnation) {
			return fmt.Sprintf("%s has no slot", t.Nodes[i].Name)
		}
	}
	if why := badZones(t); why != "" {
		return why
	}
	return l.r.fleet.differs(t)
}

// badZones names a vnode whose replicas are in fewer zones than is possible, or returns "".
func badZones(t *topology.Topology) string {
	zones := map[string]bool{}
	for _, n := range t.Members() {
		zones[n.Zone] = true
	}
	for v := range t.Ring {
		for _, ns := range t.Namespaces {
			in := map[string]bool{}
			for _, s := range t.Ring[v].Slots[:ns.N] {
				in[t.Node(s.Node).Zone] = true
			}
			if len(in) < min(ns.N, len(zones)) {
				return fmt.Sprintf("the replicas of vnode %d in namespace %s lie in %d of %d zones", v, ns.Name, len(in), len(zones))
			}
		}
	}
	return ""
}

// differs describes how the running processes differ from the topology, or returns "".
func (fl *fleet) differs(t *topology.Topology) string {
	for _, m := range fl.machines {
		m.turn <- struct{}{}
		for _, p := range m.processes {
			if p.live != nil && !slices.ContainsFunc(t.Nodes, func(n topology.Node) bool { return hostOf(n.Address) == p.host }) {
				<-m.turn
				return fmt.Sprintf("%s runs, a process of %s that is none of the cluster", p.name, m.name)
			}
		}
		<-m.turn
	}
	return ""
}

func hostOf(address string) string {
	host, _, _ := net.SplitHostPort(address)
	return host
}
