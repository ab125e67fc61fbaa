package sim

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// breakOtherSite breaks one process of a site other than home.
func (f *faults) breakOtherSite(rng *rand.Rand) {
	if len(f.r.sites) == 1 {
		return
	}
	s := oneOf(rng, f.r.sites[1:]...)
	release := s.claimProcesses()
	if release == nil {
		return
	}
	defer release()
	name := oneOf(rng, "node1", "node2", "node3", "orch1")
	switch n := rng.IntN(6); {
	case n == 0:
		f.note("pause in another site", "%s of %s", name, s.name)
		s.Pause(name)
		pause(rng, 15)
		s.Resume(name)
	case n == 1:
		f.note("cut in another site", "%s of %s", name, s.name)
		s.Isolate(name)
		pause(rng, 15)
		s.Reconnect(name)
	case n == 2 && !isOrchestrator(name):
		f.note("wiped disk in another site", "%s of %s", name, s.name)
		f.wipeInOtherSite(s, name)
	default:
		f.note("power cut in another site", "%s of %s", name, s.name)
		s.Crash(name, PowerCut)
		pause(rng, 15)
		s.start(name)
	}
}

// wipeInOtherSite restarts a node with an empty disk, and waits until the successor has its slots.
func (f *faults) wipeInOtherSite(s *site, name string) {
	old := s.topology().Resolve(name).Incarnation
	s.Crash(name, Kill)
	s.Wipe(name)
	s.start(name)
	for began := time.Now(); s.topology().Node(old) != nil; time.Sleep(time.Second) {
		if time.Since(began) > operationsEndWithin {
			f.r.history.violate("", "%s of %s is not replaced within %s", name, s.name, operationsEndWithin)
			return
		}
	}
}

// cutSites cuts two sites apart, or resets their connections.
func (f *faults) cutSites(rng *rand.Rand) {
	if len(f.r.sites) == 1 {
		return
	}
	order := rng.Perm(len(f.r.sites))
	a, b := f.r.sites[order[0]], f.r.sites[order[1]]
	if rng.IntN(2) == 0 {
		f.note("resets between sites", "%s and %s", a.name, b.name)
		between(a, b, a.Net.Reset)
		return
	}
	f.note("cut between sites", "%s and %s", a.name, b.name)
	between(a, b, a.Net.Cut)
	pause(rng, 30)
	between(a, b, a.Net.Heal)
}

// hitSwitch waits until a namespace at home is in a drawn stage of its cutover, and then breaks a node or the leader.
func (f *faults) hitSwitch(rng *rand.Rand) {
	if !f.r.cfg.Has(Conversions) && !f.r.cfg.Has(Standbys) {
		return
	}
	stage := oneOf(rng, topology.Closing, topology.Held, topology.Held)
	for !slices.ContainsFunc(f.r.home().topology().Namespaces, func(ns topology.Namespace) bool { return ns.Cutover == stage }) {
		if time.Now().After(f.until) {
			return
		}
		time.Sleep(50 * time.Millisecond)
	}
	time.Sleep(time.Duration(rng.IntN(700)) * time.Millisecond)
	f.note("switch hit", "in stage %d", stage)
	oneOf(rng, onNode((*faults).crash), onNode((*faults).cut), onNode((*faults).pauseNode), (*faults).leader)(f, rng)
}

// A switch needs every node for some seconds, which the tracks hardly ever allow. So most runs with switches have lulls, in which few
// tracks begin a fault.
const (
	stormLasts = 25 * time.Second
	lullLasts  = 35 * time.Second
)

func (c RunConfig) hasLulls() bool { return c.switches() && streamOf(c.Seed, "lulls").IntN(4) > 0 }

// spareAllNodes reports whether no fault has a node of home at present.
func (f *faults) spareAllNodes() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.mu.down == 0
}

func (f *faults) inLull() bool {
	return f.lulls && time.Since(f.r.history.began)%(lullLasts+stormLasts) < lullLasts
}
