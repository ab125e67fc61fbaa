package capacity

import (
	"fmt"
	"slices"
	"time"
)

// simulatedStart is the time at which simulations begin. It can be any time except 0.
const simulatedStart = int64(1) << 40

// Options is the model of a cluster for a simulation.
type Options struct {
	// NodeCapacity is the load that uses all CPU of a node. It is more than 0.
	NodeCapacity float64
	// Nodes is how many there are at the start. 0 means as many as the load needs then.
	Nodes int
	// Skew is the load of the most loaded node over the mean, 1 or more. HotSpot is load that stays
	// on one node, however many there are.
	Skew, HotSpot float64
	// LaunchTime is how long a launched node takes to register. MoveTime is how long a node takes
	// to join the ring or leave it. If the nodes hold data, that follows from FillBytesPerSecond
	// instead.
	LaunchTime, MoveTime time.Duration
	FillBytesPerSecond   float64
	// MoveCPU is how much CPU moves use on every node.
	MoveCPU float64
	// DiskBytes is the size of a node's disk. DataBytes is what all nodes hold at the start,
	// including replicas, and GrowthBytesPerSecond how fast that grows.
	DiskBytes, DataBytes, GrowthBytesPerSecond float64
	// Step is the time between two observations: 1 s to 30 s.
	Step time.Duration
}

// DefaultOptions returns a model with nodes of some capacity and empty disks, which register after
// a minute and join or leave within five.
func DefaultOptions(nodeCapacity float64) Options {
	return Options{
		NodeCapacity: nodeCapacity, Skew: 1.1, LaunchTime: time.Minute, MoveTime: 5 * time.Minute, MoveCPU: 0.1,
		FillBytesPerSecond: assumedFill, DiskBytes: 1 << 40, Step: 10 * time.Second,
	}
}

// Validate returns an error that says which option is wrong.
func (o Options) Validate() error {
	amount := func(f float64) bool { return f >= 0 && f <= 1e18 }
	switch {
	case !(o.NodeCapacity > 0 && amount(o.NodeCapacity)):
		return fmt.Errorf("the capacity of a node is %v: write the load that takes all of its CPU", o.NodeCapacity)
	case o.Nodes < 0 || o.Nodes > MostNodes:
		return fmt.Errorf("%d nodes: write 0 to %d", o.Nodes, MostNodes)
	case !(o.Skew >= 1 && o.Skew <= 100):
		return fmt.Errorf("skew is %v: write what the most loaded node has over the mean, 1 to 100", o.Skew)
	case !(amount(o.HotSpot) && amount(o.DataBytes) && amount(o.GrowthBytesPerSecond)):
		return fmt.Errorf("hot spot, data and growth cannot be negative")
	case !(o.MoveCPU >= 0 && o.MoveCPU <= 1):
		return fmt.Errorf("the CPU of moves is %v: write a part, 0 to 1", o.MoveCPU)
	case o.LaunchTime < 0 || o.MoveTime < 0 || o.LaunchTime > LongestCurve || o.MoveTime > LongestCurve:
		return fmt.Errorf("launches take %v and moves %v: write 0 s or more", o.LaunchTime, o.MoveTime)
	case !(o.DiskBytes >= 1 && amount(o.DiskBytes) && o.FillBytesPerSecond > 0):
		return fmt.Errorf("the disk of a node has %v bytes and is filled with %v a second: write more than 0", o.DiskBytes, o.FillBytesPerSecond)
	case o.Step < time.Second || o.Step > 30*time.Second:
		return fmt.Errorf("a step is %v: write 1s to 30s", o.Step)
	}
	return nil
}

// Step is the cluster at one time of a simulation.
type Step struct {
	AtMillis int64   `json:"at_ms"`
	Load     float64 `json:"load"`
	// Nodes is how many serve, including those that leave. Others wait to register or to join.
	Nodes int `json:"nodes"`
	// CPU is how much CPU the load needs of the mean node. It can be more than 1.
	CPU float64 `json:"cpu_utilization"`
	// Above is set if a load is above its target.
	Above  bool   `json:"-"`
	Action Action `json:"-"`
}

// Event is a decision to scale up or down.
type Event struct {
	AtMillis int64  `json:"at_ms"`
	Action   Action `json:"action"`
	Before   int    `json:"nodes_before"`
	After    int    `json:"nodes_after"`
	Why      string `json:"why"`
}

// Summary sums up a run.
type Summary struct {
	Ups        int `json:"scale_ups"`
	Downs      int `json:"scale_downs"`
	Launched   int `json:"launched"`
	Drained    int `json:"drained"`
	LeastNodes int `json:"least_nodes"`
	MostNodes  int `json:"most_nodes"`
	// AboveMillis is how long a load was above its target.
	AboveMillis int64 `json:"above_target_ms"`
	// MaxCPU is the most CPU that the load needed, MaxDisk the fullest mean disk.
	MaxCPU    float64 `json:"max_cpu_utilization"`
	MaxDisk   float64 `json:"max_disk_utilization"`
	NodeHours float64 `json:"node_hours"`
}

// Run is the result of a simulation.
type Run struct {
	Events  []Event `json:"decisions"`
	Summary Summary `json:"summary"`
	Steps   []Step  `json:"steps"`
}

// Simulate tries rules on a load curve. The model is simple. Load is spread evenly, except for the
// skew and the hot spot, and nodes report means of a minute. Nodes that join together begin to
// serve once all of them have their data. Nodes that leave together serve until all of them have
// given away theirs.
func Simulate(r Rules, c Curve, o Options) (*Run, error) {
	if err := r.Validate(); err != nil {
		return nil, err
	}
	if err := c.Validate(); err != nil {
		return nil, err
	}
	if err := o.Validate(); err != nil {
		return nil, err
	}
	m := newModel(r, c, o)
	for m.now <= c[len(c)-1].At {
		m.step()
	}
	return &m.run, nil
}

// model is a simulation in progress.
type model struct {
	o     Options
	rules Rules
	curve Curve
	run   Run
	state State
	now   time.Duration
	// obs is what Decide gets. Its nodes are those of the model.
	obs  Observation
	last uint64 // incarnation
	// due is when the change in progress ends, if there is one.
	due time.Duration
	// spread and peak are the CPU of an ordinary node and of the most loaded one, in a ring of the
	// last minute's steps.
	spread, peak []float64
	at           int
}

func newModel(r Rules, c Curve, o Options) *model {
	m := &model{o: o, rules: r, curve: c, now: c[0].At, run: Run{Events: []Event{}}}
	m.obs = Observation{LaunchTime: o.LaunchTime, FillBytesPerSecond: o.FillBytesPerSecond, Whole: true}
	n := o.Nodes
	if load := c[0].Load; n == 0 {
		needs := 0.0
		if r.TargetCPU > 0 {
			needs = load / o.NodeCapacity / r.TargetCPU
		}
		if r.TargetOperations > 0 {
			needs = max(needs, load/r.TargetOperations)
		}
		n = min(max(nodesFor(needs), r.MinCapacity), r.MaxCapacity)
	}
	for range n {
		m.register("", true)
	}
	window := int(loadWindow / o.Step)
	m.spread, m.peak = make([]float64, 0, window), make([]float64, 0, window)
	m.run.Summary.LeastNodes = n
	return m
}

func (m *model) register(zone string, member bool) {
	m.last++
	m.obs.Nodes = append(m.obs.Nodes, Node{Incarnation: m.last, Zone: zone, Member: member, Known: true, DiskTotal: uint64(m.o.DiskBytes)})
}

// step simulates one step: changes that are due end, nodes report, and a decision is made and
// executed.
func (m *model) step() {
	m.finish()
	m.serve()
	m.obs.AtMillis = simulatedStart + (m.now - m.curve[0].At).Milliseconds()
	var d Decision
	m.state, d = Decide(m.rules, m.state, m.obs)
	m.execute(d)
	m.now += m.o.Step
}

// finish ends the change that is due. Launched nodes register, and begin to join at once.
func (m *model) finish() {
	if m.now < m.due {
		return
	}
	switch {
	case m.obs.Moving:
		m.obs.Nodes = slices.DeleteFunc(m.obs.Nodes, func(n Node) bool { return n.Leaving })
		for i := range m.obs.Nodes {
			m.obs.Nodes[i].Member = true
		}
		m.obs.Moving = false
	case len(m.obs.Launching) > 0:
		members := len(m.obs.Nodes)
		for _, zone := range m.obs.Launching {
			m.register(zone, false)
		}
		m.obs.Launching = nil
		m.move(members, len(m.obs.Nodes))
	}
}

// move begins the moves that spread the data of from nodes over to nodes.
func (m *model) move(from, to int) {
	m.obs.Moving = true
	takes := m.o.MoveTime
	if data := m.data(); data > 0 {
		each := data / float64(max(from, to)) // what a new node receives, or a leaving node gives away
		if to < from {
			each *= float64(from-to) / float64(to)
		}
		takes = time.Duration(min(each/m.o.FillBytesPerSecond, LongestCurve.Seconds()) * float64(time.Second))
	}
	m.due = m.now + takes
}

// data is what all nodes hold.
func (m *model) data() float64 {
	return m.o.DataBytes + m.o.GrowthBytesPerSecond*(m.now-m.curve[0].At).Seconds()
}

// serve spreads load and data over the nodes, has them report, and notes the step.
func (m *model) serve() {
	s := Step{AtMillis: m.now.Milliseconds(), Load: m.curve.At(m.now)}
	for _, n := range m.obs.Nodes {
		if n.Member {
			s.Nodes++
		}
	}
	n := float64(s.Nodes)
	hot := min(m.o.HotSpot, s.Load)
	mean := (s.Load - hot) / n
	peak := min(mean*m.o.Skew, s.Load-hot) + hot
	spread := 0.0
	if s.Nodes > 1 {
		spread = (s.Load - peak) / (n - 1)
	}
	disk, r := m.data()/n/m.o.DiskBytes, &m.rules
	s.CPU = s.Load / n / m.o.NodeCapacity
	s.Above = r.TargetCPU > 0 && s.CPU > r.TargetCPU || r.TargetDisk > 0 && disk > r.TargetDisk || r.TargetOperations > 0 && s.Load/n > r.TargetOperations
	extra := 0.0
	if m.obs.Moving {
		extra = m.o.MoveCPU
	}
	spreadCPU := m.minute(&m.spread, min(1, spread/m.o.NodeCapacity+extra))
	peakCPU := m.minute(&m.peak, min(1, peak/m.o.NodeCapacity+extra))
	m.at++
	for i := range m.obs.Nodes {
		node := &m.obs.Nodes[i]
		node.CPU, node.Operations, node.DiskUsed = spreadCPU, spread, uint64(min(1, disk)*m.o.DiskBytes)
		if !node.Member {
			node.CPU, node.Operations, node.DiskUsed = extra, 0, 0
		}
	}
	m.obs.Nodes[0].CPU, m.obs.Nodes[0].Operations = peakCPU, peak // the oldest, which leaves last

	m.run.Steps = append(m.run.Steps, s)
	sum := &m.run.Summary
	if s.Above {
		sum.AboveMillis += m.o.Step.Milliseconds()
	}
	sum.MaxCPU, sum.MaxDisk = max(sum.MaxCPU, s.CPU), max(sum.MaxDisk, disk)
	sum.LeastNodes, sum.MostNodes = min(sum.LeastNodes, s.Nodes), max(sum.MostNodes, s.Nodes)
	sum.NodeHours += float64(len(m.obs.Nodes)) * m.o.Step.Hours()
}

// minute returns the mean of a minute's values with one more.
func (m *model) minute(values *[]float64, v float64) float64 {
	if len(*values) < cap(*values) {
		*values = append(*values, v)
	} else {
		(*values)[m.at%len(*values)] = v
	}
	sum := 0.0
	for _, f := range *values {
		sum += f
	}
	return sum / float64(len(*values))
}

// execute begins what was decided.
func (m *model) execute(d Decision) {
	if d.Action == None {
		return
	}
	m.run.Steps[len(m.run.Steps)-1].Action = d.Action
	m.run.Events = append(m.run.Events, Event{m.now.Milliseconds(), d.Action, len(m.obs.Nodes), d.Desired, d.Why})
	switch sum := &m.run.Summary; d.Action {
	case Up:
		sum.Ups++
		sum.Launched += d.Count
		m.obs.Launching = append(m.obs.Launching, d.Zones...)
		m.due = m.now + m.o.LaunchTime
	case Down:
		sum.Downs++
		sum.Drained += d.Count
		for i := range m.obs.Nodes {
			if slices.Contains(d.Leave, m.obs.Nodes[i].Incarnation) {
				m.obs.Nodes[i].Leaving = true
			}
		}
		m.move(len(m.obs.Nodes), len(m.obs.Nodes)-d.Count)
	}
}
