package sim

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/control/orchestrator"
	"github.com/kvasirdb/kvasir/internal/control/provision"
	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// Settings of the control loops. Times are short, so that much happens in minutes.
const (
	loopsMin, loopsMax = 4, 8
	loopsTarget        = 0.6
	replaceAfter       = 12 * time.Second
	provisionTimeout   = 15 * time.Second
	launchTimeout      = 40 * time.Second
	// fleetNodes is how many nodes there may ever be. fleetTwins is how many second processes of one name may run at a
	// time.
	fleetNodes, fleetTwins = 60, 4
)

// fleet is a provisioner of simulated nodes. It makes every mistake that package provision allows, and records all calls
// for the checker.
type fleet struct {
	r *run
	// errs is set if the provisioner makes mistakes.
	errs     bool
	machines map[string]*machine // by the name of the node; made beforehand
	late     sync.WaitGroup      // what takes effect later, and nodes that are starting
	mu       struct {
		sync.Mutex
		rng       *rand.Rand
		until     time.Time // when mistakes end
		calls     []*call
		stillborn bool // the last launch was of a node that never registers
		twins     []*process
		// load is how many nodes' CPU the load needs. 0: what keeps the present nodes at the target.
		load float64
	}
}

// machine is where the nodes of one name run.
type machine struct {
	name string
	// turn guards the fields below. The goroutine that starts or ends processes takes the token.
	turn      chan struct{}
	processes []*process
	// exists is set from a launch until the end.
	exists bool
	// lost is set when the disk is gone for good.
	lost bool
}

// call is a call of the provisioner, with its result.
type call struct {
	kind clusterstate.ProvisionKind
	node provision.Node
	by   string // orchestrator
	how  callFault
	// returned is zero while the call is under way.
	began, returned time.Time
	err             error
}

func (c *call) String() string {
	return fmt.Sprintf("%s of %s, #%d, by %s", c.kind, c.node.Name, c.node.Incarnation, c.by)
}

type callFault int

const (
	callWorks callFault = iota
	callHangs
	// callFails fails without an effect.
	callFails
	// callLies takes effect and fails.
	callLies
	// callLate hangs until the caller gives up, and then takes effect.
	callLate
	// callStillborn launches a node that never registers.
	callStillborn
	// callTwice launches two processes with one name.
	callTwice
)

func (f callFault) String() string {
	return [...]string{"works", "hangs", "fails", "lies", "is late", "launches a node that never registers", "launches twice"}[f]
}

func newFleet(r *run) *fleet {
	fl := &fleet{r: r, errs: slices.Contains(r.cfg.Faults, provisionerTrack), machines: map[string]*machine{}}
	fl.mu.rng = rand.New(rand.NewPCG(r.cfg.Seed, 0xf1ee7))
	return fl
}

// addMachines adds a machine for each node that there may ever be. Those of the founding nodes run.
func (fl *fleet) addMachines(founding int) {
	w := fl.r.w
	names := numbered("node", fleetNodes)
	for i := range fleetNodes { // after a recovery of the orchestrators
		names = append(names, fmt.Sprint("node", 1001+i))
	}
	for i, name := range names {
		if i >= founding {
			w.AddNode(name, "")
		}
		fl.machines[name] = &machine{name: name, turn: make(chan struct{}, 1), processes: []*process{w.process(name)}, exists: i < founding}
	}
	for _, name := range numbered("twin", fleetTwins) {
		w.AddNode(name, "")
		fl.mu.twins = append(fl.mu.twins, w.process(name))
	}
}

// configure puts an orchestrator's control loops to work.
func (fl *fleet) configure(cfg *orchestrator.Config, in *instance) {
	s := &cfg.Bootstrap.Settings
	s.ReplaceAfter = replaceAfter
	s.AutoScalingGroup = topology.AutoScalingGroup{MinCapacity: loopsMin, MaxCapacity: loopsMax, TargetCPU: loopsTarget, ScaleUpCooldown: 15 * time.Second, ScaleDownCooldown: 20 * time.Second}
	s.Rebalance.Policy, s.Rebalance.QuietCPU, s.Rebalance.Cooldown = topology.RebalanceAuto, 1, 30*time.Second
	cfg.Provision.Timeout, cfg.Provision.LaunchTimeout = provisionTimeout, launchTimeout
	cfg.Provisioner = provisioner{fl, in}
}

// provisioner is the fleet as seen by one instance of an orchestrator.
type provisioner struct {
	fleet *fleet
	in    *instance
}

func (p provisioner) Launch(ctx context.Context, n provision.Node) error {
	return p.fleet.ask(ctx, p.in, clusterstate.Launch, n)
}

func (p provisioner) End(ctx context.Context, n provision.Node) error {
	return p.fleet.ask(ctx, p.in, clusterstate.End, n)
}

// List implements orchestrator.Provisioner.
func (p provisioner) List(ctx context.Context) (all []provision.Instance, _ error) {
	for name, m := range p.fleet.machines {
		select {
		case m.turn <- struct{}{}:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		if m.exists {
			all = append(all, provision.Instance{Name: name, ID: name, Running: m.processes[0].live != nil})
		}
		<-m.turn
	}
	return all, nil
}

var errFleet = errors.New("the provisioner failed")

func (fl *fleet) ask(ctx context.Context, by *instance, kind clusterstate.ProvisionKind, n provision.Node) error {
	defer fl.r.timeline.begin(AutoScaler)()
	c, wait := fl.begin(by, kind, n)
	if kind == clusterstate.End {
		fl.r.loops.ending(c)
	}
	err := fl.execute(ctx, c, wait)
	fl.mu.Lock()
	defer fl.mu.Unlock()
	c.returned, c.err = time.Now(), err
	fl.r.history.Note("provisioner: %s %s, after %s: %v", c, c.how, c.returned.Sub(c.began), err)
	return err
}

// begin records a call, and draws its fault.
func (fl *fleet) begin(by *instance, kind clusterstate.ProvisionKind, n provision.Node) (c *call, wait time.Duration) {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	c = &call{kind: kind, node: n, by: by.p.name, began: time.Now()}
	fl.mu.calls = append(fl.mu.calls, c)
	wait = time.Duration(100+fl.mu.rng.IntN(2500)) * time.Millisecond
	if how := fl.mu.rng.IntN(20); fl.errs && time.Now().Before(fl.mu.until) {
		faults := []callFault{callHangs, callFails, callFails, callLies, callLies, callLate}
		if kind == clusterstate.Launch {
			faults = append(faults, callStillborn, callTwice, callTwice)
		}
		if how < len(faults) {
			c.how = faults[how]
		}
		if c.how == callStillborn && fl.mu.stillborn {
			c.how = callWorks // the leader waits longer each time
		}
		fl.mu.stillborn = c.how == callStillborn
		if c.how != callWorks {
			fl.r.count(fl.r.report.Faults, fmt.Sprintf("provisioner: a call to %s %s", kind, c.how))
		}
	}
	fl.r.count(fl.r.report.Loops, "call to "+kind.String())
	return c, wait
}

func (fl *fleet) execute(ctx context.Context, c *call, wait time.Duration) error {
	switch c.how {
	case callHangs:
		<-ctx.Done()
		return ctx.Err()
	case callLate:
		<-ctx.Done()
		fl.late.Go(func() {
			time.Sleep(wait)
			fl.take(context.Background(), c)
		})
		return ctx.Err()
	}
	select {
	case <-time.After(wait):
	case <-ctx.Done():
		return ctx.Err()
	}
	if c.how == callFails {
		return errFleet
	}
	if err := fl.take(ctx, c); err != nil {
		return err
	}
	if c.how == callLies {
		return errFleet
	}
	return nil
}

// take carries a call out.
func (fl *fleet) take(ctx context.Context, c *call) error {
	m := fl.machines[c.node.Name]
	if m == nil {
		fl.r.history.violate("", "the provisioner is asked for the %s: more than %d nodes in one run, or a name that nobody gave", c, fleetNodes)
		return errFleet
	}
	select {
	case m.turn <- struct{}{}:
		defer func() { <-m.turn }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if c.kind == clusterstate.End {
		fl.remove(m)
		return nil
	}
	if m.exists {
		return nil
	}
	m.exists = true
	p := m.processes[0]
	p.zone = c.node.Zone
	fl.r.count(fl.r.report.Loops, "node launched")
	if c.how == callStillborn {
		return nil
	}
	fl.boot(m, p)
	if c.how == callTwice {
		fl.twin(m, c.node.Zone)
	}
	return nil
}

// remove ends all processes of a name, and deletes their disks.
// REQUIRES: the machine's turn is held.
func (fl *fleet) remove(m *machine) {
	for _, p := range m.processes {
		if p.live != nil {
			fl.r.w.Crash(p.name, Kill)
		}
		fl.r.w.Wipe(p.name)
	}
	if m.exists {
		fl.r.count(fl.r.report.Loops, "node ended")
	}
	fl.mu.Lock()
	fl.mu.twins = append(fl.mu.twins, m.processes[1:]...)
	fl.mu.Unlock()
	m.processes = m.processes[:1]
	m.exists = false
}

// twin starts a second process of a name a little later.
// REQUIRES: the machine's turn is held.
func (fl *fleet) twin(m *machine, zone string) {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	if len(fl.mu.twins) == 0 || len(m.processes) > 1 {
		return
	}
	p := fl.mu.twins[0]
	fl.mu.twins = fl.mu.twins[1:]
	p.node, p.zone = m.name, zone
	m.processes = append(m.processes, p)
	wait := time.Duration(fl.mu.rng.IntN(3000)) * time.Millisecond
	fl.late.Go(func() {
		time.Sleep(wait)
		m.turn <- struct{}{}
		defer func() { <-m.turn }()
		if slices.Contains(m.processes, p) {
			fl.boot(m, p)
		}
	})
}

// boot starts a process of a machine without waiting for it.
// REQUIRES: the machine's turn is held.
func (fl *fleet) boot(m *machine, p *process) {
	fl.r.w.begin(p)
	in := p.live
	fl.late.Go(func() {
		<-in.ready
		if in.err == nil {
			return
		}
		fl.r.history.Note("%s, a process of %s, does not start: %v", p.name, m.name, in.err)
		m.turn <- struct{}{}
		defer func() { <-m.turn }()
		if p.live == in {
			p.live = nil
		}
	})
}

// down crashes the node of a name, and takes its disk away if lost is set. It reports whether there was one.
func (fl *fleet) down(name string, how Crash, lost bool) bool {
	m := fl.machines[name]
	m.turn <- struct{}{}
	defer func() { <-m.turn }()
	if !m.exists {
		return false
	}
	for _, p := range m.processes {
		if p.live != nil {
			fl.r.w.Crash(p.name, how)
		}
		if lost {
			fl.r.w.Wipe(p.name)
		}
	}
	m.lost = m.lost || lost
	return true
}

// up starts a node again, and waits a while until it serves. A node that was removed meanwhile is refused.
func (fl *fleet) up(name string) {
	m := fl.machines[name]
	m.turn <- struct{}{}
	defer func() { <-m.turn }()
	p := m.processes[0]
	if !m.exists || m.lost || p.live != nil {
		return
	}
	fl.boot(m, p)
	in := p.live
	select {
	case <-in.ready:
	case <-time.After(20 * time.Second):
		return
	}
	if t := fl.r.present(); in.err != nil && t.Resolve(name) != nil && hostOf(t.Resolve(name).Address) == p.host {
		fl.r.history.violate("", "%s does not start: %v", name, in.err)
	}
}

// close waits for calls and starts that are still under way.
// REQUIRES: no orchestrator runs.
func (fl *fleet) close() { fl.late.Wait() }

// err makes the provisioner make mistakes until a time.
func (fl *fleet) err(until time.Time) {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	fl.mu.until = until
}

func (fl *fleet) underWay(kind clusterstate.ProvisionKind) (n int) {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	for _, c := range fl.mu.calls {
		if c.kind == kind && c.returned.IsZero() {
			n++
		}
	}
	return n
}

func (fl *fleet) log() (out []call) {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	for _, c := range fl.mu.calls {
		out = append(out, *c)
	}
	return out
}

func (fl *fleet) setLoad(nodes float64) {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	fl.mu.load = nodes
}

// enough explains why the load needs another number of nodes, or returns "".
func (fl *fleet) enough(nodes int) string {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	within := func(n float64) int { return min(max(int(math.Ceil(n-1e-9)), loopsMin), loopsMax) }
	// Package capacity leaves a margin of 15% when it scales down.
	least, most := within(fl.mu.load/loopsTarget), within(fl.mu.load/loopsTarget/0.85)
	if fl.mu.load > 0 && (nodes < least || nodes > most) {
		return fmt.Sprintf("%d nodes have a load of %.2f, which is for %d to %d", nodes, fl.mu.load, least, most)
	}
	return ""
}

// cpu returns the CPU that the node on a host measures. All members share the load.
func (fl *fleet) cpu(host string) float64 {
	const idle = 0.02
	t := fl.r.topologies.latest()
	if t == nil || !t.Formed() {
		return idle
	}
	members := t.Members()
	if !slices.ContainsFunc(members, func(n *topology.Node) bool { return hostOf(n.Address) == host }) {
		return idle
	}
	fl.mu.Lock()
	defer fl.mu.Unlock()
	if fl.mu.load == 0 {
		return 0.95 * loopsTarget
	}
	return min(1, fl.mu.load/float64(len(members)))
}
