package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/control/orchestrator"
	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/test/invariant"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// RunConfig says what one run of the simulation does.
type RunConfig struct {
	Seed uint64
	// Minutes is how long load and faults last, in the cluster's time.
	Minutes float64
	// Faults are the names of the tracks of faults that run, and Features what works meanwhile. The seed draws those that are nil.
	Faults   []string
	Features []Feature
	Kvctl    Kvctl
}

// Report is what came of a run.
type Report struct {
	Seed          uint64
	Nodes         int
	Orchestrators int
	// Minutes is how long there was load, AllMinutes how long the whole run took, in the cluster's time.
	Minutes, AllMinutes float64
	// Faults and Outcomes count by name. Completed counts the operations whose clients know the outcome.
	Faults    map[string]int
	Outcomes  map[string]int
	Completed int
	Linear    map[string]int
	// Tenants counts what the clients and operators of tenants did.
	Tenants map[string]int
	// Overlaps counts the seconds in which two features were at work.
	Overlaps map[Pair]int
	// Loops counts what the control loops did.
	Loops map[string]int
	// Hit counts the processes that ended or stopped while a slot moved.
	Hit map[Hit]int
	// Decided and Undecided count the keys that all replicas could be asked for in the end, or not.
	Decided, Undecided int
	Options            string
	Violations         []Violation
}

// Hit is a process that ended or stopped while a slot moved: its part in the move, and the slot's phase.
type Hit struct {
	What  string
	Phase string
}

const (
	HitLeader   = "the leader"
	HitOld      = "the old node"
	HitNewcomer = "the new node"
	HitOther    = "a node of another slot"
)

// MarshalText implements encoding.TextMarshaler, so that a hit can be a key in JSON.
func (h Hit) MarshalText() ([]byte, error) { return []byte(h.What + ": " + h.Phase), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (h *Hit) UnmarshalText(b []byte) error {
	h.What, h.Phase, _ = strings.Cut(string(b), ": ")
	return nil
}

type run struct {
	t          testing.TB
	cfg        RunConfig
	w          *World
	history    *History
	checker    *Checker
	topologies *topologies
	controls   map[string]adminv1.ControlServiceClient
	conns      map[string]*grpc.ClientConn
	report     *Report
	damage     damage
	faults     *faults
	linear     *linear
	watchers   *watchers
	sites      []*site
	tenants    tenants
	timeline   *timeline
	// watching has the goroutines that observe the sites.
	watching sync.WaitGroup
	// pair is the tenant with a standby, or nil. It belongs to the operator who has set pairBusy.
	pair     *pair
	pairBusy atomic.Bool
	// inEmergency is set during a promotion, and during a recovery, which would forget the moment that the promotion has to state.
	inEmergency atomic.Bool
	// rotations counts the changes of the first master key.
	rotations atomic.Int64
	// saved is the last backup of a tenant, until it is restored.
	saved atomic.Pointer[savedPoint]
	// fleet and loops are nil unless the control loops are at work.
	fleet *fleet
	loops *loops
	// allowed is the version of the access rules from which on all clients have their rights.
	allowed uint64
	mu      struct {
		sync.Mutex
		left map[string]*remains // of processes that started again
	}
}

// Run runs a workload under faults, lets the cluster settle, and checks the invariants. It must be called in a synctest
// bubble. Broken invariants are in the report, and are not errors of t.
func Run(t testing.TB, cfg RunConfig) (*Report, *History) {
	cfg = cfg.Drawn()
	r := &run{t: t, cfg: cfg, timeline: newTimeline(), report: &Report{
		Seed: cfg.Seed, Minutes: cfg.Minutes, Faults: map[string]int{}, Linear: map[string]int{}, Tenants: map[string]int{}, Loops: map[string]int{},
		Hit: map[Hit]int{}, Overlaps: map[Pair]int{},
	}}
	r.report.Nodes, r.report.Orchestrators = cfg.size()
	r.report.Options = cfg.String()
	began := time.Now()
	f := newFaults(r)
	r.faults = f
	r.history = NewHistory()
	r.checker = NewChecker(r.history, f.clockError())
	r.topologies = newTopologies(r.checker)
	wc := Config{
		Node: func(n *node.Config) {
			cfg.configure(n)
			if cfg.seemsLarge() {
				n.MoveBytesPerSecond = 64 << 10
				n.Seams.FillBytesPerSecond = 1 << 20 // the least to which a busy node slows its moves
			}
			n.Seams.Intercept = f.messages.intercept
			r.encrypt(&n.Seams.FS, &n.Seams.ReadKeys)
		},
		Orchestrator: func(o *orchestrator.Config) { r.encrypt(&o.Seams.FS, &o.Seams.ReadKeys) },
		Redis:        true, Vnodes: cfg.vnodes(), DiskBytes: runDiskBytes,
		Seed: cfg.Seed, Nodes: r.report.Nodes, Orchestrators: r.report.Orchestrators,
		SyncDelay: f.syncDelay, Starting: r.starting, Logger: newErrorLog(r.history),
	}
	if cfg.reports() {
		wc.Reporting = reportingNodes
	}
	if cfg.loops() {
		r.fleet = newFleet(r)
		r.topologies.moves = true
		wc.fleet, wc.Zones = r.fleet, cfg.zones()
	}
	r.w = New(t, wc)
	r.addSpares()
	r.drawDisks()
	r.w.AddJoiner(standIn)
	time.Sleep(2 * time.Second) // until links and gossip work
	r.prepare()

	ctx, cancel := context.WithCancel(context.Background())
	var watching sync.WaitGroup
	watching.Go(func() { r.topologies.watch(ctx, r.watched(), rand.New(rand.NewPCG(cfg.Seed, 0x70b0))) })
	if r.loops != nil {
		watching.Go(func() { r.loops.watch(ctx) })
	}
	observing, stopObserving := context.WithCancel(context.Background())
	r.startSites(observing)
	r.startTenants()
	load := r.startWorkload()
	linear := r.startLinear()
	r.watchers = r.startWatchers()
	reports := r.startReports()
	keeper := r.startBackups()
	until := time.Now().Add(time.Duration(cfg.Minutes * float64(time.Minute)))
	underLoad, endOfLoad := context.WithCancel(observing)
	r.watching.Go(func() { r.countOverlaps(underLoad) })
	awaitOperators := r.startOperators(until)
	f.run(until)
	load.end()
	linear.end()
	reports.stop()
	keeper.stop()
	awaitOperators() // the tenants continue, so operations have to end under load
	if r.loops == nil && !isClosed(r.history.violated) {
		r.finishOperation()
	}
	r.closeTenants()
	endOfLoad()
	if r.loops == nil {
		cancel()
		watching.Wait()
	}
	r.settle(linear, keeper)
	if isClosed(r.history.violated) {
		r.describeSites()
	}
	r.watchers.end()
	keeper.close()
	r.history.linear, r.history.groups, r.history.reported = linear.mu.histories, linear.mu.groups, linear.mu.reported
	r.history.wallets, r.history.tables = linear.mu.wallets, linear.mu.tables
	cancel()
	watching.Wait()
	stopObserving()
	r.watching.Wait()
	r.closeSites()
	r.endLoops()
	r.w.Close()
	r.history.ended = time.Now()
	r.report.AllMinutes = time.Since(began).Minutes()
	r.report.Outcomes, r.report.Completed = r.history.Outcomes()
	r.report.Violations = r.history.Violations()
	return r.report, r.history
}

// starting checks the disk of a process that is about to start again. If a fault has damaged it, records may be missing.
func (r *run) starting(name string) {
	t := r.topologies.latest()
	p := r.w.processes[name]
	if t == nil || r.controls[name] == nil || isReporting(name) || t.Resolve(name) == nil || len(r.history.Violations()) > 0 {
		return
	}
	if r.fleet != nil && hostOf(t.Resolve(name).Address) != p.host {
		return // another process has the name
	}
	r.mu.Lock()
	delete(r.mu.left, name)
	r.mu.Unlock()
	if r.damage.isOldCopy(name) {
		return
	}
	left, err := readRemains(p.disk, t)
	if err != nil || left.incarnation == 0 || !left.whole() {
		r.history.Note("the disk of %s: %s", name, describeRemains(left, err))
	}
	damaged := r.damage.of(name)
	if err != nil || left.lostTail != "" || left.incarnation == 0 && damaged {
		if !damaged {
			r.history.violate(invariant.NoRegression, "the disk of %s, which no fault has damaged: %s", name, describeRemains(left, err))
		}
		r.checker.DiskLost()
		return
	}
	r.mu.Lock()
	r.mu.left[name] = left
	r.mu.Unlock()
	if left.topology != nil { // it may have handed over what nobody else is known to have
		r.topologies.see(name, left.topology)
		t = r.topologies.latest()
	}
	r.checker.Restarts(name, left.incarnation <= uint64(r.report.Nodes), left, t)
}

func (r *run) prepare() {
	r.controls = map[string]adminv1.ControlServiceClient{}
	r.conns = map[string]*grpc.ClientConn{}
	r.mu.left = map[string]*remains{}
	for name := range r.w.processes {
		r.conns[name] = r.w.Conn(name)
		r.controls[name] = adminv1.NewControlServiceClient(r.conns[name])
	}
	if r.fleet != nil {
		r.loops = newLoops(r)
	}
	for _, s := range r.spaces() {
		if !s.Create {
			continue
		}
		n, ttl, hints := uint32(s.N), uint64(s.TTL.Milliseconds()), s.Hints
		w, rq := fmt.Sprint(s.W), fmt.Sprint(s.R)
		_, err := within(5*time.Second, r.controls["node1"].CreateNamespace, &adminv1.CreateNamespaceRequest{Name: s.Name, Settings: &adminv1.NamespaceSettings{
			N: &n, WriteQuorum: &w, ReadQuorum: &rq, TtlMs: &ttl, Hints: &hints, Partition: r.cfg.partitionRule(s),
		}})
		if err != nil {
			r.t.Fatalf("create namespace %s: %v", s.Name, err)
		}
	}
	if r.cfg.checksAccess() {
		r.turnAccessOn()
	}
	time.Sleep(time.Second)
	s, err := clusterStatus(context.Background(), r.controls["node1"])
	if err != nil {
		r.t.Fatal(err)
	}
	r.topologies.see("node1", s.GetTopology())
}

// endLoops stops the orchestrators if their control loops are at work, so that no more nodes are launched or ended.
func (r *run) endLoops() {
	if r.fleet == nil {
		return
	}
	for _, name := range r.orchestrators() {
		if r.w.process(name).live != nil {
			r.w.Stop(name)
		}
	}
	r.fleet.close()
}

func (r *run) clients() int {
	if r.fleet != nil {
		return 3
	}
	return 6
}

func (r *run) spaces() []Space {
	if r.fleet != nil {
		return Spaces(3) // so that few nodes are enough
	}
	return Spaces(r.report.Nodes)
}

// watched returns the processes whose topologies are checked.
func (r *run) watched() map[string]adminv1.ControlServiceClient {
	if r.fleet == nil {
		return r.controls
	}
	out := map[string]adminv1.ControlServiceClient{} // most nodes do not run
	for _, name := range append(r.orchestrators(), numbered("node", loopsMax)...) {
		out[name] = r.controls[name]
	}
	return out
}

// within makes one call of gRPC that may take so long.
func within[Request, Response any](timeout time.Duration, call func(context.Context, Request, ...grpc.CallOption) (Response, error), request Request) (Response, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return call(ctx, request)
}

func (r *run) count(m map[string]int, what string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	m[what]++
}

// settleFor is how long the replicas may take to become equal.
const settleFor = 10 * time.Minute

// settle waits until the cluster has repaired itself, and checks what must hold then.
func (r *run) settle(linear *linear, keeper *keeper) {
	r.history.Note("all faults have ended")
	if len(r.history.Violations()) > 0 {
		return // what follows from them says nothing new
	}
	c := r.w.Client(client.WithTimeout(opTimeout))
	defer c.Close()
	if r.loops != nil && !r.loops.rest() || !r.finishOperation() || !r.converge(c) || !r.reportInTheEnd() {
		return
	}
	r.judgeTenants()
	linear.lastAudit(c)
	linear.last()
	r.watchers.last(c, linear)
	r.watchers.end()
	linear.rereadTrails(c)
	keeper.last()
	for _, p := range r.checker.Places() {
		if r.final(c, p) {
			r.report.Decided++
		} else {
			r.report.Undecided++
		}
	}
	if len(r.history.Violations()) == 0 {
		r.compare()
	}
}

// converge waits until all replicas of every key are equal.
func (r *run) converge(c *client.Client) bool {
	difference := ""
	for waited := time.Duration(0); waited < settleFor; waited += 15 * time.Second {
		time.Sleep(15 * time.Second)
		if difference = r.difference(c); difference == "" {
			r.history.Note("replicas are equal")
			return true
		}
	}
	r.history.violate(invariant.ReplicasConverge, "%s after the last fault: %s", settleFor, difference)
	return false
}

// difference describes a key whose replicas differ, or returns "".
func (r *run) difference(c *client.Client) string {
	s, err := clusterStatus(context.Background(), r.control())
	if err != nil {
		return "no topology: " + err.Error()
	}
	r.topologies.see("node1", s.GetTopology())
	t := r.topologies.latest()
	for _, p := range r.checker.Places() {
		var first client.Value
		var from uint64
		for i, slot := range t.Slots(t.VnodeOf(t.Namespace(p.Namespace), []byte(p.Key)), t.Namespace(p.Namespace).N) {
			ctx, cancel := context.WithTimeout(context.Background(), opTimeout)
			v, err := c.Get(ctx, []byte(p.Key), client.Namespace(p.Namespace), client.FromReplica(fmt.Sprint("#", slot.Write[0])))
			cancel()
			if err != nil && !errors.Is(err, client.ErrNotFound) {
				return fmt.Sprintf("%s does not show %s: %v", t.NodeName(slot.Write[0]), p, err)
			}
			if i == 0 {
				first, from = v, slot.Write[0]
			} else if a, b := first.Receipt.Version, v.Receipt.Version; a != b && !(a.IsZero() || b.IsZero()) {
				return fmt.Sprintf("%s has version %s of %s, %s has %s", t.NodeName(from), a, p, t.NodeName(slot.Write[0]), b)
			} else if a != b && (first.Value != nil || v.Value != nil) {
				return fmt.Sprintf("%s or %s has nothing of %s, the other has version %s%s", t.NodeName(from), t.NodeName(slot.Write[0]), p, a, b)
			}
		}
	}
	return ""
}

// final reads a key from all replicas, and reports whether they answered.
func (r *run) final(c *client.Client, p Place) bool {
	for range 5 {
		op := &Op{Client: finalClient, Kind: OpGet, Place: p, Quorum: "R=all"}
		read(r.checker, c, op, []client.CallOption{client.Namespace(p.Namespace), client.R("all")})
		if op.Outcome == OK || op.Outcome == NotFound {
			return true
		}
		time.Sleep(5 * time.Second)
	}
	return false
}

// compare stops the nodes and compares their disks.
func (r *run) compare() {
	s, err := clusterStatus(context.Background(), r.control())
	if err != nil {
		r.history.violate(invariant.ReplicasConverge, "no topology after settling: %v", err)
		return
	}
	r.topologies.see("node1", s.GetTopology())
	t := r.topologies.latest()
	r.endLoops()
	disks := map[uint64]disk{}
	now := time.Now()
	for _, n := range t.Nodes {
		p := r.w.at(n.Address)
		if p == nil || p.live == nil || t.Resolve(n.Name).Incarnation != n.Incarnation {
			continue
		}
		r.w.Stop(p.name)
		d, err := readDisk(p.disk, t)
		if err != nil {
			r.history.violate(invariant.ReplicasConverge, "the disk of %s cannot be read: %v", n.Name, err)
			return
		}
		disks[n.Incarnation] = d
	}
	r.checker.replicasEqual(t, disks, now)
}
