package orchestrator

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/control/placement"
	"github.com/kvasirdb/kvasir/internal/control/provision"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// observation is what an orchestrator last found out about a node.
type observation struct {
	verdict verdict
	changed time.Time // when the state last changed
	// sinceMillis is the same in milliseconds since 1970.
	sinceMillis int64
	status      *adminv1.NodeStatus // nil if it has never answered
	at          time.Time           // of status
	checks      []healthCheck       // the newest, oldest first; replaced, never changed
	trigger     chan struct{}       // requests a probe at once
}

// healthCheck is one check of a node.
type healthCheck struct {
	finding
	began time.Time
	took  time.Duration
}

// keptChecks is how many checks of a node are kept.
const keptChecks = 10

// passedLastChecks reports whether a node passed its last checks.
func (obs *observation) passedLastChecks() bool {
	return obs.verdict.state == topologyv1.NodeHealth_STATE_HEALTHY && obs.verdict.bad == 0
}

// probes probes every node of the topology. It runs on every orchestrator, because nodes can watch
// any of them.
type probes struct {
	o *Orchestrator
	// changes announces that the state of a node has changed.
	changes
	mu struct {
		sync.Mutex
		nodes map[uint64]*observation
	}
}

func newProbes(o *Orchestrator) *probes {
	h := &probes{o: o}
	h.mu.nodes = map[uint64]*observation{}
	return h
}

// run runs a prober for each node until ctx ends.
func (h *probes) run(ctx context.Context) {
	var probers sync.WaitGroup
	defer probers.Wait()
	stops, starts := map[uint64]context.CancelFunc{}, map[uint64]uint64{}
	var members <-chan struct{}
	if h.o.gossip != nil {
		members = h.o.gossip.Changed()
	}
	var checks topology.HealthChecks
	for {
		changed := h.o.machine.changed()
		t := h.o.machine.topology()
		known := map[uint64]bool{}
		if t != nil {
			if checks != t.Settings.HealthChecks {
				checks = t.Settings.HealthChecks
				h.probeAllNow() // the probers still wait for the former interval
			}
			for _, n := range t.Nodes {
				known[n.Incarnation] = true
				if stops[n.Incarnation] == nil {
					stops[n.Incarnation] = h.start(ctx, &probers, n.Incarnation)
				}
				if count := h.o.machine.state.Load().Starts(n.Incarnation); count != starts[n.Incarnation] {
					if starts[n.Incarnation] = count; h.state(n.Incarnation) == topologyv1.NodeHealth_STATE_UNHEALTHY {
						h.probeOneNow(n.Incarnation)
					}
				}
			}
		}
		for inc, stop := range stops {
			if !known[inc] {
				stop()
				delete(stops, inc)
				delete(starts, inc)
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-members:
			h.probeDisputed()
		}
	}
}

// start starts the prober of a node.
func (h *probes) start(ctx context.Context, probers *sync.WaitGroup, incarnation uint64) context.CancelFunc {
	ctx, cancel := context.WithCancel(ctx)
	trigger := make(chan struct{}, 1)
	h.mu.Lock()
	h.mu.nodes[incarnation] = &observation{trigger: trigger}
	h.mu.Unlock()
	probers.Go(func() {
		h.watch(ctx, incarnation, trigger)
		h.mu.Lock()
		defer h.mu.Unlock()
		delete(h.mu.nodes, incarnation)
	})
	return cancel
}

// probeDisputed requests a probe of every node on which gossip and the last verdict disagree.
func (h *probes) probeDisputed() {
	h.mu.Lock()
	defer h.mu.Unlock()
	for inc, obs := range h.mu.nodes {
		healthy := obs.verdict.state == topologyv1.NodeHealth_STATE_HEALTHY
		if alive, known := h.o.gossip.Alive(gossipName(inc)); known && alive != healthy {
			obs.probeNow()
		}
	}
}

// probeAllNow requests a probe of every node.
func (h *probes) probeAllNow() {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, obs := range h.mu.nodes {
		obs.probeNow()
	}
}

// probeOneNow requests a probe of one node.
func (h *probes) probeOneNow(incarnation uint64) { h.of(incarnation).probeNow() }

// probeNow requests a probe of a node, unless one is requested already.
func (obs observation) probeNow() {
	select {
	case obs.trigger <- struct{}{}:
	default:
	}
}

func gossipName(incarnation uint64) string { return fmt.Sprintf("n%d", incarnation) }

// of returns the last observation of a node.
func (h *probes) of(incarnation uint64) observation {
	h.mu.Lock()
	defer h.mu.Unlock()
	if obs := h.mu.nodes[incarnation]; obs != nil {
		return *obs
	}
	return observation{}
}

// state returns what is known of a node's health.
func (h *probes) state(incarnation uint64) topologyv1.NodeHealth_State {
	return h.of(incarnation).verdict.state
}

// healthy reports whether a node passed its last probes.
func (h *probes) healthy(incarnation uint64) bool {
	return h.state(incarnation) == topologyv1.NodeHealth_STATE_HEALTHY
}

// all returns the last observation of every node.
func (h *probes) all() map[uint64]observation {
	h.mu.Lock()
	defer h.mu.Unlock()
	all := make(map[uint64]observation, len(h.mu.nodes))
	for incarnation, obs := range h.mu.nodes {
		all[incarnation] = *obs
	}
	return all
}

// availabilities returns what every node can do for requests, by its last observation.
func (h *probes) availabilities() map[uint64]topology.Availability {
	out := map[uint64]topology.Availability{}
	for incarnation, obs := range h.all() {
		status := obs.status
		if status.GetState() == adminv1.NodeStatus_STATE_STARTING {
			status = nil // it may have started since, as probes can be far apart
		}
		out[incarnation] = topology.AvailabilityOf(obs.proto(incarnation), status)
	}
	return out
}

// view returns what is known about the nodes now. It does not change later.
func (h *probes) view() view {
	var stale time.Duration
	if t := h.o.machine.topology(); t != nil {
		c := t.Settings.HealthChecks
		stale = 2*c.Interval + c.Timeout
	}
	_, operated := h.o.cfg.Provisioner.(provision.Operator)
	all := h.all()
	return view{
		state:  func(incarnation uint64) topologyv1.NodeHealth_State { return all[incarnation].verdict.state },
		status: func(incarnation uint64) *adminv1.NodeStatus { return all[incarnation].status },
		reason: func(incarnation uint64) string { return all[incarnation].verdict.reason() },
		down: func(incarnation uint64) time.Duration {
			if obs := all[incarnation]; obs.verdict.state == topologyv1.NodeHealth_STATE_UNHEALTHY {
				return time.Since(obs.changed)
			}
			return 0
		},
		fresh: func(incarnation uint64) bool {
			obs := all[incarnation]
			return obs.status != nil && time.Since(obs.at) <= stale
		},
		held:       func() placement.Holdings { return nil },
		nowMillis:  h.o.cfg.Seams.WallClock(),
		provisions: h.o.cfg.Provisioner != nil, launchTimeout: h.o.cfg.Provision.LaunchTimeout, operated: operated,
	}
}

func (obs observation) proto(incarnation uint64) *topologyv1.NodeHealth {
	return &topologyv1.NodeHealth{Incarnation: incarnation, State: obs.verdict.state, Reason: obs.verdict.reason(), SinceMs: uint64(obs.sinceMillis)}
}

// observed returns the last observation of a node in the form of the API.
func (h *probes) observed(incarnation uint64) *adminv1.ObservedNode {
	obs := h.of(incarnation)
	on := &adminv1.ObservedNode{Health: obs.proto(incarnation), Status: obs.status, Gossip: h.gossipStateOf(incarnation).String()}
	if obs.status != nil {
		on.AgeMs = uint64(time.Since(obs.at).Milliseconds())
	}
	for _, l := range obs.checks {
		on.Checks = append(on.Checks, &adminv1.HealthCheck{
			AgeMs: uint64(time.Since(l.began).Milliseconds()), TookMs: uint64(l.took.Milliseconds()), Passed: l.passed, What: l.reason,
		})
	}
	return on
}
